//! The other nodes: one main link each, the outgoing packets, and the time of the next dial.
//!
//! Of two members the lower number dials. Until a cluster is founded the lower address dials, and
//! the other node too after two seconds of silence, since the first node may have another list.
//!
//! | `link` | `dialing` | the peer |
//! |---|---|---|
//! | `None` | `None` | is down; if this node dials, it does so at `redial_at` |
//! | `None` | a connection | is being dialled, until `dial_until` |
//! | a connection | `None` | is up: both ends have sent their hellos |
//!
//! During a turn, all parts of the node add to a peer's [`Outbox`]. [`Peer::flush`] then sends the
//! outbox in this order:
//!
//! 1. The rare packets, such as a new cluster map, and any bodies that have reached the size limit.
//! 2. The announcement of the shards that this node leads.
//! 3. Raft messages, so that a heartbeat does not wait behind the remaining values of clients.
//! 4. Replies, and then requests.
//!
//! # Invariants
//! - Queued output ends with its link, since the next link may lead to another boot of the peer.
//!   [`Peer::on_up`] also resets the peer's reports, except for `capacities` and `place`. Until
//!   then the old reports stay, so a reader must check `link` too.
//! - A peer learns how far this node's log is durable before any message that depends on that. The
//!   peer can then detect a rollback of this node's disk (P4).

use std::sync::Arc;

use flotilla_kv::entry::Origin;
use flotilla_kv::rare::Limit;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::health::meters::LinkMeter;
use flotilla_node_base::health::vitals::Vitals;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_base::timeouts::{REDIAL_MICROS_MAX, UNHEARD_MICROS};
use flotilla_raft::{Message, Time};
use flotilla_shard::{Layout, NodeId, ShardId};

use crate::transit::Transit;
use crate::transport::codec::{
    Announcement, Capacities, Control, FrameNumber, FrameWriter, Hello, MapUpdate, MemoryReport,
    PacketKind, RaftEncoder, begin_raft, length_of,
};

/// The first pause before a peer is dialled again, microseconds; doubles up to the longest.
const REDIAL_MICROS: u64 = 20_000;
/// The time limit for the hello on a dialled link, microseconds.
pub const DIAL_MICROS_MAX: u64 = 3_000_000;
/// The silence after which a peer with outstanding replies counts as unreachable, microseconds.
pub const SILENT_MICROS: u64 = 1_000_000;
/// The size at which a packet's body is closed, bytes; the next item begins another packet.
const BODY_BYTES: usize = 4 << 20;
/// The size with which the simulator splits packets in short runs.
const TINY_BODY_BYTES: usize = 200;

/// A turn's output for a peer.
#[derive(Debug, Default)]
pub struct Outbox {
    /// The Raft messages. They are encoded when they are sent, so that entries are copied once.
    raft: Vec<(ShardId, Message)>,
    /// The estimated encoded size of the Raft messages, bytes.
    raft_bytes: usize,
    /// The encoded signals for early commits and read leases, which end the last Raft packet.
    pub signals: Vec<u8>,
    /// The body of a Replies packet.
    pub replies: Vec<u8>,
    /// The body of a Requests packet.
    pub requests: Vec<u8>,
    /// The packets that are sent first: those of other kinds, and bodies that reached the size
    /// limit.
    pub first: Vec<(PacketKind, Vec<u8>)>,
    /// Whether the output wakes a blocked client.
    pub has_wakeups: bool,
    /// The messages that wait for the next packet of the lease.
    pub deferred: Deferred,
}

/// The messages that are not worth a packet of their own. They leave with the next message of the
/// lease on users, functions and scripts, which every peer gets regularly (P19).
#[derive(Debug, Default)]
pub struct Deferred {
    /// The time of the peer's last granted request. That time must not outlive the link, since the
    /// peer's next process has another clock.
    pub grant: Option<u64>,
    /// This node's newest health report.
    pub report: Option<Arc<Control>>,
}

impl Outbox {
    /// Adds a Raft message.
    pub fn push_raft(&mut self, shard: ShardId, message: Message) {
        self.raft_bytes += length_of(&message);
        self.raft.push((shard, message));
    }

