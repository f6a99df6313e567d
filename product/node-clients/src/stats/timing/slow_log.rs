//! The log of slow commands, for `SLOWLOG`. The log is this node's own, and only in memory.
//!
//! `mod.rs` adds the entries, with their passwords redacted already, and says which time counts.
//!
//! Invariant: `bytes` is the sum over `entries`, and both limits hold after each change.

use std::collections::VecDeque;

use flotilla_kv::ArgsBuf;
use flotilla_node_base::event::{ConnId, Now};
use flotilla_node_io::transport::codec::{ClientNames, SlowCommand};
use flotilla_raft::Time;

use crate::settings::Settings;

/// Beyond this total size the oldest entries are dropped, whatever `slowlog-max-len` allows.
const BYTES_MAX: usize = 16 << 20;
/// A job's entry is found again among this many of the newest ones.
const SEARCHED_MAX: usize = 16;

/// The work for one command.
#[derive(Debug)]
pub(crate) struct SlowWork {
    /// The command's connection, and its arrival.
    pub(crate) conn: ConnId,
    pub(crate) since: Time,
    pub(crate) micros: u64,
    /// Name and arguments, shortened.
    pub(crate) args: ArgsBuf,
    /// Empty if the client has disconnected.
    pub(crate) client: ClientNames,
    /// Whether a job has done the work. More jobs and the reply may follow.
    pub(crate) is_of_job: bool,
}

/// An entry of the slow log.
#[derive(Debug)]
pub(crate) struct Entry {
    /// The entry's number, from 0.
    pub(crate) id: u64,
    /// The end of the work, seconds since 1970.
    pub(crate) unix_seconds: u64,
    pub(crate) work: SlowWork,
}

impl Entry {
    fn bytes(&self) -> usize {
        let ClientNames { address, name, user } = &self.work.client;
        size_of::<Self>() + self.work.args.capacity() + address.len() + name.len() + user.len()
    }
}

/// The sums over all entries since the start or `CONFIG RESETSTAT`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) count: u64,
    pub(crate) micros: u64,
    pub(crate) micros_max: u64,
}

/// The latest commands that reached the threshold.
#[derive(Debug, Default)]
pub struct SlowLog {
    /// The newest first.
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The number of the next entry. A reset keeps it, as in Redis.
    next_id: u64,
    /// The threshold, microseconds; `None` disables the log.
    threshold_micros: Option<u64>,
    /// The setting `slowlog-max-len`.
    max_len: usize,
    pub(crate) totals: Totals,
}

impl SlowLog {
    /// Applies changed settings.
    pub(super) fn configure(&mut self, settings: &Settings) {
        // A negative threshold does not convert, and so disables the log.
        self.threshold_micros = settings.number("slowlog-log-slower-than").try_into().ok();
        self.max_len = settings.number("slowlog-max-len").try_into().unwrap_or(0);
        self.drop_oldest();
    }

    /// Whether a command with this time is logged.
    pub(super) fn reaches_threshold(&self, micros: u64) -> bool {
        self.threshold_micros.is_some_and(|least| micros >= least)
    }

    /// Adds an entry. A command with several jobs keeps one entry, with the longest time.
    pub(super) fn add(&mut self, now: Now, work: SlowWork) {
        let is_same = |known: &&mut SlowWork| {
            known.is_of_job
                && (known.conn, known.since) == (work.conn, work.since)
                && known.args.as_args().iter().eq(work.args.as_args().iter())
        };
        self.totals.micros_max = self.totals.micros_max.max(work.micros);
        let mut newest = self.entries.iter_mut().take(SEARCHED_MAX).map(|entry| &mut entry.work);
        if let Some(known) = newest.find(is_same) {
            self.totals.micros += work.micros.saturating_sub(known.micros);
            known.micros = known.micros.max(work.micros);
            known.is_of_job = work.is_of_job;
            return;
        }
        self.totals.count += 1;
        self.totals.micros += work.micros;
        let entry = Entry { id: self.next_id, unix_seconds: now.wall_ms / 1_000, work };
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
    pub(crate) fn entries(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.entries.iter()
    }

    /// The newest entries, for another node.
    pub(crate) fn newest(&self, count: usize) -> Vec<SlowCommand> {
        let copy = |Entry { unix_seconds, work, .. }: &Entry| SlowCommand {
            unix_seconds: *unix_seconds,
            micros: work.micros,
            words: work.args.as_args().iter().map(<[u8]>::to_vec).collect(),
            client: work.client.clone(),
        };
        self.entries.iter().take(count).map(copy).collect()
    }
}
