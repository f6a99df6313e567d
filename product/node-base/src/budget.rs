//! The memory budget (P35): one allowance for all memory that grows with clients, peers or load.
//!
//! A node divides its memory into *data* (the tables and their [`overhead`]) and [`Buffer`]s. Only
//! data causes eviction or `OOM`, so a stalled follower or a slow client can't empty a cache. The
//! buffers share a *budget* instead.
//!
//! ```text
//! 0                                     15/16    limit
//! ├─────────── data, at most ─────────────┼─ budget ─┼─ headroom ─┤
//! ├──── data now ────┼───────── free memory ─────────┤
//! ```
//!
//! This module only computes the shares, anew after each measurement (`memory`). The owner
//! of each buffer enforces its share. The shares are ceilings, not reservations: their sum exceeds
//! the budget. Under pressure a node acts in this order:
//!
//! 1. The node drops what it can rebuild: the log's tail, pools, cached scripts, tracked keys.
//! 2. The node applies back pressure: requests stay in their sockets, long replies are postponed,
//!    and writes wait for a snapshot or an archiver.
//! 3. The node disconnects the reader that lags: a client, or a Redis replica. That can't be
//!    undone, so readers may first use a part of the free memory, even beyond the budget.
//!
//! # Invariants
//! - No buffer's share is 0, so a node at its limit still replicates, answers and deletes.
//! - `budget / 2 <= the share of writes <= budget`.
//!
//! All sizes are bytes.
//!
//! `docs/internals/protocols/memory.md` describes P35.

pub mod overhead;

use std::ops::{Index, IndexMut};

use flotilla_kv::execute::READ_REPLY_COPIES;
use flotilla_kv::limits::{BACKLOG_BYTES_MAX, LONG_REPLY_BYTES_MAX};
use flotilla_kv::rare::Limit;

use crate::event::MemoryUse;

/// The part of the limit that data may not fill, so that a full node still has its buffers.
const BUDGET_OF_LIMIT: Fraction = Fraction(1, 16);
/// The least budget, since chunks and packets have fixed sizes. Under a limit below 256 MiB, the
/// data and the budget together can therefore exceed the limit.
const BUDGET_BYTES_MIN: u64 = 16 << 20;
/// A larger budget gains speed only with much data, so it then stays within [`BUDGET_OF_DATA`].
const AMPLE_BUDGET_BYTES: u64 = 64 << 20;
const BUDGET_OF_DATA: Fraction = Fraction(1, 8);
/// The budget with which the simulator causes back pressure in short runs.
const TINY_BUDGET_BYTES: u64 = 8 << 10;
/// One short-lived need may exceed the limit by this much. `docs/operations.md` lets the resident
/// size exceed the limit by 15 %, and this is about half of that margin.
const HEADROOM_OF_LIMIT: Fraction = Fraction(1, 12);

/// Replies, arriving requests, tracked keys and feeds may each take this much at the same time.
const READERS_OF_FREE: Fraction = Fraction(1, 4);
/// A full cache has little free memory, and must still serve its readers.
const READERS_OF_BUDGET_MIN: Fraction = Fraction(1, 2);
/// Near the limit, writes get only this much. The rest absorbs a burst between two measurements.
const WRITES_OF_BUDGET_MIN: Fraction = Fraction(1, 2);
/// A move and the cached scripts together fit into the half that writes leave on a full node.
const MOVE_OF_BUDGET: Fraction = Fraction(1, 4);
const SCRIPTS_OF_BUDGET: Fraction = Fraction(1, 4);

/// A write passes four stages, which together take half of the share of writes.
const STAGE_OF_WRITES: Fraction = Fraction(1, 8);
const STAGE_BYTES_MAX: u64 = 16 << 20;
/// Several reads from the log fit into one stage.
const LOG_READ_OF_STAGE: Fraction = Fraction(1, 4);
/// With shorter reads, a replica on a slow disk never catches up.
const LOG_READ_BYTES_MIN: u64 = 2 << 10;

/// The log's tail only saves reads from disk, so it yields first, and almost entirely.
const LOG_TAIL: ElasticShare =
    ElasticShare { with_others: Fraction(1, 2), min: Fraction(1, 32), max: Fraction(1, 4) };
/// Writes wait when old values exceed their share, so that share yields less than the log's tail.
const OLD_VALUES: ElasticShare =
    ElasticShare { with_others: Fraction(5, 8), min: Fraction(1, 4), max: Fraction(1, 2) };
/// A snapshot hurries at half of the least [`OLD_VALUES`], well before writes have to wait.
const HURRY_OF_WRITES: Fraction = Fraction(1, 8);

/// Writes wait for a save or an archiver long before its feed or its effects are dropped.
const AWAITED_OF_FEEDS: Fraction = Fraction(1, 3);

/// One short command must not take all free memory.
const PADDING_OF_FREE: Fraction = Fraction(1, 2);
/// Even a full node with a small limit can pad a string, or feed a value, of this size.
const LONG_VALUE_BYTES: u64 = 16 << 20;
/// A long request exists this many times on its way: in the queue, the entry, the links to two
/// followers, the log's frame, and the table.
const REQUEST_COPIES: u64 = 6;

