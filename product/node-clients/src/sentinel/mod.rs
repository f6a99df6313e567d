//! Sentinel: tells clients which node to use, and tells them again when that node fails (P29).
//!
//! Every node serves every key, so the "master" is only a recommendation. Nodes tell each other
//! which nodes they hear, and which [`masters`] they have chosen. A node *serves* while this node
//! or one of its peers hears it, so the loss of one link moves no client.
//!
//! A node *hears* a peer that has spoken lately on a link. The clients' hosts fall into *host
//! groups* by their IP addresses, and an *assignment* names a group's master. Nothing is stored,
//! and no Raft group decides: a wrong master costs a client only time. `local/sentinel.rs` answers
//! the `SENTINEL` commands.
//!
//! At the end of each turn with news, a node replaces the masters that no longer serve, reports to
//! its peers, and sends its subscribers the events of a switch.
//!
//! # Invariants
//! - A group keeps its master while that node serves, so a node that returns takes no clients back.
//! - A node that is cut off names no master, and reports that it hears nobody, not even itself.

pub mod masters;

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::execute::Glob;
use flotilla_kv::scripts::Message;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{Assignment, Control, SentinelMessage, Topic};
use flotilla_shard::{MemberState, NodeId};
use smallvec::SmallVec;

use crate::connection::{Caller, Client, Connections};
use crate::pubsub::encode_push;
use crate::status::report::node_statuses;
use crate::status::{NodeStatus, SentinelStatus};
use masters::{Masters, group_of};

type Nodes = SmallVec<NodeId, 16>;

/// The Sentinel of a node.
#[derive(Debug, Default)]
pub struct Sentinel {
    /// Whether a client has used the Sentinel port of any node. Until then a turn costs nothing.
    is_used: bool,
    /// Whether a client has come or a peer has reported since the last turn.
    has_news: bool,
    /// The nodes that are announced as masters.
    pub masters: Masters,
    /// The assignments that this node has adopted and not passed on.
    unsent: Vec<Assignment>,
    /// The serving nodes that each peer hears, by its last report on the present link.
    reports: SmallMap<NodeId, Vec<NodeId>>,
    /// This node's last report.
    reported: Nodes,
    /// The peers that have got that report and all assignments on their present links.
    informed: BTreeSet<NodeId>,
    /// The clients of the Sentinel port, each with its group and its last master.
    clients: BTreeMap<ConnId, (u16, Option<NodeStatus>)>,
    /// The number of times that a client's master has changed.
    switches: u64,
}

impl Sentinel {
    /// Adds a client of the Sentinel port.
    pub fn on_connected(&mut self, conn: ConnId, remote: &str) {
        self.is_used = true;
        self.has_news = true;
        self.clients.insert(conn, (group_of(remote), None));
    }

    /// Removes a client of any port.
    pub(crate) fn on_closed(&mut self, conn: ConnId) {
        self.clients.remove(&conn);
    }

    /// Handles a peer's report.
    pub fn on_message(&mut self, node: NodeId, message: SentinelMessage) {
        self.is_used = true;
        self.has_news = true;
        self.on_heard(node);
        self.reports.insert(node, message.hears);
        message.assignments.into_iter().for_each(|assignment| self.adopt(assignment));
    }

    /// Handles a sign of life. A peer without a report may have dropped this node's report, as it
    /// drops all packets until it is founded.
    pub(crate) fn on_heard(&mut self, node: NodeId) {
        if !self.reports.contains_key(&node) {
            self.informed.remove(&node);
        }
    }

    /// Handles a lost link.
    pub(crate) fn on_peer_lost(&mut self, node: NodeId) {
        self.reports.remove(&node);
        self.informed.remove(&node);
    }

    /// Replaces the masters that no longer serve, and tells the peers and the subscribers.
    #[inline]
    pub fn end_turn(&mut self, facts: &Facts, io: &mut Io, connections: &mut Connections) {
        if self.is_used && facts.is_founded() {
            self.update(facts, io, connections);
        }
    }

