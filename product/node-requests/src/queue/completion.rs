//! Removes requests from a queue: at their replies, or when they fail.
//!
//! `queue.rs` explains seqs, epochs, joined requests and uncertain writes.
//!
//! # Invariants
//! - A write fails as "not applied" only if it is neither uncertain nor sent in this epoch. A
//!   client may repeat such a write, so a wrong claim would apply the write twice.
//! - The reply to a write counts in any epoch, since all attempts have the same reply. The reply to
//!   a read counts only in its own epoch.
//! - The replies to joined reads leave together, and come from one epoch.
//! - A request leaves the queue once, and the queue's counts of bytes follow.

use std::collections::BTreeSet;

use flotilla_node_base::event::ConnId;
use flotilla_raft::Time;

use super::{FailedRequest, RESEND_MICROS, Read, RequestQueue, Write};
use crate::ReplyTo;
use crate::window::LONG_BYTES;

/// A job that has run this long stops the timeouts of its shard's requests.
const LONG_JOB_MICROS: u64 = 1_000_000;

impl RequestQueue {
    /// Removes and returns the requests for the log that were certainly not applied, and whose
    /// deadline is at most `until`. Urgent writes stay, since they must still release their locks.
    pub(crate) fn fail_unapplied(&mut self, until: Time) -> Vec<FailedRequest> {
        let failed = self.take_unapplied(|write| write.deadline <= until && !write.is_urgent());
        failed.into_iter().map(|write| write.failed(false)).collect()
    }

    /// Converts logged reads into ordinary reads, because the log accepts no more entries, and
    /// returns the client of each. The caller fails later writes at the same time. No read
    /// overtakes a write that an earlier attempt may have put into the log.
    pub(crate) fn read_without_log(&mut self) -> Vec<ConnId> {
        let reads = self.take_unapplied(|write| write.is_read).into_iter();
        let first_converted = self.next_read;
        // Each read stays behind the earlier writes of its connection, by its former seq.
        let mut clients = Vec::new();
        for write in reads {
            let Write { seq, slot, generation, joined, args, reply_to, deadline, .. } = write;
            clients.push(reply_to.conn());
            let after_seq = seq;
            let is_alone = false;
            let read =
                Read { slot, generation, joined, after_seq, is_alone, args, reply_to, deadline };
            self.push_read(read);
        }
        if !clients.is_empty() {
            self.requeue_reads(&clients, first_converted);
        }
        clients
    }

    /// Moves the reads of these clients with ids below `before` to the end of the queue, behind the
    /// clients' former logged reads (P8).
    ///
    /// A client's ordinary reads are always later than its logged ones (`open_requests.rs`). They
    /// wait for those logged reads, so none of them is in flight.
    fn requeue_reads(&mut self, clients: &[ConnId], before: u64) {
        let clients: BTreeSet<ConnId> = clients.iter().copied().collect();
        let ids = self.reads_for(|owner| clients.contains(&owner.conn()));
        for &id in ids.range(..before) {
            let Some(read) = self.take_read(id) else { continue };
            // The leader must not let the read overtake the converted ones.
            self.push_read(Read { is_alone: false, ..read });
        }
        self.forget_failed_reads();
    }

