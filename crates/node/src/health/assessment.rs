//! The pure function from a node's observations to the cluster's health.

use std::collections::BTreeMap;

use flotilla_shard::{Membership, NodeId, ShardId};

use super::slowness::Link;
use super::tolerance::{Tolerance, Voter};
use super::vitals::{LeadVitals, Reports, Unfit, Vitals};
use super::{
    Cause, Finding, Health, HealthState, NodeHealth, ShardHealth, duration, joined, shard_names,
};

/// All that one node knows about the cluster's health.
pub(crate) struct Observations<'a> {
    pub(crate) me: NodeId,
    pub(crate) members: &'a Membership,
    /// The reports of this node and of the peers that it hears.
    pub(crate) reports: Reports<'a>,
    /// The peers that this node does not hear.
    pub(crate) silent: BTreeMap<NodeId, Silence>,
    /// The leaders that this node hears.
    pub(crate) leaders: BTreeMap<ShardId, NodeId>,
    /// The slow nodes and the slow or dead links of the last seconds.
    pub(crate) lasting: &'a [Finding],
}

/// A peer's silence.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Silence {
    pub(crate) cause: Cause,
    pub(crate) micros: u64,
}

impl Observations<'_> {
    /// Returns the assessment.
    pub(crate) fn assess(&self) -> Health {
        let is_cut_off = self.is_cut_off();
        let findings = self.findings(is_cut_off);
        let is_known = |node| self.reports.contains_key(&node) || self.is_gone(node);
        let sees_all = !is_cut_off && self.members.node_ids().all(is_known);
        let tolerance = (sees_all && !self.members.shards.is_empty()).then(|| self.tolerance());
        let shards = || self.members.placements().map(|(shard, _)| shard);
        let leaderless = shards().filter(|shard| !self.leaders.contains_key(shard));
        let leaderless_shards: Vec<u32> = leaderless.map(|shard| shard.0).collect();
        let state = match &tolerance {
            _ if is_cut_off || !leaderless_shards.is_empty() => HealthState::Failing,
            Some(tolerance) if !tolerance.stopped_shards.is_empty() => HealthState::Failing,
            _ if !findings.is_empty() => HealthState::Degraded,
            Some(_) => HealthState::Well,
            None => HealthState::Unknown,
        };
        let nodes = self.reports.iter().map(|(node, it)| self.node_health(*node, it)).collect();
        let shards = shards().filter_map(|shard| self.shard_health(shard)).collect();
        Health { state, findings, tolerance, leaderless_shards, nodes, shards }
    }

    /// Whether the network hides so many nodes that they may be serving without this one.
    fn is_cut_off(&self) -> bool {
        let gone = self.silent.iter().filter(|(node, _)| self.is_gone(**node));
        let count = |cause| gone.clone().filter(|(_, silence)| silence.cause == cause).count();
        let (cut_off, unknown) = (count(Cause::CutOff), count(Cause::Unknown));
        cut_off > 0 && 2 * (cut_off + unknown) > self.members.node_ids().count()
    }

    /// Whether a node is silent, and not just behind one dead link.
    fn is_gone(&self, node: NodeId) -> bool {
        let link = (self.me.min(node).0, Cause::CutOff, Some(self.me.max(node).0));
        self.silent.contains_key(&node) && !self.lasting.iter().any(|it| it.key() == link)
    }

    fn findings(&self, is_cut_off: bool) -> Vec<Finding> {
        let gone = || self.silent.iter().filter(|(node, _)| self.is_gone(**node));
        let mut findings: Vec<Finding> =
            gone().map(|(node, silence)| silence.finding(*node, is_cut_off)).collect();
        if is_cut_off {
            let nodes = joined(gone().map(|(node, _)| node), ", ");
            let evidence = format!("nodes {nodes} don't answer; check the network and their power");
            findings.push(Finding::new(self.me, Cause::CutOff, evidence));
        }
        for (&node, vitals) in &self.reports {
            findings.extend(vitals.hung_sync.map(|age| {
                let evidence = format!("a sync has hung for {}", duration(age));
                Finding::new(node, Cause::SlowDisk, evidence)
            }));
            findings.extend(self.behind(node));
            if let Some((shard, why)) = &vitals.heavy_shard {
                findings.push(Finding::new(
                    *self.leaders.get(shard).unwrap_or(&node),
                    Cause::Unbalanced,
                    why,
                ));
            }
            if !vitals.stopped_readers.is_empty() {
                let evidence = vitals.stopped_readers.join("; ");
                findings.push(Finding::new(node, Cause::ArchiveBehind, evidence));
            }
            if !vitals.shortages.is_empty() {
                findings.push(Finding::new(node, Cause::ShortOfRoom, vitals.shortages.join("; ")));
            }
        }
        findings.extend(self.lasting.iter().filter(|it| !self.is_explained(it)).cloned());
        findings.sort_by_key(Finding::key);
        findings.dedup_by_key(|finding| finding.key());
        findings
    }

    /// Whether a finding follows from a wider one: a node is gone, or all its links are at fault.
    fn is_explained(&self, finding: &Finding) -> bool {
        let is_blamed =
            |node| self.lasting.iter().any(|it| it.key() == (node, finding.cause, None));
        let mut ends = finding.peer.into_iter().chain([finding.node]);
        ends.any(|node| self.is_gone(NodeId(node)) || (finding.peer.is_some() && is_blamed(node)))
    }

    fn behind(&self, node: NodeId) -> Option<Finding> {
        let clause = |(kind, words): (Unfit, &str)| {
            let shards =
                self.members.votes_of(node).filter(|it| self.unfit(*it, node) == Some(kind));
            let shards: Vec<u32> = shards.map(|shard| shard.0).collect();
            (!shards.is_empty()).then(|| format!("it {words} {}", shard_names(&shards)))
        };
        self.members.votes_of(node).find_map(|shard| self.unfit(shard, node))?;
        let kinds = [
            (Unfit::CatchingUp, "has to catch up in"),
            (Unfit::Lost, "needs a new replica of"),
            (Unfit::Halted, "has halted in"),
        ];
        Some(Finding::new(node, Cause::Behind, joined(kinds.into_iter().filter_map(clause), "; ")))
    }

    /// The state of a voter that is not up to date, by its own report or its leader's.
    fn unfit(&self, shard: ShardId, node: NodeId) -> Option<Unfit> {
        let own = self.reports.get(&node)?.unfit.get(&shard).copied();
        own.or_else(|| self.lead(shard)?.behind.contains(&node).then_some(Unfit::CatchingUp))
    }

    fn lead(&self, shard: ShardId) -> Option<&LeadVitals> {
        self.reports.get(self.leaders.get(&shard)?)?.leads.get(&shard)
    }

    fn tolerance(&self) -> Tolerance {
        let voter = |shard, node: NodeId| {
            let unfit = self.unfit(shard, node);
            let can_write = self.reports.get(&node).is_some_and(|it| it.hung_sync.is_none());
            // Two voters behind a dead link are no majority, so only one of them counts.
            let is_parted = self.lasting.iter().any(|it| {
                let has_both = self.members.voters_of(shard).contains(&NodeId(it.node));
                it.cause == Cause::CutOff && it.peer == Some(node.0) && has_both
            });
            Voter {
                node: node.0,
                zone: self.members.member(node).map_or("", |member| &member.site.zone),
                is_live: can_write && unfit.is_none_or(|it| it == Unfit::CatchingUp),
                is_behind: unfit.is_some() || is_parted,
            }
        };
        let shards = self.members.placements().map(|(shard, placement)| {
            (shard.0, placement.voters.iter().map(|node| voter(shard, *node)).collect())
        });
        Tolerance::of(&shards.collect::<Vec<_>>())
    }

    fn node_health(&self, node: NodeId, vitals: &Vitals) -> NodeHealth {
        let own = self.reports.get(&self.me).and_then(|it| it.links.get(&node));
        let (own, link) =
            (own.filter(|it| it.mean > 0), Link::between(&self.reports, self.me, node));
        let lags = self.leaders.keys().filter_map(|shard| self.lead(*shard)?.lag.get(&node));
        NodeHealth {
            id: node.0,
            round_trip_micros: own.map(|it| it.mean),
            round_trip_max_micros: own.map(|it| it.max),
            loss_permille: link.map_or(0, |it| it.loss_permille),
            sync_micros: vitals.hung_sync.unwrap_or(vitals.sync),
            pause_micros: vitals.pause,
            lag_entries: lags.copied().max().unwrap_or(0),
            used_memory: vitals.used_memory,
            max_memory: vitals.max_memory,
        }
    }

    fn shard_health(&self, shard: ShardId) -> Option<ShardHealth> {
        let &LeadVitals { keys, bytes, writes, ref details, .. } = self.lead(shard)?;
        let reads_per_second = self.reports.values().filter_map(|it| it.reads.get(&shard)).sum();
        Some(ShardHealth {
            id: shard.0,
            keys,
            bytes,
            writes_per_second: writes,
            reads_per_second,
            details: details.clone().unwrap_or_default(),
        })
    }
}

