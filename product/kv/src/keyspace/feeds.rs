//! Collects a replica's effects.
//!
//! `execute/effects.rs` derives the effects of each command, and adds them here as feed items in
//! the format of [`crate::feed`]. A feed serves one Redis replica's full sync, or one `SAVE`.
//! Logged commands open, acknowledge and close a feed (`commands/feeds.rs`), and reads fetch its
//! pages. A feed ends when its reader is silent for `LEASE_MS`, or when the feed exceeds its bytes.
//!
//! While an entry is applied, its units gather in a buffer. They go to these consumers:
//!
//! | consumer | has | in snapshots |
//! |---|---|---|
//! | the [`backlog`] (P38) | the effects that some reader of changes still needs | yes |
//! | a [feed](crate::feed) (P30) | a [`frozen`] copy of the keys; at level 2, later effects | no |
//! | a move (P14) | the changes of the [`outgoing`] keys | no |
//!
//! # Invariants
//! - Every replica records the same bytes, so a feed outlives its leader.
//! - No logged reply depends on a feed, so a replica may lack or drop one on its own.
//! - A read of effects that a replica lacks fails, and never skips them.
//! - Without a consumer, [`Feeds`] does not exist, and writes record nothing.

mod backlog;
mod frozen;
mod outgoing;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use self::frozen::FrozenKeys;
use self::outgoing::Outgoing;
use super::item::ItemView;
use super::replaced_pieces::Replaced;
use super::watches::Watched;
use super::{BEFORE_ANY_EXPIRY_MS, Keyspace, TableId};
use crate::args::{Args, ArgsBuf};
use crate::feed::{Cursor, LEASE_MS, Page, SAVE_ID_PREFIX, Tag, push_args, push_words};
use crate::limits::{BACKLOG_BYTES_MAX, FEEDS_MAX};
use crate::scope::SlotSet;
use crate::values::hash::each_expiry;

pub(crate) use self::backlog::Backlog;
pub(crate) use self::frozen::CopyError;

/// A node that dies leaves its feeds open for `LEASE_MS`. If the shard has `FEEDS_MAX` feeds, a new
/// one need not wait that long: the feeds that were not renewed for this time end.
const SILENCE_MS: u64 = 3_000;
/// An encoded [`Tag::End`] with its one empty word: the tag, the length of the words, and the
/// words.
const END: [u8; 13] = [Tag::End as u8, 8, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0];
/// The most memory for items that stays between entries.
const KEPT_BYTES: usize = 256 << 10;

/// The feeds, and the effects that they have yet to get.
#[derive(Debug, Default)]
pub(crate) struct Feeds {
    /// The feeds by their ids.
    open: BTreeMap<Vec<u8>, Feed>,
    /// The keys that are moving to another shard. Reads take their pages, and so change this state
    /// through a shared reference.
    outgoing: Option<Mutex<Outgoing>>,
    /// The shard's slots. The keys that other shards have lent have no effects here.
    owned: SlotSet,
    backlog: Option<Backlog>,
    /// The encoded items of the running entry.
    items: Vec<u8>,
    /// The offset in `items` at which the running unit begins.
    unit_start: usize,
    /// The item that ends the running unit, if that unit is a step of a cross-shard transaction or
    /// a unit of one item. Any other unit ends with [`END`].
    ending: Option<(Tag, ArgsBuf)>,
    /// Whether the next command belongs to the running unit.
    is_joined: bool,
    /// Whether the running `XADD` must record its own effects, which is cheaper than a comparison
    /// of the old and the new stream.
    pub(crate) awaits_entry: bool,
    /// Whether the running JSON write may record its own effects, and has not done so yet.
    pub(crate) awaits_json_sets: bool,
    /// The keys that the running command has changed.
    pub(crate) touched: Vec<Watched>,
}

/// The data that one reader has yet to fetch.
#[derive(Debug)]
struct Feed {
    /// `None` once the copy is read or lost.
    copy: Option<FrozenKeys>,
    /// The effects by the index of their entry.
    effects: VecDeque<(u64, Vec<u8>)>,
    /// The bytes of `effects`.
    bytes: u64,
    /// No effect is missing from this entry on.
    first: u64,
    /// The bytes that the running entry had recorded before the feed began. `Feed::append` leaves
    /// these out, and resets the number.
    skipped: usize,
    /// The feed ends when its effects and its copy together take more memory.
    bytes_max: u64,
    /// The feed ends at this time of the shard's clock, unless the reader renews the feed.
    ends_at_ms: u64,
}

