//! Links to other nodes: dialling them, and sending packets.
//!
//! A *peer* is another member (`peers.rs`). Each pair of members has one main link (`links.rs`),
//! which the lower number dials. The node does no IO: a dial or a send is an output for the driver,
//! and `node/link_events.rs` handles the results.
//!
//! A packet leaves in one of two ways. `send_*` emits it at once, on a given connection. `queue_*`
//! adds it to a peer's outbox, which leaves at the end of the turn. A packet for a link that is
//! down is dropped, so each protocol repeats its messages. A link delivers in order, or breaks.

pub mod authentication;
pub mod codec;
pub mod links;
pub mod peers;

use flotilla_kv::rare::Branch;
use flotilla_node_base::event::{ConnId, Now, Output};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::timeouts::UNHEARD_MICROS;
use flotilla_raft::Time;
use flotilla_shard::NodeId;

use crate::Io;
use crate::transport::codec::{
    Control, FrameWriter, MetadataLeaseMessage, PacketKind, Purpose, SnapshotReply, TrackingItem,
    pulse, put_tracking,
};
use crate::transport::links::Link;
use crate::transport::peers::{DIAL_MICROS_MAX, Peer, SILENT_MICROS};

impl Io {
    /// Dials `node`; the answer is [`flotilla_node_base::event::Event::Dialed`]. Returns `None` if
    /// the node is no peer.
    pub fn dial(&mut self, node: NodeId, purpose: Purpose) -> Option<ConnId> {
        let address = self.peers.map.get(&node)?.address.clone();
        Some(self.dial_address(address, Link::new(Some(node), purpose)))
    }

    /// Dials whichever node is at an address, for an introduction, which exchanges addresses and
    /// cluster maps (`node-cluster/addresses.rs`).
    pub fn introduce_at(&mut self, facts: &Facts, address: String) -> ConnId {
        let expected =
            self.peers.map.keys().copied().find(|it| self.address_of(facts, *it) == address);
        self.dial_address(address, Link { expected, ..Link::new(None, Purpose::Introduction) })
    }

    fn dial_address(&mut self, address: String, link: Link) -> ConnId {
        let conn = ConnId(self.next_dial);
        self.next_dial += 1;
        self.links.insert(conn, link);
        self.outputs.push(Output::Dial { conn, address });
        conn
    }

    /// Dials the peers that are due. The caller must wait until this boot is durable, since a hello
    /// names the boot.
    pub fn dial_peers(&mut self, facts: &Facts, now: Time) {
        let dials_all = facts.dials_all(now);
        let is_due = |peer: &Peer| {
            (peer.is_dialed || dials_all)
                && peer.link.is_none()
                && peer.dialing.is_none()
                && peer.redial_at <= now
        };
        let due = self.peers.map.iter().filter(|(_, peer)| is_due(peer));
        for node in due.map(|(node, _)| *node).collect::<Vec<_>>() {
            let dialing = self.dial(node, Purpose::Main);
            if let Some(peer) = self.peers.map.get_mut(&node) {
                peer.dialing = dialing;
                peer.dial_until = now + DIAL_MICROS_MAX;
            }
        }
    }

    /// Returns the dialled links that did not come up in time.
    pub fn late_dials(&self, now: Time) -> Vec<ConnId> {
        let attempts = self.peers.map.values().filter(|peer| peer.dial_until <= now);
        attempts.filter_map(|peer| peer.dialing).collect()
    }

    /// Returns the time of the next dial or dial timeout.
    pub fn next_dial_at(&self, facts: &Facts) -> Time {
        // A hello names this boot, which must be durable first.
        if !facts.run_state.booted {
            return Time::NEVER;
        }
        let waiting = self.peers.map.values().filter(|peer| peer.link.is_none());
        let due = |peer: &Peer| match peer.dialing {
            Some(_) => peer.dial_until,
            None if peer.is_dialed => peer.redial_at,
            // Before the founding there is no slot map, and `dials_all` applies.
            None if facts.map.is_none() => peer.redial_at.max(facts.started.time + UNHEARD_MICROS),
            None => Time::NEVER,
        };
        waiting.map(due).min().unwrap_or(Time::NEVER)
    }

