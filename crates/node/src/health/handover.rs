//! A leader that is much slower than one of its followers hands over, and then *rests*: no other
//! node hands it a leadership until it has been well for a while.
//!
//! Leadership does not circle: each handover takes one node out of the choice, and each further
//! cooldown of a node is four times as long. A busy node that is well as soon as it no longer leads
//! was slow from the load, which would make it slow again, and so rests long at once.

use flotilla_raft::Time;

/// A leader hands over after it has been slow for this many periods in a row.
const SLOW_PERIODS: u32 = 4;
/// The first cooldown, the cooldown after slowness from the load, and the longest one, microseconds.
const COOLDOWN_MICROS: u64 = 30_000_000;
const LONG_COOLDOWN_MICROS: u64 = 600_000_000;
const COOLDOWN_MICROS_MAX: u64 = 3_600_000_000;
/// The measurements of a node are well again this long after their cause has ended, microseconds.
const RECOVERY_MICROS: u64 = 6_000_000;

/// A node's record of its own slowness.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    /// The periods in a row in which the node was a slow leader.
    slow_periods: u32,
    cooldown: Option<Cooldown>,
}

#[derive(Clone, Copy, Debug)]
struct Cooldown {
    began_at: Time,
    was_busy: bool,
    /// The last time at which the node was slow.
    slow_at: Time,
    micros: u64,
}

impl Cooldown {
    fn micros(self) -> u64 {
        let is_from_load = self.was_busy && self.slow_at.since(self.began_at) < RECOVERY_MICROS;
        if is_from_load { self.micros.max(LONG_COOLDOWN_MICROS) } else { self.micros }
    }
}

impl Handover {
    /// Records a period in which the node was slow or not. Returns whether to hand over now.
    pub(crate) fn end_period(&mut self, is_slow: bool, has_successor: bool, now: Time) -> bool {
        let is_in_cooldown = self.is_in_cooldown(now);
        if let Some(cooldown) = self.cooldown.as_mut().filter(|_| is_slow && is_in_cooldown) {
            cooldown.slow_at = now;
        }
        self.slow_periods = if has_successor { self.slow_periods % SLOW_PERIODS + 1 } else { 0 };
        self.slow_periods == SLOW_PERIODS
    }

    /// Begins a cooldown, unless the node rests already.
    pub(crate) fn begin_cooldown(&mut self, was_busy: bool, now: Time) {
        if !self.is_in_cooldown(now) {
            let last = self.cooldown.filter(|it| now.since(it.slow_at) < 2 * COOLDOWN_MICROS_MAX);
            let micros =
                last.map_or(COOLDOWN_MICROS, |it| (4 * it.micros()).min(COOLDOWN_MICROS_MAX));
            self.cooldown = Some(Cooldown { began_at: now, was_busy, slow_at: now, micros });
        }
    }

    pub(crate) fn is_in_cooldown(&self, now: Time) -> bool {
        self.cooldown.is_some_and(|cooldown| now < cooldown.slow_at + cooldown.micros())
    }
}
