//! Measures the log that a node's shards share, and decides whether snapshots are due (P11).
//!
//! Snapshots are due when the log reaches the *threshold*: half the size of all tables, and at
//! least `snapshot_log_bytes`. The work of replaying costly entries counts as log. Snapshots are
//! due *early*, below the threshold, when the disk has little room left (`growth.rs`).

use flotilla_node_base::facts::Facts;
use flotilla_raft::Time;

use crate::growth::Growth;
use crate::replica::Replica;
use crate::replicas::Replicas;
use crate::snapshots::idle::LogGrowth;

/// Snapshots are written fast enough to finish before the log reaches this multiple of the snapshot
/// threshold.
pub(super) const UNTHROTTLE_FACTOR: u64 = 2;
/// At this multiple of the snapshot threshold the log accepts no entries from leaders until the
/// snapshots are written.
pub(super) const FULL_FACTOR: u64 = 3;

/// The size of a node's log.
#[derive(Debug, Default)]
pub struct LogMeter {
    /// The log's growth on disk, where small entries take more space than their payloads.
    on_disk: LogOnDisk,
    /// The last growth of the log.
    log_growth: LogGrowth,
}

impl LogMeter {
    /// Records the size of the log on disk, from the oldest entry above a snapshot on.
    pub fn note_on_disk(&mut self, bytes: u64) {
        self.on_disk.note(bytes);
    }

    /// Records the log's size at the end of a turn.
    #[inline]
    pub(super) fn end_turn(&mut self, replicas: &Replicas, now: Time) {
        let log = replicas.summary().log_bytes.max(self.on_disk.grown());
        self.log_growth.note(log, now);
    }

    /// Lets the growth on disk count from now on.
    pub(super) fn on_snapshot_durable(&mut self) {
        self.on_disk.reset();
    }

    /// The log's growth on disk since the last snapshot, bytes.
    pub(super) fn grown_on_disk(&self) -> u64 {
        self.on_disk.grown()
    }

    /// The log's size, if snapshots are due. They are also due if the remaining capacity would not
    /// let the log grow by as much again.
    #[inline]
    pub fn due_size(&self, facts: &Facts, replicas: &Replicas, growth: &Growth) -> Option<LogSize> {
        let summary = replicas.summary();
        let log = summary.log_bytes.max(self.on_disk.grown());
        let least = facts.options.snapshot_log_bytes;
        let room = growth.log_budget().unwrap_or(u64::MAX);
        // With low capacity, deleted data that snapshots still hold counts too. This quick test
        // takes all their bytes for deleted, and `size_of_long_log` then subtracts the tables.
        let may_be_early = log > 0 && log + growth.stale_bytes(0) >= room;
        if log + summary.replay_bytes < least && !may_be_early {
            return None;
        }
        size_of_long_log(replicas, growth, log, (least, room), may_be_early)
    }

    /// The log's size, if snapshots are due because a long log has stopped growing.
    #[inline]
    pub(super) fn idle_size(&self, replicas: &Replicas, now: Time) -> Option<LogSize> {
        let tables = || replicas.values().filter_map(Replica::table_bytes).sum();
        let log = self.log_growth.long_and_idle_bytes(now, tables)?;
        Some(LogSize { log, due: log, tables: tables(), is_early: false, full: None })
    }
}

/// The size of a log that makes snapshots due, and its thresholds, bytes.
#[derive(Clone, Copy, Debug)]
pub struct LogSize {
    /// The bytes of the log, and the work of their replay.
    pub(super) log: u64,
    /// The snapshot threshold: the log size at which snapshots are due.
    due: u64,
    /// The total size of all tables, bytes.
    tables: u64,
    /// Whether snapshots are due only because capacity is low, and a snapshot frees some.
    pub(super) is_early: bool,
    /// The limit on the log's bytes alone, if they have reached it. `None` while a table loads for
    /// the first time, since the data size, and so the limit, is unknown then.
    full: Option<u64>,
}

impl LogSize {
    /// Whether the log is at least `factor` times the snapshot threshold.
    pub(super) fn is_times(&self, factor: u64) -> bool {
        self.log >= self.due * factor
    }

