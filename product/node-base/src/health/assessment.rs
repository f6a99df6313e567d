//! The pure function from a node's observations to the cluster's health.
//!
//! The observer has the reports of the peers that it hears, and TCP's view of the silent ones. A
//! silence has three explanations: the peer is *gone*, only the link to the peer is dead, or the
//! observer itself is *cut off*. The observer claims no more than it can see:
//!
//! - The state is `well` only if every node has reported, and every shard has a leader in reach.
//! - The [`Tolerance`] is known only if each node has reported or is gone, and the observer is not
//!   cut off. An operator stops nodes by that value, so it must not be a guess.
//! - A finding that follows from a wider one is left out.
//!
//! A finding names a sick node or link, and its cause. The lasting findings, which compare nodes,
//! come from `monitor.rs`; this module adds those that one report or one silence shows.
//! `node-clients/status/health.rs` collects the observations.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_shard::{Membership, NodeId, ShardId};

use super::slowness::Link;
use super::tolerance::{Tolerance, Voter};
use super::vitals::{LeadVitals, NodeSet, Reports, Unfit, Vitals};
use super::{
    Cause, Finding, FindingKey, Health, HealthState, NodeHealth, ShardHealth, duration, import,
    joined, shard_names,
};

/// All that one node knows about the cluster's health.
pub struct Observations<'a> {
    /// This node.
    pub me: NodeId,
    /// The cluster's nodes, and the placement of the replicas.
    pub members: &'a Membership,
    /// The reports of this node and of the peers that it hears.
    pub reports: Reports<'a>,
    /// The peers that this node does not hear.
    pub silent: BTreeMap<NodeId, Silence>,
    /// The leaders that this node hears.
    pub leaders: BTreeMap<ShardId, NodeId>,
    /// The slow nodes and the slow or dead links of the last seconds.
    pub lasting: &'a [Finding],
    /// The faults of the nodes' certificates, secrets and passwords.
    pub credentials: Vec<Finding>,
}

/// A peer's silence.
#[derive(Clone, Copy, Debug)]
pub struct Silence {
    /// The likeliest reason why the node is not heard.
    pub cause: Cause,
    /// The time since the node was last heard.
    pub micros: u64,
}