/// The terms on which a shard keeps a feed.
#[derive(Clone, Copy)]
pub(crate) struct FeedTerms<'a> {
    /// The reader's name for the feed.
    pub(crate) id: &'a [u8],
    pub(crate) bytes_max: u64,
    /// The shard's clock.
    pub(crate) now_ms: u64,
    /// The shard's keys.
    pub(crate) owned: &'a SlotSet,
}

impl Feeds {
    /// Adds an item to the running unit.
    pub(crate) fn push(&mut self, tag: Tag, database: u8, words: &[&[u8]]) {
        self.push_words(tag, database, words.iter().copied());
    }

    /// Like `push`, for words that are in no slice.
    pub(crate) fn push_words<'a>(
        &mut self,
        tag: Tag,
        database: u8,
        words: impl Iterator<Item = &'a [u8]>,
    ) {
        if self.is_within_limits() {
            push_words(tag, database, words, &mut self.items);
        }
    }

    /// Like `push`, for an encoded command.
    pub(crate) fn push_args(&mut self, tag: Tag, args: Args<'_>) {
        if self.is_within_limits() {
            push_args(tag, args, &mut self.items);
        }
    }

    /// Forgets the items after an earlier [`Feeds::len`], as a rollback must. No unit may have
    /// ended since the caller took that length, or `unit_start` would lie beyond the items.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.items.truncate(len);
    }

    /// Ends the running unit before a command, unless the previous command is joined to this one,
    /// as the commands of a `MULTI` are. Only a backlog needs a unit for each command.
    pub(super) fn before_command(&mut self, is_joined_to_next: bool) {
        let is_joined_to_previous = std::mem::replace(&mut self.is_joined, is_joined_to_next);
        if !is_joined_to_previous && self.backlog.is_some() {
            self.end_unit();
        }
    }

    /// Ends the running unit with its closing item. A unit without items leaves nothing.
    fn end_unit(&mut self) {
        // While keys move to another shard, the unit also has replays for the receiver of the move
        // (`feeds/outgoing.rs`). These are no effects, and no reader may get them.
        if self.outgoing.is_some() {
            let unit = self.items.split_off(self.unit_start);
            let others = self.outgoing_mut().map(|outgoing| outgoing.take_replays(&unit));
            self.items.extend(others.unwrap_or_default());
        }
        self.touched.clear();
        match self.ending.take() {
            // A reader's node merges the shards' units into one stream, and waits for each step of
            // a cross-shard transaction. So such a unit is recorded even without effects.
            Some((tag, words)) => push_args(tag, words.as_args(), &mut self.items),
            None if self.items.len() == self.unit_start => {}
            None => self.items.extend_from_slice(&END),
        }
        self.unit_start = self.items.len();
    }

    /// Passes the items of the entry at `index` to each feed and to the backlog.
    fn end_entry(&mut self, index: u64) {
        self.end_unit();
        for feed in self.open.values_mut() {
            feed.append(index, &self.items);
        }
        if let Some(backlog) = &mut self.backlog {
            backlog.append(index, &self.items);
        }
        self.items.clear();
        self.items.shrink_to(KEPT_BYTES);
        self.unit_start = 0;
    }

    /// Whether a copy or a move needs to know of a change beforehand.
    #[inline]
    pub(super) fn saves_keys(&self) -> bool {
        !self.open.is_empty() || self.outgoing.is_some()
    }

    #[inline]
    pub(crate) fn has_backlog(&self) -> bool {
        self.backlog.is_some()
    }

    /// Saves a key's present state for the copies that still need it, and tells a move of the
    /// change. `item` is `None` for an absent key. A copy keeps only the first state of a key.
    #[cold]
    pub(super) fn before_change(&mut self, at: Watched, key: &[u8], item: Option<ItemView<'_>>) {
        for copy in self.open.values_mut().filter_map(|feed| feed.copy.as_mut()) {
            copy.save(at, key, item);
        }
        if let Some(outgoing) = self.outgoing_mut() {
            outgoing.on_change(at, key);
        }
    }

    /// Tells the copies that a large value, which they have saved, loses a part.
    pub(super) fn note_replaced(&mut self, at: Watched, key: &[u8], replaced: &Replaced) {
        for copy in self.open.values_mut().filter_map(|feed| feed.copy.as_mut()) {
            copy.note_replaced(at, key, replaced.clone());
        }
    }

    /// The bytes of the running entry's items.
    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    /// Whether a key belongs to this shard.
    pub(crate) fn owns(&self, at: TableId, key: &[u8]) -> bool {
        self.owned.has_key(at.slot(), key)
    }

    /// Whether there is a backlog or a feed, and not only a move under way.
    pub(crate) fn has_readers(&self) -> bool {
        self.backlog.is_some() || !self.open.is_empty()
    }

    /// Whether some consumer can still take the running entry. An entry above all limits will end
    /// the feeds and empty the backlog, so its further items would only waste memory.
    pub(crate) fn is_within_limits(&self) -> bool {
        let len = self.items.len();
        self.backlog.as_ref().is_some_and(|backlog| len <= BACKLOG_BYTES_MAX + backlog.skipped)
            || self.outgoing.is_some()
            || self
                .open
                .values()
                .any(|feed| len.saturating_sub(feed.skipped) as u64 <= feed.bytes_max)
    }
}

