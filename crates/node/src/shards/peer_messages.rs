//! The exchange between local replicas and peers: link status, Raft messages, announcements.

use flotilla_raft::{Input, ReplicaId};
use flotilla_shard::{NodeId, ShardId};

use crate::context::Context;
use crate::event::{Now, Output};
use crate::shards::Shards;
use crate::shards::replica::Replica;
use crate::shards::snapshots::create::strip_entries;
use crate::transport::codec::{Announcement, Capacity, RaftPacket};

impl Shards {
    /// Passes an input about the replicas on `node` to the Raft cores of all local replicas.
    pub(crate) fn notify_rafts_of_peer(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        input: fn(ReplicaId) -> Input,
        now: Now,
    ) {
        let shards: Vec<ShardId> = self.replicas.keys().copied().collect();
        for shard in shards {
            self.notify_raft_of_peer(cx, shard, (node, input), now);
        }
    }

    /// Counts a part of a packet from `node` as contact, in the shards that this node or `node`
    /// leads. A leader that has stepped down must not keep its followers from electing another.
    pub(crate) fn on_partial_packet(&mut self, cx: &mut Context, node: NodeId, now: Now) {
        for shard in self.replicas.shards_of(|_| true) {
            if self.leaders.get(shard).1.is_some_and(|leader| leader == node || leader == cx.me) {
                self.notify_raft_of_peer(cx, shard, (node, Input::Arriving), now);
            }
        }
    }

    /// Passes an input about the replicas on `node` to one shard's Raft core.
    pub(crate) fn notify_raft_of_peer(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        (node, input): (NodeId, fn(ReplicaId) -> Input),
        now: Now,
    ) {
        let Some(replica) = self.replicas.get(shard) else { return };
        for replica in replica.on_node(node) {
            self.step(cx, shard, input(replica), now);
        }
    }

    /// Delivers the Raft messages from the replicas on `node` to the local replicas.
    pub(crate) fn on_messages(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        packet: RaftPacket,
        now: Now,
    ) {
        for (shard, mut message) in packet.messages {
            let known = self.replicas.get(shard).and_then(|r| r.node_of(message.from));
            if known == Some(node) {
                if self.has_full_log(shard) {
                    strip_entries(&mut message.body);
                    self.decline_lease(shard);
                }
                self.step(cx, shard, Input::Message(message), now);
            }
        }
        for (shard, signal) in packet.signals {
            self.on_signal(cx, (shard, node), signal, now);
        }
    }

    /// Applies a peer's leader announcement, unless a newer one has already arrived.
    pub(crate) fn on_announcement(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        announcement: &Announcement,
        now: Now,
    ) {
        let Some(peer) = cx.peers.map.get_mut(&node) else { return };
        if announcement.generation >= peer.announcement_received {
            peer.announcement_received = announcement.generation;
            peer.is_fit = announcement.fit;
            (peer.capacities, peer.place) = (announcement.capacities, announcement.place);
            self.leaders.on_announcement(node, announcement);
            self.update_growth_limits(cx, now);
        }
    }

    /// Sends every peer its packets of this turn.
    pub(crate) fn flush_peers(&mut self, cx: &mut Context, now: Now) {
        self.watch_recoveries(cx, now);
        let lead = |replica: &Replica| Some((replica.shard, replica.lead.as_ref()?.term));
        let leads = || self.replicas.values().filter_map(lead);
        let (capacities, place) = (self.growth.own, self.growth.place());
        let has_room = !self.is_disk_full && capacities.disk != Capacity::Full;
        let has_indexes = self.readiness.shards_without_indexes().is_empty();
        let fit = has_room && has_indexes && !cx.is_stopping && !self.replicas.summary().is_partial;
        let announced = (cx.announcement.fit, cx.announcement.capacities, cx.announcement.place);
        if (fit, capacities, place) != announced
            || !leads().eq(cx.announcement.leads.iter().copied())
        {
            let (generation, leads) = (cx.announcement.generation + 1, leads().collect());
            cx.announcement = Announcement { generation, fit, capacities, place, leads };
        }
        let first = cx.outputs.len();
        for peer in cx.peers.map.values_mut() {
            let Some(conn) = peer.link.filter(|_| peer.has_output(&cx.announcement)) else {
                continue;
            };
            let Some(link) = cx.links.get_mut(conn) else { continue };
            let next_frame = &mut link.next_frame;
            let memory = cx.pool.bytes(peer.outbox.bytes());
            let bytes =
                peer.flush(memory, next_frame, &cx.announcement, cx.durable_through, now.wall_ms);
            cx.outputs.push(Output::Send { conn, bytes });
            if std::mem::take(&mut peer.outbox.has_wakeups) {
                // The wakeup should be there before any node has acknowledged the push (P17).
                cx.outputs[first..].rotate_right(1);
            }
        }
    }
}
