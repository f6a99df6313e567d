//! `SORT` and `SORT_RO`.
//!
//! Every replica runs `SORT` from its log, and must store the same list. So the order is total:
//! elements with equal sort keys are ordered by their bytes. The result is complete before the
//! destination changes, so an error changes nothing.
//!
//! In a *pattern* of `BY` or `GET`, an element replaces the first `*` to give a key's name, and
//! `->` may then name a field of a hash. These keys are unknown until the command runs. The command
//! fails if this shard neither owns nor has borrowed one of them. So the client's node asks
//! [`may_leave_slot`], and runs such a `SORT` like a script, which finds the keys to borrow with
//! `named_keys`.

use std::cmp::Ordering;
use std::ops::Range;

use crate::args::Args;
use crate::command::entry_of;
use crate::execute::number::integer;
use crate::execute::options::Keyword;
use crate::execute::{
    Failure, Lookup, ReadCall, WriteCall, check_work, reply_max, reserve, reserve_work, work_max,
};
use crate::keyspace::{Entry, Keyspace};
use crate::level::{Gate, is_gate_open};
use crate::limits::{PATTERN_KEYS_BYTES_MAX, SMALL_WORK_MAX};
use crate::parse::double::parse_weight;
use crate::parse::until_nul;
use crate::scope::{Scope, SlotSet};
use crate::values::{Hash, Kind, ListEdit, Set, SortedSet, StringView, Value, list};
use flotilla_resp::encode;
use flotilla_shard::slot_of;

/// Sorting an element, or looking its pattern up, takes as long as examining this many elements.
const SORTING_WORK: usize = 4;

const NOT_NUMBERS: Failure =
    Failure::Text(b"ERR One or more scores can't be converted into double");
const FOREIGN_KEY: Failure = Failure::Text(
    b"CROSSSLOT BY or GET of SORT names a key of another shard: use a {tag} that all keys share",
);

/// The memory of a listed key beside its name: its place in the list, and its allocation.
const KEY_OVERHEAD_BYTES: usize = 64;

/// The memory of an element beside its text: its allocation, and its places in three lists.
const ELEMENT_OVERHEAD_BYTES: usize = 16 + 2 * size_of::<Vec<u8>>() + size_of::<SortItem>();

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA]
/// [STORE destination]`
pub(crate) fn sort(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let may_store = true;
    let order = Order::parse(call.args, may_store)?;
    let source = Source::of(call, call.scope, call.args);
    let sorted = source.sorted(call.entry(call.arg(1)), &order)?;
    let Some(destination) = order.store else { return source.reply(&sorted, &order, out) };
    let mut stored = Vec::with_capacity(sorted.len());
    let mut bytes = 0;
    source.each(&sorted, &order, |text| {
        let text = text.unwrap_or_default();
        // The text exists here and in the new list.
        reserve(text.len() + KEY_OVERHEAD_BYTES)?;
        stored.push(text.to_vec());
        // Without `GET`, the result is no larger than the source, and needs no limit.
        count_copy(&mut bytes, if order.get.is_empty() { &[] } else { text })
    })?;
    call.remove(destination);
    call.edit(destination, |list: &mut ListEdit| stored.iter().for_each(|text| list.push(text)))?;
    encode::integer(out, stored.len() as i64);
    Ok(())
}

/// Whether a `SORT` replies with its result instead of storing it. Replies in the log depend on
/// this test, so all feature levels look for the destination as level 0 does.
pub(crate) fn has_no_destination(args: Args<'_>) -> bool {
    entry_of(args).is_some_and(|spec| spec.keys_at(args, 0).is_ok_and(|keys| keys.count() == 1))
}

/// `SORT_RO`: `SORT` without `STORE`.
pub(crate) fn sort_ro(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let may_store = false;
    let order = Order::parse(call.args, may_store)?;
    let source = Source::of(call, call.scope, call.args);
    source.reply(&source.sorted(call.entry(call.arg(1)), &order)?, &order, out)
}

/// The parsed options.
#[derive(Debug, Default)]
struct Order<'a> {
    by: Option<&'a [u8]>,
    get: Vec<&'a [u8]>,
    offset: i64,
    count: Option<i64>,
    is_descending: bool,
    /// Whether elements are compared as bytes, not as numbers.
    is_alpha: bool,
    store: Option<&'a [u8]>,
}

