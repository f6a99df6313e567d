//! Counts the replies of servers under load.
//!
//! `generator.rs` makes one tally for each run, and `row.rs` turns it into results. An operation is
//! *due* when it should be sent. In an open loop that may be long before a connection has room, and
//! latency counts from then, so a stalled server can't hide its queue.

use std::time::{Duration, Instant};

use super::distribution::Distribution;
use super::requests::Kind;

/// The counters and latencies of one run.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    /// Operations that completed without an error.
    pub(crate) answered: u64,
    /// Reads that found no value.
    pub(crate) nulls: u64,
    /// Reads of a cache that found a value.
    pub(crate) hits: u64,
    /// Operations that ended with an error.
    pub(crate) errors: u64,
    /// Operations without a reply: their connection broke, or the run ended without them.
    pub(crate) unanswered: u64,
    /// Connections that broke, including before this run. They get no more requests.
    pub(crate) broken: u64,
    /// The message of the first error or broken connection.
    pub(crate) first_trouble: Option<String>,
    /// The duration of the run.
    pub(crate) elapsed: Duration,
    /// The longest time without a completed operation.
    pub(crate) longest_gap: Duration,
    /// Latencies from due time to completion, by kind, of the operations due after the start.
    latencies: [Distribution; Kind::ALL.len()],
    /// Latencies from the sending of the first request; `None` if that is always the due time.
    pub(crate) service: Option<Distribution>,
    start: Instant,
    last_answer: Instant,
}

impl Tally {
    /// Creates an empty tally. In an open loop, operations can be sent later than they are due.
    pub(crate) fn new(start: Instant, is_open: bool) -> Self {
        Self {
            answered: 0,
            nulls: 0,
            hits: 0,
            errors: 0,
            unanswered: 0,
            broken: 0,
            first_trouble: None,
            elapsed: Duration::ZERO,
            longest_gap: Duration::ZERO,
            latencies: Default::default(),
            service: is_open.then(Distribution::default),
            start,
            last_answer: start,
        }
    }

    /// The start of the run.
    pub(crate) fn start(&self) -> Instant {
        self.start
    }

    /// Operations that ended in success or an error.
    pub(crate) fn ended(&self) -> u64 {
        self.answered + self.errors
    }

    /// Counts an operation that has completed at `now`. `sent` is the time of its first request.
    pub(crate) fn count_answer(&mut self, kind: Kind, due: Instant, sent: Instant, now: Instant) {
        self.answered += 1;
        self.longest_gap = self.longest_gap.max(now.saturating_duration_since(self.last_answer));
        self.last_answer = now;
        // An operation that was due before the start includes the delay between runs: skip it.
        if due >= self.start {
            self.latencies[kind as usize].record(now.saturating_duration_since(due), 1);
            if let Some(service) = &mut self.service {
                service.record(now.saturating_duration_since(sent), 1);
            }
        }
    }

    /// Counts an operation that got no reply. Records its wait so far as a latency, so that a
    /// stalling server does not look faster.
    pub(crate) fn count_unanswered(&mut self, kind: Kind, due: Instant, now: Instant) {
        self.unanswered += 1;
        if due >= self.start {
            self.latencies[kind as usize].record(now.saturating_duration_since(due), 1);
        }
    }

    /// Records the message of an error, unless there was an earlier one.
    pub(crate) fn tell_trouble(&mut self, trouble: impl FnOnce() -> String) {
        self.first_trouble.get_or_insert_with(trouble);
    }

    /// Ends the run.
    pub(crate) fn finish(&mut self) {
        let now = Instant::now();
        self.elapsed = now.saturating_duration_since(self.start);
        self.longest_gap = self.longest_gap.max(now.saturating_duration_since(self.last_answer));
    }

    /// The latencies of one kind of operation.
    pub(crate) fn latencies_of(&self, kind: Kind) -> &Distribution {
        &self.latencies[kind as usize]
    }

    /// The latencies of all operations.
    pub(crate) fn latencies(&self) -> Distribution {
        let mut all = Distribution::default();
        for one in &self.latencies {
            all.add(one);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_never_answered_has_waited() {
        let start = Instant::now();
        let mut tally = Tally::new(start, true);
        let at = |millis| start + Duration::from_millis(millis);
        tally.count_answer(Kind::Read, at(1), at(3), at(4));
        tally.count_unanswered(Kind::Write, at(2), at(102));
        assert_eq!((tally.answered, tally.unanswered, tally.ended()), (1, 1, 1));
        let all = tally.latencies();
        assert_eq!((all.count(), all.max()), (2, Duration::from_millis(100)));
        let service = tally.service.expect("the loop is open");
        assert_eq!((service.count(), service.max()), (1, Duration::from_millis(1)));
        assert_eq!(tally.longest_gap, Duration::from_millis(4));
    }

    #[test]
    fn what_was_due_before_the_start_has_no_latency() {
        let due = Instant::now();
        let mut tally = Tally::new(due + Duration::from_millis(1), false);
        tally.count_answer(Kind::Read, due, due, due + Duration::from_millis(2));
        assert_eq!((tally.answered, tally.latencies().count()), (1, 0));
    }
}
