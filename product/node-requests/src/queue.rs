//! The request queue from this node to one shard.
//!
//! The queue keeps each request until the request has its reply or fails, and resends all pending
//! requests after any failure. The queue does no IO: `forward.rs` names the leader and takes the
//! requests to send, and `completion.rs` brings the replies, both on the event loop. Two promises
//! rest on this file and its submodules:
//!
//! - **Exactly once** (P7). A write keeps its seq through all resends. The shard's replicated
//!   session for this origin keeps each reply under its seq, and answers a second copy from there
//!   (`kv/session.rs`).
//! - **Order** (P8). The queue sends in the order of submission, and the leader takes an epoch's
//!   batches only without gaps (`node-shards/leader/epoch_gate.rs`).
//!
//! `docs/internals/protocols.md` has the protocols behind the labels. In this file, a *write* is
//! any entry of `writes`. That includes *logged reads*, which go through the log to keep their
//! order with their client's writes. A write has a seq, and any other read has an *id*.
//!
//! A queue epoch has one *target*: a leader in one term. A new connection, leader or retry
//! *restarts* the queue, and raises the epoch unless nothing was sent in it. The first batch of an
//! epoch lists all pending writes; then the queue resends every request, oldest first. The shard
//! skips the writes of older epochs.
//!
//! A write is *uncertain* once an attempt has ended without a reply: only the session shows whether
//! the write was applied. If such a write times out, the client gets `UNCERTAIN`. Only a write that
//! is neither sent nor uncertain may fail as "not applied".
//!
//! | state of a write | position in `writes` | at a restart |
//! |---|---|---|
//! | unsent | from `sent` on | stays as certain as it was |
//! | sent | before `sent` | unsent; uncertain too, unless the leader has refused the write |
//! | urgent, and sent out of turn | from `sent` on | unsent; uncertain since that send |
//! | completed, not yet removed | within `gap` | removed |
//!
//! An *urgent* write is the one exception to the order. With such a write, a leader ends a
//! transaction in its own shard in place of the transaction's coordinator, and so releases the
//! transaction's locks. A leader whose disk is full accepts only urgent writes, so these overtake
//! the others. No client has sent them, so each client's order holds.
//!
//! *Joined* requests are consecutive requests that the shard executes atomically. An urgent write
//! is never joined.
//!
//! | submodule | does |
//! |---|---|
//! | `pending` | defines the types of requests |
//! | `read_table` | finds a pending read by its id |
//! | `sending` | hands out batches of writes, and reads |
//! | `completion` | removes requests, at their replies or when they fail |
//! | `follower_reads` | serves reads from the local replica |
//! | `postponed` | keeps the reads whose long replies have found no room |
//! | `busy_script` | fails requests behind a long script |
//!
//! # Invariants
//! - `writes` ascends by seq. Exactly the first `sent` writes were sent in this epoch, apart from
//!   urgent writes that overtook the others.
//! - A batch never ends between a write and the successor that the write is joined to.
//! - Completed writes remain in `writes` only within `gap`, which lies among the sent writes, and
//!   never includes `writes[0]`.
//! - An epoch in which anything was sent is never begun again.

mod busy_script;
mod completion;
mod follower_reads;
pub mod pending;
mod postponed;
pub mod read_table;
mod sending;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use flotilla_kv::Args;
use flotilla_kv::entry::{KEPT_COMMANDS, WHOLE_SHARD};
use flotilla_kv::execute::padding;
use flotilla_kv::rare::Branch;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::id_map::IdMap;
use flotilla_node_io::transport::codec::RequestNumber;
use flotilla_raft::Time;
use flotilla_shard::NodeId;

use self::busy_script::BusyScript;
use self::follower_reads::FollowerReads;
use self::read_table::ReadTable;
use crate::window::LONG_BYTES;
use crate::{OpenRequests, ReplyTo, RequestKind};

pub use pending::{FailedRequest, Submission};
pub(crate) use pending::{Read, ReadToSend, Write};