    /// Encodes and removes the Raft messages of one packet. The signals follow the last message.
    fn encode_raft(&mut self, out: &mut Vec<u8>) {
        let count = self.messages_of_next_packet();
        let mut encoder = RaftEncoder::new(out);
        self.raft.drain(..count).for_each(|(shard, message)| encoder.push(shard, &message));
        if self.raft.is_empty() {
            self.raft_bytes = 0;
            if !self.signals.is_empty() {
                out.append(&mut self.signals);
            }
        }
    }

    /// The number of Raft messages with which a packet reaches its size limit, or else of all.
    fn messages_of_next_packet(&self) -> usize {
        let bytes_max = Limit::PacketBytes.of(BODY_BYTES, TINY_BODY_BYTES);
        if self.raft_bytes < bytes_max {
            return self.raft.len();
        }
        let mut bytes = 0;
        let last = self.raft.iter().position(|(_, message)| {
            bytes += length_of(message);
            bytes >= bytes_max
        });
        last.map_or(self.raft.len(), |last| last + 1)
    }

    fn has_raft(&self) -> bool {
        !self.raft.is_empty() || !self.signals.is_empty()
    }

    /// Estimates the size of the queued output, bytes.
    pub fn bytes(&self) -> usize {
        let Self { raft: _, raft_bytes, replies, requests, first, .. } = self;
        let long: usize = first.iter().map(|(_, body)| body.len()).sum();
        long + raft_bytes + self.signals.len() + replies.len() + requests.len()
    }

    /// Appends to a packet of this kind, which is sent before the open requests and replies.
    pub fn add(&mut self, kind: PacketKind, encode: impl FnOnce(&mut Vec<u8>)) {
        match self.first.last_mut() {
            Some((last, body))
                if *last == kind
                    && body.len() < Limit::PacketBytes.of(BODY_BYTES, TINY_BODY_BYTES) =>
            {
                encode(body);
            }
            _ => {
                let mut body = Vec::new();
                encode(&mut body);
                self.first.push((kind, body));
            }
        }
    }

    /// Whether replies wait in closed packets, which are sent ahead of the open ones.
    fn has_closed_replies(&self) -> bool {
        self.first.iter().any(|(kind, _)| *kind == PacketKind::Replies)
    }

    /// Closes bodies that have reached the size limit, so that no packet comes near the limit of
    /// the wire. The caller calls this after it has added to `requests` or `replies`. If the last
    /// item is `joined` to the next one, a body may grow twice as long: both items must arrive
    /// together.
    pub fn close_full_bodies(&mut self, joined: bool) {
        let most = if joined {
            2 * BODY_BYTES
        } else {
            Limit::PacketBytes.of(BODY_BYTES, TINY_BODY_BYTES)
        };
        let bodies =
            [(PacketKind::Replies, &mut self.replies), (PacketKind::Requests, &mut self.requests)];
        for (kind, body) in bodies {
            if body.len() >= most {
                self.first.push((kind, std::mem::take(body)));
            }
        }
    }
}

