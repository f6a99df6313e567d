//! The life of a local replica: its start, the load of its table, its repair, and its removal.
//!
//! The cluster's subsystem decides which replicas a node has. The driver reports the chunks that
//! it has read, and the damage that it has found (P3).
//!
//! Invariant: whenever a load ends, fails or becomes possible, the next waiting load begins. The
//! node loads one snapshot at a time, so a missed call would leave a replica waiting for ever.

use std::sync::Arc;

use flotilla_kv::snapshot::DetachedPart;
use flotilla_node_base::event::{Notice, Now, Output};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::{Entry, Index, Input, ReplicaId};
use flotilla_shard::ShardId;

use crate::Shards;
use crate::replica::Replica;
use crate::replica::watch::Watch;
use crate::snapshots::load::ArrivedChunk;

impl Shards {
    /// Starts a replica with its recovered state. Only an added shard has `first_voters`.
    pub fn start_replica(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        (id, first_voters): (ReplicaId, &[u64]),
        now: Now,
    ) {
        if facts.record.is_none() {
            return;
        }
        let recovered = self.dormant.take_state(&mut self.log_writes, shard);
        let last = recovered.entries.last().map_or(recovered.snapshot.index, |entry| entry.index);
        let watch = Watch::new(shard, Arc::clone(&self.crash_notes), &self.skips, last);
        let mut replica =
            Replica::start(facts, io, (shard, id), first_voters, recovered, watch, now);
        replica.unapplied.warnings = self.peer_warnings.for_new_replica();
        self.replicas.insert(shard, replica);
        self.readiness.on_new_replica();
        let mut effects = Vec::new();
        let is_halted = self.halt_at_obstacle(facts, io, shard, &mut effects, now);
        self.execute_effects(facts, io, shard, effects, now);
        if self.dormant.take_stateless(shard) && !is_halted {
            self.lose_state(facts, io, shard, "its file can't be used", now);
        }
        if let Some(indexes) = self.dormant.take_holes(shard) {
            self.on_damaged(facts, io, shard, indexes, now);
        }
        self.loading.load_next(facts, io, &mut self.replicas);
        // These links came up before the core existed.
        for peer in io.linked_nodes() {
            self.notify_raft_of_peer(facts, io, shard, (peer, Input::PeerAlive), now);
        }
    }

    /// Loads the chunks that the driver has read, as far as this turn has time.
    pub(super) fn load_arrived(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        while !self.loading.is_turn_used
            && let Some(chunk) = self.loading.arrived.pop_front()
        {
            self.load_chunk(facts, io, chunk, now);
        }
    }

    /// Loads a chunk if its replica waits for it, or gives the snapshot up after an error.
    fn load_chunk(&mut self, facts: &Facts, io: &mut Io, chunk: ArrivedChunk, now: Now) {
        let ArrivedChunk { shard, index, number, result } = chunk;
        if !self.replicas.get(shard).is_some_and(|replica| replica.awaits_chunk(index, number)) {
            return;
        }
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        let loaded = result.and_then(|read| {
            replica.load(index, number, read.chunks, read.chunk, &mut self.loading)
        });
        match loaded {
            Ok(Some(_)) => self.loading.request_chunks(facts, io, &mut self.replicas, shard),
            // Later turns apply the entries that were committed meanwhile.
            Ok(None) => {
                self.on_loaded(facts, io, shard, now);
                self.loading.load_next(facts, io, &mut self.replicas);
            }
            Err(reason) => {
                self.lose_state(facts, io, shard, &reason, now);
                self.loading.load_next(facts, io, &mut self.replicas);
            }
        }
    }

    /// Adds the keys that a job has built to the table that is being loaded.
    pub fn attach_part(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        part: DetachedPart,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        match replica.attach_part(part) {
            Ok(true) => self.loading.request_chunks(facts, io, &mut self.replicas, shard),
            Ok(false) => {}
            Err(reason) => {
                self.lose_state(facts, io, shard, &reason, now);
                self.loading.load_next(facts, io, &mut self.replicas);
            }
        }
    }

    /// Handles a completely loaded table. If the table restores a lost state, the core resumes.
    fn on_loaded(&mut self, facts: &Facts, io: &mut Io, shard: ShardId, now: Now) {
        // The table may be that of the meta shard, which holds the cluster map.
        io.notifications.map_may_change = true;
        let Some(replica) = self.replicas.get(shard) else { return };
        if replica.raft.lacks_state() {
            let index = replica.snapshot.index;
            io.notice(Notice::Warning(format!(
                "the snapshot of shard {shard} at index {index} was loaded on a later attempt"
            )));
            self.step(facts, io, shard, Input::StateFound, now);
        }
    }