/// The queue resends its requests after this long without a reply, microseconds. This timeout is
/// the last resort: a lost link, a new leader or a refusal restarts the queue without it.
const RESEND_MICROS: u64 = 1_000_000;
/// The resend timeout doubles after each failure, up to this limit: earlier copies may still be in
/// flight, and more copies would only delay them.
const RESEND_MAX_MICROS: u64 = 4_000_000;
/// Delay before writes are resent to a leader whose disk is full, microseconds. Meanwhile rejected
/// writes do not hold up reads.
const DISK_FULL_MICROS: u64 = 200_000;

/// The requests of this node to one shard.
#[derive(Debug)]
pub struct RequestQueue {
    /// Target size of a batch, bytes. A larger command gets a batch of its own.
    batch_bytes: usize,
    /// The shard's *generation* in this node's slot map: a number that rises when keys move. The
    /// shard refuses requests of older generations (P14).
    generation: u32,
    /// The value of the origin's counter when the generation rose. That counter gives out both the
    /// seqs and the numbers of the *coordinator's* work: the commands over several shards. Work up
    /// to this number has chosen its shards by an older map.
    outdated_until: u64,
    /// The present epoch, from 1 on.
    epoch: u64,
    /// Whether anything was sent in this epoch.
    started: bool,
    /// Whether the epoch's list of pending writes was sent.
    announced: bool,
    /// The term and the node of the leader; `None` while no leader is within reach.
    target: Option<(u64, NodeId)>,
    /// Whether the last `set_target` has named no leader. A new queue has no target either, but is
    /// not lost: nobody has looked for its leader yet.
    is_lost: bool,
    /// The end of a back-off: the queue sends nothing before this time.
    not_before: Time,
    /// Until this time, the next writes may have replies as long as a recent one.
    long_replies_until: Time,
    /// Whether the shard limits the memory of each request.
    pub(crate) is_metered: bool,
    /// The target's disk was full: the queue sends only urgent writes before this time.
    disk_full_until: Time,
    /// The seq of the last urgent write that overtook the others in this epoch; 0 if none has.
    last_urgent: u64,
    /// The start of the resend timeout: the last sign of progress, or the first send after a rest.
    progress_at: Time,
    /// The id of the local replica's job, and when the queue first saw that job. During a job the
    /// replica applies nothing.
    job: Option<(u64, Time)>,
    /// The long script that the target has last said it is running (`busy_script.rs`).
    script: Option<BusyScript>,
    /// No request times out before this time. Signs that the shard is busy but alive, such as a
    /// long job, move this time ahead.
    timeouts_from: Time,
    /// The current resend timeout, microseconds.
    resend_micros: u64,
    /// The pending requests for the log: writes and logged reads.
    writes: VecDeque<Write>,
    /// The number of `writes`, from the front, that were sent in this epoch.
    sent: usize,
    /// The positions of a transaction's sent writes that are completed, but still in `writes`. A
    /// transaction may be answered while earlier writes wait for its locks. Each removal from the
    /// middle of `writes` shifts other entries, so the transaction's writes are removed together.
    gap: Range<usize>,
    /// Bytes of the commands of the unsent writes.
    unsent_bytes: usize,
    /// The pending reads, sent or not, except the postponed ones.
    pub reads: ReadTable,
    /// Buffered replies of joined reads. A restart drops them and resends all the joined reads,
    /// because the parts of a command must see the same state.
    buffered: IdMap<u64, Vec<u8>>,
    /// The ids of the reads to send, in order. An id may outlive its read.
    unsent_reads: VecDeque<u64>,
    /// Reads behind writes that wait for disk space at the target; sent after those writes.
    held_reads: VecDeque<u64>,
    /// The reads that wait for a read index, to be served by the local replica.
    local: FollowerReads,
    /// The reads that wait for room for their long replies, and are not in `reads` meanwhile.
    postponed: postponed::Postponed,
    /// The id of the next read, from 1 on.
    next_read: u64,
    /// The seq of the newest write of this queue, pending or not. A parameter called `last_seq` is
    /// the origin's counter instead, which all queues share.
    last_seq: u64,
    /// The seq of the latest pop that a blocked client has sent after a wakeup; 0 before the first.
    /// `node-clients/blocking` calls such a pop an attempt, which has nothing to do with an epoch.
    last_attempt: u64,
    /// Bytes of the commands in `writes` and `reads`, with the *padding* that the writes create:
    /// the bytes that a command such as `SETRANGE` adds beyond its arguments.
    bytes: usize,
    /// The part of `bytes` that belongs to *long* writes, of at least `LONG_BYTES`.
    long_bytes: usize,
}