impl<'a> Order<'a> {
    fn parse(args: Args<'a>, may_store: bool) -> Result<Self, Failure> {
        let mut order = Self::default();
        let mut words = args.iter().skip(2);
        while let Some(word) = words.next() {
            let mut next = || words.next().ok_or(Failure::Syntax);
            match Keyword::of(word).as_slice() {
                b"asc" => order.is_descending = false,
                b"desc" => order.is_descending = true,
                b"alpha" => order.is_alpha = true,
                b"limit" => {
                    let offset = next()?;
                    let count = next()?;
                    order.offset = integer(offset)?;
                    order.count = Some(integer(count)?);
                }
                b"store" if may_store => order.store = Some(next()?),
                b"by" => order.by = Some(next()?),
                b"get" => order.get.push(next()?),
                _ => return Err(Failure::Syntax),
            }
        }
        Ok(order)
    }

    /// Whether `BY` names the same key for all elements, which turns sorting off.
    fn is_unsorted(&self) -> bool {
        self.by.is_some_and(|by| !until_nul(by).contains(&b'*'))
    }

    /// The positions that `LIMIT` leaves of `len` elements. A negative offset counts as 0, and a
    /// negative count means all.
    fn part_of(&self, len: usize) -> Range<usize> {
        let start = usize::try_from(self.offset).unwrap_or(0).min(len);
        match self.count.map(usize::try_from) {
            Some(Ok(count)) => start..start.saturating_add(count).min(len),
            Some(Err(_)) | None => start..len,
        }
    }
}

/// The context for looking up the keys that patterns name.
#[derive(Clone, Copy)]
struct Source<'a> {
    keyspace: &'a Keyspace,
    scope: &'a Scope<'a>,
    database: u8,
    is_in_script: bool,
}

/// An element with its sort key: a `number`, or with `ALPHA` and `BY` a `text`. The unused key is
/// equal in all items.
struct SortItem {
    number: f64,
    text: Option<Vec<u8>>,
    element: Vec<u8>,
}

impl<'a> Source<'a> {
    fn of(call: &'a impl Lookup, scope: &'a Scope<'a>, args: Args<'_>) -> Self {
        let is_in_script = call.context().is_in_script;
        Self { keyspace: call.keyspace(), scope, database: args.database(), is_in_script }
    }

    /// The elements in the requested order, truncated to `LIMIT`.
    fn sorted(self, found: Option<Entry<'_>>, order: &Order<'_>) -> Result<Vec<Vec<u8>>, Failure> {
        let Some(value) = found.map(|entry| entry.value) else { return Ok(Vec::new()) };
        let mut elements = self.elements(value)?;
        let is_set = value.kind() == Some(Kind::Set);
        // Neither a stored result nor a script may depend on a set's internal order. As in Redis,
        // such a set is sorted by its bytes although `BY` has turned sorting off.
        let is_kept = order.store.is_some() || self.is_in_script;
        let is_forced = order.is_unsorted() && is_set && is_kept;
        if order.is_unsorted() && !is_forced {
            if order.is_descending && !is_set {
                elements.reverse();
            }
            return Ok(elements.drain(order.part_of(elements.len())).collect());
        }
        let by = if is_forced { None } else { order.by };
        let is_alpha = order.is_alpha || is_forced;
        let mut bytes = 0;
        let mut items = Vec::with_capacity(elements.len());
        for element in elements {
            let item = self.sort_item(element, by, is_alpha)?;
            count_copy(&mut bytes, item.text.as_deref().unwrap_or_default())?;
            items.push(item);
        }
        let compare = |one: &SortItem, other: &SortItem| {
            let ordering = one.compare(other);
            if order.is_descending { ordering.reverse() } else { ordering }
        };
        // The elements after the `LIMIT` range need not be sorted.
        let part = order.part_of(items.len());
        if part.end < items.len() {
            items.select_nth_unstable_by(part.end, compare);
            items.truncate(part.end);
        }
        items.sort_unstable_by(compare);
        Ok(items.drain(part).map(|item| item.element).collect())
    }

