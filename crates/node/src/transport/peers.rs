//! The other nodes: one link each, what waits to leave on it, and when to dial again.
//!
//! Of two members the lower number dials. Until a cluster is founded the lower address does, and
//! the other node too if it hears nothing for two seconds, since the first may have another list.
//!
//! All that a turn has for a peer leaves as one row of packets: claims, Raft, replies, requests
//! (P15), so that a heartbeat never waits behind somebody's value.

use flotilla_kv::entry::Origin;
use flotilla_raft::{Message, Time};
use flotilla_shard::{Layout, NodeId, ShardId};

use crate::event::ConnId;
use crate::small_map::SmallMap;
use crate::transport::codec::{
    Claims, FrameNumber, FrameWriter, Hello, MapNews, PacketKind, RaftEncoder, Rooms, begin_raft,
    length_of,
};

/// The first pause before a peer is dialled again, microseconds; doubles up to the longest.
const REDIAL_MICROS: u64 = 20_000;
pub(crate) const REDIAL_MICROS_MAX: u64 = 300_000;
/// A link that has not said hello by then is given up, microseconds.
pub(crate) const DIAL_MICROS_MAX: u64 = 3_000_000;
/// A peer that should dial and has not is dialled after this time, and again and again,
/// microseconds.
pub(crate) const UNHEARD_MICROS: u64 = 2_000_000;
/// A peer that owes answers and has said nothing for so long is taken to be out of reach.
pub(crate) const SILENT_MICROS: u64 = 1_000_000;
/// A row of a packet is closed at this size, bytes; the next item begins another.
const ROW_BYTES: usize = 4 << 20;

/// What a turn has for a peer.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// What cores say. It is encoded where it leaves, so that entries are copied once.
    raft: Vec<(ShardId, Message)>,
    /// About how many bytes that will be.
    raft_bytes: usize,
    /// The body of a Replies packet.
    pub(crate) replies: Vec<u8>,
    /// The body of a Requests packet.
    pub(crate) requests: Vec<u8>,
    /// Packets that are complete: about new replicas, and rows that grew long.
    pub(crate) first: Vec<(PacketKind, Vec<u8>)>,
}

impl Outbox {
    /// Adds what a core says.
    pub(crate) fn say(&mut self, shard: ShardId, message: Message) {
        self.raft_bytes += length_of(&message);
        self.raft.push((shard, message));
        if self.raft_bytes >= ROW_BYTES {
            let mut body = Vec::with_capacity(self.raft_bytes);
            self.encode_raft(&mut body);
            self.first.push((PacketKind::Raft, body));
        }
    }

    /// Moves what cores say to the end of `out`.
    fn encode_raft(&mut self, out: &mut Vec<u8>) {
        let mut encoder = RaftEncoder::new(out);
        self.raft.drain(..).for_each(|(shard, message)| encoder.push(shard, &message));
        self.raft_bytes = 0;
    }

    /// About how much waits, bytes.
    pub(crate) fn bytes(&self) -> usize {
        let Self { raft: _, raft_bytes, replies, requests, first } = self;
        let long: usize = first.iter().map(|(_, body)| body.len()).sum();
        long + raft_bytes + replies.len() + requests.len()
    }

    /// Adds to a packet of this kind, which leaves before the rows of requests and replies.
    pub(crate) fn add(&mut self, kind: PacketKind, encode: impl FnOnce(&mut Vec<u8>)) {
        match self.first.last_mut() {
            Some((last, body)) if *last == kind && body.len() < ROW_BYTES => encode(body),
            _ => {
                let mut body = Vec::new();
                encode(&mut body);
                self.first.push((kind, body));
            }
        }
    }

    /// Whether answers to requests wait in rows that grew long, which go ahead of all others.
    fn has_long_answers(&self) -> bool {
        self.first.iter().any(|(kind, _)| *kind == PacketKind::Replies)
    }

    /// Closes rows that have grown long, so that no packet comes near the limit of the wire. Where
    /// the last item is `joined` to the next one they may grow twice as long: both are to arrive at
    /// one moment.
    pub(crate) fn close_long_rows(&mut self, joined: bool) {
        let most = if joined { 2 * ROW_BYTES } else { ROW_BYTES };
        let rows =
            [(PacketKind::Replies, &mut self.replies), (PacketKind::Requests, &mut self.requests)];
        for (kind, body) in rows {
            if body.len() >= most {
                self.first.push((kind, std::mem::take(body)));
            }
        }
    }
}

