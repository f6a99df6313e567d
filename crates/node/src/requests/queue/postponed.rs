//! Back pressure for long replies (P35).
//!
//! Nobody knows a reply's length before the read. So a node drops a long reply for which it or its
//! client has no room, and repeats the read later. A leader does the same by an empty reply if its
//! link is full. The client's later reads in that shard are repeated too, to keep their order (P8).
//! A postponed read does not time out.

use std::collections::{BTreeMap, VecDeque};

use flotilla_raft::Time;

use super::{FailedRequest, Read, RequestQueue};
use crate::event::ConnId;
use crate::requests::{CoordinatorRequest, ReplyTo};

/// The reads of one client that are sent together have replies of about this size.
const ROUND_BYTES: usize = 1 << 20;
/// Each read counts as at least this many bytes, since the next reply may be long again.
const READ_BYTES_MIN: usize = 16 << 10;

/// The line for the reads of lock holders. Other rounds may await their locks.
const LOCK_HOLDERS: ConnId = ConnId(ConnId::NOBODY.0 - 1);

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
    lines: BTreeMap<ConnId, Line>,
    /// The line that goes on first.
    next: ConnId,
    /// The size of the last long reply.
    long_bytes: usize,
    pub(super) has_news: bool,
}

/// The reads of one client, or of the node itself.
#[derive(Debug, Default)]
struct Line {
    reads: VecDeque<Read>,
    /// The expected size of a reply.
    reply_bytes: usize,
    /// The id of the last read that was sent again, and the expected size of its round.
    round: (u64, usize),
}

impl Postponed {
    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Keeps a new read behind the postponed ones of its client. Returns any other read.
    #[cold]
    pub(super) fn admit(&mut self, read: Read) -> Option<Read> {
        let conn = read.reply_to.conn();
        let line =
            self.lines.get_mut(&conn).filter(|it| conn != ConnId::NOBODY && !it.reads.is_empty());
        let Some(line) = line else { return Some(read) };
        line.reads.push_back(read);
        None
    }
}

impl RequestQueue {
    pub(crate) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Notes a reply of this size. Returns the owner of its read, and whether room is reserved.
    pub(crate) fn weigh_reply(
        &mut self,
        (id, epoch): (u64, u64),
        bytes: usize,
    ) -> Option<(ReplyTo, bool)> {
        let reply_to = self.reads.get(id).filter(|_| epoch == self.epoch)?.reply_to;
        let Some(line) = self.postponed.lines.get_mut(&line_of(reply_to)) else {
            return Some((reply_to, false));
        };
        self.postponed.has_news = true;
        let is_reserved = id <= line.round.0 && bytes <= 2 * line.reply_bytes.max(READ_BYTES_MIN);
        line.reply_bytes = bytes.max(line.reply_bytes / 2);
        Some((reply_to, is_reserved))
    }

    /// Gives the other requests more time, since long replies take turns on the link.
    pub(crate) fn on_long_reply(&mut self, bytes: usize, now: Time, deadline: Time) {
        self.postponed.long_bytes =
            if bytes > 0 { bytes } else { self.postponed.long_bytes.max(ROUND_BYTES) };
        self.progress_at = self.progress_at.max(now);
        if self.has_postponed() {
            self.timeouts_from = self.timeouts_from.max(deadline);
        }
    }

    /// Takes back the command of the read `id`, and the later reads of its client.
    pub(crate) fn postpone(&mut self, id: u64, owner: ReplyTo) {
        let conn = owner.conn();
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
        reads.append(&mut line.reads);
        (line.reads, line.reply_bytes) = (reads, self.postponed.long_bytes);
        self.postponed.has_news = true;
    }

    /// Sends the next round of each line whose owner `has_room`, while `room` lasts. Returns the
    /// reads of closed clients.
    pub(crate) fn resume_reads(
        &mut self,
        room: [usize; 2],
        deadline: Time,
        has_room: impl Fn(ReplyTo) -> Option<bool>,
    ) -> Vec<FailedRequest> {
        let mut lines = std::mem::take(&mut self.postponed.lines);
        let is_open = |line: &Line| self.reads.get(line.round.0).is_some();
        lines.retain(|_, line| is_open(line) || !line.reads.is_empty());
        let (open, mut idle): (Vec<_>, Vec<_>) = lines.iter_mut().partition(|(_, it)| is_open(it));
        let mut expected: usize = open.iter().map(|(_, line)| line.round.1).sum();
        let first = idle.partition_point(|(conn, _)| **conn < self.postponed.next);
        idle.rotate_left(first);
        let mut failed = Vec::new();
        for (conn, line) in idle {
            let fits = expected < room[usize::from(line.reply_bytes > ROUND_BYTES)];
            match has_room(line.reads[0].reply_to) {
                None => failed.extend(line.reads.drain(..).map(Read::failed)),
                Some(true) if fits || *conn == LOCK_HOLDERS => {
                    self.send_round(line, deadline);
                    expected += line.round.1;
                    self.postponed.next = ConnId(conn.0.wrapping_add(1));
                }
                Some(_) => {}
            }
        }
        (self.postponed.lines, self.postponed.has_news) = (lines, false);
        failed
    }

    fn send_round(&mut self, line: &mut Line, deadline: Time) {
        let (mut bytes, mut is_joined) = (0, false);
        while let Some(read) = line.reads.pop_front_if(|_| is_joined || bytes < ROUND_BYTES) {
            (bytes, is_joined) = (bytes + line.reply_bytes.max(READ_BYTES_MIN), read.joined);
            line.round = (self.next_read, bytes);
            self.push_read(Read { deadline, ..read });
        }
    }
}