    /// The master of a client; none if this node is cut off.
    pub(crate) fn master_of(&self, facts: &Facts, io: &Io, client: &Client) -> Option<NodeId> {
        let group = group_of(client.remote());
        let serving = self.serving(facts, io);
        Some(self.masters.choose((group, facts.me), &serving, |node| is_fit(facts, io, node))?.node)
    }

    /// The counts for `INFO` and the metrics.
    pub(crate) fn status(&self) -> SentinelStatus {
        SentinelStatus { clients: self.clients.len() as u64, switches: self.switches }
    }

    #[inline(never)]
    fn update(&mut self, facts: &Facts, io: &mut Io, connections: &mut Connections) {
        let heard = self.heard(facts, io);
        let has_changed = heard != self.reported;
        let links = io.peers.map.values().filter(|peer| peer.link.is_some()).count();
        let has_news = std::mem::take(&mut self.has_news);
        let has_uninformed_peer = links > self.informed.len();
        if !has_news && !has_changed && !has_uninformed_peer {
            return;
        }
        let serving = self.serving(facts, io);
        let of_clients = self.clients.values().map(|(group, _)| *group);
        let groups: BTreeSet<u16> =
            of_clients.chain(self.masters.all().map(|it| it.group)).collect();
        let choose = |group| {
            self.masters.choose((group, facts.me), &serving, |node| is_fit(facts, io, node))
        };
        let chosen: BTreeMap<u16, Assignment> =
            groups.into_iter().filter_map(|group| Some((group, choose(group)?))).collect();
        // A group's first assignment has epoch 0, and rises to 1 once this node has the reports of
        // all peers that it hears. So the choice of a node that has just started loses to the
        // peers' choice.
        let is_informed = !self.lacks_report(facts, &heard);
        for assignment in chosen.values() {
            self.adopt(Assignment {
                epoch: assignment.epoch.max(is_informed.into()),
                ..*assignment
            });
        }
        self.reported = heard;
        self.inform_peers(io, has_changed);
        self.inform_clients(facts, io, connections, &chosen);
    }

    /// Merges an assignment, and keeps it for the peers if it is new here.
    fn adopt(&mut self, assignment: Assignment) {
        if self.masters.merge(assignment) {
            self.unsent.push(assignment);
        }
    }

    /// Sends a new peer all assignments, and the others the new ones. `has_changed` says that this
    /// node hears other nodes than it has last reported.
    fn inform_peers(&mut self, io: &mut Io, has_changed: bool) {
        let unsent = std::mem::take(&mut self.unsent);
        for node in io.linked_nodes() {
            let is_new = self.informed.insert(node);
            let assignments = if is_new { self.masters.all().collect() } else { unsent.clone() };
            if is_new || has_changed || !assignments.is_empty() {
                let message = SentinelMessage { hears: self.reported.to_vec(), assignments };
                io.queue_control(node, &Control::Sentinel(message));
            }
        }
    }

    /// Sends the events of a switch to each client whose master has changed.
    fn inform_clients(
        &mut self,
        facts: &Facts,
        io: &Io,
        connections: &mut Connections,
        chosen: &BTreeMap<u16, Assignment>,
    ) {
        let nodes = node_statuses(facts, io);
        for (conn, (group, last)) in &mut self.clients {
            let id = chosen.get(group).map(|assignment| assignment.node.0);
            let Some(new) = nodes.iter().find(|node| Some(node.id) == id) else { continue };
            if last.as_ref().is_some_and(|last| (&last.ip, last.port) == (&new.ip, new.port)) {
                continue;
            }
            // A client's first master is no switch.
            if let Some((old, caller)) = last.replace(new.clone()).zip(connections.get_mut(*conn)) {
                self.switches += 1;
                for event in
                    events(&caller.client, &facts.cluster_settings.sentinel_name, &old, new)
                {
                    deliver(caller, &event);
                }
                connections.schedule_flush(*conn);
            }
        }
    }

