//! Reads a shard's copy or effects page by page, with one read at a time.
//!
//! A *page* is the reply to one read: some bytes, and the cursor for the next read. A cursor is
//! valid at every replica of the shard, so a failed read is simply repeated, also after a failover.
//!
//! Nothing notifies a reader of new effects, so the pager polls. A full page is followed by the
//! next read at once. The pause after a short page grows while the shard is idle.
//!
//! Invariant: at most one read is in flight, and the cursor moves only with a page. So no byte is
//! skipped or read twice.

use flotilla_kv::ArgsBuf;
use flotilla_kv::feed::{Cursor, Page};
use flotilla_node_requests::{FeedRequest, RequestKind};
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::TransferEnv;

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

    /// Sends a read if it is due; `request` makes that read from the cursor. Returns the time at
    /// which a read is due, or `NEVER` after an attempt to send one. The transfer calls again after
    /// each reply, and at the latest after `PAUSE_MAX_MICROS`.
    pub(super) fn read(
        &mut self,
        env: &mut TransferEnv<'_>,
        shard: ShardId,
        request: impl FnOnce(Cursor) -> ArgsBuf,
    ) -> Time {
        let now = env.now();
        let due_at = self.pause_micros.map_or(Time::NEVER, |pause| self.read_at + pause);
        if now < due_at {
            return due_at;
        }
        assert!(!self.is_reading(), "two reads from one cursor would bring the same bytes twice");
        let is_sent = env.ask(shard, RequestKind::Read, request(self.cursor), FeedRequest::Page);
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
