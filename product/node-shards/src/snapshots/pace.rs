//! Limits the rates at which a node writes and sends snapshots.
//!
//! A rate is kept as the time at which more data is allowed: each chunk moves that time on by its
//! size. Unused time is not saved up, beyond a short burst.

use std::collections::VecDeque;

use flotilla_raft::{ReplicaId, Time};
use flotilla_shard::ShardId;

/// The burst that a late sender may send to catch up, in microseconds of its rate.
const BURST_MICROS: u64 = 10_000;

/// Divides the rate at which this node sends snapshots among their receivers.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The time at which the next chunk may be read.
    next_at: Time,
    /// The waiting transfers, in arrival order.
    waiting: VecDeque<(ShardId, ReplicaId)>,
}

impl Pace {
    /// Reserves bandwidth for a chunk and returns true, or queues the transfer and returns false.
    pub(super) fn take(
        &mut self,
        key: (ShardId, ReplicaId),
        bytes: u64,
        bytes_per_second: u64,
        now: Time,
    ) -> bool {
        if now < self.next_at {
            if !self.waiting.contains(&key) {
                self.waiting.push_back(key);
            }
            return false;
        }
        self.next_at = paced(self.next_at, bytes, bytes_per_second, now);
        true
    }

    /// Returns the first waiting transfer, once the rate allows it to continue.
    pub(super) fn next(&mut self, now: Time) -> Option<(ShardId, ReplicaId)> {
        if now < self.next_at { None } else { self.waiting.pop_front() }
    }

    /// The time at which a waiting transfer may continue.
    pub(super) fn deadline(&self) -> Time {
        if self.waiting.is_empty() { Time::NEVER } else { self.next_at }
    }
}

/// The time at which the rate allows more data after `bytes` were sent at `at` or `now`.
pub(super) fn paced(at: Time, bytes: u64, bytes_per_second: u64, now: Time) -> Time {
    let least = Time(now.0.saturating_sub(BURST_MICROS));
    at.max(least) + bytes.saturating_mul(1_000_000) / bytes_per_second.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TO: (ShardId, ReplicaId) = (ShardId(1), ReplicaId(2));
    const OTHER: (ShardId, ReplicaId) = (ShardId(1), ReplicaId(3));

    #[test]
    fn chunks_go_at_the_rate_and_in_turns() {
        let mut pace = Pace::default();
        let (bytes, rate) = (64 << 10, 64 << 20);
        let (mut now, mut taken) = (Time(5_000_000), [0_u64; 2]);
        let began = now;
        // Both have more to send whenever they may.
        let mut send_on = |pace: &mut Pace, key, now| {
            while pace.take(key, bytes, rate, now) {
                taken[usize::from(key == OTHER)] += 1;
            }
        };
        send_on(&mut pace, TO, now);
        send_on(&mut pace, OTHER, now);
        for _ in 0..1_000 {
            now = pace.deadline();
            while let Some(key) = pace.next(now) {
                send_on(&mut pace, key, now);
            }
        }
        let micros = now.since(began);
        let at_rate = (taken[0] + taken[1]) * bytes * 1_000_000 / rate;
        // Each of the thousand pauses is rounded to a microsecond.
        let least = at_rate - BURST_MICROS - at_rate / 500;
        assert!(micros >= least, "{micros} µs, {at_rate} at that rate");
        assert!(micros < at_rate * 11 / 10, "{micros} µs, {at_rate} at that rate");
        assert!(taken[0].abs_diff(taken[1]) < 30, "{taken:?}");
    }
}
