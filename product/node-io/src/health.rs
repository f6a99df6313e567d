//! The health of the peers, as all parts of a node see it (P33).
//!
//! A node *hears* a peer that has a link and has sent something lately. An open connection alone
//! proves nothing, since the kernel keeps it open for a hung process. All answers here are hints
//! from timeouts and reports: they may be stale, and no rule of safety may depend on them.
//!
//! Each node sends its peers a *report* of its measurements twice a second
//! (`node/health_checks.rs`). A node counts as sick here if the reports show it to be slow, or to
//! have a slow or dead link. A leader that has transferred its shard for slowness is in *cooldown*
//! for a while.

use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::health::Finding;
use flotilla_node_base::health::assessment::dead_link;
use flotilla_node_base::health::meters::TcpState;
use flotilla_node_base::health::slowness::Voters;
use flotilla_node_base::health::vitals::{Reports, Vitals};
use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId};

use crate::Io;

/// A report counts for this long. A peer sends about ten in that time.
const REPORT_AGE_MICROS_MAX: u64 = 5_000_000;
/// A report is overdue early enough for a dead link to be confirmed before the last report expires.
const REPORT_OVERDUE_MICROS: u64 = REPORT_AGE_MICROS_MAX / 2;
impl Io {
    /// Handles the echo of this node's probe.
    pub fn on_echo(&mut self, node: NodeId, sent_at: u64, now: Time) {
        if let Some(peer) = self.peers.map.get_mut(&node) {
            peer.meter.on_echo(Time(sent_at), now);
            peer.transit.on_echo(Time(sent_at), now);
        }
    }

    /// Handles a peer's report.
    pub fn on_vitals(&mut self, node: NodeId, vitals: Box<Vitals>, now: Time) {
        if vitals.is_scanned {
            self.led_slots.on_any_scan(now);
        }
        if let Some(peer) = self.peers.map.get_mut(&node) {
            peer.vitals = Some((now, vitals));
        }
    }

    /// Handles the driver's report of the TCP state of a link or a dial.
    pub fn on_tcp(&mut self, conn: ConnId, state: TcpState, now: Time) {
        let node = self.links.get(conn).and_then(|link| link.node.or(link.expected));
        if let Some(peer) = node.and_then(|node| self.peers.map.get_mut(&node)) {
            peer.meter.on_tcp(state, peer.link == Some(conn), now);
        }
    }

    /// The peers that other nodes hear, but that have had no link to this node since its start.
    /// There are none once this node has stopped waiting for such links.
    pub fn missing_first_links(&self, facts: &Facts) -> Vec<NodeId> {
        if self.health.has_first_links || !facts.is_founded() {
            return Vec::new();
        }
        let peers = &self.peers.map;
        let is_heard = |node| peers.values().any(|it| it.link.is_some() && it.may_hear(node));
        let missing = peers.iter().filter(|(node, peer)| peer.hello.is_none() && is_heard(**node));
        missing.map(|(node, _)| *node).collect()
    }

    /// Whether a node is this one, or has a link on which it has spoken lately.
    pub fn hears(&self, facts: &Facts, node: NodeId, now: Time) -> bool {
        let Some(peer) = self.peers.map.get(&node) else { return node == facts.me };
        // Before the founding, nodes have nothing to say to each other, so silence is normal.
        let speaks = !facts.is_founded() || now.since(peer.heard_at) < facts.silence_micros_max();
        peer.link.is_some() && speaks
    }

    /// Whether a recent report says that its sender hears a node.
    pub fn is_heard_by_any(&self, facts: &Facts, node: NodeId) -> bool {
        let reports = self.reports(facts, facts.last_now.time);
        reports.iter().any(|(sender, report)| *sender != node && report.hears(node))
    }

    /// Whether this node hears a majority of the voters of any shard.
    pub fn hears_a_majority(&self, facts: &Facts, now: Time) -> bool {
        facts.members.placements().any(|(_, placement)| {
            let heard =
                placement.voters.iter().filter(|node| self.hears(facts, **node, now)).count();
            2 * heard > placement.voters.len()
        })
    }

    /// Ends the time without a majority, if this node hears one. The ticks of the health checks
    /// alone would miss a link that lasts only for a moment.
    pub fn note_contact(&mut self, facts: &Facts, now: Time) {
        if self.health.without_majority.micros > Some(0) && self.hears_a_majority(facts, now) {
            self.health.without_majority.micros = Some(0);
        }
    }