    /// Sends a packet on a link, if the link still exists. The packet overtakes all that waits in
    /// the peer's outbox.
    pub fn send_packet(
        &mut self,
        conn: ConnId,
        kind: PacketKind,
        now: Now,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        let Some(link) = self.links.get_mut(conn) else { return };
        let mut writer = FrameWriter::new(&mut link.next_frame);
        writer.packet_with(kind, now.wall_ms, encode);
        self.outputs.push(Output::Send { conn, bytes: writer.take() });
    }

    /// Sends a control message on a link at once.
    pub fn send_control(&mut self, conn: ConnId, message: &Control, now: Now) {
        self.send_packet(conn, PacketKind::Control, now, |out| message.encode(out));
    }

    /// Sends a control message to a peer at the end of the turn, if its link is up.
    pub fn queue_control(&mut self, node: NodeId, message: &Control) {
        // The frequent messages have a binary form.
        let item = pulse::encode(message);
        let Some(outbox) = self.peers.outbox(node) else { return };
        if let Some(item) = item {
            outbox.add(PacketKind::Pulse, |out| out.extend(item));
        } else {
            let mut body = Vec::new();
            message.encode(&mut body);
            outbox.first.push((PacketKind::Control, body));
        }
    }

    /// Sends a message of the lease on users, functions and scripts, with everything that was
    /// deferred until the next such message.
    pub fn queue_lease(&mut self, node: NodeId, message: MetadataLeaseMessage) {
        let Some(outbox) = self.peers.outbox(node) else { return };
        let deferred = std::mem::take(&mut outbox.deferred);
        let grants = message.grants.or(deferred.grant);
        self.queue_control(node, &Control::Lease(MetadataLeaseMessage { grants, ..message }));
        if let Some(report) = deferred.report {
            self.queue_control(node, &report);
        }
    }

    /// Whether this node has peers and a link with none of them.
    pub fn is_isolated(&self) -> bool {
        !self.peers.map.is_empty() && self.peers.map.values().all(|peer| peer.link.is_none())
    }

    /// Returns the nodes whose links are up.
    pub fn linked_nodes(&self) -> Vec<NodeId> {
        let linked = self.peers.map.iter().filter(|(_, peer)| peer.link.is_some());
        linked.map(|(node, _)| *node).collect()
    }

    /// Whether a packet from a peer is partly received: the peer's replies may be in that packet,
    /// or behind it.
    pub fn is_receiving_from(&self, facts: &Facts, node: NodeId, now: Now) -> bool {
        let link = |peer: &Peer| self.links.get(peer.link?);
        self.peers.map.get(&node).is_some_and(|peer| {
            now.time.since(peer.heard_at) < facts.options.beyond_election_micros(SILENT_MICROS)
                && link(peer).is_some_and(|link| link.reader.unfinished() > 0)
        })
    }

    /// Returns the link of a peer that has been silent for too long. The caller decides whether the
    /// peer owes an answer, and whether to close the link.
    pub fn silent_link(&self, facts: &Facts, node: NodeId, now: Now) -> Option<ConnId> {
        let peer = self.peers.map.get(&node)?;
        if now.time.since(peer.heard_at) < facts.options.beyond_election_micros(SILENT_MICROS) {
            return None;
        }
        peer.link
    }

    /// Queues a message about tracked keys for a linked peer, ahead of requests and replies.
    pub fn queue_tracking(&mut self, node: NodeId, item: TrackingItem<'_>) {
        if let Some(outbox) = self.peers.outbox(node) {
            outbox.add(PacketKind::Tracking, |out| put_tracking(out, item));
        }
    }

    /// Whether the main link to a node uses TLS; `None` without a link.
    pub fn has_tls_link(&self, node: NodeId) -> Option<bool> {
        Some(self.links.get(self.peers.link(node)?)?.has_tls)
    }

    /// Whether the link to a node has no room for a long reply.
    pub fn is_saturated(&self, facts: &Facts, node: NodeId) -> bool {
        let bytes = self.peers.map.get(&node).map_or(0, |peer| peer.unsent + peer.outbox.bytes());
        Branch::LinkSaturated.or(bytes as u64 > 2 * facts.budget.in_flight())
    }

    /// Answers the sender of a snapshot, unless its connection has broken.
    pub fn reply_snapshot(&mut self, conn: Option<ConnId>, reply: &SnapshotReply, now: Now) {
        if let Some(conn) = conn {
            self.send_packet(conn, PacketKind::SnapshotReply, now, |out| reply.encode(out));
        }
    }
}
