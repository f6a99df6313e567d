//! Decides when a node creates its own snapshots, and how fast it writes them (P11).
//!
//! When the log of all shards together has grown enough, in bytes or in the work of its replay, the
//! node begins a *round*: it snapshots every shard with new entries, one at a time. The end of each
//! turn drives that work.
//!
//! | the log, in multiples of its threshold | the node |
//! |---|---|
//! | 1 | begins a round, at a limited rate; defers a shard whose snapshot is being sent |
//! | 2 | writes at full speed |
//! | 3 | is *full*: its followers with much committed log accept no entries |
//!
//! `log_size.rs` says when a snapshot is due. A *replacement* is a snapshot for a shard whose last
//! one, or whose log, is damaged. `catch_up.rs` explains a follower's copy.

use flotilla_kv::rare::Branch;
use flotilla_node_base::event::Unchanged;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::{Body, Index, Term, Time};
use flotilla_shard::ShardId;

use crate::growth::Growth;
use crate::replica::Replica;
use crate::replicas::{Flags, Replicas};
use crate::snapshots::Snapshots;
use crate::snapshots::create::HURRIED_SLICES;
use crate::snapshots::log_size::{LogSize, UNTHROTTLE_FACTOR};

/// While a snapshot is being sent, a new one of its shard waits until the log reaches this multiple
/// of the threshold; otherwise the follower would never catch up.
const SENDING_FACTOR: u64 = 2;

impl Snapshots {
    /// Serializes one slice of the current snapshot, or begins the next one that is due.
    #[inline]
    pub(crate) fn walk(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        replicas: &mut Replicas,
        growth: &Growth,
        now: Time,
    ) {
        self.log.end_turn(replicas, now);
        let size = self.log.due_size(facts, replicas, growth);
        let waits = !self.creator.is_creating() && now < self.schedule.not_before();
        // While snapshots lack disk space, the log keeps growing: a quorum may need this node.
        let full_from =
            if waits { None } else { size.and_then(|size| size.full_from(replicas.len() as u64)) };
        self.schedule.set_full_from(full_from);
        if !self.creator.is_creating() && !waits {
            // A round ends when the queue is empty. A replacement that can't begin is queued again
            // in every turn, so the round is planned first.
            self.plan_round(facts, replicas, growth, size, now);
            self.plan_replacements(replicas);
            self.begin_next(facts, io, replicas, growth, now);
        }
        if !self.creator.is_creating() {
            return;
        }
        // The log grows during a pause between two parts, too.
        if size.is_some_and(|size| size.is_times(UNTHROTTLE_FACTOR)) {
            self.creator.set_unthrottled(true);
        }
        // A turn usually has one slice. The snapshot *hurries* while the old values that it keeps
        // for changed keys near their limit, at which writes would have to wait.
        for _ in 0..HURRIED_SLICES {
            let is_hurried = replicas.old_value_bytes() > facts.budget.old_values_soft_limit();
            self.creator.set_hurried(is_hurried);
            if self.creator.serialize_slice(facts, io, replicas, now) {
                self.review_rate(facts, replicas, growth, now);
            }
            if !is_hurried || !self.creator.is_creating() {
                return;
            }
        }
    }

    /// Decides after each part of a table whether the next part is written at full speed.
    fn review_rate(&mut self, facts: &Facts, replicas: &Replicas, growth: &Growth, now: Time) {
        let is_urgent = self.log.due_size(facts, replicas, growth).is_some_and(|size| {
            size.is_early
                || size.outruns(self.schedule.log_before_round(), self.unwritten_bytes(replicas))
        });
        let is_idle = self.log.idle_size(replicas, now).is_some();
        self.creator.set_unthrottled(is_urgent || is_idle);
    }

    /// Queues every shard with new entries, once the log of all shards together has grown enough.
    fn plan_round(
        &mut self,
        facts: &Facts,
        replicas: &Replicas,
        growth: &Growth,
        size: Option<LogSize>,
        now: Time,
    ) {
        if !self.schedule.prepare_round(size, now) {
            return;
        }
        // The simulator forces snapshots at any size of the log.
        if Branch::SnapshotDue.is_forced() {
            let loaded = replicas.values().filter(|it| it.has_table() && it.is_loaded());
            return loaded.for_each(|it| self.schedule.add(it.shard));
        }
        let Some(size) = size.or_else(|| self.log.idle_size(replicas, now)) else { return };
        for replica in replicas.values() {
            let shard = replica.shard;
            let is_deferred = self.waits_for_transfer(facts, replicas, growth, shard, size, now);
            let grown = replica.applied > replica.snapshot.index;
            // A snapshot during the replay of the log would copy each key that the replay changes.
            let is_urgent = size.is_early || size.is_times(UNTHROTTLE_FACTOR);
            if grown && !is_deferred && replica.has_table() && (is_urgent || replica.is_loaded()) {
                self.schedule.add_to_round(shard, now);
            }
        }
    }

    /// Schedules new snapshots at once, not in the next round, for shards with a damaged one.
    fn plan_replacements(&mut self, replicas: &Replicas) {
        if !replicas.summary().has(Flags::LACKS_SNAPSHOT) {
            return;
        }
        for replica in replicas.values() {
            if replica.mending_snapshot().is_some_and(|least| replica.applied >= least) {
                self.schedule.add(replica.shard);
            }
        }
    }

