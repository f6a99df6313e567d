//! The RDB file for a Redis replica: the frozen copies of the shards in turn.

use std::collections::BTreeMap;

use flotilla_kv::Documents;
use flotilla_kv::feed::{Cursor, FeedRequests, Page, Tag, take_item};
use flotilla_kv::functions::library_codes;
use flotilla_kv::rare::Limit;
use flotilla_raft::Time;
use flotilla_rdb::Writer;
use flotilla_shard::ShardId;

use super::TransferIo;
use super::output::Output;
use super::pager::Pager;
use crate::context::Context;
use crate::requests::Requests;

/// A feed is acknowledged this often, microseconds, and after this many bytes.
const ACK_EVERY: u64 = 1_000_000;
const ACK_BYTES: u64 = 4 << 20;
const IN_MEMORY: &str = "a vector takes all bytes";

/// The open feeds of one replica.
#[derive(Debug)]
pub(super) struct Copy {
    pagers: BTreeMap<ShardId, Pager>,
    /// Set from the start of the file to its end.
    file: Option<Box<Writer<Vec<u8>>>>,
    /// The bytes of the items that are not handled yet.
    unread: Vec<u8>,
    ack_at: Time,
    /// The bytes of all pages since the last acknowledgement.
    pub(super) unacknowledged: u64,
}

impl Copy {
    /// A copy that reads all data shards from this cursor on.
    pub(super) fn new(cx: &Context, from: Cursor) -> Self {
        Self {
            pagers: cx.data_shards.iter().map(|shard| (*shard, Pager::new(from))).collect(),
            file: None,
            unread: Vec::new(),
            ack_at: cx.last_now.time + ACK_EVERY,
            unacknowledged: 0,
        }
    }

    pub(super) fn on_page(&mut self, shard: ShardId, page: Option<Page<'_>>) {
        if let Some(pager) = self.pagers.get_mut(&shard) {
            pager.on_reply(page, 0);
            page.inspect(|page| self.unread.extend_from_slice(page.bytes));
        }
    }

    /// Returns the next bytes, and whether the file is complete with them.
    pub(super) fn step(&mut self, feed: &FeedRequests, documents: &Documents) -> (Output, bool) {
        let mut out = Output::new(Some(feed.server));
        let file = self.file.get_or_insert_with(|| {
            let mut file = Writer::new(Vec::new(), feed.server.version());
            library_codes(documents).for_each(|code| file.functions(code));
            out.bytes = format!("$EOF:{}\r\n", feed.id).into_bytes();
            Box::new(file)
        });
        let mut rest = &self.unread[..];
        while let Some((tag, words)) = take_item(&mut rest) {
            if !out.is_loss(tag, words) && tag == Tag::File {
                out.bytes.append(file.encoded(words.name().unwrap_or_default()).expect(IN_MEMORY));
            }
        }
        self.unread = rest.to_vec();
        let is_copied = self.pagers.values().all(|pager| pager.cursor == Cursor::END);
        if let Some(file) = self.file.take_if(|_| is_copied) {
            out.bytes.extend(file.finish().expect(IN_MEMORY));
            out.bytes.extend(feed.id.as_bytes());
        }
        (out, is_copied)
    }

    /// Sends the next read if it is due, and returns the time of the next one.
    pub(super) fn read_on(&mut self, io: &mut TransferIo<'_>, feed: &FeedRequests) -> Time {
        let next = self.pagers.iter_mut().find(|(_, pager)| pager.cursor != Cursor::END);
        next.map_or(Time::NEVER, |(shard, pager)| pager.read(io, *shard, |at| feed.copy(at)))
    }

    /// Renews the feeds if that is due, and frees what was read of their copies and effects.
    pub(super) fn acknowledge(
        &mut self,
        io: &mut TransferIo<'_>,
        feed: &FeedRequests,
        effects_of: impl Fn(&ShardId) -> Cursor,
    ) {
        let bytes_max = Limit::FeedAckBytes.of(ACK_BYTES, 1).min(feed.bytes_max / 4);
        if self.ack_at <= io.now() || self.unacknowledged > bytes_max {
            (self.ack_at, self.unacknowledged) = (io.now() + ACK_EVERY, 0);
            for (shard, pager) in &self.pagers {
                io.requests.tell(io.cx, *shard, feed.ack(pager.cursor, effects_of(shard)));
            }
        }
    }

    /// Ends the feeds.
    pub(super) fn close(self, cx: &Context, requests: &mut Requests, feed: &FeedRequests) {
        self.pagers.keys().for_each(|shard| requests.tell(cx, *shard, feed.close()));
    }
}