/// A node other than this one.
#[derive(Debug)]
pub struct Peer {
    /// The peer's address, `host:port`.
    pub address: String,
    /// Whether this node may be of a clone, and the address that of a node of the original (P21).
    pub has_doubtful_address: bool,
    /// Whether this node dials the peer, and not the reverse. Before the founding addresses decide:
    /// lists in different orders give nodes different numbers.
    pub is_dialed: bool,
    /// The link, once both sides have sent their hellos.
    pub link: Option<ConnId>,
    /// A link that this node dialled and that is not up yet.
    pub dialing: Option<ConnId>,
    /// The deadline of that attempt.
    pub(crate) dial_until: Time,
    /// The time at which the last bytes arrived.
    pub heard_at: Time,
    /// The time at which the Raft cores were last notified of a partly received packet.
    pub notified_at: Time,
    /// The time of the next dial, if this node dials.
    pub(crate) redial_at: Time,
    /// The peer's last hello; kept when the link breaks, for the ports.
    pub hello: Option<Hello>,
    /// The queued output.
    pub outbox: Outbox,
    /// The bytes in the driver's send buffer. The driver reports a small number as 0.
    pub unsent: usize,
    /// The generation of the last leader announcement sent to the peer.
    pub announcement_sent: u64,
    /// The generation of the latest leader announcement received on this link.
    pub announcement_received: u64,
    /// Whether that announcement says that the peer could lead more shards.
    pub is_fit: bool,
    /// The peer's place in the order of stops (`node-cluster/stopping.rs`), if the peer has
    /// announced its stop on this link.
    pub stop_ticket: Option<u64>,
    /// The peer's last reported free capacity.
    pub capacities: Capacities,
    /// The peer's last report of its spare memory on this link.
    pub memory_report: Option<MemoryReport>,
    /// This node's last such report on this link.
    pub memory_report_sent: Option<MemoryReport>,
    /// The peer's last reported file system id; 0 if unknown.
    pub place: u64,
    /// The peer's last map update on this link, without the map itself.
    pub map_update: MapUpdate,
    /// The measurements of the way to the peer's address.
    pub meter: LinkMeter,
    /// The age of the packets on the link.
    pub transit: Transit,
    /// The arrival of the peer's last health report on this link, and that report.
    pub(crate) vitals: Option<(Time, Box<Vitals>)>,
    /// The durable frame of this node's log that was last sent on this link.
    durable_sent: u64,
    /// The pause after the next failed dial, microseconds.
    pause: u64,
}

impl Peer {
    /// Creates a peer that has not connected yet.
    pub fn new(address: String, is_dialed: bool) -> Self {
        Self {
            address,
            has_doubtful_address: false,
            is_dialed,
            link: None,
            dialing: None,
            dial_until: Time(0),
            heard_at: Time(0),
            notified_at: Time(0),
            redial_at: Time(0),
            hello: None,
            outbox: Outbox::default(),
            unsent: 0,
            announcement_sent: 0,
            announcement_received: 0,
            is_fit: false,
            stop_ticket: None,
            capacities: Capacities::default(),
            memory_report: None,
            memory_report_sent: None,
            place: 0,
            map_update: MapUpdate::default(),
            meter: LinkMeter::default(),
            transit: Transit::default(),
            vitals: None,
            durable_sent: 0,
            pause: REDIAL_MICROS,
        }
    }

    /// Records that the link is up.
    pub fn on_up(&mut self, conn: ConnId, hello: Hello) {
        self.link = Some(conn);
        self.dialing = None;
        let version = hello.map_version;
        let least = hello.levels.least;
        self.map_update = MapUpdate { version, least, ..MapUpdate::default() };
        self.hello = Some(hello);
        self.announcement_sent = 0;
        self.announcement_received = 0;
        self.is_fit = false;
        self.memory_report = None;
        self.memory_report_sent = None;
        self.stop_ticket = None;
        self.durable_sent = 0;
        self.vitals = None;
        self.pause = REDIAL_MICROS;
        (self.outbox, self.unsent) = (Outbox::default(), 0);
    }

    /// Whether this peer hears another node, by its last report; true without a report.
    pub fn may_hear(&self, node: NodeId) -> bool {
        self.vitals.as_ref().is_none_or(|(_, vitals)| vitals.hears(node))
    }

    /// Changes the peer's address, and abandons a dial of the former address.
    pub fn move_to(&mut self, address: String, now: Time) {
        self.address = address;
        self.meter = LinkMeter::default();
        // A dial in progress thus counts as late, and the node closes it.
        self.dial_until = now;
        self.redial_at = now;
        self.pause = REDIAL_MICROS;
    }

    /// Records that the link, or the attempt to dial, is gone.
    pub fn on_down(&mut self, now: Time) {
        self.link = None;
        self.dialing = None;
        self.map_update = MapUpdate::default();
        self.outbox = Outbox::default();
        self.unsent = 0;
        // A peer that should dial gets some time to do so.
        self.redial_at = now + if self.is_dialed { self.pause } else { UNHEARD_MICROS };
        self.pause = (self.pause * 2).min(REDIAL_MICROS_MAX);
    }

