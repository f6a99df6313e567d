//! Pure functions from the nodes' reports to slow nodes, slow links and better leaders.
//!
//! The functions prefer a missed alarm to a false one:
//!
//! - Load is no sickness. A busy node answers probes late, and hears of its syncs late. So the
//!   waits for event loops are subtracted from round trips and syncs.
//! - Distance is no sickness. A link is compared with its own *baseline*, its normal round trip.
//! - A round trip is only as slow as both ends of the link say.
//! - A leader is replaced only for a large gain, so that noise moves no leadership.
//!
//! A node's *wait* is the mean time for which an event waits for the event loop. Its *pause* is the
//! part of that wait which the node's own work does not explain.

use flotilla_shard::NodeId;

use super::vitals::{LinkVitals, Reports, Vitals};
use super::{Cause, Finding, duration};

/// A round trip or a sync may include this many mean waits of each event loop involved.
const WAITS_PER_SAMPLE: u64 = 4;
/// A node whose events wait this long for a processor is starved.
const STARVED_PAUSE_MICROS: u64 = 8_000;
/// A sync is slow from this time on, whatever the other disks take.
const SLOW_SYNC_MICROS: u64 = 80_000;
/// A shorter sync is slow from this time on, if another disk is [`SLOW_DISK_FACTOR`] times as fast.
const NOTABLE_SYNC_MICROS: u64 = 15_000;
const SLOW_DISK_FACTOR: u64 = 5;
/// A slow link exceeds its baseline by both of these. The time prevents alarms on short links, and
/// the percentage on long ones.
const SLOW_LINK_EXCESS_PERCENT: u64 = 50;
const SLOW_LINK_EXCESS_MICROS: u64 = 5_000;
/// A healthy link's mean round trip may exceed its baseline by this much.
const JITTER_MICROS: u64 = 10_000;
/// A lost packet costs TCP's least retransmission timeout.
const RETRANSMISSION_MICROS: u64 = 200_000;
/// A short link is slow if this share of its round trips loses a packet.
pub(super) const ALARMING_LOSS_PERMILLE: u64 =
    SLOW_LINK_EXCESS_MICROS * 1_000 / RETRANSMISSION_MICROS;
/// The round trip that stands for a dead link.
const DEAD_LINK_ROUND_TRIP_MICROS: u64 = 1_000_000;
/// A transfer interrupts writes, so a better leader must lower their latency by both of these.
const GAIN_MICROS_MIN: u64 = 2_500;
const GAIN_PERCENT_MIN: u64 = 25;
/// The latency under a rival with the leader's own sickness counts this many times. The cause is
/// probably shared, and would slow the rival as much once it leads.
const SAME_SICKNESS_FACTOR: u64 = 3;
/// This much of a leader's slow sync counts as latency. The followers can commit without the
/// leader's disk, but only if all of them are quick.
const LEADER_SYNC_PERCENT: u64 = 25;

/// A link, as the reports of its two ends describe it. Always `baseline_micros <=
/// round_trip_micros`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    baseline_micros: u64,
    round_trip_micros: u64,
    pub(super) loss_permille: u64,
}

impl Link {
    /// Returns `None` unless the nodes hear each other, as far as they have reported.
    pub(super) fn between(reports: &Reports<'_>, one: NodeId, other: NodeId) -> Option<Self> {
        let near = reports.get(&one)?;
        let there = near.link(other)?;
        let (far, back) = match reports.get(&other) {
            Some(far) => (far, far.link(one)?),
            // Without a report from the far end, the near end stands for both.
            None => (near, there),
        };
        let waits_micros = WAITS_PER_SAMPLE * (near.wait_micros + far.wait_micros);

        // Waits for event loops look like jitter, and would make a busy node seem distant. So a
        // recent quick round trip lowers the baseline, as far as those waits explain.
        let usual_micros = there.baseline_micros.min(back.baseline_micros);
        let quickest_micros = there.min_micros.min(back.min_micros);
        let baseline_micros =
            quickest_micros.clamp(usual_micros.saturating_sub(waits_micros), usual_micros);
        // Heavy traffic, such as a snapshot, explains both delay and loss.
        if there.is_busy || back.is_busy {
            return Some(Self {
                baseline_micros,
                round_trip_micros: baseline_micros,
                loss_permille: 0,
            });
        }

        // A delay of all probes counts in full; a higher mean counts only beyond normal jitter.
        let measured =
            |end: LinkVitals| end.min_micros.max(end.mean_micros.saturating_sub(JITTER_MICROS));
        let agreed_micros = measured(there).min(measured(back));
        let round_trip_micros = agreed_micros.saturating_sub(waits_micros).max(baseline_micros);
        // Each end counts the packets that it sends, and a round trip needs both directions.
        let loss_permille = (there.loss_permille + back.loss_permille).min(1_000);
        Some(Self { baseline_micros, round_trip_micros, loss_permille })
    }

