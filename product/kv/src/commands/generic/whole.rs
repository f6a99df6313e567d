//! The commands on a shard's whole keyspace: counting, listing, drawing and removing all keys.
//!
//! The client's node sends such a command to every data shard, and merges the replies; `SCAN` goes
//! to the shard of its cursor. So each function here covers only one shard. `keyspace/scan.rs` has
//! the order of keys and the format of cursors.
//!
//! Each read also has a form for some slots. A node sends that of `SCAN` for a cluster client. The
//! other forms remain for old logs.
//!
//! Flushes, and the reads of scripts and transactions, run on every replica from the log. Their
//! limits, and the work that they count, must then stay as they were at the entry's feature level.
//! A command that exceeds the event loop's lowered limit is repeated as a job (`execute/work.rs`).

use std::ops::Range;

use crate::args::Args;
use crate::command::{Role, Spec};
use crate::execute::number::integer;
use crate::execute::options::Keyword;
use crate::execute::pages::PageSize;
use crate::execute::{
    Failure, ReadCall, UNDONE_KEY_BYTES, WriteCall, check_lowered_limit, check_work, record_work,
    reply_max, reserve, reserve_work, spend,
};
use crate::feed::is_flush_by_key;
use crate::keyspace::{DATABASES, KeyPage, Keyspace, cursor_at, cursor_slot};
use crate::limits::LISTED_KEYS_MAX;
use crate::live_documents::INDEXED_DATABASE;
use crate::parse::{Glob, until_nul};
use crate::scope::SlotSet;
use flotilla_resp::encode;
use flotilla_shard::{SLOTS, Slot};

use crate::level::Gate;

/// The default number of keys that a SCAN page examines.
const SCAN_COUNT_DEFAULT: usize = 10;

/// The work of a walk through the tables of all slots.
const WALK_ELEMENTS: usize = SLOTS as usize;

/// `DBSIZE`
pub(crate) fn dbsize(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let (keys, _expiring) = call.keyspace.database_len(call.args.database());
    encode::integer(out, keys as i64);
    Ok(())
}

/// `FLOTILLA dbsize_in slots`
pub(crate) fn dbsize_in(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let (keys, _) = call.keyspace.len_in(call.args.database(), &slots_in(call.arg(2))?);
    encode::integer(out, keys as i64);
    Ok(())
}

fn slots_in(text: &[u8]) -> Result<SlotSet, Failure> {
    SlotSet::from_text(text).ok_or(Failure::Syntax)
}

/// `FLUSHALL [ASYNC | SYNC]`
pub(crate) fn flushall(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    begin_flush(call, 0..DATABASES)?;
    if call.state.keyspace.undoes_flushes() {
        (0..DATABASES).try_for_each(|database| remove_each(call, database))?;
    } else {
        call.state.keyspace.clear_all();
    }
    encode::ok(out);
    Ok(())
}

/// `FLUSHDB [ASYNC | SYNC]`
pub(crate) fn flushdb(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let database = call.args.database();
    begin_flush(call, database..database + 1)?;
    if call.state.keyspace.undoes_flushes() {
        remove_each(call, database)?;
    } else {
        call.state.keyspace.clear_database(database);
    }
    encode::ok(out);
    Ok(())
}

/// Empties a database key by key. That is slower than dropping its tables, but the undo log of a
/// script or a transaction can take it back.
fn remove_each(call: &mut WriteCall<'_>, database: u8) -> Result<(), Failure> {
    let (count, _) = call.state.keyspace.database_len(database);
    check_lowered_limit(count as usize)?;
    crate::execute::record_work(count as usize);
    reserve(count as usize * UNDONE_KEY_BYTES)?;
    if count > 0 {
        call.state.keyspace.remove_each(database);
    }
    Ok(())
}

/// Checks the options of a flush of these databases, and tells the observers of their keys.
fn begin_flush(call: &mut WriteCall<'_>, databases: Range<u8>) -> Result<(), Failure> {
    let is_by_key = is_flush_by_key(call.args) && Gate::FlushesByKey.is_open(call.level());
    if !has_flush_options(call.args, call.args.len() - 1 - usize::from(is_by_key)) {
        return Err(Failure::Syntax);
    }
    if is_by_key && call.state.keyspace.has_readers() {
        reserve_work(call.state.keyspace.len() as usize)?;
    }
    call.state.keyspace.note_flush();
    if is_by_key {
        call.state.keyspace.feed_removal_of_all(databases);
    }
    Ok(())
}

/// Whether the first `count` arguments of a flush are valid options.
fn has_flush_options(flush: Args<'_>, count: usize) -> bool {
    let is_known =
        |word: &[u8]| word.eq_ignore_ascii_case(b"async") || word.eq_ignore_ascii_case(b"sync");
    count <= 1 && flush.iter().skip(1).take(count).all(is_known)
}