    /// Returns the origin of the peer's requests: its node and boot, by its last hello.
    pub fn origin(&self) -> Option<Origin> {
        let hello = self.hello.as_ref()?;
        Some(Origin {
            node: hello.from.0,
            incarnation: hello.incarnation,
            nonce: hello.nonce,
            lane: hello.lane,
        })
    }

    /// Whether any output is queued.
    pub fn has_output(&self, announcement: &Announcement) -> bool {
        self.outbox.bytes() > 0 || self.announcement_sent != announcement.generation
    }

    /// Encodes all queued output into `memory`, in wire order, starting at frame `next_frame` of
    /// the link. `durable_through` precedes everything that may depend on it: Raft messages, and
    /// replies to writes, since a leader's own disk counts for a commit.
    pub fn flush(
        &mut self,
        memory: Vec<u8>,
        next_frame: &mut FrameNumber,
        announcement: &Announcement,
        durable_through: u64,
        wall_ms: u64,
    ) -> Vec<u8> {
        let mut writer = FrameWriter::with_buffer(next_frame, memory, self.outbox.bytes());
        let has_raft = self.outbox.has_raft();
        let has_open_replies = !self.outbox.replies.is_empty();
        let has_closed_replies = self.outbox.has_closed_replies();
        // Every Raft packet begins with `durable_through`. An empty one is needed if a reply would
        // otherwise come first.
        let is_reply_first = has_closed_replies || (has_open_replies && !has_raft);
        if self.durable_sent < durable_through && is_reply_first {
            writer.packet_with(PacketKind::Raft, wall_ms, |out| begin_raft(out, durable_through));
        }
        // In each of these cases the peer gets the position in this flush, or has it already.
        // Requests depend on no frame of this node's log, and go without the position.
        if has_closed_replies || has_open_replies || has_raft {
            self.durable_sent = durable_through;
        }
        let put = |writer: &mut FrameWriter<'_>, kind, body: &[u8]| {
            writer.packet_with(kind, wall_ms, |out| out.extend_from_slice(body));
        };
        for (kind, body) in self.outbox.first.drain(..) {
            put(&mut writer, kind, &body);
        }
        if self.announcement_sent != announcement.generation {
            self.announcement_sent = announcement.generation;
            writer.packet_with(PacketKind::Announcement, wall_ms, |out| announcement.encode(out));
        }
        while self.outbox.has_raft() {
            writer.packet_with(PacketKind::Raft, wall_ms, |out| {
                begin_raft(out, durable_through);
                self.outbox.encode_raft(out);
            });
        }
        let bodies = [
            (PacketKind::Replies, &mut self.outbox.replies),
            (PacketKind::Requests, &mut self.outbox.requests),
        ];
        for (kind, body) in bodies {
            if !body.is_empty() {
                put(&mut writer, kind, body);
                body.clear();
            }
        }
        writer.take()
    }
}

/// All other nodes.
#[derive(Debug, Default)]
pub struct Peers {
    /// The peers by node number.
    pub map: SmallMap<NodeId, Peer>,
}

impl Peers {
    /// Returns all nodes of `layout` but `me`, none of them connected yet.
    pub fn of(layout: &Layout, me: NodeId) -> Self {
        let address = |node| layout.address(node).unwrap_or_default();
        let peer = |node| Peer::new(address(node).to_string(), address(me) < address(node));
        let others = layout.node_ids().filter(|node| *node != me);
        Self { map: others.map(|node| (node, peer(node))).collect() }
    }

    /// Whether `origin` is the boot in a peer's last hello: an earlier boot gets no replies. The
    /// link may be down.
    pub fn is_present(&self, origin: Origin) -> bool {
        self.map.get(&NodeId(origin.node)).and_then(Peer::origin) == Some(origin)
    }

    /// Returns the outbox of a peer whose link is up. Without a link the caller drops its message.
    pub fn outbox(&mut self, node: NodeId) -> Option<&mut Outbox> {
        let peer = self.map.get_mut(&node)?;
        peer.link.is_some().then_some(&mut peer.outbox)
    }

    /// Returns the link to a node, if the link is up.
    pub fn link(&self, node: NodeId) -> Option<ConnId> {
        self.map.get(&node)?.link
    }

