//! The history of each generation of keys, and its preparation for [`crate::check::sequential`].

use std::collections::BTreeMap;

use flotilla_shard::FEATURE_LEVEL;

use super::Sessions;
use crate::check::sequential::{self, Kind, Operation};
use crate::clock::Micros;
use crate::cluster::Cluster;
use crate::counters::Counters;
use crate::family::RACES;
use crate::fault::Fault;
use crate::mixed::call::{Call, Item};
use crate::mixed::composer::Theme;
use crate::mixed::model::{Evictable, Model};
use crate::mixed::{KeySet, Keys, Step, members};

/// A generation ends after so many calls, or after so many writes with unknown outcomes.
const CALLS_MAX: usize = 100;
const UNKNOWN_MAX: usize = 3;
/// The chance that all keys of a generation are in one slot, percent.
const TAGGED_PERCENT: u64 = 15;

#[derive(Debug)]
pub(super) struct Generation {
    pub(super) theme: Theme,
    pub(super) calls: usize,
    /// Each operation, and whether it is *split* into parts with moments of their own. `SCAN` is
    /// split, and below feature level 6 so are all commands on all keys.
    pub(super) operations: Vec<(Operation, bool)>,
    /// When the first call was sent whose effect the model can't know, such as an `SPOP` without a
    /// reply. The history is checked up to that moment.
    pub(super) known_until: Micros,
    /// When clients were blocked in `XREADGROUP`. An attempt that finds nothing still records the
    /// consumer, and so breaks watches.
    pub(super) group_reads: Vec<(Micros, Micros)>,
}

impl Generation {
    /// Whether an operation is an `EXEC` that a blocked `XREADGROUP` may have made fail.
    fn is_excused(&self, operation: &Operation) -> bool {
        let Kind::Aborted(id) = operation.kind else { return false };
        let watch = self.operations.iter().find(|(it, _)| it.call == id);
        let began = watch.map_or(0, |(it, _)| it.sent);
        self.group_reads.iter().any(|(from, to)| *from <= operation.returned && began <= *to)
    }

    fn is_over(&self) -> bool {
        let unknown = self.operations.iter().filter(|(it, _)| it.is_optional).count();
        self.calls >= CALLS_MAX || unknown >= UNKNOWN_MAX || self.known_until < Micros::MAX
    }
}

impl Sessions {
    /// Calls that read every key of every generation whose history is known to its end.
    pub(super) fn audit_calls(&self) -> Vec<(Call, usize)> {
        let mut calls = Vec::new();
        let generations = self.generations.iter().enumerate();
        for (number, generation) in generations.filter(|(_, it)| it.known_until == Micros::MAX) {
            for (at, key) in generation.theme.keys.names.iter().enumerate() {
                let read = |verb: &[u8]| Step { keys: 1 << at, ..Step::new(&[verb, key]) };
                let steps = [read(b"DUMP"), read(b"PTTL")];
                calls.extend(steps.map(|step| (Call::Single(Item::Command(step)), number)));
            }
        }
        calls
    }

    /// The operations of other generations as far as they remove or swap this generation's keys.
    fn foreign_flushes(&self, own: usize) -> impl Iterator<Item = (Operation, bool)> {
        let others = self.generations.iter().enumerate().filter(move |(at, _)| *at != own);
        let operations = others.flat_map(|(_, generation)| &generation.operations);
        let began = self.generations[own].operations.iter().map(|(it, _)| it.sent).min();
        let is_flush = |(step, _): &&(Step, _)| step.is_of_keyspace() && step.spec.is_write();
        operations.filter_map(move |(operation, is_split)| {
            let steps: Vec<_> = operation.steps.iter().filter(is_flush).cloned().collect();
            let counts = !steps.is_empty() && Some(operation.returned) >= began;
            counts.then(|| (Operation { kind: Kind::Plain, steps, ..operation.clone() }, *is_split))
        })
    }
}

impl Sessions {
    /// The keys that sessions use at present.
    pub(crate) fn present_keys(&self) -> &[Vec<u8>] {
        self.generations.last().map_or(&[], |generation| &generation.theme.keys.names)
    }