impl Feed {
    /// Adds the units of an entry, without those that preceded the feed.
    fn append(&mut self, index: u64, units: &[u8]) {
        let units = &units[std::mem::take(&mut self.skipped)..];
        if self.first <= index && !units.is_empty() {
            self.bytes += units.len() as u64;
            self.effects.push_back((index, units.to_vec()));
        }
    }

    fn is_above_limit(&self) -> bool {
        self.memory() > self.bytes_max
    }

    /// The bytes of the effects, and of the old values that the copy has saved.
    fn memory(&self) -> u64 {
        self.bytes + self.copy.as_ref().map_or(0, FrozenKeys::bytes)
    }
}

impl Keyspace {
    /// Begins a feed with a copy of the keys that have not expired at `clock_ms`. A feed with the
    /// same id ends.
    pub(crate) fn open_feed(&mut self, lease: FeedTerms<'_>, clock_ms: u64) {
        // The copy has the changes so far, so their unit must end before the feed begins.
        self.end_unit();
        self.close_feed(lease.id);
        if self.feeds().is_some_and(|feeds| feeds.open.len() >= FEEDS_MAX) {
            // Make room by ending the silent feeds. A feed was last renewed `LEASE_MS` before its
            // end.
            self.close_feeds(|_, feed| feed.ends_at_ms + SILENCE_MS <= lease.now_ms + LEASE_MS);
        }
        let copy = FrozenKeys::new(self, lease.owned, clock_ms);
        // With too many feeds, none is opened. The reader learns that from its first read.
        if let Some(feed) = self.renew(lease) {
            feed.copy = Some(copy);
            // This replica has the feed from its start, so no effect is missing.
            feed.first = 0;
        }
    }

    /// Begins a feed that has only the copy. Its reader takes the effects from the backlog.
    pub(crate) fn open_copy(&mut self, lease: FeedTerms<'_>, clock_ms: u64) {
        self.open_feed(lease, clock_ms);
        // With all entries acknowledged, the feed keeps no effect.
        self.acknowledge_feed(lease, Cursor::default(), u64::MAX);
    }

    /// The memory of all feeds and of the backlog.
    pub(crate) fn feed_bytes(&self) -> u64 {
        let of_feeds = self.feeds().map_or(0, |feeds| feeds.open.values().map(Feed::memory).sum());
        of_feeds + self.backlog().map_or(0, Backlog::bytes) as u64
    }

    /// The memory of the feeds for `SAVE` and `BGSAVE`.
    pub(crate) fn save_bytes(&self) -> u64 {
        let feeds = self.feeds().into_iter().flat_map(|feeds| &feeds.open);
        let saves = feeds.filter(|(id, _)| id.starts_with(SAVE_ID_PREFIX.as_bytes()));
        saves.map(|(_, feed)| feed.memory()).sum()
    }

    /// The memory of the changes that a move has yet to send.
    pub(crate) fn outgoing_bytes(&self) -> u64 {
        let outgoing = self.feeds().and_then(|feeds| feeds.outgoing.as_ref()?.lock().ok());
        outgoing.map_or(0, |outgoing| outgoing.unsent_bytes as u64)
    }

    /// Frees memory at the cost of the reader that lags most. If the backlog is larger than every
    /// feed, drops about `bytes` of its oldest effects. Otherwise ends the largest feed. A replica
    /// does this on its own, outside the log.
    pub(crate) fn drop_longest_feed(&mut self, bytes: usize) {
        let most = self.feeds().and_then(|feeds| feeds.open.values().map(Feed::memory).max());
        match self.backlog_mut().filter(|backlog| Some(backlog.bytes() as u64) > most) {
            Some(backlog) => backlog.shrink_to(backlog.bytes().saturating_sub(bytes)),
            None => self.close_feeds(|_, feed| Some(feed.memory()) == most),
        }
    }

