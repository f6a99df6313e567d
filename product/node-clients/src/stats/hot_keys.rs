//! One tracking of `HOTKEYS` on this node: ranks the keys of its clients' commands by time and by
//! traffic, from `START` until `STOP`. `profile.rs` passes the commands in, and estimates the time.

use flotilla_kv::Args;
use flotilla_kv::command::Spec;
use flotilla_node_base::event::Now;
use flotilla_node_io::transport::codec::{Amount, HotKeysOptions, HotKeysReport};
use flotilla_raft::Time;
use flotilla_shard::slot_of;

use super::profile::{Sampler, keys_of, part_of};
use super::tally::{ROWS_MAX, Tally, heaviest};
use crate::status::Process;

/// The tracking handles about this many commands in a millisecond.
const SAMPLES_PER_MILLI: u64 = 4_000;

/// The state of a tracking.
#[derive(Debug)]
pub(crate) struct HotKeys {
    options: HotKeysOptions,
    started: Now,
    stopped_at: Option<Time>,
    /// The CPU times at the start.
    process: Process,
    all: Amount,
    selected: Amount,
    sampled: Amount,
    by_cpu: Tally,
    by_net: Tally,
    /// Requests and replies have a sampler each, since they may alternate.
    requests: Sampler,
    replies: Sampler,
}

impl HotKeys {
    /// Starts a tracking.
    pub(crate) fn start(options: HotKeysOptions, now: Now, process: Process) -> Self {
        Self {
            options,
            started: now,
            stopped_at: None,
            process,
            all: Amount::default(),
            selected: Amount::default(),
            sampled: Amount::default(),
            by_cpu: Tally::default(),
            by_net: Tally::default(),
            requests: Sampler::default(),
            replies: Sampler::default(),
        }
    }

    /// Stops the tracking, and keeps its results.
    pub(crate) fn stop(&mut self, now: Time) {
        self.stopped_at.get_or_insert(now);
    }

    /// Adds to a command's keys. As in Redis, the keys of all databases count together, and a
    /// sample stands only for itself.
    pub(super) fn add(&mut self, spec: &Spec, args: Args<'_>, amount: impl FnOnce() -> Amount) {
        let Some(first) = keys_of(spec, args).next().filter(|_| self.is_active()) else { return };
        let amount = amount();
        self.all.add(amount);
        let slots = &self.options.slots;
        if !slots.is_empty() && slots.binary_search(&slot_of(first).0).is_err() {
            return;
        }
        self.selected.add(amount);
        let sampler = if amount.count > 0 { &mut self.requests } else { &mut self.replies };
        if sampler.take(self.options.sample_ratio).is_none() {
            return;
        }
        self.sampled.add(amount);
        let part = part_of(amount, keys_of(spec, args).count());
        for key in keys_of(spec, args) {
            if self.options.tracks_cpu {
                self.by_cpu.add(0, key, part);
            }
            if self.options.tracks_net && part.bytes > 0 {
                self.by_net.add(0, key, Amount { weight: part.bytes, ..part });
            }
        }
    }

    /// Whether the tracking goes on.
    pub(crate) fn is_active(&self) -> bool {
        self.stopped_at.is_none()
    }

    /// The estimated time that the tracking itself has taken, milliseconds.
    pub(crate) fn own_millis(&self) -> u64 {
        self.sampled.count / SAMPLES_PER_MILLI
    }

    /// The time at which the tracking stops by itself.
    pub(super) fn deadline(&self) -> Time {
        match self.options.duration_ms {
            Some(duration_ms) if self.is_active() => self.started.time + duration_ms * 1_000,
            _ => Time::NEVER,
        }
    }

    /// The results so far.
    pub(crate) fn report(&self, now: Time, process: Process) -> HotKeysReport {
        HotKeysReport {
            options: self.options.clone(),
            is_active: self.is_active(),
            started_ms: self.started.wall_ms,
            duration_ms: self.stopped_at.unwrap_or(now).since(self.started.time) / 1_000,
            user_micros: process.user_micros.saturating_sub(self.process.user_micros),
            system_micros: process.system_micros.saturating_sub(self.process.system_micros),
            all: self.all,
            selected: self.selected,
            sampled: self.sampled,
            by_cpu: heaviest(self.by_cpu.rows(), ROWS_MAX),
            by_net: heaviest(self.by_net.rows(), ROWS_MAX),
        }
    }
}
