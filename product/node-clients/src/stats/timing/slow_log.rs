//! The log of slow commands, for `SLOWLOG`. The log is this node's own, and only in memory.
//!
//! `mod.rs` adds the entries at the end of each turn, with their passwords redacted already. A
//! latency runs from a command's arrival to its reply, and so includes the wait for a quorum.
//!
//! Invariant: `bytes` is the sum over `entries`, and both limits hold after each change.

use std::collections::VecDeque;

use flotilla_kv::ArgsBuf;
use flotilla_node_base::event::Now;

use crate::settings::Settings;

/// Beyond this total size the oldest entries are dropped, whatever `slowlog-max-len` allows.
const BYTES_MAX: usize = 16 << 20;

/// An entry of the slow log.
#[derive(Debug)]
pub struct Entry {
    /// The entry's number, from 0.
    pub(crate) id: u64,
    /// The time of the reply, seconds since 1970.
    pub unix_seconds: u64,
    /// The command's latency, microseconds.
    pub micros: u64,
    /// Name and arguments, shortened.
    pub args: ArgsBuf,
    /// The client's address and name; empty if the client has disconnected.
    pub(crate) client: (String, Vec<u8>),
}

impl Entry {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.args.capacity() + self.client.0.len() + self.client.1.len()
    }
}

/// The latest commands that reached the latency threshold.
#[derive(Debug, Default)]
pub struct SlowLog {
    /// The newest first.
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The number of the next entry. A reset keeps it, as in Redis.
    next_id: u64,
    /// The latency threshold, microseconds; `None` disables the log.
    threshold_micros: Option<u64>,
    /// The setting `slowlog-max-len`.
    max_len: usize,
}

impl SlowLog {
    /// Applies changed settings.
    pub(super) fn configure(&mut self, settings: &Settings) {
        // A negative threshold does not convert, and so disables the log.
        self.threshold_micros = settings.number("slowlog-log-slower-than").try_into().ok();
        self.max_len = settings.number("slowlog-max-len").try_into().unwrap_or(0);
        self.drop_oldest();
    }

    /// Whether a command with this latency is logged.
    pub(super) fn reaches_threshold(&self, micros: u64) -> bool {
        self.threshold_micros.is_some_and(|least| micros >= least)
    }

    /// Adds an entry.
    pub(super) fn add(&mut self, now: Now, micros: u64, args: ArgsBuf, client: (String, Vec<u8>)) {
        let entry =
            Entry { id: self.next_id, unix_seconds: now.wall_ms / 1_000, micros, args, client };
        self.next_id += 1;
        self.bytes += entry.bytes();
        self.entries.push_front(entry);
        self.drop_oldest();
    }

    fn drop_oldest(&mut self) {
        while self.entries.len() > self.max_len || self.bytes > BYTES_MAX {
            let Some(oldest) = self.entries.pop_back() else { return };
            self.bytes -= oldest.bytes();
        }
    }

    /// Removes all entries.
    pub(crate) fn reset(&mut self) {
        self.entries = VecDeque::new();
        self.bytes = 0;
    }

    /// The entries, the newest first.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.entries.iter()
    }
}