    /// All elements of a list, a set or a sorted set, in its order.
    fn elements(self, value: Value<'_>) -> Result<Vec<Vec<u8>>, Failure> {
        let hasher = self.keyspace.hasher();
        let admit = |len: usize| {
            check_work(len)?;
            reserve_work(len * SORTING_WORK)?;
            reserve(value.bytes() as usize + len * ELEMENT_OVERHEAD_BYTES)
        };
        if let Some(list) = list::rows_of(value) {
            admit(list.len())?;
            return Ok(collect_reserving(list.len(), list.entries(0).map(|(_, [it])| it.to_vec())));
        }
        if let Some(set) = Set::of(hasher, value) {
            admit(set.len())?;
            let members = set.rows().entries(0).map(|(_, [member])| member.to_vec());
            return Ok(collect_reserving(set.len(), members));
        }
        let set = SortedSet::of(hasher, value).ok_or(Failure::WrongType)?;
        admit(set.len())?;
        Ok(collect_reserving(set.len(), set.entries(0).map(|(_, member)| member.to_vec())))
    }

    /// Looks up an element's sort key. A missing sort key counts as 0, or sorts before all texts.
    fn sort_item(
        self,
        element: Vec<u8>,
        by: Option<&[u8]>,
        is_alpha: bool,
    ) -> Result<SortItem, Failure> {
        let Some(pattern) = by else {
            let number = if is_alpha { Some(0.0) } else { parse_weight(&element) };
            return Ok(SortItem { number: number.ok_or(NOT_NUMBERS)?, text: None, element });
        };
        let weight = self.named(pattern, &element)?;
        if is_alpha {
            return Ok(SortItem { number: 0.0, text: weight, element });
        }
        let number = weight.map_or(Some(0.0), |weight| parse_weight(&weight));
        Ok(SortItem { number: number.ok_or(NOT_NUMBERS)?, text: None, element })
    }

    /// The string or the hash's field that a pattern names for an element; `#` names the element
    /// itself. Returns `None` if the value is missing or has another type.
    fn named(self, pattern: &[u8], element: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        if pattern == b"#" {
            return Ok(Some(element.to_vec()));
        }
        let Some((key, arrow)) = key_of(pattern, element) else { return Ok(None) };
        let slot = slot_of(&key);
        if !self.scope.owned.has_key(slot, &key) {
            return Err(FOREIGN_KEY);
        }
        let at = self.keyspace.table(slot, self.database);
        let Some(entry) = self.keyspace.find(at, &key, self.scope.now_ms) else { return Ok(None) };
        let field = arrow.map(|at| &pattern[at + 2..]);
        Ok(match (entry.value, field) {
            (value, None) => StringView::of(value).map(|string| string.contiguous().into_owned()),
            (value, Some(field)) => Hash::of(self.keyspace.hasher(), value, self.scope.now_ms)
                .and_then(|hash| hash.get(field))
                .map(|[_, value]| value.to_vec()),
        })
    }

