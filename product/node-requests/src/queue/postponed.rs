//! Back pressure for long replies (P35).
//!
//! Nobody knows a reply's length before the read. So a node drops a long reply for which it or its
//! client has no room, and repeats the read later. A leader does the same by an empty reply if its
//! link is full. `long_replies.rs` makes that decision.
//!
//! A postponed read leaves the queue's pending reads, and waits in its client's *line*. Once there
//! is room, the queue sends a *round* of a line's reads again, under new ids. The lines take turns.
//!
//! # Invariants
//! - The client's later reads in that shard join the line, to keep their order (P8). Two cases need
//!   no line: the node's own reads have no order, and a read may directly follow a last round.
//! - The joined reads of one command are postponed together, and sent again in one round.
//! - A line has at most one round in flight.
//! - A postponed read does not time out in its line, and gets a new deadline with its round.

use std::collections::{BTreeMap, VecDeque};

use flotilla_node_base::event::ConnId;
use flotilla_raft::Time;

use super::{FailedRequest, Read, RequestQueue};
use crate::{CoordinatorRequest, ReplyTo};

/// The reads of one client that are sent together have replies of about this size.
const ROUND_BYTES: usize = 1 << 20;
/// Each read counts as at least this many bytes, since the next reply may be long again.
const READ_BYTES_MIN: usize = 16 << 10;

/// The line for the reads of work that holds locks. That line never waits for room, since the
/// rounds that take the room may wait for those locks.
const LOCK_HOLDERS: ConnId = ConnId(ConnId::NOBODY.0 - 1);

/// The line of a read's owner. All other work of the node itself shares the line `NOBODY`.
fn line_of(owner: ReplyTo) -> ConnId {
    use CoordinatorRequest::{LockedRead, Transfer};
    match owner {
        ReplyTo::Coordinator { request: LockedRead | Transfer, .. } => LOCK_HOLDERS,
        _ => owner.conn(),
    }
}

/// The postponed reads of one queue.
#[derive(Debug, Default)]
pub(super) struct Postponed {
    /// The lines, by connection. A line stays until its last round is answered.
    lines: BTreeMap<ConnId, Line>,
    /// The line that goes on first.
    next: ConnId,
    /// The size of the last long reply.
    long_bytes: usize,
    /// Whether a line has changed since the last [`RequestQueue::resume_reads`].
    pub(super) has_news: bool,
}

/// The reads of one client, or of the node itself.
#[derive(Debug, Default)]
struct Line {
    /// The reads that wait, in their order.
    reads: VecDeque<Read>,
    /// The expected size of a reply.
    reply_bytes: usize,
    /// The id of the last read that was sent again; 0 before the first round.
    last_sent_id: u64,
    /// The expected size of the replies to the last round.
    round_bytes: usize,
}

impl Postponed {
    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Keeps a new read behind the postponed ones of its client. Returns any other read.
    #[cold]
    pub(super) fn admit(&mut self, read: Read) -> Option<Read> {
        let conn = read.reply_to.conn();
        // The node's own reads have no order among each other.
        if conn == ConnId::NOBODY {
            return Some(read);
        }
        let Some(line) = self.lines.get_mut(&conn) else { return Some(read) };
        // All earlier reads are on their way again, and the new one follows them.
        if line.reads.is_empty() {
            return Some(read);
        }
        line.reads.push_back(read);
        None
    }
}

impl RequestQueue {
    /// Whether a line has reads, or a round in flight.
    pub(crate) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Records a reply of this size to the read `id`. Returns the read's owner, and whether the
    /// read's round has reserved room for the reply. Returns `None` for an outdated reply.
    pub(crate) fn weigh_reply(
        &mut self,
        (id, epoch): (u64, u64),
        bytes: usize,
    ) -> Option<(ReplyTo, bool)> {
        if epoch != self.epoch {
            return None;
        }
        let reply_to = self.reads.get(id)?.reply_to;
        let Some(line) = self.postponed.lines.get_mut(&line_of(reply_to)) else {
            return Some((reply_to, false));
        };
        self.postponed.has_news = true;
        // The reservation also covers a reply of up to twice the expected size.
        let is_reserved =
            id <= line.last_sent_id && bytes <= 2 * line.reply_bytes.max(READ_BYTES_MIN);
        // The estimate rises at once, and falls by half with each short reply.
        line.reply_bytes = bytes.max(line.reply_bytes / 2);
        Some((reply_to, is_reserved))
    }

