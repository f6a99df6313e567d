//! Pure functions from the nodes' reports to slow nodes, slow links and better leaders.
//!
//! A busy node answers probes late, and hears of its syncs late. So the waits for event loops are
//! taken off round trips and syncs, and a link is only as slow as both its ends say. Times are
//! microseconds.

use flotilla_shard::NodeId;

use super::vitals::{LinkVitals, Reports, Vitals};
use super::{Cause, Finding, duration};

/// A measurement may include this many mean waits for an event loop.
const WAITS: u64 = 4;
/// A node whose events wait this long for a processor is starved.
const STARVED_PAUSE_MICROS: u64 = 8_000;
/// A sync is slow from this time on, whatever the other disks take.
const SLOW_SYNC_MICROS: u64 = 80_000;
/// A shorter sync is slow from this time on, if it takes `SLOWER_DISK` times as long as another's.
const NOTABLE_SYNC_MICROS: u64 = 15_000;
const SLOWER_DISK: u64 = 5;
/// A link is slow if it exceeds its baseline by this much, and by half.
const SLOW_LINK_EXCESS_MICROS: u64 = 5_000;
/// A healthy link's mean round trip may exceed its baseline by this much.
const JITTER_MICROS: u64 = 10_000;
/// A lost packet costs TCP's least retransmission timeout.
const RETRANSMISSION_MICROS: u64 = 200_000;
/// The round trip that stands for a dead link.
const DEAD_LINK_ROUND_TRIP_MICROS: u64 = 1_000_000;
/// A better leader saves a write this much, and one in `GAIN_PARTS` parts of its time.
const GAIN_MICROS_MIN: u64 = 2_500;
const GAIN_PARTS: u64 = 4;
/// The time under a rival with the leader's own sickness counts this many times.
const SICKER: u64 = 3;

/// A link by the reports of its ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    baseline: u64,
    round_trip: u64,
    pub(crate) loss_permille: u64,
}

impl Link {
    /// Returns `None` unless the nodes hear each other, as far as they have reported.
    pub(crate) fn between(reports: &Reports<'_>, one: NodeId, other: NodeId) -> Option<Self> {
        let near = reports.get(&one)?;
        let there = near.links.get(&other)?;
        let (far, back) = match reports.get(&other) {
            Some(far) => (far, far.links.get(&one)?),
            None => (near, there),
        };
        let waits = WAITS * (near.wait + far.wait);
        let usual = there.baseline.min(back.baseline);
        // Waits for event loops look like jitter, and would make a busy node seem distant.
        let baseline = there.min.min(back.min).clamp(usual.saturating_sub(waits), usual);
        if there.is_busy || back.is_busy {
            return Some(Self { baseline, round_trip: baseline, loss_permille: 0 });
        }
        let measured = |end: &LinkVitals| end.min.max(end.mean.saturating_sub(JITTER_MICROS));
        let round_trip = measured(there).min(measured(back)).saturating_sub(waits).max(baseline);
        Some(Self { baseline, round_trip, loss_permille: (there.loss + back.loss).min(1_000) })
    }

    /// The expected time of a round trip.
    fn delay(self) -> u64 {
        self.round_trip.max(self.baseline + self.loss_permille * RETRANSMISSION_MICROS / 1_000)
    }

    fn is_slow(self) -> bool {
        self.delay() - self.baseline >= SLOW_LINK_EXCESS_MICROS.max(self.baseline / 2)
    }

    fn evidence(self) -> String {
        let (now, usual) = (duration(self.round_trip), duration(self.baseline));
        match self.loss_permille / 10 {
            0 => format!("a round trip takes {now} instead of {usual}"),
            percent => format!("{percent} % of the round trips lose a packet"),
        }
    }
}

/// Finds the starved nodes, the slow disks and the slow links.
pub(crate) fn find(reports: &Reports<'_>) -> Vec<Finding> {
    let mut findings = slow_links(reports);
    let fastest = reports.values().map(|it| it.sync).filter(|sync| *sync > 0).min().unwrap_or(0);
    for (&node, vitals) in reports {
        if vitals.pause >= STARVED_PAUSE_MICROS {
            let evidence = format!("its events wait {} for a processor", duration(vitals.pause));
            findings.push(Finding::new(node, Cause::StarvedOfCpu, evidence));
        }
        if own_sync(vitals) >= (SLOWER_DISK * fastest).clamp(NOTABLE_SYNC_MICROS, SLOW_SYNC_MICROS)
        {
            let evidence = format!("a sync takes {}", duration(vitals.sync));
            findings.push(Finding::new(node, Cause::SlowDisk, evidence));
        }
    }
    findings
}