/// A node's budget and its shares, as of the last measurement.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    bytes: u64,
    /// The limit less the data.
    free: u64,
    /// The memory above the limit that one short-lived need may take.
    headroom: u64,
    readers_share: u64,
    /// The part of the budget for writes in flight, the log's tail and the old values of snapshots.
    writes_share: u64,
    /// The bytes that each kind of buffer holds.
    pub used: Buffers,
}

impl Default for Budget {
    /// The budget before the first measurement: that of an empty node without a limit.
    fn default() -> Self {
        Self::new(u64::MAX / 2, 0, Buffers::default())
    }
}

impl Budget {
    /// Computes the budget of a node that holds `data` bytes under a memory limit.
    pub fn new(limit: u64, data: u64, used: Buffers) -> Self {
        let useful = AMPLE_BUDGET_BYTES.max(BUDGET_OF_DATA.of(data));
        let bytes = BUDGET_OF_LIMIT.of(limit).clamp(BUDGET_BYTES_MIN, useful);
        let free = limit.saturating_sub(data);
        let headroom = HEADROOM_OF_LIMIT.of(limit);
        let readers_share = READERS_OF_FREE.of(free).max(READERS_OF_BUDGET_MIN.of(bytes));
        // The simulator's tiny budget spares the readers, which would be disconnected.
        let bytes = Limit::Budget.of(bytes, TINY_BUDGET_BYTES);
        let writes_share = free.clamp(WRITES_OF_BUDGET_MIN.of(bytes), bytes);
        Self { bytes, free, headroom, readers_share, writes_share, used }
    }

    /// The most data within a limit.
    pub(crate) fn data_max(limit: u64) -> u64 {
        limit - BUDGET_OF_LIMIT.of(limit)
    }

    /// The size of the whole budget.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether the buffers together were larger than the budget at the last measurement.
    pub fn is_exceeded(&self) -> bool {
        self.used.total() > self.bytes
    }

    /// The bytes by which they were larger.
    pub fn excess_bytes(&self) -> u64 {
        self.used.total().saturating_sub(self.bytes)
    }

    /// The applied entries that all logs together keep in memory, for followers that lag.
    pub fn log_tail(&self) -> u64 {
        let others = self.used.total() - self.used[Buffer::Log];
        LOG_TAIL.of(self.writes_share, others).min(AMPLE_BUDGET_BYTES)
    }

    /// The writes at each stage: queued, uncommitted, sent to one follower, unapplied. Also the
    /// long replies on one link.
    pub fn in_flight(&self) -> u64 {
        STAGE_OF_WRITES.of(self.writes_share).min(STAGE_BYTES_MAX)
    }

    /// The size of one read of entries from disk.
    pub fn log_read(&self) -> u64 {
        LOG_READ_OF_STAGE.of(self.in_flight()).max(LOG_READ_BYTES_MIN)
    }

    /// The old values (kept by copy on write) beyond which an unfinished snapshot *hurries*: the
    /// node stops throttling the snapshot, and serializes several slices in each turn.
    pub fn old_values_soft_limit(&self) -> u64 {
        HURRY_OF_WRITES.of(self.writes_share)
    }

    /// The old values beyond which writes wait for the snapshot.
    pub fn old_values_hard_limit(&self) -> u64 {
        // The log's tail does not count, since it yields to old values.
        let others = self.used.total() - self.used[Buffer::Log] - self.used[Buffer::Snapshots];
        OLD_VALUES.of(self.writes_share, others)
    }

    /// The keys and values of one move between shards.
    pub fn move_share(&self) -> u64 {
        MOVE_OF_BUDGET.of(self.bytes)
    }

    /// The cached scripts from `EVAL`.
    pub fn scripts_share(&self) -> u64 {
        SCRIPTS_OF_BUDGET.of(self.bytes)
    }

    /// The limit for each of these: unread replies, long requests that arrive, commands queued
    /// after `MULTI`, and tracked keys.
    pub fn readers_share(&self) -> u64 {
        self.readers_share
    }

    /// The changes that the shards keep for Redis replicas and archivers.
    pub fn feeds_share(&self) -> u64 {
        // Without the headroom, one long value would disconnect the replica of a full cache.
        self.readers_share + self.headroom.max(LONG_VALUE_BYTES)
    }

    /// The old values beyond which writes wait for a save. The rest of [`Budget::feeds_share`]
    /// takes the writes that are under way, and those that go on beside a slow save.
    pub fn save_share(&self) -> u64 {
        AWAITED_OF_FEEDS.of(self.feeds_share())
    }

    /// The effects that an archiver may lack before writes wait for it.
    pub fn unspooled_share(&self) -> u64 {
        AWAITED_OF_FEEDS.of(self.feeds_share().min(BACKLOG_BYTES_MAX as u64))
    }

    /// The longest request whose copies fit into the memory.
    pub fn request_max(&self) -> usize {
        (self.free.saturating_add(self.headroom) / REQUEST_COPIES) as usize
    }