impl Observations<'_> {
    /// Returns the assessment.
    pub fn assess(&self) -> Health {
        let is_cut_off = self.is_cut_off();
        let findings = self.findings(is_cut_off);
        let is_known = |node| self.reports.contains_key(&node) || self.is_gone(node);
        let sees_all = !is_cut_off && self.members.node_ids().all(is_known);
        let is_founded = !self.members.shards.is_empty();
        let tolerance = if sees_all && is_founded { Some(self.tolerance()) } else { None };

        let shards = || self.members.placements().map(|(shard, _)| shard);
        let leaderless = shards().filter(|shard| !self.leaders.contains_key(shard));
        let leaderless_shards: Vec<u32> = leaderless.map(|shard| shard.0).collect();
        let lacks_majority =
            tolerance.as_ref().is_some_and(|tolerance| !tolerance.stopped_shards.is_empty());
        let lacks_service = is_cut_off || lacks_majority || !leaderless_shards.is_empty();
        let is_refused = findings.iter().any(|it| it.cause == Cause::CertificateInvalid);
        let state = if lacks_service || is_refused {
            HealthState::Failing
        } else if !findings.is_empty() {
            HealthState::Degraded
        } else if tolerance.is_some() {
            HealthState::Well
        } else {
            HealthState::Unknown
        };
        let lags = self.lags();
        let nodes = self
            .reports
            .iter()
            .map(|(node, vitals)| self.node_health(*node, vitals, &lags))
            .collect();
        let shards = shards().filter_map(|shard| self.shard_health(shard)).collect();
        Health { state, findings, tolerance, leaderless_shards, nodes, shards }
    }

    /// Whether the network hides so many nodes that they may be serving without this one.
    fn is_cut_off(&self) -> bool {
        let count = |cause| self.gone().filter(|(_, silence)| silence.cause == cause).count();
        let unreachable = count(Cause::CutOff);
        // Without a silent machine, nothing points at the network.
        if unreachable == 0 {
            return false;
        }
        // Nodes that are down or hung serve nobody, so they can't be part of such a majority.
        let hidden = unreachable + count(Cause::Unknown);
        2 * hidden > self.members.node_ids().count()
    }

    fn gone(&self) -> impl Iterator<Item = (&NodeId, &Silence)> {
        self.silent.iter().filter(|(node, _)| self.is_gone(**node))
    }

    /// Whether a node is silent, and one dead link does not explain that.
    fn is_gone(&self, node: NodeId) -> bool {
        // A finding names a link by its lower end.
        let lower = self.me.min(node);
        let higher = self.me.max(node);
        let link = FindingKey { node: lower.0, cause: Cause::CutOff, peer: Some(higher.0) };
        self.silent.contains_key(&node) && !self.is_lasting(link)
    }

    fn is_lasting(&self, key: FindingKey) -> bool {
        self.lasting.iter().any(|finding| finding.key() == key)
    }

    /// All findings, sorted by node.
    fn findings(&self, is_cut_off: bool) -> Vec<Finding> {
        let mut findings: Vec<Finding> =
            self.gone().map(|(node, silence)| silence.finding(*node, is_cut_off)).collect();
        if is_cut_off {
            let nodes = joined(self.gone().map(|(node, _)| node), ", ");
            let evidence = format!("nodes {nodes} don't answer; check the network and their power");
            findings.push(Finding::new(self.me, Cause::CutOff, evidence));
        }
        for (&node, vitals) in &self.reports {
            self.add_reported(node, vitals, &mut findings);
        }
        findings.extend(self.unfit_nodes().into_iter().map(|node| self.unfit_replicas(node)));
        findings.extend(self.lasting.iter().filter(|finding| !self.is_explained(finding)).cloned());
        findings.extend(self.credentials.iter().cloned());
        // The sort is stable and the first duplicate stays, so a hung sync hides a slow one.
        findings.sort_by_key(Finding::key);
        findings.dedup_by_key(|finding| finding.key());
        findings
    }

    /// Adds the troubles that reports state outright, and that need no comparison of nodes.
    fn add_reported(&self, node: NodeId, vitals: &Vitals, findings: &mut Vec<Finding>) {
        if let Some(age_micros) = vitals.hung_sync_micros {
            let evidence = format!("a sync has hung for {}", duration(age_micros));
            findings.push(Finding::new(node, Cause::SlowDisk, evidence));
        }
        if let Some((shard, evidence)) = &vitals.heavy_shard {
            // The meta shard's leader reports the shard, but the shard's own leader has the load.
            let leader = self.leaders.get(shard).copied().unwrap_or(node);
            findings.push(Finding::new(leader, Cause::Unbalanced, evidence));
        }
        let (imports, readers): (Vec<_>, Vec<_>) =
            vitals.stopped_readers.iter().partition(|it| it.starts_with(import::SUBJECT));
        for (cause, evidence) in [(Cause::ImportBehind, imports), (Cause::ArchiveBehind, readers)] {
            if !evidence.is_empty() {
                findings.push(Finding::new(node, cause, joined(evidence, "; ")));
            }
        }
        if !vitals.shortages.is_empty() {
            findings.push(Finding::new(node, Cause::ShortOfRoom, vitals.shortages.join("; ")));
        }
    }

    /// Whether a finding follows from a wider one.
    fn is_explained(&self, finding: &Finding) -> bool {
        // The former slowness of a node that is gone no longer matters, nor that of its links.
        let mut ends = finding.peer.into_iter().chain([finding.node]);
        ends.any(|node| self.is_gone(NodeId(node))) || finding.follows_from(self.lasting)
    }

    /// The nodes with a voter that is not up to date.
    fn unfit_nodes(&self) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        for (shard, placement) in self.members.placements() {
            nodes.extend(placement.voters.iter().filter(|it| self.unfit(shard, **it).is_some()));
        }
        nodes
    }

    /// One finding for all such voters on a node.
    fn unfit_replicas(&self, node: NodeId) -> Finding {
        let kinds = [
            (Unfit::CatchingUp, "has to catch up in"),
            (Unfit::Lost, "needs a new replica of"),
            (Unfit::Halted, "has halted in"),
        ];
        let mut clauses = Vec::new();
        for (kind, words) in kinds {
            let shards: Vec<u32> = self
                .members
                .votes_of(node)
                .filter(|shard| self.unfit(*shard, node) == Some(kind))
                .map(|shard| shard.0)
                .collect();
            if !shards.is_empty() {
                clauses.push(format!("it {words} {}", shard_names(&shards)));
            }
        }
        Finding::new(node, Cause::Behind, clauses.join("; "))
    }

    /// The state of a voter that is not up to date, by its own report or its leader's.
    fn unfit(&self, shard: ShardId, node: NodeId) -> Option<Unfit> {
        let own = self.reports.get(&node)?.unfit.get(&shard).copied();
        own.or_else(|| self.lead(shard)?.behind.contains(&node).then_some(Unfit::CatchingUp))
    }

    /// The report on a shard from its present leader.
    fn lead(&self, shard: ShardId) -> Option<&LeadVitals> {
        self.reports.get(self.leaders.get(&shard)?)?.leads.get(&shard)
    }

    fn tolerance(&self) -> Tolerance {
        let shards = self.members.placements().map(|(shard, placement)| {
            (shard.0, placement.voters.iter().map(|node| self.voter(shard, *node)).collect())
        });
        Tolerance::of(&shards.collect::<Vec<_>>())
    }

    /// Decides how a node counts for the majority of a shard.
    fn voter(&self, shard: ShardId, node: NodeId) -> Voter<'_> {
        // A node with a hung disk answers, but acknowledges no entry.
        let can_write =
            self.reports.get(&node).is_some_and(|vitals| vitals.hung_sync_micros.is_none());
        // A lagging replica still votes; a lost or halted one does not count.
        let unfit = self.unfit(shard, node);
        let can_vote = matches!(unfit, None | Some(Unfit::CatchingUp));
        // Two voters with a dead link between them are no majority, so only the lower one counts.
        let is_partitioned = self.lasting.iter().any(|finding| {
            let other_end_votes = self.members.voters_of(shard).contains(&NodeId(finding.node));
            finding.cause == Cause::CutOff && finding.peer == Some(node.0) && other_end_votes
        });
        // A node with an invalid certificate votes only as long as its open links last.
        let is_refused = self
            .credentials
            .iter()
            .any(|finding| finding.node == node.0 && finding.cause == Cause::CertificateInvalid);
        Voter {
            node: node.0,
            zone: self.members.member(node).map_or("", |member| &member.site.zone),
            is_live: can_write && can_vote,
            is_behind: unfit.is_some() || is_partitioned || is_refused,
        }
    }

    /// The most entries by which a replica of each node trails its leader.
    fn lags(&self) -> BTreeMap<NodeId, u64> {
        let mut lags = BTreeMap::new();
        let leads = self.leaders.keys().filter_map(|shard| self.lead(*shard));
        for (&node, &entries) in leads.flat_map(|lead| &lead.lag_entries) {
            let most = lags.entry(node).or_default();
            *most = entries.max(*most);
        }
        lags
    }

    fn node_health(
        &self,
        node: NodeId,
        vitals: &Vitals,
        lags: &BTreeMap<NodeId, u64>,
    ) -> NodeHealth {
        let own_end = self.reports.get(&self.me).and_then(|own| own.links.get(&node));
        let measured_end = own_end.filter(|end| end.mean_micros > 0);
        let link = Link::between(&self.reports, self.me, node);
        NodeHealth {
            id: node.0,
            round_trip_micros: measured_end.map(|end| end.mean_micros),
            round_trip_max_micros: measured_end.map(|end| end.max_micros),
            loss_permille: link.map_or(0, |link| link.loss_permille),
            sync_micros: vitals.hung_sync_micros.unwrap_or(vitals.sync_micros),
            pause_micros: vitals.pause_micros,
            lag_entries: lags.get(&node).copied().unwrap_or(0),
            used_memory: vitals.used_memory,
            max_memory: vitals.max_memory,
        }
    }

    fn shard_health(&self, shard: ShardId) -> Option<ShardHealth> {
        let lead = self.lead(shard)?;
        // Followers serve reads too.
        let placement = self.members.placement(shard)?;
        let replicas = placement.voters.iter().copied().chain(placement.targets());
        let reads =
            replicas.filter_map(|node| self.reports.get(&node)?.reads_per_second.get(&shard));
        Some(ShardHealth {
            id: shard.0,
            keys: lead.keys,
            bytes: lead.bytes,
            writes_per_second: lead.writes_per_second,
            reads_per_second: reads.sum(),
            details: lead.details.clone().unwrap_or_default(),
        })
    }
}

impl Silence {
    /// An observer that is cut off itself can't tell the state of the nodes on the other side.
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

/// Finds the links that are dead although each end is heard by some node.
pub fn dead_links(reports: &Reports<'_>, members: &Membership) -> Vec<Finding> {
    let is_heard =
        |node: &NodeId| reports.iter().any(|(other, vitals)| other != node && vitals.hears(*node));
    let running: BTreeSet<NodeId> = members.node_ids().filter(is_heard).collect();
    let all = NodeSet::of(running.iter().copied());
    let mut dead = BTreeSet::new();
    for &node in &running {
        // Nearly always a node hears all others, and then none of its links needs a look.
        let Some(vitals) = reports.get(&node).filter(|vitals| vitals.heard != all) else {
            continue;
        };
        let missed = running.iter().filter(|peer| **peer != node && !vitals.hears(**peer));
        dead.extend(missed.map(|&peer| (node.min(peer), node.max(peer))));
    }
    dead.into_iter().map(|(one, other)| dead_link(one, other)).collect()
}

/// The finding that two nodes run, and at least one does not hear the other.
pub fn dead_link(one: NodeId, other: NodeId) -> Finding {
    Finding::of_link(one.min(other), one.max(other), Cause::CutOff, "both nodes run")
}