impl RequestQueue {
    /// Creates an empty queue with batches of about `batch_bytes`.
    pub fn new(batch_bytes: usize) -> Self {
        Self {
            batch_bytes,
            long_bytes: 0,
            epoch: 1,
            generation: 0,
            outdated_until: 0,
            started: false,
            announced: false,
            target: None,
            is_lost: false,
            not_before: Time(0),
            long_replies_until: Time(0),
            is_metered: false,
            disk_full_until: Time(0),
            last_urgent: 0,
            progress_at: Time(0),
            job: None,
            script: None,
            timeouts_from: Time(0),
            resend_micros: RESEND_MICROS,
            writes: VecDeque::new(),
            sent: 0,
            gap: 0..0,
            unsent_bytes: 0,
            reads: ReadTable::default(),
            buffered: IdMap::default(),
            unsent_reads: VecDeque::new(),
            held_reads: VecDeque::new(),
            local: FollowerReads::default(),
            postponed: postponed::Postponed::default(),
            next_read: 1,
            last_seq: 0,
            last_attempt: 0,
            bytes: 0,
        }
    }

    /// Sets the shard's generation in the node's slot map. `last_seq` is the present value of the
    /// origin's counter.
    pub(crate) fn set_generation(&mut self, generation: u32, last_seq: u64) {
        if generation != self.generation {
            self.generation = generation;
            self.outdated_until = last_seq;
        }
    }

    /// The owner and the command of a request; `None` once the request has left the queue. A
    /// completed write in `gap` is still found, with its true owner.
    pub(crate) fn pending(&self, request: RequestNumber) -> Option<(ReplyTo, Args<'_>)> {
        match request {
            RequestNumber::Write(seq) => {
                let at = self.writes.binary_search_by_key(&seq, |write| write.seq).ok()?;
                Some((self.writes[at].reply_to, self.writes[at].args.as_args()))
            }
            RequestNumber::Read(id) => {
                self.reads.get(id).map(|it| (it.reply_to, it.args.as_args()))
            }
        }
    }

    /// Queues a request and counts it in `open`, the client's open requests in this shard. A
    /// request for the log gets the seq after `last_seq`, the origin's latest.
    ///
    /// The caller must not submit a `RequestKind::Write` while `open` has a read: the write could
    /// overtake that read (`open_requests.rs`). Only `move_reads_to_log` submits a logged read in
    /// that state, and the reads that are open then are later ones.
    #[inline(always)]
    pub(crate) fn submit(
        &mut self,
        kind: RequestKind,
        submission: Submission,
        open: &mut OpenRequests,
        last_seq: &mut u64,
    ) {
        let is_first_read = open.reads == 0;
        open.begin(kind);
        let generation = match submission.reply_to {
            // The coordinator's work sends requests over several rounds. This work has chosen its
            // shards by an older map, so the shard must refuse the request. The present generation
            // would hide that. Generation 0 is older than that of any move.
            ReplyTo::Coordinator { number, .. } if number <= self.outdated_until => 0,
            _ => self.generation,
        };
        if kind == RequestKind::Read {
            // The read must see the client's earlier writes, which may not have reached the leader.
            // Seqs begin at 1, so 0 names no write.
            let after_seq = if open.logged > 0 { open.last_logged } else { 0 };
            let Submission { slot, joined, args, reply_to, deadline } = submission;
            // A leader sets slow reads aside, and holds back their clients' later reads. The leader
            // knows a client only by a hash of seven bits, and so holds back other clients too.
            // This flag exempts a read whose client has no earlier read open in the shard.
            let is_alone =
                is_first_read && matches!(reply_to, ReplyTo::Client { .. } | ReplyTo::Part { .. });
            let read =
                Read { slot, generation, joined, after_seq, is_alone, args, reply_to, deadline };
            self.push_read(read);
        } else {
            *last_seq += 1;
            open.last_logged = *last_seq;
            self.push_write(*last_seq, generation, kind, submission);
        }
    }