    /// Renews a feed, and frees the copy before the cursor `copied` and the effects before the
    /// entry `index`. No snapshot has a feed, so a replica that has loaded one lacks the feed. That
    /// replica joins here, without a copy, and has the effects from the next entry on.
    pub(crate) fn acknowledge_feed(&mut self, lease: FeedTerms<'_>, copied: Cursor, index: u64) {
        let Some(feed) = self.renew(lease) else { return };
        feed.first = feed.first.max(index);
        let read = feed.effects.partition_point(|(at, _)| *at < feed.first);
        feed.bytes -= feed.effects.drain(..read).map(|(_, units)| units.len() as u64).sum::<u64>();
        if let Some(mut copy) = feed.copy.take() {
            copy.release_before(copied, &mut self.free_queue);
            // A copy that is read to its end need not save old values any more.
            if let Some(feed) = self.renew(lease)
                && copied != Cursor::END
            {
                feed.copy = Some(copy);
            }
        }
    }

    /// Ends a feed.
    pub(crate) fn close_feed(&mut self, id: &[u8]) {
        self.close_feeds(|name, _| name == id);
    }

    /// Passes the effects of an entry to their consumers, and ends the feeds that were not renewed
    /// in time or are too large.
    #[inline]
    pub(crate) fn end_entry(&mut self, now_ms: u64) {
        let index = self.index;
        if let Some(feeds) = self.feeds_mut() {
            feeds.end_entry(index);
            // A feed above its limit must end here: `is_within_limits` may have cut off this
            // entry's effects.
            self.close_feeds(|_, feed| feed.ends_at_ms <= now_ms || feed.is_above_limit());
        }
    }

    /// Ends the running unit, and begins the next one.
    pub(crate) fn end_unit(&mut self) {
        if let Some(feeds) = self.feeds_mut() {
            feeds.end_unit();
        }
    }

    /// Ends the running unit, and adds a unit of one item.
    pub(crate) fn add_unit(&mut self, tag: Tag, words: ArgsBuf) {
        self.end_unit();
        self.end_unit_with(tag, || words);
        self.end_unit();
    }

    /// Chooses the item that will end the running unit, such as the step of a transaction. The unit
    /// itself goes on until the next `end_unit`, at the latest to the end of the entry.
    pub(crate) fn end_unit_with(&mut self, tag: Tag, words: impl FnOnce() -> ArgsBuf) {
        if let Some(feeds) = self.feeds_mut() {
            feeds.ending = Some((tag, words()));
        }
    }

    /// Records the removal of a key that no command has asked for: an expiry or an eviction.
    pub(crate) fn feed_removal(&mut self, at: TableId, key: &[u8]) {
        self.with_feeds(|keyspace, feeds| {
            // The receiver of a move can't replay such a removal, and must be told that the key is
            // gone.
            feeds.resend(at, key);
            if feeds.owns(at, key) {
                feeds.push(Tag::Command, keyspace.database_of(at.database()), &[b"DEL", key]);
            }
        });
    }

    /// Records for the readers that all keys of these databases are about to be removed.
    pub(crate) fn feed_removal_of_all(&mut self, databases: impl Iterator<Item = u8>) {
        if !self.has_readers() {
            return;
        }
        self.with_feeds(|keyspace, feeds| {
            for database in databases.filter(|it| keyspace.database_len(*it).0 > 0) {
                keyspace.keys_of_database(database, BEFORE_ANY_EXPIRY_MS, &mut |key| {
                    feeds.push(Tag::Command, database, &[b"DEL", key]);
                });
            }
        });
    }

    /// Whether the shard has a backlog or a feed.
    #[inline]
    pub(crate) fn has_readers(&self) -> bool {
        self.feeds().is_some_and(Feeds::has_readers)
    }

    /// Records the removal of up to `at_most` fields of a hash that have expired at `now_ms`.
    pub(crate) fn feed_expired_fields(
        &mut self,
        at: TableId,
        key: &[u8],
        now_ms: u64,
        mut at_most: usize,
    ) {
        self.with_feeds(|keyspace, feeds| {
            let Some(entry) = keyspace.find(at, key, BEFORE_ANY_EXPIRY_MS) else { return };
            each_expiry(entry.value, &mut |at_ms, field| {
                let is_due = at_ms <= now_ms && at_most > 0;
                if is_due {
                    at_most -= 1;
                    let database = keyspace.database_of(at.database());
                    feeds.push(Tag::Command, database, &[b"HDEL", key, field]);
                }
                is_due
            });
        });
    }

