//! The request queue from this node, as an origin, to one shard (P7, P8).
//!
//! A request is pending until it completes with a reply or fails. The queue's *epoch* rises with
//! every new connection, leader or retry. The first batch of an epoch lists all pending writes;
//! then the queue resends every request, oldest first. A write is *uncertain* once an attempt has
//! ended without a reply: only the shard's session record shows whether the write was applied. If
//! such a write times out, the client gets `UNCERTAIN`.
//!
//! Invariants: `writes` ascends by seq; exactly the first `sent` writes were sent in this epoch; a
//! batch never ends between a write and the successor that the write is joined to. Completed writes
//! remain in `writes` only within `gap`, which lies among the sent writes and behind the first.

mod requests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use flotilla_kv::entry::{ChunkHead, ChunkWriter, Origin, WHOLE_SHARD};
use flotilla_kv::execute::{MAX_REPLY_BYTES, REPLY_TOO_LONG, padding};
use flotilla_raft::Time;
use flotilla_shard::NodeId;

use crate::clients::connection::OpenRequests;
use crate::clients::requests::ReplyTo;
use crate::clients::requests::window::LONG_BYTES;
use crate::event::ConnId;
use crate::shards::forwarded::EncodedBatch;

pub(crate) use requests::{FailedRequest, Read, ReadToSend, RequestKind, Submission, Write};

/// The queue resends its requests after this long without a reply, microseconds.
const RESEND_MICROS: u64 = 1_000_000;
/// The resend timeout doubles after each failure, up to this limit: earlier copies may still be in
/// flight, and more copies would only delay them.
const RESEND_MAX_MICROS: u64 = 4_000_000;
/// Delay before writes are resent to a leader whose disk is full, microseconds. Meanwhile rejected
/// writes do not hold up reads.
const DISK_FULL_MICROS: u64 = 200_000;
/// A job that has run this long stops the timeouts of its shard's requests.
const LONG_JOB_MICROS: u64 = 1_000_000;

/// The ownership generation of every slot, as long as none moves.
const GENERATION: u32 = 0;

/// The buffered reply of a read that is joined to the next, still unanswered read.
#[derive(Debug)]
struct BufferedReply {
    bytes: Vec<u8>,
    /// Bytes of this reply plus the replies of the earlier reads joined to it.
    total: usize,
}

/// The requests of this node to one shard.
#[derive(Debug)]
pub(crate) struct RequestQueue {
    /// Target size of a batch, bytes. A larger command gets a batch of its own.
    batch_bytes: usize,
    epoch: u64,
    /// Whether anything was sent in this epoch.
    started: bool,
    /// Whether the epoch's list of pending writes was sent.
    announced: bool,
    target: Option<(u64, NodeId)>,
    /// Whether the queue had no leader to send to when it last had requests.
    is_lost: bool,
    not_before: Time,
    /// The target's disk was full: the queue sends no writes before this time.
    disk_full_until: Time,
    progress_at: Time,
    /// The job that has the local replica's table, and when the queue first saw that job.
    job: Option<(u64, Time)>,
    /// No request times out before this time.
    timeouts_from: Time,
    /// The current resend timeout, microseconds.
    resend_micros: u64,
    writes: VecDeque<Write>,
    sent: usize,
    /// Sent writes of a transaction that are completed, but still in `writes`. They are removed
    /// together, since each removal moves all writes ahead that wait for locks.
    gap: Range<usize>,
    /// Bytes of the commands of the unsent writes.
    unsent_bytes: usize,
    reads: BTreeMap<u64, Read>,
    /// Buffered replies of joined reads. A restart drops them and resends all the joined reads,
    /// because the parts of a command must see the same state.
    buffered: BTreeMap<u64, BufferedReply>,
    unsent_reads: VecDeque<u64>,
    /// Reads behind writes that wait for disk space at the target; sent after those writes.
    held_reads: VecDeque<u64>,
    next_read: u64,
    last_seq: u64,
    /// The seq of the latest attempt of a blocked client.
    last_attempt: u64,
    bytes: usize,
    /// The part of `bytes` that belongs to long writes.
    long_bytes: usize,
}

