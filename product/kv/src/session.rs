//! Exactly-once execution: the session that a shard keeps for each origin (P7).
//!
//! A random *nonce* tells two origins with the same node and incarnation apart. The origin begins a
//! new queue epoch whenever it resends (`node-requests/src/queue.rs`). Sessions are replicated
//! state: every replica passes each batch's header to `admit`, and asks for each command's
//! `position`.
//!
//! An origin gives each command a sequence number (its position), and resends unanswered commands
//! under the same number. The shard caches the reply for each number until the origin acks the
//! reply, or begins a new epoch without listing the number as pending (still awaiting a reply). So
//! a command is executed at most once, however often it arrives.
//!
//! | the batch carries | outcome of its commands |
//! |---|---|
//! | an incarnation below the lowest one allowed | refused |
//! | the current incarnation with another boot nonce | refused |
//! | a higher incarnation | the node's sessions are dropped, then as below |
//! | an older epoch, or a new one without the list of pending positions | skipped |
//! | an epoch that the shard has closed | skipped |
//! | a new epoch | only records of pending positions stay, then as below |
//! | a position that has a record | answered from the record |
//! | a position that was acked | skipped |
//! | any other position | executed and recorded, if the shard owns the slot |
//!
//! A skipped command (`Void`) is not executed by this attempt, and never will be. Sessions never
//! time out.
//!
//! Invariants: `min_incarnation`, and within an incarnation `epoch`, `acked` and `floor` (the
//! low-water mark), never decrease; every record is above `acked`; `reply_bytes` is the sum over
//! the records.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use flotilla_resp::encode;

use crate::entry::{ChunkHead, KEPT_COMMANDS, Origin};
use crate::hashing::{hash_bytes, hash_words};
pub use crate::limits::UNSETTLED_REPLY_BYTES_MAX;
use crate::transactions::TransactionId;

/// A reply up to this length needs no allocation of its own.
const SHORT_MAX: usize = 22;

/// The bit of an epoch whose rest the shard skips, since it has postponed a write.
const CLOSED: u64 = 1 << 63;

/// The sessions of all nodes with one shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sessions {
    nodes: BTreeMap<u32, NodeSession>,
}

/// A node's current incarnation, and the sessions of its lanes.
#[derive(Clone, Debug)]
pub(crate) struct NodeSession {
    /// Lower incarnations are refused: they come from before a restart, or from an old image of the
    /// node's disk.
    pub(crate) min_incarnation: u64,
    pub(crate) incarnation: u64,
    pub(crate) nonce: u64,
    pub(crate) lanes: BTreeMap<u16, Session>,
}

/// The session of one origin.
#[derive(Clone, Debug, Default)]
pub(crate) struct Session {
    /// The epoch's number, perhaps with the bit [`CLOSED`].
    pub(crate) epoch: u64,
    /// The origin has all replies up to this position.
    pub(crate) acked: u64,
    /// The low-water mark: the origin's lowest pending position over all shards.
    pub(crate) floor: u64,
    /// Sorted by position; nearly all records are added at the back and removed from the front.
    records: VecDeque<(u64, Record)>,
    reply_bytes: usize,
    /// No higher position is acked or has a record. Not replicated state.
    highest: u64,
}

/// A command that was executed, and its reply.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) slot: u16,
    pub(crate) reply: Reply,
    /// A hash of the reply.
    reply_hash: u64,
}

/// The bytes of a reply; clones share the bytes of a long reply.
#[derive(Clone, Debug)]
pub(crate) enum Reply {
    /// `+OK`, the reply of nearly every write.
    Ok,
    /// A reply stored inline, without an allocation.
    Short { len: u8, bytes: [u8; SHORT_MAX] },
    /// Any other reply.
    Long(Arc<[u8]>),
}

/// The session's decision on a batch.
#[derive(Debug)]
pub(crate) enum Admission<'a> {
    /// The batch's commands proceed in this session.
    Session(&'a mut Session),
    /// None of the batch's commands is executed.
    Void,
    /// None of the commands is executed, and the node must take an incarnation above this one.
    Refused { min_incarnation: u64 },
}

