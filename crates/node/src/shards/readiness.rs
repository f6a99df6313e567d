//! A replica is ready only with its search indexes (P39).
//!
//! No snapshot holds an index. So a replica *recovers* its indexes after it has started or received
//! a snapshot, while the other replicas of its shard can search. Meanwhile the replica votes, but
//! its node is not ready, takes no leadership, and reserves the memory that its indexes had before.
//!
//! Later builds, as after `FT.CREATE`, run on all replicas at once, and make no node unready. A
//! build that waits for memory ends the recovery, since the build may never end.

use flotilla_kv::Machine;
use flotilla_kv::index_catalog::Catalog;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use crate::context::Context;
use crate::event::Now;
use crate::shards::Shards;
use crate::shards::replica::Replica;

/// After the builds, a recovery waits this long for a moment without dirty keys, microseconds.
/// Under steady writes that moment may never come.
const DIRTY_KEYS_MICROS: u64 = 2_000_000;
/// The noted size of the indexes is higher than the measured size by one in so many parts. So the
/// noted size seldom changes, and is an upper bound.
const HEADROOM_PARTS: u64 = 32;

/// The recovery of this node's search indexes.
#[derive(Debug, Default)]
pub(crate) struct Readiness {
    /// Whether the catalog has been current at some time in this boot.
    pub(crate) knows_catalog: bool,
    /// Whether all replicas had recovered at the last review.
    is_recovered: bool,
    /// The shards whose voter on this node can't search yet, ascending.
    lacking: Vec<ShardId>,
    /// The memory that the complete indexes take, bytes. The node state keeps this size.
    noted_bytes: u64,
    reserved_bytes: u64,
    /// The last time at which a recovering replica was loading or building.
    worked_at: Time,
    /// The earliest time of the next leadership transfers.
    next_transfer_at: Time,
}

impl Readiness {
    /// Creates the state of a starting node, whose indexes had this size before.
    pub(crate) fn new(noted_bytes: u64) -> Self {
        Self { noted_bytes, reserved_bytes: noted_bytes, ..Self::default() }
    }

    /// Makes the next turn review the replicas.
    pub(super) fn on_new_replica(&mut self) {
        self.is_recovered = false;
    }

    /// The memory that recovering indexes will still take, bytes. New keys must leave it free.
    pub(crate) fn reserved_index_bytes(&self) -> u64 {
        self.reserved_bytes
    }

    /// The shards whose voter on this node can't search yet. A node with any is not ready.
    pub(crate) fn shards_without_indexes(&self) -> &[ShardId] {
        &self.lacking
    }

    /// Whether a recovering replica has all indexes of the catalog that the memory allows.
    fn has_indexes(&mut self, replica: &Replica, catalog: &Catalog, now: Time) -> bool {
        if replica.is_offloaded() {
            return catalog.is_empty();
        }
        let Some(machine) = replica.machine() else { return false };
        let has_begun = catalog.is_empty() || machine.has_catalog(catalog);
        let is_building = machine.index_builds().iter().any(|build| !build.is_paused);
        if replica.is_loading() || !has_begun || is_building {
            self.worked_at = now;
            return false;
        }
        !machine.needs_upkeep(catalog)
            || (now.since(self.worked_at) >= DIRTY_KEYS_MICROS && !machine.has_index_backlog())
    }
}

impl Shards {
    /// Ends the recoveries that are complete, and hands over the shards of the others.
    #[inline]
    pub(super) fn watch_recoveries(&mut self, cx: &mut Context, now: Now) {
        // A replica that has received a snapshot is partial for at least a turn.
        if !self.readiness.is_recovered || self.replicas.summary().is_partial {
            self.review_recoveries(cx, now.time);
            self.hand_over_without_indexes(cx, now);
        }
    }

    /// Notes the size of the indexes, and returns the size for the node state.
    pub(crate) fn note_index_bytes(&mut self) -> u64 {
        let bytes = self.index_bytes();
        let readiness = &mut self.readiness;
        let headroom = bytes / HEADROOM_PARTS;
        let has_shrunk = readiness.is_recovered && bytes + 2 * headroom < readiness.noted_bytes;
        if has_shrunk || bytes > readiness.noted_bytes {
            readiness.noted_bytes = bytes + headroom;
        }
        readiness.noted_bytes
    }

    #[cold]
    fn review_recoveries(&mut self, cx: &Context, now: Time) {
        let Self { replicas, readiness, indexing, .. } = self;
        let catalog = &indexing.catalog;
        // Shard 0 may not have applied the definitions yet.
        let awaits_catalog =
            !readiness.knows_catalog && catalog.is_empty() && readiness.noted_bytes > 0;
        let mut recovered = Vec::new();
        readiness.lacking.clear();
        for replica in replicas.values().filter(|it| it.is_recovering_indexes) {
            let has_indexes = readiness.has_indexes(replica, catalog, now);
            let is_final = readiness.knows_catalog && !replica.is_replaying();
            if replica.is_halted() || (has_indexes && is_final) {
                recovered.push(replica.shard);
                continue;
            }
            // No request waits for a replica that is being moved here.
            let votes =
                replica.raft.is_voter() || cx.members.voters_of(replica.shard).contains(&cx.me);
            // An added shard starts without keys, and has nothing to build.
            let is_empty = replica.machine().map(Machine::key_count) == Some(0);
            let lacks = !has_indexes && !catalog.is_empty() && !is_empty;
            if votes && (lacks || awaits_catalog) {
                readiness.lacking.push(replica.shard);
            }
        }
        for shard in recovered {
            if let Some(replica) = replicas.get_mut(shard) {
                replica.is_recovering_indexes = false;
            }
        }
        readiness.is_recovered =
            readiness.knows_catalog && !replicas.values().any(|it| it.is_recovering_indexes);
        if readiness.knows_catalog && catalog.is_empty() {
            readiness.noted_bytes = 0;
        }
        self.readiness.reserved_bytes = match self.readiness.noted_bytes {
            noted if noted == 0 || self.readiness.is_recovered => 0,
            noted => noted.saturating_sub(self.index_bytes()),
        };
    }

    /// Offers the shards that can't be searched here to fit voters; again each heartbeat, since a
    /// transfer may fail. Without such a voter the leader stays, and serves the keys.
    fn hand_over_without_indexes(&mut self, cx: &mut Context, now: Now) {
        if self.readiness.lacking.is_empty() || now.time < self.readiness.next_transfer_at {
            return;
        }
        for shard in self.readiness.lacking.clone() {
            // A long script would fail with its leader (P34).
            let may_go = self.replicas.get(shard).is_some_and(|it| !it.leads_long_script());
            if may_go && self.transfer_leadership(cx, shard, |_| true, now) {
                self.readiness.next_transfer_at = now.time + cx.options.heartbeat_ms * 1_000;
            }
        }
    }

    /// The memory of the indexes of all replicas, bytes.
    fn index_bytes(&self) -> u64 {
        self.replicas.values().map(|replica| replica.table_figures().index_bytes).sum()
    }
}

#[cfg(test)]
mod tests;
