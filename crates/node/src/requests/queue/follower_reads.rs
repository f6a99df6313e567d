//! Follower reads (P6): the node keeps a batch of reads, asks the leader only for a read index, and
//! serves the batch from its own replica.
//!
//! The follower never waits. If it can't serve a read when the index arrives, or if a later read
//! must go to the leader, the queue forwards all reads that it has kept. So the reads of a node are
//! served in their order, as at a leader.

use std::collections::VecDeque;

use flotilla_kv::args::ArgsBuf;
use flotilla_kv::command::entry_of;
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::machine::{LOOKED_AT, ReadOutcome};
use flotilla_kv::rare::{Branch, Limit};
use flotilla_raft::{Index, Time};
use flotilla_shard::Gate;

use super::{Read, ReadToSend, RequestQueue};
use crate::context::Context;
use crate::probe::{self, ReadId, Reply, Step};
use crate::requests::ReplyTo;
use crate::requests::shard_reply::is_error;
use crate::shards::leader::hot_keys::MEAN_GAP;
use crate::shards::leader::reads::SERVED_BYTES;
use crate::shards::leased_reads::may_read_queue;
use crate::shards::raft_driver::ENTRY_PER_READ;
use crate::shards::read_index::{self, ReadIndex};
use crate::shards::replica::Replica;
use crate::shards::replies::{Answer, Replies};

/// The cost of forwarding a read, in bytes of its reply.
const READ_BYTES: usize = 256;
/// In a shard with writes, the leader must send its entries early. A batch must then be this many
/// times as large.
const BUSY_FACTOR: usize = 32;
/// A shard counts as busy for this long after an entry, microseconds.
const BUSY_MICROS: u64 = 20_000;
/// The queue forwards all reads for this long after the follower has failed to serve one.
const PAUSE_MICROS: u64 = 50_000;

/// The reads that a queue keeps for the local replica.
#[derive(Debug, Default)]
pub(super) struct FollowerReads {
    /// The ids of the reads, ascending.
    kept: VecDeque<u64>,
    /// The id of the last request that the leader has answered, and the answer. The answer covers
    /// all reads with lower ids.
    answer: Option<(u64, Option<ReadIndex>)>,
    /// The ids of the unanswered requests.
    requests: VecDeque<u64>,
    /// The last request, until it is sent.
    unsent: Option<(u64, ArgsBuf)>,
    /// The moving average of the replies' lengths.
    reply_bytes: usize,
    /// The replica's last index, and when the queue first saw that index.
    last_entry: (Index, Time),
    paused_until: Time,
}

impl FollowerReads {
    /// Forgets the reads and requests, and returns the reads.
    pub(super) fn take(&mut self) -> VecDeque<u64> {
        self.requests.clear();
        (self.answer, self.unsent) = (None, None);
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
        self.local.reply_bytes = (3 * self.local.reply_bytes + bytes) / 4;
    }

    /// Handles a reply to no pending read, which may be a read index.
    pub(crate) fn on_read_index(&mut self, id: u64, reply: &[u8]) {
        if self.local.requests.pop_front_if(|first| *first == id).is_some() {
            self.local.answer = Some((id, ReadIndex::decode(reply)));
        }
    }