    /// Whether the log grows too fast for the usual write rate of snapshots.
    ///
    /// The snapshots began when the log had `before` bytes, and should end before it reaches
    /// [`UNTHROTTLE_FACTOR`] times the threshold. The span between is their *headroom*. They are
    /// too slow if the share of the headroom that is left is less than the share of the tables that
    /// is `unwritten`. Without headroom they are always too slow, even if `unwritten` is 0: a
    /// snapshot holds more than its table.
    pub(super) fn outruns(&self, before: u64, unwritten: u64) -> bool {
        let end = self.due * UNTHROTTLE_FACTOR;
        let room = u128::from(end.saturating_sub(self.log));
        let all_room = u128::from(end.saturating_sub(before.max(self.due)));
        // This is `room / all_room < unwritten / tables`, without a division.
        room == 0 || room * u128::from(self.tables) < u128::from(unwritten) * all_room
    }

    /// The committed bytes from which one of so many `replicas` accepts no entries; `None` unless
    /// the log is full.
    ///
    /// That is the average share of the limit, since the snapshots of the replicas above it free
    /// the most. Only committed bytes count, because a snapshot can cover them without further
    /// entries.
    pub(super) fn full_from(&self, replicas: u64) -> Option<u64> {
        self.full?.checked_div(replicas)
    }
}

/// The log's size on disk, from the oldest entry above a snapshot on.
#[derive(Clone, Copy, Debug, Default)]
struct LogOnDisk {
    /// The current size, bytes.
    bytes: u64,
    /// The smallest size since the last snapshot: space that a snapshot can't free does not count.
    least: u64,
}

impl LogOnDisk {
    /// Records the current size.
    fn note(&mut self, bytes: u64) {
        self.bytes = bytes;
        self.least = self.least.min(bytes);
    }

    /// Resets the baseline after a snapshot.
    fn reset(&mut self) {
        self.least = self.bytes;
    }

    /// The log's growth since the last snapshot, bytes.
    fn grown(&self) -> u64 {
        self.bytes - self.least
    }
}

/// The slow part of [`LogMeter::due_size`], for a log of `stored` bytes. `least` is the lowest
/// threshold, and `room` is the log size at which the disk's free space makes snapshots due.
#[inline(never)]
fn size_of_long_log(
    replicas: &Replicas,
    growth: &Growth,
    stored: u64,
    (least, room): (u64, u64),
    may_be_early: bool,
) -> Option<LogSize> {
    let limit = |data: u64| least.max(data / 2);
    let tables: u64 = replicas.values().filter_map(Replica::table_bytes).sum();
    let known = replicas.values().map(Replica::known_bytes).sum::<Option<u64>>();
    let usual = limit(tables);
    let full = known.map(|data| limit(data) * FULL_FACTOR);
    let full = full.filter(|full| stored >= *full);
    let log = stored + replicas.summary().replay_bytes;
    let is_early = log < usual;
    let is_due = !is_early || (may_be_early && stored + growth.stale_bytes(tables) >= room);
    // A snapshot that is being sent defers the next one until the log is a multiple of `due`. On a
    // full disk `due` is 0, so that every multiple is reached.
    let due = if is_early && growth.is_out_of_space() { 0 } else { usual.min(log) };
    is_due.then_some(LogSize { log, due, tables, is_early, full })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_log_grew_by_on_disk_since_a_snapshot_counts() {
        let mut on_disk = LogOnDisk::default();
        on_disk.note(100);
        assert_eq!(on_disk.grown(), 100);
        on_disk.reset();
        on_disk.note(140);
        assert_eq!(on_disk.grown(), 40);
        on_disk.note(30);
        on_disk.note(50);
        assert_eq!(on_disk.grown(), 20);
    }

    /// Regression: with large values the log reached three times the threshold before the snapshots
    /// were written, and then accepted no more entries.
    #[test]
    fn snapshots_are_made_before_the_log_is_twice_as_long() {
        let outruns = |before: u64, log: u64, unwritten: u64| {
            LogSize { log, due: 100, tables: 4_000, is_early: false, full: None }
                .outruns(before, unwritten)
        };
        assert!(!outruns(100, 100, 4_000), "the snapshots have just begun");
        assert!(outruns(100, 150, 2_001) && !outruns(100, 150, 2_000), "half the headroom is left");
        assert!(!outruns(150, 150, 4_000), "a long log that does not grow can wait");
        assert!(outruns(100, 200, 1) && outruns(250, 300, 0));
    }
}