    /// Whether the link to a node is up.
    pub fn is_linked(&self, node: NodeId) -> bool {
        self.link(node).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::codec::{FrameReader, decode_raft};

    /// Returns the durable log positions in the Raft packets of `bytes`.
    fn durable_in(bytes: &[u8], reader: &mut FrameReader) -> Vec<u64> {
        reader.feed(bytes);
        let mut told = Vec::new();
        while let Some(packet) = reader.next_packet().expect("the bytes are sound") {
            if packet.kind == PacketKind::Raft {
                let packet = decode_raft(&packet.body).expect("the packet is valid");
                told.push(packet.durable_through);
            }
        }
        told
    }

    #[test]
    fn of_two_nodes_one_dials_whatever_the_order_of_their_lists() {
        let addresses = ["127.0.0.1:5001".to_string(), "127.0.0.1:5002".to_string()];
        let [one, other] = addresses.clone();
        for lists in [[[&one, &other], [&other, &one]], [[&other, &one]; 2]] {
            let dials = addresses.iter().zip(lists).filter(|(address, list)| {
                let layout = Layout::local(&list.map(Clone::clone), 1, 2).expect("valid layout");
                let peers = Peers::of(&layout, layout.node_at(address).expect("listed node"));
                peers.map.values().all(|peer| peer.is_dialed)
            });
            assert_eq!(dials.count(), 1);
        }
    }

    #[test]
    fn an_answer_never_goes_ahead_of_the_frame_that_it_rests_on() {
        let mut peer = Peer::new(String::new(), true);
        let (announcement, mut reader) = (Announcement::default(), FrameReader::default());
        let mut next_frame = FrameNumber::default();
        let mut flush = |peer: &mut Peer, durable| {
            let bytes = peer.flush(Vec::new(), &mut next_frame, &announcement, durable, 0);
            durable_in(&bytes, &mut reader)
        };
        peer.outbox.replies.push(0);
        assert_eq!(flush(&mut peer, 7), [7]);
        peer.outbox.replies.push(0);
        assert!(flush(&mut peer, 7).is_empty(), "the position was sent before");
        peer.outbox.requests.push(0);
        assert!(flush(&mut peer, 8).is_empty(), "requests don't depend on the position");
        peer.outbox.first.push((PacketKind::Replies, vec![0]));
        assert_eq!(flush(&mut peer, 8), [8]);
    }

    #[test]
    fn long_entries_are_copied_only_into_their_packets() {
        use flotilla_raft::{Body, Entry, EntryKind, Index, Payload, ReplicaId, Term};

        let payload = Payload::new(vec![7; BODY_BYTES]);
        let entry = Entry { index: Index(1), term: Term(1), kind: EntryKind::Normal, payload };
        let body = Body::FetchedEntries { entries: vec![entry], missing: Vec::new() };
        let message = Message { from: ReplicaId(1), to: ReplicaId(2), term: Term(1), body };
        let mut peer = Peer::new(String::new(), true);
        (0..2).for_each(|_| peer.outbox.push_raft(ShardId(1), message.clone()));
        assert!(peer.outbox.first.is_empty());
        let next_frame = &mut FrameNumber::default();
        let bytes = peer.flush(Vec::new(), next_frame, &Announcement::default(), 5, 0);
        assert_eq!(durable_in(&bytes, &mut FrameReader::default()), [5, 5]);
        assert_eq!(peer.outbox.bytes(), 0);
    }

    /// The parts of an `MGET` must be read at one moment, even if another client's long value fills
    /// the packet between them.
    #[test]
    fn what_is_joined_is_not_parted_by_what_others_ask() {
        let mut outbox = Outbox { requests: vec![0; BODY_BYTES], ..Outbox::default() };
        outbox.close_full_bodies(true);
        assert_eq!((outbox.requests.len(), outbox.first.len()), (BODY_BYTES, 0));
        outbox.close_full_bodies(false);
        assert_eq!((outbox.requests.len(), outbox.first.len()), (0, 1));
        outbox.requests = vec![0; 2 * BODY_BYTES];
        outbox.close_full_bodies(true);
        assert_eq!(outbox.first.len(), 2, "no body grows without limit");
    }
}