/// The status of a position in a session.
#[derive(Debug)]
pub(crate) enum Position<'a> {
    /// Already executed, with this reply.
    Recorded(&'a [u8]),
    /// Already acked: this attempt is not executed.
    Void,
    /// Not executed yet, and may be executed now; its record belongs at this index.
    New(usize),
}

impl Sessions {
    /// Updates the session from a batch's header, and decides whether the commands may run.
    pub(crate) fn admit(&mut self, head: &ChunkHead) -> Admission<'_> {
        let origin = &head.origin;
        let node = self.nodes.entry(origin.node).or_insert_with(|| NodeSession::new(origin));
        // Two starts with one incarnation use the same positions, and would get each other's
        // replies.
        if origin.incarnation < node.min_incarnation
            || (origin.incarnation == node.incarnation && origin.nonce != node.nonce)
        {
            return Admission::Refused { min_incarnation: node.min_incarnation };
        }
        // A restarted node resends nothing of its earlier start, and numbers its commands anew.
        if origin.incarnation > node.incarnation {
            *node = NodeSession::new(origin);
        }
        let session = node.lanes.entry(origin.lane).or_default();
        if session.apply_head(head) { Admission::Session(session) } else { Admission::Void }
    }

    /// The memory of all recorded replies, and of the lists that a burst has enlarged, bytes.
    pub(crate) fn all_reply_bytes(&self) -> usize {
        let bytes_of = |session: &Session| {
            let further_records = session.records.capacity().saturating_sub(KEPT_COMMANDS);
            session.reply_bytes + further_records * size_of::<(u64, Record)>()
        };
        self.nodes.values().flat_map(|node| node.lanes.values()).map(bytes_of).sum()
    }

    /// The lowest incarnation of a node that may still write, if the node is known.
    pub(crate) fn min_incarnation(&self, node: u32) -> Option<u64> {
        self.nodes.get(&node).map(|node| node.min_incarnation)
    }

    /// Returns an origin's session, unless a later boot of its node has replaced the origin.
    pub(crate) fn session_mut(&mut self, origin: &Origin) -> Option<&mut Session> {
        let node = self.nodes.get_mut(&origin.node)?;
        if node.incarnation != origin.incarnation || node.nonce != origin.nonce {
            return None;
        }
        node.lanes.get_mut(&origin.lane)
    }

    /// Whether the transaction's node has completed all requests of this transaction: its low-water
    /// mark has passed the transaction's number, or the node has restarted. `false` if that boot of
    /// the node has not written to this shard.
    pub(crate) fn is_completed(&self, id: TransactionId) -> bool {
        self.nodes.get(&id.node).is_some_and(|node| match node.incarnation.cmp(&id.incarnation) {
            Ordering::Less => false,
            Ordering::Equal => node.lanes.values().all(|session| session.floor > id.number),
            Ordering::Greater => true,
        })
    }

    /// Whether the node of a transaction has sent a batch after it had used this position.
    pub(crate) fn has_request_after(&self, id: TransactionId, position: u64) -> bool {
        let is_later = |session: &Session| {
            session.records.back().map_or(session.acked, |(last, _)| *last) > position
        };
        self.nodes.get(&id.node).is_some_and(|node| match node.incarnation.cmp(&id.incarnation) {
            Ordering::Less => false,
            Ordering::Equal => node.lanes.values().any(is_later),
            Ordering::Greater => true,
        })
    }

    /// Panics unless each session's records are sorted, unacked and counted.
    pub(crate) fn check_invariants(&self) {
        for session in self.nodes.values().flat_map(|node| node.lanes.values()) {
            let positions = session.records.iter().map(|(seq, _)| *seq);
            let is_sorted = [session.acked].into_iter().chain(positions).is_sorted_by(|a, b| a < b);
            assert!(is_sorted, "records ascend from the acked position");
            let bytes: usize = session.records.iter().map(|(_, it)| it.reply.len()).sum();
            assert_eq!(session.reply_bytes, bytes, "the cached replies are counted");
        }
    }

    /// A hash of all sessions.
    pub(crate) fn digest(&self) -> u64 {
        self.nodes.iter().fold(0, |sum, (&id, node)| {
            let boots = hash_words(node.min_incarnation, node.incarnation, node.nonce);
            let boots = hash_words(id.into(), boots, 0);
            let lanes = node.lanes.iter().fold(boots, |sum, (&lane, session)| {
                let position = hash_words(session.epoch, session.acked, session.floor);
                let words =
                    hash_words(boots, hash_words(lane.into(), position, 1), session.digest());
                sum.wrapping_add(words)
            });
            sum.wrapping_add(lanes)
        })
    }

    /// The sessions by node id.
    pub(crate) fn nodes(&self) -> &BTreeMap<u32, NodeSession> {
        &self.nodes
    }

    /// Inserts a node's session from a snapshot; returns whether the node was new.
    pub(crate) fn restore_node(&mut self, id: u32, node: NodeSession) -> bool {
        self.nodes.insert(id, node).is_none()
    }

    /// A node's session, for restoring a snapshot.
    pub(crate) fn node_mut(&mut self, id: u32) -> Option<&mut NodeSession> {
        self.nodes.get_mut(&id)
    }
}

