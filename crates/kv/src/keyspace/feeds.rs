//! The open [feeds](crate::feed) of a replica (P30).
//!
//! Every replica records the same bytes, so a feed outlives its leader. Feeds are not replicated
//! state, though: no snapshot has them, and no logged reply depends on them.

mod frozen;
mod outgoing;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use self::frozen::FrozenKeys;
use self::outgoing::Outgoing;
use super::item::ItemView;
use super::watches::Watched;
use super::{Keyspace, TableId};
use crate::args::{Args, ArgsBuf};
use crate::feed::{Cursor, LEASE_MS, Page, Tag, push_args, push_item};
use crate::limits::FEEDS_MAX;
use crate::scope::SlotSet;
use crate::values::hash::each_expiry;

pub(crate) use self::frozen::CopyError;

/// A node that dies leaves its feeds open. After this silence, they make room for a new feed.
const SILENCE_MS: u64 = 3_000;

/// The feeds, and the effects that they have yet to get.
#[derive(Debug, Default)]
pub(crate) struct Feeds {
    open: BTreeMap<Vec<u8>, Feed>,
    /// The keys that are moving to another shard. Reads take their pages.
    outgoing: Option<Mutex<Outgoing>>,
    /// The shard's slots. The keys that other shards have lent have no effects here.
    owned: SlotSet,
    /// The items of the running unit, and the item that ends the unit of a transaction.
    unit: Vec<u8>,
    ending: Option<(Tag, ArgsBuf)>,
    /// The keys that the running command has changed.
    pub(crate) touched: Vec<Watched>,
}

#[derive(Debug)]
struct Feed {
    /// `None` once the copy is read or lost.
    copy: Option<FrozenKeys>,
    /// The effects by the index of their entry, and their bytes. None is missing from `first` on.
    effects: VecDeque<(u64, Vec<u8>)>,
    bytes: u64,
    first: u64,
    bytes_max: u64,
    ends_at_ms: u64,
}

/// The terms on which a shard keeps a feed.
#[derive(Clone, Copy)]
pub(crate) struct Lease<'a> {
    pub(crate) id: &'a [u8],
    pub(crate) bytes_max: u64,
    pub(crate) now_ms: u64,
    pub(crate) owned: &'a SlotSet,
}

impl Feeds {
    /// Adds an item to the running unit.
    pub(crate) fn push(&mut self, tag: Tag, database: u8, words: &[&[u8]]) {
        if self.has_room() {
            push_item(tag, database, words, &mut self.unit);
        }
    }

    /// Like `push`, for an encoded command.
    pub(crate) fn push_args(&mut self, tag: Tag, args: Args<'_>) {
        if self.has_room() {
            push_args(tag, args, &mut self.unit);
        }
    }

    /// Forgets all items of the running unit but the first `len` bytes.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.unit.truncate(len);
    }

    /// Saves a key for the copies that still need it. Only the first call for a key counts.
    #[cold]
    pub(super) fn before_change(&mut self, at: Watched, key: &[u8], item: Option<ItemView<'_>>) {
        for copy in self.open.values_mut().filter_map(|feed| feed.copy.as_mut()) {
            copy.save(at, key, item);
        }
        if let Some(outgoing) = self.outgoing_mut() {
            outgoing.on_change(at, key);
        }
    }

    /// The bytes of the running unit.
    pub(crate) fn len(&self) -> usize {
        self.unit.len()
    }

    /// Whether a key belongs to this shard.
    pub(crate) fn owns(&self, at: TableId, key: &[u8]) -> bool {
        self.owned.has_key(at.slot(), key)
    }

    /// Whether a feed is open, and not only a move under way.
    pub(crate) fn has_readers(&self) -> bool {
        !self.open.is_empty()
    }

    /// A unit above the limits of all feeds will end them.
    fn has_room(&self) -> bool {
        self.outgoing.is_some()
            || self.open.values().any(|feed| self.unit.len() as u64 <= feed.bytes_max)
    }
}

