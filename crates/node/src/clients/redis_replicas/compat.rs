//! The stream for a Redis replica below feature level 3, where shards have no backlogs.
//!
//! Each data shard records its *effects*, the plain commands that repeat its writes, in the
//! replica's own *feed*. This file reads the feeds page by page, and [merges](super::merge)
//! whatever has arrived, so that each transaction stays atomic. `transfer.rs` drives it in place of
//! `stream.rs`.
//!
//! There are no ticks. The order of the shards' effects depends on the arrival of pages, so a
//! replica can't continue such a stream: after any break, it gets a new copy.

use std::collections::BTreeMap;

use flotilla_kv::changes::ShardPosition;
use flotilla_kv::feed::{Cursor, FeedRequests, Page};
use flotilla_kv::functions::library_codes;
use flotilla_kv::{Metadata, MetadataKind};
use flotilla_raft::Time;
use flotilla_resp::encode_command;
use flotilla_shard::ShardId;

use super::TransferIo;
use super::format::CommandSet;
use super::merge::{Merge, ReaderStart};
use super::output::{Output, Step};
use super::pager::Pager;
use super::slots::ReplicaSlots;
use crate::context::Context;

/// The default of Redis's `repl-ping-replica-period`.
const PING_EVERY_MICROS: u64 = 10_000_000;

/// The state of such a stream.
#[derive(Debug)]
pub(super) struct FeedStream {
    pub(super) merge: Merge,
    pub(super) pagers: BTreeMap<ShardId, Pager>,
    /// The epoch of the slot map by which the feeds were opened.
    map_epoch: u64,
    /// The version of the functions that the replica has.
    pub(super) functions: u64,
    /// The bytes of the stream so far.
    pub(super) offset: u64,
    ping_at: Time,
    /// The slots of a replica that does not get all.
    filter: Option<ReplicaSlots>,
}

impl FeedStream {
    pub(super) fn new(cx: &Context, filter: Option<ReplicaSlots>) -> Self {
        let shards = cx.data_shards.iter().copied();
        // A feed begins with the copy, so there is no start point to skip to.
        let place = |shard| (shard, ShardPosition { has_begun: true, ..ShardPosition::default() });
        Self {
            merge: Merge::new(ReaderStart::default(), shards.clone().map(place)),
            pagers: shards.map(|shard| (shard, Pager::new(Cursor::default()))).collect(),
            map_epoch: cx.map_epoch(),
            functions: 0,
            offset: 0,
            ping_at: cx.last_now.time + PING_EVERY_MICROS,
            filter,
        }
    }

    /// Whether keys have moved to a shard without a feed. The replica would miss their writes, and
    /// so needs a new copy.
    pub(super) fn lacks_shard(&self, cx: &Context) -> bool {
        let has_moved = |shard: &ShardId| u64::from(cx.generation_of(*shard)) > self.map_epoch;
        cx.all_shards().filter(has_moved).any(|shard| !self.pagers.contains_key(&shard))
    }

    /// Takes a shard's reply to a read, which has no page if the read must be repeated. Without
    /// ticks, all units are admitted at once.
    pub(super) fn on_page(&mut self, shard: ShardId, page: Option<Page<'_>>, page_bytes: u64) {
        if let Some(pager) = self.pagers.get_mut(&shard) {
            pager.on_reply(page, page_bytes);
            if let Some(page) = page {
                self.merge.push(shard, page.bytes);
            }
            self.merge.admit(shard, u64::MAX);
        }
    }

    /// Returns the commands for all units that have arrived and wait for no other shard.
    pub(super) fn step(
        &mut self,
        commands: Option<CommandSet>,
        metadata: &Metadata,
        now: Time,
    ) -> Step {
        let mut out = Output::new(commands);
        out.filter.clone_from(&self.filter);
        let functions = metadata.version(MetadataKind::Functions);
        // The meta shard has no feed, so the functions come from this node's replica.
        if self.functions != functions {
            self.functions = functions;
            encode_command(&[b"MULTI"], &mut out.bytes);
            encode_command(&[b"FUNCTION", b"FLUSH"], &mut out.bytes);
            for code in library_codes(metadata) {
                encode_command(&[b"FUNCTION", b"LOAD", code], &mut out.bytes);
            }
            encode_command(&[b"EXEC"], &mut out.bytes);
        }
        let has_advanced = self.merge.drain(&mut out);
        if self.ping_at <= now {
            self.ping_at = now + PING_EVERY_MICROS;
            encode_command(&[b"PING"], &mut out.bytes);
        }
        self.offset += out.bytes.len() as u64;
        Step { out, has_advanced }
    }

    /// Sends the reads that are due, and returns the time of the next one.
    pub(super) fn request_pages(&mut self, io: &mut TransferIo<'_>, feed: &FeedRequests) -> Time {
        let mut due_at = Time::NEVER;
        for (shard, pager) in &mut self.pagers {
            due_at = due_at.min(pager.read(io, *shard, |at| feed.effects(at)));
        }
        due_at
    }
}
