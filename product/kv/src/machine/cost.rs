//! Estimates the work of an entry before it is applied, so that a host can apply a heavy entry on a
//! job thread, and its event loop goes on with heartbeats (P15).
//!
//! Work is counted in elements; bytes count as the elements that take the same time. Each row of
//! the command table names the [`Cost`] that its work follows, and this file looks up the sizes of
//! the keys. `pack` names a compound command.
//!
//! The estimate changes no state and has no effect on any result, so replicas and releases may
//! differ in it. An estimate that is too high costs a job; one that is too low stalls the event
//! loop. The estimate itself runs on the event loop before each entry, and must be cheap.

use std::collections::BTreeMap;

use flotilla_shard::slot_of;

use super::Machine;
use super::trial::runs_script;
use crate::args::Args;
use crate::command::{Cost, Family, Flag, Merge, Role, Route, Spec, entry_of};
use crate::commands::generic::whole::DRAW_ELEMENTS;
use crate::commands::json::estimate;
use crate::commands::stream::reading;
use crate::entry::{Chunk, EntryView};
use crate::execute::home_call::{commands_of, is_long_call};
use crate::execute::options::Comparison;
use crate::execute::{BYTES_PER_ELEMENT, ELEMENT_BYTES, compound};
use crate::feed::is_flush_by_key;
use crate::internal::Internal;
use crate::level::Gate;
use crate::limits::STRING_BYTES_MAX;
use crate::parse::parse_i64;
use crate::scripts::{ScriptCall, is_long, level_of_call};
use crate::transactions::LockQueue;
use crate::values::{Kind, Large, Value, json};

/// The work of one argument of a pack. Two arguments are a whole command, which the prepare of a
/// transaction also executes and undoes.
const PACKED_ARGUMENT_ELEMENTS: usize = 16;

/// Storing this many bytes in fresh memory takes as long as the work on one element.
const STORED_BYTES_PER_ELEMENT: usize = 256;

/// The padding up to a lower offset is not worth a lookup of the key.
const SHORT_PADDING_BYTES: usize = 16 << 10;

/// A long script counts as more elements than any host processes on its event loop.
const LONG_SCRIPT_ELEMENTS: usize = u32::MAX as usize;

/// The growth of values within an entry is followed only if it could raise the entry's work to this
/// multiple of the limit, since that takes a map of the keys.
const GROWTH_FACTOR: usize = 4;

impl Machine {
    /// Whether applying this entry may process more than `elements` elements of collections.
    /// Panics if [`Machine::apply`] would panic on the entry.
    #[inline]
    pub fn is_heavy(&self, entry: &[u8], elements: usize) -> bool {
        // A short entry may run a deferred script, or commit a move or a deletion of many keys.
        let may_release_work = || {
            self.state.lock_queue().is_some_and(|it| {
                it.has_deferred() || it.has_whole_shard_place() || self.moves.is_active()
            })
        };
        // For its readers, a shard may have to name each key of a flush. The drop of an index may
        // look at each key, also after this replica has given that index up.
        let keyspace = &self.state.keyspace;
        let may_walk_keys = || {
            (keyspace.has_readers() || self.has_had_indexes) && keyspace.len() as usize > elements
        };
        // Most shards have only small values, and their short entries need no estimate.
        (keyspace.has_had_large_value
            || entry.len() / ELEMENT_BYTES > elements
            || may_walk_keys()
            || may_release_work())
            && self.estimate(entry, elements) > elements
    }

    /// Estimates an entry's work in elements. The entry's commands count, and all commands in the
    /// lock queue: the entry may release them. Counting stops above `enough`, since the estimate
    /// runs on the event loop.
    fn estimate(&self, entry: &[u8], enough: usize) -> usize {
        if runs_script(entry) {
            return LONG_SCRIPT_ELEMENTS;
        }
        let payload_bytes = entry.len();
        // Other kinds of entries have no commands.
        let Ok(entry) = EntryView::parse_header(entry) else { return 0 };
        // A request has waited for this entry, since it takes too much memory for an ordinary one.
        if entry.grant.is_some_and(|grant| grant.is_final) {
            return LONG_SCRIPT_ELEMENTS;
        }
        let commands = || {
            let queued = self.state.lock_queue().into_iter().flat_map(LockQueue::groups);
            let batches = entry.chunks().chain(queued.map(Chunk::validated));
            batches.flat_map(|batch| batch.commands()).map(|command| command.args)
        };
        let mut sum = payload_bytes / STORED_BYTES_PER_ELEMENT;
        let mut scans = 0;
        for args in commands() {
            let Some(spec) = entry_of(args) else { continue };
            sum += if args.len() > enough { enough + 1 } else { self.cost_as(spec, args) };
            if sum > enough {
                return sum;
            }
            if scans_values(spec) {
                // A pack has two arguments for each command.
                scans += if spec.role == Role::Pack { args.len() / 2 } else { 1 };
            }
        }
        // The sizes so far are those before the entry. At worst, each scan also goes through all
        // elements that the entry adds.
        if scans.saturating_mul(sum) / GROWTH_FACTOR <= enough {
            return sum;
        }
        let mut growth = BTreeMap::new();
        commands().fold(sum, |sum, args| sum.saturating_add(self.cost_of_growth(args, &mut growth)))
    }