    /// Records a long reply, or an empty one of a leader that has postponed the read. The other
    /// requests get time until `deadline`, since long replies take turns on the link.
    pub(crate) fn on_long_reply(&mut self, bytes: usize, now: Time, deadline: Time) {
        // An empty reply hides the size, so the next round has only one command.
        self.postponed.long_bytes =
            if bytes > 0 { bytes } else { self.postponed.long_bytes.max(ROUND_BYTES) };
        self.progress_at = self.progress_at.max(now);
        if self.has_postponed() {
            self.timeouts_from = self.timeouts_from.max(deadline);
        }
    }

    /// Moves the command of the read `id` to its owner's line, with the later reads of its client.
    pub(crate) fn postpone(&mut self, id: u64, owner: ReplyTo) {
        let conn = owner.conn();
        // Joined reads have consecutive ids, so the command has the ids from `first` to `last`.
        let is_joined = |id: &u64| self.reads.get(*id).is_some_and(|read| read.joined);
        let first = (0..id).rev().take_while(is_joined).last().unwrap_or(id);
        let last = id + (id..self.next_read).take_while(is_joined).count() as u64;
        let is_own = |id| {
            conn != ConnId::NOBODY
                && self.reads.get(id).is_some_and(|it| it.reply_to.conn() == conn)
        };
        let ids: Vec<u64> =
            self.reads.ids().filter(|id| *id >= first && (*id <= last || is_own(*id))).collect();
        let mut reads: VecDeque<Read> =
            ids.into_iter().filter_map(|id| self.take_read(id)).collect();
        self.forget_failed_reads();
        let line = self.postponed.lines.entry(line_of(owner)).or_default();
        // The reads that were pending are older than those that wait in the line.
        reads.append(&mut line.reads);
        line.reads = reads;
        line.reply_bytes = self.postponed.long_bytes;
        self.postponed.has_news = true;
    }

    /// Sends the next round of each line whose owner `has_room`, with a new `deadline`. Returns the
    /// reads of closed clients, for which `has_room` is `None`.
    ///
    /// `room` limits the expected bytes of all rounds in flight. Its first number applies to most
    /// lines, and its second to a line whose single replies exceed `ROUND_BYTES`.
    pub(crate) fn resume_reads(
        &mut self,
        room: [usize; 2],
        deadline: Time,
        has_room: impl Fn(ReplyTo) -> Option<bool>,
    ) -> Vec<FailedRequest> {
        // With the lines in place, `push_read` would put each read back into its line.
        let mut lines = std::mem::take(&mut self.postponed.lines);
        // A round is in flight until its last read has left the pending reads.
        let is_open = |line: &Line| self.reads.get(line.last_sent_id).is_some();
        lines.retain(|_, line| is_open(line) || !line.reads.is_empty());
        let (open, mut idle): (Vec<_>, Vec<_>) = lines.iter_mut().partition(|(_, it)| is_open(it));
        let mut expected: usize = open.iter().map(|(_, line)| line.round_bytes).sum();
        // The lines take turns, so that the lowest connection does not get all the room.
        let first = idle.partition_point(|(conn, _)| **conn < self.postponed.next);
        idle.rotate_left(first);
        let mut failed = Vec::new();
        for (conn, line) in idle {
            let [room_for_long, room_for_huge] = room;
            let is_huge = line.reply_bytes > ROUND_BYTES;
            let fits = expected < if is_huge { room_for_huge } else { room_for_long };
            // `retain` has left no idle line without a read.
            match has_room(line.reads[0].reply_to) {
                None => failed.extend(line.reads.drain(..).map(Read::failed)),
                Some(true) if fits || *conn == LOCK_HOLDERS => {
                    self.send_round(line, deadline);
                    expected += line.round_bytes;
                    self.postponed.next = ConnId(conn.0.wrapping_add(1));
                }
                Some(_) => {}
            }
        }
        self.postponed.lines = lines;
        self.postponed.has_news = false;
        failed
    }

    /// Queues a line's first reads again: whole commands, until their replies fill a round.
    fn send_round(&mut self, line: &mut Line, deadline: Time) {
        let mut bytes = 0;
        let mut is_joined = false;
        while let Some(read) = line.reads.pop_front_if(|_| is_joined || bytes < ROUND_BYTES) {
            bytes += line.reply_bytes.max(READ_BYTES_MIN);
            is_joined = read.joined;
            line.last_sent_id = self.next_read;
            line.round_bytes = bytes;
            self.push_read(Read { deadline, ..read });
        }
    }
}
