//! Pub/sub packets from other nodes, and the exchange of subscriber counts.
//!
//! The counts say which nodes need a message, and serve the replies to `PUBLISH` and `PUBSUB`. A
//! node begins each session with a *greeting*: a `Reset`, all its counts, and a request for an
//! acknowledgement. After that, the node sends each changed count at the end of its turn. A count
//! is absolute, so a repeat does no harm. `node-io/transport/codec` has the format of the updates.

use std::iter;

use flotilla_kv::rare::Limit;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{
    ChannelItem, ChannelItems, ChannelUpdate, LinkError, PacketKind, Segment, Topic, put_channel,
};
use flotilla_node_shards::held_replies::Ticket;
use flotilla_node_shards::replica::Replica;
use flotilla_shard::NodeId;

use super::sending::tell_positions;
use super::session::{self, Phase};
use super::subscribers::Subscribers;
use super::{Env, NAMES_PER_TURN, PubSub};
use crate::metadata::MetadataState;
use crate::settings::Settings;

impl PubSub {
    /// Handles a peer's packet.
    pub(crate) fn on_packet(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        (settings, metadata): (&mut Settings, &mut MetadataState),
        node: NodeId,
        body: &[u8],
    ) -> Result<(), LinkError> {
        self.is_busy = true;
        for item in ChannelItems::new(body) {
            match item? {
                (_, _, ChannelUpdate::Segment(segment)) if segment.to != facts.me => {
                    // A segment is relayed once.
                    if segment.from == node {
                        session::send(io, None, segment);
                    }
                }
                (_, _, ChannelUpdate::Segment(segment)) => {
                    self.on_segment(facts, io, node, &segment)?;
                }
                (_, _, ChannelUpdate::Absence(step, about, number)) => {
                    self.on_absence(facts, io, metadata, node, (step, about, number));
                }
                item => self.on_unordered_item(io, settings, node, item),
            }
        }
        Ok(())
    }

    /// Handles a segment for this node that has arrived on the link of `node`.
    fn on_segment(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        node: NodeId,
        segment: &Segment<'_>,
    ) -> Result<(), LinkError> {
        ChannelItems::new(segment.batch).try_for_each(|item| item.map(drop))?;
        self.update_sessions(facts, io);
        let peer = segment.from;
        let has_subscribers = self.has_subscribers_at(facts, peer);
        if let Some(session) = self.sessions.get_mut(&peer).filter(|_| peer != facts.me) {
            let via = (node != peer).then_some(node);
            session.on_segment(facts, io, segment, via, has_subscribers);
        }
        Ok(())
    }

    /// Handles any packet of a peer. A session that is not open then need not wait for a tick.
    #[inline]
    pub(crate) fn on_peer_heard(&mut self, facts: &Facts, io: &mut Io, node: NodeId) {
        if !self.is_ordered {
            return self.unordered.request_counts(facts, io, node);
        }
        if !self.notices.is_empty() {
            self.send_notices(facts, io, node);
        }
        if let Some(session) = self.sessions.get_mut(&node).filter(|it| it.phase != Phase::Open) {
            session.probe_soon(facts, io);
        }
    }

    /// Handles an item of a session that is no message.
    pub(super) fn on_update(
        &mut self,
        facts: &Facts,
        env: &mut Env<'_>,
        peer: NodeId,
        item: ChannelItem<'_>,
    ) {
        match item.2 {
            ChannelUpdate::Missed => self.close_subscribers(),
            ChannelUpdate::FanOut(is_announced) => self.on_fan_out(peer, is_announced),
            ChannelUpdate::Reset => {
                self.end_fan_out(peer, self.sessions.get(&peer).and_then(|it| it.peer_boot));
                self.forget_subscribers_of(peer);
            }
            ChannelUpdate::RequestAck(round) => self.acknowledge_counts(facts, env, peer, round),
            ChannelUpdate::Ack(round) => {
                if let Some(session) = self.sessions.get_mut(&peer) {
                    session.acked_round = round;
                }
            }
            _ => self.on_count(env.settings, peer, item),
        }
    }

    /// Handles a peer's subscriber count, or its value of `notify-keyspace-events`.
    pub(super) fn on_count(
        &mut self,
        settings: &mut Settings,
        node: NodeId,
        item: ChannelItem<'_>,
    ) {
        let (topic, name, update) = item;
        match update {
            ChannelUpdate::Subscribers(count) => {
                self.subscribers.set_remote(node, topic, name, count);
            }
            ChannelUpdate::Joining(count) => self.joining.set_remote(node, topic, name, count),
            ChannelUpdate::Reset => self.forget_subscribers_of(node),
            ChannelUpdate::EventClasses(version) => self.classes.adopt(settings, name, version),
            _ => return,
        }
        self.has_new_counts = true;
    }

