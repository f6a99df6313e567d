//! Group commit across leaders.
//!
//! A node that leads some shards and follows others pays for syncs and packets in both roles. So
//! under load it proposes when it must write the entry of a node with a lower id anyway. The lowest
//! node waits for no other, and sets the pace.

use flotilla_raft::Time;

/// A node waits for the next entry until this long after the last one, microseconds.
const WAIT_MICROS: u64 = 3_000;
/// A node waits only with this many commands in its last and its next proposal together.
const COMMANDS_MIN: usize = 4;
/// A wait that times out costs the credit of this many successful waits.
const TIMEOUT_COST: u8 = 8;
/// A node without credit stops waiting for this long, microseconds.
const PAUSE_MICROS: u64 = 200_000;

/// Decides whether a node's proposals wait for the entries of lower nodes.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// The next such entry is expected before this time.
    until: Time,
    paused_until: Time,
    credit: u8,
    is_waiting: bool,
    /// The number of commands in the last proposal.
    last_commands: usize,
}

impl Pace {
    /// Records that the node is about to write an entry of a lower node.
    pub(super) fn on_entry(&mut self, now: Time) {
        if now >= self.paused_until {
            self.until = now + WAIT_MICROS;
        }
    }

    /// The end of the wait, if `staged` commands should wait for the next entry.
    pub(super) fn holds_until(&self, staged: usize, now: Time) -> Option<Time> {
        (now < self.until && staged + self.last_commands >= COMMANDS_MIN).then_some(self.until)
    }

    /// Records that `staged` commands were not proposed.
    pub(super) fn on_delay(&mut self, staged: usize, now: Time) {
        self.is_waiting = self.holds_until(staged, now).is_some();
    }

    /// Records a proposal, which ends the wait.
    pub(super) fn on_proposal(&mut self, commands: usize, now: Time) {
        self.last_commands = commands;
        if !std::mem::take(&mut self.is_waiting) {
            return;
        }
        if now < self.until {
            self.credit = self.credit.saturating_add(1);
        } else if let Some(left) = self.credit.checked_sub(TIMEOUT_COST) {
            self.credit = left;
        } else {
            self.paused_until = now + PAUSE_MICROS;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stages commands just after an entry, and proposes them `micros` later. Returns whether they
    /// were held.
    fn waits(pace: &mut Pace, now: &mut Time, commands: usize, micros: u64) -> bool {
        pace.on_entry(*now);
        let is_held = pace.holds_until(commands, *now).is_some();
        pace.on_delay(commands, *now);
        *now = *now + micros;
        pace.on_proposal(commands, *now);
        is_held
    }

    #[test]
    fn single_commands_do_not_wait() {
        let (pace, now) = (&mut Pace::default(), &mut Time(0));
        assert_eq!(pace.holds_until(50, *now), None, "no lower node is busy");
        assert_eq!([1, 1, 3].map(|commands| waits(pace, now, commands, 1)), [false, false, true]);
    }

    #[test]
    fn timeouts_beyond_the_credit_pause_the_waiting() {
        let (pace, now) = (&mut Pace::default(), &mut Time(0));
        assert!((0..TIMEOUT_COST).all(|_| waits(pace, now, 9, 1)));
        let times = [WAIT_MICROS, WAIT_MICROS, PAUSE_MICROS, 1];
        assert_eq!(times.map(|micros| waits(pace, now, 9, micros)), [true, true, false, true]);
    }
}
