//! Hands out a queue's unsent requests: writes in batches, and reads one at a time.
//!
//! `forward.rs` calls [`RequestQueue::next_batch`] until no batch is left, and then
//! [`RequestQueue::send_reads`]. A batch goes into the shard's log byte for byte. Its head tells
//! the shard's session which replies to forget. `queue.rs` explains seqs, epochs, and uncertain and
//! urgent writes.
//!
//! # Invariants
//! - The first batch of an epoch lists every pending write. The session drops the reply of any
//!   write that the list lacks, and a resend of that write would run again (P7).
//! - A batch acknowledges only seqs below the lowest pending one, for the same reason.
//! - Writes leave in the order of their seqs, and joined writes in one batch. Only an urgent write
//!   overtakes, and only while the leader's disk is full. That write is no client's, and is never
//!   joined.
//! - A read never leaves before an earlier write of its connection that is still pending (P8).

use flotilla_kv::entry::{ChunkHead, ChunkWriter, Origin, WITHDRAWN};
use flotilla_kv::rare::Branch;
use flotilla_node_shards::forwarded::EncodedBatch;
use flotilla_raft::Time;

use super::{Read, ReadToSend, RequestQueue, Write};

/// A slow machine gets a mebibyte through its log and to its peers in this time.
const RESEND_MICROS_PER_MIB: u64 = 64_000;

impl RequestQueue {
    /// The earliest time for sending writes. An urgent write does not wait for disk space.
    pub(super) fn writes_at(&self) -> Time {
        let waits = self.disk_full_until > self.not_before && self.next_urgent().is_none();
        if waits { self.disk_full_until } else { self.not_before }
    }

    /// The position in `writes` of the first urgent write that was not sent in this epoch. The
    /// writes up to the seq `last_urgent` have left out of turn, although `sent` omits them.
    fn next_urgent(&self) -> Option<usize> {
        let is_next = |write: &Write| write.is_urgent() && write.seq > self.last_urgent;
        Some(self.sent + self.writes.range(self.sent..).position(is_next)?)
    }

    /// Marks the unsent writes that must not run any more, if they may be sent now. They keep their
    /// numbers, so that the shard can still answer with the reply to an earlier copy.
    #[inline]
    pub(crate) fn withdraw(&mut self, now: Time, mut is_withdrawn: impl FnMut(&Write) -> bool) {
        if now < self.not_before.max(self.disk_full_until) {
            return;
        }
        // Joined writes have the same clients.
        let mut of_previous = None;
        for write in self.writes.range_mut(self.sent..) {
            let verdict = of_previous.unwrap_or_else(|| is_withdrawn(write));
            if verdict {
                write.generation = WITHDRAWN;
            }
            of_previous = write.joined.then_some(verdict);
        }
    }

