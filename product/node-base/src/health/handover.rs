//! Times the leadership transfers of a slow node, so that leadership does not flap.
//!
//! A leader that is much slower than a follower for some periods (of half a second) hands over, and
//! begins a *cooldown*. The node reports its cooldown, and its peers then avoid it as a successor
//! (`node-shards/slow_leader.rs`). Three rules keep the leadership from circling:
//!
//! - A cooldown counts from the last moment at which the node was slow, not from the transfer.
//! - Each further cooldown is longer (exponential backoff).
//! - A busy node that recovers as soon as it no longer leads was slow from the load. That load
//!   would return with the leadership, so such a node gets a long cooldown at once.

use flotilla_raft::Time;

/// A leader hands over after it has been slow for this many periods in a row.
const SLOW_PERIODS: u32 = 4;
const FIRST_COOLDOWN_MICROS: u64 = 30_000_000;
/// The least cooldown of a node that was slow from its load.
const OVERLOAD_COOLDOWN_MICROS: u64 = 600_000_000;
const COOLDOWN_MICROS_MAX: u64 = 3_600_000_000;
/// Each cooldown is this many times as long as the last one, so the fifth reaches the maximum.
const BACKOFF_FACTOR: u64 = 4;
/// The backoff starts over after this long without slowness, which must outlast any cooldown.
const BACKOFF_RESET_MICROS: u64 = 2 * COOLDOWN_MICROS_MAX;
/// The smoothed measurements show slowness for up to this long after its cause has ended.
const RECOVERY_MICROS: u64 = 6_000_000;

/// A node's record of its own slowness.
#[derive(Debug, Default)]
pub struct Handover {
    /// The periods in a row in which the node was a slow leader, since its last attempt.
    slow_periods: u32,
    /// The last cooldown, which is kept after its end for the backoff.
    cooldown: Option<Cooldown>,
}

impl Handover {
    /// Records a period, and returns whether to hand over now. The node `is_slow` if another node
    /// would lead better, and `has_successor` if such a node could take a leadership from it now.
    pub fn end_period(&mut self, is_slow: bool, has_successor: bool, now: Time) -> bool {
        // Slowness prolongs a running cooldown, but only a transfer begins one.
        if is_slow
            && self.is_in_cooldown(now)
            && let Some(cooldown) = &mut self.cooldown
        {
            cooldown.slow_at = now;
        }
        if !has_successor {
            self.slow_periods = 0;
            return false;
        }
        // The count wraps, so that a failed transfer is tried again.
        self.slow_periods = self.slow_periods % SLOW_PERIODS + 1;
        self.slow_periods == SLOW_PERIODS
    }

    /// Records the start of a transfer, at which the node's event loop `was_busy` or not.
    pub fn begin_cooldown(&mut self, was_busy: bool, now: Time) {
        // The transfers of several shards, and their retries, are one step of the backoff.
        if self.is_in_cooldown(now) {
            return;
        }
        let backoff_micros = match self.cooldown {
            Some(last) if now.since(last.slow_at) < BACKOFF_RESET_MICROS => {
                (BACKOFF_FACTOR * last.length_micros()).min(COOLDOWN_MICROS_MAX)
            }
            _ => FIRST_COOLDOWN_MICROS,
        };
        self.cooldown = Some(Cooldown { began_at: now, was_busy, slow_at: now, backoff_micros });
    }

    /// Whether the node was slow too recently to take leaders back.
    pub fn is_in_cooldown(&self, now: Time) -> bool {
        self.cooldown.is_some_and(|cooldown| now < cooldown.slow_at + cooldown.length_micros())
    }
}

#[derive(Clone, Copy, Debug)]
struct Cooldown {
    began_at: Time,
    was_busy: bool,
    /// The last time at which the node was slow.
    slow_at: Time,
    backoff_micros: u64,
}

impl Cooldown {
    /// The time from `slow_at` to the end.
    fn length_micros(self) -> u64 {
        let recovered_at_once = self.slow_at.since(self.began_at) < RECOVERY_MICROS;
        if self.was_busy && recovered_at_once {
            self.backoff_micros.max(OVERLOAD_COOLDOWN_MICROS)
        } else {
            self.backoff_micros
        }
    }
}
