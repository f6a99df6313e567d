//! Counts and limits the work of commands (P15).
//!
//! A command that would exceed a limit fails before it changes anything. The limits follow the
//! entry's feature level, so all replicas agree. The work that this file records counts against the
//! budget of a script, and so must not change within a level. It also counts against the limit of
//! the [event loop](super::event_loop), on which no reply depends.
//!
//! The limits and the counter are thread-local, and not fields of the entry's context: reads share
//! a machine between threads, and each thread needs its own. They are also used deep inside
//! parsers, iterators and reply writers, which would all need one more parameter. No value outlives
//! its use: a command selects its limits first, and a script resets the counter before each call.
//!
//! The limits count elements of collections. A short script has a *lowered limit*: the machine
//! undoes a script that exceeds it, on every replica alike. [`charge`] keeps a separate sum, which
//! no reply depends on.

use std::cell::Cell;

use flotilla_json::{BYTES_MAX, FLAT_BYTES_MAX};

use super::{Failure, MAX_REPLY_BYTES, NEEDS_MEMORY, READ_REPLY_COPIES, event_loop, memory};
use crate::level::{Gate, is_gate_open};
use crate::limits::{
    LARGE_VALUE_BYTES_MAX, LARGE_WRITE_BYTES_MAX, LONG_REPLY_BYTES_MAX, MAX_VALUE_BYTES,
    SMALL_WORK_MAX, STRING_BYTES_MAX, WORK_MAX, WRITE_BYTES_MAX,
};
pub(crate) use crate::values::string::BYTES_PER_ELEMENT;

/// An argument or a serialized element takes at least about this many bytes of an entry.
pub const ELEMENT_BYTES: usize = 5;

/// Under a lowered limit, a reply may have this many bytes for each element allowed.
pub(super) const REPLY_BYTES_PER_ELEMENT: usize = 100;

/// The work of one byte of an entry or of a reply, in the units of [`charge`].
pub const WORK_PER_BYTE: u64 = 8;

/// The work of copying one byte of a long reply.
pub const COPY_WORK_PER_BYTE: u64 = 1;