/// A node other than this one.
#[derive(Debug)]
pub(crate) struct Peer {
    /// Where it listens, `host:port`.
    pub(crate) address: String,
    /// Whether this node dials it, and not it this one. Before the founding addresses decide: in
    /// lists of different orders nodes have different numbers.
    pub(crate) is_dialed: bool,
    /// The link, once both sides have said hello.
    pub(crate) link: Option<ConnId>,
    /// A link that this node dialled and that is not up yet.
    pub(crate) dialing: Option<ConnId>,
    /// When that attempt is given up.
    pub(crate) dial_until: Time,
    /// When the last bytes came.
    pub(crate) heard_at: Time,
    /// When the cores were last told that part of a packet had come.
    pub(crate) told_at: Time,
    /// When to dial next, if this node dials.
    pub(crate) redial_at: Time,
    /// Its last hello; kept when the link breaks, for its ports.
    pub(crate) hello: Option<Hello>,
    /// What waits to leave.
    pub(crate) outbox: Outbox,
    /// The generation of the claims it was sent last.
    pub(crate) claims_sent: u64,
    /// The generation of the latest claims that came on this link.
    pub(crate) claims_heard: u64,
    /// Whether these say that it could lead more.
    pub(crate) is_fit: bool,
    /// Its ticket, if it has said on this link that it stops.
    pub(crate) stop_ticket: Option<u64>,
    /// Its room for growth, as it said last.
    pub(crate) rooms: Rooms,
    /// Which file system its data is on, as it said last; 0 if that is not known.
    pub(crate) place: u64,
    /// What it has said last on this link of the cluster map; its own map is not kept.
    pub(crate) map_news: MapNews,
    /// Up to which frame it was told on this link that the log here is durable.
    durable_told: u64,
    pause: u64,
}

impl Peer {
    /// A peer that was not heard of yet.
    pub(crate) fn new(address: String, is_dialed: bool) -> Self {
        Self {
            address,
            is_dialed,
            link: None,
            dialing: None,
            dial_until: Time(0),
            heard_at: Time(0),
            told_at: Time(0),
            redial_at: Time(0),
            hello: None,
            outbox: Outbox::default(),
            claims_sent: 0,
            claims_heard: 0,
            is_fit: false,
            stop_ticket: None,
            rooms: Rooms::default(),
            place: 0,
            map_news: MapNews::default(),
            durable_told: 0,
            pause: REDIAL_MICROS,
        }
    }

    /// The link is up.
    pub(crate) fn on_up(&mut self, conn: ConnId, hello: Hello) {
        self.link = Some(conn);
        self.dialing = None;
        let (version, least) = (hello.map_version, hello.levels.least);
        self.map_news = MapNews { version, least, ..MapNews::default() };
        self.hello = Some(hello);
        self.claims_sent = 0;
        self.claims_heard = 0;
        self.is_fit = false;
        self.stop_ticket = None;
        self.durable_told = 0;
        self.pause = REDIAL_MICROS;
        self.outbox = Outbox::default();
    }

    /// The peer has another address: an attempt at the former one is given up.
    pub(crate) fn move_to(&mut self, address: String, now: Time) {
        self.address = address;
        (self.dial_until, self.redial_at, self.pause) = (now, now, REDIAL_MICROS);
    }

    /// The link, or the attempt, is gone.
    pub(crate) fn on_down(&mut self, now: Time) {
        self.link = None;
        self.dialing = None;
        self.map_news = MapNews::default();
        self.outbox = Outbox::default();
        self.redial_at = now + if self.is_dialed { self.pause } else { UNHEARD_MICROS };
        self.pause = (self.pause * 2).min(REDIAL_MICROS_MAX);
    }

    /// Who its requests come from.
    pub(crate) fn origin(&self) -> Option<Origin> {
        let hello = self.hello.as_ref()?;
        Some(Origin {
            node: hello.from.0,
            incarnation: hello.incarnation,
            nonce: hello.nonce,
            lane: hello.lane,
        })
    }

    /// Whether anything waits to leave.
    pub(crate) fn has_news(&self, claims: &Claims) -> bool {
        self.outbox.bytes() > 0 || self.claims_sent != claims.generation
    }

