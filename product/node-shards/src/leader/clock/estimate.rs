//! Bounds on another node's wall clock that hold whatever the delay of its link (P9).
//!
//! | evidence | proves |
//! |---|---|
//! | a frame's reading | the clock showed at least that much at the end of the receiving turn |
//! | the reading of an `Echo` | the clock showed at most that much when the `Probe` left |
//! | a reading below the previous one of its link | the clock was set back |
//!
//! A delay only weakens such evidence. The lower bound is the best one so far, and falls only by
//! the last two rows, so a late frame never looks like a clock that was set back. The bounds are
//! offsets to this node's monotonic clock, and so advance between frames.
//!
//! Source: F. Cristian, "Probabilistic clock synchronization", 1989.
//!
//! A *reading* is the sender's wall clock in a frame between two nodes. A `Probe` is the health
//! check's ping, and an `Echo` is its answer. `clock.rs` keeps one [`Estimate`] for each peer.

use flotilla_node_base::event::Now;
use flotilla_raft::Time;

/// The range of a wall clock minus this node's monotonic clock. Always `least_ms <= most_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(super) least_ms: i64,
    pub(super) most_ms: i64,
}

impl Bounds {
    pub(super) fn exactly(offset_ms: i64) -> Self {
        Self { least_ms: offset_ms, most_ms: offset_ms }
    }

    /// The part of this range that `other` allows, or the end that is nearest to `other`.
    pub(super) fn narrowed(self, other: Self) -> Self {
        let least_ms = other.least_ms.clamp(self.least_ms, self.most_ms);
        Self { least_ms, most_ms: other.most_ms.clamp(least_ms, self.most_ms) }
    }

    pub(super) fn widened(self, by_ms: i64) -> Self {
        let least_ms = self.least_ms.saturating_sub(by_ms);
        Self { least_ms, most_ms: self.most_ms.saturating_add(by_ms) }
    }

    /// The smallest move that leads from this range into `later`; negative if backward.
    pub(super) fn distance_ms(self, later: Self) -> i64 {
        if later.most_ms < self.least_ms {
            return later.most_ms.saturating_sub(self.least_ms);
        }
        later.least_ms.saturating_sub(self.most_ms).max(0)
    }

    /// The earliest time that the clock may show, milliseconds since 1970.
    pub(super) fn earliest_ms(self, now: Time) -> u64 {
        time_of_day_ms(self.least_ms, now)
    }

    /// The latest time that the clock may show, milliseconds since 1970.
    pub(super) fn latest_ms(self, now: Time) -> u64 {
        time_of_day_ms(self.most_ms, now)
    }

    /// Records that the offset is at least `offset_ms`. The upper bound yields if it must.
    fn raise_to(&mut self, offset_ms: i64) {
        self.least_ms = self.least_ms.max(offset_ms);
        self.most_ms = self.most_ms.max(offset_ms);
    }

    /// Replaces the upper bound with `offset_ms`. The lower bound yields if it must.
    fn limit_to(&mut self, offset_ms: i64) {
        self.least_ms = self.least_ms.min(offset_ms);
        self.most_ms = offset_ms;
    }
}

/// The estimate of one node's wall clock.
#[derive(Debug, Default)]
pub(super) struct Estimate {
    /// `None` until the end of the first frame's turn.
    pub(super) bounds: Option<Bounds>,
    /// The last reading on the present link, milliseconds since 1970.
    reading_ms: u64,
    /// Whether that reading has arrived in this turn.
    is_fresh: bool,
    /// Whether a reading of this turn was below the previous one.
    was_set_back: bool,
}

impl Estimate {
    /// Records the reading of a frame. The frames of a link must come in the order of their making.
    pub(super) fn on_reading(&mut self, wall_ms: u64) {
        self.was_set_back |= wall_ms < self.reading_ms;
        self.reading_ms = wall_ms;
        self.is_fresh = true;
    }

    /// Records the reading of an echo. A node reads its clock after it has received the probe.
    pub(super) fn on_echo(&mut self, wall_ms: u64, probed_at: Time) {
        if let Some(bounds) = &mut self.bounds {
            bounds.limit_to(offset_ms(wall_ms, probed_at));
        }
    }

