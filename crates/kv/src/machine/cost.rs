//! Estimates the work of an entry before it is applied, so that a host can apply a heavy entry off
//! its event loop (P15). The estimate changes no state and has no effect on any result.

use flotilla_shard::{Gate, slot_of};

use super::Machine;
use super::trial::runs_script;
use crate::args::Args;
use crate::command::{Cost, Role, Spec, entry_of};
use crate::commands;
use crate::entry::{Chunk, EntryView};
use crate::execute::home_call::{commands_of, is_long_call};
use crate::execute::{ELEMENT_BYTES, compound};
use crate::parse::parse_i64;
use crate::scripts::{ScriptCall, is_long, level_of_call};
use crate::transactions::LockQueue;
use crate::values::{Kind, Value, json};

/// Two arguments of a compound are a whole command, which a dry run also saves and undoes.
const PACKED_ARGUMENT_ELEMENTS: usize = 16;

/// A long script counts as more elements than any host processes on its event loop.
const LONG_SCRIPT_ELEMENTS: usize = u32::MAX as usize;

impl Machine {
    /// Whether applying this entry may process more than `elements` elements of collections.
    /// Panics if [`Machine::apply`] would panic on the entry.
    #[inline]
    pub fn is_heavy(&self, entry: &[u8], elements: usize) -> bool {
        let may_release_work = || {
            self.state.lock_queue().is_some_and(|it| it.has_deferred() || self.moves.is_active())
        };
        (self.state.keyspace.has_had_large_value
            || entry.len() / ELEMENT_BYTES > elements
            || may_release_work())
            && self.estimate(entry, elements) > elements
    }

    /// The entry's commands count, and all commands in the lock queue: the entry may release them.
    /// Counting stops above `enough`, since the estimate runs on the event loop.
    fn estimate(&self, entry: &[u8], enough: usize) -> usize {
        if runs_script(entry) {
            return LONG_SCRIPT_ELEMENTS;
        }
        let Ok(entry) = EntryView::parse_header(entry) else { return 0 };
        let queued = self.state.lock_queue().into_iter().flat_map(LockQueue::groups);
        let batches = entry.chunks().chain(queued.map(Chunk::validated));
        let mut sum = 0;
        for command in batches.flat_map(|batch| batch.commands()) {
            sum +=
                if command.args.len() > enough { enough + 1 } else { self.cost_of(command.args) };
            if sum > enough {
                break;
            }
        }
        sum
    }

    fn cost_of(&self, args: Args<'_>) -> usize {
        let Some(spec) = entry_of(args) else { return 0 };
        let values =
            || self.elements_in(args, spec.keys(args).into_iter().flatten().map(|it| it.1));
        args.len()
            + match spec.cost {
                _ if spec.role == Role::Transfer && !spec.is_of_meta() => {
                    self.moves.commit_work(&self.state.keyspace)
                }
                Cost::Arguments | Cost::Page => self.cost_by_options(spec, args).unwrap_or(0),
                Cost::Values if spec.reads_pattern_keys(args) => values() * args.len(),
                Cost::Values if spec.role == Role::Pack => {
                    let packed = compound::commands(args).flatten();
                    let paths: usize = packed.map(|(_, it)| self.cost_of_paths(it)).sum();
                    values() + args.len() * PACKED_ARGUMENT_ELEMENTS + paths
                }
                Cost::Values => values(),
                Cost::Paths => commands::json::work::estimate(spec, args, values()),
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
                // The machine itself finds out whether such a script is long.
                Cost::Script if Gate::ScriptBudgets.is_open(level_of_call(args)) => 0,
                Cost::Script => ScriptCall::of(args)
                    .map_or(0, |script| self.elements_in(args, script.keys.iter().copied())),
                Cost::Shard => self.state.keyspace.len() as usize,
            }
    }

    /// The work of a JSON command, which may read its documents many times; 0 for other commands.
    fn cost_of_paths(&self, args: Args<'_>) -> usize {
        let has_paths = entry_of(args).is_some_and(|spec| spec.cost == Cost::Paths);
        if has_paths { self.cost_of(args) } else { 0 }
    }

    /// The work of the commands that are nearly always cheap, and go through much of a large
    /// collection only with certain arguments.
    fn cost_by_options(&self, spec: &Spec, args: Args<'_>) -> Option<usize> {
        let work_in = spec.work_by_options?;
        let work_at = |key| {
            let at = self.state.keyspace.table(slot_of(key), args.database());
            work_in(args, self.state.keyspace.find(at, key, self.clock_ms)?.value)
        };
        if spec.has_one_key() {
            return work_at(args.get(1)?);
        }
        Some(spec.keys(args).ok()?.filter_map(|(_, key)| work_at(key)).sum())
    }

    /// The number of elements in the large collections and documents at these keys.
    fn elements_in<'a>(&self, args: Args<'_>, keys: impl Iterator<Item = &'a [u8]>) -> usize {
        let elements = |key| {
            let at = self.state.keyspace.table(slot_of(key), args.database());
            match self.state.keyspace.find(at, key, self.clock_ms).map(|entry| entry.value) {
                Some(Value::Large(large)) => large.len(),
                Some(Value::Packed(Kind::Json, text)) => text.len() / json::ELEMENT_BYTES,
                _ => 0,
            }
        };
        keys.map(elements).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::ArgsBuf;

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
}
