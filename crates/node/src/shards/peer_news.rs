//! The exchange between local replicas and peers: link status, Raft messages, announcements.

use flotilla_raft::{Input, ReplicaId};
use flotilla_shard::{NodeId, ShardId};

use crate::context::Context;
use crate::event::{Now, Output};
use crate::shards::Shards;
use crate::shards::replica::Replica;
use crate::shards::snapshots::create::take_no_entries;
use crate::transport::codec::{Claims, RaftPacket, Room};

impl Shards {
    /// Passes an input about the replicas on `node` to the Raft cores of all local replicas.
    pub(crate) fn tell_rafts_of_peer(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        news: fn(ReplicaId) -> Input,
        now: Now,
    ) {
        let shards: Vec<ShardId> = self.replicas.keys().copied().collect();
        for shard in shards {
            self.tell_raft_of_peer(cx, shard, (node, news), now);
        }
    }

    /// Passes an input about the replicas on `node` to one shard's Raft core.
    pub(crate) fn tell_raft_of_peer(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        (node, news): (NodeId, fn(ReplicaId) -> Input),
        now: Now,
    ) {
        let Some(replica) = self.replicas.get(shard) else { return };
        for replica in replica.on_node(node) {
            self.step(cx, shard, news(replica), now);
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
                    take_no_entries(&mut message.body);
                }
                self.step(cx, shard, Input::Message(message), now);
            }
        }
    }

    /// Applies a peer's leader announcement, unless a newer one has already arrived.
    pub(crate) fn on_claims(&mut self, cx: &mut Context, node: NodeId, claims: &Claims, now: Now) {
        let Some(peer) = cx.peers.map.get_mut(&node) else { return };
        if claims.generation >= peer.claims_heard {
            peer.claims_heard = claims.generation;
            peer.is_fit = claims.fit;
            (peer.rooms, peer.place) = (claims.rooms, claims.place);
            self.leaders.on_claims(node, claims);
            self.look_for_growth(cx, now);
        }
    }

    /// Sends every peer its packets of this turn.
    pub(crate) fn flush_peers(&mut self, cx: &mut Context, now: Now) {
        let lead = |replica: &Replica| Some((replica.shard, replica.lead.as_ref()?.term));
        let leads = || self.replicas.values().filter_map(lead);
        let (rooms, place) = (self.growth.own, self.growth.place());
        let has_room = !self.lacks_room && rooms.disk != Room::Full;
        let fit = has_room && !cx.is_stopping && !self.replicas.glance().is_partial;
        let said = (cx.claims.fit, cx.claims.rooms, cx.claims.place);
        if (fit, rooms, place) != said || !leads().eq(cx.claims.leads.iter().copied()) {
            let (generation, leads) = (cx.claims.generation + 1, leads().collect());
            cx.claims = Claims { generation, fit, rooms, place, leads };
        }
        for peer in cx.peers.map.values_mut() {
            let Some(conn) = peer.link.filter(|_| peer.has_news(&cx.claims)) else { continue };
            let Some(link) = cx.links.get_mut(conn) else { continue };
            let next_frame = &mut link.next_frame;
            let memory = cx.pool.bytes(peer.outbox.bytes());
            let bytes = peer.flush(memory, next_frame, &cx.claims, cx.durable_through, now.wall_ms);
            cx.outputs.push(Output::Send { conn, bytes });
        }
    }
}