impl RequestQueue {
    /// Creates an empty queue with batches of about `batch_bytes`.
    pub(crate) fn new(batch_bytes: usize) -> Self {
        Self {
            batch_bytes,
            long_bytes: 0,
            epoch: 1,
            started: false,
            announced: false,
            target: None,
            is_lost: false,
            not_before: Time(0),
            disk_full_until: Time(0),
            progress_at: Time(0),
            job: None,
            timeouts_from: Time(0),
            resend_micros: RESEND_MICROS,
            writes: VecDeque::new(),
            sent: 0,
            gap: 0..0,
            unsent_bytes: 0,
            reads: BTreeMap::new(),
            buffered: BTreeMap::new(),
            unsent_reads: VecDeque::new(),
            held_reads: VecDeque::new(),
            next_read: 1,
            last_seq: 0,
            last_attempt: 0,
            bytes: 0,
        }
    }

    /// Queues a request and counts it in `open`, the client's open requests in this shard. A
    /// request for the log gets the seq after `last_seq`, the origin's latest.
    #[inline(always)]
    pub(crate) fn submit(
        &mut self,
        kind: RequestKind,
        submission: Submission,
        open: &mut OpenRequests,
        last_seq: &mut u64,
    ) {
        open.begin(kind);
        if kind == RequestKind::Read {
            let after_seq = if open.logged > 0 { open.last_logged } else { 0 };
            let Submission { slot, joined, args, reply_to, deadline } = submission;
            let generation = GENERATION;
            let read = Read { slot, generation, joined, after_seq, args, reply_to, deadline };
            self.push_read(read);
        } else {
            *last_seq += 1;
            open.last_logged = *last_seq;
            self.push_write(*last_seq, GENERATION, kind, submission);
        }
    }

    /// Converts a client's pending reads into logged reads, so that a write can follow them at
    /// once. Returns false if one of the reads was already sent; the write must then wait.
    pub(crate) fn move_reads_to_log(
        &mut self,
        conn: ConnId,
        open: &mut OpenRequests,
        last_seq: &mut u64,
    ) -> bool {
        let count = open.reads as usize;
        let Some(first) = self.unsent_reads.len().checked_sub(count) else { return false };
        let is_own = |id: &u64| {
            let read = self.reads.get(id);
            read.is_some_and(|read| read.reply_to.conn() == conn && read.slot != WHOLE_SHARD)
        };
        if !self.unsent_reads.range(first..).all(is_own) {
            return false;
        }
        for id in self.unsent_reads.split_off(first) {
            let Some(read) = self.take_read(id) else { continue };
            let Read { slot, joined, args, reply_to, deadline, .. } = read;
            open.complete(RequestKind::Read);
            let submission = Submission { slot, joined, args, reply_to, deadline };
            self.submit(RequestKind::LoggedRead, submission, open, last_seq);
        }
        true
    }

    /// Queues a request for the log. `seq` must exceed all earlier seqs.
    #[inline(always)]
    pub(crate) fn push_write(
        &mut self,
        seq: u64,
        generation: u32,
        kind: RequestKind,
        submission: Submission,
    ) {
        assert!(seq > self.last_seq, "an origin's seqs ascend");
        self.last_seq = seq;
        let Submission { slot, joined, args, reply_to, deadline } = submission;
        let (bytes, padding) = (args.as_args().bytes().len(), padding(args.as_args()));
        self.bytes += bytes + padding;
        self.unsent_bytes += bytes;
        if bytes >= LONG_BYTES {
            self.long_bytes += bytes;
        }
        let (uncertain, is_read) = (false, kind == RequestKind::LoggedRead);
        self.writes.push_back(Write {
            seq,
            slot,
            generation,
            joined,
            args,
            reply_to,
            deadline,
            padding,
            uncertain,
            is_read,
        });
    }

    /// Queues a read.
    pub(crate) fn push_read(&mut self, read: Read) {
        let id = self.next_read;
        self.next_read += 1;
        self.bytes += read.args.as_args().bytes().len();
        self.reads.insert(id, read);
        self.unsent_reads.push_back(id);
    }

