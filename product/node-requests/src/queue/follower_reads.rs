//! Follower reads (P6): the node keeps a batch of reads, asks the leader only for a read index, and
//! serves the batch from its own replica.
//!
//! The leader saves the work and the bytes of the replies, so only a large batch is worth the
//! request. `forward.rs` calls this module before it sends a queue's reads to another node.
//! `node-shards/read_index.rs` has the request and the leader's reply.
//!
//! The follower never waits. If it can't serve a read when the index arrives, or if a later read
//! must go to the leader, the queue forwards all reads that it has kept. So the reads of a node are
//! served in their order, as at a leader.
//!
//! Reads and requests for an index take their ids from one counter. If the queue keeps the reads 7
//! and 8, their request has the id 9, and the leader's reply covers all reads below 9.
//!
//! Invariants:
//!
//! - A read is served only by an index that was requested after the read arrived, and is applied.
//! - The joined reads of one command, such as the slots of an `MGET`, see one state: the follower
//!   serves all of them or none.
//!
//! [`ReadGuard`] adds the rules that follower reads share with reads by a read lease: locked keys,
//! expiry, and blocked clients.

use std::collections::VecDeque;

use flotilla_kv::args::ArgsBuf;
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::machine::LOOKED_AT;
use flotilla_kv::rare::{Branch, Limit};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::probe::ReadId;
use flotilla_node_io::Io;
use flotilla_node_shards::leader::hot_keys::MEAN_GAP;
use flotilla_node_shards::leader::reads::SERVED_BYTES;
use flotilla_node_shards::read_guard::{LocalRead, NeedsLeader, ReadClock, ReadGuard};
use flotilla_node_shards::read_index::{self, ReadIndex};
use flotilla_node_shards::replica::Replica;
use flotilla_node_shards::replies::{Replies, ShardAnswer, count_work};
use flotilla_raft::{Index, Time};

use super::{Read, ReadToSend, RequestQueue};
use crate::ReplyTo;

/// The fixed cost of forwarding a read, counted like bytes of its reply. A longer read is not sent
/// as a sample either.
const READ_BYTES: usize = 256;
/// In a shard with writes, the leader must send its entries early. A batch must then be this many
/// times as large.
const BUSY_FACTOR: usize = 32;
/// A shard counts as busy for this long after an entry, microseconds.
const BUSY_MICROS: u64 = 20_000;
/// The queue forwards all reads for this long after the follower has failed to serve one, since
/// each failure costs its reads a second round trip.
const COOLDOWN_MICROS: u64 = 50_000;
/// A new reply has one part in this number of the moving average of the replies' lengths.
const AVERAGE_PARTS: usize = 4;
/// The leader gets one of this many reads as a sample for `OBJECT FREQ`. The gap is odd, since a
/// client may repeat its commands with an even period.
const SAMPLE_GAP: u64 = MEAN_GAP as u64 - 1;

/// The reads that a queue keeps for the local replica.
#[derive(Debug, Default)]
pub(super) struct FollowerReads {
    /// The ids of the reads, ascending.
    kept: VecDeque<u64>,
    /// The leader's latest reply, until the queue has used it.
    answer: Option<IndexReply>,
    /// The ids of the unanswered requests.
    requests: VecDeque<u64>,
    /// The id and the arguments of the last request, until it is sent.
    unsent: Option<(u64, ArgsBuf)>,
    /// The moving average of the replies' lengths.
    reply_bytes: usize,
    /// The replica's last index, as the queue has last seen it.
    last_index: Index,
    /// The time at which the queue last saw that index change.
    last_index_changed_at: Time,
    /// The queue keeps no reads before this time.
    cooldown_until: Time,
}

/// The leader's reply to a request for a read index.
#[derive(Clone, Copy, Debug)]
struct IndexReply {
    /// The reply covers all reads with lower ids.
    request_id: u64,
    /// `None` if the leader wants to serve the reads itself.
    read_index: Option<ReadIndex>,
}

impl FollowerReads {
    /// Forgets the reads and requests, and returns the reads.
    pub(super) fn take(&mut self) -> VecDeque<u64> {
        self.requests.clear();
        self.answer = None;
        self.unsent = None;
        std::mem::take(&mut self.kept)
    }

    /// Whether the leader has answered a request.
    pub(super) fn has_answer(&self) -> bool {
        self.answer.is_some()
    }
}

impl RequestQueue {
    /// Records the length of a read's reply.
    #[inline]
    pub(crate) fn note_reply(&mut self, bytes: usize) {
        let earlier = (AVERAGE_PARTS - 1) * self.local.reply_bytes;
        self.local.reply_bytes = (earlier + bytes) / AVERAGE_PARTS;
    }