impl Silence {
    /// An observer that is cut off itself can't tell how the nodes behind the cut are.
    fn finding(self, node: NodeId, is_observer_cut_off: bool) -> Finding {
        let (cause, evidence) = match self.cause {
            Cause::Down => (self.cause, "its machine refuses connections"),
            Cause::Hung => (self.cause, "its machine answers: the process is stuck or starting"),
            Cause::CutOff if !is_observer_cut_off => (self.cause, "so is its machine"),
            _ => (Cause::Unknown, "its state is unknown"),
        };
        let time = duration(self.micros);
        Finding::new(node, cause, format!("it is silent for {time}, and {evidence}"))
    }
}

/// Finds the links that are dead although some node hears both ends.
pub(crate) fn dead_links(reports: &Reports<'_>, members: &Membership) -> Vec<Finding> {
    let is_heard = |node: &NodeId| reports.values().any(|it| it.links.contains_key(node));
    let misses = |one, other| reports.get(one).is_some_and(|it| !it.links.contains_key(other));
    let heard: Vec<NodeId> = members.node_ids().filter(is_heard).collect();
    let pairs = heard.iter().flat_map(|one| heard.iter().map(move |other| (one, other)));
    pairs
        .filter(|&(one, other)| one < other && (misses(one, other) || misses(other, one)))
        .map(|(one, other)| dead_link(*one, *other))
        .collect()
}

/// The finding that two nodes run, and at least one does not hear the other.
pub(crate) fn dead_link(one: NodeId, other: NodeId) -> Finding {
    Finding::of_link(one.min(other), one.max(other), Cause::CutOff, "both nodes run")
}