    /// The bytes of everything that waits, in the order of the wire, from frame `next_frame` of the
    /// link on, in that memory. `durable_through` goes before everything that may rest on it: what
    /// cores say, and answers to writes, since a leader's own disk counts for a commit.
    pub(crate) fn flush(
        &mut self,
        memory: Vec<u8>,
        next_frame: &mut FrameNumber,
        claims: &Claims,
        durable_through: u64,
        wall_ms: u64,
    ) -> Vec<u8> {
        let mut writer = FrameWriter::with_room(next_frame, memory, self.outbox.bytes());
        let (raft, replies) = (!self.outbox.raft.is_empty(), !self.outbox.replies.is_empty());
        let long = self.outbox.has_long_answers();
        if self.durable_told < durable_through && (long || (replies && !raft)) {
            writer.packet_with(PacketKind::Raft, wall_ms, |out| begin_raft(out, durable_through));
        }
        if long || replies || raft {
            self.durable_told = durable_through;
        }
        let put = |writer: &mut FrameWriter<'_>, kind, body: &[u8]| {
            writer.packet_with(kind, wall_ms, |out| {
                if kind == PacketKind::Raft {
                    begin_raft(out, durable_through);
                }
                out.extend_from_slice(body);
            });
        };
        for (kind, body) in self.outbox.first.drain(..) {
            put(&mut writer, kind, &body);
        }
        if self.claims_sent != claims.generation {
            self.claims_sent = claims.generation;
            writer.packet_with(PacketKind::Claims, wall_ms, |out| claims.encode(out));
        }
        if raft {
            writer.packet_with(PacketKind::Raft, wall_ms, |out| {
                begin_raft(out, durable_through);
                self.outbox.encode_raft(out);
            });
        }
        let rows = [
            (PacketKind::Replies, &mut self.outbox.replies),
            (PacketKind::Requests, &mut self.outbox.requests),
        ];
        for (kind, body) in rows {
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
pub(crate) struct Peers {
    /// By their numbers.
    pub(crate) map: SmallMap<NodeId, Peer>,
}

impl Peers {
    /// All nodes of `layout` but `me`, none of them heard of yet.
    pub(crate) fn of(layout: &Layout, me: NodeId) -> Self {
        let address = |node| layout.address(node).unwrap_or_default();
        let peer = |node| Peer::new(address(node).to_string(), address(me) < address(node));
        let others = layout.node_ids().filter(|node| *node != me);
        Self { map: others.map(|node| (node, peer(node))).collect() }
    }

    /// Whether `origin` is the present boot of a peer: to one that is over nothing is answered.
    pub(crate) fn is_present(&self, origin: Origin) -> bool {
        self.map.get(&NodeId(origin.node)).and_then(Peer::origin) == Some(origin)
    }

    /// The outbox of a peer whose link is up.
    pub(crate) fn outbox(&mut self, node: NodeId) -> Option<&mut Outbox> {
        let peer = self.map.get_mut(&node)?;
        peer.link.is_some().then_some(&mut peer.outbox)
    }

    /// The link to a node, if that is up.
    pub(crate) fn link(&self, node: NodeId) -> Option<ConnId> {
        self.map.get(&node)?.link
    }

    /// Whether the link to a node is up.
    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        self.link(node).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::codec::{FrameReader, decode_raft};

    /// What of a row of packets is from cores: how far a log is durable.
    fn durable_in(bytes: &[u8], reader: &mut FrameReader) -> Vec<u64> {
        reader.feed(bytes);
        let mut told = Vec::new();
        while let Some(packet) = reader.next_packet().expect("the bytes are sound") {
            if packet.kind == PacketKind::Raft {
                let packet = decode_raft(&packet.body).expect("it is sound");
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
                let layout = Layout::local(&list.map(Clone::clone), 1, 2).expect("it is valid");
                let peers = Peers::of(&layout, layout.node_at(address).expect("it is there"));
                peers.map.values().all(|peer| peer.is_dialed)
            });
            assert_eq!(dials.count(), 1);
        }
    }

    #[test]
    fn an_answer_never_goes_ahead_of_the_frame_that_it_rests_on() {
        let mut peer = Peer::new(String::new(), true);
        let (claims, mut reader) = (Claims::default(), FrameReader::default());
        let mut next_frame = FrameNumber::default();
        let mut flush = |peer: &mut Peer, durable| {
            let bytes = peer.flush(Vec::new(), &mut next_frame, &claims, durable, 0);
            durable_in(&bytes, &mut reader)
        };
        peer.outbox.replies.push(0);
        assert_eq!(flush(&mut peer, 7), [7]);
        peer.outbox.replies.push(0);
        assert!(flush(&mut peer, 7).is_empty(), "it knows that");
        peer.outbox.requests.push(0);
        assert!(flush(&mut peer, 8).is_empty(), "nothing rests on it");
        peer.outbox.first.push((PacketKind::Replies, vec![0]));
        assert_eq!(flush(&mut peer, 8), [8]);
    }

    /// The parts of an `MGET` were read at two moments where another client's long value had filled
    /// the row between them.
    #[test]
    fn what_is_joined_is_not_parted_by_what_others_ask() {
        let mut outbox = Outbox { requests: vec![0; ROW_BYTES], ..Outbox::default() };
        outbox.close_long_rows(true);
        assert_eq!((outbox.requests.len(), outbox.first.len()), (ROW_BYTES, 0));
        outbox.close_long_rows(false);
        assert_eq!((outbox.requests.len(), outbox.first.len()), (0, 1));
        outbox.requests = vec![0; 2 * ROW_BYTES];
        outbox.close_long_rows(true);
        assert_eq!(outbox.first.len(), 2, "no row grows without end");
    }
}
