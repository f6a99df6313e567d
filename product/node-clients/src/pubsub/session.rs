//! A session: a reliable, ordered stream of batches in each direction between two nodes (P18).
//!
//! A session outlasts its link. The sender keeps each batch until the receiver has *delivered* it
//! to its subscribers. A sender without progress probes at each tick, directly and through all
//! other nodes. The answer says which batches are missing, and its way becomes the session's route.
//! So a cut link delays messages by a tick or two, and loses none.
//!
//! Either side may restart the session under a higher number, which drops the batches of both
//! sides. A node that has dropped a message says so in its first batch.
//!
//! A node has a session with itself too, for the messages of its own replicas.
//!
//! # Invariants
//! - A node uses a session's number once, and for one start of its peer.
//! - The tickets of a session's batches ascend.

use std::collections::{BTreeSet, VecDeque};

use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{
    ChannelItem, ChannelUpdate, Segment, SegmentKind, Topic, put_channel,
};
use flotilla_node_shards::held_replies::Ticket;
use flotilla_raft::{Index, Time};
use flotilla_shard::{NodeId, ShardId};

use super::peers::signal;

/// With more unacknowledged bytes for one peer, `PUBLISH` waits.
const CONGESTED_BYTES: usize = 4 << 20;
/// With more, the session restarts, and the peer closes the subscribers that have missed a message.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// A longer batch would not fit into a packet.
const BATCH_BYTES_MAX: usize = 600 << 20;
/// The least time between two probes that a peer's packets cause, microseconds.
const PROBE_PAUSE_MICROS: u64 = 20_000;

/// The progress of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// This node lacks the peer's subscriptions.
    Opening {
        /// Whether the peer may have subscribers, so that this node must hold back its replies.
        may_listen: bool,
    },
    /// This node knows the peer's subscriptions.
    Open,
    /// The peer has no subscribers: it is new, or this node has given it up (`absence.rs`).
    Absent {
        /// Whether the peer can't publish either, before it has opened another session.
        is_fenced: bool,
    },
}

/// The items that a turn sends to a peer.
#[derive(Debug, Default)]
struct Batch {
    bytes: Vec<u8>,
    /// The first ticket of the replies that wait for the batch.
    ticket: Option<Ticket>,
    /// Whether the batch has a message that no other node sends too.
    is_only_copy: bool,
    /// Whether a further message would count as one of the batch's last entry.
    ends_with_entry: bool,
}

/// The part of a shard's log whose messages a session has carried.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Covered {
    /// The applied index when the session opened.
    pub(super) opened_at: Index,
    /// The last index that the peer was told.
    pub(super) told: Option<Index>,
}

/// This node's side of a session.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) peer: NodeId,
    pub(super) number: u64,
    /// The nonce of the peer's start, once a segment has told it.
    pub(super) peer_boot: Option<u64>,
    pub(super) phase: Phase,
    /// Whether this node has yet to begin its stream, with all its subscriptions.
    needs_greeting: bool,
    /// Whether the peer's subscribers may lack a message of this node.
    has_missed: bool,

    /// This turn's batch.
    open: Batch,
    /// The sent batches that the peer has not delivered, and their bytes.
    unacked: VecDeque<Batch>,
    unacked_bytes: usize,
    acked: u64,
    pub(super) covered: SmallMap<ShardId, Covered>,
    /// The last round of subscriptions that the peer has acknowledged.
    pub(super) acked_round: u64,
    /// The number of the batch that has announced a fan-out (`fan_out.rs`).
    pub(super) fan_out_batch: Option<u64>,

    /// The peer's batches that are not delivered yet.
    pub(super) inbox: VecDeque<Vec<u8>>,
    /// The number of delivered bytes of the first of them.
    pub(super) offset: usize,
    /// Since when that batch waits for another node to fill a gap.
    pub(super) stalled_at: Option<Time>,
    delivered: u64,
    owes_ack: bool,

    /// The node that relays the segments, if the direct way has failed.
    via: Option<NodeId>,
    probed_at: Option<Time>,
    /// Whether the last probe has its answer.
    is_answered: bool,
    /// Whether the peer has acknowledged a batch since the last tick.
    has_progressed: bool,
    /// The number of ticks in a row with a probe and no answer.
    pub(super) silent_ticks: u32,
    /// The nodes that have confirmed the peer's absence.
    pub(super) witnesses: BTreeSet<NodeId>,
}