    /// The expected time of a round trip.
    fn latency_micros(self) -> u64 {
        // The few probes may all have escaped the loss, so its cost is computed.
        let loss_micros = self.loss_permille * RETRANSMISSION_MICROS / 1_000;
        self.round_trip_micros.max(self.baseline_micros + loss_micros)
    }

    fn is_slow(self) -> bool {
        let excess_micros = self.latency_micros() - self.baseline_micros;
        excess_micros >= SLOW_LINK_EXCESS_MICROS
            && excess_micros >= percent_of(self.baseline_micros, SLOW_LINK_EXCESS_PERCENT)
    }

    fn evidence(self) -> String {
        let now = duration(self.round_trip_micros);
        let usual = duration(self.baseline_micros);
        match self.loss_permille / 10 {
            0 => format!("a round trip takes {now} instead of {usual}"),
            percent => format!("{percent} % of the round trips lose a packet"),
        }
    }
}

/// Finds the starved nodes, the slow disks and the slow links.
pub fn find(reports: &Reports<'_>) -> Vec<Finding> {
    let mut findings = slow_links(reports);
    // A disk that is not measured yet reports 0.
    let syncs = reports.values().map(|vitals| vitals.sync_micros).filter(|micros| *micros > 0);
    let fastest_micros = syncs.min().unwrap_or(0);
    // A disk is slow compared with the fastest one, within the two fixed limits.
    let slow_micros =
        (SLOW_DISK_FACTOR * fastest_micros).clamp(NOTABLE_SYNC_MICROS, SLOW_SYNC_MICROS);
    for (&node, vitals) in reports {
        if vitals.pause_micros >= STARVED_PAUSE_MICROS {
            let evidence =
                format!("its events wait {} for a processor", duration(vitals.pause_micros));
            findings.push(Finding::new(node, Cause::StarvedOfCpu, evidence));
        }
        if disk_micros(vitals) >= slow_micros {
            let evidence = format!("a sync takes {}", duration(vitals.sync_micros));
            findings.push(Finding::new(node, Cause::SlowDisk, evidence));
        }
    }
    findings
}

/// The time of a sync that the disk itself causes.
fn disk_micros(vitals: &Vitals) -> u64 {
    vitals.sync_micros.saturating_sub(WAITS_PER_SAMPLE * vitals.wait_micros)
}

/// Blames a node if most of its links are slow, and otherwise names the single links.
fn slow_links(reports: &Reports<'_>) -> Vec<Finding> {
    let mut of_nodes = Vec::new();
    let mut of_links = Vec::new();
    for (&node, vitals) in reports {
        // Only neighbours both report their link.
        let is_mutual =
            |peer: &NodeId| reports.get(peer).is_some_and(|far| far.links.contains_key(&node));
        let neighbours = vitals.links.keys().copied().filter(is_mutual);
        let links = neighbours.filter_map(|peer| Some((peer, Link::between(reports, node, peer)?)));
        let (slow, fast): (Vec<_>, Vec<_>) = links.partition(|(_, link)| link.is_slow());
        // One slow link does not show which of its ends is at fault.
        if slow.len() > 1 && slow.len() > fast.len() {
            let (_, example) = slow[0];
            of_nodes.push(Finding::new(node, Cause::SlowLink, example.evidence()));
            continue;
        }
        for (peer, link) in slow {
            // Each link is named once, at its lower end. If the higher end is blamed, the
            // assessment of health hides this finding.
            if node < peer {
                of_links.push(Finding::of_link(node, peer, Cause::SlowLink, link.evidence()));
            }
        }
    }
    of_nodes.append(&mut of_links);
    of_nodes
}