impl NodeSession {
    fn new(origin: &Origin) -> Self {
        Self {
            min_incarnation: origin.incarnation,
            incarnation: origin.incarnation,
            nonce: origin.nonce,
            lanes: BTreeMap::new(),
        }
    }
}

impl Session {
    /// Creates a session without records.
    pub(crate) fn new(epoch: u64, acked: u64, floor: u64) -> Self {
        Self { epoch, acked, floor, highest: acked, ..Self::default() }
    }

    /// Skips the rest of the current epoch, and returns its number.
    pub(crate) fn close_epoch(&mut self) -> u64 {
        self.epoch |= CLOSED;
        self.epoch & !CLOSED
    }

    /// Applies a batch's header; returns whether the batch belongs to the current epoch.
    fn apply_head(&mut self, head: &ChunkHead) -> bool {
        let number = self.epoch & !CLOSED;
        // A delayed batch of an old epoch may have commands whose records are gone. They would run
        // twice.
        if head.epoch < number {
            return false;
        }
        // Only an epoch's first batch has the list of pending positions. Without that batch, this
        // one would overtake the epoch's earlier commands.
        if head.epoch > number {
            let Some(unsettled) = &head.unsettled else { return false };
            self.epoch = head.epoch;
            self.drop_records(|seq| unsettled.binary_search(&seq).is_err());
        }
        // A later batch would overtake the postponed write.
        if self.epoch & CLOSED != 0 {
            return false;
        }
        self.acked = self.acked.max(head.acked);
        self.highest = self.highest.max(head.acked);
        self.floor = self.floor.max(head.floor);
        let acked = self.records.partition_point(|(seq, _)| *seq <= self.acked);
        if acked == self.records.len() {
            // Usually all records are acked, so there is no need to sum their lengths.
            self.reply_bytes = 0;
            self.records.clear();
            self.records.shrink_to(KEPT_COMMANDS);
        } else {
            let replies = self.records.range(..acked).map(|(_, record)| record.reply.len());
            self.reply_bytes -= replies.sum::<usize>();
            self.records.drain(..acked);
            if self.records.len() < self.records.capacity() / 4 {
                self.records.shrink_to(KEPT_COMMANDS.max(2 * self.records.len()));
            }
        }
        true
    }

