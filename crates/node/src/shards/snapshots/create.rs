//! Creates snapshots of this node's own tables, one slice per turn (P11).

use flotilla_kv::SlotSet;
use flotilla_kv::rare::{Branch, Limit};
use flotilla_raft::{Body, Index, Term, Time};
use flotilla_shard::{ShardId, Slot};

use crate::context::Context;
use crate::event::{Now, Output, SnapshotChunk, Unchanged};
use crate::shards::Shards;
use crate::shards::offload::TableChange;
use crate::shards::replica::{Replica, State};
use crate::shards::snapshots::{
    APPENDS_OPEN_MAX, Creating, FULL_FACTOR, HURRIED_SLICES, SENDING_FACTOR, SLICE_BYTES,
    STALLED_MICROS, UNTHROTTLE_FACTOR, paced,
};

/// The size of a log that makes snapshots due, and its thresholds, bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogSize {
    /// The bytes of the log, and the work of their replay.
    log: u64,
    /// The snapshot threshold: the log size at which snapshots are due.
    due: u64,
    /// The total size of all tables, bytes.
    tables: u64,
    /// Whether snapshots are due only because capacity is low, and a snapshot frees some.
    is_early: bool,
    /// The limit on the log's bytes alone, if they have reached it. `None` while a table loads for
    /// the first time, since the data size, and so the limit, is unknown then.
    full: Option<u64>,
}

impl LogSize {
    /// Whether the log is at least `factor` times the snapshot threshold.
    pub(crate) fn is_times(&self, factor: u64) -> bool {
        self.log >= self.due * factor
    }

    /// Whether the log grows too fast for the usual write rate. Snapshots began at log size
    /// `before`, with some headroom up to [`UNTHROTTLE_FACTOR`] times the threshold. True if the
    /// share of headroom left is less than the `unwritten` share of all tables. Always true without
    /// headroom, whatever is left to write: a snapshot holds more than its table.
    fn outruns(&self, before: u64, unwritten: u64) -> bool {
        let [room, all_room] = [self.log, before.max(self.due)]
            .map(|log| (self.due * UNTHROTTLE_FACTOR).saturating_sub(log));
        let [room, all_room, unwritten, tables] =
            [room, all_room, unwritten, self.tables].map(u128::from);
        room == 0 || room * tables < unwritten * all_room
    }

    /// The committed bytes from which a replica adds no entries to a full log: the average, since
    /// snapshots of those replicas free the most. Only committed bytes count, because a snapshot
    /// can cover them without further entries; a replica under repair may need more entries.
    fn full_from(&self, replicas: u64) -> Option<u64> {
        self.full?.checked_div(replicas)
    }
}

impl Shards {
    /// Serializes one slice of the current snapshot, or begins the next one that is due.
    pub(crate) fn walk_snapshot(&mut self, cx: &mut Context, now: Now) {
        let log = self.replicas.summary().log_bytes.max(self.snapshots.on_disk.grown());
        self.snapshots.log_growth.note(log, now.time);
        let size = self.log_size(cx);
        let replicas = self.replicas.len() as u64;
        let waits = self.snapshots.creating.is_none() && now.time < self.snapshots.not_before;
        // While snapshots lack disk space, the log keeps growing: a quorum may need this node.
        self.snapshots.full_from =
            size.filter(|_| !waits).and_then(|size| size.full_from(replicas));
        if self.snapshots.creating.is_none() && !waits {
            // A replacement that can't begin is due in every turn, and must not prolong the round.
            self.plan_snapshots(cx, size, now);
            self.plan_replacements();
            self.begin_snapshot(cx, now);
        }
        let Some(creating) = &mut self.snapshots.creating else { return };
        // The log grows during a pause between two parts, too.
        creating.is_unthrottled |= size.is_some_and(|size| size.is_times(UNTHROTTLE_FACTOR));
        for _ in 0..HURRIED_SLICES {
            let is_hurried = self.old_value_bytes() > cx.budget.old_values_soft_limit();
            let Some(creating) = &mut self.snapshots.creating else { return };
            creating.is_unthrottled |= is_hurried;
            creating.appends_max = if is_hurried { HURRIED_SLICES } else { APPENDS_OPEN_MAX };
            self.serialize_slice(cx, now);
            if !is_hurried {
                return;
            }
        }
    }

