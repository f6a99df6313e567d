//! The longest turns of the event loop, for the status. A long turn delays all clients and peers.
//!
//! The driver measures each turn. Keeping two minutes lets a monitor that asks once a minute see
//! every long turn.

use flotilla_raft::Time;

/// The length of a window, microseconds. A window's longest turn is also reported in the next one.
const MINUTE_MICROS: u64 = 60_000_000;

/// The longest turns.
#[derive(Debug, Default)]
pub(crate) struct TurnTimes {
    longest: u64,
    /// The longest turns of the current and the previous minute.
    recent: [u64; 2],
    /// The number of the current minute.
    minute: u64,
}

impl TurnTimes {
    /// Records the duration of a finished turn.
    pub(crate) fn note(&mut self, now: Time, micros: u64) {
        let minute = now.0 / MINUTE_MICROS;
        self.recent = self.recent_at(minute);
        self.minute = minute;
        self.recent[0] = self.recent[0].max(micros);
        self.longest = self.longest.max(micros);
    }

    /// Returns the longest turn since the boot, microseconds.
    pub(crate) fn longest(&self) -> u64 {
        self.longest
    }

    /// Returns the longest turn of this minute and the one before, microseconds.
    pub(crate) fn longest_lately(&self, now: Time) -> u64 {
        let [present, former] = self.recent_at(now.0 / MINUTE_MICROS);
        present.max(former)
    }

    /// The longest turns of this minute and the one before. Minutes without a turn have 0.
    fn recent_at(&self, minute: u64) -> [u64; 2] {
        match minute.saturating_sub(self.minute) {
            0 => self.recent,
            1 => [0, self.recent[0]],
            _ => [0, 0],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_turn_is_told_for_a_minute_or_two_and_known_for_ever() {
        let mut times = TurnTimes::default();
        let at = |seconds: u64| Time(seconds * 1_000_000);
        times.note(at(10), 70);
        times.note(at(59), 900);
        times.note(at(61), 80);
        assert_eq!(times.longest_lately(at(119)), 900);
        assert_eq!(times.longest_lately(at(121)), 80);
        times.note(at(200), 5);
        assert_eq!((times.longest_lately(at(200)), times.longest()), (5, 900));
        assert_eq!(times.longest_lately(at(1_000)), 0);
    }
}
