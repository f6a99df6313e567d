//! A replica is ready only with its search indexes (P39).
//!
//! No snapshot holds an index. So a replica *recovers* its indexes after it has started or received
//! a snapshot, while the other replicas of its shard can search. Meanwhile the replica votes, but
//! its node is not ready, takes no leadership, and reserves the memory that its indexes had before.
//!
//! Later builds, as after `FT.CREATE`, run on all replicas at once, and make no node unready. A
//! build that waits for memory ends the recovery, since the build may never end.
//!
//! `indexing.rs` keeps the catalog and the indexes. The node reviews the recoveries at the end of a
//! turn, before it announces whether it is fit to lead.

use flotilla_kv::Machine;
use flotilla_kv::index_catalog::Catalog;
use flotilla_node_base::facts::Facts;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use crate::replica::Replica;
use crate::replicas::{Flags, Replicas};

/// After the builds, a recovery waits this long for a moment without dirty keys, microseconds.
/// Under steady writes that moment may never come.
const DIRTY_KEYS_MICROS: u64 = 2_000_000;
/// The noted size of the indexes is higher than the measured size by one in so many parts. So the
/// noted size seldom changes, and is an upper bound.
const HEADROOM_PARTS: u64 = 32;

/// The recovery of this node's search indexes.
#[derive(Debug, Default)]
pub struct Readiness {
    /// Whether the catalog has been current at some time in this boot.
    knows_catalog: bool,
    /// Whether all replicas had recovered at the last review.
    is_recovered: bool,
    /// The shards whose voter on this node can't search yet, ascending.
    lacking: Vec<ShardId>,
    /// The memory that the complete indexes take, bytes. The node state keeps this size.
    noted_bytes: u64,
    /// The part of `noted_bytes` that recovering indexes have yet to take.
    reserved_bytes: u64,
    /// The last time at which a recovering replica was loading or building.
    worked_at: Time,
    /// The earliest time of the next leadership transfers.
    next_transfer_at: Time,
}

impl Readiness {
    /// Creates the state of a starting node, whose indexes had this size before.
    pub fn new(noted_bytes: u64) -> Self {
        Self { noted_bytes, reserved_bytes: noted_bytes, ..Self::default() }
    }

    /// Makes the next turn review the replicas.
    pub(super) fn on_new_replica(&mut self) {
        self.is_recovered = false;
    }

    /// Records that the catalog has every acknowledged change.
    pub fn on_current_catalog(&mut self) {
        self.knows_catalog = true;
    }

    /// Notes the size of the indexes, and returns the size to store in the node's own record on
    /// disk. The next start reserves that much memory.
    pub(super) fn note_index_bytes(&mut self, bytes: u64) -> u64 {
        let headroom = bytes / HEADROOM_PARTS;
        // Incomplete indexes say nothing about the size of the complete ones.
        let has_shrunk = self.is_recovered && bytes + 2 * headroom < self.noted_bytes;
        if has_shrunk || bytes > self.noted_bytes {
            self.noted_bytes = bytes + headroom;
        }
        self.noted_bytes
    }

    /// Ends the recoveries that are complete, and finds the shards that can't be searched here.
    #[cold]
    pub(super) fn review(
        &mut self,
        facts: &Facts,
        replicas: &mut Replicas,
        catalog: &Catalog,
        now: Time,
    ) {
        // The node had indexes before its start, and its replica of the meta shard may not have
        // applied their definitions yet.
        let awaits_catalog = !self.knows_catalog && catalog.is_empty() && self.noted_bytes > 0;
        let mut recovered = Vec::new();
        self.lacking.clear();
        for replica in replicas.values().filter(|it| it.is_recovering_indexes()) {
            let has_indexes = self.has_indexes(replica, catalog, now);
            // An outdated catalog may lack an index, and the replay may still add keys.
            let is_final = self.knows_catalog && !replica.is_replaying();
            if replica.is_halted() || (has_indexes && is_final) {
                recovered.push(replica.shard);
                continue;
            }
            // No request waits for a replica that is being moved here.
            let votes = replica.raft.is_voter()
                || facts.members.voters_of(replica.shard).contains(&facts.me);
            // An added shard starts without keys, and has nothing to build.
            let is_empty = replica.machine().map(Machine::key_count) == Some(0);
            let lacks = !has_indexes && !catalog.is_empty() && !is_empty;
            if votes && (lacks || awaits_catalog) {
                self.lacking.push(replica.shard);
            }
        }
        for shard in recovered {
            if let Some(replica) = replicas.get_mut(shard) {
                replica.end_index_recovery();
            }
        }
        self.is_recovered =
            self.knows_catalog && !replicas.values().any(Replica::is_recovering_indexes);
        if self.knows_catalog && catalog.is_empty() {
            self.noted_bytes = 0;
        }
        self.reserved_bytes = match self.noted_bytes {
            noted if noted == 0 || self.is_recovered => 0,
            noted => noted.saturating_sub(replicas.index_bytes()),
        };
    }

    /// Records that a leadership transfer has begun. The next ones wait for a heartbeat.
    pub(super) fn on_transfer(&mut self, facts: &Facts, now: Time) {
        self.next_transfer_at = now + facts.options.heartbeat_ms * 1_000;
    }

    /// Whether a replica may be recovering.
    #[inline]
    pub(super) fn needs_review(&self, replicas: &Replicas) -> bool {
        // A replica that has received a snapshot is partial for at least a turn.
        !self.is_recovered || replicas.summary().has(Flags::PARTIAL)
    }

    /// The shards whose leadership this node should transfer now, if it leads them.
    pub(super) fn shards_to_hand_over(&self, now: Time) -> Vec<ShardId> {
        if now < self.next_transfer_at { Vec::new() } else { self.lacking.clone() }
    }

    /// The memory that recovering indexes will still take, bytes. New keys must leave it free.
    pub fn reserved_index_bytes(&self) -> u64 {
        self.reserved_bytes
    }

    /// The shards whose voter on this node can't search yet. A node with any is not ready.
    pub fn shards_without_indexes(&self) -> &[ShardId] {
        &self.lacking
    }

    /// Whether a recovering replica has all indexes of the catalog that the memory allows.
    fn has_indexes(&mut self, replica: &Replica, catalog: &Catalog, now: Time) -> bool {
        // A table that is away can't be examined.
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
