//! The exchange between local replicas and peers: link status, Raft messages and signals, leader
//! announcements, and the warnings to lease holders.
//!
//! Signals serve early commits and read leases (P36, P37). An *announcement* names the shards that
//! a node leads, its capacity, and whether it is *fit* to lead (P10). A message or a signal counts
//! only if the link's node has the replica that has sent it.

use flotilla_node_base::event::{Now, Output};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::health::monitor::Tick;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{Announcement, Capacity, RaftPacket};
use flotilla_raft::{Input, ReplicaId, Signal, Time};
use flotilla_shard::{META, NodeId, ShardId};

use crate::replica::Replica;
use crate::replicas::Flags;
use crate::snapshots::rounds::strip_entries;
use crate::{Shards, lease_backoff};

impl Shards {
    /// Passes an input about the replicas on `node` to the Raft cores of all local replicas.
    pub fn notify_rafts_of_peer(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        node: NodeId,
        input: fn(ReplicaId) -> Input,
        now: Now,
    ) {
        let shards: Vec<ShardId> = self.replicas.keys().copied().collect();
        for shard in shards {
            self.notify_raft_of_peer(facts, io, shard, (node, input), now);
        }
    }

    /// Counts a part of a packet from `node` as contact, since heartbeats wait behind a long
    /// packet.
    ///
    /// That counts only in the shards that this node or `node` leads. Otherwise a leader that has
    /// stepped down would keep its followers from electing another.
    pub fn on_partial_packet(&mut self, facts: &Facts, io: &mut Io, node: NodeId, now: Now) {
        for shard in self.replicas.shards_of(|_| true) {
            if self.leaders.get(shard).1.is_some_and(|leader| leader == node || leader == facts.me)
            {
                self.notify_raft_of_peer(facts, io, shard, (node, Input::Arriving), now);
            }
        }
    }

    /// Passes an input about the replicas on `node` to one shard's Raft core.
    pub(super) fn notify_raft_of_peer(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        (node, input): (NodeId, fn(ReplicaId) -> Input),
        now: Now,
    ) {
        let Some(replica) = self.replicas.get(shard) else { return };
        for replica in replica.on_node(node) {
            self.step(facts, io, shard, input(replica), now);
        }
    }

    /// Delivers the Raft messages from the replicas on `node` to the local replicas.
    pub fn on_messages(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        node: NodeId,
        packet: RaftPacket,
        now: Now,
    ) {
        for (shard, mut message) in packet.messages {
            let known = self.replicas.get(shard).and_then(|it| it.node_of(message.from));
            if known == Some(node) {
                // The follower must compact its log first, but still answers heartbeats. Commits
                // must not wait for its lease meanwhile (P11).
                if self.has_full_log(shard) {
                    strip_entries(&mut message.body);
                    self.decline_lease(shard);
                }
                self.step(facts, io, shard, Input::Message(message), now);
            }
        }
        for (shard, signal) in packet.signals {
            self.on_signal(facts, io, (shard, node), signal, now);
        }
    }

    /// Gives up the read lease of a replica that takes no entries, until the replica is next tuned.
    fn decline_lease(&mut self, shard: ShardId) {
        if let Some(replica) = self.replicas.get_mut(shard) {
            replica.raft.set_lease_wanted(false);
        }
    }

    /// Delivers a signal from a replica on the node `sender`.
    #[inline(never)]
    fn on_signal(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        (shard, sender): (ShardId, NodeId),
        signal: Signal,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        if !replica.has_diverged() && replica.node_of(signal.from) == Some(sender) {
            let mut effects = self.effect_pool.pop().unwrap_or_default();
            replica.on_signal(io, signal, &mut effects, now.time);
            self.execute_effects(facts, io, shard, effects, now);
        }
    }