    /// Begins the snapshot of the first queued shard that can have one now, and drops the shards
    /// before it from the queue.
    fn begin_next(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        replicas: &mut Replicas,
        growth: &Growth,
        now: Time,
    ) {
        if self.schedule.is_empty() {
            return;
        }
        let size = self.log.due_size(facts, replicas, growth);
        while !self.waits_for_job(replicas)
            && let Some(shard) = self.schedule.take_next()
        {
            let is_deferred = size.is_some_and(|size| {
                self.waits_for_transfer(facts, replicas, growth, shard, size, now)
            });
            let is_free = !is_deferred && self.receiver.abort_abandoned(io, replicas, shard, now);
            let Some(replica) = replicas.get_mut(shard) else { continue };
            // A transfer is in the way, and the shard has left the queue. A backup's pending
            // snapshot (`on_request.rs`) ends too, or its table would keep old values for no file.
            if !is_free {
                replica.cancel_cut();
                continue;
            }
            assert!(!self.receiver.has_file(shard), "a shard has one snapshot file at a time");
            // A backup has fixed this snapshot's index earlier, and its copy on write has begun.
            if let Some(meta) = replica.take_cut() {
                return self.creator.begin(io, shard, meta, None);
            }
            let since = replica.snapshot.index;
            let Some(machine) = replica.begin_snapshot(facts.options.snapshot_part_bytes) else {
                continue;
            };
            // An incremental snapshot also retains the obsolete data in the files that it reuses.
            let is_whole = growth.is_out_of_space() && !self.schedule.prefers_incremental();
            let upon = (since > Index(0) && !is_whole).then(|| {
                let slots = machine.unchanged_since(since.0).ranges();
                Unchanged { since, slots }
            });
            let meta = replica.raft.snapshot_meta(replica.applied);
            self.creator.begin(io, shard, meta, upon);
            self.creator.set_unthrottled(size.is_some_and(|size| size.is_early));
            return;
        }
    }

    /// The time of the next slice, or of the start of the next snapshot.
    pub(crate) fn next_slice_at(&self, replicas: &Replicas) -> Time {
        if !self.creator.is_creating() && self.schedule.is_empty() {
            return self.schedule.end_of_pause();
        }
        if self.waits_for_job(replicas) {
            return Time::NEVER;
        }
        self.creator.next_slice_at().unwrap_or(self.schedule.not_before())
    }

    /// Whether a job has the table that is being written, or is the next to be.
    fn waits_for_job(&self, replicas: &Replicas) -> bool {
        let shard = self.creator.shard().or(self.schedule.shards().next());
        shard.and_then(|shard| replicas.get(shard)).is_some_and(Replica::is_offloaded)
    }

    /// Whether a shard's next snapshot must wait, since it would replace one that is being sent or
    /// is about to be. The snapshot waits while the copy budget and the disk space last.
    fn waits_for_transfer(
        &self,
        facts: &Facts,
        replicas: &Replicas,
        growth: &Growth,
        shard: ShardId,
        size: LogSize,
        now: Time,
    ) -> bool {
        if self.catch_up.keeps_log_of(shard) {
            return !growth.is_out_of_space();
        }
        let has_room = || !size.is_early && self.catch_up.budget(facts, replicas, &self.log).0 > 0;
        (self.sender.is_sending(shard) || self.sender.is_awaited(shard, now))
            && (!size.is_times(SENDING_FACTOR) || has_room())
    }

    /// An upper bound on the bytes that the due snapshots have yet to write.
    fn unwritten_bytes(&self, replicas: &Replicas) -> u64 {
        let due = self.schedule.shards().chain(self.creator.shard());
        let tables = due.filter_map(|shard| replicas.get(shard)?.table_bytes());
        tables.sum::<u64>().saturating_sub(self.creator.written_bytes())
    }

    /// Whether a replica accepts no entries from its leader now. A follower that is far behind
    /// receives entries faster than it can compact its log.
    pub(crate) fn has_full_log(&self, replicas: &Replicas, shard: ShardId) -> bool {
        self.schedule.full_from().is_some_and(|least| {
            let can_drop = |replica: &Replica| {
                // A replica under repair may need further entries before it can write a snapshot.
                let whole = !replica.raft.lacks_state() && replica.raft.damaged() == 0;
                // The core counts only the entries in memory, which are few beside `least`. So a
                // replica whose applied entries have left the memory counts as above the limit.
                let has_evicted = replica.raft.is_only_on_disk(replica.snapshot.index.next())
                    && replica.applied > replica.snapshot.index;
                whole && (has_evicted || replica.raft.committed_log_bytes() >= least)
            };
            // An incoming snapshot prevents the replica from creating its own.
            let receives = self.receiver.has_file(shard);
            !receives && replicas.get(shard).is_some_and(can_drop)
        })
    }
}

/// Turns an append into a heartbeat that names no log position, because the log is full. Later
/// appends would name positions after the dropped entries, and on a conflict the leader resends
/// everything from there, as fast as the link allows. Once the log has space, a heartbeat finds the
/// gap.
pub(crate) fn strip_entries(body: &mut Body) {
    if let Body::AppendEntries { prev_index, prev_term, entries, .. } = body {
        entries.clear();
        *prev_index = Index(0);
        *prev_term = Term(0);
    }
}

#[cfg(test)]
mod tests;