    /// The links on which this node hears a peer, but the peer does not hear this node.
    pub fn one_way_links(&self, facts: &Facts, now: Time) -> Vec<Finding> {
        if !facts.is_founded() {
            return Vec::new();
        }
        let dead = self.peers.map.iter().filter(|(node, peer)| {
            // A peer reports to every node that it hears.
            let is_overdue = peer
                .vitals
                .as_ref()
                .is_none_or(|(received_at, _)| now.since(*received_at) > REPORT_OVERDUE_MICROS);
            is_overdue && self.hears(facts, **node, now)
        });
        dead.map(|(node, _)| dead_link(facts.me, *node)).collect()
    }

    /// Whether no report speaks against a follower of a shard that this node leads.
    pub fn keeps_up(&self, shard: ShardId, node: NodeId) -> bool {
        // Only the follower knows the state of its disk and its table.
        if let Some(report) = self.report_of(node)
            && (report.hung_sync_micros.is_some() || report.unfit.contains_key(&shard))
        {
            return false;
        }
        // Only the leader knows which entries the follower lacks.
        let lead = self.health.own_report.leads.get(&shard);
        lead.is_none_or(|lead| !lead.behind.contains(&node))
    }

    /// Whether a peer has reported that it leads a shard with keys.
    pub fn has_reported_keys(&self, facts: &Facts, shard: ShardId) -> bool {
        let reports =
            facts.members.voters_of(shard).iter().filter_map(|node| self.report_of(*node));
        reports.filter_map(|report| report.leads.get(&shard)).any(|lead| lead.keys > 0)
    }

    /// Whether a node is slow, or has a slow or dead link.
    pub(crate) fn is_sick(&self, node: NodeId) -> bool {
        self.health.findings_about(node).next().is_some()
    }

    /// Whether the commits of a `leader` would be slower if they waited for this node, as they do
    /// for the holder of a read lease (P37).
    pub fn would_delay(&self, facts: &Facts, leader: Option<NodeId>) -> bool {
        // Only the link to the leader carries entries and receipts.
        let remote_leader = leader.filter(|node| *node != facts.me);
        self.health.findings_about(facts.me).any(|finding| {
            // A finding without a peer is about this node itself, and slows it under any leader.
            finding.peer.is_none() || remote_leader.is_some_and(|node| finding.concerns(node))
        })
    }

    /// Whether this node may transfer a shard's leadership to its preferred leader on `node`.
    pub fn may_hand_back(&self, facts: &Facts, shard: ShardId, node: NodeId, now: Time) -> bool {
        if self.is_in_cooldown(node) {
            return false;
        }
        // A much slower node would only return the leadership.
        !self.better_leaders(facts, shard, node, now).contains(&facts.me)
    }

    /// Whether a peer has given up a leadership for slowness, and wants none yet.
    pub fn is_in_cooldown(&self, node: NodeId) -> bool {
        self.report_of(node).is_some_and(|report| report.is_in_cooldown)
    }

    /// The voters of a shard under which writes would be much faster than under `leader`.
    pub fn better_leaders(
        &self,
        facts: &Facts,
        shard: ShardId,
        leader: NodeId,
        now: Time,
    ) -> Vec<NodeId> {
        // A leader in the operator's chosen zone yields only if it is sick, not for its distance.
        let zone = facts.members.member(leader).map(|member| &member.site.zone);
        if zone == facts.cluster_settings.leader_zone.as_ref() && !self.is_sick(leader) {
            return Vec::new();
        }
        let nodes = facts.members.voters_of(shard);
        let reports = self.reports(facts, now);
        let voters = Voters { nodes, reports: &reports, findings: &self.health.lasting };
        let rivals = nodes.iter().copied().filter(|node| *node != leader);
        rivals.filter(|rival| voters.is_better(*rival, leader)).collect()
    }

    /// A peer's last report, however old.
    fn report_of(&self, node: NodeId) -> Option<&Vitals> {
        let (_, report) = self.peers.map.get(&node)?.vitals.as_ref()?;
        Some(report)
    }

    /// The recent reports of this node and the peers that it hears.
    pub fn reports(&self, facts: &Facts, now: Time) -> Reports<'_> {
        let of_peers = self.peers.map.iter().filter_map(|(node, peer)| {
            let (received_at, report) = peer.vitals.as_ref()?;
            // The last report of a peer that has since failed would show that peer as healthy.
            if !self.hears(facts, *node, now) || now.since(*received_at) >= REPORT_AGE_MICROS_MAX {
                return None;
            }
            Some((*node, &**report))
        });
        of_peers.chain([(facts.me, &self.health.own_report)]).collect()
    }
}
