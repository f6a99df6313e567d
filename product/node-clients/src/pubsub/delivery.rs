//! Delivers the batches of the sessions to the local subscribers (P18).
//!
//! All replicas of a shard send the same messages. The node keeps its *position* in each shard's
//! log, and delivers an entry's messages from the first copy that goes beyond that position.
//!
//! A replica that has restarted, or has loaded a snapshot, has skipped entries. Its batch then
//! waits until another replica has covered that gap. If none does, the node closes its subscribers.
//!
//! A budget per turn keeps a flood of messages from delaying the node's other work. The node
//! acknowledges only delivered batches, so the budget slows the publishers too.
//!
//! Invariant: a batch that the budget has interrupted goes on before any other.

use std::cell::LazyCell;

use flotilla_kv::rare::Limit;
use flotilla_kv::scripts::Message;
use flotilla_node_base::event::PortKind;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::transport::codec::{
    ChannelItem, ChannelItems, ChannelUpdate, EntryHead, Topic,
};
use flotilla_resp::encode;
use flotilla_shard::NodeId;

use super::notifications::key_of_event;
use super::{Env, PubSub};
use crate::connection::Connections;

/// The bytes of messages that a turn delivers, after which later messages wait.
pub const BYTES_PER_TURN: usize = 4 << 20;
/// The fixed cost of a message for one receiver, in bytes.
const MESSAGE_COST_BYTES: usize = 128;
/// Once the copies of a message take this many bytes, its further subscribers share one.
const COPIED_BYTES_MAX: usize = 1 << 20;
/// Sharing a shorter message would save little.
const SHARED_BYTES_MIN: usize = 1 << 10;
/// A batch waits this long for a gap to be covered, microseconds. Replicas tell their positions at
/// each tick.
const GAP_MICROS_MAX: u64 = 1_000_000;

/// The subscribers of a node that get a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    All,
    /// Only the clients of the plain port.
    PlainPort,
}

/// A batch whose delivery the budget has interrupted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interrupted {
    peer: NodeId,
    /// The number of the session.
    number: u64,
}

/// The end of an attempt to deliver a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Delivered,
    /// An entry waits behind a gap.
    Stalled,
    /// The turn's budget is spent.
    Interrupted,
}

impl PubSub {
    /// Delivers the received batches, one of each session in turn, within the budget.
    pub(super) fn deliver_batches(&mut self, facts: &Facts, env: &mut Env<'_>) {
        if !self.may_deliver(env.metadata.may_deliver_messages()) {
            return;
        }
        if let Some(Interrupted { peer, number }) = self.interrupted.take() {
            let session = self.sessions.get(&peer);
            if !session.is_some_and(|it| it.number == number && !it.is_absent()) {
                // The session has ended, perhaps in the middle of an entry.
                self.close_subscribers();
            } else if self.deliver_batch(facts, env, peer) == Progress::Interrupted {
                return;
            }
        }
        let mut has_progressed = true;
        while std::mem::take(&mut has_progressed) {
            let waiting = self.sessions.values().filter(|session| !session.inbox.is_empty());
            let mut peers: Vec<NodeId> = waiting.map(|session| session.peer).collect();
            // A peer that fills each turn's budget must not starve the others.
            peers.sort_by_key(|peer| Some(*peer) <= self.last_served);
            for peer in peers {
                if !self.has_budget() {
                    return;
                }
                self.last_served = Some(peer);
                match self.deliver_batch(facts, env, peer) {
                    Progress::Delivered => has_progressed = true,
                    Progress::Stalled => {}
                    Progress::Interrupted => return,
                }
            }
        }
    }

    /// Whether the node may deliver batches. Without subscribers, stale users do no harm.
    pub(super) fn may_deliver(&self, has_current_users: bool) -> bool {
        has_current_users || !self.subscribers.has_local()
    }

    /// Delivers the first batch of a session's inbox, from where its delivery has stopped.
    fn deliver_batch(&mut self, facts: &Facts, env: &mut Env<'_>, peer: NodeId) -> Progress {
        let Some(session) = self.sessions.get_mut(&peer) else { return Progress::Delivered };
        let Some(batch) = session.inbox.pop_front() else { return Progress::Delivered };
        let mut items = ChannelItems::new(batch.get(session.offset..).unwrap_or_default());
        // A batch stops only before an entry, or before a message that is no copy.
        let mut is_copy = false;
        let mut done_bytes;
        let progress = loop {
            done_bytes = items.position();
            // `on_packet` has refused malformed batches.
            let Some(Ok(item)) = items.next() else { break Progress::Delivered };
            match item.2 {
                ChannelUpdate::Message(_) | ChannelUpdate::ForeignEvent(_) if is_copy => {}
                ChannelUpdate::Message(_) | ChannelUpdate::ForeignEvent(_) => {
                    if !self.has_budget() || env.connections.is_copying_messages() {
                        break Progress::Interrupted;
                    }
                    if let Some((audience, message)) = message_in(item) {
                        self.deliver(env.connections, audience, &message);
                    }
                }
                ChannelUpdate::Unlogged => is_copy = false,
                ChannelUpdate::Entry(head) => match self.advance_position(facts, peer, head) {
                    Some(is_new) => is_copy = !is_new,
                    None => break Progress::Stalled,
                },
                _ => self.on_update(facts, env, peer, item),
            }
        };
        let Some(session) = self.sessions.get_mut(&peer) else { return progress };
        if progress == Progress::Delivered {
            session.on_delivered(facts);
        } else {
            session.offset += done_bytes;
            session.inbox.push_front(batch);
        }
        if progress == Progress::Interrupted {
            self.interrupted = Some(Interrupted { peer, number: session.number });
        }
        progress
    }

