//! Limits the rate at which a node samples calls, to find groups of keys (P32).
//!
//! Keys that calls often use together should share a shard. Looking at each call's keys would be
//! too slow, so the clients ask here which calls to pass to `sampling.rs`. Each kind of call has a
//! leaky bucket. A sample stands for all calls since the one before, so the rates of calls can
//! still be estimated.

use std::cell::Cell;

use flotilla_node_base::facts::Facts;
use flotilla_raft::Time;

/// The most samples of each kind in one unit of recurrence, by default a second.
const SAMPLES_MAX: u64 = 100;

/// In one shard, groups matter only for a later split. Samples are then so many times rarer.
const ONE_SHARD_FACTOR: u64 = 5;

/// After a rest, about this many calls in a row are sampled.
const BURST_SAMPLES: u64 = 8;

/// The kinds of calls, each with a rate of its own, so that quick calls don't hide slow ones.
#[derive(Clone, Copy, Debug)]
pub enum Sampled {
    /// A command that may have several keys, and can't be split by key.
    Commands,
    /// A transaction without scripts.
    Transactions,
    /// A call of a script or function in one shard.
    Scripts,
    /// A call whose keys lie in several shards.
    CrossShardScripts,
}

/// The buckets of all kinds. They are cells, since the planners of commands borrow them shared.
#[derive(Debug, Default)]
pub struct Samples {
    /// For each kind, the time up to which its samples are used up. Each sample moves that time on
    /// by one interval, and it may run [`BURST_SAMPLES`] intervals ahead of the clock.
    used: [Cell<Time>; 4],
    /// The calls of each kind since its last sample.
    skipped: [Cell<u64>; 4],
    /// The number of calls for which the latest sample stands.
    pub(super) weight: Cell<u64>,
}

impl Samples {
    /// Counts a call, and returns whether the node samples it.
    ///
    /// The caller passes a sampled call on before it asks again, since all kinds share `weight`.
    pub fn take(&self, facts: &Facts, kind: Sampled) -> bool {
        if self.skips(facts, kind) {
            return false;
        }
        self.weight.set(self.skipped[kind as usize].take() + 1);
        let used = &self.used[kind as usize];
        used.set(used.get().max(facts.last_now.time) + interval_micros(facts, kind));
        true
    }

    /// Counts a call that is not due to be sampled. Returns false, and counts nothing, for one that
    /// is.
    #[inline]
    pub fn skips(&self, facts: &Facts, kind: Sampled) -> bool {
        let interval = interval_micros(facts, kind);
        let finds_groups = interval > 0;
        let used = self.used[kind as usize].get();
        let is_due = finds_groups && used < facts.last_now.time + BURST_SAMPLES * interval;
        let skipped = &self.skipped[kind as usize];
        skipped.set(skipped.get() + u64::from(!is_due));
        !is_due
    }
}

/// The usual time between two samples of a kind; 0 if the node finds no groups.
#[inline]
fn interval_micros(facts: &Facts, kind: Sampled) -> u64 {
    let interval = facts.options.recurrence_ms * 1_000 / SAMPLES_MAX;
    // The samples of scripts also show their undeclared keys to `FLOTILLA TOP`.
    let can_wait = facts.data_shards.len() == 1 && !matches!(kind, Sampled::Scripts);
    if can_wait { ONE_SHARD_FACTOR * interval } else { interval }
}