    /// Adapts the replicas to the nodes' places and health, and to the setting `reads`.
    pub fn tune_replicas(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        let micros = facts.options.read_lease_micros();
        let wanted =
            facts.cluster_settings.has_read_leases.map(|is_on| if is_on { micros } else { 0 });
        for shard in self.replicas.shards_of(|_| true) {
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            replica.tune(facts, io);
            replica.warn_holders(io, now.time);
            // The lease's length is part of a shard's configuration, which only its leader changes.
            // The meta shard has no read leases.
            if let Some(lease) = wanted.filter(|it| *it != replica.raft.configuration().lease)
                && let Some(lead) = replica.lead.as_mut().filter(|_| shard != META)
            {
                let id = lead.next_id();
                self.step(facts, io, shard, Input::SetLease { id, lease }, now);
            }
        }
        self.log_writes.may_overlap = self.replicas.values().any(Replica::saves_round_trips);
    }

    /// Begins the backoff of each holder that stalls a shard led here. Runs at each health tick.
    pub fn watch_lease_holders(&mut self, facts: &Facts, io: &mut Io, tick: Tick, now: Time) {
        lease_backoff::watch_holders(facts, io, &mut self.replicas, tick, now);
    }

    /// Records that woken clients may be about to change any key of the shards that `concerns`
    /// accepts. A new link stands for a lost warning.
    pub fn on_waking(&mut self, concerns: impl Fn(ShardId) -> bool, now: Time) {
        self.peer_warnings.on_waking(&mut self.replicas, concerns, now);
    }

    /// Records a warning about some keys of a shard.
    pub fn on_waking_keys(&mut self, shard: ShardId, buckets: &[u16], now: Time) {
        self.peer_warnings.on_waking_keys(&mut self.replicas, shard, buckets, now);
    }

    /// Applies a peer's leader announcement, unless a newer one has already arrived.
    pub fn on_announcement(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        node: NodeId,
        announcement: &Announcement,
        now: Now,
    ) {
        let Some(peer) = io.peers.map.get_mut(&node) else { return };
        if announcement.generation >= peer.announcement_received {
            peer.announcement_received = announcement.generation;
            peer.is_fit = announcement.fit;
            peer.capacities = announcement.capacities;
            peer.place = announcement.place;
            self.leaders.on_announcement(node, announcement);
            self.update_growth_limits(facts, io, now);
        }
    }

    /// Sends every peer its packets of this turn.
    pub fn flush_peers(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        // The announcement below must know whether this node can search.
        self.watch_recoveries(facts, io, now);
        self.follow_memory_waits(facts, io);
        self.follow_quotas(facts, io);
        let lead = |replica: &Replica| Some((replica.shard, replica.lead.as_ref()?.term));
        let leads = || self.replicas.values().filter_map(lead);
        let capacities = self.growth.own();
        let place = self.growth.file_system_id();
        let has_room = !self.full_disk.is_full() && capacities.disk != Capacity::Full;
        let has_indexes = self.readiness.shards_without_indexes().is_empty();
        let fit = has_room
            && has_indexes
            && !facts.run_state.is_stopping
            && !self.replicas.summary().has(Flags::PARTIAL);
        // Only a changed announcement gets a new generation, and is sent to the peers.
        let announced = (io.announcement.fit, io.announcement.capacities, io.announcement.place);
        if (fit, capacities, place) != announced
            || !leads().eq(io.announcement.leads.iter().copied())
        {
            let generation = io.announcement.generation + 1;
            let leads = leads().collect();
            io.announcement = Announcement { generation, fit, capacities, place, leads };
        }
        let first = io.outputs.len();
        for peer in io.peers.map.values_mut() {
            let Some(conn) = peer.link.filter(|_| peer.has_output(&io.announcement)) else {
                continue;
            };
            let Some(link) = io.links.get_mut(conn) else { continue };
            let next_frame = &mut link.next_frame;
            let memory = io.pool.bytes(peer.outbox.bytes());
            let bytes = peer.flush(
                memory,
                next_frame,
                &io.announcement,
                facts.durable_through,
                now.wall_ms,
            );
            io.outputs.push(Output::Send { conn, bytes });
            if std::mem::take(&mut peer.outbox.has_wakeups) {
                // This packet wakes a blocked client, and so goes before the packets to other
                // peers. The wakeup should be there before any node has acknowledged the push
                // (P17).
                io.outputs[first..].rotate_right(1);
            }
        }
    }
}