    /// Serves the kept reads that have their index, and keeps the unsent reads if that is cheaper
    /// than forwarding. Without a `replica`, all reads are left to [`Self::send_reads`].
    pub(crate) fn read_at_follower(
        &mut self,
        cx: &Context,
        replica: Option<&Replica>,
        replies: &mut Replies,
    ) {
        let now = cx.last_now.time;
        // A tracking client must get each reply in order with the leader's invalidations (P28).
        let replica = replica.filter(|_| cx.has(Gate::FollowerReads) && !cx.has_tracking_clients);
        if let Some((id, index)) = self.local.answer.take() {
            if replica
                .zip(index)
                .and_then(|(replica, index)| self.serve(cx, replica, (id, index), replies))
                .is_none()
            {
                self.local.paused_until = now + Limit::FollowerPauseMicros.of(PAUSE_MICROS, 1);
            }
            if self.local.kept.front().is_some_and(|first| *first < id) {
                self.release_kept();
            }
        }
        if self.unsent_reads.is_empty() && self.held_reads.is_empty() {
            return;
        }
        match replica.filter(|replica| self.is_cheaper_at(cx, replica) && self.may_keep(now)) {
            Some(replica) => self.keep_unsent(replica.applied, now),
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

    fn is_cheaper_at(&mut self, cx: &Context, replica: &Replica) -> bool {
        let (local, last, now) = (&mut self.local, replica.raft.last_index(), cx.last_now.time);
        if local.last_entry.0 != last {
            local.last_entry = (last, now);
        }
        let factor = if now.since(local.last_entry.1) < BUSY_MICROS { BUSY_FACTOR } else { 1 };
        let bytes = self.unsent_reads.len() * (READ_BYTES + local.reply_bytes);
        !local.kept.is_empty() || bytes >= factor * cx.options.follower_read_bytes
    }

    /// Whether all unsent reads are clients' reads of keys, behind no open write.
    fn may_keep(&self, now: Time) -> bool {
        let lowest = self.lowest_pending().unwrap_or(u64::MAX);
        let is_plain = |read: &Read| {
            matches!(read.reply_to, ReplyTo::Client { .. } | ReplyTo::Part { .. })
                && read.slot != WHOLE_SHARD
                && read.after_seq < lowest
        };
        now >= self.local.paused_until.max(self.not_before)
            && self.held_reads.is_empty()
            && self.unsent_reads.iter().all(|id| self.reads.get(*id).is_none_or(is_plain))
    }

    fn keep_unsent(&mut self, applied: Index, now: Time) {
        if self.nothing_in_flight() {
            self.progress_at = now;
        }
        let mut args = read_index::request(applied);
        // An odd gap: a client may repeat its commands with an even period.
        let samples = self.unsent_reads.iter().filter(|id| id.is_multiple_of(MEAN_GAP as u64 - 1));
        for read in samples.filter_map(|id| self.reads.get(*id)) {
            let sample = read.args.as_args().bytes();
            if sample.len() <= READ_BYTES {
                args.push(sample);
            }
        }
        let id = self.next_read;
        (self.next_read, self.started) = (id + 1, true);
        self.local.kept.append(&mut self.unsent_reads);
        self.local.requests.push_back(id);
        self.local.unsent = Some((id, args));
    }

    /// Passes the new request for a read index to `send`, if there is one.
    pub(super) fn send_index_request(&mut self, send: impl FnOnce(u64, ReadToSend<'_>)) {
        let Some((id, args)) = self.local.unsent.take() else { return };
        let (generation, args) = (self.generation, args.as_args());
        send(
            self.epoch,
            ReadToSend {
                id,
                slot: WHOLE_SHARD,
                generation,
                after_writes: false,
                joined: false,
                sender: 0,
                args,
            },
        );
    }

    /// Serves the kept reads below `end`, up to a budget. Returns `None` at a read that the leader
    /// must serve.
    fn serve(
        &mut self,
        cx: &Context,
        replica: &Replica,
        (end, read_index): (u64, ReadIndex),
        replies: &mut Replies,
    ) -> Option<()> {
        let ReadIndex { index, clock_ms, has_blocked_clients } = read_index;
        // A table below the read index may lack an acknowledged write.
        let machine = replica.machine().filter(|_| replica.applied >= index)?;
        // A transaction that holds locks here may be committed in its primary already.
        if machine.lock_queue_end().is_some() {
            return None;
        }
        let elements_max = cx.options.inline_elements_max(replica.shard) / ENTRY_PER_READ;
        let mut expiring = machine.expiring_by(clock_ms);
        let ids = self.local.kept.iter().take_while(|id| **id < end);
        let mut reads = ids.filter_map(|id| Some((*id, self.reads.get(*id)?)));
        // The first unserved id and the number of answers, after the last whole command.
        let (mut whole, mut outcome) = ((0, replies.items.len()), Some(()));
        for number in 0_usize.. {
            if number.is_multiple_of(LOOKED_AT) {
                machine.look_ahead_of(
                    reads.clone().take(LOOKED_AT).map(|(_, read)| (read.slot, read.args.as_args())),
                );
            }
            let Some((id, read)) = reads.next() else {
                whole.0 = end;
                break;
            };
            let (args, start, place) =
                (read.args.as_args(), replies.bytes.len(), (read.slot, read.generation));
            if start >= Limit::ServedBytes.of(SERVED_BYTES, 16) && (whole.0 > 0 || number == 0) {
                break;
            }
            // Only the leader can tell whether an error is final: it knows access times and maps.
            let is_served = start < SERVED_BYTES
                && !expiring.is_read_by(args)
                && !(has_blocked_clients && entry_of(args).is_none_or(may_read_queue))
                && machine.try_read(args, place, clock_ms, elements_max, &mut replies.bytes)
                    == Some(ReadOutcome::Done)
                && !is_error(&replies.bytes[start..]);
            if Branch::FollowerRefuses.or(!is_served) {
                outcome = None;
                break;
            }
            if let Some(probe) = probe::installed() {
                let reply = Reply {
                    read: ReadId::Queued(cx.origin, id),
                    args,
                    slot: read.slot,
                    clock_ms,
                    table: machine,
                    is_of_leader: false,
                    bytes: &replies.bytes[start..],
                };
                probe(replica.shard, Step::ReadIndex(reply.read, index));
                probe(replica.shard, Step::Replied(reply));
            }
            let reply = Some(start..replies.bytes.len());
            replies.push(replica.shard, cx.origin, Answer::Read { id, epoch: self.epoch, reply });
            if !read.joined {
                whole = (id + 1, replies.items.len());
            }
        }
        replies.items.truncate(whole.1);
        self.local.kept.drain(..self.local.kept.partition_point(|id| *id < whole.0));
        outcome
    }
}
