//! The two clocks of a machine: a monotonic one that drifts, and a wall clock that is wrong and
//! jumps.

use flotilla_node::Now;
use flotilla_raft::Time;

/// Simulated time, or a span of it, in microseconds.
pub type Micros = u64;

pub(crate) const MILLI: Micros = 1_000;
pub(crate) const SECOND: Micros = 1_000_000;

/// What a right wall clock shows at virtual time 0, milliseconds since 1970.
const EPOCH_MS: u64 = 1_767_225_600_000;
const MILLION: u64 = 1_000_000;

/// What a right wall clock shows at a moment, milliseconds since 1970.
pub(crate) const fn right_ms(at: Micros) -> u64 {
    EPOCH_MS + at / 1_000
}

/// The clocks of one machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clocks {
    /// Parts per million by which the monotonic clock is too fast.
    drift_ppm: i64,
    /// By how much the wall clock is ahead, milliseconds.
    wall_offset_ms: i64,
    /// By how much it has ever been ahead: what others heard of it then, they may still go by.
    most_ahead_ms: i64,
    /// When the wall clock stopped, if it stands still.
    pub(crate) frozen_at: Option<Micros>,
    /// By how much more it is ahead, milliseconds, and until when.
    astray: (i64, Micros),
}

impl Clocks {
    /// Clocks with these errors.
    pub(crate) fn new(drift_ppm: i64, wall_offset_ms: i64) -> Self {
        let (most_ahead_ms, astray) = (wall_offset_ms, (0, 0));
        Self { drift_ppm, wall_offset_ms, most_ahead_ms, frozen_at: None, astray }
    }

    /// The wall clock is set: it is ahead by so much from now on.
    pub(crate) fn set_wall(&mut self, ahead_ms: i64) {
        self.wall_offset_ms = ahead_ms;
        self.astray = (0, 0);
        self.most_ahead_ms = self.most_ahead_ms.max(ahead_ms);
    }

    /// The wall clock goes ahead by so much, and back by as much at that moment.
    pub(crate) fn lead_astray(&mut self, by_ms: i64, until: Micros) {
        self.astray = (by_ms, until);
        self.most_ahead_ms = self.most_ahead_ms.max(self.wall_offset_ms + by_ms);
    }

    /// What the machine reads at a moment.
    pub(crate) fn read(&self, at: Micros) -> Now {
        let shown = self.frozen_at.map_or(at, |frozen| frozen.min(at));
        let (by_ms, until) = self.astray;
        let ahead_ms = self.wall_offset_ms + if at < until { by_ms } else { 0 };
        let wall_ms = i128::from(EPOCH_MS + shown / 1_000) + i128::from(ahead_ms);
        Now { time: Time(self.local(at)), wall_ms: wall_ms as u64 }
    }

    /// What this wall clock can show at a moment, as others reckon it from what they ever heard of
    /// it, milliseconds: they go on from there by clocks that are too fast by `drift_ppm` at most.
    pub(crate) fn furthest_ms(&self, at: Micros, drift_ppm: u64) -> u64 {
        let ahead = (EPOCH_MS + at / 1_000).saturating_add_signed(self.most_ahead_ms);
        let drifted = scaled(at, drift_ppm, MILLION) / 1_000;
        // Each of two readings of a clock leaves out a part of a millisecond.
        ahead + drifted + 2
    }

    /// The first moment at which the monotonic clock shows `time` or more.
    pub(crate) fn moment(&self, time: Time) -> Micros {
        let mut at = scaled(time.0, MILLION, self.rate());
        while self.local(at) < time.0 {
            at += 1;
        }
        at
    }

    fn local(&self, at: Micros) -> u64 {
        scaled(at, self.rate(), MILLION)
    }

    /// What the monotonic clock counts while a million microseconds pass.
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
    }

    #[test]
    fn a_clock_that_is_led_astray_comes_back() {
        let mut clocks = Clocks::new(0, 3);
        clocks.lead_astray(1_000, 5_000);
        let shown = [0, 4_999, 5_000].map(|at| clocks.read(at).wall_ms - right_ms(at));
        assert_eq!(shown, [1_003, 1_003, 3]);
        assert!(clocks.furthest_ms(9_000, 0) > right_ms(9_000) + 1_003);
    }
}