    /// A command's work on the elements that earlier commands of its entry have added to its keys.
    /// Adds the command's own elements to that `growth`.
    fn cost_of_growth<'a>(&self, args: Args<'a>, growth: &mut BTreeMap<&'a [u8], usize>) -> usize {
        let Some(spec) = entry_of(args) else { return 0 };
        if spec.role == Role::Pack {
            let packed = compound::commands(args).flatten();
            return packed.map(|(_, args)| self.cost_of_growth(args, growth)).sum();
        }
        if matches!(spec.family, Family::String | Family::Bitmap) {
            return 0;
        }
        let keys = || spec.keys(args).into_iter().flatten().map(|(_, key)| key);
        let grown: usize = keys().filter_map(|key| growth.get(key)).sum();
        if spec.is_write() {
            // A command that stores a result may give one key the elements of another.
            let size =
                |key| self.elements_in(args, [key].into_iter()) + growth.get(key).unwrap_or(&0);
            let stores = matches!(spec.cost, Cost::Values | Cost::Copy) && !spec.has_one_key();
            let stored = if stores { keys().map(size).max().unwrap_or(0) } else { 0 };
            let added = match spec.cost {
                Cost::Paths => args.bytes().len() / json::ELEMENT_BYTES,
                Cost::Payload => args.bytes().len() / ELEMENT_BYTES,
                Cost::Values | Cost::Copy => 0,
                // Each argument after the name and the key may be an element.
                _ => args.len().saturating_sub(2),
            };
            let share = added / keys().count().max(1);
            for key in keys() {
                let elements = growth.entry(key).or_default();
                *elements = stored.max(*elements + share);
            }
        }
        match spec.cost {
            Cost::Paths if grown > 0 => estimate::of_whole_documents(spec, args, grown),
            Cost::Values | Cost::Copy => grown,
            _ if spec.role == Role::StreamRead => grown,
            _ => 0,
        }
    }

    fn cost_of(&self, args: Args<'_>) -> usize {
        entry_of(args).map_or(0, |spec| self.cost_as(spec, args))
    }

    /// The work of a command on the values as they are before the entry.
    #[inline]
    fn cost_as(&self, spec: &Spec, args: Args<'_>) -> usize {
        let values =
            || self.elements_in(args, spec.keys(args).into_iter().flatten().map(|it| it.1));
        args.len()
            + match spec.cost {
                _ if spec.role == Role::Transfer && !spec.is_of_meta() => {
                    self.moves.commit_work(&self.state.keyspace)
                }
                Cost::Arguments if scans_strings(spec) || compares_digest(spec, args) => values(),
                Cost::Arguments if flushes_by_key(spec, args) => self.state.keyspace.len() as usize,
                Cost::Arguments if draws_key(spec) => DRAW_ELEMENTS,
                Cost::Arguments if spec.pads_string() => self.cost_of_padding(spec, args),
                Cost::Arguments | Cost::Page => self.cost_by_options(spec, args).unwrap_or(0),
                // Each argument of `SORT` may be a pattern, which costs a lookup for each element.
                Cost::Values if spec.reads_pattern_keys(args) => values() * args.len(),
                Cost::Values if spec.role == Role::Pack => {
                    let packed = compound::commands(args).flatten();
                    let further: usize = packed.map(|(_, it)| self.cost_in_pack(it)).sum();
                    values() + args.len() * PACKED_ARGUMENT_ELEMENTS + further
                }
                Cost::Values => values() + self.cost_by_options(spec, args).unwrap_or(0),
                Cost::Copy => {
                    let keys = spec.keys(args).into_iter().flatten().map(|(_, key)| key);
                    let is_shared = |key| {
                        matches!(self.value_at(args, key), Some(Value::Large(Large::String(_))))
                    };
                    self.elements_in(args, keys.filter(|&key| !is_shared(key)))
                }
                Cost::Paths => {
                    estimate::of_command(spec, args, &self.state.keyspace, self.clock_ms)
                }
                // The highest number after the key stands for the count, wherever that option is.
                Cost::Count => match args.iter().skip(2).filter_map(parse_i64).max() {
                    Some(count @ 2..) => values().min(count as usize),
                    _ => 0,
                },
                Cost::Payload => args.bytes().len() / ELEMENT_BYTES,
                Cost::Script if spec.role == Role::Compute && is_long_call(args) => {
                    LONG_SCRIPT_ELEMENTS
                }
                Cost::Script if spec.role == Role::Compute => {
                    args.bytes().len() / ELEMENT_BYTES
                        + commands_of(args).map(|it| self.cost_of(it)).sum::<usize>()
                }
                Cost::Script if is_long(args) => LONG_SCRIPT_ELEMENTS,
                // Such a script first runs under a low limit. The machine undoes a script that
                // reaches the limit, and marks it as long for the next entry.
                Cost::Script if Gate::ScriptBudgets.is_open(level_of_call(args)) => 0,
                Cost::Script => ScriptCall::of(args)
                    .map_or(0, |script| self.elements_in(args, script.keys.iter().copied())),
                // The command parses each document.
                Cost::Shard if Internal::DeleteDocuments.matches_exactly(args) => {
                    let keyspace = &self.state.keyspace;
                    keyspace.len() as usize + keyspace.bytes() as usize / json::ELEMENT_BYTES
                }
                Cost::Shard => self.state.keyspace.len() as usize,
            }
    }

    /// The work of a packed command that may do more than one pass over its value; 0 for others.
    /// A JSON command may read its document many times.
    fn cost_in_pack(&self, args: Args<'_>) -> usize {
        let spec = entry_of(args).filter(|spec| spec.cost == Cost::Paths || spec.pads_string());
        spec.map_or(0, |spec| self.cost_as(spec, args))
    }

    /// The work of extending a string with zeros.
    #[inline(never)]
    fn cost_of_padding(&self, spec: &Spec, args: Args<'_>) -> usize {
        let end_bytes = spec.padding_of(args).min(STRING_BYTES_MAX);
        if end_bytes < SHORT_PADDING_BYTES {
            return 0;
        }
        let present_bytes = self.elements_in(args, args.first().into_iter()) * BYTES_PER_ELEMENT;
        end_bytes.saturating_sub(present_bytes) / STORED_BYTES_PER_ELEMENT
    }

    /// The work on a large collection that a command has only with certain arguments.
    fn cost_by_options(&self, spec: &Spec, args: Args<'_>) -> Option<usize> {
        let value_at = |key: &[u8]| self.value_at(args, key);
        if matches!(spec.role, Role::StreamRead | Role::GroupRead) {
            return reading::work(args, value_at);
        }
        let work_in = spec.work_by_options?;
        debug_assert!(spec.has_one_key(), "{} has several keys", spec.name);
        work_in(args, value_at(args.get(1)?)?)
    }

    /// The number of elements in the large collections, JSON documents and strings at these keys. A
    /// packed collection is small, and counts as nothing.
    fn elements_in<'a>(&self, args: Args<'_>, keys: impl Iterator<Item = &'a [u8]>) -> usize {
        let elements = |key| match self.value_at(args, key) {
            Some(Value::Large(large)) => large.elements(),
            Some(Value::Packed(Kind::Json, text)) => text.len() / json::ELEMENT_BYTES,
            Some(Value::String(text)) => text.len() / BYTES_PER_ELEMENT,
            _ => 0,
        };
        keys.map(elements).sum()
    }

    /// The value of a key in the command's database.
    fn value_at(&self, args: Args<'_>, key: &[u8]) -> Option<Value<'_>> {
        let at = self.state.keyspace.table(slot_of(key), args.database());
        self.state.keyspace.find(at, key, self.clock_ms).map(|entry| entry.value)
    }
}

