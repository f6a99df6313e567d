//! Sentinel: tells clients which node to use, and tells them again when that node fails.
//!
//! Every node serves every key, so the "master" is only a recommendation. Each node computes the
//! master of a client from the client's IP address and from the nodes that serve, by rendezvous
//! hashing [Thaler and Ravishankar 1998]. Nodes that see the same links therefore agree without any
//! message, and the loss of a node moves only the clients of that node.

use flotilla_kv::execute::Glob;
use flotilla_kv::scripts::Message;
use flotilla_shard::{MemberState, NodeId};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::clients::connection::{Caller, Client, Connections};
use crate::clients::pubsub::encode_push;
use crate::context::Context;
use crate::event::PortKind;
use crate::shards::Shards;
use crate::status::NodeStatus;
use crate::transport::codec::Topic;

/// The name under which clients ask for the cluster: the name in Redis's examples.
pub const SENTINEL_MASTER_NAME: &str = "mymaster";

/// Tells the subscribers on the Sentinel port about new masters.
#[derive(Debug, Default)]
pub(crate) struct Announcer {
    /// The last candidates that were not empty; `None` until a client has used the port.
    announced: Option<Vec<NodeStatus>>,
}

impl Announcer {
    /// Begins to follow the candidates. A node whose port nobody uses pays nothing for them.
    pub(crate) fn enable(&mut self) {
        self.announced.get_or_insert_default();
    }

    /// Sends `+switch-master` to each subscriber whose master has changed.
    #[inline]
    pub(crate) fn end_turn(
        &mut self,
        cx: &Context,
        shards: &Shards,
        connections: &mut Connections,
    ) {
        if let Some(announced) = &mut self.announced {
            announce(cx, shards, connections, announced);
        }
    }
}

#[inline(never)]
fn announce(
    cx: &Context,
    shards: &Shards,
    connections: &mut Connections,
    announced: &mut Vec<NodeStatus>,
) {
    let ids = candidate_ids(cx, shards);
    if ids.is_empty() || ids.iter().map(|id| id.0).eq(announced.iter().map(|node| node.id)) {
        return;
    }
    let before = std::mem::replace(announced, candidates(cx, shards));
    for conn in connections.ids_where(|it| it.client.port_kind() == PortKind::Sentinel) {
        let Some(caller) = connections.get_mut(conn) else { continue };
        for message in events(&caller.client, &before, announced) {
            deliver(caller, &message);
        }
        connections.schedule_flush(conn);
    }
}

/// The nodes that may be a client's master, ascending; none if this node is cut off.
pub(crate) fn candidates(cx: &Context, shards: &Shards) -> Vec<NodeStatus> {
    let ids = candidate_ids(cx, shards);
    cx.node_statuses().into_iter().filter(|node| ids.contains(&NodeId(node.id))).collect()
}

fn candidate_ids(cx: &Context, shards: &Shards) -> Vec<NodeId> {
    let is_active = |node: &NodeId| {
        cx.members.member(*node).is_some_and(|member| member.state == MemberState::Active)
    };
    let mut nodes: Vec<NodeId> = cx.node_ids().filter(is_active).collect();
    let members = nodes.len();
    nodes.retain(|node| *node == cx.me || cx.peers.is_linked(*node));
    let has_leaders = || cx.data_shards.iter().all(|shard| shards.target_of(cx, *shard).is_some());
    if 2 * nodes.len() <= members && !has_leaders() {
        return Vec::new();
    }
    let peer = |node: &NodeId| cx.peers.map.get(node);
    nodes.retain(|node| peer(node).map_or(!cx.is_stopping, |peer| peer.stop_ticket.is_none()));
    // A node that loads its data or has a full disk is still better than no node.
    let is_fit = |node: &NodeId| peer(node).map_or(cx.announcement.fit, |peer| peer.is_fit);
    if nodes.iter().any(is_fit) {
        nodes.retain(is_fit);
    }
    nodes
}

/// The master of a client: the candidate with the highest hash of its name and the client's IP.
pub(crate) fn master_of<'a>(
    client: &Client,
    candidates: &'a [NodeStatus],
) -> Option<&'a NodeStatus> {
    let remote = client.remote();
    let host = xxh3_64(remote.rsplit_once(':').map_or(remote, |(ip, _)| ip).as_bytes());
    candidates.iter().max_by_key(|node| xxh3_64_with_seed(node.name.as_bytes(), host))
}

/// The events that tell a client of a change of the candidates; none if its master stays.
fn events(client: &Client, before: &[NodeStatus], after: &[NodeStatus]) -> Vec<Message> {
    let masters = master_of(client, before).zip(master_of(client, after));
    let Some((old, new)) = masters.filter(|(old, new)| old.id != new.id) else { return Vec::new() };
    let [from, to] = [old, new].map(|it| format!("{} {}", client.reachable_ip(&it.ip), it.port));
    // node-redis does not subscribe to `+switch-master`, but asks again after either `sdown`.
    let is_down = after.iter().all(|node| node.id != old.id);
    let (channel, node) = if is_down { ("+sdown", &from) } else { ("-sdown", &to) };
    let event = |channel: &str, text: String| Message {
        is_sharded: false,
        channel: channel.into(),
        message: text.into(),
    };
    vec![
        event(channel, format!("master {SENTINEL_MASTER_NAME} {node}")),
        event("+switch-master", format!("{SENTINEL_MASTER_NAME} {from} {to}")),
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
