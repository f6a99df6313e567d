//! A node's own measurements, and its conclusions from all reports.
//!
//! A timer ticks about eight times a second, and four ticks make a *period*. The findings of each
//! period are debounced here, and only the *lasting* findings are shown or acted on:
//!
//! | finding | begins to count | stops counting |
//! |---|---|---|
//! | a slow node or link | at once, since the meters ignore outliers | after [`SLOWNESS_STAYS_MICROS`] |
//! | a dead link | after [`DEAD_LINK_MICROS`] | at once |
//!
//! `node/health_checks.rs` runs the ticks, and passes in the findings that `slowness.rs` and
//! `assessment.rs` draw from the nodes' reports.

use std::collections::BTreeMap;

use flotilla_raft::{SplitMix64, Time};
use flotilla_shard::NodeId;

use super::changes::Changes;
use super::handover::Handover;
use super::import::ImportWatch;
use super::meters::{DiskMeter, LoopMeter};
use super::vitals::Vitals;
use super::{Cause, Finding, FindingKey};

/// The mean time between ticks.
const TICK_MICROS: u64 = 125_000;
const TICKS_PER_PERIOD: u64 = 4;
/// A finding of slowness stays this long after it was last made, so that it does not flicker.
const SLOWNESS_STAYS_MICROS: u64 = 2_000_000;
/// A link counts as dead after this long, by when all nodes have noticed a node that is gone.
const DEAD_LINK_MICROS: u64 = 1_500_000;

/// The state of a node's own measurements, and what it has concluded from all reports.
#[derive(Debug)]
pub struct Monitor {
    /// The time of the next tick.
    pub tick_at: Time,
    /// The planned time from the last tick to the next.
    interval_micros: u64,
    ticks: u64,
    random: SplitMix64,
    /// The measurements of the event loop.
    pub event_loop: LoopMeter,
    /// The measurements of the disk.
    pub disk: DiskMeter,
    /// This node's last report.
    pub own_report: Vitals,
    /// The recent findings from the reports.
    seen: BTreeMap<FindingKey, Sighting>,
    /// The findings among them that count.
    pub lasting: Vec<Finding>,
    /// Decides when a slow node gives up its leaders.
    pub handover: Handover,
    /// The last assessments, whose changes go to the log.
    pub changes: Changes,
    /// The time for which the node could serve no key.
    pub without_service: Outage,
    /// The time for which the node has heard no majority.
    pub without_majority: Outage,
    /// Whether the node has served with links to all running peers, or has waited long enough.
    pub has_first_links: bool,
    /// The limit of clients, while the node has reached it.
    pub reached_clients_max: Option<usize>,
    /// The importer's progress, while the cluster follows a server and the node has the marker.
    pub import: Option<ImportWatch>,
}

impl Monitor {
    /// Creates a monitor without measurements.
    pub fn new(seed: u64, now: Time) -> Self {
        Self {
            tick_at: now + TICK_MICROS,
            interval_micros: TICK_MICROS,
            ticks: 0,
            // The node's other jitter uses the seed itself.
            random: SplitMix64::new(!seed),
            event_loop: LoopMeter::default(),
            disk: DiskMeter::default(),
            own_report: Vitals::default(),
            seen: BTreeMap::new(),
            lasting: Vec::new(),
            handover: Handover::default(),
            changes: Changes::default(),
            without_service: Outage::default(),
            without_majority: Outage::default(),
            has_first_links: false,
            reached_clients_max: None,
            import: None,
        }
    }

    /// Runs the timer if it is due: measures its delay, and plans the next tick. Returns `None` if
    /// the timer is not due.
    pub fn tick(&mut self, now: Time) -> Option<Tick> {
        if now < self.tick_at {
            return None;
        }
        self.event_loop.on_timer(now.since(self.tick_at));
        let planned_micros = self.interval_micros;
        // A fixed interval could fall into step with a CPU quota, and miss all its pauses.
        self.interval_micros = TICK_MICROS / 2 + self.random.below(TICK_MICROS);
        self.tick_at = now + self.interval_micros;
        self.ticks += 1;
        Some(Tick { planned_micros, ends_period: self.ticks.is_multiple_of(TICKS_PER_PERIOD) })
    }

    /// Records the findings of a period, and updates the lasting ones. The caller passes all
    /// findings of the period at once: a dead link that is left out has ended.
    pub fn note_findings(&mut self, findings: Vec<Finding>, now: Time) {
        for finding in findings {
            let key = finding.key();
            let first_at = self.seen.get(&key).map_or(now, |seen| seen.first_at);
            self.seen.insert(key, Sighting { finding, first_at, last_at: now });
        }
        self.seen.retain(|_, seen| !seen.has_ended(now));
        let lasting = self.seen.values().filter(|seen| seen.is_confirmed(now));
        self.lasting = lasting.map(|seen| seen.finding.clone()).collect();
    }

    /// The node among these whose turn it is at this tick; `None` if there are none.
    pub fn in_turn(&self, nodes: &[NodeId]) -> Option<NodeId> {
        let place = self.ticks.checked_rem(nodes.len() as u64)?;
        Some(nodes[place as usize])
    }

    /// The lasting findings about a node, or about a link of it whose other end is not to blame.
    pub fn findings_about(&self, node: NodeId) -> impl Iterator<Item = &Finding> {
        self.lasting
            .iter()
            .filter(move |finding| finding.concerns(node) && !finding.follows_from(&self.lasting))
    }
}

/// One run of the timer.
#[derive(Clone, Copy, Debug)]
pub struct Tick {
    /// The planned time since the last tick, which leaves out any stall of this node.
    pub planned_micros: u64,
    /// Whether this tick is the last one of a period.
    pub ends_period: bool,
}

/// Measures for how long a node has lacked something, such as a majority.
#[derive(Debug, Default)]
pub struct Outage {
    /// The length of the outage; 0 while there is none. `None` if the outage has lasted since the
    /// node's start.
    pub micros: Option<u64>,
}

impl Outage {
    /// Extends the outage by a tick, or ends it.
    pub fn on_tick(&mut self, tick: Tick, is_available: bool) {
        self.micros = match self.micros {
            _ if is_available => Some(0),
            None => None,
            // The outage may have begun just before this tick.
            Some(0) => Some(1),
            // A node that wakes from a stall has heard nobody, through no fault of the network.
            Some(micros) => Some(micros + tick.planned_micros),
        };
    }
}

/// A finding, with the first and the last time at which it was made.
#[derive(Debug)]
struct Sighting {
    finding: Finding,
    first_at: Time,
    last_at: Time,
}

impl Sighting {
    fn is_dead_link(&self) -> bool {
        self.finding.cause == Cause::CutOff
    }

    fn is_confirmed(&self, now: Time) -> bool {
        !self.is_dead_link() || now.since(self.first_at) >= DEAD_LINK_MICROS
    }

    fn has_ended(&self, now: Time) -> bool {
        let stays_micros = if self.is_dead_link() { 0 } else { SLOWNESS_STAYS_MICROS };
        now.since(self.last_at) > stays_micros
    }
}
