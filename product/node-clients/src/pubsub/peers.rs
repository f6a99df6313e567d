//! Pub/sub packets from other nodes, and the exchange of subscriber counts.
//!
//! The counts serve the replies to `PUBLISH` and `PUBSUB`, and the [filters](super::filters). A
//! node requests the counts on each new link and repeats the request until the peer answers,
//! because a newly founded peer ignores nodes that it does not yet know as members.
//!
//! The answer is a `Reset`, followed by all counts. After that, the peer sends each changed count
//! at the end of its turn. A count is absolute, so a repeat does no harm. The counts of a peer hold
//! for one link, and are dropped with that link. `node-io/transport/codec` has the format of the
//! updates.

use std::collections::BTreeSet;
use std::iter;

use flotilla_kv::rare::Limit;
use flotilla_kv::scripts::Message;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{
    ChannelItem, ChannelItems, ChannelUpdate, LinkError, PacketKind, Topic, put_channel,
};
use flotilla_raft::Time;
use flotilla_shard::NodeId;

use super::delivery::Audience;
use super::filters::FilterLease;
use super::subscribers::Subscribers;
use super::{NAMES_PER_TURN, PubSub};
use crate::connection::Subscription;
use crate::settings::Settings;

/// The counts that this node has requested from its peers, and those that it owes them.
#[derive(Debug, Default)]
pub(super) struct CountExchange {
    requests: SmallMap<NodeId, CountRequest>,
    /// The subscriptions whose changed counts have not been sent yet.
    changed: BTreeSet<Subscription>,
    /// The time of the last packet from any peer; may be later than the last turn.
    last_packet_at: Time,
}

/// The state of the request for another node's subscriber counts.
#[derive(Debug, Default)]
struct CountRequest {
    /// Whether that node has sent all its counts on the current link.
    has_counts: bool,
    /// When this node last requested the counts.
    requested_at: Option<Time>,
    /// The lease under which this node relies on the counts.
    lease: FilterLease,
}

impl CountExchange {
    pub(super) fn note_change(&mut self, subscription: &Subscription) {
        self.changed.insert(subscription.clone());
    }

    /// Whether changed counts are due. Before the founding the node keeps the changes: a peer may
    /// be founded first and have asked already.
    pub(super) fn has_news(&self, facts: &Facts) -> bool {
        !self.changed.is_empty() && facts.is_founded()
    }

    /// Sends a turn's share of the changed counts to all peers. The simulator may shrink that share
    /// to one count.
    pub(super) fn send_changes(&mut self, facts: &Facts, io: &mut Io, subscribers: &Subscribers) {
        for (topic, name) in iter::from_fn(|| self.changed.pop_first())
            .take(Limit::SharedNames.of(NAMES_PER_TURN, 1))
        {
            let count = subscribers.local(topic).get(&name).map_or(0, |conns| conns.len() as u64);
            send_to_peers(facts, io, (topic, &name, ChannelUpdate::Subscribers(count)));
        }
    }

    pub(super) fn are_all_sent(&self) -> bool {
        self.changed.is_empty()
    }

    /// Returns whether a peer need not get a message for which it has no known subscriber.
    /// Requests a lease when one is due.
    pub(super) fn try_skip(&mut self, facts: &Facts, io: &mut Io, node: NodeId) -> bool {
        // A script's messages come with a packet, which may be much later than the last turn. By
        // the turn's time, a filter lease that has ended could still look valid.
        let now = facts.last_now.time.max(self.last_packet_at);
        let remote = self.request(node);
        // Without the peer's counts, no subscriber is known, and none is ruled out.
        if !remote.has_counts {
            return false;
        }
        if remote.lease.on_unwanted(now) {
            signal(io, node, ChannelUpdate::RequestFilter);
        }
        remote.lease.is_valid(now)
    }

    fn request(&mut self, node: NodeId) -> &mut CountRequest {
        self.requests.get_or_insert(node, CountRequest::default)
    }
}