    /// Forgets the last reading, since the frames of two links have no order.
    pub(super) fn on_new_link(&mut self) {
        self.reading_ms = 0;
        self.is_fresh = false;
    }

    /// Takes the turn's last reading into the bounds.
    ///
    /// `now` must be read after the turn's frames. A frame may be sent after the turn has begun.
    /// Against the turn's start, its sender's clock would then seem further ahead than it is.
    pub(super) fn end_turn(&mut self, now: Now) {
        if !std::mem::take(&mut self.is_fresh) {
            return;
        }
        let least_ms = offset_ms(self.reading_ms, now.time);
        if std::mem::take(&mut self.was_set_back) {
            self.bounds = Some(Bounds::exactly(least_ms));
        }
        // Before the first round trip, only this node's own clock tells how late a frame may be.
        let most_ms = least_ms.max(offset_ms(now.wall_ms, now.time));
        let bounds = self.bounds.get_or_insert(Bounds { least_ms, most_ms });
        bounds.raise_to(least_ms);
        assert!(bounds.least_ms <= bounds.most_ms, "the bounds of a clock are in order");
    }
}

/// A time of day minus a monotonic time, milliseconds.
pub(super) fn offset_ms(wall_ms: u64, at: Time) -> i64 {
    (wall_ms as i64).saturating_sub(monotonic_ms(at))
}

fn time_of_day_ms(offset_ms: i64, at: Time) -> u64 {
    offset_ms.saturating_add(monotonic_ms(at)).max(0) as u64
}

fn monotonic_ms(at: Time) -> i64 {
    (at.0 / 1_000) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A right wall clock is this far ahead of the monotonic clock.
    const RIGHT_MS: i64 = 10_000;

    fn at(ms: u64) -> Now {
        Now { time: Time(ms * 1_000), wall_ms: ms + RIGHT_MS as u64 }
    }

    /// The errors of the bounds after a turn that has read a frame, and ends at `ms`.
    fn after(estimate: &mut Estimate, wall_ms: u64, ms: u64) -> [i64; 2] {
        estimate.on_reading(wall_ms);
        estimate.end_turn(at(ms));
        let bounds = estimate.bounds.expect("a frame has come");
        [bounds.least_ms - RIGHT_MS, bounds.most_ms - RIGHT_MS]
    }

    #[test]
    fn late_frames_never_lower_the_bounds_of_a_right_clock() {
        let estimate = &mut Estimate::default();
        assert_eq!(after(estimate, 10_000, 400), [-400, 0], "the first is late");
        assert_eq!(after(estimate, 11_000, 1_000), [0, 0]);
        assert_eq!(after(estimate, 11_040, 5_000), [0, 0]);
        assert_eq!(after(estimate, 11_080, 99_000), [0, 0]);
        estimate.on_new_link();
        assert_eq!(after(estimate, 11_060, 99_500), [0, 0], "an overtaken link");
    }

    #[test]
    fn frame_that_was_sent_during_a_long_turn_is_not_early() {
        let estimate = &mut Estimate::default();
        assert_eq!(after(estimate, 10_000, 0), [0, 0]);
        assert_eq!(after(estimate, 11_600, 1_900), [0, 0]);
        assert_eq!(after(estimate, 20_000, 3_000), [7_000, 7_000], "set ahead");
    }

    #[test]
    fn echo_lowers_the_bounds_only_as_far_as_it_proves() {
        let estimate = &mut Estimate::default();
        assert_eq!(after(estimate, 10_000, 0), [0, 0]);
        estimate.on_echo(11_400, at(1_000).time);
        assert_eq!(after(estimate, 11_400, 1_800), [0, 400], "late both ways");
        estimate.on_echo(14_000, at(5_000).time);
        assert_eq!(after(estimate, 14_000, 5_400), [-1_000, -1_000], "set back, and late");
    }

    #[test]
    fn reading_that_decreases_proves_that_the_clock_was_set_back() {
        let estimate = &mut Estimate::default();
        assert_eq!(after(estimate, 15_000, 5_000), [0, 0]);
        assert_eq!(after(estimate, 14_040, 5_040), [-1_000, -1_000]);
    }
}
