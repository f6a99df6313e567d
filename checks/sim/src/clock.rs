//! The two clocks of a machine: a monotonic one that drifts, and a wall clock that is wrong and
//! jumps.

use flotilla_node::Now;
use flotilla_raft::Time;

/// Simulated time, or a span of it, in microseconds.
pub type Micros = u64;

pub(crate) const MILLI: Micros = 1_000;
pub(crate) const SECOND: Micros = 1_000_000;

/// The time that a correct wall clock shows at simulated time 0, milliseconds since 1970.
const EPOCH_MS: u64 = 1_767_225_600_000;
const MILLION: u64 = 1_000_000;

/// The time that a correct wall clock shows at `at`, milliseconds since 1970.
pub(crate) const fn right_ms(at: Micros) -> u64 {
    EPOCH_MS + at / 1_000
}

/// The clocks of one machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clocks {
    /// Parts per million by which the monotonic clock is too fast.
    drift_ppm: i64,
    /// The wall clock's offset, milliseconds.
    wall_offset_ms: i64,
    /// The largest offset so far. Other nodes may still use a reading from that time.
    most_ahead_ms: i64,
    /// The smallest offset so far.
    least_ahead_ms: i64,
    /// The time at which the wall clock froze, if it is frozen.
    pub(crate) frozen_at: Option<Micros>,
    /// A temporary extra offset in milliseconds, and the time at which it ends.
    jump: (i64, Micros),
    /// The time at which the monotonic clock stopped, as in a suspended virtual machine.
    pub(crate) stopped_at: Option<Micros>,
}

impl Clocks {
    /// Creates clocks with these errors.
    pub(crate) fn new(drift_ppm: i64, wall_offset_ms: i64) -> Self {
        Self {
            drift_ppm,
            wall_offset_ms,
            most_ahead_ms: wall_offset_ms,
            least_ahead_ms: wall_offset_ms,
            frozen_at: None,
            jump: (0, 0),
            stopped_at: None,
        }
    }

    /// Sets the wall clock's offset.
    pub(crate) fn set_wall(&mut self, ahead_ms: i64) {
        self.wall_offset_ms = ahead_ms;
        self.jump = (0, 0);
        self.most_ahead_ms = self.most_ahead_ms.max(ahead_ms);
        self.least_ahead_ms = self.least_ahead_ms.min(ahead_ms);
    }

    /// Adds an offset to the wall clock until the given time.
    pub(crate) fn jump_ahead(&mut self, by_ms: i64, until: Micros) {
        self.jump = (by_ms, until);
        self.most_ahead_ms = self.most_ahead_ms.max(self.wall_offset_ms + by_ms);
    }

    /// Whether the offset of [`Self::jump_ahead`] is in force.
    pub(crate) fn has_jumped(&self, at: Micros) -> bool {
        at < self.jump.1
    }

    /// Reads both clocks.
    pub(crate) fn read(&self, at: Micros) -> Now {
        let shown = self.frozen_at.map_or(at, |frozen| frozen.min(at));
        let (by_ms, until) = self.jump;
        let ahead_ms = self.wall_offset_ms + if at < until { by_ms } else { 0 };
        let wall_ms = i128::from(EPOCH_MS + shown / 1_000) + i128::from(ahead_ms);
        Now { time: Time(self.local(self.stopped_at.unwrap_or(at))), wall_ms: wall_ms as u64 }
    }

    /// The latest time that other nodes can estimate for this wall clock, milliseconds. They
    /// extrapolate earlier readings with clocks that are at most `drift_ppm` too fast.
    pub(crate) fn furthest_ms(&self, at: Micros, drift_ppm: u64) -> u64 {
        let ahead = (EPOCH_MS + at / 1_000).saturating_add_signed(self.most_ahead_ms);
        let drifted = scaled(at, drift_ppm, MILLION) / 1_000;
        // Each of two readings is rounded down to a millisecond.
        ahead + drifted + 2
    }

    /// The earliest time that other nodes can estimate for this wall clock without a delay of their
    /// links, unless the clock has been frozen; milliseconds.
    pub(crate) fn earliest_ms(&self, at: Micros, drift_ppm: u64) -> u64 {
        let behind = right_ms(at).saturating_add_signed(self.least_ahead_ms);
        let drifted = scaled(at, drift_ppm, MILLION) / 1_000;
        behind - drifted - 2
    }

    /// The first moment at which the monotonic clock shows `time` or more.
    pub(crate) fn moment(&self, time: Time) -> Micros {
        let mut at = scaled(time.0, MILLION, self.rate());
        while self.local(at) < time.0 {
            at += 1;
        }
        // No run lasts a day.
        if self.stopped_at.is_some_and(|stopped| stopped < at) { at + 86_400 * SECOND } else { at }
    }

    fn local(&self, at: Micros) -> u64 {
        scaled(at, self.rate(), MILLION)
    }

    /// The monotonic clock's ticks per million microseconds.
    fn rate(&self) -> u64 {
        MILLION.strict_add_signed(self.drift_ppm)
    }
}

fn scaled(time: u64, by: u64, of: u64) -> u64 {
    time.checked_mul(by).expect("a run takes days, not years") / of
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_reached_at_its_moment_and_not_before() {
        for drift in [-300, -1, 0, 1, 299] {
            let clocks = Clocks::new(drift, -5);
            for time in [1_000_000, 1_234_567, 99_999_999] {
                let at = clocks.moment(Time(time));
                assert!(clocks.read(at).time >= Time(time));
                assert!(clocks.read(at - 2).time < Time(time));
            }
        }
    }

    #[test]
    fn what_a_clock_has_shown_counts_for_ever() {
        let mut clocks = Clocks::new(0, -5);
        let shown = clocks.read(1_000_000).wall_ms;
        assert_eq!(clocks.furthest_ms(1_000_000, 0), shown + 2);
        clocks.set_wall(70);
        clocks.set_wall(0);
        assert_eq!(clocks.furthest_ms(1_000_000, 200_000), shown + 2 + 75 + 200);
        assert_eq!(clocks.earliest_ms(1_000_000, 200_000), shown - 2 - 200);
    }

    #[test]
    fn a_clock_that_is_led_astray_comes_back() {
        let mut clocks = Clocks::new(0, 3);
        clocks.jump_ahead(1_000, 5_000);
        let shown = [0, 4_999, 5_000].map(|at| clocks.read(at).wall_ms - right_ms(at));
        assert_eq!(shown, [1_003, 1_003, 3]);
        assert!(clocks.furthest_ms(9_000, 0) > right_ms(9_000) + 1_003);
    }
}
