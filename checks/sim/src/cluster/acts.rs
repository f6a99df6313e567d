//! Records the [acts](crate::acts) of features: those that clients report, and those that show only
//! inside a node.

use flotilla_kv::Args;
use flotilla_kv::command::entry_of;
use flotilla_kv::eviction::{evicted_hashes, is_eviction};
use flotilla_node::WriteBatch;
use flotilla_raft::{EntryKind, Index, Raft};
use flotilla_shard::sharding::Move;
use flotilla_shard::{META, ShardId, SlotMap};

use super::Cluster;
use crate::acts::{Act, Key, MOMENT, NumberSet, Scope};
use crate::clock::Micros;
use crate::features::Feature;
use crate::pairs::{Actors, Meetings};

/// An eviction's victims are looked up among the last so many keys that acts have named.
const VICTIM_CANDIDATES: usize = 100;

/// The move of keys that shard 0 has planned.
#[derive(Debug, Default)]
pub(super) struct MoveWatch {
    /// The highest applied index of shard 0 at which the plan was read.
    read_at: Index,
    /// The move, the map before the move, and the time of its start.
    going_on: Option<(Move, SlotMap, Micros)>,
}

impl Cluster {
    /// Records an act on keys, which a machine has served from that time until now.
    pub(crate) fn record_on_keys(
        &mut self,
        actors: Actors,
        keys: Vec<Key>,
        at: usize,
        from: Micros,
    ) {
        if actors != Actors::NONE && !keys.is_empty() {
            let shards = self.shards_of(&keys, from);
            self.acts.record(self.act_in(&shards, actors, Scope::Keys(keys), Some(at), from));
        }
    }

    /// Like [`Self::record_on_keys`], for an act that shows only at this moment.
    pub(crate) fn record_now_on_keys(&mut self, feature: Feature, keys: Vec<Key>, at: usize) {
        self.record_on_keys(Actors::of(feature), keys, at, self.now - MOMENT);
    }

    /// Records an act that has held up the shards of these keys from that time until now.
    pub(crate) fn record_in_shards(&mut self, feature: Feature, keys: &[Key], from: Micros) {
        let shards = self.shards_of(keys, from);
        self.acts.record(self.act_in(&shards, Actors::of(feature), Scope::Shards, None, from));
    }

    /// Records a search of the keys with a prefix, which a machine has served.
    pub(crate) fn record_search(&mut self, prefix: String, at: usize, from: Micros) {
        let shards = self.checkers.voters.keys().copied();
        let shards: Vec<ShardId> = shards.filter(|shard| *shard != META).collect();
        let actors = Actors::of(Feature::Search);
        self.acts.record(self.act_in(&shards, actors, Scope::Prefix(prefix), Some(at), from));
    }

    /// Records an act without keys that shows only at this moment.
    pub(crate) fn record_now_on_machine(&mut self, feature: Feature, at: usize) {
        self.record_on_machine(feature, at, self.now - MOMENT, self.now);
    }

    pub(super) fn record_on_machine(
        &mut self,
        feature: Feature,
        at: usize,
        from: Micros,
        until: Micros,
    ) {
        let act = self.act_in(&[], Actors::of(feature), Scope::Machines, Some(at), from);
        self.acts.record(Act { until, ..act });
    }

    /// Records that a follower has committed before its leader.
    pub(super) fn record_early_commit(&mut self, shard: ShardId) {
        let actors = Actors::of(Feature::Zones);
        self.acts.record(self.act_in(&[shard], actors, Scope::Shards, None, self.now - MOMENT));
    }

    /// Records a read that a machine has answered by its lease.
    pub(super) fn record_leased_read(&mut self, args: Args<'_>, at: usize) {
        self.record_now_on_keys(Feature::Leases, keys_in(args), at);
    }

