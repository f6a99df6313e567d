//! The RDB file of a Redis replica's full resynchronization (P30).
//!
//! One transaction has opened a feed in every data shard. So the file shows one point in time,
//! although the node reads the shards in turn. A shard ends a feed that the node does not
//! acknowledge.
//!
//! A replica without `capa eof` needs the file's size first, and some readers need its version
//! (`format.rs`). A feed's keys never change, so the node then reads them twice, and never holds
//! the whole file.
//!
//! A page (`pager.rs`) has items: bytes of the file, and *losses*, which name what the replica's
//! format can't hold. Each pass reads all feeds once. An acknowledgement renews a feed, and lets
//! the shard free the old values that were read. The functions come from this node's replica of the
//! meta shard, and stand first in the file. So do the search indexes, for a reader that wants only
//! the file.
//!
//! `transfer.rs` calls [`RdbCopy::request_pages`], [`RdbCopy::on_page`] and [`RdbCopy::step`] until
//! the step is complete.
//!
//! # Invariants
//! - The shards are read one after the other, with one read in flight. So the items of two shards
//!   never mix.
//! - A replica that was told a size gets exactly that many bytes, or the transfer fails.

use std::collections::BTreeMap;

use flotilla_kv::Metadata;
use flotilla_kv::feed::{Cursor, FeedRequests, Page, Tag, take_item};
use flotilla_kv::functions::library_codes;
use flotilla_kv::rare::Limit;
use flotilla_node_base::facts::Facts;
use flotilla_node_requests::Requests;
use flotilla_raft::Time;
use flotilla_rdb::{Problem, Writer};
use flotilla_shard::ShardId;

use super::TransferEnv;
use super::copy_filter::CopyFilter;
use super::format::Format;
use super::handshake::{Extent, Handshake};
use super::losses::KeyLoss;
use super::output::Output;
use super::pager::Pager;

/// A feed is acknowledged this often, and after `ACK_BYTES`.
const ACK_EVERY_MICROS: u64 = 1_000_000;
const ACK_BYTES: u64 = 4 << 20;
/// A shard ends a feed at its byte limit, so the node acknowledges several times within that limit.
const ACKS_PER_LIMIT: u64 = 4;
const IN_MEMORY: &str = "a vector takes all bytes";
const SIZE_CHANGED: &str = "the functions or indexes have changed during the copy";

/// The open feeds of one replica.
#[derive(Debug)]
pub(super) struct RdbCopy {
    /// The start of each pass; [`Cursor::END`] for a file with only the functions.
    from: Cursor,
    pagers: BTreeMap<ShardId, Pager>,
    /// For a replica that gets only some slots.
    filter: Option<Box<CopyFilter>>,
    /// Set from the start of the file to its end.
    file: Option<Box<Writer<Vec<u8>>>>,
    framing: Framing,
    format: Format,
    /// Whether the file has the search indexes. The stream would not keep them current.
    has_indexes: bool,
    /// The bytes of the items that are not handled yet.
    unread: Vec<u8>,
    ack_at: Time,
    /// The bytes of all pages since the last acknowledgement.
    pub(super) unacknowledged: u64,
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The file has no new bytes.
    Waiting,
    /// The file has grown, though a first pass sends nothing.
    Advanced,
    /// The step has the file's last bytes.
    Complete,
}

/// The way in which the replica learns of the file's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    /// The file stands between two copies of a random word, as in Redis's diskless replication.
    Marker,
    /// The first pass has counted these bytes.
    Counting(u64),
    /// The second pass has yet to send these bytes.
    Sized(u64),
}

impl RdbCopy {
    /// A copy of the keys that a replica has asked for, from all data shards.
    pub(super) fn new(
        facts: &Facts,
        feed: &FeedRequests,
        handshake: &Handshake,
        format: Format,
    ) -> Self {
        let has_marker = handshake.supports_eof && !format.needs_first_pass;
        let slots = handshake.filter();
        let from = match &slots {
            _ if handshake.extent == Extent::Functions => Cursor::END,
            Some(slots) => Cursor::default().next_in(&slots.0),
            None => Cursor::default(),
        };
        Self {
            from,
            pagers: facts.data_shards.iter().map(|shard| (*shard, Pager::new(from))).collect(),
            filter: slots.map(|slots| Box::new(CopyFilter::new(slots, feed))),
            file: None,
            framing: if has_marker { Framing::Marker } else { Framing::Counting(0) },
            format,
            has_indexes: handshake.extent == Extent::File,
            unread: Vec::new(),
            ack_at: facts.last_now.time + ACK_EVERY_MICROS,
            unacknowledged: 0,
        }
    }

    /// Whether the replica gets no bytes of the file yet.
    pub(super) fn is_counting(&self) -> bool {
        matches!(self.framing, Framing::Counting(_))
    }

    /// Whether the next step begins a pass over the file.
    pub(super) fn is_at_start(&self) -> bool {
        self.file.is_none()
    }

    /// Takes a shard's reply to a read. Fails if the filter can't read the page.
    pub(super) fn on_page(
        &mut self,
        shard: ShardId,
        mut page: Option<Page<'_>>,
    ) -> Result<(), Problem> {
        let Some(pager) = self.pagers.get_mut(&shard) else { return Ok(()) };
        match (&mut page, &mut self.filter) {
            (Some(page), Some(filter)) => page.next = filter.pass(*page, &mut self.unread)?,
            (Some(page), None) => self.unread.extend_from_slice(page.bytes),
            (None, _) => {}
        }
        // The whole copy exists already, so the next read needs no pause.
        pager.on_reply(page, 0);
        Ok(())
    }