    /// Moves a shard's position to an entry that `peer` has sent. Returns whether the entry is new,
    /// or `None` if the entry must wait behind a gap.
    fn advance_position(&mut self, facts: &Facts, peer: NodeId, head: EntryHead) -> Option<bool> {
        let now = facts.last_now.time;
        let position = self.positions.get(&head.shard).copied().unwrap_or_default();
        let session = self.sessions.get_mut(&peer)?;
        let stalled_at = session.stalled_at.take().unwrap_or(now);
        if head.since > position && self.subscribers.has_local() {
            if now.since(stalled_at) < GAP_MICROS_MAX {
                session.stalled_at = Some(stalled_at);
                return None;
            }
            self.close_subscribers();
        }
        self.positions.insert(head.shard, position.max(head.index));
        Some(head.index > position)
    }

    /// Renews the budget: once for a turn's own messages, and once for those of peers.
    pub(crate) fn renew_budget(&mut self) {
        self.spent_bytes = 0;
    }

    /// Whether this turn may deliver more messages. The simulator may shrink the budget to one
    /// byte.
    pub(crate) fn has_budget(&self) -> bool {
        self.spent_bytes < Limit::DeliveredBytes.of(BYTES_PER_TURN, 1)
    }

    /// Delivers a message to the local subscribers; a keyspace notification only to those whose
    /// user has a permission for the key.
    pub(super) fn deliver(
        &mut self,
        connections: &mut Connections,
        audience: Audience,
        message: &Message,
    ) {
        self.spent_bytes += cost_of(message) + self.subscribers.take_compared_bytes();
        let topic = channel_topic(message.is_sharded);
        let channel = &message.channel[..];
        if self.joining.has_local() {
            self.note_passed_over(topic, channel);
        }
        if !self.subscribers.has_local() {
            return;
        }
        let key = key_of_event(message);
        let mut copies_left = copies_of(message);
        let mut shared = None;
        for (topic, name) in self.subscribers.names_for(topic, channel) {
            let Some(conns) = self.subscribers.local(topic).get(name) else { continue };
            let push = LazyCell::new(|| encode_push(topic, name, message));
            let head = LazyCell::new(|| encode_head(topic, name, channel, 0));
            self.spent_bytes += conns.len() * cost_of(message);
            for &conn in conns {
                // A closed client with many subscriptions stays in the table for some turns.
                let Some(caller) = connections.get_mut(conn) else { continue };
                if (audience != Audience::All && caller.client.port_kind() != PortKind::Plain)
                    || key.is_some_and(|key| !caller.client.user().may_access_key(key))
                {
                    continue;
                }
                if copies_left > 0 {
                    copies_left -= 1;
                    caller.client.push(&push);
                    connections.schedule_flush(conn);
                } else {
                    let tail =
                        shared.get_or_insert_with(|| connections.share(encode_tail(message)));
                    connections.push_shared(conn, &head, tail);
                }
            }
        }
    }
}

/// The number of subscribers that get a copy of their own. The simulator may let all share one.
fn copies_of(Message { message, .. }: &Message) -> usize {
    if message.len() < Limit::DeliveredBytes.of(SHARED_BYTES_MIN, 1) {
        return usize::MAX;
    }
    Limit::DeliveredBytes.of(1 + COPIED_BYTES_MAX / message.len(), 0)
}

/// The topic of a channel or a shard channel.
pub(super) fn channel_topic(is_sharded: bool) -> Topic {
    if is_sharded { Topic::ShardChannel } else { Topic::Channel }
}

/// The cost of a message for one receiver, bytes.
pub(super) fn cost_of(message: &Message) -> usize {
    message.channel.len() + message.message.len() + MESSAGE_COST_BYTES
}

/// Encodes a message for the clients that have subscribed to `name`.
pub(crate) fn encode_push(
    topic: Topic,
    name: &[u8],
    Message { channel, message, .. }: &Message,
) -> Vec<u8> {
    let mut push = encode_head(topic, name, channel, message.len());
    encode::bulk(&mut push, message);
    push
}

/// Encodes such a push up to the message itself, with room for this many more bytes.
fn encode_head(topic: Topic, name: &[u8], channel: &[u8], spare_bytes: usize) -> Vec<u8> {
    let words: &[&[u8]] = match topic {
        Topic::Channel => &[b"message", channel],
        Topic::Pattern => &[b"pmessage", name, channel],
        Topic::ShardChannel => &[b"smessage", channel],
    };
    let mut head = Vec::with_capacity(name.len() + channel.len() + spare_bytes + 64);
    encode::push_header(&mut head, words.len() + 1);
    for word in words {
        encode::bulk(&mut head, word);
    }
    head
}

/// Encodes the rest of such a push, which is equal for all subscribers.
fn encode_tail(Message { message, .. }: &Message) -> Vec<u8> {
    let mut tail = Vec::with_capacity(message.len() + 32);
    encode::bulk(&mut tail, message);
    tail
}

/// The message in an item, with its audience; `None` for other items.
pub(super) fn message_in((topic, name, update): ChannelItem<'_>) -> Option<(Audience, Message)> {
    let (audience, payload) = match update {
        ChannelUpdate::Message(payload) => (Audience::All, payload),
        ChannelUpdate::ForeignEvent(payload) => (Audience::PlainPort, payload),
        _ => return None,
    };
    let is_sharded = topic == Topic::ShardChannel;
    Some((audience, Message { is_sharded, channel: name.to_vec(), message: payload.to_vec() }))
}