impl PubSub {
    /// Handles a peer's packet of messages, subscriber counts and `notify-keyspace-events`.
    pub fn on_packet(
        &mut self,
        io: &mut Io,
        settings: &mut Settings,
        node: NodeId,
        body: &[u8],
    ) -> Result<(), LinkError> {
        let mut has_only_messages = true;
        for item in ChannelItems::new(body) {
            let (topic, name, update) = item?;
            let message = |payload: &[u8]| Message {
                is_sharded: topic == Topic::ShardChannel,
                channel: name.to_vec(),
                message: payload.to_vec(),
            };
            has_only_messages &=
                matches!(update, ChannelUpdate::Message(_) | ChannelUpdate::ForeignEvent(_));
            match update {
                ChannelUpdate::Message(payload) => self.inbox.push(Audience::All, message(payload)),
                ChannelUpdate::ForeignEvent(payload) => {
                    self.inbox.push(Audience::PlainPort, message(payload));
                }
                ChannelUpdate::Subscribers(count) => {
                    self.subscribers.set_remote(node, topic, name, count);
                }
                ChannelUpdate::Reset => {
                    self.subscribers.forget(node);
                    self.counts.request(node).has_counts = true;
                }
                ChannelUpdate::EventClasses(version) => self.classes.adopt(settings, name, version),
                ChannelUpdate::RequestCounts => self.send_all_counts(io, node),
                ChannelUpdate::RequestFilter => self.grants.on_request(node),
                ChannelUpdate::GrantFilter => self.counts.request(node).lease.on_granted(),
                // The link keeps its order, so this node has all counts that preceded the request.
                ChannelUpdate::RequestAck(round) => signal(io, node, ChannelUpdate::Ack(round)),
                ChannelUpdate::Ack(round) => self.grants.on_ack(node, round),
            }
        }
        if !has_only_messages {
            self.update_wants_key_events();
        }
        Ok(())
    }

    /// Drops the subscriber counts and the leases of a node whose link has closed.
    pub fn on_peer_lost(&mut self, node: NodeId) {
        self.grants.on_peer_lost(node);
        self.counts.requests.remove(&node);
        self.subscribers.forget(node);
        self.update_wants_key_events();
    }

    /// Requests a node's subscriber counts until they arrive, at most once per election timeout.
    /// The node calls this for the packets that it receives, so the request needs no timer.
    pub fn request_counts(&mut self, facts: &Facts, io: &mut Io, node: NodeId, now: Time) {
        self.counts.last_packet_at = now;
        let remote = self.counts.request(node);
        let pause = facts.options.election_timeout_ms * 1_000;
        if remote.has_counts || remote.requested_at.is_some_and(|at| now.since(at) < pause) {
            return;
        }
        remote.requested_at = Some(now);
        signal(io, node, ChannelUpdate::RequestCounts);
    }

    /// Answers a peer's request: replaces all that the peer knows of this node's subscribers.
    fn send_all_counts(&self, io: &mut Io, node: NodeId) {
        signal(io, node, ChannelUpdate::Reset);
        self.classes.item().inspect(|item| send_to(io, node, *item));
        for (topic, name, count) in self.subscribers.local_counts() {
            send_to(io, node, (topic, name, ChannelUpdate::Subscribers(count)));
        }
    }
}

/// The connected peers, once the cluster is founded.
pub(super) fn pubsub_peers(facts: &Facts, io: &Io) -> Vec<NodeId> {
    if facts.is_founded() { io.linked_nodes() } else { Vec::new() }
}

pub(super) fn send_to_peers(facts: &Facts, io: &mut Io, item: ChannelItem<'_>) {
    for node in pubsub_peers(facts, io) {
        send_to(io, node, item);
    }
}

/// Sends an update that has no name.
pub(super) fn signal(io: &mut Io, node: NodeId, update: ChannelUpdate<'_>) {
    send_to(io, node, (Topic::Channel, b"", update));
}

/// Queues an update for a peer. Drops the update if the peer has no outbox.
pub(super) fn send_to(io: &mut Io, node: NodeId, item: ChannelItem<'_>) {
    if let Some(outbox) = io.peers.outbox(node) {
        outbox.add(PacketKind::Channels, |out| put_channel(out, item));
    }
}