    /// Returns the next batch of writes, if one may be sent now, and counts its writes as sent.
    ///
    /// `floor` is the origin's low-water mark over all shards.
    pub fn next_batch(&mut self, origin: Origin, floor: u64, now: Time) -> Option<EncodedBatch> {
        if self.sent == self.writes.len() || now < self.writes_at() {
            return None;
        }
        assert!(floor <= self.writes[0].seq, "the low-water mark passes no pending write");
        let epoch = self.epoch;
        let begins = !self.announced;
        let first_seq = self.writes[self.sent].seq;
        assert!(!begins || self.sent == 0, "an epoch begins with the oldest pending write");
        let unsettled =
            (!self.announced).then(|| self.writes.iter().map(|write| write.seq).collect());
        let head = ChunkHead { origin, epoch: self.epoch, acked: self.acked(), floor, unsettled };
        if now < self.disk_full_until {
            return self.urgent_batch(&head);
        }
        // The resend timeout counts from this send, and not from the last reply before a rest.
        if self.nothing_in_flight() {
            self.progress_at = now;
        }
        // Only a queue with an unsent attempt of a blocked client needs the search for that
        // attempt.
        let end =
            if self.last_attempt >= first_seq { self.end_of_batch() } else { self.writes.len() };
        let (count, bytes) = if end == self.sent + 1 {
            (1, self.writes[self.sent].bytes())
        } else {
            self.next_batch_size()
        };
        let mut chunk = ChunkWriter::with_room(&head, count, bytes);
        // Whether the previous write of the batch is joined to the next one.
        let mut joined = true;
        let mut is_urgent = false;
        while self.sent < end {
            let write = &self.writes[self.sent];
            // A batch may exceed its size: for its first write, and for a write that is joined to
            // the one before.
            if chunk.count() > 0 && !joined && chunk.len_bytes() + write.bytes() > self.batch_bytes
            {
                break;
            }
            let sender = write.reply_to.sender();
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

    /// Returns a batch with only the next urgent write. The writes ahead may be uncertain and stay
    /// queued, and a leader with a full disk would reject them and all that follow. The urgent
    /// write stays among the unsent ones; the session answers a second copy from its record.
    #[cold]
    fn urgent_batch(&mut self, head: &ChunkHead) -> Option<EncodedBatch> {
        let at = self.next_urgent()?;
        let write = &mut self.writes[at];
        // `sent` does not count this write, so only this flag keeps it from failing as "not
        // applied".
        write.uncertain = true;
        let Write { seq, slot, generation, .. } = *write;
        let sender = write.reply_to.sender();
        let mut chunk = ChunkWriter::with_room(head, 1, write.bytes());
        chunk.push_from_sender(sender, seq, slot, generation, false, write.args.as_args());
        let epoch = self.epoch;
        let begins = !self.announced;
        let bytes = chunk.finish();
        self.last_urgent = seq;
        self.started = true;
        self.announced = true;
        Some(EncodedBatch { epoch, begins, first_seq: seq, commands: 1, is_urgent: true, bytes })
    }

    /// The position in `writes` at which the next batch must end: before the attempt of a blocked
    /// client, or right after it. An attempt travels alone, so that the leader can put it first.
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
        let mut count = 0;
        let mut bytes = 0;
        for write in self.writes.range(self.sent..) {
            let more = bytes + write.bytes();
            if count > 0 && more > self.batch_bytes {
                break;
            }
            count += 1;
            bytes = more;
        }
        (count, bytes)
    }

    /// Passes the unsent reads to `send`, each with the epoch, if they may be sent now. Call this
    /// after `next_batch` has returned `None`.
    ///
    /// While writes wait for disk space, a read behind a write of its own connection waits too.
    pub fn send_reads(&mut self, now: Time, mut send: impl FnMut(u64, ReadToSend<'_>)) {
        self.send_index_request(&mut send);
        // `next_batch` leaves writes unsent only during a back-off, which also stops the reads
        // below, or for a full disk.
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
            let Some(read) = self.reads.get(id) else { continue };
            // The write that the read must see may still be pending.
            let mut after_writes = read.after_seq >= lowest;
            if disk_full && after_writes {
                if self.is_behind_own_write(read) {
                    self.held_reads.push_back(id);
                    continue;
                }
                // Only the writes of other connections are pending, and those may wait for long.
                after_writes = false;
            }
            self.started = true;
            let Read { slot, generation, joined, is_alone, .. } = *read;
            let args = read.args.as_args();
            let sender = read.reply_to.sender();
            let read =
                ReadToSend { id, slot, generation, after_writes, is_alone, joined, sender, args };
            send(self.epoch, read);
        }
    }

    /// Requeues the held reads ahead of later reads.
    #[inline]
    pub(super) fn release_held_reads(&mut self) {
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

    /// Whether requests are in flight, and the queue has seen no progress for the resend timeout.
    /// The simulator may also force a resend.
    pub(crate) fn is_resend_due(&self, now: Time) -> bool {
        !self.nothing_in_flight()
            && Branch::RequestsResent.or(now.since(self.progress_at) >= self.resend_after_micros())
    }

    /// The resend timeout. Long writes extend it: a second copy would only slow down the first.
    pub(super) fn resend_after_micros(&self) -> u64 {
        self.resend_micros + (self.long_bytes >> 20) as u64 * RESEND_MICROS_PER_MIB
    }

    /// Holds back the unsent requests for some milliseconds, unless they have just waited. Only the
    /// simulator causes this.
    #[cold]
    pub(crate) fn delay(&mut self, now: Time) {
        const DELAY_MICROS_MAX: u64 = 12_000;
        if self.has_unsent() && now.since(self.not_before) > DELAY_MICROS_MAX / 4 {
            // The queue has no random numbers, so a scrambled clock picks the delay.
            self.not_before = now + now.0 * 97 % DELAY_MICROS_MAX;
        }
    }

    /// Lets the resend timeout count from this time, because a reply seems to be on its way. A
    /// later time that a long read has set stays.
    pub(crate) fn postpone_resend(&mut self, from: Time) {
        self.progress_at = self.progress_at.max(from);
    }

    /// Whether the queue has unsent requests, or reads to serve.
    pub(crate) fn has_unsent(&self) -> bool {
        self.sent < self.writes.len() || self.has_reads()
    }

    /// Whether the queue has reads to send or to serve.
    pub(crate) fn has_reads(&self) -> bool {
        self.unsent_reads.len() + self.held_reads.len() > 0 || self.local.has_answer()
    }

    /// Whether no request waits for a reply of the leader.
    ///
    /// An urgent write that has left out of turn does not count, and needs no resend timeout: the
    /// queue sends that write again in its turn, once `disk_full_until` has passed.
    pub(super) fn nothing_in_flight(&self) -> bool {
        self.sent == 0 && self.unsent_reads.len() + self.held_reads.len() == self.reads.len()
    }

    /// The seq up to which all writes of this queue are completed.
    fn acked(&self) -> u64 {
        self.lowest_pending().map_or(self.last_seq, |seq| seq - 1)
    }
}
