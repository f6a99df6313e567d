//! Pub/sub below feature level 6, for the rolling upgrade. The next release deletes this file.
//!
//! A node sends each message to all linked peers, and nobody acknowledges it. Only a shard's leader
//! publishes keyspace events. The client's node publishes the messages of a transaction or a
//! script, when it has the reply. A node requests a peer's counts on each new link, and drops them
//! with that link.

use std::collections::{BTreeMap, VecDeque};

use flotilla_kv::Publication;
use flotilla_kv::scripts::Message;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{ChannelItem, ChannelUpdate};
use flotilla_node_requests::ReplyKind;
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::NodeId;

use super::PubSub;
use super::delivery::{Audience, cost_of, message_in};
use super::peers::{send_to, signal};
use super::sending::{Logged, item_of};
use crate::connection::Connections;
use crate::settings::Settings;

/// With more bytes in the inbox, a turn delivers messages whatever its budget. That bounds the
/// memory, since nothing slows the peers.
const INBOX_BYTES_MAX: usize = 16 << 20;

/// The state that only level 5 needs.
#[derive(Debug, Default)]
pub(super) struct Unordered {
    /// The time at which this node requests a peer's counts again; `NEVER` once it has them.
    requests: SmallMap<NodeId, Time>,
    /// The messages that are not delivered yet.
    pub(super) inbox: VecDeque<(Audience, Message)>,
    /// The cost of these messages for one receiver each.
    pub(super) inbox_bytes: usize,
    /// The messages of open transactions, by connection and reply slot. They outlast the
    /// connection, as the transaction does.
    uncommitted: BTreeMap<(ConnId, u64), Vec<Message>>,
    /// The messages of transactions that have just committed.
    committed: Vec<Message>,
}

impl Unordered {
    /// Requests a node's subscriber counts until they arrive, at most once per election timeout.
    pub(super) fn request_counts(&mut self, facts: &Facts, io: &mut Io, node: NodeId) {
        let now = facts.last_now.time;
        let due = self.requests.get_or_default(node);
        if *due <= now {
            *due = now + facts.options.election_timeout_ms * 1_000;
            signal(io, node, ChannelUpdate::RequestCounts);
        }
    }

    fn push(&mut self, audience: Audience, message: Message) {
        self.inbox_bytes += cost_of(&message);
        self.inbox.push_back((audience, message));
    }
}

impl PubSub {
    /// Handles an item outside a session.
    pub(super) fn on_unordered_item(
        &mut self,
        io: &mut Io,
        settings: &mut Settings,
        node: NodeId,
        item: ChannelItem<'_>,
    ) {
        // This node has closed the subscribers of level 5, and the peer is about to open a session.
        if self.is_ordered {
            return;
        }
        if let Some((audience, message)) = message_in(item) {
            return self.unordered.push(audience, message);
        }
        match item.2 {
            ChannelUpdate::Reset => _ = self.unordered.requests.insert(node, Time::NEVER),
            ChannelUpdate::RequestCounts => {
                signal(io, node, ChannelUpdate::Reset);
                self.classes.item().inspect(|item| send_to(io, node, *item));
                for (topic, name, count) in self.subscribers.local_counts() {
                    send_to(io, node, (topic, name, ChannelUpdate::Subscribers(count)));
                }
            }
            _ => {}
        }
        self.on_count(settings, node, item);
    }

    /// Drops the subscriber counts of a node whose link has closed.
    pub fn on_peer_lost(&mut self, node: NodeId) {
        if !self.is_ordered {
            self.unordered.requests.remove(&node);
            self.forget_subscribers_of(node);
        }
    }

    /// Delivers the messages of the inbox within the budget.
    pub(super) fn deliver_unordered(&mut self, connections: &mut Connections) {
        while (self.has_budget() || self.unordered.inbox_bytes > INBOX_BYTES_MAX)
            && let Some((audience, message)) = self.unordered.inbox.pop_front()
        {
            self.unordered.inbox_bytes -= cost_of(&message);
            self.deliver(connections, audience, &message);
        }
    }

    /// Publishes the keyspace events of an entry.
    pub(super) fn broadcast_logged(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        connections: &mut Connections,
        messages: Vec<Logged>,
    ) {
        for logged in messages {
            Self::broadcast(io, connections, &logged.message, |node| logged.audience_at(node));
            self.unordered.push(logged.audience_at(facts.me), logged.message);
        }
    }

    /// Sends a message to each linked peer, for the audience that `audience_of` names.
    pub(super) fn broadcast(
        io: &mut Io,
        connections: &mut Connections,
        message: &Message,
        audience_of: impl Fn(NodeId) -> Audience,
    ) {
        for node in io.linked_nodes() {
            send_to(io, node, item_of(message, audience_of(node)));
            if let Some(link) = io.peers.link(node) {
                // The node closes a congested link on which too many messages pile up.
                connections.note_message(link, message.channel.len() + message.message.len());
            }
        }
    }

    /// Publishes the messages that the reply of a script or a transaction has brought.
    pub(crate) fn publish_unordered(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        connections: &mut Connections,
        messages: Vec<Message>,
    ) {
        for message in messages {
            self.publish(facts, io, connections, &message);
        }
    }

    /// Publishes the messages and events of a call over several shards.
    pub(crate) fn publish_computed(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &Shards,
        connections: &mut Connections,
        publications: Vec<Publication>,
    ) {
        for logged in self.messages_of(facts, io, shards, publications) {
            if self.is_ordered {
                self.publish(facts, io, connections, &logged.message);
            } else {
                self.deliver(connections, logged.audience_at(facts.me), &logged.message);
                Self::broadcast(io, connections, &logged.message, |node| logged.audience_at(node));
            }
        }
    }

    /// Keeps a transaction's messages until the reply to its `EXEC`, which has this reply slot.
    pub(crate) fn publish_on_commit(&mut self, conn: ConnId, place: u64, messages: Vec<Message>) {
        self.unordered.uncommitted.insert((conn, place), messages);
    }

    /// Releases the messages of the transaction with this reply if the transaction has committed,
    /// and drops them otherwise.
    #[inline]
    pub(crate) fn on_final_reply(&mut self, conn: ConnId, place: u64, reply: &[u8]) {
        if let Some(mut messages) = self.unordered.uncommitted.remove(&(conn, place))
            && ReplyKind::of(reply) == ReplyKind::Array
        {
            self.unordered.committed.append(&mut messages);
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
        if !self.unordered.committed.is_empty() {
            let messages = std::mem::take(&mut self.unordered.committed);
            self.publish_unordered(facts, io, connections, messages);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_committed_transaction_publishes() {
        let replies = [("*1\r\n:0\r\n", true), ("_\r\n", false), ("-UNCERTAIN x\r\n", false)];
        for (reply, publishes) in replies {
            let (mut pubsub, conn) = (PubSub::default(), ConnId(1));
            pubsub.publish_on_commit(conn, 7, vec![Message::default()]);
            pubsub.on_final_reply(conn, 6, b"*0\r\n");
            assert!(pubsub.unordered.committed.is_empty(), "another command's reply");
            pubsub.on_final_reply(conn, 7, reply.as_bytes());
            assert_eq!(!pubsub.unordered.committed.is_empty(), publishes, "{reply}");
            assert!(pubsub.unordered.uncommitted.is_empty());
        }
    }
}