/// Compares the voters of one shard as leaders.
pub struct Voters<'a> {
    /// The nodes that vote in the shard.
    pub nodes: &'a [NodeId],
    /// The nodes' latest reports.
    pub reports: &'a Reports<'a>,
    /// The slow nodes and links.
    pub findings: &'a [Finding],
}

impl Voters<'_> {
    /// Whether writes would be much faster under `rival` than under `leader`. Both must be among
    /// `nodes`.
    pub fn is_better(&self, rival: NodeId, leader: NodeId) -> bool {
        // Without measurements of both nodes, the leader stays.
        let Some(leader_micros) = self.write_latency_micros(leader, rival) else { return false };
        let Some(mut rival_micros) = self.write_latency_micros(rival, leader) else { return false };
        if self.causes(rival).any(|cause| self.has_cause(leader, cause)) {
            rival_micros *= SAME_SICKNESS_FACTOR;
        }
        let needed_gain_micros = GAIN_MICROS_MIN.max(percent_of(leader_micros, GAIN_PERCENT_MIN));
        leader_micros >= rival_micros + needed_gain_micros
    }

    /// The part of a write's latency that depends on its leader, for a comparison with `rival`:
    ///
    /// ```text
    /// mean round trip from a client's node + pause + round trip to a majority + disk
    /// ```
    ///
    /// Returns `None` without the leader's report, and while one of its links is not measured.
    fn write_latency_micros(&self, leader: NodeId, rival: NodeId) -> Option<u64> {
        let vitals = self.reports.get(&leader)?;
        let mut round_trips = Vec::new();
        for &node in self.nodes {
            if node == rival || self.is_neutral(node, leader, rival) {
                let link = Link::between(self.reports, leader, node);
                round_trips.push(link.map_or(DEAD_LINK_ROUND_TRIP_MICROS, Link::latency_micros));
            }
        }
        // A link that is not measured yet would look like the fastest.
        if round_trips.contains(&0) {
            return None;
        }
        round_trips.sort_unstable();
        // The leader and its nearest followers are a majority; the farthest of them decides.
        // If too few voters are neutral, the farthest of the compared ones stands in.
        let followers_needed = self.nodes.len() / 2;
        let majority_micros = round_trips.iter().take(followers_needed).next_back()?;
        let client_micros = round_trips.iter().sum::<u64>() / round_trips.len() as u64;
        let sync_micros = match vitals.hung_sync_micros {
            Some(age_micros) => age_micros,
            None if self.has_cause(leader, Cause::SlowDisk) => {
                percent_of(disk_micros(vitals), LEADER_SYNC_PERCENT)
            }
            None => 0,
        };
        Some(client_micros + vitals.pause_micros + majority_micros + sync_micros)
    }

    /// Whether the links to a third voter help to compare `leader` with `rival`.
    fn is_neutral(&self, node: NodeId, leader: NodeId, rival: NodeId) -> bool {
        if node == leader {
            return false;
        }
        // A sick voter is slow under any leader, which would hide the difference between the two.
        if self.causes(node).next().is_some() {
            return false;
        }
        // The same holds for a voter that neither of them hears.
        [leader, rival].into_iter().any(|end| Link::between(self.reports, end, node).is_some())
    }

    /// The causes that lie with a node itself, and not with one of its links.
    fn causes(&self, node: NodeId) -> impl Iterator<Item = Cause> {
        self.findings
            .iter()
            .filter(move |finding| finding.node == node.0 && finding.peer.is_none())
            .map(|finding| finding.cause)
    }

    fn has_cause(&self, node: NodeId, cause: Cause) -> bool {
        self.causes(node).any(|found| found == cause)
    }
}

fn percent_of(micros: u64, percent: u64) -> u64 {
    micros.saturating_mul(percent) / 100
}
