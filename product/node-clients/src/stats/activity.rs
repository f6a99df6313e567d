//! Command and traffic counters and their rates, for `INFO stats`.
//!
//! A rate is the difference between the present totals and a sample from about a second ago.
//! Samples are taken at the end of turns, and need no timer. `command_counts.rs` counts the
//! commands, so the callers pass that total in.

use std::collections::VecDeque;

use flotilla_raft::Time;

/// The sampling interval, microseconds.
const SAMPLE_INTERVAL_MICROS: u64 = 100_000;
/// The number of samples kept; they cover at least a second.
const SAMPLES: usize = 12;
/// Rates are averaged over this many microseconds, if the samples reach back that far.
const RATE_WINDOW_MICROS: u64 = 1_000_000;

/// A snapshot of the counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Commands received.
    pub commands: u64,
    /// Bytes received from clients.
    pub input_bytes: u64,
    /// Bytes sent to clients.
    pub output_bytes: u64,
}

/// The client traffic since the node's start, or since `CONFIG RESETSTAT`.
#[derive(Debug, Default)]
pub struct Activity {
    /// Bytes received from clients.
    input_bytes: u64,
    /// Bytes sent to clients.
    output_bytes: u64,
    /// The totals at recent times, oldest first.
    samples: VecDeque<(Time, Traffic)>,
    sampled_at: Time,
}

impl Activity {
    /// Counts bytes received from a client.
    #[inline]
    pub(crate) fn add_input(&mut self, bytes: usize) {
        self.input_bytes += bytes as u64;
    }

    /// Counts bytes sent to a client.
    #[inline]
    pub(crate) fn add_output(&mut self, bytes: usize) {
        self.output_bytes += bytes as u64;
    }

    /// Takes a sample at the end of a turn, if one is due. `commands` is the total so far.
    #[inline]
    pub(crate) fn note_turn(&mut self, now: Time, commands: u64) {
        if now.since(self.sampled_at) >= SAMPLE_INTERVAL_MICROS {
            self.sample(now, commands);
        }
    }

    #[inline(never)]
    fn sample(&mut self, now: Time, commands: u64) {
        self.sampled_at = now;
        self.samples.push_back((now, self.traffic(commands)));
        if self.samples.len() > SAMPLES {
            self.samples.pop_front();
        }
    }

    /// The current totals, given the total of commands.
    pub fn traffic(&self, commands: u64) -> Traffic {
        Traffic { commands, input_bytes: self.input_bytes, output_bytes: self.output_bytes }
    }

    /// The recent rates per second.
    pub(crate) fn per_second(&self, now: Time, commands: u64) -> Traffic {
        let is_old = |(at, _): &&(Time, Traffic)| now.since(*at) >= RATE_WINDOW_MICROS;
        let since = self.samples.iter().rev().find(is_old).or_else(|| self.samples.front());
        let Some((at, before)) = since else { return Traffic::default() };
        let total = self.traffic(commands);
        // A sample from just now must not give a division by 0, or an absurd rate.
        let micros = now.since(*at).max(SAMPLE_INTERVAL_MICROS);
        let rate = |total: u64, before: u64| total.saturating_sub(before) * 1_000_000 / micros;
        Traffic {
            commands: rate(total.commands, before.commands),
            input_bytes: rate(total.input_bytes, before.input_bytes),
            output_bytes: rate(total.output_bytes, before.output_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_that_of_the_last_second() {
        let mut activity = Activity::default();
        assert_eq!(activity.per_second(Time(5), 0), Traffic::default());
        for tenth in 1..=50 {
            activity.input_bytes += 7;
            activity.note_turn(Time(tenth * 100_000), tenth * 3);
        }
        let rate = activity.per_second(Time(5_000_000), 150);
        assert_eq!(rate, Traffic { commands: 30, input_bytes: 70, output_bytes: 0 });
        let later = activity.per_second(Time(8_000_000), 150);
        assert_eq!(later, Traffic::default(), "no traffic in the last second");
    }
}
