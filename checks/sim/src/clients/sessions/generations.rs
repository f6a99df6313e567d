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
    /// Each operation, and whether it reaches each shard at a moment of its own.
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

    /// The sets of keys that a command on all keys sees at one moment each.
    fn views_of(
        &self,
        cluster: &Cluster,
        operation: &Operation,
        shards: Vec<KeySet>,
    ) -> Vec<KeySet> {
        let (step, _) = &operation.steps[0];
        // One `SCAN` may read several pages of a shard.
        if step.spec.name == "scan" {
            return members(operation.view).map(|key| 1 << key).collect();
        }
        if !step.is_search() {
            return shards;
        }
        let writes = self.cross_shard_writes_during(cluster, operation);
        shards.into_iter().flat_map(|keys| views_of_search(keys, &writes)).collect()
    }

    /// The keys that each cross-shard transaction writes, if it overlaps `search` in time.
    fn cross_shard_writes_during(&self, cluster: &Cluster, search: &Operation) -> Vec<KeySet> {
        let mut writes = Vec::new();
        for (other, is_split) in &self.operations {
            if *is_split || other.returned < search.sent || search.returned < other.sent {
                continue;
            }
            let mut used = self.watched_keys(other);
            let mut written: KeySet = 0;
            for (step, _) in &other.steps {
                used |= step.keys;
                if step.spec.is_write() {
                    written |= step.keys;
                }
            }
            let shards = keys_by_shard(cluster, &self.theme.keys, other);
            if shards.iter().filter(|keys| **keys & used != 0).count() > 1 {
                writes.push(written);
            }
        }
        writes
    }

    /// The keys of the watch that an operation checks, if the operation is an `EXEC`.
    fn watched_keys(&self, operation: &Operation) -> KeySet {
        let Kind::Exec(id) = operation.kind else { return 0 };
        let watches = self.operations.iter().filter(|(it, _)| it.kind == Kind::Watch(id));
        watches.flat_map(|(it, _)| &it.steps).fold(0, |all, (step, _)| all | step.keys)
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
            operation.is_optional |= operation.returned > ended;
            if is_split {
                let shards = keys_by_shard(cluster, &theme.keys, &operation);
                let views = generation.views_of(cluster, &operation, shards);
                history
                    .extend(views.into_iter().map(|view| Operation { view, ..operation.clone() }));
            } else {
                history.push(operation);
            }
        }
        history
    }
}

/// The sets of keys that share a shard throughout an operation.
fn keys_by_shard(cluster: &Cluster, keys: &Keys, operation: &Operation) -> Vec<KeySet> {
    let maps = cluster.checkers.slots.maps_between(operation.sent, operation.returned);
    let mut sets: BTreeMap<Vec<_>, KeySet> = BTreeMap::new();
    for (at, key) in keys.names.iter().enumerate() {
        *sets.entry(maps.clone().map(|map| map.owner_of(key)).collect()).or_default() |= 1 << at;
    }
    sets.into_values().collect()
}

/// Splits a shard's keys into the sets that a search must show at one moment each. `writes` has the
/// keys of each concurrent cross-shard transaction.
///
/// A search does not wait for a transaction that is prepared after the search arrives (P39). So the
/// search may show that transaction's keys from before its commit, and other keys from afterwards.
fn views_of_search(shard_keys: KeySet, writes: &[KeySet]) -> Vec<KeySet> {
    let mut views: BTreeMap<Vec<bool>, KeySet> = BTreeMap::new();
    for at in members(shard_keys) {
        let key: KeySet = 1 << at;
        let is_written_by = writes.iter().map(|written| written & key != 0).collect();
        *views.entry(is_written_by).or_default() |= key;
    }
    views.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_is_split_only_between_keys_of_different_transactions() {
        let shard_keys = 0b1101;
        assert_eq!(views_of_search(shard_keys, &[]), [shard_keys]);
        assert_eq!(views_of_search(shard_keys, &[0b0010]), [shard_keys]);
        assert_eq!(views_of_search(shard_keys, &[0b0111]), [0b1000, 0b0101]);
        assert_eq!(views_of_search(shard_keys, &[0b0110, 0b0011]), [0b1000, 0b0001, 0b0100]);
    }
}
