//! Finds the moments that a time of day names. Clocks that were set back show a time twice, and
//! clocks that were set forth skip some.

use crate::catalog::Catalog;
use crate::segment::{Segment, TICKS_MAX};
use crate::tick::{ChangeId, TickChanges};

/// A running cluster has a tick within this time, also if it is idle or fails over.
pub const TICK_PAUSE_MS_MAX: u64 = 20_000;

/// Collects the places at which the clocks passed a time.
#[derive(Debug)]
pub struct TimeSearch {
    time_ms: u64,
    /// The id and the time of the last tick that was read.
    last_id: u64,
    last_ms: u64,
    /// For each moment with this time, the first id that it leaves out.
    pub found: Vec<ChangeId>,
    /// The last moment before the ticks leapt over this time.
    pub before_leap: Option<ChangeId>,
}

impl TimeSearch {
    /// Begins the search for a time.
    pub fn new(time_ms: u64) -> Self {
        Self { time_ms, last_id: 0, last_ms: 0, found: Vec::new(), before_leap: None }
    }

    /// The segments that may have the time, each with the time at its start.
    pub fn candidates(&self, catalog: &Catalog) -> Vec<(Segment, u64)> {
        let mut candidates = Vec::new();
        let mut previous = Segment::start_of(0);
        for &segment in catalog.segments.keys() {
            if segment.finish() <= previous.finish() {
                continue;
            }
            let has_gap = previous.finish() < segment.start();
            let start_ms = if has_gap { segment.after } else { previous.time_ms };
            let is_set_back = segment.time_ms < start_ms;
            let may_pass = start_ms < self.time_ms || has_gap;
            // The names of format 1 have no times. There, ids that merely count reveal a step.
            let counts = segment.end - segment.after <= TICKS_MAX && segment.time_ms == segment.end;
            if (may_pass || counts) && (self.time_ms <= segment.time_ms || is_set_back) {
                candidates.push((segment, start_ms));
            }
            previous = segment;
        }
        candidates
    }

    /// Begins the next candidate.
    pub fn enter(&mut self, segment: Segment, start_ms: u64) {
        if segment.after > self.last_id {
            self.last_ms = start_ms;
        }
    }

    /// Reads a candidate's next tick.
    pub fn read(&mut self, tick: &TickChanges<'_>) {
        let id = tick.head.id;
        let time_ms = tick.head.time_ms();
        if id <= self.last_id {
            return;
        }
        if time_ms == self.time_ms {
            // Ticks of the same millisecond are one moment.
            self.found.pop_if(|found| *found == ChangeId::after(self.last_id));
            self.found.push(ChangeId::after(id));
        } else if self.last_ms < self.time_ms && self.time_ms < time_ms {
            let before = ChangeId { tick: id, number: 0 };
            if time_ms - self.last_ms <= TICK_PAUSE_MS_MAX {
                self.found.push(before);
            } else {
                self.before_leap = Some(before);
            }
        }
        self.last_id = id;
        self.last_ms = time_ms;
    }
}
