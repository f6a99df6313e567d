//! Reads a shard's copy or effects page by page, with one read at a time.

use flotilla_kv::ArgsBuf;
use flotilla_kv::feed::{Cursor, Page};
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::TransferIo;
use crate::requests::{FeedRequest, RequestKind};

/// The pause after a short page, microseconds. Each empty page doubles the pause.
pub(super) const PAUSE_MIN_MICROS: u64 = 2_000;
pub(super) const PAUSE_MAX_MICROS: u64 = 64_000;

/// The progress in one shard.
#[derive(Debug)]
pub(super) struct Pager {
    pub(super) cursor: Cursor,
    /// When the last read was sent, and the pause from then on; `None` until its reply.
    read_at: Time,
    pause: Option<u64>,
    backoff_micros: u64,
}

impl Pager {
    pub(super) fn new(cursor: Cursor) -> Self {
        Self { cursor, read_at: Time(0), pause: Some(0), backoff_micros: PAUSE_MIN_MICROS }
    }

    /// Whether a read awaits its reply.
    pub(super) fn is_reading(&self) -> bool {
        self.pause.is_none()
    }

    /// Sends a read if it is due. Returns the time of the next one.
    pub(super) fn read(
        &mut self,
        io: &mut TransferIo<'_>,
        shard: ShardId,
        request: impl FnOnce(Cursor) -> ArgsBuf,
    ) -> Time {
        let (now, due_at) = (io.now(), self.pause.map_or(Time::NEVER, |it| self.read_at + it));
        if now < due_at {
            return due_at;
        }
        assert!(!self.is_reading(), "two reads from one cursor would bring the same bytes twice");
        let is_sent = io.ask(shard, RequestKind::Read, request(self.cursor), FeedRequest::Page);
        (self.read_at, self.pause) = (now, (!is_sent).then_some(PAUSE_MAX_MICROS));
        Time::NEVER
    }

    /// Takes the reply, which has no page if the read must be repeated. A page with fewer bytes
    /// than `full` is followed by a pause.
    pub(super) fn on_reply(&mut self, page: Option<Page<'_>>, full: u64) {
        self.pause = Some(PAUSE_MAX_MICROS);
        if let Some(Page { next, bytes }) = page {
            let doubled = PAUSE_MAX_MICROS.min(2 * self.backoff_micros);
            self.backoff_micros = if bytes.is_empty() { doubled } else { PAUSE_MIN_MICROS };
            self.pause = Some(if (bytes.len() as u64) < full { self.backoff_micros } else { 0 });
            self.cursor = next;
        }
    }
}
