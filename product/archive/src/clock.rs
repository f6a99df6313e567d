//! Finds the ids in the stream of changes that a time of day names, for `flotilla restore --time`.
//!
//! A tick's id always rises, but its time follows the cluster's clocks. Clocks that were set back
//! show a time twice, and clocks that were set forward skip some. So a time names none, one or
//! several points in the stream.
//!
//! The caller (`product/tools/src/archive/choice.rs`) gets the [`TimeSearch::candidates`]. For each
//! of these segments, in order, the caller calls [`TimeSearch::enter`], and then
//! [`TimeSearch::read`] with each tick. The search collects all matches, and never chooses among
//! them.

use crate::catalog::Catalog;
use crate::segment::{Segment, TICKS_MAX};
use crate::tick::{ChangeId, TickChanges};

/// A running cluster has a tick within this time, also if it is idle or fails over.
pub const TICK_PAUSE_MS_MAX: u64 = 20_000;

/// Collects the points in the stream at which the clocks passed a time.
#[derive(Debug)]
pub struct TimeSearch {
    /// The wanted time, in milliseconds since 1970.
    time_ms: u64,
    /// The id and the time of the last tick that was read.
    last_id: u64,
    last_ms: u64,
    /// For each match, the first id that a restore leaves out.
    pub found: Vec<ChangeId>,
    /// The first id after the ticks leapt over the wanted time, by more than [`TICK_PAUSE_MS_MAX`].
    /// The cluster was down, or its clocks were set forward. A restore up to this id is no match.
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
            // An earlier segment has all ticks of this one.
            if segment.finish() <= previous.finish() {
                continue;
            }
            let has_gap = previous.finish() < segment.start();
            // A name has only the time of a segment's end. After a gap, the id must stand in for
            // the time of the start, so that time excludes no segment.
            let start_ms = if has_gap { segment.after } else { previous.time_ms };
            let is_set_back = segment.time_ms < start_ms;
            let may_pass = start_ms < self.time_ms || has_gap;
            // In an archive of format 1, a name has no time, so `time_ms` only repeats the last id.
            // While the clock is behind the ids, each id is the previous one plus 1. A segment that
            // spans no more ids than it can have ticks may be of such a period, and may then have
            // any earlier time.
            let ids_only_count =
                segment.end - segment.after <= TICKS_MAX && segment.time_ms == segment.end;
            if (may_pass || ids_only_count) && (self.time_ms <= segment.time_ms || is_set_back) {
                candidates.push((segment, start_ms));
            }
            previous = segment;
        }
        candidates
    }

    /// Begins the next candidate, with the start time from [`TimeSearch::candidates`].
    pub fn enter(&mut self, segment: Segment, start_ms: u64) {
        // If the segment joins the ticks that were read, their last time is more exact.
        if segment.after > self.last_id {
            self.last_ms = start_ms;
        }
    }

    /// Reads a candidate's next tick.
    pub fn read(&mut self, tick: &TickChanges<'_>) {
        let id = tick.head.id;
        let time_ms = tick.head.time_ms();
        // Overlapping segments repeat ticks.
        if id <= self.last_id {
            return;
        }
        if time_ms == self.time_ms {
            // Consecutive ticks of the same millisecond are one match, which includes them all.
            self.found.pop_if(|found| *found == ChangeId::after(self.last_id));
            self.found.push(ChangeId::after(id));
        } else if self.last_ms < self.time_ms && self.time_ms < time_ms {
            // The wanted time lies between two ticks, so the later tick is left out.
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
