//! Reads a shard's copy or effects page by page, with one read at a time.

use flotilla_kv::ArgsBuf;
use flotilla_kv::feed::{Cursor, Page};
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::TransferIo;
use crate::requests::{FeedRequest, RequestKind};

/// The pause after a short page. Each empty page doubles the pause.
pub(super) const PAUSE_MIN_MICROS: u64 = 2_000;
pub(super) const PAUSE_MAX_MICROS: u64 = 64_000;

/// The progress in one shard.
#[derive(Debug)]
pub(super) struct Pager {
    pub(super) cursor: Cursor,
    /// When the last read was sent.
    read_at: Time,
    /// The time from that read to the next one; `None` while the read awaits its reply.
    pause_micros: Option<u64>,
    /// The pause after a short page, which grows while the shard is idle.
    backoff_micros: u64,
}

impl Pager {
    pub(super) fn new(cursor: Cursor) -> Self {
        Self { cursor, read_at: Time(0), pause_micros: Some(0), backoff_micros: PAUSE_MIN_MICROS }
    }

    /// Whether a read awaits its reply.
    pub(super) fn is_reading(&self) -> bool {
        self.pause_micros.is_none()
    }

    /// Sends a read if it is due. Returns the time of the next one.
    pub(super) fn read(
        &mut self,
        io: &mut TransferIo<'_>,
        shard: ShardId,
        request: impl FnOnce(Cursor) -> ArgsBuf,
    ) -> Time {
        let now = io.now();
        let due_at = self.pause_micros.map_or(Time::NEVER, |pause| self.read_at + pause);
        if now < due_at {
            return due_at;
        }
        assert!(!self.is_reading(), "two reads from one cursor would bring the same bytes twice");
        let is_sent = io.ask(shard, RequestKind::Read, request(self.cursor), FeedRequest::Page);
        self.read_at = now;
        // A tick may name a shard that this node does not know yet.
        self.pause_micros = if is_sent { None } else { Some(PAUSE_MAX_MICROS) };
        Time::NEVER
    }

    /// Takes the reply, which has no page if the read must be repeated. A page with fewer bytes
    /// than `full_bytes` is followed by a pause.
    pub(super) fn on_reply(&mut self, page: Option<Page<'_>>, full_bytes: u64) {
        let Some(Page { next, bytes }) = page else {
            self.pause_micros = Some(PAUSE_MAX_MICROS);
            return;
        };
        self.cursor = next;
        self.backoff_micros = if bytes.is_empty() {
            PAUSE_MAX_MICROS.min(2 * self.backoff_micros)
        } else {
            PAUSE_MIN_MICROS
        };
        let is_short = (bytes.len() as u64) < full_bytes;
        self.pause_micros = Some(if is_short { self.backoff_micros } else { 0 });
    }
}