    /// Handles a reply to no pending read, which may be a read index.
    pub fn on_read_index(&mut self, id: u64, reply: &[u8]) {
        // The leader answers in order. Ids are never reused, so a reply from an earlier epoch finds
        // no request.
        if self.local.requests.pop_front_if(|first| *first == id).is_some() {
            let read_index = ReadIndex::decode(reply);
            self.local.answer = Some(IndexReply { request_id: id, read_index });
        }
    }

    /// Serves the kept reads that have their index, and keeps the unsent reads if that is cheaper
    /// than forwarding. Without a `replica`, all reads are left to [`Self::send_reads`].
    pub fn read_at_follower(
        &mut self,
        facts: &Facts,
        io: &Io,
        replica: Option<&Replica>,
        replies: &mut Replies,
    ) {
        let now = facts.last_now.time;
        // A tracking client must get each reply in order with the leader's invalidations (P28).
        let replica = if io.notifications.has_tracking_clients { None } else { replica };
        if let Some(IndexReply { request_id, read_index }) = self.local.answer.take() {
            let is_refused = match (replica, read_index) {
                (Some(replica), Some(read_index)) => {
                    self.serve(facts, replica, request_id, read_index, replies).is_err()
                }
                _ => true,
            };
            // The simulator may shrink the pause to the second value.
            if is_refused {
                self.local.cooldown_until = now + Limit::FollowerPauseMicros.of(COOLDOWN_MICROS, 1);
            }
            // A read that is left over goes to the leader, and no later read may overtake it.
            if self.local.kept.front().is_some_and(|first| *first < request_id) {
                self.release_kept();
            }
        }
        if self.unsent_reads.is_empty() && self.held_reads.is_empty() {
            return;
        }
        match replica.filter(|replica| self.is_cheaper_at(facts, replica) && self.may_keep(now)) {
            Some(replica) => self.keep_unsent(replica.applied, now),
            // The new reads go to the leader, and must not overtake the kept ones (P8).
            None => self.release_kept(),
        }
    }

    /// Makes the kept reads unsent again, ahead of the later reads.
    fn release_kept(&mut self) {
        if !self.local.kept.is_empty() {
            for id in self.local.take().into_iter().rev() {
                self.unsent_reads.push_front(id);
            }
        }
    }

    /// Whether a request for a read index costs less than forwarding the unsent reads.
    fn is_cheaper_at(&mut self, facts: &Facts, replica: &Replica) -> bool {
        let now = facts.last_now.time;
        let local = &mut self.local;
        let last_index = replica.raft.last_index();
        if local.last_index != last_index {
            local.last_index = last_index;
            local.last_index_changed_at = now;
        }
        // Forwarding these reads would forward all kept reads too.
        if !local.kept.is_empty() {
            return true;
        }
        let has_writes = now.since(local.last_index_changed_at) < BUSY_MICROS;
        let factor = if has_writes { BUSY_FACTOR } else { 1 };
        let forwarded_bytes = self.unsent_reads.len() * (READ_BYTES + local.reply_bytes);
        forwarded_bytes >= factor * facts.options.follower_read_bytes
    }

    /// Whether the local replica may serve all unsent reads.
    fn may_keep(&self, now: Time) -> bool {
        if now < self.local.cooldown_until || now < self.not_before {
            return false;
        }
        // The held reads will go to the leader, and later reads must not overtake them.
        if !self.held_reads.is_empty() {
            return false;
        }
        let lowest = self.lowest_pending().unwrap_or(u64::MAX);
        let is_plain = |read: &Read| {
            let is_of_client =
                matches!(read.reply_to, ReplyTo::Client { .. } | ReplyTo::Part { .. });
            // The read index need not cover a pending write that this read must see (P8).
            let are_writes_done = read.after_seq < lowest;
            is_of_client && read.slot != WHOLE_SHARD && are_writes_done
        };
        self.unsent_reads.iter().all(|id| self.reads.get(*id).is_none_or(is_plain))
    }

    /// Keeps the unsent reads, and prepares one request for their read index. The request names the
    /// replica's `applied` index, so that the leader first sends the entries that are missing.
    fn keep_unsent(&mut self, applied: Index, now: Time) {
        if self.nothing_in_flight() {
            self.progress_at = now;
        }
        // The leader does not see the kept reads, so the request carries samples of them.
        let mut args = read_index::request(applied);
        let samples = self.unsent_reads.iter().filter(|id| id.is_multiple_of(SAMPLE_GAP));
        for read in samples.filter_map(|id| self.reads.get(*id)) {
            let sample = read.args.as_args().bytes();
            if sample.len() <= READ_BYTES {
                args.push(sample);
            }
        }
        let id = self.next_read;
        self.next_read += 1;
        // The request belongs to this epoch, so a restart must begin another.
        self.started = true;
        self.local.kept.append(&mut self.unsent_reads);
        self.local.requests.push_back(id);
        self.local.unsent = Some((id, args));
    }