    /// The generation for the next call; begins a new one if the last is over.
    pub(super) fn present_generation(&mut self, cluster: &mut Cluster) -> usize {
        let founded = cluster.machines.iter().filter(|machine| machine.founded);
        let levels = founded.filter_map(|machine| Some(machine.process.as_ref()?.node.level()));
        let level = if cluster.config.old_percent == 0 {
            FEATURE_LEVEL
        } else {
            levels.min().unwrap_or(flotilla_shard::OLDEST_SERVED_LEVEL)
        };
        let Self { generations, composer, .. } = self;
        if generations.last().is_none_or(|last| last.is_over() || last.theme.level < level) {
            let percent = if cluster.config.family == RACES { 0 } else { TAGGED_PERCENT };
            let is_tagged = composer.random().chance(percent);
            // A short run has few generations, whose keys would else always be in the same shards.
            let first =
                if cluster.config.is_dense() { 100 * composer.random().position(99) } else { 0 };
            let theme = composer.theme(Keys::new(first + generations.len(), is_tagged), level);
            let (operations, known_until) = (Vec::new(), Micros::MAX);
            generations.push(Generation {
                theme,
                calls: 0,
                operations,
                known_until,
                group_reads: Vec::new(),
            });
        }
        generations.len() - 1
    }

    /// Checks the messages, and the history of every generation.
    pub(crate) fn judge_sessions(
        &self,
        cluster: &Cluster,
        evictable: Evictable,
        counters: &mut Counters,
    ) -> Result<(), String> {
        self.messages.deliveries.check()?;
        counters.key_events_checked = self.messages.events.check()?;
        for (number, generation) in self.generations.iter().enumerate() {
            let operations = self.history_of(cluster, number);
            let count = operations.len() as u64;
            let mut model = Model::new(generation.theme.keys.clone());
            model.has_clock_jumps = cluster.counters.fault(Fault::ClocksAhead) > 0;
            let is_decided = sequential::check(model, evictable, operations)
                .map_err(|wrong| format!("generation {number} is not linearizable: {wrong}"))?;
            counters.calls_checked += if is_decided { count } else { 0 };
            counters.calls_undecided += if is_decided { 0 } else { count };
        }
        Ok(())
    }

    fn history_of(&self, cluster: &Cluster, number: usize) -> Vec<Operation> {
        let generation = &self.generations[number];
        let Generation { theme, operations, known_until, .. } = generation;

        let own = operations.iter().map(|(it, _)| it).filter(|it| !it.is_optional);
        let ended = own.map(|it| it.returned).max().unwrap_or(0).min(*known_until);
        let all = operations.iter().cloned().chain(self.foreign_flushes(number));
        let mut history = Vec::new();
        for (mut operation, is_split) in
            all.filter(|(it, _)| it.sent <= ended && !generation.is_excused(it))
        {
            if operation.returned == Micros::MAX && operation.has_latest_rules {
                operation.returned = cluster.checkers.deadlines.of_connection(operation.connection);
            }
            operation.is_optional |= operation.returned > ended;
            if is_split {
                let views = views_of(cluster, &theme.keys, &operation);
                history
                    .extend(views.into_iter().map(|view| Operation { view, ..operation.clone() }));
            } else {
                history.push(operation);
            }
        }
        history
    }
}

/// The sets of keys that a split operation sees at one moment each.
fn views_of(cluster: &Cluster, keys: &Keys, operation: &Operation) -> Vec<KeySet> {
    let (step, _) = &operation.steps[0];
    // One `SCAN` may read several pages of a shard, and a search may pass a prepared transaction.
    if step.spec.name == "scan" || step.is_search() {
        return members(operation.view).map(|key| 1 << key).collect();
    }
    let maps = cluster.checkers.slots.maps_between(operation.sent, operation.returned);
    let mut shards: BTreeMap<Vec<_>, KeySet> = BTreeMap::new();
    for (at, key) in keys.names.iter().enumerate() {
        *shards.entry(maps.clone().map(|map| map.owner_of(key)).collect()).or_default() |= 1 << at;
    }
    shards.into_values().collect()
}