/// Whether a command may go through the whole collections or documents at its keys.
fn scans_values(spec: &Spec) -> bool {
    matches!(spec.cost, Cost::Values | Cost::Copy | Cost::Paths) || spec.role == Role::StreamRead
}

/// Whether a command is a flush whose effects name each key.
fn flushes_by_key(spec: &Spec, args: Args<'_>) -> bool {
    matches!(spec.role, Role::FlushAll | Role::FlushDatabase) && is_flush_by_key(args)
}

/// Whether a command is `RANDOMKEY`.
fn draws_key(spec: &Spec) -> bool {
    matches!(spec.route, Route::EveryShard(Merge::Choose))
}

/// Whether a command may go through the whole strings at its keys.
fn scans_strings(spec: &Spec) -> bool {
    // The other commands of the family touch single bits or fields.
    spec.family == Family::Bitmap
        && if spec.is_write() { !spec.has_one_key() } else { !spec.has(Flag::Fast) }
}

/// Whether a command may hash the whole string at its key, as `SET` and `DELEX` do with `IFDEQ`.
fn compares_digest(spec: &Spec, args: Args<'_>) -> bool {
    let needs_digest = |it| matches!(it, Comparison::DigestEqual | Comparison::DigestUnequal);
    // The keyword and its digest follow the name and the key.
    args.len() >= 4
        && spec.family == Family::String
        && spec.has_one_key()
        && args.iter().skip(2).filter_map(Comparison::of).any(needs_digest)
}

