//! Decides whether a lane is busy enough for IO threads.
//!
//! A thread adds two wake-ups to a round trip, which pays only if many clients share them. So the
//! measure is the number of clients that a turn answers: that number grows when requests queue up,
//! whether the lane has a core of its own or shares one. Slow disks also cause large batches, so
//! the lane must have used some CPU time as well.

use std::time::{Duration, Instant};

/// The load is judged at this interval.
const INTERVAL: Duration = Duration::from_millis(50);
/// A lane stays busy for this long after the last busy interval, so that a stall moves no sockets.
const HOLD: Duration = Duration::from_millis(500);
/// A turn that answers this many clients is crowded.
const CROWD: usize = 8;
/// The same while the lane is busy: the threads make its turns shorter, and so smaller.
const CROWD_WHILE_BUSY: usize = 4;
/// In a busy interval, crowded turns make at least one in this many writes.
const WRITES_PER_CROWDED_WRITE: usize = 4;
/// A lane that becomes busy has computed for at least one in this many parts of an interval.
const TIME_PER_CPU_TIME: u32 = 10;

/// The recent writes of a lane to its clients.
#[derive(Debug)]
pub(super) struct Load {
    /// The start of the interval, and the lane's CPU time then.
    began: Instant,
    cpu_time: Duration,
    writes: usize,
    crowded_writes: usize,
    busy_until: Instant,
}

impl Load {
    pub(super) fn new(now: Instant) -> Self {
        Self { began: now, cpu_time: Duration::ZERO, writes: 0, crowded_writes: 0, busy_until: now }
    }

    /// Counts a turn that writes to this many clients.
    pub(super) fn count_turn(&mut self, clients: usize) {
        self.writes += clients;
        let crowd = if self.is_busy() { CROWD_WHILE_BUSY } else { CROWD };
        if clients >= crowd {
            self.crowded_writes += clients;
        }
    }

    /// Judges the interval if it is over. `cpu_time` is the total of the lane's thread.
    pub(super) fn judge(&mut self, now: Instant, cpu_time: Duration) {
        let elapsed = now.saturating_duration_since(self.began);
        if elapsed < INTERVAL {
            return;
        }
        let is_crowded = self.crowded_writes * WRITES_PER_CROWDED_WRITE > self.writes;
        let has_worked = cpu_time.saturating_sub(self.cpu_time) * TIME_PER_CPU_TIME >= elapsed;
        if is_crowded && (has_worked || self.is_busy()) {
            self.busy_until = now + HOLD;
        }
        *self = Self { cpu_time, busy_until: self.busy_until, ..Self::new(now) };
    }

    pub(super) fn is_busy(&self) -> bool {
        self.began < self.busy_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a second of turns with this many clients each, and this share of a core.
    fn is_busy_after(load: &mut Load, clients: usize, cpu_percent: u32) -> bool {
        for _ in 0..20 {
            load.count_turn(clients);
            load.judge(load.began + INTERVAL, load.cpu_time + INTERVAL * cpu_percent / 100);
        }
        load.is_busy()
    }

    #[test]
    fn lane_is_busy_only_with_many_clients_in_a_turn() {
        let load = &mut Load::new(Instant::now());
        assert!(!is_busy_after(load, 1, 100), "one client gains no hop");
        assert!(!is_busy_after(load, 5, 100));
        assert!(!is_busy_after(load, 50, 2), "the clients wait for a slow disk");
        assert!(is_busy_after(load, 50, 20), "the lane shares its core");
        assert!(is_busy_after(load, 5, 5), "the threads have relieved the lane");
        assert!(!is_busy_after(load, 1, 100));
    }
}