thread_local! {
    /// The sum of [`charge`].
    static CHARGED: Cell<u64> = const { Cell::new(0) };
    /// The examined elements since the last [`take_work`].
    static WORK: Cell<u64> = const { Cell::new(0) };
    /// The limit on a reply from the level of large values on.
    static REPLY_LIMIT: Cell<usize> = const { Cell::new(LARGE_WRITE_BYTES_MAX) };
    /// The lowered limit on elements, within [`with_limit`].
    static LOWERED_LIMIT: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Whether the running command has the limit [`WORK_MAX`], unless a lowered limit applies.
pub(crate) fn has_large_limit() -> bool {
    is_gate_open(Gate::LongCommands)
}

/// Runs a command with its work limited to `elements`. Calls don't nest: no lowered limit applies
/// afterwards.
#[inline]
pub(crate) fn with_limit<T>(elements: usize, run: impl FnOnce() -> T) -> T {
    LOWERED_LIMIT.set(elements);
    let done = run();
    LOWERED_LIMIT.set(usize::MAX);
    done
}

/// The number of elements that the running command may process. A command that needs more fails.
pub(crate) fn work_max() -> usize {
    replicated_work_max().min(event_loop::limit())
}

/// The same without the limit of the event loop, for a choice that all replicas must make alike.
pub(crate) fn replicated_work_max() -> usize {
    LOWERED_LIMIT.get().min(if has_large_limit() { WORK_MAX } else { SMALL_WORK_MAX })
}

/// The lowered limit or that of the event loop, in elements; `usize::MAX` if there is none.
#[inline]
pub(crate) fn lowered_limit() -> usize {
    LOWERED_LIMIT.get().min(event_loop::limit())
}

/// The length in bytes that the reply of the running command may have.
#[inline]
pub(crate) fn reply_max() -> usize {
    let lowered = lowered_limit().saturating_mul(REPLY_BYTES_PER_ELEMENT);
    lowered.min(full_reply_max()).min(memory::reply_bytes_left())
}

/// The same without a lowered limit, and whatever the memory.
#[inline]
pub(crate) fn full_reply_max() -> usize {
    if is_gate_open(Gate::StringPieces) {
        // A write such as `GETDEL` must be able to return the longest string.
        REPLY_LIMIT.get().max(WRITE_BYTES_MAX)
    } else if is_gate_open(Gate::LargeValues) {
        REPLY_LIMIT.get()
    } else {
        MAX_REPLY_BYTES
    }
}

/// The longest string that the running command may build.
pub(crate) fn value_max() -> usize {
    if is_gate_open(Gate::StringPieces) {
        STRING_BYTES_MAX
    } else if is_gate_open(Gate::LargeValues) {
        LARGE_VALUE_BYTES_MAX
    } else {
        MAX_VALUE_BYTES
    }
}

/// The longest JSON document that the running command may build.
pub(crate) fn json_bytes_max() -> usize {
    if is_gate_open(Gate::JsonPieces) { BYTES_MAX } else { FLAT_BYTES_MAX }
}

/// Runs a read outside the log, which may take this much memory with the copies of its reply. No
/// logged command may run meanwhile, since replicas would differ in its limits.
pub fn with_read_limit<T>(memory_bytes: usize, read: impl FnOnce() -> T) -> T {
    REPLY_LIMIT.set(LONG_REPLY_BYTES_MAX);
    let (done, _) = memory::within(memory_bytes, READ_REPLY_COPIES, read);
    REPLY_LIMIT.set(LARGE_WRITE_BYTES_MAX);
    done
}

/// The error for a read whose reply is above a node's present limit, which follows its free memory.
pub fn read_reply_error(bytes_max: usize) -> Vec<u8> {
    if bytes_max < LONG_REPLY_BYTES_MAX {
        format!("-{NEEDS_MEMORY}\r\n").into()
    } else {
        reply_too_long(bytes_max)
    }
}

/// The error for a reply above this limit.
pub fn reply_too_long(bytes_max: usize) -> Vec<u8> {
    let mib = bytes_max >> 20;
    format!("-ERR the reply would be longer than {mib} MiB: ask for fewer keys at once\r\n").into()
}

/// Counts elements that a command examines, beyond those in its reply. The command has checked or
/// bounded that work.
pub(crate) fn record_work(elements: usize) {
    WORK.set(WORK.get() + elements as u64);
    event_loop::spend(elements);
}

/// Like [`record_work`], for work that older entries did not count: their scripts must reach their
/// limits as they did.
pub(crate) fn record_scan(elements: usize) {
    if is_gate_open(Gate::CountedScans) {
        record_work(elements);
    } else {
        event_loop::spend(elements);
    }
}

/// Returns and resets the number of elements that count against the budget of a script.
#[inline]
pub(crate) fn take_work() -> u64 {
    WORK.take()
}

/// Adds finished work to this thread's sum, in units of about a nanosecond of an optimized build.
#[inline]
pub fn charge(work: u64) {
    CHARGED.set(CHARGED.get().wrapping_add(work));
}

/// The sum of all work on this thread. A driver takes the difference around a turn or a job: the
/// simulator lets that much time pass, and the cost sweep compares the work with the CPU time.
pub fn charged() -> u64 {
    CHARGED.get()
}

/// Counts and reserves work, and fails if `elements` exceeds [`work_max`].
pub(crate) fn check_work(elements: usize) -> Result<(), Failure> {
    WORK.set(WORK.get() + elements as u64);
    event_loop::reserve_work(elements)?;
    if elements > work_max() { Err(Failure::TooMuchWork) } else { Ok(()) }
}

/// Counts one more element of a geo search, and fails if all `examined` ones exceed [`work_max`].
pub(crate) fn check_geo_work(examined: usize) -> Result<(), Failure> {
    // The work decides whether a script ends, so older entries count the earlier elements again.
    record_work(if is_gate_open(Gate::LinearGeoWork) { 1 } else { examined });
    if examined > work_max() { Err(Failure::TooMuchWork) } else { Ok(()) }
}

/// Fails if [`lowered_limit`] is below `elements`. For reads that have a full limit of their own.
pub(crate) fn check_lowered_limit(elements: usize) -> Result<(), Failure> {
    event_loop::check_step(elements)?;
    if elements > LOWERED_LIMIT.get() { Err(Failure::TooMuchWork) } else { Ok(()) }
}

/// Like [`check_lowered_limit`], before work that [`record_scan`] counts.
pub(crate) fn check_scan(elements: usize) -> Result<(), Failure> {
    if is_gate_open(Gate::CountedScans) {
        check_lowered_limit(elements)
    } else {
        event_loop::check_step(elements)
    }
}

#[cfg(test)]
mod tests {
    use flotilla_shard::{SLOTS, Slot, slot_of};

    use super::*;
    use crate::scope::{Scope, SlotSet};
    use crate::{ArgsBuf, ShardState};

    fn answer(state: &mut ShardState, words: &[&[u8]]) -> String {
        let owned = SlotSet::from_ranges(&[(Slot(0), Slot(SLOTS - 1))]);
        let scope = Scope { slot: Some(slot_of(b"l")), now_ms: 1, ttl_clock_ms: 1, owned: &owned };
        let mut out = Vec::new();
        state.write(&scope, ArgsBuf::from_slices(words).as_args(), &mut out);
        String::from_utf8_lossy(&out).trim_end().to_owned()
    }

    #[test]
    fn the_feature_level_selects_the_limit_and_the_counted_work() {
        let mut state = ShardState::new(1);
        let push = [vec![&b"RPUSH"[..], b"l", b"first"], vec![b"1"; SMALL_WORK_MAX], vec![b"last"]];
        answer(&mut state, &push.concat());
        let mut run = |level, line: &str| {
            state.set_level(level);
            take_work();
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            (answer(&mut state, &words), take_work())
        };
        assert_eq!(run(1, "LPOS l first"), (":0".to_owned(), SMALL_WORK_MAX as u64));
        assert_eq!(run(2, "LPOS l first"), (":0".to_owned(), 1));
        assert!(run(1, "LREM l 1 last").0.starts_with("-ERR over a million elements"));
        assert_eq!(run(2, "LPOS l last").0, ":1000001");
        assert_eq!(run(2, "LINSERT l AFTER last x").0, ":1000003");
        assert_eq!(run(2, "LREM l 1 last").0, ":1");
    }

    #[test]
    fn command_that_builds_a_tree_frees_the_replaced_one() {
        let mut state = ShardState::new(1);
        state.set_level(flotilla_shard::FEATURE_LEVEL);
        let mut leaves_garbage = |line: &str| {
            event_loop::take_spent();
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            assert!(answer(&mut state, &words).starts_with(':'));
            state.keyspace.has_garbage()
        };
        let members: Vec<_> = (0..5_000).map(|number| format!("member:{number:020}")).collect();
        for key in ["l", "{l}2"] {
            leaves_garbage(&format!("SADD {key} {}", members.join(" ")));
        }
        for line in ["SUNIONSTORE {l}3 l {l}2", "SORT l ALPHA STORE {l}3"].repeat(2) {
            assert!(!leaves_garbage(line), "{line}");
        }
        // A result that shares its operand's entries costs no work, and must stay quick.
        assert!(leaves_garbage("SUNIONSTORE {l}3 l"));
    }

    #[test]
    fn geo_search_counts_each_member_once() {
        let mut state = ShardState::new(1);
        let mut work_of = |level, line: &str| {
            state.set_level(level);
            take_work();
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            answer(&mut state, &words);
            take_work()
        };
        let level = Gate::LinearGeoWork.level();
        work_of(level, "GEOADD l 13 38 a 13 38 b 13 38 c 13 38 d");
        let search = "GEOSEARCH l FROMLONLAT 13 38 BYRADIUS 1 km";
        let linear = work_of(level, search);
        assert_eq!(work_of(level - 1, search), linear + 1 + 2 + 3);
    }
}