impl Spec {
    /// Whether a client's command empties database 0, which in Redis drops all search indexes.
    #[inline]
    pub fn drops_indexes(&self, args: Args<'_>) -> bool {
        let is_flush = self.role == Role::FlushAll
            || (self.role == Role::FlushDatabase && args.database() == INDEXED_DATABASE);
        is_flush && has_flush_options(args, args.len() - 1)
    }
}

/// `KEYS pattern`
pub(crate) fn keys(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    list_keys(call, SlotSet::all(), call.arg(1), out)
}

/// `FLOTILLA keys_in slots pattern`
pub(crate) fn keys_in(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    list_keys(call, &slots_in(call.arg(2))?, call.arg(3), out)
}

/// Replies with the keys in `slots` that match a pattern.
fn list_keys(
    call: &ReadCall<'_>,
    slots: &SlotSet,
    pattern: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let pattern = Glob::new(pattern, usize::MAX).ok_or(Failure::PatternTooLong)?;
    // A `KEYS` in a transaction that writes may run on the event loop, and below feature level 2
    // any `KEYS` may. The walk could then outlast an election timeout.
    let is_limited =
        (call.is_logged && !call.context.is_in_script) || !Gate::LongCommands.is_open(call.level());
    if is_limited && call.keyspace.len() > LISTED_KEYS_MAX {
        return Err(Failure::TooManyKeys);
    }
    check_lowered_limit(call.keyspace.len() as usize)?;
    if Gate::LongCommands.is_open(call.level()) {
        check_work(call.keyspace.len() as usize)?;
    } else {
        spend(call.keyspace.len() as usize);
    }
    spend(WALK_ELEMENTS);
    let mut listed = KeyList::default();
    call.keyspace.keys_in(call.args.database(), slots, call.scope.now_ms, &mut |key| {
        if !listed.is_too_long() && pattern.matches(key) {
            listed.push(key);
        }
    });
    if listed.is_too_long() {
        return Err(Failure::ReplyTooLong);
    }
    listed.write_to(out);
    Ok(())
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
///
/// A page ends at the first slot of another shard. A node that asks all shards at once adds
/// `SLOTS all`: the page then skips such slots, and
/// [`Merge::Pages`](crate::command::Merge::Pages) joins the replies. With `SLOTS ranges`, the page
/// skips the slots outside of these ranges.
pub(crate) fn scan(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let page = Page::parse(call)?;
    let database = call.args.database();
    let level = call.level();
    let size = PageSize::of(page.count, level);
    let (keys, _expiring) = call.keyspace.database_len(database);
    size.check(keys as usize)?;
    spend(WALK_ELEMENTS + size.count.min(keys as usize));
    let mut listed = KeyList::default();
    let owned = |slot| page.skips_other_shards || call.scope.owned.contains(slot);
    let slots = page.slots.as_ref().unwrap_or(SlotSet::all());
    let asked = KeyPage { database, slots, cursor: page.cursor, count: size.count, level };
    let next = call.keyspace.scan_page(asked, call.scope.now_ms, owned, &mut |key, value| {
        if page.kind.is_none_or(|kind| value.type_name().as_bytes().eq_ignore_ascii_case(kind))
            && !listed.is_too_long()
            && page.pattern.as_ref().is_none_or(|pattern| pattern.matches(key))
        {
            listed.push(key);
        }
        size.has_room(listed.encoded.len())
    });
    if listed.is_too_long() {
        return Err(Failure::ReplyTooLong);
    }
    encode::array_header(out, 2);
    encode::bulk(out, next.to_string());
    listed.write_to(out);
    Ok(())
}

/// `CLUSTER GETKEYSINSLOT`: appends up to `count` keys that a slot has in database 0, or an error
/// if the keys are too many or too long for a reply.
pub(crate) fn keys_in_slot(
    keyspace: &Keyspace,
    (slot, count): (Slot, usize),
    now_ms: u64,
    out: &mut Vec<u8>,
) {
    let count = count.min(keyspace.slot_len(slot) as usize);
    if count > LISTED_KEYS_MAX as usize {
        return encode::error(
            out,
            "ERR over a million keys would hold up everybody: ask for fewer",
        );
    }
    let mut listed = KeyList::default();
    let cursor = cursor_at(slot);
    let mut page = KeyPage { database: 0, slots: SlotSet::all(), cursor, count, level: 0 };
    // Expired keys count against a page, so one page may be too short.
    while listed.count < count && !listed.is_too_long() {
        page.cursor = keyspace.scan_page(page, now_ms, |it| it == slot, &mut |key, _| {
            if listed.count < count && !listed.is_too_long() {
                listed.push(key);
            }
            true
        });
        // The cursor 0 ends a scan, and any other slot ends this one.
        if page.cursor == 0 || cursor_slot(page.cursor) != Some(slot) {
            break;
        }
    }
    if listed.is_too_long() { Failure::ReplyTooLong.write_to(out) } else { listed.write_to(out) }
}

/// Maximum number of draws that `RANDOMKEY` makes while it hits expired keys.
const DRAWS_MAX: usize = 100;

/// The work of one draw, in elements: a draw sums up the keys of half of the slots.
const DRAW_ELEMENTS: usize = 1_024;

/// `RANDOMKEY`: replies with the shard's number of keys, a random number and a random key.
/// [`Merge::Choose`](crate::command::Merge::Choose) uses these to choose among shards.
pub(crate) fn randomkey(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    draw_key(call, SlotSet::all(), out);
    Ok(())
}

/// `FLOTILLA randomkey_in slots`
pub(crate) fn randomkey_in(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    draw_key(call, &slots_in(call.arg(2))?, out);
    Ok(())
}

fn draw_key(call: &ReadCall<'_>, slots: &SlotSet, out: &mut Vec<u8>) {
    let database = call.args.database();
    let now_ms = call.scope.now_ms;
    let (keys, _) = call.keyspace.len_in(database, slots);
    let mut random = call.random();
    // Below feature level 5 the draws were no work, and old scripts must reach their limits as they
    // did.
    let is_counted = !call.is_logged || Gate::CountedDraws.is_open(call.level());
    let drawn = (0..DRAWS_MAX.min(keys as usize)).find_map(|_| {
        if is_counted {
            record_work(DRAW_ELEMENTS);
        } else {
            spend(DRAW_ELEMENTS);
        }
        call.keyspace.key_at(database, slots, random.below(keys as usize), now_ms)
    });
    // If nearly all keys have expired, the first live key is good enough.
    let Some(key) = drawn.or_else(|| call.keyspace.first_key(database, slots, now_ms)) else {
        return encode::null(out);
    };
    encode::array_header(out, 3);
    encode::integer(out, keys as i64);
    // The bound keeps the number positive as an `i64`.
    encode::integer(out, random.below(1 << 62) as i64);
    encode::bulk(out, key);
}

/// The parsed arguments of a SCAN.
struct Page<'a> {
    /// The position at which the page begins; 0 begins a scan.
    cursor: u64,
    pattern: Option<Glob>,
    count: usize,
    /// The requested value type.
    kind: Option<&'a [u8]>,
    /// Whether the page goes on behind slots of other shards.
    skips_other_shards: bool,
    /// The slots to list, unless all are.
    slots: Option<SlotSet>,
}