    /// Passes the new request for a read index to `send`, with the epoch, if there is such a
    /// request.
    pub(super) fn send_index_request(&mut self, send: impl FnOnce(u64, ReadToSend<'_>)) {
        let Some((id, args)) = self.local.unsent.take() else { return };
        let request = ReadToSend {
            id,
            slot: WHOLE_SHARD,
            generation: self.generation,
            after_writes: false,
            is_alone: false,
            joined: false,
            sender: 0,
            args: args.as_args(),
        };
        send(self.epoch, request);
    }

    /// Serves the kept reads with ids below `end`, until the turn's replies reach their size limit.
    /// Fails at the first read that the leader must serve. The unserved reads stay kept.
    fn serve(
        &mut self,
        facts: &Facts,
        replica: &Replica,
        end: u64,
        read_index: ReadIndex,
        replies: &mut Replies,
    ) -> Result<(), NeedsLeader> {
        let ReadIndex { index, clock_ms, has_blocked_clients } = read_index;
        let machine = replica.machine().ok_or(NeedsLeader::NoTable)?;
        // A table below the read index may lack an acknowledged write.
        if replica.applied < index {
            return Err(NeedsLeader::Stale);
        }
        let guard = ReadGuard::new(facts, replica.shard, machine, has_blocked_clients)?;
        // Keys expire by the leader's clock, as they would for a forwarded read.
        let mut clock = ReadClock { now_ms: clock_ms, expiring: machine.expiring_by(clock_ms) };
        // A read that arrived after the request may have to see a write above the index.
        let ids = self.local.kept.iter().take_while(|id| **id < end);
        let mut reads = ids.filter_map(|id| Some((*id, self.reads.get(*id)?)));
        // These two advance only at the end of a command: the first unserved id, and the number of
        // replies that may stay. Ids begin at 1, so 0 means that no command is served yet.
        let mut served_below = 0;
        let mut complete_answers = replies.items.len();
        let mut outcome = Ok(());
        for number in 0_usize.. {
            // Prefetching the keys of several reads overlaps their cache misses.
            if number.is_multiple_of(LOOKED_AT) {
                let next = reads.clone().take(LOOKED_AT);
                machine.look_ahead_of(next.map(|(_, read)| (read.slot, read.args.as_args())));
            }
            let Some((id, read)) = reads.next() else {
                served_below = end;
                break;
            };
            let start = replies.bytes.len();
            // A full turn is no failure, unless not even the first command fits: `serve_one` then
            // fails.
            let is_within_first_command = number > 0 && served_below == 0;
            // The simulator may shrink the limit to the second value.
            if start + replies.work >= Limit::ServedBytes.of(SERVED_BYTES, 16)
                && !is_within_first_command
            {
                break;
            }
            let args = read.args.as_args();
            let local = LocalRead { args, slot: read.slot, generation: read.generation };
            let result = count_work(&mut replies.work, || {
                serve_one(&guard, local, &mut clock, &mut replies.bytes)
            });
            // The simulator may also force a refusal.
            if Branch::FollowerRefuses.or(result.is_err()) {
                outcome = Err(result.err().unwrap_or(NeedsLeader::Forced));
                break;
            }
            let read_id = ReadId::Queued(facts.origin, id);
            guard.probe(read_id, index, local, clock_ms, &replies.bytes[start..]);
            let reply = Some(start..replies.bytes.len());
            replies.push(
                replica.shard,
                facts.origin,
                ShardAnswer::Read { id, epoch: self.epoch, reply },
            );
            if !read.joined {
                served_below = id + 1;
                complete_answers = replies.items.len();
            }
        }
        // The leader serves a half-served command anew, so that all its parts see one state.
        replies.items.truncate(complete_answers);
        let served = self.local.kept.partition_point(|id| *id < served_below);
        self.local.kept.drain(..served);
        outcome
    }
}

/// Appends the reply of one read to the turn's replies in `out`.
#[inline]
fn serve_one(
    guard: &ReadGuard<'_>,
    read: LocalRead<'_>,
    clock: &mut ReadClock<'_>,
    out: &mut Vec<u8>,
) -> Result<(), NeedsLeader> {
    if out.len() >= SERVED_BYTES {
        return Err(NeedsLeader::TooLarge);
    }
    guard.check_blocked_clients(read.args)?;
    guard.read(read, clock, out)
}