#[cfg(test)]
mod tests {
    use flotilla_shard::{SLOTS, Slot};

    use super::*;
    use crate::args::ArgsBuf;
    use crate::command::TABLE_VERSION;
    use crate::entry::{ChunkHead, ChunkWriter, EntryWriter, Origin};
    use crate::scope::{Scope, SlotSet};

    fn command(line: &str) -> ArgsBuf {
        ArgsBuf::from_slices(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    fn run(machine: &mut Machine, line: &str) {
        let slot = Some(slot_of(b"k"));
        let scope = Scope { slot, now_ms: 1, ttl_clock_ms: 1, owned: SlotSet::all() };
        let mut reply = Vec::new();
        machine.state.set_level(flotilla_shard::FEATURE_LEVEL);
        machine.state.write(&scope, command(line).as_args(), &mut reply);
        assert_ne!(reply[0], b'-', "{line}");
    }

    /// The counted work of a logged command under a script's lowered limit; `None` at that limit.
    fn work_within(machine: &mut Machine, level: u8, line: &str, elements: usize) -> Option<u64> {
        let slot = Some(slot_of(b"k"));
        let scope = Scope { slot, now_ms: 1, ttl_clock_ms: 1, owned: SlotSet::all() };
        let args = command(line);
        machine.state.set_level(level);
        crate::execute::take_work();
        let is_done = machine.state.write_within(&scope, args.as_args(), elements, &mut Vec::new());
        is_done.then(crate::execute::take_work)
    }

    /// An entry with the command `first`, and then `times` the command `line`.
    fn entry(first: &str, line: &str, times: u64) -> Vec<u8> {
        let origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
        let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 0, unsettled: None };
        let mut chunk = ChunkWriter::begin(&head);
        for seq in 1..=1 + times {
            let args = command(if seq == 1 { first } else { line });
            chunk.push(seq, slot_of(b"k").0, 0, false, args.as_args());
        }
        let mut entry = EntryWriter::new(TABLE_VERSION, 1, None);
        entry.push_chunk(&chunk.finish());
        entry.finish()
    }

    #[test]
    fn many_commands_on_a_medium_value_are_heavy_also_if_their_entry_creates_it() {
        let document = format!("JSON.SET k $ [{}1]", "1,".repeat(10_000));
        let members: Vec<String> = (0..1_000).map(|number| format!("1 {number}")).collect();
        let members = format!("ZADD k {}", members.join(" "));
        for (value, line) in [(&document, "JSON.NUMINCRBY k $[0] 1"), (&members, "ZUNION 1 k")] {
            let machine = &mut Machine::new(1, &[]);
            run(machine, "JSON.SET {k}other $ 1");
            let copy = ("COPY k {k}copy", line.replace(" k", " {k}copy"));
            assert!(machine.is_heavy(&entry(value, line, 500), 50_000), "{line}");
            assert!(!machine.is_heavy(&entry(value, line, 5), 50_000), "{line}");
            run(machine, value);
            assert!(machine.is_heavy(&entry(line, line, 500), 50_000), "{line}");
            assert!(machine.is_heavy(&entry(copy.0, &copy.1, 500), 50_000), "{line}");
            assert!(!machine.is_heavy(&entry(line, line, 5), 50_000), "{line}");
        }
    }

    #[test]
    fn many_scans_of_a_long_string_are_heavy() {
        let machine = &mut Machine::new(1, &[]);
        run(machine, "SETBIT k 8000000 1");
        let line = "BITOP NOT {k}copy k";
        assert!(machine.is_heavy(&entry(line, line, 100), 50_000));
        assert!(!machine.is_heavy(&entry(line, "SETBIT k 1 1", 100), 50_000));
    }

    #[test]
    fn a_pack_costs_more_than_its_arguments() {
        for is_write in [false, true] {
            let mut compound = compound::begin(is_write, 0);
            for _ in 0..100 {
                compound::add(&mut compound, b"k", ArgsBuf::from_slices(&[b"GET", b"k"]).as_args());
            }
            let cost = Machine::new(1, &[]).cost_of(compound.as_args());
            assert!(cost > 200 * PACKED_ARGUMENT_ELEMENTS, "{cost}");
        }
    }

    #[test]
    fn trim_that_removes_entries_one_by_one_is_heavy_and_counted() {
        for (option, read) in [("DELREF", "STREAMS"), ("ACKED", "NOACK STREAMS")] {
            let machine = &mut Machine::new(1, &[]);
            (0..200).for_each(|_| run(machine, "XADD k * f v"));
            run(machine, "XGROUP CREATE k g 0");
            run(machine, &format!("XREADGROUP GROUP g c {read} k >"));
            let trim = format!("XTRIM k MAXLEN 0 {option}");
            assert!(machine.is_heavy(&entry(&trim, "", 0), 2_000), "{option}");
            assert!(!machine.is_heavy(&entry("XTRIM k MAXLEN 0", "", 0), 2_000));
            machine.take_computed();
            run(machine, &trim);
            assert!(machine.take_computed() > 200 * 250, "{option}");
        }
    }

    #[test]
    fn long_xread_leaves_the_event_loop() {
        let machine = &mut Machine::new(1, &[(Slot(0), Slot(SLOTS - 1))]);
        (0..200).for_each(|_| run(machine, "XADD k * f v"));
        let is_inline = |line| {
            let place = (slot_of(b"k").0, machine.generation(Slot(0)));
            machine.try_read(command(line).as_args(), place, 1, 100, &mut Vec::new()).is_some()
        };
        assert!(!is_inline("XREAD STREAMS k 0"));
        assert!(is_inline("XREAD COUNT 100 STREAMS k 0"));
    }

    #[test]
    fn randomkey_counts_its_draw_from_level_5_on() {
        let state = &mut Machine::new(1, &[]).state;
        state.keyspace.set(slot_of(b"k"), b"k", b"v", None);
        let work_at = |level| {
            let scope = Scope { slot: None, now_ms: 1, ttl_clock_ms: 1, owned: SlotSet::all() };
            state.set_level(level);
            crate::execute::take_work();
            state.write(&scope, command("RANDOMKEY").as_args(), &mut Vec::new());
            crate::execute::take_work() as usize
        };
        assert_eq!([4, 5].map(work_at), [0, DRAW_ELEMENTS]);
    }

    #[test]
    fn digests_of_a_long_string_are_heavy_and_counted() {
        let machine = &mut Machine::new(1, &[]);
        run(machine, "SETRANGE k 1023999 x");
        let writes = ["DELEX k IFDEQ 0123456789abcdef", "SET k v IFDEQ 0123456789abcdef"];
        for line in writes {
            assert!(machine.is_heavy(&entry(line, line, 99), 50_000), "{line}");
        }
        assert!(!machine.is_heavy(&entry("SET k v", "SET k v IFEQ old", 99), 50_000));
        for line in writes.into_iter().chain(["DIGEST k"]) {
            assert_eq!(work_within(machine, 4, line, 50_000), Some(0), "{line}");
            assert_eq!(work_within(machine, 5, line, 50_000), Some(1_000), "{line}");
        }
    }

    #[test]
    fn long_reads_and_claims_of_a_stream_are_heavy_and_counted() {
        let machine_with_100_pending_and_100_new = || {
            let mut machine = Machine::new(1, &[]);
            (0..200).for_each(|_| run(&mut machine, "XADD k * f v"));
            run(&mut machine, "XGROUP CREATE k g 0");
            run(&mut machine, "XREADGROUP GROUP g c COUNT 100 STREAMS k >");
            machine
        };
        for (line, work) in [
            ("XREAD STREAMS k 0", 200),
            ("XREAD STREAMS k k 0 0", 400),
            ("XREADGROUP GROUP g c STREAMS k >", 1_600),
            ("XREADGROUP GROUP g c STREAMS k 0", 1_600),
            ("XAUTOCLAIM k g d 999999 0", 1_600),
        ] {
            let machine = &mut machine_with_100_pending_and_100_new();
            assert!(machine.is_heavy(&entry(line, "", 0), work), "{line}");
            assert!(!machine.is_heavy(&entry(line, "", 0), work + 20), "{line}");
            assert_eq!(work_within(machine, 5, line, work - 1), None, "{line}");
            assert_eq!(work_within(machine, 5, line, work), Some(work as u64), "{line}");
            let machine = &mut machine_with_100_pending_and_100_new();
            assert_eq!(work_within(machine, 4, line, work - 1), Some(0), "{line}");
        }
    }

    #[test]
    fn estimate_of_a_stream_read_follows_its_ids() {
        let machine = &mut Machine::new(1, &[]);
        (1..=200).for_each(|ms| run(machine, &format!("XADD k {ms}-0 f v")));
        run(machine, "XGROUP CREATE k g 0");
        run(machine, "XREADGROUP GROUP g c STREAMS k >");
        run(machine, "XGROUP CREATE k late 100");
        for (line, work) in [
            ("XREAD BLOCK 0 STREAMS k $", 0),
            ("XREAD STREAMS k 200-0", 0),
            ("XREAD STREAMS k +", 1),
            ("XREAD STREAMS {k}none k k 0 150 $", 50),
            ("XREADGROUP GROUP g c STREAMS k >", 0),
            ("XREADGROUP GROUP g c STREAMS k k > >", 0),
            ("XREADGROUP GROUP g c STREAMS k k > 0", 3_200),
            ("XREADGROUP GROUP late c STREAMS k k > 0", 3_200),
        ] {
            let args = command(line);
            assert_eq!(machine.cost_of(args.as_args()), args.as_args().len() + work, "{line}");
            assert_eq!(work_within(machine, 5, line, 50_000), Some(work as u64), "{line}");
        }
    }

    #[test]
    fn many_xreads_of_entries_that_their_entry_adds_are_heavy() {
        let machine = &mut Machine::new(1, &[]);
        run(machine, "XADD k 1-0 f v");
        let add = format!("XADD k 2-0{}", " f v".repeat(500));
        assert!(machine.is_heavy(&entry(&add, "XREAD STREAMS k 1-0", 500), 50_000));
        assert!(!machine.is_heavy(&entry(&add, "XREAD STREAMS k 1-0", 5), 50_000));
    }

    #[test]
    fn long_padding_and_moves_of_long_flat_strings_are_heavy() {
        let machine = &mut Machine::new(1, &[]);
        work_within(machine, Gate::StringPieces.level() - 1, "SETRANGE k 999999 x", usize::MAX);
        run(machine, "SETRANGE {k}pieces 999999 x");
        let is_heavy = |line| machine.is_heavy(&entry(line, line, 99), 50_000);
        assert!(is_heavy("SETRANGE {k}new 999999 x") && is_heavy("SETBIT k 16000000 1"));
        assert!(!is_heavy("SETRANGE k 999999 y"), "the string has that length");
        assert!(is_heavy("MOVE k 1") && !is_heavy("MOVE {k}new 1"));
        assert!(is_heavy("RENAME k {k}new"));
        assert!(!is_heavy("MOVE {k}pieces 1") && !is_heavy("RENAME {k}pieces {k}new"));

        let mut pack = compound::begin(true, 0);
        compound::add(&mut pack, b"new", command("SETRANGE new 99999999 x").as_args());
        assert!(machine.cost_of(pack.as_args()) > 50_000);
    }

    #[test]
    fn long_value_is_stored_off_the_event_loop() {
        let set = |bytes| entry(&format!("SET k {}", "x".repeat(bytes)), "", 0);
        let machine = Machine::new(1, &[]);
        assert!(machine.is_heavy(&set(300_000), 1_000) && !machine.is_heavy(&set(200_000), 1_000));
    }
}