    /// The status of a position.
    #[inline]
    pub(crate) fn position(&self, seq: u64) -> Position<'_> {
        if seq > self.highest {
            return Position::New(self.records.len());
        }
        match self.search_records(seq) {
            Ok(at) => Position::Recorded(self.records[at].1.reply.bytes()),
            Err(_) if seq <= self.acked => Position::Void,
            Err(place) => Position::New(place),
        }
    }

    /// Bytes of the cached replies.
    pub(crate) fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    /// Bytes of the cached replies before a position; `None` unless the position is new.
    pub(crate) fn reply_bytes_before(&self, seq: u64) -> Option<usize> {
        let Position::New(place) = self.position(seq) else { return None };
        let later: usize = self.records.range(place..).map(|(_, it)| it.reply.len()).sum();
        Some(self.reply_bytes - later)
    }

    /// Caches the reply of an executed command. Panics if the position has a record or was acked.
    pub(crate) fn record(&mut self, seq: u64, slot: u16, reply: &[u8]) {
        let Position::New(place) = self.position(seq) else {
            panic!("a position is executed once, and not after it was acked")
        };
        self.record_at(place, seq, slot, reply);
    }

    /// Like `record`, at the index that [`Session::position`] has just returned as `New`. The
    /// session must not have changed since then, or the records would lose their order.
    #[inline]
    pub(crate) fn record_at(&mut self, place: usize, seq: u64, slot: u16, reply: &[u8]) {
        self.reply_bytes += reply.len();
        self.highest = self.highest.max(seq);
        if reply == encode::OK && place == self.records.len() {
            self.records.push_back((seq, Record::of_ok(slot)));
        } else {
            self.insert(place, seq, slot, reply);
        }
    }

    #[inline(never)]
    fn insert(&mut self, place: usize, seq: u64, slot: u16, reply: &[u8]) {
        let record = (seq, Record::new(slot, reply));
        if place == self.records.len() {
            self.records.push_back(record);
        } else {
            // The command has waited for a lock, or was resent, while later ones have run.
            self.records.insert(place, record);
        }
    }

    /// The records by position.
    pub(crate) fn records(&self) -> &VecDeque<(u64, Record)> {
        &self.records
    }

    /// Whether a position has a record.
    pub(crate) fn has_record(&self, seq: u64) -> bool {
        matches!(self.position(seq), Position::Recorded(_))
    }

    /// The index of a position's record, or else the index at which to insert it.
    #[cold]
    fn search_records(&self, seq: u64) -> Result<usize, usize> {
        self.records.binary_search_by_key(&seq, |record| record.0)
    }

    /// Computes a hash of the records on demand: the hash is rarely needed, and most records are
    /// gone by then.
    fn digest(&self) -> u64 {
        let words = self.records.iter();
        let words =
            words.map(|(seq, record)| hash_words(*seq, record.slot.into(), record.reply_hash));
        words.fold(0, u64::wrapping_add)
    }

    /// Forgets the replies at these positions.
    pub(crate) fn drop_records(&mut self, dropped: impl Fn(u64) -> bool) {
        let mut records = std::mem::take(&mut self.records);
        records.retain(|(seq, record)| {
            let is_dropped = dropped(*seq);
            if is_dropped {
                self.forget(record);
            }
            !is_dropped
        });
        self.records = records;
    }

    fn forget(&mut self, record: &Record) {
        self.reply_bytes -= record.reply.len();
    }
}

impl Record {
    fn new(slot: u16, reply: &[u8]) -> Self {
        Self { slot, reply: Reply::new(reply), reply_hash: hash_bytes(reply) }
    }

    /// The record of a `+OK`, the reply of nearly every write.
    #[inline]
    fn of_ok(slot: u16) -> Self {
        const REPLY_HASH: u64 = hash_bytes(encode::OK);
        Self { slot, reply: Reply::Ok, reply_hash: REPLY_HASH }
    }
}

impl Reply {
    pub(crate) fn new(reply: &[u8]) -> Self {
        let mut bytes = [0; SHORT_MAX];
        match bytes.get_mut(..reply.len()) {
            Some(short) => {
                short.copy_from_slice(reply);
                Self::Short { len: reply.len() as u8, bytes }
            }
            None => Self::Long(reply.into()),
        }
    }