impl Feed {
    fn append(&mut self, index: u64, unit: &[u8]) {
        self.bytes += unit.len() as u64;
        match self.effects.back_mut() {
            Some((last, effects)) if *last == index => effects.extend_from_slice(unit),
            _ => self.effects.push_back((index, unit.to_vec())),
        }
    }

    fn is_above_limit(&self) -> bool {
        self.memory() > self.bytes_max
    }

    fn memory(&self) -> u64 {
        self.bytes + self.copy.as_ref().map_or(0, FrozenKeys::bytes)
    }
}

impl Keyspace {
    /// Begins a feed with a copy of the keys that have not expired at `clock_ms`.
    pub(crate) fn open_feed(&mut self, lease: Lease<'_>, clock_ms: u64) {
        self.end_unit();
        self.close_feed(lease.id);
        if self.feeds().is_some_and(|feeds| feeds.open.len() >= FEEDS_MAX) {
            self.close_feeds(|_, feed| feed.ends_at_ms + SILENCE_MS <= lease.now_ms + LEASE_MS);
        }
        let copy = FrozenKeys::new(self, clock_ms);
        if let Some(feed) = self.renew(lease) {
            (feed.copy, feed.first) = (Some(copy), 0);
        }
    }

    pub(crate) fn feed_bytes(&self) -> u64 {
        self.feeds().map_or(0, |feeds| feeds.open.values().map(Feed::memory).sum())
    }

    pub(crate) fn outgoing_bytes(&self) -> u64 {
        let outgoing = self.feeds().and_then(|feeds| feeds.outgoing.as_ref()?.lock().ok());
        outgoing.map_or(0, |outgoing| outgoing.backlog as u64)
    }

    pub(crate) fn drop_longest_feed(&mut self) {
        let most = self.feeds().and_then(|feeds| feeds.open.values().map(Feed::memory).max());
        self.close_feeds(|_, feed| Some(feed.memory()) == most);
    }

    /// Frees the copy before a cursor, and the effects before an entry. A replica that has loaded a
    /// snapshot meanwhile joins the feed with the next entry.
    pub(crate) fn acknowledge_feed(&mut self, lease: Lease<'_>, copied: Cursor, index: u64) {
        let Some(feed) = self.renew(lease) else { return };
        feed.first = feed.first.max(index);
        let read = feed.effects.partition_point(|(at, _)| *at < feed.first);
        feed.bytes -= feed.effects.drain(..read).map(|(_, it)| it.len() as u64).sum::<u64>();
        if let Some(mut copy) = feed.copy.take() {
            copy.release_before(copied, &mut self.free_queue);
            if let Some(feed) = self.renew(lease).filter(|_| copied != Cursor::END) {
                feed.copy = Some(copy);
            }
        }
    }

    /// Ends a feed.
    pub(crate) fn close_feed(&mut self, id: &[u8]) {
        self.close_feeds(|name, _| name == id);
    }

    /// Passes the last effects of an entry to the feeds, and ends the feeds that have lapsed.
    #[inline]
    pub(crate) fn end_entry(&mut self, now_ms: u64) {
        if self.feeds().is_some() {
            self.end_unit();
            self.close_feeds(|_, feed| feed.ends_at_ms <= now_ms || feed.is_above_limit());
        }
    }

    /// Ends the running unit, and begins the next one.
    pub(crate) fn end_unit(&mut self) {
        let index = self.index;
        let Some(feeds) = self.feeds_mut() else { return };
        let mut unit = std::mem::take(&mut feeds.unit);
        if let Some(outgoing) = feeds.outgoing_mut() {
            unit = outgoing.take_replays(&unit);
        }
        feeds.touched.clear();
        match feeds.ending.take() {
            Some((tag, words)) => push_args(tag, words.as_args(), &mut unit),
            None if unit.is_empty() => return,
            None => push_item(Tag::End, 0, &[b""], &mut unit),
        }
        feeds.open.values_mut().for_each(|feed| feed.append(index, &unit));
    }