    /// Converts a client's open reads into logged reads, so that a write can follow them at once.
    ///
    /// Returns false, and changes nothing, unless those reads are the last unsent ones and have
    /// keys. The write must then wait for their replies.
    pub(crate) fn move_reads_to_log(
        &mut self,
        conn: ConnId,
        open: &mut OpenRequests,
        last_seq: &mut u64,
    ) -> bool {
        let count = open.reads as usize;
        // With fewer unsent reads, one of the client's reads has left, and the log could overtake
        // it.
        let Some(first) = self.unsent_reads.len().checked_sub(count) else { return false };
        // A read without keys, such as `KEYS`, may have a long reply, which every replica would
        // keep.
        let is_own = |id: &u64| {
            let read = self.reads.get(*id);
            read.is_some_and(|read| read.reply_to.conn() == conn && read.slot != WHOLE_SHARD)
        };
        if !self.unsent_reads.range(first..).all(is_own) {
            return false;
        }
        // Each read gets the present generation in place of its own, and the two are equal. After a
        // new map, a client starts no command until its open ones have ended, so no write of that
        // client comes here (`node-clients/connection/replanning.rs`).
        for id in self.unsent_reads.split_off(first) {
            let Some(read) = self.take_read(id) else { continue };
            let Read { slot, joined, args, reply_to, deadline, .. } = read;
            open.complete(RequestKind::Read);
            let submission = Submission { slot, joined, args, reply_to, deadline };
            self.submit(RequestKind::LoggedRead, submission, open, last_seq);
        }
        assert_eq!(open.reads, 0, "all of a client's open reads move into the log");
        true
    }

    /// Queues a request for the log. `seq` must exceed all earlier seqs.
    #[inline(always)]
    pub fn push_write(
        &mut self,
        seq: u64,
        generation: u32,
        kind: RequestKind,
        submission: Submission,
    ) {
        assert!(seq > self.last_seq, "an origin's seqs ascend");
        self.last_seq = seq;
        let Submission { slot, joined, args, reply_to, deadline } = submission;
        let bytes = args.as_args().bytes().len();
        // A short `SETRANGE` may create a long value, and must count as such for back pressure.
        let padding = padding(args.as_args(), self.is_metered);
        self.bytes += bytes + padding;
        self.unsent_bytes += bytes;
        if bytes >= LONG_BYTES {
            self.long_bytes += bytes;
        }

        self.writes.push_back(Write {
            seq,
            slot,
            generation,
            joined,
            args,
            reply_to,
            deadline,
            padding,
            uncertain: false,
            is_read: kind == RequestKind::LoggedRead,
        });
    }

    /// Queues a read under a new id, or behind its client's postponed reads.
    pub fn push_read(&mut self, read: Read) {
        let read = if self.postponed.is_empty() { Some(read) } else { self.postponed.admit(read) };
        let Some(read) = read else { return };
        let id = self.next_read;
        self.next_read += 1;
        self.bytes += read.args.as_args().bytes().len();
        self.reads.insert(id, read);
        self.unsent_reads.push_back(id);
    }