    /// Removes the unsent log requests that were certainly not applied and match `wanted`.
    pub(super) fn take_unapplied(&mut self, mut wanted: impl FnMut(&Write) -> bool) -> Vec<Write> {
        let mut taken = Vec::new();
        // A sent write may be in the log by this attempt, and an uncertain one by an earlier
        // attempt.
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

    /// Removes and returns the write `seq`, whose reply has arrived; `None` if it is not pending.
    #[inline(always)]
    pub(crate) fn complete_write(&mut self, seq: u64, now: Time) -> Option<Write> {
        // Most replies arrive in the order of the writes.
        if self.gap.is_empty() && self.writes.front().is_some_and(|first| first.seq == seq) {
            self.on_answer(now);
            return self.take_write(0);
        }
        self.complete_out_of_order(seq, now)
    }

    /// Like `complete_write`, for a write that has overtaken others, which wait for locks.
    ///
    /// The parts of a transaction are answered one after the other. Removing each from the middle
    /// of `writes` would take quadratic time, so the parts collect in `gap` until the last one.
    #[inline(never)]
    fn complete_out_of_order(&mut self, seq: u64, now: Time) -> Option<Write> {
        // The gap only grows at its end. Any other write begins a new gap.
        if self.gap.is_empty() || self.writes.get(self.gap.end).is_none_or(|it| it.seq != seq) {
            self.close_gap();
            let at = self.writes.binary_search_by_key(&seq, |write| write.seq).ok()?;
            self.gap = at..at;
        }
        self.on_answer(now);
        let at = self.gap.end;
        let write = &mut self.writes[at];
        let is_transaction = matches!(write.reply_to, ReplyTo::Coordinator { .. });
        // More replies of this transaction follow. The first write never joins the gap, since its
        // seq counts as the lowest pending one.
        if write.joined && is_transaction && (1..self.sent).contains(&at) {
            let write = Write { args: std::mem::take(&mut write.args), ..*write };
            self.gap.end += 1;
            self.uncount(&write);
            return Some(write);
        }
        // Once the gap is closed, the write stands where the gap has begun.
        let at = self.gap.start;
        self.close_gap();
        self.take_write(at)
    }

    /// Removes the completed writes that are still queued.
    pub(super) fn close_gap(&mut self) {
        let gap = std::mem::take(&mut self.gap);
        if !gap.is_empty() {
            assert!(gap.start > 0 && gap.end <= self.sent, "the gap lies within the sent writes");
            self.sent -= gap.len();
            self.writes.drain(gap);
        }
    }

    /// Removes and returns the read `id`, whose reply has arrived in `epoch`; `None` if the read is
    /// not pending, or the epoch is over.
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

    /// Removes a pending read with its buffered reply. The id may remain in the lists of unsent
    /// reads.
    pub(super) fn take_read(&mut self, id: u64) -> Option<Read> {
        let read = self.reads.remove(id)?;
        self.bytes -= read.args.as_args().bytes().len();
        self.buffered.remove(&id);
        Some(read)
    }

    /// Puts back a read that is joined to the next one, and buffers its reply.
    pub(crate) fn keep(&mut self, id: u64, read: Read, reply: &[u8]) {
        self.buffered.insert(id, reply.to_vec());
        self.bytes += read.args.as_args().bytes().len();
        self.reads.insert(id, read);
    }

    /// Removes the buffered replies of the reads joined to `id`, the last read of its command, and
    /// returns them with their destinations, the latest first.
    #[inline]
    pub(crate) fn take_buffered(&mut self, id: u64) -> Vec<(ReplyTo, Vec<u8>)> {
        let mut taken = Vec::new();
        let mut before = id - 1;
        while let Some(buffered) = self.buffered.remove(&before) {
            taken.extend(self.take_read(before).map(|read| (read.reply_to, buffered)));
            before -= 1;
        }
        taken
    }

    /// Removes the write at this position of `writes`. The position must not lie before an open
    /// gap.
    #[inline(always)]
    fn take_write(&mut self, at: usize) -> Option<Write> {
        assert!(at >= self.gap.end, "a removal must not shift the gap");
        let write = if at == 0 { self.writes.pop_front() } else { self.writes.remove(at) }?;
        if at < self.sent {
            self.sent -= 1;
        } else {
            self.unsent_bytes -= write.bytes();
        }
        self.uncount(&write);
        // A held read may have waited for this very write.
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

    /// Records which job has the local replica's table, if any. The shard is alive during a long
    /// job, such as a script, so requests get their whole timeout after that job.
    pub(crate) fn note_job(&mut self, job: Option<u64>, now: Time, timeout_micros: u64) {
        match self.job.filter(|(known, _)| Some(*known) == job) {
            // No job runs, or another one than before.
            None => self.job = job.map(|number| (number, now)),
            Some((_, since)) if now.since(since) < LONG_JOB_MICROS => {}
            Some(_) => self.timeouts_from = now + timeout_micros,
        }
    }

    /// Removes and returns the requests whose deadline has passed.
    ///
    /// Requests time out in their order. Deadlines mostly ascend, and a request with an earlier one
    /// waits for the requests ahead. Writes without a deadline are skipped.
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
            // A sent write has had no refusal, so the leader may still commit that write.
            let may_be_applied = write.uncertain || was_sent;
            expired.push(write.failed(may_be_applied));
            at += self.writes.iter().skip(at).take_while(|write| write.has_no_deadline()).count();
        }
        expired.append(&mut self.fail_reads(now));
        expired
    }

    /// The number of writes at the front of the queue that have no deadline.
    pub(super) fn untimed_prefix_len(&self) -> usize {
        self.writes.iter().take_while(|write| write.has_no_deadline()).count()
    }

    /// Removes and returns the oldest reads, as far as their deadlines are at most `until`. Reads
    /// have no effect, so none is uncertain.
    pub(crate) fn fail_reads(&mut self, until: Time) -> Vec<FailedRequest> {
        let mut failed = Vec::new();
        while let Some((id, read)) = self.reads.first()
            && read.deadline <= until
        {
            failed.extend(self.take_read(id).map(Read::failed));
        }
        if !failed.is_empty() {
            self.forget_failed_reads();
        }
        failed
    }

    /// Drops the ids of removed reads from the lists of unsent reads, whose lengths tell whether
    /// any read is in flight.
    pub(super) fn forget_failed_reads(&mut self) {
        self.held_reads.retain(|id| self.reads.get(*id).is_some());
        self.unsent_reads.retain(|id| self.reads.get(*id).is_some());
    }
}