impl Session {
    /// Creates a session with a node that this node has not heard yet, or with this node itself.
    pub(super) fn new(facts: &Facts, peer: NodeId, phase: Phase) -> Self {
        let peer_boot = (peer == facts.me).then_some(facts.origin.nonce);
        Self::numbered(peer, 0, peer_boot, phase)
    }

    fn numbered(peer: NodeId, number: u64, peer_boot: Option<u64>, phase: Phase) -> Self {
        Self {
            peer,
            number,
            peer_boot,
            phase,
            needs_greeting: true,
            has_missed: false,
            open: Batch::default(),
            unacked: VecDeque::new(),
            unacked_bytes: 0,
            acked: 0,
            covered: SmallMap::default(),
            acked_round: 0,
            fan_out_batch: None,
            inbox: VecDeque::new(),
            offset: 0,
            stalled_at: None,
            delivered: 0,
            owes_ack: false,
            via: None,
            probed_at: None,
            is_answered: true,
            has_progressed: false,
            silent_ticks: 0,
            witnesses: BTreeSet::new(),
        }
    }

    /// Begins the next session. The replies that have waited for this one wait for the next.
    pub(super) fn restart(&mut self, may_listen: bool) {
        self.restart_as(self.number.saturating_add(1), may_listen);
    }

    fn restart_as(&mut self, number: u64, may_listen: bool) {
        let may_listen = may_listen || self.first_ticket().is_some();
        let has_missed = self.has_missed || self.has_only_copy();
        let next = Self::numbered(self.peer, number, self.peer_boot, Phase::Opening { may_listen });
        // A peer that restarts the session need not hear this node.
        *self = Self { has_missed, via: self.via, silent_ticks: self.silent_ticks, ..next };
    }

    /// Drops all batches of a peer that has lost its subscribers.
    pub(super) fn give_up(&mut self) {
        let phase = Phase::Absent { is_fenced: false };
        let next = Self::numbered(self.peer, self.number, self.peer_boot, phase);
        *self = Self { has_missed: true, witnesses: std::mem::take(&mut self.witnesses), ..next };
    }

    /// Begins this node's stream if that is due. The caller must then add its subscriptions.
    pub(super) fn begin_greeting(&mut self) -> bool {
        if !self.needs_greeting || self.peer_boot.is_none() || self.is_absent() {
            return false;
        }
        self.needs_greeting = false;
        if std::mem::take(&mut self.has_missed) {
            self.signal(ChannelUpdate::Missed);
            self.open.is_only_copy = true;
        }
        true
    }

    /// Adds an item to this turn's batch. Before the greeting, which tells all, drops the item.
    pub(super) fn add(&mut self, item: ChannelItem<'_>) {
        if !self.needs_greeting {
            put_channel(&mut self.open.bytes, item);
            self.open.ends_with_entry |= matches!(item.2, ChannelUpdate::Entry(_));
        }
    }

    /// Adds an update that has no name.
    pub(super) fn signal(&mut self, update: ChannelUpdate<'_>) {
        self.add((Topic::Channel, b"", update));
    }

    /// Adds the message of a `PUBLISH`.
    pub(super) fn add_unlogged(&mut self, item: ChannelItem<'_>, ticket: Ticket) {
        if std::mem::take(&mut self.open.ends_with_entry) {
            self.signal(ChannelUpdate::Unlogged);
        }
        self.add(item);
        self.open.is_only_copy = true;
        self.hold(ticket);
    }

    /// Makes the replies with this ticket wait until the peer has delivered the items so far.
    pub(super) fn hold(&mut self, ticket: Ticket) {
        if !self.open.bytes.is_empty() {
            self.open.ticket.get_or_insert(ticket);
        }
    }