    /// Answers a peer whose counts so far have all arrived. The positions tell the peer from which
    /// entries on its new subscribers get all messages.
    fn acknowledge_counts(&mut self, facts: &Facts, env: &mut Env<'_>, peer: NodeId, round: u64) {
        let has_subscribers = self.has_subscribers_at(facts, peer);
        let Some(session) = self.sessions.get_mut(&peer) else { return };
        let former = std::mem::replace(&mut session.phase, Phase::Open);
        if former != Phase::Open {
            for head in env.shards.replicas.values().filter_map(Replica::published_through) {
                session.covered.get_or_default(head.shard).opened_at = head.index;
            }
        }
        tell_positions(session, env.shards);
        // The peer may lack messages of the entries that were applied before the session.
        if has_subscribers && former == (Phase::Opening { may_listen: true }) {
            session.hold(Ticket::ALL);
        }
        session.signal(ChannelUpdate::Ack(round));
    }

    /// Begins the streams of the sessions that have just started.
    pub(super) fn greet_peers(&mut self, facts: &Facts) {
        for session in self.sessions.values_mut() {
            if !session.begin_greeting() {
                continue;
            }
            if session.peer != facts.me {
                session.signal(ChannelUpdate::Reset);
                self.classes.item().inspect(|item| session.add(*item));
                for (topic, name, count) in self.subscribers.local_counts() {
                    session.add((topic, name, ChannelUpdate::Subscribers(count)));
                }
                let joining = self.joining.local_counts().filter(|_| self.announces_joining);
                for (topic, name, count) in joining {
                    session.add((topic, name, ChannelUpdate::Joining(count)));
                }
            }
            session.signal(ChannelUpdate::RequestAck(self.waiters.round));
        }
    }

    /// Sends a turn's share of the changed counts to all peers. The simulator may shrink that share
    /// to one count.
    pub(super) fn send_changed_counts(&mut self, facts: &Facts, io: &mut Io) {
        let share = Limit::SharedNames.of(NAMES_PER_TURN, 1);
        let names: Vec<_> = iter::from_fn(|| self.changed.pop_first()).take(share).collect();
        for (topic, name) in names {
            let count = |table: &Subscribers| {
                table.local(topic).get(&name).map_or(0, |conns| conns.len() as u64)
            };
            let joining = if self.announces_joining { count(&self.joining) } else { 0 };
            let subscribers = count(&self.subscribers);
            self.tell_peers(facts, io, (topic, &name, ChannelUpdate::Subscribers(subscribers)));
            if self.is_ordered {
                self.tell_peers(facts, io, (topic, &name, ChannelUpdate::Joining(joining)));
            }
        }
    }

    /// Sends a count or the setting to all peers.
    pub(super) fn tell_peers(&mut self, facts: &Facts, io: &mut Io, item: ChannelItem<'_>) {
        if !self.is_ordered {
            return io.linked_nodes().into_iter().for_each(|node| send_to(io, node, item));
        }
        for session in self.sessions.values_mut().filter(|session| session.peer != facts.me) {
            session.add(item);
        }
    }

    /// Drops the subscriber counts of a peer.
    pub(super) fn forget_subscribers_of(&mut self, node: NodeId) {
        self.subscribers.forget(node);
        self.joining.forget(node);
        self.has_new_counts = true;
        self.is_busy = true;
    }

    /// Whether this node knows of a subscriber at `node`, which may be this node.
    pub(super) fn has_subscribers_at(&self, facts: &Facts, node: NodeId) -> bool {
        self.subscribers.has_any_of(facts.me, node) || self.joining.has_any_of(facts.me, node)
    }
}

/// Sends an update that has no name.
pub(super) fn signal(io: &mut Io, node: NodeId, update: ChannelUpdate<'_>) {
    send_to(io, node, (Topic::Channel, b"", update));
}

/// Queues an update for a peer. Drops the update if the peer has no link.
pub(super) fn send_to(io: &mut Io, node: NodeId, item: ChannelItem<'_>) {
    if let Some(outbox) = io.peers.outbox(node) {
        outbox.add(PacketKind::Channels, |out| put_channel(out, item));
    }
}