    /// The longest string that `SETRANGE` or `SETBIT` may create by padding, below level 6.
    pub fn padding_max(&self) -> usize {
        // The string may exist already and need no memory, so a full node allows some length too.
        (PADDING_OF_FREE.of(self.free) + self.headroom).max(LONG_VALUE_BYTES) as usize
    }

    /// The memory that one read may take, with the copies of its reply. Even a full node returns
    /// any value that it would accept.
    pub fn read_memory(&self) -> usize {
        let spare = self.free.saturating_add(self.headroom).saturating_sub(self.excess_bytes());
        (spare as usize).max(READ_REPLY_COPIES * LONG_VALUE_BYTES as usize)
    }

    /// The longest reply to a read.
    pub(crate) fn reply_max(&self) -> usize {
        (self.read_memory() / READ_REPLY_COPIES).min(LONG_REPLY_BYTES_MAX)
    }
}

/// Memory besides data, by its use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Buffer {
    /// The tails of the Raft logs.
    Log,
    /// Frames of the log and chunks of snapshots on their way to the disk.
    Disk,
    /// Empty buffers that wait for reuse.
    Pool,
    /// Old values that unfinished snapshots need.
    Snapshots,
    /// Copies and effects for Redis replicas and archivers.
    Feeds,
    /// Keys on their way to another shard.
    Moves,
    /// Requests in clients' buffers, in transactions and in request queues.
    Requests,
    /// Replies and messages for clients, and replies that the shards keep for retries.
    Replies,
    /// Packets from and to other nodes.
    Links,
    /// Keys that clients cache.
    Tracking,
    /// Scripts from `EVAL`.
    Scripts,
}

/// The names in `INFO memory` and in the metrics, in the order of [`Buffer`].
const NAMES: [&str; 11] = [
    "log",
    "disk",
    "pool",
    "snapshots",
    "feeds",
    "moves",
    "requests",
    "replies",
    "links",
    "tracking",
    "scripts",
];

/// The bytes of each [`Buffer`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Buffers([u64; NAMES.len()]);

impl Buffers {
    /// The bytes of all kinds of buffers.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    /// The bytes of each kind of buffer, with the name that the status shows.
    pub fn named(&self) -> impl Iterator<Item = (String, u64)> {
        NAMES.into_iter().map(String::from).zip(self.0)
    }
}

impl Index<Buffer> for Buffers {
    type Output = u64;

    fn index(&self, buffer: Buffer) -> &u64 {
        &self.0[buffer as usize]
    }
}

impl IndexMut<Buffer> for Buffers {
    fn index_mut(&mut self, buffer: Buffer) -> &mut u64 {
        &mut self.0[buffer as usize]
    }
}

/// A share that shrinks as other buffers grow. Each field is a part of the share of writes.
struct ElasticShare {
    /// The target for this buffer and the others together.
    with_others: Fraction,
    min: Fraction,
    max: Fraction,
}

impl ElasticShare {
    fn of(&self, writes_share: u64, others: u64) -> u64 {
        let left = self.with_others.of(writes_share).saturating_sub(others);
        left.clamp(self.min.of(writes_share), self.max.of(writes_share))
    }
}

/// A numerator and a denominator.
#[derive(Clone, Copy)]
pub struct Fraction(pub u64, pub u64);

impl Fraction {
    /// This fraction of `bytes`.
    #[inline]
    pub fn of(self, bytes: u64) -> u64 {
        let Self(numerator, denominator) = self;
        // Dividing first avoids an overflow with the largest limits.
        bytes / denominator * numerator
    }
}

/// The lowest memory limit, bytes. With less, a node would refuse nearly everything.
pub const LEAST_BYTES: u64 = 32 << 20;

impl MemoryUse {
    /// The most data of the process. As in Redis, buffers come on top of a test suite's tiny limit.
    pub fn data_max(&self) -> u64 {
        if self.max_bytes < LEAST_BYTES { self.max_bytes } else { Budget::data_max(self.max_bytes) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The example of P35.
    #[test]
    fn shares_follow_limit_and_data() {
        let budget = Budget::new(1_024 * MIB, 512 * MIB, Buffers::default());
        assert_eq!(Budget::data_max(1_024 * MIB), 960 * MIB);
        assert_eq!(budget.bytes(), 64 * MIB);
        assert_eq!(budget.readers_share(), 128 * MIB);
        assert_eq!(budget.in_flight(), 8 * MIB);
    }

    #[test]
    fn node_above_its_limit_keeps_the_least_shares() {
        let mut used = Buffers::default();
        used[Buffer::Replies] = 100 * MIB;
        let budget = Budget::new(1_024 * MIB, 2_048 * MIB, used);
        assert_eq!(budget.readers_share(), 32 * MIB);
        assert_eq!(budget.log_tail(), MIB);
        assert_eq!(budget.old_values_soft_limit(), 4 * MIB);
        assert_eq!(budget.old_values_hard_limit(), 8 * MIB);
    }
}
