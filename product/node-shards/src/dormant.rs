//! The shards that have data in this node's log, but no running replica.
//!
//! A shard is *dormant* in two phases: from the log's recovery until the node starts its replica,
//! and from the replica's retirement until the node removes its data. This part keeps the recovered
//! state and the reports of damage for the start.
//!
//! Invariant: a replica gets each of these facts once, at its start.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_node_base::boot::Boot;
use flotilla_node_base::log_writes::LogWrites;
use flotilla_raft::{HardState, Index, Recovered};
use flotilla_shard::ShardId;

/// The dormant shards of a node.
#[derive(Debug)]
pub struct Dormant {
    /// The shards' recovered state, until the replicas are created.
    recovered: BTreeMap<ShardId, Recovered>,
    /// The recovered shards that may have lost a vote or an ack.
    lost: BTreeSet<ShardId>,
    /// The recovered shards whose snapshot is unreadable.
    stateless: BTreeSet<ShardId>,
    /// The entries of recovered shards that the log has lost since recovery.
    holes: BTreeMap<ShardId, Vec<Index>>,
    /// The shards whose replica was deleted, and whose data the log still has.
    retired: BTreeSet<ShardId>,
}

impl Dormant {
    /// Takes the results of the log's recovery. The disk `is_known` if it has this node's own
    /// record, and that record does not ask to clear the disk. Otherwise the recovered shards are
    /// ignored, and the node's first write removes them.
    pub fn new(boot: Boot, is_known: bool) -> Self {
        let mut recovered = BTreeMap::new();
        let mut lost = BTreeSet::new();
        let mut stateless = BTreeSet::new();
        if is_known {
            stateless = boot.stateless;
            lost = boot.lost.keys().copied().collect();
            recovered = boot.shards;
            recovered.extend(boot.lost);
        }
        Self { recovered, lost, stateless, holes: BTreeMap::new(), retired: BTreeSet::new() }
    }

    /// Returns the state with which a replica starts; an empty one if the log has none.
    pub(super) fn take_state(&mut self, log_writes: &mut LogWrites, shard: ShardId) -> Recovered {
        let mut recovered = self.recovered.remove(&shard).unwrap_or_default();
        if self.lost.remove(&shard) {
            // The replica may have forgotten a vote or an ack, so it must not go on as itself (P4).
            // Its remaining log belongs to a new replica, which has not voted.
            log_writes.renewed.push(shard);
            let last = recovered.entries.last().map(|entry| entry.term);
            let term = last.unwrap_or(recovered.snapshot.term);
            recovered.hard_state = HardState { term, voted_for: None };
        }
        recovered
    }

    /// Returns whether the snapshot of a starting replica is unreadable.
    pub fn take_stateless(&mut self, shard: ShardId) -> bool {
        self.stateless.remove(&shard)
    }

    /// Records entries whose payloads the log has lost.
    pub(super) fn add_holes(&mut self, shard: ShardId, indexes: Vec<Index>) {
        self.holes.entry(shard).or_default().extend(indexes);
    }

    /// Returns the entries that a starting replica has lost since the recovery, if any.
    pub(super) fn take_holes(&mut self, shard: ShardId) -> Option<Vec<Index>> {
        self.holes.remove(&shard)
    }

    /// Records that a replica has stopped for good.
    pub(super) fn on_retired(&mut self, shard: ShardId) {
        self.retired.insert(shard);
    }

    /// Forgets a shard whose data the log removes.
    pub(super) fn forget(&mut self, shard: ShardId) {
        self.retired.remove(&shard);
        self.recovered.remove(&shard);
        self.lost.remove(&shard);
        self.stateless.remove(&shard);
        self.holes.remove(&shard);
    }

    /// Whether the log has data of a shard whose replica has not started.
    pub(super) fn has_recovered(&self, shard: ShardId) -> bool {
        self.recovered.contains_key(&shard)
    }

    /// The index of the snapshot with which a replica will start.
    pub(super) fn snapshot_index(&self, shard: ShardId) -> Index {
        self.recovered.get(&shard).map_or(Index(0), |recovered| recovered.snapshot.index)
    }

    /// Whether a replica was stopped whose data is not being removed yet.
    pub(super) fn is_retired(&self, shard: ShardId) -> bool {
        self.retired.contains(&shard)
    }

    /// The shards with data on the disk that no running replica uses.
    pub(super) fn shards(&self) -> Vec<ShardId> {
        self.retired.iter().chain(self.recovered.keys()).copied().collect()
    }
}