    /// Sends this turn's batch, or else an acknowledgement that is due.
    pub(super) fn flush(&mut self, facts: &Facts, io: &mut Io) {
        let is_too_much =
            self.unacked_bytes > QUEUED_BYTES_MAX || self.open.bytes.len() > BATCH_BYTES_MAX;
        if is_too_much && !self.open.bytes.is_empty() {
            return self.restart(true);
        }
        let mut batch = std::mem::take(&mut self.open);
        let owes_ack = std::mem::take(&mut self.owes_ack);
        if batch.bytes.is_empty() {
            if owes_ack {
                send(io, self.via, self.segment(facts, SegmentKind::Data));
            }
            return;
        }
        if self.peer == facts.me {
            self.inbox.push_back(std::mem::take(&mut batch.bytes));
        } else {
            self.send_batch(facts, io, self.sent() + 1, &batch);
        }
        // A batch gets a whole tick before the first probe.
        self.has_progressed |= self.unacked.is_empty();
        self.unacked_bytes += batch.bytes.len();
        self.unacked.push_back(batch);
    }

    /// Records that the first batch of the inbox, which the caller has taken, is delivered.
    pub(super) fn on_delivered(&mut self, facts: &Facts) {
        self.delivered += 1;
        self.offset = 0;
        if self.peer == facts.me {
            self.on_acked(self.delivered);
        } else {
            self.owes_ack = true;
        }
    }

    /// Handles a segment of the peer, which the node `via` has relayed, if any. `has_subscribers`
    /// says whether this node knows subscribers of the peer.
    pub(super) fn on_segment(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        segment: &Segment<'_>,
        via: Option<NodeId>,
        has_subscribers: bool,
    ) {
        let is_answer = matches!(segment.kind, SegmentKind::Answer | SegmentKind::Resend);
        // A peer that sends but hears nothing stays absent.
        if self.is_absent() && !is_answer {
            if segment.kind == SegmentKind::Probe {
                send(io, via, self.segment(facts, SegmentKind::Answer));
            }
            return self.probe_soon(facts, io);
        }
        let is_current = self.agree_on_number(facts, segment, has_subscribers);
        let is_first_answer = is_answer && !std::mem::replace(&mut self.is_answered, true);
        if is_answer {
            self.on_heard();
        }
        // Only an answer proves that the direct way works in both directions.
        let is_relayed_data = segment.kind == SegmentKind::Data && via.is_some();
        if is_first_answer || (is_answer && via.is_none()) || is_relayed_data {
            self.via = via;
        }
        if is_current {
            self.on_acked(segment.delivered);
            if !segment.batch.is_empty() && segment.sent == self.received() + 1 {
                self.inbox.push_back(segment.batch.to_vec());
            }
            if is_first_answer && segment.kind == SegmentKind::Resend {
                self.resend(facts, io, segment.received);
            }
        }
        if segment.kind == SegmentKind::Probe {
            let lacks_batches = is_current && segment.sent > self.received();
            let kind = if lacks_batches { SegmentKind::Resend } else { SegmentKind::Answer };
            send(io, via, self.segment(facts, kind));
        }
    }

    /// Restarts the session if the peer has. Returns whether the segment is of the present session.
    fn agree_on_number(&mut self, facts: &Facts, segment: &Segment<'_>, may_listen: bool) -> bool {
        let is_for_this_boot = segment.to_boot == facts.origin.nonce;
        let is_of_this_pair = is_for_this_boot && self.peer_boot == Some(segment.from_boot);
        let number = if self.is_absent() {
            segment.session.max(self.number).saturating_add(1)
        } else if segment.session < self.number {
            return false;
        } else if segment.session == self.number && is_of_this_pair {
            return true;
        } else if segment.session > self.number && is_for_this_boot {
            segment.session
        } else {
            segment.session.saturating_add(1)
        };
        self.peer_boot = Some(segment.from_boot);
        self.restart_as(number, may_listen);
        number == segment.session
    }

    fn on_acked(&mut self, delivered: u64) {
        while self.acked < delivered
            && let Some(batch) = self.unacked.pop_front()
        {
            self.acked += 1;
            self.unacked_bytes -= batch.bytes.len();
            self.has_progressed = true;
            self.on_heard();
        }
    }

    fn on_heard(&mut self) {
        self.silent_ticks = 0;
        self.witnesses.clear();
    }

    fn resend(&self, facts: &Facts, io: &mut Io, received: u64) {
        for (number, batch) in (self.acked + 1..).zip(&self.unacked) {
            if number > received {
                self.send_batch(facts, io, number, batch);
            }
        }
    }