    /// The ids of the pending reads whose destination `is_wanted`.
    pub(crate) fn reads_for(&self, is_wanted: impl Fn(ReplyTo) -> bool) -> BTreeSet<u64> {
        let matches = |id: &u64| self.reads.get(*id).is_some_and(|read| is_wanted(read.reply_to));
        self.reads.ids().filter(matches).collect()
    }

    /// The id that the next read gets.
    pub(crate) fn next_read(&self) -> u64 {
        self.next_read
    }

    /// Sets the leader (term and node) to send to. A change of leader restarts the queue.
    pub fn set_target(&mut self, target: Option<(u64, NodeId)>, now: Time) {
        self.is_lost = target.is_none();
        if target != self.target {
            self.target = target;
            self.restart(now);
            // The former leader's script, back-off and disk say nothing about the new leader.
            self.script = None;
            self.resend_micros = RESEND_MICROS;
            self.not_before = now;
            self.disk_full_until = Time(0);
        }
    }

    /// Restarts the queue after a resend timeout and doubles the timeout.
    pub(crate) fn restart_after_timeout(&mut self, now: Time) {
        self.restart(now);
        self.resend_micros = (2 * self.resend_micros).min(RESEND_MAX_MICROS);
    }

    /// Restarts the queue and marks the sent writes uncertain: the connection broke or timed out,
    /// or the target lost leadership.
    ///
    /// An urgent write that has overtaken the others lies beyond `sent`, and needs no mark here or
    /// in `on_refused`. `urgent_batch` in `sending.rs` has marked that write when the write left,
    /// and nothing clears the mark.
    pub(crate) fn restart(&mut self, now: Time) {
        for write in self.writes.iter_mut().take(self.sent) {
            write.uncertain = true;
        }
        self.begin_epoch(now);
    }

    /// Handles the target's refusal of all reads of `epoch`, and of its writes from `from_seq` on.
    /// The queue resends after `pause_micros`, or after the target's long script, if there is one.
    /// Returns false if that epoch is over.
    pub(crate) fn on_refused(
        &mut self,
        epoch: u64,
        from_seq: u64,
        now: Time,
        pause_micros: u64,
    ) -> bool {
        // The writes may have been sent again since, so an old refusal proves nothing about them.
        if epoch != self.epoch {
            return false;
        }
        // The leader has accepted the earlier writes, and may still commit them. The refused ones
        // are in no log by this attempt, and stay as certain as they were.
        for write in self.writes.iter_mut().take(self.sent) {
            if write.seq < from_seq {
                write.uncertain = true;
            }
        }
        self.begin_epoch(now);
        // A leader that runs a long script refuses all requests, and keeps reporting that script. A
        // resend would be futile for as long as the last report counts.
        self.not_before = self.script(now).map_or(now + pause_micros, |script| script.until);
        true
    }

    /// Notes that a write has had a long reply.
    pub(crate) fn on_long_write_reply(&mut self, now: Time) {
        /// A node closes a client that has read nothing for this long, and so regains its memory.
        const EXPECTED_MICROS: u64 = 1_000_000;
        self.long_replies_until = now + EXPECTED_MICROS;
    }

    /// Pauses the queue, if its writes may have long replies and `lacks_room` for them holds.
    #[inline]
    pub(crate) fn pause_for_readers(
        &mut self,
        now: Time,
        pause_micros: u64,
        lacks_room: impl FnOnce() -> bool,
    ) {
        let has_writes = self.sent < self.writes.len();
        if now < self.long_replies_until && now >= self.not_before && has_writes && lacks_room() {
            self.not_before = now + pause_micros;
        }
    }

    /// Like `on_refused`, for a target whose disk is full.
    pub(crate) fn on_disk_full(&mut self, epoch: u64, from_seq: u64, now: Time, pause_micros: u64) {
        if epoch == self.epoch {
            self.on_refused(epoch, from_seq, now, pause_micros);
            self.disk_full_until = now + DISK_FULL_MICROS;
        }
    }

