//! The health of the peers, as all parts of a node see it (P33).

use flotilla_raft::Time;
use flotilla_shard::{Gate, META, NodeId, ShardId};

use super::Context;
use crate::event::ConnId;
use crate::health::Finding;
use crate::health::assessment::dead_link;
use crate::health::meters::TcpState;
use crate::health::slowness::Voters;
use crate::health::vitals::{Reports, Vitals};
use crate::transport::codec::Control;

/// A report counts for this long, microseconds.
const REPORT_AGE_MICROS_MAX: u64 = 5_000_000;

impl Context {
    /// The links to peers that speak but send no reports, since they don't hear this node. Such a
    /// finding begins early enough to count before the last report ends.
    pub(crate) fn one_way_links(&self, now: Time) -> Vec<Finding> {
        let dead = self.peers.map.iter().filter_map(|(node, peer)| {
            let is_late =
                peer.vitals.as_ref().is_none_or(|it| now.since(it.0) > REPORT_AGE_MICROS_MAX / 2);
            let is_deaf = is_late && self.hears(*node, now) && self.has(Gate::HealthReports);
            is_deaf.then(|| dead_link(self.me, *node))
        });
        dead.collect()
    }

    /// Handles the echo of this node's probe.
    pub(crate) fn on_echo(&mut self, node: NodeId, sent_at: u64, now: Time) {
        if let Some(peer) = self.peers.map.get_mut(&node) {
            peer.meter.on_echo(Time(sent_at), now);
        }
    }

    /// Handles a peer's report.
    pub(crate) fn on_vitals(&mut self, node: NodeId, vitals: Box<Vitals>, now: Time) {
        if vitals.is_scanned {
            self.led_slots.on_any_scan(now);
        }
        if let Some(peer) = self.peers.map.get_mut(&node) {
            peer.vitals = Some((now, vitals));
        }
    }

    /// Handles TCP's word on a link or a dial.
    pub(crate) fn on_tcp(&mut self, conn: ConnId, state: TcpState, now: Time) {
        let node = self.links.get(conn).and_then(|link| link.node.or(link.expected));
        if let Some(peer) = node.and_then(|node| self.peers.map.get_mut(&node)) {
            peer.meter.on_tcp(state, peer.link == Some(conn), now);
        }
    }

    /// Whether a node is this one, or has a link on which it has spoken lately. Below feature level
    /// 2, two followers have nothing to say to each other.
    pub(crate) fn hears(&self, node: NodeId, now: Time) -> bool {
        self.peers.map.get(&node).map_or(node == self.me, |peer| {
            let speaks = !Gate::DocumentLeases.is_open(self.level)
                || now.since(peer.heard_at) < self.silence_micros_max();
            peer.link.is_some() && speaks
        })
    }

    /// Whether a recent report says that its sender hears a node.
    pub(crate) fn is_heard_by_any(&self, node: NodeId) -> bool {
        self.reports(self.last_now.time).values().any(|it| it.links.contains_key(&node))
    }

    /// Whether this node hears a majority of the voters of any shard.
    pub(crate) fn hears_a_majority(&self, now: Time) -> bool {
        self.members.placements().any(|(_, it)| {
            2 * it.voters.iter().filter(|node| self.hears(**node, now)).count() > it.voters.len()
        })
    }

    /// Whether no report speaks against a follower of a shard that this node leads.
    pub(crate) fn keeps_up(&self, shard: ShardId, node: NodeId) -> bool {
        let is_fit = |it: &Vitals| it.hung_sync.is_none() && !it.unfit.contains_key(&shard);
        let lead = self.health.own.leads.get(&shard);
        self.report_of(node).is_none_or(is_fit) && lead.is_none_or(|it| !it.behind.contains(&node))
    }

    /// The time for which a shard's leader may defer entries to a follower. Deferral saves the
    /// processors of a shared machine, but makes each commit depend on the other follower. So the
    /// voters must be well, and in one place. A change of documents waits for all nodes, so meta
    /// defers nothing.
    pub(crate) fn reserve_micros(&self, shard: ShardId) -> u64 {
        let names_machine = !self.options.site.machine.is_empty();
        let place = |node| {
            let host = self.address_of(node).rsplit_once(':').filter(|_| names_machine);
            (host.map(|(host, _)| host), self.members.member(node).map(|it| &it.site.zone))
        };
        let may_wait = |&node: &NodeId| place(node) == place(self.me) && !self.is_sick(node);
        let defers = shard != META && self.members.voters_of(shard).iter().all(may_wait);
        if defers { self.options.reserve_micros.min(self.options.heartbeat_ms * 1_000) } else { 0 }
    }

    /// Whether a lasting finding concerns a node.
    pub(crate) fn is_sick(&self, node: NodeId) -> bool {
        self.health.lasting.iter().any(|it| it.concerns(node))
    }

    /// A peer's last report.
    pub(crate) fn report_of(&self, node: NodeId) -> Option<&Vitals> {
        Some(&self.peers.map.get(&node)?.vitals.as_ref()?.1)
    }

    /// The recent reports of this node and the peers that it hears.
    pub(crate) fn reports(&self, now: Time) -> Reports<'_> {
        let of_peers = self.peers.map.iter().filter_map(|(node, peer)| {
            let (at, vitals) = peer.vitals.as_ref()?;
            (self.hears(*node, now) && now.since(*at) < REPORT_AGE_MICROS_MAX)
                .then_some((*node, &**vitals))
        });
        of_peers.chain([(self.me, &self.health.own)]).collect()
    }

    /// The longest silence of a running peer: five requests for a lease (P19), a second by default.
    pub(crate) fn silence_micros_max(&self) -> u64 {
        5 * (self.election_timeouts_micros(1) / 2)
            .max(self.options.lease_tick_ms.unwrap_or(0) * 1_000)
    }

    /// The length of so many election timeouts, microseconds.
    pub(crate) fn election_timeouts_micros(&self, count: u64) -> u64 {
        count * self.options.election_timeout_ms * 1_000
    }

    /// Sends a message to the peers. A silent peer gets none, since they would only pile up.
    pub(crate) fn broadcast(&mut self, message: &Control) {
        for node in self.linked_nodes() {
            if Gate::HealthReports.is_open(self.level) && self.hears(node, self.last_now.time) {
                self.queue_control(node, message);
            }
        }
    }

    /// Whether this node may hand a shard to its preferred leader on `node`.
    pub(crate) fn may_hand_back(&self, shard: ShardId, node: NodeId, now: Time) -> bool {
        !self.is_in_cooldown(node) && !self.better_leaders(shard, node, now).contains(&self.me)
    }

    pub(crate) fn is_in_cooldown(&self, node: NodeId) -> bool {
        self.report_of(node).is_some_and(|vitals| vitals.is_in_cooldown)
    }

    /// The voters of a shard under which writes would be much faster than under `leader`. A leader
    /// in the operator's chosen zone gives way only if it is sick, and not for its distance.
    pub(crate) fn better_leaders(&self, shard: ShardId, leader: NodeId, now: Time) -> Vec<NodeId> {
        let zone = self.members.member(leader).map(|member| &member.site.zone);
        let is_sick = self.health.lasting.iter().any(|it| it.concerns(leader));
        if zone == self.leader_zone.as_ref() && !is_sick {
            return Vec::new();
        }
        let (nodes, reports) = (self.members.voters_of(shard), self.reports(now));
        let voters = Voters { nodes, reports: &reports, findings: &self.health.lasting };
        nodes.iter().copied().filter(|it| *it != leader && voters.is_better(*it, leader)).collect()
    }
}