    /// Records the evictions that a leader proposes in this batch.
    pub(super) fn record_evictions(&mut self, at: usize, batch: &WriteBatch) {
        for (shard, write) in &batch.writes {
            let normal = write.entries.iter().filter(|entry| entry.kind == EntryKind::Normal);
            for payload in normal.map(|entry| entry.payload.bytes()).filter(|it| is_eviction(it)) {
                let Some(victims) = self.victims_of(at, *shard, payload) else { continue };
                let actors = Actors::of(Feature::Eviction);
                let act = self.act_in(&[*shard], actors, Scope::Keys(victims), None, self.now);
                self.acts.record(Act { until: self.now + MOMENT, ..act });
            }
        }
    }

    /// Follows the moves of keys in a machine's replica of shard 0, and records each one that ends.
    pub(super) fn record_moves(&mut self, at: usize) {
        let applied = self.replica(at, META).map(|replica| replica.applied);
        let Some(applied) = applied.filter(|it| *it > self.move_watch.read_at) else { return };
        let Some(report) = self.node_at(at).and_then(flotilla_node::Node::sharding) else { return };
        self.move_watch.read_at = applied;
        let planned = report.sharding.moving;
        let has_ended = |it: &mut (Move, _, _)| planned.as_ref() != Some(&it.0);
        if let Some((ended, before, from)) = self.move_watch.going_on.take_if(has_ended) {
            let scope = Scope::Moved(Box::new([before, ended.next]));
            let actors = Actors::of(Feature::Moves);
            self.acts.record(self.act_in(&[ended.from, ended.to], actors, scope, None, from));
        }
        if let Some(planned) = planned {
            self.move_watch.going_on.get_or_insert((planned, report.sharding.map, self.now));
        }
    }

    /// The pairs that have met so far.
    pub(crate) fn meetings(&self) -> Meetings {
        self.acts.meetings(&self.unfinished_acts())
    }

    /// The known keys that an eviction entry names; `None` unless the machine leads the shard.
    fn victims_of(&self, at: usize, shard: ShardId, entry: &[u8]) -> Option<Vec<Key>> {
        let node = self.node_at(at)?;
        if !node.core(shard).is_some_and(Raft::is_leader) {
            return None;
        }
        let table = node.table(shard)?;
        let hashes: Vec<u64> = evicted_hashes(entry).collect();
        let is_victim = |key: &&Key| {
            hashes.contains(&table.key_hash(&key.name))
                && table.contains_key(key.database, &key.name)
        };
        Some(self.acts.latest_keys().take(VICTIM_CANDIDATES).filter(is_victim).cloned().collect())
    }

    /// The shards that have owned these keys since that time.
    fn shards_of(&self, keys: &[Key], since: Micros) -> Vec<ShardId> {
        let maps = self.checkers.slots.maps_between(since, self.now);
        maps.flat_map(|map| keys.iter().filter_map(|key| map.owner_of(&key.name))).collect()
    }

    /// An act in these shards that ends now.
    fn act_in(
        &self,
        shards: &[ShardId],
        actors: Actors,
        scope: Scope,
        served_by: Option<usize>,
        from: Micros,
    ) -> Act {
        let voters = shards.iter().filter_map(|shard| self.checkers.voters.get(shard)).flatten();
        let machines: NumberSet = voters.copied().chain(served_by).collect();
        let shards = shards.iter().map(|shard| shard.0 as usize).collect();
        Act { actors, scope, shards, machines, from, until: self.now }
    }
}

/// The keys that a command names.
pub(crate) fn keys_in(args: Args<'_>) -> Vec<Key> {
    let keys = entry_of(args).and_then(|spec| spec.keys(args).ok());
    keys.into_iter().flatten().map(|(_, name)| Key::new(args.database(), name)).collect()
}

/// The feature that a group of the command table belongs to, if its values need one.
pub(crate) fn actors_of_group(group: &str) -> Actors {
    crate::mixed::vocabulary::feature_of_type(group).map_or(Actors::NONE, Actors::of)
}