/// The time of a sync that the disk itself causes.
fn own_sync(vitals: &Vitals) -> u64 {
    vitals.sync.saturating_sub(WAITS * vitals.wait)
}

/// Blames a node if most of its links are slow, and otherwise names the single links.
fn slow_links(reports: &Reports<'_>) -> Vec<Finding> {
    let (mut findings, mut single) = (Vec::new(), Vec::new());
    for &node in reports.keys() {
        let links = reports.keys().filter_map(|it| Some((*it, Link::between(reports, node, *it)?)));
        let (slow, fast): (Vec<_>, Vec<_>) = links.partition(|(_, link)| link.is_slow());
        if slow.len() > fast.len().max(1) {
            findings.push(Finding::new(node, Cause::SlowLink, slow[0].1.evidence()));
        } else {
            let to_higher = slow.into_iter().filter(|(peer, _)| node < *peer);
            single.extend(to_higher.map(|(peer, link)| {
                Finding::of_link(node, peer, Cause::SlowLink, link.evidence())
            }));
        }
    }
    findings.append(&mut single);
    findings
}

/// Compares the voters of one shard as leaders.
pub(crate) struct Voters<'a> {
    pub(crate) nodes: &'a [NodeId],
    pub(crate) reports: &'a Reports<'a>,
    /// The slow nodes and links.
    pub(crate) findings: &'a [Finding],
}

impl Voters<'_> {
    /// Whether writes would be much faster under `rival` than under `leader`.
    pub(crate) fn is_better(&self, rival: NodeId, leader: NodeId) -> bool {
        let is_alike = self.causes(rival).any(|cause| self.causes(leader).any(|it| it == cause));
        let times = self.write_time(leader, rival).zip(self.write_time(rival, leader));
        let factor = if is_alike { SICKER } else { 1 };
        times
            .is_some_and(|(now, then)| now >= factor * then + GAIN_MICROS_MIN.max(now / GAIN_PARTS))
    }

    /// The causes that lie with a node itself.
    fn causes(&self, node: NodeId) -> impl Iterator<Item = Cause> {
        let own = self.findings.iter().filter(move |it| it.node == node.0 && it.peer.is_none());
        own.map(|it| it.cause)
    }

    /// The part of a write's time that depends on its leader: the way from the client's node, the
    /// leader's pauses, and the way to a majority. A third voter that is sick, or that neither of
    /// the two hears, says nothing about them. Returns `None` while a link is not measured.
    fn write_time(&self, leader: NodeId, rival: NodeId) -> Option<u64> {
        let vitals = self.reports.get(&leader)?;
        let link = |from, to| Link::between(self.reports, from, to);
        let counts = |it: &&NodeId| {
            let is_heard = link(leader, **it).or(link(rival, **it)).is_some();
            **it == rival || (**it != leader && is_heard && self.causes(**it).next().is_none())
        };
        let delay =
            |it: &NodeId| link(leader, *it).map_or(DEAD_LINK_ROUND_TRIP_MICROS, Link::delay);
        let mut delays: Vec<u64> = self.nodes.iter().filter(counts).map(delay).collect();
        delays.sort_unstable();
        delays.first().filter(|shortest| **shortest > 0)?;
        let to_majority = delays.iter().take(self.nodes.len() / 2).next_back()?;
        let from_clients = delays.iter().sum::<u64>() / delays.len() as u64;
        // The followers can commit without the leader's disk, but only if all of them are quick.
        let has_slow_disk = self.causes(leader).any(|cause| cause == Cause::SlowDisk);
        let disk = if has_slow_disk { own_sync(vitals) / 4 } else { 0 };
        Some(from_clients + vitals.pause + to_majority + vitals.hung_sync.unwrap_or(disk))
    }
}
