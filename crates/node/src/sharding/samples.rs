//! Limits the rate at which a node samples calls, to find groups of keys.

use std::cell::Cell;

use flotilla_raft::Time;
use flotilla_shard::Gate;

use crate::context::Context;

/// The most samples of each kind in one unit of recurrence, by default a second.
const SAMPLES_MAX: u64 = 100;

/// The kinds of calls, each with a rate of its own, so that quick calls don't hide slow ones.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Sampled {
    Commands,
    Transactions,
    Scripts,
    CrossShardScripts,
}

/// For each kind, the time up to which its samples are used up.
#[derive(Debug, Default)]
pub(crate) struct Samples {
    used: [Cell<Time>; 4],
    /// The calls of each kind since its last sample.
    skipped: [Cell<u64>; 4],
    /// The calls for which the latest samples stand.
    pub(super) weight: Cell<u64>,
}

impl Samples {
    /// Whether the node samples this call. A short burst counts whole.
    pub(crate) fn take(&self, cx: &Context, kind: Sampled) -> bool {
        let (used, now) = (&self.used[kind as usize], cx.last_now.time);
        let interval = cx.options.recurrence_ms * 1_000 / SAMPLES_MAX;
        let is_due = used.get() < now + 8 * interval && interval > 0 && cx.has(Gate::KeyMoves);
        let skipped = &self.skipped[kind as usize];
        skipped.set(skipped.get() + 1);
        if is_due {
            self.weight.set(skipped.take());
            used.set(used.get().max(now) + interval);
        }
        is_due
    }
}