    /// Serializes one slice of the current snapshot, unless the snapshot must wait.
    fn serialize_slice(&mut self, cx: &mut Context, now: Now) {
        let Some(creating) = &mut self.snapshots.creating else { return };
        if !creating.can_serialize()
            || (now.time < creating.next_slice_at && !creating.is_unthrottled)
        {
            return;
        }
        let shard = creating.shard;
        if self.replicas.get(shard).is_some_and(Replica::is_offloaded) {
            return;
        }
        let Some(machine) = self.replicas.get_mut(shard).and_then(Replica::machine_mut) else {
            if self.snapshots.abort_creating(shard) {
                cx.outputs.push(Output::SnapshotAbort { shard });
            }
            return;
        };
        let walked =
            machine.walk_snapshot(Limit::SnapshotSlice.of(SLICE_BYTES, 256), &mut creating.chunk);
        if let Some(part) = walked.part {
            let content = std::mem::take(&mut creating.chunk);
            let rate = cx.options.snapshot_write_bytes_per_second;
            // Parts written above the rate limit cause no pause afterwards.
            let from = if creating.is_unthrottled { now.time } else { creating.next_slice_at };
            creating.next_slice_at = paced(from, content.len() as u64, rate, now.time);
            creating.written += content.len() as u64;
            creating.appends_open += 1;
            creating.append_bytes = content.capacity();
            let chunk = SnapshotChunk { slots: part.slots, content };
            cx.outputs.push(Output::SnapshotAppend { shard, chunk });
        }
        let ends_part = walked.part.is_some();
        if walked.complete {
            creating.finishing = true;
            cx.outputs.push(Output::SnapshotFinish { shard });
        } else if ends_part {
            let is_unthrottled = self.log_size(cx).is_some_and(|size| {
                size.is_early || size.outruns(self.snapshots.begun_at, self.unwritten_bytes())
            });
            let is_idle = self.idle_log_size(now.time).is_some();
            if let Some(creating) = &mut self.snapshots.creating {
                creating.is_unthrottled = is_unthrottled || is_idle;
            }
        }
    }

    /// The time of the next slice, or of the start of the next snapshot.
    pub(crate) fn next_snapshot_slice_at(&self) -> Time {
        match &self.snapshots.creating {
            None if self.snapshots.due.is_empty() => {
                let rests = self.snapshots.paused_until;
                rests.map_or(Time::NEVER, |until| until.max(self.snapshots.not_before))
            }
            _ if self.snapshot_waits_for_job() => Time::NEVER,
            Some(creating) if creating.can_serialize() && creating.is_unthrottled => Time(0),
            Some(creating) if creating.can_serialize() => creating.next_slice_at,
            None => self.snapshots.not_before,
            Some(_) => Time::NEVER,
        }
    }

    /// Whether a job has the table that is being written, or is the next to be.
    fn snapshot_waits_for_job(&self) -> bool {
        let creating = self.snapshots.creating.as_ref().map(|creating| creating.shard);
        let shard = creating.or(self.snapshots.due.front().copied());
        shard.and_then(|shard| self.replicas.get(shard)).is_some_and(Replica::is_offloaded)
    }