    /// Lets `record` read the keys while it adds effects. Does nothing without a consumer. The
    /// feeds are taken out meanwhile, so `record` finds none in the keyspace.
    pub(crate) fn with_feeds(&mut self, record: impl FnOnce(&Self, &mut Feeds)) {
        if let Some(mut feeds) =
            self.observers.as_mut().and_then(|observers| observers.feeds.take())
        {
            record(self, &mut feeds);
            self.observers.get_or_insert_default().feeds = Some(feeds);
        }
    }

    /// The recording of effects, if there is any consumer.
    #[inline]
    pub(crate) fn feeds(&self) -> Option<&Feeds> {
        self.observers.as_ref()?.feeds.as_deref()
    }

    /// An encoded page of up to `size` bytes of a feed's effects; `None` if this replica lacks some
    /// of them. In the cursor, `part` is the index of an entry, and `offset` counts bytes of its
    /// effects.
    pub(crate) fn effects_page(&self, id: &[u8], from: Cursor, size: usize) -> Option<Vec<u8>> {
        let feed = self.feeds()?.open.get(id)?;
        // The reader would skip the missing effects without noticing.
        if from.part < feed.first {
            return None;
        }
        let start = feed.effects.partition_point(|(index, _)| *index < from.part);
        // A page that has all effects ends behind the last applied entry. The reader may come from
        // a replica that is ahead, and its cursor must not move back.
        let mut next = from.max(Cursor { part: self.index + 1, ..Cursor::default() });
        let mut bytes = Vec::new();
        let mut offset = from.offset as usize;
        for (index, effects) in feed.effects.range(start..) {
            let end = effects.len().min(offset + size - bytes.len());
            bytes.extend_from_slice(effects.get(std::mem::take(&mut offset)..end)?);
            if end < effects.len() {
                next = Cursor { part: *index, hash: 0, offset: end as u64 };
                break;
            }
        }
        Some(Page { next, bytes: &bytes }.to_bytes())
    }

    /// The feeds of a shard with these keys, created if necessary.
    fn feeds_of(&mut self, owned: &SlotSet) -> &mut Feeds {
        let feeds = self.observers.get_or_insert_default().feeds.get_or_insert_default();
        feeds.owned.clone_from(owned);
        feeds
    }

    #[inline]
    pub(crate) fn feeds_mut(&mut self) -> Option<&mut Feeds> {
        self.observers.as_mut()?.feeds.as_deref_mut()
    }

    /// Finds or adds a feed, and moves its end to `LEASE_MS` from now; `None` if there are too
    /// many.
    fn renew(
        &mut self,
        FeedTerms { id, bytes_max, now_ms, owned }: FeedTerms<'_>,
    ) -> Option<&mut Feed> {
        // A replica that joins a feed late has its effects only from the next entry on.
        let first = self.index + 1;
        let feeds = self.feeds_of(owned);
        if feeds.open.len() >= FEEDS_MAX && !feeds.open.contains_key(id) {
            return None;
        }
        let effects = VecDeque::new();
        let skipped = feeds.unit_start;
        let new = Feed { copy: None, effects, bytes: 0, first, skipped, bytes_max, ends_at_ms: 0 };
        let feed = feeds.open.entry(id.to_vec()).or_insert(new);
        feed.ends_at_ms = now_ms + LEASE_MS;
        Some(feed)
    }

    /// Ends the chosen feeds, and the recording once no consumer is left.
    fn close_feeds(&mut self, is_over: impl Fn(&[u8], &Feed) -> bool) {
        let Some(observers) = &mut self.observers else { return };
        let Some(feeds) = &mut observers.feeds else { return };
        feeds.open.retain(|id, feed| {
            let is_over = is_over(id, feed);
            if is_over && let Some(mut copy) = feed.copy.take() {
                // Large saved values go to the free queue, which frees them in steps.
                copy.release_before(Cursor::END, &mut self.free_queue);
            }
            !is_over
        });
        observers.feeds.take_if(|feeds| !feeds.has_readers() && feeds.outgoing.is_none());
        self.drop_idle_observers();
    }
}