    /// Probes a peer that owes an answer, or that this node has not heard lately.
    pub(super) fn tick(&mut self, facts: &Facts, io: &mut Io, is_unheard: bool) {
        let has_progressed = std::mem::take(&mut self.has_progressed);
        let is_stuck = !self.unacked.is_empty() && !has_progressed;
        let is_opening = matches!(self.phase, Phase::Opening { .. });
        if self.is_absent() {
            return;
        }
        if is_stuck || is_opening || is_unheard || self.via.is_some() {
            self.silent_ticks += 1;
            self.probe(facts, io);
        }
    }

    /// Probes a peer that has just been heard, if the session is not open.
    pub(super) fn probe_soon(&mut self, facts: &Facts, io: &mut Io) {
        let is_due = |at| facts.last_now.time.since(at) >= PROBE_PAUSE_MICROS;
        if self.phase != Phase::Open && self.probed_at.is_none_or(is_due) {
            self.probe(facts, io);
        }
    }

    fn probe(&mut self, facts: &Facts, io: &mut Io) {
        self.probed_at = Some(facts.last_now.time);
        self.is_answered = false;
        let probe = self.segment(facts, SegmentKind::Probe);
        for node in io.linked_nodes() {
            send(io, Some(node), probe);
        }
    }

    fn send_batch(&self, facts: &Facts, io: &mut Io, sent: u64, batch: &Batch) {
        let segment = self.segment(facts, SegmentKind::Data);
        send(io, self.via, Segment { sent, batch: &batch.bytes, ..segment });
    }

    fn segment(&self, facts: &Facts, kind: SegmentKind) -> Segment<'static> {
        Segment {
            kind,
            from: facts.me,
            to: self.peer,
            from_boot: facts.origin.nonce,
            to_boot: self.peer_boot.unwrap_or_default(),
            session: self.number,
            sent: self.sent(),
            received: self.received(),
            delivered: self.delivered,
            batch: b"",
        }
    }

    /// The first ticket whose replies must wait for the peer.
    pub(super) fn first_ticket(&self) -> Option<Ticket> {
        if self.phase == (Phase::Opening { may_listen: true }) {
            return Some(Ticket::ALL);
        }
        self.batches().find_map(|batch| batch.ticket)
    }

    /// Whether a `PUBLISH` must wait: the peer is behind, or its subscriptions are unknown.
    pub(super) fn delays_publishers(&self) -> bool {
        self.phase == (Phase::Opening { may_listen: true })
            || self.unacked_bytes + self.open.bytes.len() > CONGESTED_BYTES
    }

    /// Whether the peer has yet to acknowledge the announcement of a fan-out.
    pub(super) fn awaits_fan_out(&self) -> bool {
        self.fan_out_batch.is_some_and(|number| number > self.acked)
    }

    /// Whether the peer may lack a message that no other node sends.
    pub(super) fn has_only_copy(&self) -> bool {
        self.batches().any(|batch| batch.is_only_copy)
    }

    /// Whether the session has something to send.
    pub(super) fn has_work(&self) -> bool {
        let may_greet = self.peer_boot.is_some() && !self.is_absent();
        (self.needs_greeting && may_greet) || self.owes_ack || !self.open.bytes.is_empty()
    }

    pub(super) fn is_absent(&self) -> bool {
        matches!(self.phase, Phase::Absent { .. })
    }

    /// The bytes of the batches in both directions.
    pub(super) fn bytes(&self) -> usize {
        self.unacked_bytes + self.inbox.iter().map(Vec::len).sum::<usize>()
    }

    fn batches(&self) -> impl Iterator<Item = &Batch> {
        self.unacked.iter().chain([&self.open])
    }

    pub(super) fn sent(&self) -> u64 {
        self.acked + self.unacked.len() as u64
    }

    fn received(&self) -> u64 {
        self.delivered + self.inbox.len() as u64
    }
}

/// Queues a segment for its receiver, or for the node that relays it.
pub(super) fn send(io: &mut Io, via: Option<NodeId>, segment: Segment<'_>) {
    signal(io, via.unwrap_or(segment.to), ChannelUpdate::Segment(segment));
}