impl<'a> Page<'a> {
    fn parse(call: &ReadCall<'a>) -> Result<Self, Failure> {
        let cursor = cursor(call.arg(1)).ok_or(Failure::InvalidCursor)?;
        let count = SCAN_COUNT_DEFAULT;
        let mut page = Self {
            cursor,
            pattern: None,
            count,
            kind: None,
            skips_other_shards: false,
            slots: None,
        };
        let mut pattern = None;
        let mut words = call.args.iter().skip(2);
        while let Some(word) = words.next() {
            let value = words.next().ok_or(Failure::Syntax)?;
            match Keyword::of(word).as_slice() {
                b"match" => pattern = Some(value),
                b"count" => {
                    let count = integer(value)?;
                    if count < 1 {
                        return Err(Failure::Syntax);
                    }
                    page.count = count as usize;
                }
                b"type" => page.kind = Some(value),
                b"slots" if value == b"all" && Gate::WideScans.is_open(call.level()) => {
                    page.skips_other_shards = true;
                }
                b"slots" if Gate::ScansOfSlots.is_open(call.level()) => {
                    page.slots = Some(slots_in(value)?);
                }
                _ => return Err(Failure::Syntax),
            }
        }
        if let Some(pattern) = pattern {
            page.pattern = Some(Glob::new(pattern, usize::MAX).ok_or(Failure::PatternTooLong)?);
        }
        Ok(page)
    }
}

/// Parses a SCAN cursor as Redis does: a sign is allowed, a negative number wraps around from 2⁶⁴,
/// and an empty text is 0.
pub fn cursor(text: &[u8]) -> Option<u64> {
    let text = until_nul(text);
    let (negative, digits) = match text {
        [] => return Some(0),
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] | digits => (false, digits),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let number: u64 = core::str::from_utf8(digits).ok()?.parse().ok()?;
    Some(if negative { number.wrapping_neg() } else { number })
}

/// Encoded keys of a reply, collected before their number is known.
#[derive(Default)]
struct KeyList {
    count: usize,
    encoded: Vec<u8>,
}

impl KeyList {
    fn push(&mut self, key: &[u8]) {
        encode::bulk(&mut self.encoded, key);
        self.count += 1;
    }

    fn is_too_long(&self) -> bool {
        self.encoded.len() > reply_max()
    }

    fn write_to(self, out: &mut Vec<u8>) {
        encode::array_header(out, self.count);
        out.extend_from_slice(&self.encoded);
    }
}