    /// Ends the turn's loading. A long load rejects queued requests, and notifies the operator.
    pub fn watch_loading(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        self.load_arrived(facts, io, now);
        self.loading.is_turn_used = false;
        self.loading.watch(io, &mut self.replicas, &mut self.replies, now.time);
    }

    /// Writes payloads to the log that were found at a peer or are still in memory.
    pub(super) fn repair(&mut self, io: &mut Io, shard: ShardId, entries: Vec<Entry>) {
        self.repaired += entries.len() as u64;
        io.outputs.push(Output::Repair { shard, entries });
    }

    /// Handles payloads that the log has lost. A replica that has not started is told at its start.
    pub fn on_damaged(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        indexes: Vec<Index>,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get_mut(shard) else {
            return self.dormant.add_holes(shard, indexes);
        };
        replica.note_lost_entries(&indexes);
        self.step(facts, io, shard, Input::Damaged { indexes }, now);
    }

    /// Handles a snapshot that has become unreadable while its state is in memory.
    pub fn on_snapshot_damaged(&mut self, shard: ShardId, index: Index) {
        if let Some(replica) = self.replicas.get_mut(shard) {
            replica.on_snapshot_damaged(index);
        }
    }

    /// Handles a replica whose initial snapshot is unreadable.
    fn lose_state(&mut self, facts: &Facts, io: &mut Io, shard: ShardId, reason: &str, now: Now) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        replica.lose_state(now.time);
        // The core knows of the loss already, and a retry has failed.
        if replica.raft.lacks_state() {
            return;
        }
        let index = replica.snapshot.index;
        io.notice(Notice::Warning(format!(
            "the snapshot of shard {shard} at index {index} can't be loaded ({reason}): this \
             replica still votes and acknowledges writes, and fetches another snapshot from its \
             peers"
        )));
        // The replay begins again, and needs the entries that were lost meanwhile.
        let indexes = replica.lost_entries().to_vec();
        self.step(facts, io, shard, Input::StateLost, now);
        self.step(facts, io, shard, Input::Damaged { indexes }, now);
    }

    /// Retries loading the unreadable snapshots whose retry is due.
    pub fn retry_lost_states(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        let mut tried = false;
        for replica in self.replicas.values_mut() {
            tried |= replica.retry_load_if_due(now.time);
        }
        if tried {
            self.loading.load_next(facts, io, &mut self.replicas);
        }
    }

    /// Stops a replica for good. Its table is freed in slices; its data stays on disk for now.
    pub fn retire(&mut self, facts: &Facts, io: &mut Io, shard: ShardId) {
        self.snapshots.abort_all(io, shard);
        if let Some(mut replica) = self.replicas.remove(shard) {
            if let Some(lead) = replica.lead.take() {
                lead.give_up(shard, &mut self.replies);
            }
            for table in replica.into_tables() {
                self.garbage.add(table);
            }
        }
        self.leaders.forget(shard, facts.me);
        self.dormant.on_retired(shard);
        self.loading.load_next(facts, io, &mut self.replicas);
    }

    /// Removes a shard from the log, unless one of its snapshot files is still being finished.
    pub fn remove_data(&mut self, shard: ShardId) {
        if !self.snapshots.has_open_file(shard) {
            self.dormant.forget(shard);
            self.log_writes.remove(shard);
        }
    }

    /// Frees a slice of the memory that tables no longer use (P15).
    pub fn free_memory(&mut self) {
        self.garbage.free_slice(&mut self.replicas);
    }

    /// Whether the log has data of a shard whose replica has not started.
    pub fn has_recovered(&self, shard: ShardId) -> bool {
        self.dormant.has_recovered(shard)
    }

    /// Whether a replica was stopped whose data is not being removed yet.
    pub fn is_retired(&self, shard: ShardId) -> bool {
        self.dormant.is_retired(shard)
    }

    /// The shards with data on the disk that no running replica uses.
    pub fn leftovers(&self) -> Vec<ShardId> {
        self.dormant.shards()
    }

    /// The combined progress of all tables, if any is loading.
    pub fn loaded_percent(&self) -> Option<u8> {
        self.replicas.loaded_percent()
    }

    /// The number of log entries that were repaired in this boot.
    pub fn repaired(&self) -> u64 {
        self.repaired
    }
}