    /// Whether writes are suspended because the target recently reported a full disk.
    pub(crate) fn is_disk_full(&self, now: Time) -> bool {
        now < self.disk_full_until
    }

    /// Makes all pending requests unsent again. The caller has marked the uncertain writes.
    fn begin_epoch(&mut self, now: Time) {
        self.close_gap();
        assert!(self.started || self.sent == 0, "an epoch with a sent write has started");
        // No leader has heard of an epoch in which nothing was sent, so that number can stay.
        if self.started {
            self.epoch += 1;
            self.started = false;
            self.announced = false;
        }
        // The pending urgent writes may overtake the others again in the new epoch.
        self.last_urgent = 0;
        self.sent = 0;
        self.unsent_bytes = self.writes.iter().map(Write::bytes).sum();
        self.unsent_reads = self.reads.ids().collect();
        self.held_reads.clear();
        // The reads that were kept for the local replica are among the unsent ones again.
        self.local.take();
        self.buffered = IdMap::default();
        self.progress_at = now;
    }

    /// The time of the next request timeout, resend, or end of a back-off.
    pub(crate) fn deadline(&self) -> Time {
        // The postponed reads have changed since `resume_reads` last looked, so some may be ready
        // to go again. A turn of the event loop is due at once.
        if self.postponed.has_news {
            return Time(0);
        }
        // As in `expire`, only the oldest write and the oldest read count. The writes at the front
        // that have no deadline are skipped.
        let write =
            self.writes.get(self.untimed_prefix_len()).map_or(Time::NEVER, |write| write.deadline);
        let read = self.reads.first().map_or(Time::NEVER, |(_, read)| read.deadline);
        // A new queue has not looked for its leader yet, and needs a turn for that.
        let resend = if self.target.is_none() && self.is_lost {
            Time::NEVER
        } else if !self.unsent_reads.is_empty() {
            self.not_before
        } else if self.sent < self.writes.len() {
            self.writes_at()
        } else {
            Time::NEVER
        };
        // The end of the resend timeout, if the leader owes a reply.
        let silence = if self.nothing_in_flight() {
            Time::NEVER
        } else {
            self.progress_at + self.resend_after_micros()
        };
        // `timeouts_from` puts off only the timeouts, and no resend.
        write.min(read).max(self.timeouts_from).min(resend).min(silence)
    }

    /// Returns the lowest pending seq, if any.
    pub(crate) fn lowest_pending(&self) -> Option<u64> {
        self.writes.front().map(|write| write.seq)
    }

    /// Whether the queue has found no leader at its last look, or has lost the link since. Only a
    /// queue with requests looks, so an idle queue may stay lost after the shard has recovered.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// The term and node of the leader that receives the requests.
    pub(crate) fn target(&self) -> Option<(u64, NodeId)> {
        self.target
    }

    /// Whether the pending requests have reached a limit, so that clients must wait. The completed
    /// writes in `gap` count among the commands, which at worst makes a client wait a bit longer.
    pub(crate) fn is_full(&self, commands_max: usize, bytes_max: usize) -> bool {
        let is_full =
            self.writes.len() + self.reads.len() >= commands_max || self.bytes >= bytes_max;
        if is_full {
            Branch::QueueFull.note();
        }
        is_full
    }

    /// The bytes of the pending requests, without the postponed reads.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Frees the room that a burst of writes has left in an empty queue.
    pub(crate) fn shrink_if_empty(&mut self) {
        if self.writes.is_empty() {
            self.writes.shrink_to(KEPT_COMMANDS);
        }
    }

    /// Bytes of the pending long writes.
    pub(crate) fn long_bytes(&self) -> usize {
        self.long_bytes
    }

    /// Whether the queue has no pending requests.
    pub(crate) fn is_idle(&self) -> bool {
        self.writes.is_empty() && self.reads.is_empty() && self.postponed.is_empty()
    }
}

#[cfg(test)]
mod tests;