    /// The serving nodes that this node hears, itself included; none if this node is cut off.
    fn heard(&self, facts: &Facts, io: &Io) -> Nodes {
        // A node does not serve if it is no active member, is stopping, or leaves itself out of its
        // own report, as a node does that is cut off.
        let serves = |node: &NodeId| {
            let peer = io.peers.map.get(node);
            facts.members.member(*node).is_some_and(|member| member.state == MemberState::Active)
                && peer.map_or(!facts.run_state.is_stopping, |peer| peer.stop_ticket.is_none())
                && self.reports.get(node).is_none_or(|heard| heard.contains(node))
        };
        let mut nodes: Nodes = io
            .peers
            .map
            .keys()
            .copied()
            .chain([facts.me])
            .filter(|node| hears(facts, io, *node))
            .collect();
        let has_majority = |voters: &[NodeId]| {
            2 * voters.iter().filter(|voter| nodes.contains(voter)).count() > voters.len()
        };
        // A node is in touch if it hears a majority of all nodes, or of each data shard's voters.
        let is_in_touch = 2 * nodes.len() > io.peers.map.keys().count() + 1
            || facts.data_shards.iter().all(|shard| has_majority(facts.members.voters_of(*shard)));
        nodes.retain(|node| is_in_touch && serves(node));
        nodes
    }

    /// The nodes that may remain masters: those of `heard`, and the nodes that only they hear.
    /// Until its first report, a peer is presumed to hear any master.
    fn serving(&self, facts: &Facts, io: &Io) -> Nodes {
        let heard = self.heard(facts, io);
        let reported = heard.iter().filter_map(|node| self.reports.get(node)).flatten().copied();
        let mut unheard: BTreeSet<NodeId> = reported.collect();
        if self.lacks_report(facts, &heard) {
            unheard.extend(self.masters.all().map(|it| it.node));
        }
        // For a node that this node hears itself, `heard` has decided already.
        unheard.retain(|node| !hears(facts, io, *node));
        heard.into_iter().chain(unheard).collect()
    }

    /// Whether a peer among `heard` has sent no report on its present link.
    fn lacks_report(&self, facts: &Facts, heard: &[NodeId]) -> bool {
        heard.iter().any(|it| *it != facts.me && !self.reports.contains_key(it))
    }
}

/// Whether a node is this one, or has a link on which it has spoken lately.
fn hears(facts: &Facts, io: &Io, node: NodeId) -> bool {
    io.hears(facts, node, facts.last_now.time)
}

/// Whether a node is a good choice: unlike one that loads its data or has a full disk.
fn is_fit(facts: &Facts, io: &Io, node: NodeId) -> bool {
    hears(facts, io, node)
        && io.peers.map.get(&node).map_or(io.announcement.fit, |peer| peer.is_fit)
}

/// The events that tell a client of a new master.
fn events(client: &Client, name: &str, old: &NodeStatus, new: &NodeStatus) -> [Message; 2] {
    let [from, to] = [old, new].map(|it| format!("{} {}", client.reachable_ip(&it.ip), it.port));
    let event = |channel: &str, text: String| Message {
        is_sharded: false,
        channel: channel.into(),
        message: text.into(),
    };
    // node-redis does not subscribe to `+switch-master`, but asks again after `+sdown`.
    [
        event("+sdown", format!("master {name} {from}")),
        event("+switch-master", format!("{name} {from} {to}")),
    ]
}

/// Sends an event once for each of the client's subscriptions that matches its channel.
fn deliver(caller: &mut Caller, event: &Message) {
    let channel = &event.channel;
    for (topic, name) in caller.subscriptions.all() {
        let matches = match topic {
            Topic::Pattern => Glob::new(name, channel.len()).is_some_and(|it| it.matches(channel)),
            _ => name == channel,
        };
        if matches {
            caller.client.push(&encode_push(*topic, name, event));
        }
    }
}
