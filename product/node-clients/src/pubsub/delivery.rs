//! Sends messages to local subscribers and to peers.
//!
//! The publisher's node delivers a message to its own subscribers at once, and sends it to the
//! linked peers. A peer keeps the message in its [`Inbox`] until the end of its turn, and forwards
//! nothing. Links and the inbox keep their order, so one client's messages arrive in order, at most
//! once.
//!
//! A budget per turn keeps a flood of messages from delaying the node's other work. This file
//! charges the budget, and never drops a message for it: callers ask [`PubSub::has_budget`] before
//! they publish more.

use std::cell::LazyCell;
use std::collections::VecDeque;

use flotilla_kv::rare::Limit;
use flotilla_kv::scripts::Message;
use flotilla_node_base::event::PortKind;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::probe::{self, Step};
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{ChannelUpdate, Topic};
use flotilla_resp::encode;
use flotilla_shard::{META, NodeId};

use super::PubSub;
use super::notifications::key_of_event;
use super::peers::{pubsub_peers, send_to};
use crate::connection::Connections;

/// The bytes of messages that a turn delivers and sends, after which later messages wait.
pub const BYTES_PER_TURN: usize = 4 << 20;
/// The fixed cost of a message for one receiver, in bytes.
const MESSAGE_COST_BYTES: usize = 128;
/// With more bytes in the inbox, a turn delivers messages whatever its budget. That bounds the
/// memory, since nothing slows the peers.
const INBOX_BYTES_MAX: usize = 16 << 20;

/// The subscribers of a node that get a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    All,
    /// Only the clients of the plain port. A cluster client subscribes on each node, and must get a
    /// keyspace event from only one.
    PlainPort,
}

/// The messages from peers that are not delivered yet.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    messages: VecDeque<(Audience, Message)>,
    /// The cost of these messages for one receiver each.
    bytes: usize,
}

impl Inbox {
    pub(super) fn push(&mut self, audience: Audience, message: Message) {
        self.bytes += cost_of(&message);
        self.messages.push_back((audience, message));
    }

    fn pop(&mut self) -> Option<(Audience, Message)> {
        self.messages.pop_front().inspect(|(_, message)| self.bytes -= cost_of(message))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }
}

impl PubSub {
    /// Publishes messages to the subscribers on all nodes.
    pub fn publish(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        connections: &mut Connections,
        messages: impl IntoIterator<Item = Message>,
    ) {
        for message in messages {
            self.broadcast(facts, io, connections, &message, |_| Audience::All);
        }
    }

    /// Publishes the messages of the transactions that have committed.
    #[inline]
    pub(crate) fn publish_committed(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        connections: &mut Connections,
    ) {
        if let Some(messages) = self.transactions.take_committed() {
            self.publish(facts, io, connections, messages);
        }
    }

    /// Delivers the messages from peers within the budget, and renews the budget. Local requests
    /// run first, because a client may subscribe and have another client publish without waiting
    /// for the confirmation.
    pub(crate) fn deliver_peer_messages(&mut self, connections: &mut Connections) {
        while (self.has_budget() || self.inbox.bytes > INBOX_BYTES_MAX)
            && let Some((audience, message)) = self.inbox.pop()
        {
            self.deliver(connections, audience, &message);
        }
        self.renew_budget();
    }

    /// Renews the budget: once for a turn's own messages, and once for those of peers.
    pub(crate) fn renew_budget(&mut self) {
        self.spent_bytes = 0;
    }

    /// The bytes of the peers' messages that wait for delivery.
    pub(crate) fn inbox_bytes(&self) -> usize {
        self.inbox.bytes
    }

    /// Whether this turn may deliver more messages. The simulator may shrink the budget to one
    /// byte.
    pub(crate) fn has_budget(&self) -> bool {
        self.spent_bytes < Limit::DeliveredBytes.of(BYTES_PER_TURN, 1)
    }

    /// Publishes a message on each node to the audience that `audience_of` names for that node.
    /// Skips the peers that are known to have no subscriber.
    pub(super) fn broadcast(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        connections: &mut Connections,
        message: &Message,
        audience_of: impl Fn(NodeId) -> Audience,
    ) {
        self.deliver(connections, audience_of(facts.me), message);
        let Message { channel, message: payload, .. } = message;
        let topic = channel_topic(message.is_sharded);
        let subscribers = &self.subscribers;
        let patterns = LazyCell::new(|| subscribers.patterns_for(topic, channel));
        for node in pubsub_peers(facts, io) {
            let is_wanted = subscribers.has_remote(node, topic, channel)
                || patterns.iter().any(|it| subscribers.has_remote(node, Topic::Pattern, it));
            // The peer's counts may be late, so only a filter lease allows the skip (`filters.rs`).
            if !is_wanted && self.counts.try_skip(facts, io, node) {
                // The simulator checks that no subscriber needed this message.
                if let Some(probe) = probe::installed() {
                    probe(META, Step::Filtered(node, message));
                }
                continue;
            }
            let update = match audience_of(node) {
                Audience::All => ChannelUpdate::Message(payload),
                Audience::PlainPort => ChannelUpdate::ForeignEvent(payload),
            };
            send_to(io, node, (topic, channel, update));
            if let Some(link) = io.peers.link(node) {
                // The node closes a congested link on which too many messages pile up.
                connections.note_message(link, channel.len() + payload.len());
            }
        }
    }

    /// Delivers a message to the local subscribers; a keyspace notification only to those whose
    /// user has a permission for the key.
    fn deliver(&mut self, connections: &mut Connections, audience: Audience, message: &Message) {
        self.spent_bytes += cost_of(message);
        let topic = channel_topic(message.is_sharded);
        let channel = &message.channel[..];
        let key = key_of_event(message);
        let patterns = self.subscribers.patterns_for(topic, channel).into_iter();
        let patterns = patterns.map(|pattern| (Topic::Pattern, pattern));
        for (topic, name) in [(topic, channel)].into_iter().chain(patterns) {
            let Some(conns) = self.subscribers.local(topic).get(name) else { continue };
            let push = encode_push(topic, name, message);
            self.spent_bytes += conns.len() * cost_of(message);
            for &conn in conns {
                // A closed client with many subscriptions stays in the table for some turns.
                if let Some(caller) = connections.get_mut(conn)
                    && (audience == Audience::All || caller.client.port_kind() == PortKind::Plain)
                    && key.is_none_or(|key| caller.client.user().may_access_key(key))
                {
                    caller.client.push(&push);
                    connections.schedule_flush(conn);
                }
            }
        }
    }
}

/// The topic of a channel or a shard channel.
pub(super) fn channel_topic(is_sharded: bool) -> Topic {
    if is_sharded { Topic::ShardChannel } else { Topic::Channel }
}

/// The cost of a message for one receiver, bytes.
fn cost_of(message: &Message) -> usize {
    message.channel.len() + message.message.len() + MESSAGE_COST_BYTES
}

/// Encodes a message for the clients that have subscribed to `name`.
pub(crate) fn encode_push(
    topic: Topic,
    name: &[u8],
    Message { channel, message, .. }: &Message,
) -> Vec<u8> {
    let words: &[&[u8]] = match topic {
        Topic::Channel => &[b"message", channel, message],
        Topic::Pattern => &[b"pmessage", name, channel, message],
        Topic::ShardChannel => &[b"smessage", channel, message],
    };
    let mut push = Vec::with_capacity(name.len() + channel.len() + message.len() + 64);
    encode::push_header(&mut push, words.len());
    for word in words {
        encode::bulk(&mut push, word);
    }
    push
}