    /// Length of the reply in bytes.
    #[inline]
    fn len(&self) -> usize {
        self.bytes().len()
    }

    /// The bytes.
    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Ok => encode::OK,
            Self::Short { len, bytes } => &bytes[..usize::from(*len)],
            Self::Long(bytes) => bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(incarnation: u64, nonce: u64, epoch: u64, acked: u64) -> ChunkHead {
        let origin = Origin { node: 1, incarnation, nonce, lane: 0 };
        ChunkHead { origin, epoch, acked, floor: acked + 1, unsettled: None }
    }

    fn first(incarnation: u64, epoch: u64, unsettled: &[u64]) -> ChunkHead {
        let head = head(incarnation, 7, epoch, 0);
        ChunkHead { unsettled: Some(unsettled.to_vec()), ..head }
    }

    fn session<'a>(sessions: &'a mut Sessions, head: &ChunkHead) -> &'a mut Session {
        match sessions.admit(head) {
            Admission::Session(session) => session,
            other => panic!("not admitted: {other:?}"),
        }
    }

    #[test]
    fn a_recorded_position_answers_until_it_is_acked() {
        let mut sessions = Sessions::default();
        session(&mut sessions, &first(1, 1, &[])).record(4, 9, b"+OK\r\n");
        let again = session(&mut sessions, &head(1, 7, 1, 0));
        assert!(matches!(again.position(4), Position::Recorded(b"+OK\r\n")));
        assert!(matches!(again.position(5), Position::New(_)));
        let acked = session(&mut sessions, &head(1, 7, 1, 4));
        assert!(matches!(acked.position(4), Position::Void));
        assert_eq!((acked.records.len(), acked.reply_bytes), (0, 0));
    }

    #[test]
    fn a_new_epoch_keeps_pending_records_and_skips_the_old_epoch() {
        let mut sessions = Sessions::default();
        let before = session(&mut sessions, &first(1, 1, &[]));
        for seq in 1..=3 {
            before.record(seq, 0, &[b'x'; 40]);
        }
        assert!(matches!(sessions.admit(&head(1, 7, 2, 0)), Admission::Void), "no list yet");
        let after = session(&mut sessions, &first(1, 2, &[2, 5]));
        assert!(matches!(after.position(2), Position::Recorded(_)));
        assert!(
            matches!(after.position(3), Position::New(_)),
            "attempts of the old epoch are skipped"
        );
        assert_eq!(after.reply_bytes, 40);
        assert!(matches!(sessions.admit(&head(1, 7, 1, 0)), Admission::Void));
    }

    #[test]
    fn an_older_boot_and_a_second_one_of_the_same_number_are_refused() {
        let mut sessions = Sessions::default();
        session(&mut sessions, &first(5, 1, &[])).record(1, 0, b":1\r\n");
        for (incarnation, nonce) in [(4, 7), (5, 8)] {
            let refused = sessions.admit(&head(incarnation, nonce, 9, 0));
            assert!(matches!(refused, Admission::Refused { min_incarnation: 5 }));
        }
        let reborn = session(&mut sessions, &first(6, 1, &[]));
        assert!(matches!(reborn.position(1), Position::New(_)), "another boot, another numbering");
        assert_eq!(sessions.min_incarnation(1), Some(6));
    }

    #[test]
    fn the_digest_depends_on_the_records_alone() {
        let (mut a, mut b) = (Sessions::default(), Sessions::default());
        let long = [b'y'; 100];
        let twin = session(&mut a, &first(1, 1, &[]));
        twin.record(1, 0, b"+OK\r\n");
        twin.record(2, 0, &long);
        session(&mut a, &head(1, 7, 1, 1));
        let head = ChunkHead { acked: 1, floor: 2, ..first(1, 1, &[]) };
        session(&mut b, &head).record(2, 0, &long);
        assert_eq!(a.digest(), b.digest());
        session(&mut b, &head).record(3, 0, b"");
        assert_ne!(a.digest(), b.digest());
    }
}
