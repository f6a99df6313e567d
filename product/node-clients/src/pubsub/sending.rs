//! Sends messages to the nodes with subscribers, and holds back the replies that must follow (P18).
//!
//! A message has one of two sources. A client's node sends that of a `PUBLISH`. *Every replica*
//! sends those of an entry that it applies: keyspace events, and the messages of transactions and
//! scripts. The receivers drop the copies (`delivery.rs`). So no leader's death loses a message,
//! and a follower may answer for its shard as soon as its own copies are acknowledged.
//!
//! Invariant: no reply shows a command before all its subscribers have its messages. So a command
//! that begins later publishes behind those messages.

use std::cell::LazyCell;

use flotilla_kv::Publication;
use flotilla_kv::scripts::Message;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::probe::{self, Step};
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{ChannelItem, ChannelUpdate, EntryHead, Topic};
use flotilla_node_shards::Shards;
use flotilla_node_shards::held_replies::Ticket;
use flotilla_node_shards::replica::Replica;
use flotilla_node_shards::replica::publishing::Published;
use flotilla_shard::{META, NodeId, slot_of};

use super::PubSub;
use super::delivery::{Audience, channel_topic};
use super::session::{Phase, Session};
use super::subscribers::Subscribers;
use crate::connection::Connections;

/// A message of an entry.
pub(super) struct Logged {
    pub(super) message: Message,
    /// For a keyspace event, the primary of the key's slot. A cluster client subscribes on each
    /// primary, and must get the event from only one.
    primary: Option<NodeId>,
}

impl Logged {
    pub(super) fn audience_at(&self, node: NodeId) -> Audience {
        if self.primary.is_none_or(|it| it == node) { Audience::All } else { Audience::PlainPort }
    }
}

impl PubSub {
    /// Publishes a message that no log has. Returns the ticket for which its reply must wait, if
    /// another node has a subscriber.
    pub(crate) fn publish(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        connections: &mut Connections,
        message: &Message,
    ) -> Option<Ticket> {
        self.deliver(connections, Audience::All, message);
        if !self.is_ordered {
            Self::broadcast(io, connections, message, |_| Audience::All);
            return None;
        }
        let wants = interest_in(facts.me, message, [&self.subscribers, &self.joining]);
        let ticket = self.last_ticket.next();
        let is_open_peer = |it: &&mut Session| it.peer != facts.me && it.phase == Phase::Open;
        for session in self.sessions.values_mut().filter(is_open_peer) {
            if wants(session.peer) {
                session.add_unlogged(item_of(message, Audience::All), ticket);
                self.last_ticket = ticket;
                self.is_busy = true;
            } else if let Some(probe) = probe::installed() {
                // The simulator checks that no subscriber needed this message.
                probe(META, Step::Filtered(session.peer, message));
            }
        }
        (self.last_ticket == ticket).then_some(ticket)
    }

    /// Sends the messages of the entries that the local replicas have applied.
    pub(super) fn send_published(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        connections: &mut Connections,
    ) {
        for Published { head, publications } in std::mem::take(&mut shards.replies.published) {
            let messages = self.messages_of(facts, io, shards, publications);
            if !self.is_ordered {
                self.broadcast_logged(facts, io, connections, messages);
            } else if let Some(ticket) = self.send_entry(facts.me, head, &messages) {
                shards.held_replies.hold(head.shard, ticket);
            }
        }
    }

    pub(super) fn messages_of(
        &self,
        facts: &Facts,
        io: &Io,
        shards: &Shards,
        publications: Vec<Publication>,
    ) -> Vec<Logged> {
        let mut messages = Vec::new();
        for publication in publications {
            match publication {
                Publication::Message(message) => messages.push(Logged { message, primary: None }),
                Publication::Event(event) if self.wants_key_events => {
                    let primary = shards.primary_of(facts, io, slot_of(&event.key));
                    let primary = primary.or(Some(facts.me));
                    let both = self.classes.messages_of(event).into_iter().flatten();
                    messages.extend(both.map(|message| Logged { message, primary }));
                }
                Publication::Event(_) => {}
            }
        }
        messages
    }

    /// Sends each node the messages of an entry that it wants. Returns the ticket for which the
    /// shard's replies must wait, if a node must acknowledge.
    fn send_entry(&mut self, me: NodeId, head: EntryHead, messages: &[Logged]) -> Option<Ticket> {
        let tables = [&self.subscribers, &self.joining];
        let ticket = self.last_ticket.next();
        // The replica's table has changes whose messages the replica has not sent.
        let is_after_gap = head.since.next() == head.index;
        let wants: Vec<_> =
            messages.iter().map(|it| interest_in(me, &it.message, tables)).collect();
        for session in self.sessions.values_mut().filter(|it| it.phase == Phase::Open) {
            let peer = session.peer;
            let mut wanted =
                messages.iter().zip(&wants).filter(|(_, wants)| wants(peer)).peekable();
            let listens = || tables.iter().any(|table| table.has_any_of(me, peer));
            if wanted.peek().is_none() && !(is_after_gap && listens()) {
                continue;
            }
            tell_position(session, head);
            for (logged, _) in wanted {
                session.add(item_of(&logged.message, logged.audience_at(peer)));
            }
            session.hold(ticket);
            self.last_ticket = ticket;
        }
        (self.last_ticket == ticket).then_some(ticket)
    }
}

/// Tells a peer how far the local replicas have sent their messages. The peer can then tell a
/// replica that begins later from a gap. The replicas' messages must all be sent.
pub(super) fn tell_positions(session: &mut Session, shards: &Shards) {
    assert!(shards.replies.published.is_empty(), "a position follows the messages before it");
    for head in shards.replicas.values().filter_map(Replica::published_through) {
        if session.covered.get(&head.shard).and_then(|it| it.told) != Some(head.index) {
            tell_position(session, head);
        }
    }
}

fn tell_position(session: &mut Session, head: EntryHead) {
    let covered = session.covered.get_or_default(head.shard);
    covered.told = Some(head.index);
    let since = head.since.max(covered.opened_at);
    session.signal(ChannelUpdate::Entry(EntryHead { since, ..head }));
}

/// Returns a function that says whether a node has a known subscriber for a message.
pub(super) fn interest_in<'a>(
    me: NodeId,
    message: &'a Message,
    tables: [&'a Subscribers; 2],
) -> impl Fn(NodeId) -> bool + use<'a> {
    let topic = channel_topic(message.is_sharded);
    let channel = &message.channel[..];
    let patterns = LazyCell::new(move || tables.map(|table| table.patterns_for(topic, channel)));
    move |node| {
        tables.iter().any(|table| table.has(me, node, topic, channel))
            || tables.iter().zip(patterns.iter()).any(|(table, patterns)| {
                patterns.iter().any(|pattern| table.has(me, node, Topic::Pattern, pattern))
            })
    }
}

/// The item that carries a message.
pub(super) fn item_of(message: &Message, audience: Audience) -> ChannelItem<'_> {
    let update = match audience {
        Audience::All => ChannelUpdate::Message(&message.message),
        Audience::PlainPort => ChannelUpdate::ForeignEvent(&message.message),
    };
    (channel_topic(message.is_sharded), &message.channel, update)
}