    /// Returns the next bytes for the replica, and how far they take the copy. An `Err` ends the
    /// transfer, with that reason.
    pub(super) fn step(
        &mut self,
        env: &mut TransferEnv<'_>,
        feed: &FeedRequests,
        metadata: &Metadata,
    ) -> Result<(Output, Progress), String> {
        let mut out = Output::default();
        let is_first = self.is_at_start();
        if is_first {
            let file = self.file.insert(Box::new(Writer::new(Vec::new(), self.format.version)));
            library_codes(metadata).for_each(|code| file.functions(code));
            if self.has_indexes
                && let Some(definitions) = metadata.encoded_indexes()
            {
                file.indexes(&definitions);
            }
        }
        let is_copied = self.encode(env.facts, &mut out)?;
        self.format.check(env.needed_versions)?;
        let len = out.bytes.len() as u64;
        let progress = if len > 0 { Progress::Advanced } else { Progress::Waiting };
        match &mut self.framing {
            Framing::Marker => {
                if is_first {
                    out.bytes.splice(..0, format!("$EOF:{}\r\n", feed.id).into_bytes());
                }
                if is_copied {
                    out.bytes.extend(feed.id.as_bytes());
                }
            }
            // The first pass sends nothing but the size, and leaves the losses to the second.
            Framing::Counting(size) => {
                *size += len;
                out = Output::default();
                if is_copied {
                    out.bytes = format!("${size}\r\n").into_bytes();
                    self.framing = Framing::Sized(*size);
                    self.format.end_first_pass();
                    self.pagers.values_mut().for_each(|pager| *pager = Pager::new(self.from));
                }
                return Ok((out, progress));
            }
            Framing::Sized(left) => {
                // With a wrong size, the replica would mix up the file and the stream.
                let is_size_right = if is_copied { len == *left } else { len < *left };
                if !is_size_right {
                    return Err(SIZE_CHANGED.to_owned());
                }
                *left -= len;
            }
        }
        Ok((out, if is_copied { Progress::Complete } else { progress }))
    }

    /// Appends the file's bytes for the items that have arrived. Returns whether the file ends.
    /// Fails at a key that would lose data.
    #[expect(clippy::expect_used, reason = "only writing could fail, and the file is in memory")]
    fn encode(&mut self, facts: &Facts, out: &mut Output) -> Result<bool, String> {
        let mut rest = &self.unread[..];
        while let Some((tag, words)) = take_item(&mut rest)
            && let Some(file) = &mut self.file
        {
            if tag == Tag::File {
                let bytes = words.name().unwrap_or_default();
                out.bytes.append(file.encoded(bytes).expect(IN_MEMORY));
                continue;
            }
            let lost = KeyLoss::of_item(words).ok_or("a page has an unknown item")?;
            if self
                .format
                .on_loss(facts, lost.loss)
                .map_err(|advice| format!("{lost}; {advice}"))?
            {
                out.losses.push(lost);
            }
        }
        self.unread = rest.to_vec();
        let is_copied = self.pagers.values().all(|pager| pager.cursor == Cursor::END);
        if is_copied && let Some(file) = self.file.take() {
            out.bytes.extend(file.finish().expect(IN_MEMORY));
        }
        Ok(is_copied)
    }

    /// Sends the next read of the first unfinished shard if that is due. Returns the time of the
    /// next read.
    pub(super) fn request_pages(&mut self, env: &mut TransferEnv<'_>, feed: &FeedRequests) -> Time {
        let next = self.pagers.iter_mut().find(|(_, pager)| pager.cursor != Cursor::END);
        next.map_or(Time::NEVER, |(shard, pager)| pager.read(env, *shard, |at| feed.copy(at)))
    }

    /// Renews the feeds if that is due, and frees what was read of their copies.
    pub(super) fn acknowledge(&mut self, env: &mut TransferEnv<'_>, feed: &FeedRequests) {
        // The simulator may shrink `ACK_BYTES` to one byte.
        let bytes_max = Limit::FeedAckBytes.of(ACK_BYTES, 1).min(feed.bytes_max / ACKS_PER_LIMIT);
        // Writes may wait for the old values of a save, so each of its pages frees some.
        let bytes_max = if env.client.is_dump_writer() { 0 } else { bytes_max };
        if self.ack_at <= env.now() || self.unacknowledged > bytes_max {
            self.ack_at = env.now() + ACK_EVERY_MICROS;
            self.unacknowledged = 0;
            for (shard, pager) in &self.pagers {
                // The second pass needs the whole copy again.
                let copied = if self.is_counting() { self.from } else { pager.cursor };
                env.requests.tell(env.facts, *shard, feed.ack(copied, Cursor::END));
            }
        }
    }

    /// Ends the feeds.
    pub(super) fn close(self, facts: &Facts, requests: &mut Requests, feed: &FeedRequests) {
        self.pagers.keys().for_each(|shard| requests.tell(facts, *shard, feed.close()));
    }
}