    /// When the log of all shards together has grown enough, every shard is due.
    fn plan_snapshots(&mut self, cx: &Context, size: Option<LogSize>, now: Now) {
        if !self.snapshots.due.is_empty() {
            return;
        }
        self.snapshots.end_round(now.time);
        if self.snapshots.paused_until.is_some() && size.is_some_and(|size| size.is_early) {
            return;
        }
        self.snapshots.begun_at = size.as_ref().map_or(0, |size| size.log);
        if Branch::SnapshotDue.is_forced() {
            let loaded = self.replicas.values().filter(|it| it.has_table() && it.is_loaded());
            return self.snapshots.due.extend(loaded.map(|it| it.shard));
        }
        let Some(size) = size.or_else(|| self.idle_log_size(now.time)) else { return };
        for replica in self.replicas.values() {
            let shard = replica.shard;
            let is_deferred = self.waits_for_transfer(cx, shard, size, now.time);
            let grown = replica.applied > replica.snapshot.index;
            // A snapshot during the replay of the log would copy each key that the replay changes.
            let is_urgent = size.is_early || size.is_times(UNTHROTTLE_FACTOR);
            if grown && !is_deferred && replica.has_table() && (is_urgent || replica.is_loaded()) {
                self.snapshots.due.push_back(shard);
                self.snapshots.round_began = Some(now.time);
            }
        }
    }

    /// Whether a shard's next snapshot must wait, since it would replace one that is being sent or
    /// is about to be. The snapshot waits while the copy budget and the disk space last.
    fn waits_for_transfer(&self, cx: &Context, shard: ShardId, size: LogSize, now: Time) -> bool {
        let is_awaited = |(of, at): (ShardId, Time)| of == shard && now.since(at) < STALLED_MICROS;
        if self.catch_up.keeps_log_of(shard) {
            return !self.growth.is_out_of_space();
        }
        let has_room = || !size.is_early && self.copy_budget(cx).0 > 0;
        (self.snapshots.is_sending(shard) || self.snapshots.awaited.is_some_and(is_awaited))
            && (!size.is_times(SENDING_FACTOR) || has_room())
    }

    /// The log's size, if snapshots are due. They are also due if the remaining capacity would not
    /// let the log grow by as much again.
    #[inline]
    pub(crate) fn log_size(&self, cx: &Context) -> Option<LogSize> {
        let summary = self.replicas.summary();
        let log = summary.log_bytes.max(self.snapshots.on_disk.grown());
        let (least, room) =
            (cx.options.snapshot_log_bytes, self.growth.log_budget.unwrap_or(u64::MAX));
        // With low capacity, deleted data that snapshots still hold counts too.
        let may_be_early = log > 0 && log + self.growth.stale_bytes(0) >= room;
        if log + summary.replay_bytes < least && !may_be_early {
            return None;
        }
        self.size_of_long_log(log, (least, room), may_be_early)
    }

    #[inline(never)]
    fn size_of_long_log(
        &self,
        stored: u64,
        (least, room): (u64, u64),
        may_be_early: bool,
    ) -> Option<LogSize> {
        let limit = |data: u64| least.max(data / 2);
        let tables: u64 = self.replicas.values().filter_map(Replica::table_bytes).sum();
        let known = self.replicas.values().map(Replica::known_bytes).sum::<Option<u64>>();
        let (usual, full) = (limit(tables), known.map(|data| limit(data) * FULL_FACTOR));
        let full = full.filter(|full| stored >= *full);
        let log = stored + self.replicas.summary().replay_bytes;
        let is_early = log < usual;
        let is_due =
            !is_early || (may_be_early && stored + self.growth.stale_bytes(tables) >= room);
        // A transfer to a follower delays the snapshot only while the disk is not full.
        let due = if is_early && self.growth.is_out_of_space() { 0 } else { usual.min(log) };
        is_due.then_some(LogSize { log, due, tables, is_early, full })
    }

    /// The log's size, if snapshots are due because a long log has stopped growing.
    #[inline]
    fn idle_log_size(&self, now: Time) -> Option<LogSize> {
        let tables = || self.replicas.values().filter_map(Replica::table_bytes).sum();
        let log = self.snapshots.log_growth.long_and_idle_bytes(now, tables)?;
        Some(LogSize { log, due: log, tables: tables(), is_early: false, full: None })
    }

    /// An upper bound on the bytes that the due snapshots have yet to write.
    fn unwritten_bytes(&self) -> u64 {
        let creating = self.snapshots.creating.as_ref();
        let due = self.snapshots.due.iter().chain(creating.map(|creating| &creating.shard));
        let tables = due.filter_map(|shard| self.replicas.get(*shard)?.table_bytes());
        tables.sum::<u64>().saturating_sub(creating.map_or(0, |creating| creating.written))
    }

