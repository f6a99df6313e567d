//! Decides whether a lane is busy enough for IO threads. `delegation.rs` counts each turn of the
//! loop here, and delegates sockets while the lane is busy.
//!
//! A thread adds two wake-ups to a round trip, which pays only if many clients share them. So the
//! measure is the number of clients that a turn answers: that number grows when requests queue up,
//! whether the lane has a core of its own or shares one. Slow disks also cause large batches, so
//! the lane must have used some CPU time as well.
//!
//! The verdict affects only speed: a client gets the same replies from either thread.

use std::time::{Duration, Instant};

/// The load is judged at this interval.
const INTERVAL: Duration = Duration::from_millis(50);
/// A lane stays busy for this long after the last busy interval, so that a stall moves no sockets.
const HOLD: Duration = Duration::from_millis(500);
/// A turn that answers this many clients is crowded.
const CROWD: usize = 8;
/// The lower threshold while the lane is busy: the threads make its turns shorter, and so smaller.
const CROWD_WHILE_BUSY: usize = 4;
/// In a busy interval, crowded turns make at least one in this many writes.
const WRITES_PER_CROWDED_WRITE: usize = 4;
/// A lane that becomes busy has computed for at least one in this many parts of an interval.
const TIME_PER_CPU_TIME: u32 = 10;

/// The recent writes of a lane to its clients.
#[derive(Debug)]
pub(super) struct Load {
    /// The start of the interval.
    began: Instant,
    /// The lane's total CPU time at that start.
    cpu_time: Duration,
    /// The writes to clients in this interval.
    writes: usize,
    /// Those of the writes that crowded turns have made.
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
        // The threads take over much of a busy lane's work, so its CPU time then says little.
        if is_crowded && (has_worked || self.is_busy()) {
            self.busy_until = now + HOLD;
        }
        *self = Self { cpu_time, busy_until: self.busy_until, ..Self::new(now) };
    }

    /// Whether the lane was busy at the last judgement. Reads no clock.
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
