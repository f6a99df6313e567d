//! Finds the keys that belong together, from samples of one node's calls (P32 in
//! `docs/internals/protocols/moves.md`). A *call* is one script, transaction or command.
//!
//! A name *recurs* once samples have shown it in several seconds, without a long gap. One recurring
//! key of a call is its *anchor*. Each other key is paired with the anchor: by its name if that
//! recurs, and otherwise by its longest recurring prefix. A pair that recurs is a group.
//!
//! For example, a job queue's scripts use `bull:mail:wait` with `bull:mail:17`, then with
//! `bull:mail:18`, and so on. `bull:mail:wait` is the anchor, and `bull:mail:` becomes a pin. A
//! call without a recurring key forms no group, so transfers between random accounts don't gather
//! all accounts.
//!
//! A *name* is the hashed part of a key: its `{tag}`, or else the whole key. Each node has one
//! [`Finder`], and reports its groups to the leader of the meta shard, which judges them by size
//! (`sizes.rs`). The rules are heuristics: a wrong guess costs time, and never changes a reply.
//! Memory is bounded by [`COUNTED_MAX`].

use std::collections::{BTreeMap, BTreeSet};

use super::{Group, GroupReason, Members, NAME_BYTES_MAX};
use crate::hashed_part;

/// A name, a prefix or a pair recurs after this many samples.
const SAMPLES_MIN: u32 = 8;
/// Those samples must lie in this many different seconds, so that one burst forms no group.
const SECONDS_MIN: u32 = 3;
/// A pair of keys needs this many seconds, so that a pin which covers them comes first.
const KEY_PAIR_SECONDS_MIN: u32 = 5;
/// Counting begins anew after this many seconds without a sample.
const GAP_SECONDS_MAX: u64 = 3;
/// A pair is reported again after this many seconds, since a report may be lost.
const REPORT_SECONDS: u64 = 3;
/// The most items that are counted at a time, for each of names, prefixes and pairs.
const COUNTED_MAX: usize = 20_000;
/// A call with more keys is a batch, and says nothing about its keys.
const KEYS_MAX: usize = 64;
/// The most prefixes of one key that are counted.
const PREFIXES_MAX: usize = 8;
/// A word with a digit and at least this many hexadecimal digits is a generated id.
const ID_BYTES_MIN: usize = 8;

/// The keys of one script, transaction or command.
#[derive(Clone, Debug, Default)]
pub struct Call<'a> {
    /// The keys that the client has named.
    pub declared: Vec<&'a [u8]>,
    /// The keys that scripts have used.
    pub used: Vec<&'a [u8]>,
}

/// The recent samples of a node.
#[derive(Debug, Default)]
pub struct Finder {
    keys: Counts<Vec<u8>>,
    prefixes: Counts<Vec<u8>>,
    pairs: Counts<Members>,
}

/// The counts of the items that were sampled recently.
#[derive(Debug, Default)]
struct Counts<T> {
    all: BTreeMap<T, Count>,
    /// The second in which old items were last removed.
    pruned_at: u64,
}

/// The samples of one item since its last long gap.
#[derive(Debug, Default)]
struct Count {
    samples: u32,
    /// The number of different seconds with a sample.
    seconds: u32,
    last_second: u64,
    /// For a pair: the first second in which it may be reported again.
    report_at: u64,
}

impl<T: Ord> Counts<T> {
    /// Counts a sample. Returns the item's count if the item recurs, with samples in at least
    /// `seconds` different seconds. A full table ignores new items.
    fn add(&mut self, item: T, second: u64, seconds: u32) -> Option<&mut Count> {
        // Once a second, the items with a long gap are forgotten.
        if self.pruned_at != second {
            self.pruned_at = second;
            self.all.retain(|_, count| second <= count.last_second + GAP_SECONDS_MAX);
        }
        let is_full = self.all.len() >= COUNTED_MAX;
        let count =
            if is_full { self.all.get_mut(&item)? } else { self.all.entry(item).or_default() };
        count.samples = count.samples.saturating_add(1);
        if count.last_second != second {
            count.last_second = second;
            count.seconds += 1;
        }
        (count.samples >= SAMPLES_MIN && count.seconds >= seconds).then_some(count)
    }
}

impl Counts<Vec<u8>> {
    /// Counts names, and keeps those that recur.
    fn recurring<'a>(&mut self, mut names: BTreeSet<&'a [u8]>, second: u64) -> BTreeSet<&'a [u8]> {
        names.retain(|name| self.add(name.to_vec(), second, SECONDS_MIN).is_some());
        names
    }
}

