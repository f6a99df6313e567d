//! The memory budget (P35): one allowance for all that grows with clients, peers or load.
//!
//! Data may fill 15/16 of the limit. The [`Buffer`]s never count as data, so they cause neither
//! eviction nor `OOM`. Under pressure a node acts in this order:
//!
//! 1. It drops what it can rebuild: the log's tail, pools, cached scripts, tracked keys.
//! 2. It slows the producer: requests stay in their sockets, long replies are postponed, and writes
//!    wait for a snapshot.
//! 3. It cuts off the reader that lags: a client, or the feed of a Redis replica. That can't be
//!    undone, so readers may first use a part of the room that the data leaves.

pub(crate) mod overhead;

use std::ops::{Index, IndexMut};

use flotilla_kv::limits::{LONG_REPLY_BYTES_MAX, MAX_REPLY_BYTES};
use flotilla_kv::rare::Limit;

/// The budget is this part of the limit.
const PART: u64 = 16;
/// The least budget, since chunks and packets have fixed sizes.
const BYTES_MIN: u64 = 16 << 20;
/// More than this gains speed only with much data, so the budget then stays within an eighth of it.
const AMPLE_BYTES: u64 = 64 << 20;
/// A long request exists this many times on its way: in the queue, the entry, the links to two
/// followers, the log's frame, and the table.
const REQUEST_COPIES: u64 = 6;
/// A long reply exists in a packet and in both protocols.
const REPLY_COPIES: u64 = 3;

/// Memory besides data, by its use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Buffer {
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
pub(crate) struct Buffers([u64; NAMES.len()]);

impl Buffers {
    pub(crate) fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    pub(crate) fn named(&self) -> impl Iterator<Item = (String, u64)> {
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

/// A node's budget and its shares, as of the last measurement. All sizes are bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    bytes: u64,
    /// The part of the limit that the data leaves.
    room: u64,
    /// The part of that room for readers that lag.
    for_readers: u64,
    /// The part of the resident size above the limit that one passing need may take.
    headroom: u64,
    /// The part of the budget for the flow of writes. It shrinks with the room, down to a half, so
    /// that the rest absorbs a burst between two measurements.
    for_writes: u64,
    pub(crate) used: Buffers,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(u64::MAX / 2, 0, Buffers::default())
    }
}

impl Budget {
    pub(crate) fn new(limit: u64, data: u64, used: Buffers) -> Self {
        let bytes = (limit / PART).clamp(BYTES_MIN, AMPLE_BYTES.max(data / 8));
        let room = limit.saturating_sub(data);
        let for_readers = (room / 4).max(bytes / 2);
        let bytes = Limit::Budget.of(bytes, 8 << 10);
        let for_writes = room.clamp(bytes / 2, bytes);
        Self { bytes, room, for_readers, headroom: limit / 12, for_writes, used }
    }

    /// The most data within a limit.
    pub(crate) fn data_max(limit: u64) -> u64 {
        limit - limit / PART
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.used.total() > self.bytes
    }

    /// Applied entries of all logs. They get what the other buffers leave.
    pub(crate) fn log_tail(&self) -> u64 {
        let (all, others) = (self.for_writes, self.used.total() - self.used[Buffer::Log]);
        (all / 2).saturating_sub(others).clamp(all / 32, all / 4).min(AMPLE_BYTES)
    }

    /// Writes at each stage: queued, uncommitted, sent to one follower, unapplied. Also the long
    /// replies on one link.
    pub(crate) fn in_flight(&self) -> u64 {
        (self.for_writes / 8).min(AMPLE_BYTES / 4)
    }

    /// One read of entries from disk. With much less, a replica on a slow disk never catches up.
    pub(crate) fn log_read(&self) -> u64 {
        (self.in_flight() / 4).max(2 << 10)
    }

    /// Old values beyond which a snapshot hurries, and beyond which writes wait. They get what the
    /// other buffers leave, not counting the log's tail.
    pub(crate) fn old_values(&self) -> (u64, u64) {
        let others = self.used.total() - self.used[Buffer::Log] - self.used[Buffer::Snapshots];
        let all = self.for_writes;
        (all / 8, (all / 8 * 5).saturating_sub(others).clamp(all / 4, all / 2))
    }

    /// The keys of one move, or the cached scripts.
    pub(crate) fn quarter(&self) -> u64 {
        self.bytes / 4
    }

    /// Each of these: unread replies, long requests that arrive, and tracked keys.
    pub(crate) fn readers_share(&self) -> u64 {
        self.for_readers
    }

    /// The longest request that the node has room for.
    pub(crate) fn request_max(&self) -> usize {
        (self.room.saturating_add(self.headroom) / REQUEST_COPIES) as usize
    }

    /// The longest string that a short command may pad. It may exist already, so the room only
    /// adds.
    pub(crate) fn padding_max(&self) -> usize {
        (self.room / 2 + self.headroom).max(BYTES_MIN) as usize
    }

    /// The feeds and backlogs. A full cache still has room for a long value in one.
    pub(crate) fn feeds_share(&self) -> u64 {
        self.for_readers + self.headroom.max(BYTES_MIN)
    }

    /// The longest reply to a read that the node has room for.
    pub(crate) fn reply_max(&self) -> usize {
        ((self.room / REPLY_COPIES) as usize).clamp(MAX_REPLY_BYTES, LONG_REPLY_BYTES_MAX)
    }
}