    /// Passes each text of the result to `visitor`: the element, or its value for each `GET`
    /// pattern.
    fn each(
        self,
        sorted: &[Vec<u8>],
        order: &Order<'_>,
        mut visitor: impl FnMut(Option<&[u8]>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if sorted.len().saturating_mul(order.get.len()) > work_max() {
            return Err(Failure::TooMuchWork);
        }
        reserve_work(sorted.len() * order.get.len() * SORTING_WORK)?;
        for element in sorted {
            if order.get.is_empty() {
                visitor(Some(element))?;
            }
            for pattern in &order.get {
                visitor(self.named(pattern, element)?.as_deref())?;
            }
        }
        Ok(())
    }

    fn reply(
        self,
        sorted: &[Vec<u8>],
        order: &Order<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let start = out.len();
        encode::array_header(out, sorted.len() * order.get.len().max(1));
        self.each(sorted, order, |text| {
            match text {
                Some(text) => encode::bulk(out, text),
                None => encode::null(out),
            }
            if out.len() - start > reply_max() { Err(Failure::ReplyTooLong) } else { Ok(()) }
        })
    }
}

/// Collects texts into room for `len`. Spare capacity could be as large as the texts' own memory.
fn collect_reserving(len: usize, texts: impl Iterator<Item = Vec<u8>>) -> Vec<Vec<u8>> {
    let mut all = Vec::with_capacity(len);
    all.extend(texts);
    all
}

/// Adds a copied value to `bytes`, and fails above the limit: many elements may name one value.
fn count_copy(bytes: &mut usize, value: &[u8]) -> Result<(), Failure> {
    *bytes += value.len();
    reserve(value.len())?;
    if *bytes > reply_max() { Err(Failure::ReplyTooLong) } else { Ok(()) }
}

/// The key that a pattern names for an element, and the position of the pattern's `->`, if a field
/// follows. Returns `None` for a pattern without `*`. Like Redis, looks for both signs only up to a
/// NUL byte.
fn key_of(pattern: &[u8], element: &[u8]) -> Option<(Vec<u8>, Option<usize>)> {
    let text = until_nul(pattern);
    let star = text.iter().position(|&byte| byte == b'*')?;
    let arrow = text[star + 1..].windows(2).position(|pair| pair == b"->");
    let arrow = arrow.map(|at| star + 1 + at).filter(|at| at + 2 < text.len());
    let key = [&pattern[..star], element, &pattern[star + 1..arrow.unwrap_or(pattern.len())]];
    Some((key.concat(), arrow))
}

/// Whether the patterns of a `SORT` can name keys outside the slot of the sorted key.
pub fn may_leave_slot(args: Args<'_>) -> bool {
    let may_store = true;
    let Ok(order) = Order::parse(args, may_store) else { return false };
    let Some(key) = args.get(1) else { return false };
    let patterns = order.by.into_iter().chain(order.get);
    // A pattern without a star names no key.
    let mut naming = patterns.filter(|pattern| key_of(pattern, b"").is_some());
    naming.any(|pattern| {
        // The slot is fixed if a hash tag, which can't be empty, ends before the star.
        // `end` counts from the `{`, so an empty tag gives 1.
        let head = pattern.split(|byte| *byte == b'*').next().unwrap_or_default();
        let tag = head.iter().skip_while(|byte| **byte != b'{').position(|byte| *byte == b'}');
        tag.is_none_or(|end| end < 2) || slot_of(head) != slot_of(key)
    })
}

/// The keys that the patterns of a `SORT` name; `None` if the sorted key is above the work limit,
/// or the list would be above [`PATTERN_KEYS_BYTES_MAX`].
pub(crate) fn named_keys(keyspace: &Keyspace, args: Args<'_>, now_ms: u64) -> Option<Vec<Vec<u8>>> {
    let may_store = true;
    let Ok(order) = Order::parse(args, may_store) else { return Some(Vec::new()) };
    let Some(key) = args.get(1) else { return Some(Vec::new()) };
    let owned = SlotSet::new();
    let scope = Scope { slot: None, now_ms, ttl_clock_ms: now_ms, owned: &owned };
    let source = Source { keyspace, scope: &scope, database: args.database(), is_in_script: false };
    let entry = keyspace.find(keyspace.table(slot_of(key), args.database()), key, now_ms);
    // A missing key, or one of another type, names no keys.
    let elements = match entry.map(|entry| source.elements(entry.value)) {
        Some(Err(Failure::TooMuchWork | Failure::NeedsMemory)) => return None,
        elements => elements.and_then(Result::ok).unwrap_or_default(),
    };
    let mut patterns: Vec<&[u8]> = order.by.into_iter().chain(order.get).collect();
    patterns.retain(|pattern| key_of(pattern, b"").is_some());
    let bytes = listed_bytes(&elements, &patterns);
    if is_gate_open(Gate::BoundedPatternKeys) && bytes > PATTERN_KEYS_BYTES_MAX {
        return None;
    }
    // The caller may keep another copy of each key.
    reserve(bytes.saturating_mul(2)).ok()?;
    let named = elements
        .iter()
        .flat_map(|element| patterns.iter().filter_map(move |pattern| key_of(pattern, element)));
    // The client chooses both factors, and a failed reservation would end the process.
    let reserved = elements.len().saturating_mul(patterns.len()).min(SMALL_WORK_MAX);
    Some(collect_reserving(reserved, named.map(|(key, _)| key)))
}

/// The size of a list with one key for each element and pattern.
fn listed_bytes(elements: &[Vec<u8>], patterns: &[&[u8]]) -> usize {
    let element_bytes: usize = elements.iter().map(Vec::len).sum();
    let pattern_bytes: usize = patterns.iter().map(|it| it.len() + KEY_OVERHEAD_BYTES).sum();
    let of_elements = element_bytes.saturating_mul(patterns.len());
    let of_patterns = pattern_bytes.saturating_mul(elements.len());
    of_elements.saturating_add(of_patterns)
}

impl SortItem {
    /// Elements with equal sort keys are ordered by their bytes.
    fn compare(&self, other: &Self) -> Ordering {
        let by_number = self.number.partial_cmp(&other.number).unwrap_or(Ordering::Equal);
        let by_text = by_number.then_with(|| self.text.cmp(&other.text));
        by_text.then_with(|| self.element.cmp(&other.element))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::SetEdit;
    use crate::{ArgsBuf, ShardState, Slot, SlotSet};

    /// Runs a command on a small keyspace; its collections are built through `Keyspace::edit`.
    fn answer(owned: &SlotSet, line: &str) -> String {
        let mut state = ShardState::new(7);
        let keyspace = &mut state.keyspace;
        for (key, value) in [("w_1", "30"), ("w_2", "x"), ("w_3", "7")] {
            keyspace.set(slot_of(key.as_bytes()), key.as_bytes(), value.as_bytes(), None);
        }
        if line.contains("long_") {
            keyspace.set(slot_of(b"long_1"), b"long_1", &vec![0; 16 << 20], None);
        }
        let pushed = keyspace.edit(slot_of(b"list").into(), b"list", 0, |list: &mut ListEdit| {
            for text in ["3", "10", "1"] {
                list.push(text.as_bytes());
            }
        });
        pushed.expect("the key is new");
        let added = keyspace.edit(slot_of(b"set").into(), b"set", 0, |set: &mut SetEdit| {
            for text in ["b", "a", "10"] {
                set.put([text.as_bytes()]);
            }
        });
        added.expect("the key is new");
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let (args, mut out) = (ArgsBuf::from_slices(&words), Vec::new());
        let scope = Scope { slot: Some(slot_of(words[1])), now_ms: 1, ttl_clock_ms: 1, owned };
        state.write(&scope, args.as_args(), &mut out);
        String::from_utf8(out).expect("the reply is UTF-8").replace("\r\n", " ")
    }

    #[test]
    fn named_keys_have_no_spare_capacity() {
        let mut keyspace = Keyspace::new(7);
        let pushed = keyspace.edit(slot_of(b"l").into(), b"l", 0, |list: &mut ListEdit| {
            for _ in 0..33 {
                list.push(b"1");
            }
        });
        pushed.expect("the key is new");
        let words: Vec<&[u8]> = "SORT l BY a* GET # GET b*".split(' ').map(str::as_bytes).collect();
        let args = ArgsBuf::from_slices(&words);
        let keys = named_keys(&keyspace, args.as_args(), 1).expect("the list is short");
        assert_eq!((keys.len(), keys.capacity()), (66, 66));
    }

    #[test]
    fn elements_are_sorted_by_what_patterns_name() {
        let all = SlotSet::from_ranges(&[(Slot(0), Slot(16_383))]);
        let sorted = |line| answer(&all, line);
        assert_eq!(sorted("SORT list"), "*3 $1 1 $1 3 $2 10 ");
        assert_eq!(sorted("SORT_RO list ALPHA DESC LIMIT 1 5"), "*2 $2 10 $1 1 ");
        assert_eq!(
            sorted("SORT list BY none DESC GET # GET w_*"),
            "*6 $1 1 $2 30 $2 10 _ $1 3 $1 7 "
        );
        assert_eq!(sorted("SORT list BY w_*"), "*3 $2 10 $1 3 $1 1 ");
        assert_eq!(sorted("SORT set BY none STORE new"), ":3 ");
        assert!(sorted("SORT set").starts_with("-ERR One or more scores can't be converted"));
        assert_eq!(sorted("SORT list GET long_* STORE new"), ":3 ");
        let copies = "SORT list GET long_* GET long_* GET long_* GET long_* GET long_* STORE new";
        assert!(sorted(copies).starts_with("-ERR the reply would be longer than 64 MiB"));
        assert!(sorted("SORT w_1").starts_with("-WRONGTYPE"));
        let mut some = SlotSet::new();
        some.insert(slot_of(b"list"));
        assert!(answer(&some, "SORT list BY w_*").starts_with("-CROSSSLOT"));
    }
}
