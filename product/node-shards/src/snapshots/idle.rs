//! Snapshots of a node that gets no writes (P11).
//!
//! A start replays the log on one thread, but loads a snapshot on all cores. A bulk load leaves up
//! to three quarters of its data in the log. Once the writes stop, no write waits for the disk, so
//! the node replaces a long log with snapshots at full speed.

use flotilla_raft::Time;

/// The time without a new entry after which a node is idle, microseconds.
const IDLE_MICROS: u64 = 1_000_000;
/// A shorter log replays in about a second, bytes.
const LONG_LOG_BYTES: u64 = 256 << 20;
/// A long log is at least one in this many parts of the data, which bounds the bytes that snapshots
/// write for a byte of log.
const PARTS_OF_DATA: u64 = 8;

/// The last growth of a node's log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogGrowth {
    /// The log's size at the end of the last turn.
    bytes: u64,
    /// The last turn in which the size has risen.
    grown_at: Time,
}

impl LogGrowth {
    /// Records the log's size.
    #[inline]
    pub(crate) fn note(&mut self, bytes: u64, now: Time) {
        if bytes > self.bytes {
            self.grown_at = now;
        }
        self.bytes = bytes;
    }

    /// The log's size, if the log is long beside the bytes of all `tables` and has stopped growing.
    #[inline]
    pub(crate) fn long_and_idle_bytes(&self, now: Time, tables: impl Fn() -> u64) -> Option<u64> {
        if self.bytes < LONG_LOG_BYTES || now.since(self.grown_at) < IDLE_MICROS {
            return None;
        }
        (self.bytes >= tables() / PARTS_OF_DATA).then_some(self.bytes)
    }
}
