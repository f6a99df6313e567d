//! The replies of this node's replicas, buffered until they go to request queues or peers.
//!
//! Replicas add their answers while they apply entries and serve reads. After each pass of a turn,
//! the node delivers them to their origins. An answer names its queue epoch, so that the origin can
//! ignore the answers of earlier epochs.
//!
//! Invariant: answers leave in the order in which they were added. A refusal therefore follows the
//! replies to the requests that were served before it.

use std::ops::Range;

use flotilla_kv::entry::{KEPT_COMMANDS, Origin};
use flotilla_kv::execute::{COPY_WORK_PER_BYTE, charge, take_spent};
use flotilla_kv::rare::Limit;
use flotilla_node_io::transport::codec::RefusalReason;
use flotilla_shard::ShardId;

use crate::leader::trackers::Invalidation;
use crate::replica::publishing::Published;

/// A longer reply to a read may be *postponed* while there is no memory for it: the reply is
/// dropped, and the origin repeats the read later (P35).
const LONG_BYTES: usize = 32 << 10;
/// The simulator's substitute, which its short replies reach.
const TINY_LONG_BYTES: usize = 12;
/// As the `from_seq` of a refusal: the refusal names no write, and only ends the epoch.
pub(super) const NO_WRITE: u64 = u64::MAX;
/// Examining an element takes about as long as replying with this many bytes.
const EXAMINED_ELEMENT_BYTES: usize = 16;

/// Runs a read, and adds the elements that it examines to `work`, in reply bytes. Otherwise many
/// short replies, as of paths in a long document, could hold the event loop for seconds.
#[inline]
pub fn count_work<T>(work: &mut usize, read: impl FnOnce() -> T) -> T {
    take_spent();
    let outcome = read();
    *work += take_spent() * EXAMINED_ELEMENT_BYTES;
    outcome
}

/// Whether a reply to a read is long, or empty because its leader has postponed the read.
#[inline]
pub fn is_long_or_postponed(bytes: usize) -> bool {
    // The length 0 wraps around, so one comparison covers both cases.
    bytes.wrapping_sub(1) >= Limit::LongReplyBytes.of(LONG_BYTES, TINY_LONG_BYTES)
}

/// One answer; bytes are in [`Replies::bytes`].
#[derive(Clone, Debug)]
pub enum ShardAnswer {
    /// The reply of a write.
    Written {
        /// The request queue's epoch in which the write was applied.
        epoch: u64,
        /// The write's sequence number.
        seq: u64,
        /// The reply's RESP3 bytes.
        reply: Range<usize>,
    },
    /// The shard does not own the write's slot: the write was not applied.
    NotOwner {
        /// The request queue's epoch.
        epoch: u64,
        /// The write's sequence number.
        seq: u64,
    },
    /// The origin's incarnation is too low: the shard accepts none of its writes any more.
    Fenced {
        /// The request queue's epoch.
        epoch: u64,
        /// The sequence number of a rejected write.
        seq: u64,
        /// The lowest incarnation that the shard accepts.
        min_incarnation: u64,
    },
    /// The reply of a read.
    Read {
        /// The read's id.
        id: u64,
        /// The epoch in which the read was sent.
        epoch: u64,
        /// The reply's RESP3 bytes; `None` if the shard does not own the slot.
        reply: Option<Range<usize>>,
    },
    /// The replica does not lead, rejects the epoch, is loading, or has a full disk. It accepts no
    /// write of this epoch from `from_seq` on, and answers none of the epoch's pending reads.
    Refused {
        /// The epoch.
        epoch: u64,
        /// The first write that was not accepted.
        from_seq: u64,
        /// The reason.
        reason: RefusalReason,
    },
}

/// Answers in the order in which they were produced.
#[derive(Debug, Default)]
pub struct Replies {
    /// The bytes of all replies.
    pub bytes: Vec<u8>,
    /// Each answer with its recipient: one incarnation of a node, as a later one reuses numbers.
    pub items: Vec<(ShardId, Origin, ShardAnswer)>,
    /// The work of the reads beyond the length of their replies, in reply bytes that take as long.
    pub work: usize,
    /// Whether a job has made replies here. The job began only when their origin had room for them,
    /// so they are not postponed.
    pub(crate) have_room: bool,

    /// The changes of tracked keys, which are delivered before the answers.
    pub invalidations: Vec<Invalidation>,
    /// The messages of the applied entries, which are sent before the answers.
    pub published: Vec<Published>,
}

impl Replies {
    /// Adds an answer of `shard` to `origin`.
    #[inline]
    pub fn push(&mut self, shard: ShardId, origin: Origin, answer: ShardAnswer) {
        self.items.push((shard, origin, answer));
    }

    /// Appends `reply` to the bytes and returns its range.
    pub(crate) fn store(&mut self, reply: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(reply);
        start..self.bytes.len()
    }

    /// Appends `reply`, without a copy if there are no other bytes. Returns where the reply begins.
    pub(crate) fn store_owned(&mut self, reply: Vec<u8>) -> usize {
        if self.bytes.is_empty() {
            self.bytes = reply;
            return 0;
        }
        charge(reply.len() as u64 * COPY_WORK_PER_BYTE);
        self.store(&reply).start
    }

    /// Makes room for so many more bytes, and counts the work of moving the earlier ones.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        if self.bytes.capacity() - self.bytes.len() < bytes {
            charge(self.bytes.len() as u64 * COPY_WORK_PER_BYTE);
            self.bytes.reserve(bytes);
        }
    }

    /// Removes all answers, and keeps the allocation up to a limit. The invalidations and messages
    /// stay.
    pub fn clear(&mut self) {
        // Enough for a pass with long replies, so that the next pass need not allocate.
        const KEPT_BYTES: usize = 8 << 20;
        self.bytes.clear();
        self.bytes.shrink_to(KEPT_BYTES);
        self.items.clear();
        self.items.shrink_to(KEPT_COMMANDS);
        self.work = 0;
        self.have_room = false;
    }
}