impl Finder {
    /// Counts a call at a second of a monotonic clock. Returns the groups to report, whose
    /// `used_on` the caller must set.
    pub fn sample(&mut self, call: &Call<'_>, second: u64) -> Vec<Group> {
        let declared = names_of(&call.declared);
        let names = &declared | &names_of(&call.used);
        if !(2..=KEYS_MAX).contains(&names.len()) {
            return Vec::new();
        }
        let prefixes = names.iter().flat_map(|name| prefixes_of(name)).collect();
        let prefixes = self.prefixes.recurring(prefixes, second);
        let recurring = self.keys.recurring(names.clone(), second);
        // A name without a generated id is the better anchor, since it lasts longer.
        let Some(anchor) = recurring.iter().copied().min_by_key(|it| before_id(it).is_some())
        else {
            return Vec::new();
        };
        let sample = Sample { anchor, declared, recurring, prefixes };
        let mut pairs = BTreeMap::new();
        for name in names.into_iter().filter(|name| *name != anchor) {
            let mut pair = Members { keys: [anchor.to_vec()].into(), ..Members::default() };
            match sample.pin_for(name) {
                Some(pin) => pair.pins.insert(pin.to_vec()),
                None if sample.recurring.contains(name) => pair.keys.insert(name.to_vec()),
                None => continue,
            };
            let reason = pairs.entry(pair).or_insert(GroupReason::UsedTogether);
            if !sample.declared.contains(name) {
                *reason = GroupReason::UndeclaredKeys;
            }
        }
        // Only a pair that recurs and is due is reported.
        pairs.retain(|pair, _| {
            let seconds = if pair.pins.is_empty() { KEY_PAIR_SECONDS_MIN } else { SECONDS_MIN };
            let Some(count) = self.pairs.add(pair.clone(), second, seconds) else { return false };
            if second < count.report_at {
                return false;
            }
            count.report_at = second + REPORT_SECONDS;
            true
        });
        pairs.into_iter().map(|(pair, reason)| Group::new(pair, reason, 0)).collect()
    }
}

/// The hashed parts of one call's keys, and their recurring prefixes.
struct Sample<'a> {
    anchor: &'a [u8],
    declared: BTreeSet<&'a [u8]>,
    recurring: BTreeSet<&'a [u8]>,
    prefixes: BTreeSet<&'a [u8]>,
}

impl Sample<'_> {
    /// The prefix that stands for a key, since later calls will use other keys under it. With
    /// `None`, a recurring key is paired by its name, and any other key not at all.
    fn pin_for<'a>(&self, name: &'a [u8]) -> Option<&'a [u8]> {
        // Another recurring key of the call begins with the same word, as those of one library do.
        let is_related =
            self.recurring.iter().any(|it| *it != name && first_word(it) == first_word(name));
        if self.recurring.contains(name) {
            // A recurring name with a generated id is the key of a worker process, whose successor
            // will have another id.
            return before_id(name).filter(|_| is_related && before_id(self.anchor).is_none());
        }
        // The longest recurring prefix.
        let pin = prefixes_of(name).filter(|prefix| self.prefixes.contains(prefix)).last()?;
        let has_id = |key: &[u8]| key.strip_prefix(pin).is_some_and(has_digit);
        // A rare key with a fixed name is no reason to pin all that shares its prefix. A long rest
        // may be an id without digits.
        if !has_id(name) && name.len() < pin.len() + 2 * ID_BYTES_MIN {
            return None;
        }
        if !self.declared.contains(name) {
            return Some(pin);
        }
        // A call on two keys of one kind, such as a transfer between accounts, may meet any of
        // them. So a declared key gets a pin only if the call has one id under the prefix.
        let siblings = self.declared.iter().filter(|key| has_id(key));
        let ids: BTreeSet<&[u8]> = siblings.map(|key| first_word(&key[pin.len()..])).collect();
        (is_related && ids.len() <= 1).then_some(pin)
    }
}

/// The hashed parts of these keys, without those that are empty or too long for a group.
fn names_of<'a>(keys: &[&'a [u8]]) -> BTreeSet<&'a [u8]> {
    let names = keys.iter().map(|key| hashed_part(key));
    names.filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len())).collect()
}

fn is_separator(byte: u8) -> bool {
    byte.is_ascii() && !byte.is_ascii_alphanumeric()
}

fn has_digit(text: &[u8]) -> bool {
    text.iter().any(u8::is_ascii_digit)
}

fn first_word(name: &[u8]) -> &[u8] {
    name.split(|byte| is_separator(*byte)).find(|word| !word.is_empty()).unwrap_or_default()
}

/// The prefixes that end with a separator, or with the letters of a word such as `job17`;
/// ascending. For `a:b:job17` these are `a:`, `a:b:` and `a:b:job`. The last kind is left out for a
/// name with a generated id, whose final digits may be a part of that id.
fn prefixes_of(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    let digits = name.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    let ends_word = move |end: usize| end + digits == name.len() && before_id(name).is_none();
    let ends = (1..name.len()).filter(move |end| is_separator(name[end - 1]) || ends_word(*end));
    ends.take(PREFIXES_MAX).map(|end| &name[..end])
}

/// The part of a name before its first generated id; `None` if the name has no such id.
fn before_id(name: &[u8]) -> Option<&[u8]> {
    let is_id = |word: &[u8]| {
        word.len() >= ID_BYTES_MIN && has_digit(word) && word.iter().all(u8::is_ascii_hexdigit)
    };
    let words = name.split(|byte| is_separator(*byte));
    // Each word counts with its separator. Without an id, the sum is one beyond the name's end.
    name.get(..words.take_while(|word| !is_id(word)).map(|word| word.len() + 1).sum::<usize>())
}