    /// Makes the running unit a step of a transaction.
    pub(crate) fn mark_unit(&mut self, tag: Tag, words: impl FnOnce() -> ArgsBuf) {
        if let Some(feeds) = self.feeds_mut() {
            feeds.ending = Some((tag, words()));
        }
    }

    /// Records the removal of a key outside a command.
    pub(crate) fn feed_removal(&mut self, at: TableId, key: &[u8]) {
        self.with_feeds(|keyspace, feeds| {
            feeds.resend(at, key);
            if feeds.owns(at, key) {
                feeds.push(Tag::Command, keyspace.database_of(at.database()), &[b"DEL", key]);
            }
        });
    }

    /// Records the removal of up to `at_most` fields of a hash that have expired at `now_ms`.
    pub(crate) fn feed_expired_fields(
        &mut self,
        (at, key): (TableId, &[u8]),
        now_ms: u64,
        mut at_most: usize,
    ) {
        self.with_feeds(|keyspace, feeds| {
            let Some(entry) = keyspace.find(at, key, 0) else { return };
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

    /// Lets `record` read the keys while it adds effects. Does nothing without a feed.
    pub(crate) fn with_feeds(&mut self, record: impl FnOnce(&Self, &mut Feeds)) {
        if let Some(mut feeds) = self.observers.as_mut().and_then(|it| it.feeds.take()) {
            record(self, &mut feeds);
            self.observers.get_or_insert_default().feeds = Some(feeds);
        }
    }

    /// The feeds, if any is open.
    #[inline]
    pub(crate) fn feeds(&self) -> Option<&Feeds> {
        self.observers.as_ref()?.feeds.as_deref()
    }

    /// An encoded page of effects; `None` if this replica lacks some of them.
    pub(crate) fn effects_page(&self, id: &[u8], from: Cursor, size: usize) -> Option<Vec<u8>> {
        let feed = self.feeds()?.open.get(id).filter(|feed| feed.first <= from.part)?;
        let start = feed.effects.partition_point(|(index, _)| *index < from.part);
        let mut next = from.max(Cursor { part: self.index + 1, ..Cursor::default() });
        let (mut bytes, mut offset) = (Vec::new(), from.offset as usize);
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

    fn feeds_mut(&mut self) -> Option<&mut Feeds> {
        self.observers.as_mut()?.feeds.as_deref_mut()
    }

    /// Finds or adds a feed, and extends its lease; `None` if there are too many.
    fn renew(&mut self, Lease { id, bytes_max, now_ms, owned }: Lease<'_>) -> Option<&mut Feed> {
        let (first, feeds) = (self.index + 1, self.feeds_of(owned));
        if feeds.open.len() >= FEEDS_MAX && !feeds.open.contains_key(id) {
            return None;
        }
        let effects = VecDeque::new();
        let new = Feed { copy: None, effects, bytes: 0, first, bytes_max, ends_at_ms: 0 };
        let feed = feeds.open.entry(id.to_vec()).or_insert(new);
        feed.ends_at_ms = now_ms + LEASE_MS;
        Some(feed)
    }

    fn close_feeds(&mut self, is_over: impl Fn(&[u8], &Feed) -> bool) {
        let Some(observers) = &mut self.observers else { return };
        let Some(feeds) = &mut observers.feeds else { return };
        feeds.open.retain(|id, feed| {
            let is_over = is_over(id, feed);
            if let Some(mut copy) = feed.copy.take_if(|_| is_over) {
                copy.release_before(Cursor::END, &mut self.free_queue);
            }
            !is_over
        });
        observers.feeds.take_if(|feeds| feeds.open.is_empty() && feeds.outgoing.is_none());
        self.drop_idle_observers();
    }
}