    /// Sets the leader (term and node) to send to. A change of leader restarts the queue.
    pub(crate) fn set_target(&mut self, target: Option<(u64, NodeId)>, now: Time) {
        self.is_lost = target.is_none();
        if target != self.target {
            self.target = target;
            self.restart(now);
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
    pub(crate) fn restart(&mut self, now: Time) {
        for write in self.writes.iter_mut().take(self.sent) {
            write.uncertain = true;
        }
        self.begin_epoch(now);
    }

    /// Handles the target's rejection of all reads of `epoch`, and of its writes from `from_seq`
    /// on. Returns false if that epoch is over.
    pub(crate) fn on_refused(&mut self, epoch: u64, from_seq: u64, now: Time, pause: u64) -> bool {
        if epoch != self.epoch {
            return false;
        }
        for write in self.writes.iter_mut().take(self.sent) {
            if write.seq < from_seq {
                write.uncertain = true;
            }
        }
        self.begin_epoch(now);
        self.not_before = now + pause;
        true
    }

    /// Like `on_refused`, for a target whose disk is full.
    pub(crate) fn on_disk_full(&mut self, epoch: u64, from_seq: u64, now: Time, pause: u64) {
        if epoch == self.epoch {
            self.on_refused(epoch, from_seq, now, pause);
            self.disk_full_until = now + DISK_FULL_MICROS;
        }
    }

    /// Whether writes are suspended because the target recently reported a full disk.
    pub(crate) fn is_disk_full(&self, now: Time) -> bool {
        now < self.disk_full_until
    }

    /// The earliest time for sending writes. An urgent write does not wait for disk space.
    fn writes_at(&self) -> Time {
        let waits = self.disk_full_until > self.not_before
            && !self.writes.range(self.sent..).any(Write::is_urgent);
        if waits { self.disk_full_until } else { self.not_before }
    }

    /// Removes the log requests that were certainly not applied and are due by `until`, except
    /// urgent ones.
    pub(crate) fn fail_unapplied(&mut self, until: Time) -> Vec<FailedRequest> {
        let failed = self.take_unapplied(|write| write.deadline <= until && !write.is_urgent());
        failed.into_iter().map(|write| write.failed(false)).collect()
    }

    /// Converts logged reads into ordinary reads, because the log accepts no more entries, and
    /// returns the client of each. The caller fails later writes at the same time. No read
    /// overtakes a write that an earlier attempt may have put into the log.
    pub(crate) fn read_without_log(&mut self) -> Vec<ConnId> {
        let reads = self.take_unapplied(|write| write.is_read).into_iter();
        let mut clients = Vec::new();
        for write in reads {
            let Write { seq, slot, generation, joined, args, reply_to, deadline, .. } = write;
            clients.push(reply_to.conn());
            let after_seq = seq;
            let read = Read { slot, generation, joined, after_seq, args, reply_to, deadline };
            self.push_read(read);
        }
        clients
    }

    /// Removes the unsent log requests that were certainly not applied and match `wanted`.
    fn take_unapplied(&mut self, wanted: impl Fn(&Write) -> bool) -> Vec<Write> {
        let mut taken = Vec::new();
        let mut at = self.sent;
        while let Some(write) = self.writes.get(at) {
            if write.uncertain || !wanted(write) {
                at += 1;
            } else {
                taken.extend(self.take_write(at));
            }
        }
        taken
    }

    fn begin_epoch(&mut self, now: Time) {
        self.close_gap();
        if self.started {
            self.epoch += 1;
            self.started = false;
            self.announced = false;
        }
        self.sent = 0;
        self.unsent_bytes = self.writes.iter().map(Write::bytes).sum();
        self.unsent_reads = self.reads.keys().copied().collect();
        self.held_reads.clear();
        self.buffered.clear();
        self.progress_at = now;
    }

    /// Removes and returns the write `seq`, whose reply has arrived.
    #[inline]
    pub(crate) fn complete_write(&mut self, seq: u64, now: Time) -> Option<Write> {
        // Most replies arrive in the order of the writes.
        if self.gap.is_empty() && self.writes.front().is_some_and(|first| first.seq == seq) {
            self.on_answer(now);
            return self.take_write(0);
        }
        self.complete_out_of_order(seq, now)
    }

    #[inline(never)]
    fn complete_out_of_order(&mut self, seq: u64, now: Time) -> Option<Write> {
        if self.gap.is_empty() || self.writes.get(self.gap.end).is_none_or(|it| it.seq != seq) {
            self.close_gap();
            let at = self.writes.binary_search_by_key(&seq, |write| write.seq).ok()?;
            self.gap = at..at;
        }
        self.on_answer(now);
        let at = self.gap.end;
        let write = &mut self.writes[at];
        let is_transaction = matches!(write.reply_to, ReplyTo::Coordinator { .. });
        if write.joined && is_transaction && (1..self.sent).contains(&at) {
            let write = Write { args: std::mem::take(&mut write.args), ..*write };
            self.gap.end += 1;
            self.uncount(&write);
            return Some(write);
        }
        let at = self.gap.start;
        self.close_gap();
        self.take_write(at)
    }

    /// Removes the completed writes that are still queued.
    fn close_gap(&mut self) {
        let gap = std::mem::take(&mut self.gap);
        if !gap.is_empty() {
            self.sent -= gap.len();
            self.writes.drain(gap);
        }
    }

    /// Removes and returns the read `id`, whose reply has arrived in `epoch`.
    pub(crate) fn complete_read(&mut self, id: u64, epoch: u64, now: Time) -> Option<Read> {
        // A reply from an earlier epoch is recent enough, but is ignored: the resent read may
        // follow writes that the earlier attempt did not wait for.
        if epoch != self.epoch {
            return None;
        }
        let read = self.take_read(id)?;
        self.on_answer(now);
        Some(read)
    }

    /// Resets the resend timeout after a reply.
    fn on_answer(&mut self, now: Time) {
        self.progress_at = now;
        self.resend_micros = RESEND_MICROS;
    }

    fn take_read(&mut self, id: u64) -> Option<Read> {
        let read = self.reads.remove(&id)?;
        self.bytes -= read.args.as_args().bytes().len();
        self.buffered.remove(&id);
        Some(read)
    }

    /// Puts back a read that is joined to the next one, and buffers its reply.
    pub(crate) fn keep(&mut self, id: u64, read: Read, reply: &[u8]) {
        let total = self.buffered.get(&(id - 1)).map_or(0, |before| before.total) + reply.len();
        // Do not buffer a reply that is too long to send.
        let reply = if total > MAX_REPLY_BYTES { REPLY_TOO_LONG } else { reply };
        self.buffered.insert(id, BufferedReply { bytes: reply.to_vec(), total });
        self.bytes += read.args.as_args().bytes().len();
        self.reads.insert(id, read);
    }

    /// Removes the buffered replies of the reads joined to `id`, the last read of its command, and
    /// returns them with their destinations.
    pub(crate) fn take_buffered(&mut self, id: u64) -> Vec<(ReplyTo, Vec<u8>)> {
        let mut taken = Vec::new();
        let mut before = id - 1;
        while let Some(buffered) = self.buffered.remove(&before) {
            taken.extend(self.take_read(before).map(|read| (read.reply_to, buffered.bytes)));
            before -= 1;
        }
        taken
    }

    #[inline(always)]
    fn take_write(&mut self, at: usize) -> Option<Write> {
        let write = if at == 0 { self.writes.pop_front() } else { self.writes.remove(at) }?;
        if at < self.sent {
            self.sent -= 1;
        } else {
            self.unsent_bytes -= write.bytes();
        }
        self.uncount(&write);
        self.release_held_reads();
        Some(write)
    }

    /// Subtracts a completed write from the queue's size.
    #[inline(always)]
    fn uncount(&mut self, write: &Write) {
        let bytes = write.bytes();
        self.bytes -= bytes + write.padding;
        if bytes >= LONG_BYTES {
            self.long_bytes -= bytes;
        }
    }

    /// Records which job has the local replica's table. The shard is alive during a long job, such
    /// as a script, so requests get their whole timeout after that job.
    pub(crate) fn note_job(&mut self, job: Option<u64>, now: Time, timeout_micros: u64) {
        match self.job.filter(|(known, _)| Some(*known) == job) {
            None => self.job = job.map(|number| (number, now)),
            Some((_, since)) if now.since(since) < LONG_JOB_MICROS => {}
            Some(_) => self.timeouts_from = now + timeout_micros,
        }
    }

    /// Removes and returns the requests whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Time) -> Vec<FailedRequest> {
        self.close_gap();
        if now < self.timeouts_from {
            return Vec::new();
        }
        let mut expired = Vec::new();
        let mut at = self.untimed_prefix_len();
        while self.writes.get(at).is_some_and(|write| write.deadline <= now) {
            let was_sent = self.sent > at;
            let Some(write) = self.take_write(at) else { break };
            let may_be_applied = write.uncertain || was_sent;
            expired.push(write.failed(may_be_applied));
            at += self.writes.iter().skip(at).take_while(|write| write.has_no_deadline()).count();
        }
        expired.append(&mut self.fail_reads(now));
        expired
    }

    /// The number of writes at the front of the queue that have no deadline.
    fn untimed_prefix_len(&self) -> usize {
        self.writes.iter().take_while(|write| write.has_no_deadline()).count()
    }

    /// Removes the reads that are due by `until`. Reads have no effect, so none is uncertain.
    pub(crate) fn fail_reads(&mut self, until: Time) -> Vec<FailedRequest> {
        let mut failed = Vec::new();
        while let Some((&id, read)) = self.reads.first_key_value()
            && read.deadline <= until
        {
            failed.extend(self.take_read(id).map(Read::failed));
        }
        if !failed.is_empty() {
            self.held_reads.retain(|id| self.reads.contains_key(id));
            self.unsent_reads.retain(|id| self.reads.contains_key(id));
        }
        failed
    }

    /// Returns the next batch of writes, if one may be sent now. `names_senders` is false at the
    /// first feature level, whose format has no sender field.
    pub(crate) fn next_batch(
        &mut self,
        origin: Origin,
        floor: u64,
        names_senders: bool,
        now: Time,
    ) -> Option<EncodedBatch> {
        if self.sent == self.writes.len() || now < self.writes_at() {
            return None;
        }
        let (epoch, begins, first_seq) = (self.epoch, !self.announced, self.writes[self.sent].seq);
        let unsettled =
            (!self.announced).then(|| self.writes.iter().map(|write| write.seq).collect());
        let head = ChunkHead { origin, epoch: self.epoch, acked: self.acked(), floor, unsettled };
        if self.nothing_in_flight() {
            self.progress_at = now;
        }
        let end =
            if self.last_attempt >= first_seq { self.end_of_batch() } else { self.writes.len() };
        let (count, bytes) = if end == self.sent + 1 {
            (1, self.writes[self.sent].bytes())
        } else {
            self.next_batch_size()
        };
        let mut chunk = ChunkWriter::with_room(&head, count, bytes);
        let (mut joined, mut is_urgent) = (true, false);
        while self.sent < end {
            let write = &self.writes[self.sent];
            if chunk.count() > 0 && !joined && chunk.len_bytes() + write.bytes() > self.batch_bytes
            {
                break;
            }
            let sender = if names_senders { write.reply_to.sender() } else { 0 };
            let Write { seq, slot, generation, .. } = *write;
            joined = write.joined;
            is_urgent |= write.is_urgent();
            chunk.push_from_sender(sender, seq, slot, generation, joined, write.args.as_args());
            self.sent += 1;
            self.unsent_bytes -= write.bytes();
        }
        self.started = true;
        self.announced = true;
        let commands = chunk.count();
        Some(EncodedBatch { epoch, begins, first_seq, commands, is_urgent, bytes: chunk.finish() })
    }

    /// The position in `writes` at which the next batch must end, since an attempt travels alone.
    #[cold]
    fn end_of_batch(&self) -> usize {
        let attempt = self.writes.range(self.sent..).position(Write::is_attempt);
        attempt.map_or(self.writes.len(), |at| self.sent + at.max(1))
    }

    /// Records that the last write is the attempt of a blocked client.
    pub(crate) fn note_attempt(&mut self) {
        self.last_attempt = self.last_seq;
    }

    /// Estimates the next batch's number of writes and bytes of arguments. A leader under back
    /// pressure may hold the batch for long, so its buffer should have no spare capacity.
    fn next_batch_size(&self) -> (usize, usize) {
        if self.unsent_bytes <= self.batch_bytes {
            return (self.writes.len() - self.sent, self.unsent_bytes);
        }
        let (mut count, mut bytes) = (0, 0);
        for write in self.writes.range(self.sent..) {
            let more = bytes + write.bytes();
            if count > 0 && more > self.batch_bytes {
                break;
            }
            (count, bytes) = (count + 1, more);
        }
        (count, bytes)
    }

    /// Passes the unsent reads to `send`, if they may be sent now. Call this after `next_batch`.
    /// While writes wait for disk space, a read behind a write of its own connection waits too.
    pub(crate) fn send_reads(&mut self, now: Time, mut send: impl FnMut(u64, ReadToSend<'_>)) {
        let disk_full = self.sent < self.writes.len();
        if !disk_full {
            self.release_held_reads();
        }
        if now < self.not_before || self.unsent_reads.is_empty() {
            return;
        }
        if self.nothing_in_flight() {
            self.progress_at = now;
        }
        let lowest = self.writes.front().map_or(u64::MAX, |write| write.seq);
        while let Some(id) = self.unsent_reads.pop_front() {
            let Some(read) = self.reads.get(&id) else { continue };
            let mut after_writes = read.after_seq >= lowest;
            if disk_full && after_writes {
                if self.is_behind_own_write(read) {
                    self.held_reads.push_back(id);
                    continue;
                }
                after_writes = false;
            }
            self.started = true;
            let Read { slot, generation, joined, .. } = *read;
            let args = read.args.as_args();
            let sender = read.reply_to.sender();
            let read = ReadToSend { id, slot, generation, after_writes, joined, sender, args };
            send(self.epoch, read);
        }
    }

    /// Requeues the held reads ahead of later reads.
    #[inline]
    fn release_held_reads(&mut self) {
        if !self.held_reads.is_empty() {
            self.requeue_held_reads();
        }
    }

    #[cold]
    fn requeue_held_reads(&mut self) {
        self.held_reads.append(&mut self.unsent_reads);
        std::mem::swap(&mut self.held_reads, &mut self.unsent_reads);
    }

    /// Whether an earlier write of the read's connection is pending.
    fn is_behind_own_write(&self, read: &Read) -> bool {
        let mut before = self.writes.iter().take_while(|write| write.seq <= read.after_seq);
        before.any(|write| write.reply_to.conn() == read.reply_to.conn())
    }

    /// Whether the resend timeout has expired.
    pub(crate) fn is_resend_due(&self, now: Time) -> bool {
        !self.nothing_in_flight() && now.since(self.progress_at) >= self.resend_micros
    }

    /// Extends the resend timeout, because a reply seems to be on its way.
    pub(crate) fn postpone_resend(&mut self, now: Time) {
        self.progress_at = now;
    }

    /// The time of the next request timeout or resend.
    pub(crate) fn deadline(&self) -> Time {
        let write =
            self.writes.get(self.untimed_prefix_len()).map_or(Time::NEVER, |write| write.deadline);
        let read = self.reads.first_key_value().map_or(Time::NEVER, |(_, read)| read.deadline);
        let resend = if self.target.is_none() {
            Time::NEVER
        } else if !self.unsent_reads.is_empty() {
            self.not_before
        } else if self.sent < self.writes.len() {
            self.writes_at()
        } else {
            Time::NEVER
        };
        let silence = if self.nothing_in_flight() {
            Time::NEVER
        } else {
            self.progress_at + self.resend_micros
        };
        write.min(read).max(self.timeouts_from).min(resend).min(silence)
    }

    /// Returns the lowest pending seq, if any.
    pub(crate) fn lowest_pending(&self) -> Option<u64> {
        self.writes.front().map(|write| write.seq)
    }

    /// Whether the queue had no leader to send to when it last had requests.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// The term and node of the leader that receives the requests.
    pub(crate) fn target(&self) -> Option<(u64, NodeId)> {
        self.target
    }

    /// Whether the pending requests have reached a limit, so that clients must wait.
    pub(crate) fn is_full(&self, commands: usize, bytes: usize) -> bool {
        self.writes.len() + self.reads.len() >= commands || self.bytes >= bytes
    }

    /// Bytes of the pending long writes.
    pub(crate) fn long_bytes(&self) -> usize {
        self.long_bytes
    }

    /// Whether the queue has no pending requests.
    pub(crate) fn is_idle(&self) -> bool {
        self.writes.is_empty() && self.reads.is_empty()
    }

    /// Whether the queue has unsent requests.
    pub(crate) fn has_unsent(&self) -> bool {
        let reads = self.unsent_reads.len() + self.held_reads.len();
        self.sent < self.writes.len() || reads > 0
    }

    fn nothing_in_flight(&self) -> bool {
        self.sent == 0 && self.unsent_reads.len() + self.held_reads.len() == self.reads.len()
    }

    /// The seq up to which all writes of this queue are completed.
    fn acked(&self) -> u64 {
        self.lowest_pending().map_or(self.last_seq, |seq| seq - 1)
    }
}

#[cfg(test)]
mod tests;
