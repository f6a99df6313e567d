//! A node's own measurements, and its conclusions from all reports.

use std::collections::BTreeMap;

use flotilla_raft::{SplitMix64, Time};

use super::changes::Changes;
use super::handover::Handover;
use super::meters::{DiskMeter, LoopMeter};
use super::vitals::Vitals;
use super::{Cause, Finding, FindingKey};

/// The mean time between ticks, microseconds. The time is random, so that no rhythm of a CPU quota
/// hides from the ticks.
pub(crate) const TICK_MICROS: u64 = 125_000;
/// A finding of slowness stays this long after it was last made, so that it does not flicker.
const SLOWNESS_STAYS_MICROS: u64 = 2_000_000;
/// A link counts as dead after this long, by when all nodes have noticed a node that is gone.
const DEAD_LINK_MICROS: u64 = 1_500_000;

/// The state of a node's own measurements, and what it has concluded from all reports.
#[derive(Debug)]
pub(crate) struct Monitor {
    pub(crate) tick_at: Time,
    /// The planned time from the last tick to the next.
    pub(crate) pause_micros: u64,
    pub(crate) ticks: u64,
    pub(crate) random: SplitMix64,
    pub(crate) event_loop: LoopMeter,
    pub(crate) disk: DiskMeter,
    /// This node's last report.
    pub(crate) own: Vitals,
    /// The recent findings from the reports, with the first and the last time of each.
    seen: BTreeMap<FindingKey, (Time, Time, Finding)>,
    /// The findings among them that count.
    pub(crate) lasting: Vec<Finding>,
    pub(crate) handover: Handover,
    pub(crate) changes: Changes,
    /// The time for which the node has run without serving a key, and without hearing a majority,
    /// microseconds; `None` until it has done so once.
    pub(crate) unserved_micros: Option<u64>,
    pub(crate) without_majority_micros: Option<u64>,
    /// The limit of clients, while the node has reached it.
    pub(crate) reached_clients_max: Option<usize>,
}

impl Monitor {
    pub(crate) fn new(seed: u64, now: Time) -> Self {
        Self {
            tick_at: now + TICK_MICROS,
            pause_micros: TICK_MICROS,
            ticks: 0,
            random: SplitMix64::new(!seed),
            event_loop: LoopMeter::default(),
            disk: DiskMeter::default(),
            own: Vitals::default(),
            seen: BTreeMap::new(),
            lasting: Vec::new(),
            handover: Handover::default(),
            changes: Changes::default(),
            unserved_micros: None,
            without_majority_micros: None,
            reached_clients_max: None,
        }
    }

    /// Takes the findings of a period. Slowness counts at once and stays; a dead link must last.
    pub(crate) fn note_findings(&mut self, findings: Vec<Finding>, now: Time) {
        for finding in findings {
            let first = self.seen.get(&finding.key()).map_or(now, |(first, ..)| *first);
            self.seen.insert(finding.key(), (first, now, finding));
        }
        self.seen.retain(|_, (_, last, it)| {
            now.since(*last) <= if it.cause == Cause::CutOff { 0 } else { SLOWNESS_STAYS_MICROS }
        });
        let lasting = self.seen.values().filter(|(first, _, it)| {
            it.cause != Cause::CutOff || now.since(*first) >= DEAD_LINK_MICROS
        });
        self.lasting = lasting.map(|(.., finding)| finding.clone()).collect();
    }
}