    /// Whether a replica accepts no entries from its leader now. A follower that is far behind
    /// receives entries faster than it can compact its log.
    pub(crate) fn has_full_log(&self, shard: ShardId) -> bool {
        self.snapshots.full_from.is_some_and(|least| {
            let can_drop = |replica: &Replica| {
                let whole = !replica.raft.lacks_state() && replica.raft.damaged() == 0;
                // The core counts only entries in memory, and those are few beside `least`.
                let has_evicted = replica.raft.is_only_on_disk(replica.snapshot.index.next())
                    && replica.applied > replica.snapshot.index;
                whole && (has_evicted || replica.raft.committed_log_bytes() >= least)
            };
            // An incoming snapshot prevents the replica from creating its own.
            let receives = self.snapshots.receiving.contains_key(&shard);
            !receives && self.replicas.get(shard).is_some_and(can_drop)
        })
    }

    fn begin_snapshot(&mut self, cx: &mut Context, now: Now) {
        if self.snapshots.due.is_empty() {
            return;
        }
        let size = self.log_size(cx);
        let is_early = size.is_some_and(|size| size.is_early);
        while !self.snapshot_waits_for_job()
            && let Some(shard) = self.snapshots.due.pop_front()
        {
            let is_deferred =
                size.is_some_and(|size| self.waits_for_transfer(cx, shard, size, now.time));
            let is_free = !is_deferred && self.abort_abandoned(cx, shard, now);
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            if let Some(meta) = replica.cut.take_if(|_| is_free) {
                replica.replay_work.on_snapshot_begun();
                self.snapshots.creating = Some(Creating::new(shard, meta.clone(), false));
                return cx.outputs.push(Output::SnapshotBegin {
                    shard,
                    meta: meta.into(),
                    upon: None,
                });
            }
            replica.cancel_cut();
            let applied = replica.applied;
            if !is_free || applied <= replica.snapshot.index {
                continue;
            }
            let State::Serving(machine) = &mut replica.state else { continue };
            machine.start_snapshot_in_parts(cx.options.snapshot_part_bytes);
            replica.replay_work.on_snapshot_begun();
            let since = replica.snapshot.index;
            // An incremental snapshot also retains the obsolete data in the files that it reuses.
            let is_whole = self.growth.is_out_of_space() && !self.snapshots.prefers_incremental;
            let upon = (since > Index(0) && !is_whole).then(|| {
                let slots = machine.unchanged_since(since.0).ranges();
                Unchanged { since, slots }
            });
            let meta = replica.raft.snapshot_meta(applied);
            let creating = Creating::new(shard, meta.clone(), upon.is_some());
            self.snapshots.creating = Some(Creating { is_unthrottled: is_early, ..creating });
            let meta = Box::new(meta);
            cx.outputs.push(Output::SnapshotBegin { shard, meta, upon });
            return;
        }
    }

    /// Handles the driver's report of the slots reused from the previous snapshot.
    pub(crate) fn on_snapshot_reused(
        &mut self,
        shard: ShardId,
        index: Index,
        slots: &[(Slot, Slot)],
    ) {
        let Some(creating) = &mut self.snapshots.creating else { return };
        if (creating.shard, creating.meta.index) != (shard, index) || !creating.waits {
            return;
        }
        creating.waits = false;
        self.change_table(shard, TableChange::ReuseSlots(SlotSet::from_ranges(slots)));
    }
}

/// Turns an append into a heartbeat that names no log position, because the log is full. Later
/// appends would name positions after the dropped entries, and on a conflict the leader resends
/// everything from there, as fast as the link allows. Once the log has space, a heartbeat finds the
/// gap.
pub(crate) fn strip_entries(body: &mut Body) {
    if let Body::AppendEntries { prev_index, prev_term, entries, .. } = body {
        entries.clear();
        (*prev_index, *prev_term) = (Index(0), Term(0));
    }
}

#[cfg(test)]
mod tests;
