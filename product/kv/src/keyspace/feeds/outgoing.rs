//! The sender's side of a move of keys to another shard (P14): a cursor, and the changes behind it.
//!
//! Clients keep writing during a move. The coordinator reads numbered pages from the sender's
//! leader (`machine/moves/reads.rs`), and logs them in the receiver, which builds a hidden copy
//! (`machine/moves/incoming.rs`). `moves.rs` has the format. The cursor walks over the moving keys
//! once, and a key that changes behind the cursor must reach the receiver again:
//!
//! - A small value is sent again whole.
//! - A large value is *followed*: it is sent once, from a copy-on-write clone, and the receiver
//!   *replays* the commands that change it. `execute/effects.rs` adds each replay to the running
//!   entry's items, so that a rollback takes the replay back. The end of the unit queues the
//!   replay.
//!
//! None of this is replicated state: only the replica whose pages are read has anything behind its
//! cursor. After a change of leader, the move begins again.
//!
//! A page consists of feed items, in the format of [`crate::feed`].
//!
//! # Invariants
//! - After a page that says `CaughtUp`, the receiver's copy equals the sender's keys as of that
//!   read. The receiver still checks the count and the digest before it commits.
//! - A replay comes after the whole value to which it applies, and before any value that is read
//!   later.
//! - Once `is_lost` is set, no page is returned.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, PoisonError};

use super::Feeds;
use crate::args::Args;
use crate::feed::{Tag, push_args, push_item, take_item};
use crate::keyspace::{DATABASES, Keyspace, MovingKeys, OldItem, TableId, Watched, Written};
use crate::level::Gate;
use crate::moves::{Progress, to_word};
use crate::rare::Limit;
use crate::scope::SlotSet;
use crate::values::Large;

/// A string above this length is followed, like every tree.
const FOLLOWED_BYTES: usize = 16 << 10;
/// A longer command is not replayed. The sender sends the key's whole value again instead.
const REPLAY_BYTES_MAX: usize = 1 << 20;
/// The move fails with more unsent changes than these, bytes.
const UNSENT_BYTES_MAX: usize = 64 << 20;
/// The memory of a changed key besides its name, bytes.
const CHANGED_KEY_BYTES: usize = 64;
/// The most keys and tables that are examined for one page.
const EXAMINED_MAX: usize = 20_000;

/// Appends as much of a key as fits into a buffer of this length, and returns the progress.
type Encode = fn(&mut Vec<u8>, usize, &OldItem<'_>, Option<Written>) -> Option<Written>;

/// The state of the sender.
#[derive(Debug)]
pub(super) struct Outgoing {
    keys: MovingKeys,
    /// Whether large values are followed. Otherwise each change sends the whole value again.
    replays: bool,
    /// The feature level at the start of the move.
    level: u8,
    /// The database of each table number.
    databases: [u8; DATABASES as usize],
    /// The first table and hash that were not listed. The walk *lists* the moving keys of one
    /// sub-table, a hash table of up to 1,000 keys, and then sends them one by one.
    cursor: Watched,
    /// The listed keys that have yet to be sent.
    listed: Vec<(TableId, Vec<u8>)>,
    /// The keys behind the cursor that must be sent again.
    changed: BTreeSet<(TableId, Vec<u8>)>,
    /// The keys whose changes the receiver replays.
    followed: BTreeMap<TableId, BTreeSet<Vec<u8>>>,
    /// The value that is partly sent.
    current: Option<Sending>,
    /// The encoded replays and flushes that come after that value, in the order of the log.
    queued: VecDeque<Vec<u8>>,
    /// The bytes of `changed` and `queued`.
    pub(super) unsent_bytes: usize,
    /// Whether a flush, a swap or an overflow has made the pages so far useless.
    is_lost: bool,
    /// The number of pages so far.
    pages: u64,
    /// The last page, which a repeated read gets again.
    last_page: Vec<u8>,
}

/// A copy of one key, which may span several pages.
#[derive(Debug)]
struct Sending {
    /// The item without its body and its tree.
    head: OldItem<'static>,
    /// Key and value; only the key for a tree.
    body: Vec<u8>,
    large: Option<Large>,
    /// The progress so far; `None` before the first byte.
    written: Option<Written>,
}

impl Outgoing {
    /// Notes that a key is about to change. A key from the cursor on will be sent anyway. For a
    /// followed key, the code that changes the key must call [`Feeds::replay`] or
    /// [`Feeds::resend`]; otherwise the copy differs, and the move fails at the receiver's check.
    pub(super) fn on_change(&mut self, place: Watched, key: &[u8]) {
        if place < self.cursor
            && self.keys.contains(place.0.slot(), key)
            && !self.follows(place.0, key)
        {
            self.mark_changed(place.0, key);
        }
    }

    /// Queues the replays of a unit that has ended, and returns its other items.
    pub(super) fn take_replays(&mut self, mut unit: &[u8]) -> Vec<u8> {
        let mut others = Vec::new();
        while let Some((tag, words)) = take_item(&mut unit) {
            if matches!(tag, Tag::Databases | Tag::ShardFlush) {
                self.on_flush_or_swap(words);
            }
            if tag == Tag::Replay {
                self.queue(tag, words);
            } else {
                push_args(tag, words, &mut others);
            }
        }
        others
    }

    /// Queues a `FLUSHDB` for the receiver to repeat. Any other such command, or a `FLUSHDB` below
    /// feature level 3, makes the move begin again.
    fn on_flush_or_swap(&mut self, command: Args<'_>) {
        self.is_lost |= !Gate::FlushesInMoves.is_open(self.level)
            || !command.name().is_some_and(|it| it.eq_ignore_ascii_case(b"flushdb"));
        let databases = self.databases;
        let is_flushed =
            |at: &TableId, _: &mut _| databases[usize::from(at.database())] == command.database();
        // The receiver's flush removes the followed values too, so no later replay can apply to
        // them.
        for (at, keys) in self.followed.extract_if(.., is_flushed).collect::<Vec<_>>() {
            for key in &keys {
                self.mark_changed(at, key);
            }
        }
        self.queue(Tag::Databases, command);
    }

    fn queue(&mut self, tag: Tag, words: Args<'_>) {
        if !self.is_lost {
            let mut item = Vec::new();
            push_args(tag, words, &mut item);
            self.add_unsent(item.len());
            self.queued.push_back(item);
        }
    }

    fn mark_changed(&mut self, at: TableId, key: &[u8]) {
        if !self.is_lost && self.changed.insert((at, key.to_vec())) {
            self.add_unsent(key.len() + CHANGED_KEY_BYTES);
        }
    }

    fn add_unsent(&mut self, bytes: usize) {
        self.unsent_bytes += bytes;
        self.is_lost |= self.unsent_bytes > UNSENT_BYTES_MAX;
    }

    fn follows(&self, at: TableId, key: &[u8]) -> bool {
        self.followed.get(&at).is_some_and(|keys| keys.contains(key))
    }

    /// Builds the next page, of about `size` bytes. Its first byte is the [`Progress`].
    fn next_page(&mut self, keyspace: &Keyspace, size: usize, encode: Encode) -> Vec<u8> {
        let mut page = vec![Progress::Behind as u8];
        let mut file = Vec::new();
        let mut examined = 0;
        // The order of the branches keeps the invariants: a begun value is finished first, and the
        // queue is empty before another key is read. `file` gathers neighbouring values into one
        // item.
        while page.len() + file.len() < size && examined < EXAMINED_MAX {
            if let Some(Sending { head, body, large, written }) = &mut self.current {
                let item = OldItem { body, large: large.as_ref(), ..*head };
                *written = encode(&mut file, size - page.len(), &item, *written);
                if !item.is_whole(*written) {
                    if large.is_none() && body.len() > size {
                        // The page ends within a flat string that is longer than a page.
                        page[0] = Progress::InString as u8;
                    }
                    if let (Some(Large::String(string)), Some(written)) = (large, written) {
                        // Writes to the sent pieces need no copy any more.
                        drop(string.take_before(written.tree_entries()));
                    }
                    break;
                }
                self.current = None;
            } else if let Some(item) = self.queued.pop_front() {
                self.unsent_bytes -= item.len();
                end_file(&mut file, &mut page);
                page.extend(item);
            } else if let Some((at, key)) = self.listed.pop() {
                self.begin_key(keyspace, at, &key);
            } else if self.cursor.0 < TableId::END {
                examined += 1 + self.list(keyspace);
            } else if let Some((at, key)) = self.changed.pop_first() {
                self.unsent_bytes -= key.len() + CHANGED_KEY_BYTES;
                // The key is gone, but the receiver may have it from an earlier page.
                if !self.begin_key(keyspace, at, &key) {
                    end_file(&mut file, &mut page);
                    push_item(Tag::Command, self.database_of(at), &[b"DEL", &key], &mut page);
                }
            } else {
                page[0] = Progress::CaughtUp as u8;
                break;
            }
        }
        end_file(&mut file, &mut page);
        page
    }

    /// Lists the moving keys of the next sub-table, and moves the cursor past that sub-table.
    /// Returns the number of keys examined.
    fn list(&mut self, keyspace: &Keyspace) -> usize {
        let Some((at, table)) = keyspace.tables_from(&self.keys, self.cursor.0).next() else {
            self.cursor = (TableId::END, 0);
            return 0;
        };
        let (items, last) = table.sub_table(self.cursor.max((at, 0)).1);
        let mut examined = 0;
        let keys = items.map(|item| item.key()).inspect(|_| examined += 1);
        let moving = keys.filter(|key| self.keys.contains(at.slot(), key));
        self.listed.extend(moving.map(|key| (at, key.to_vec())));
        self.cursor = last.checked_add(1).map_or((at.next(), 0), |hash| (at, hash));
        examined
    }

    /// Begins to send a key as it is now, unless it is followed. Returns whether the key exists.
    fn begin_key(&mut self, keyspace: &Keyspace, at: TableId, key: &[u8]) -> bool {
        let item = keyspace.slots.get(at).and_then(|it| it.find(keyspace.hasher.hash(key), key));
        let Some(item) = item else { return false };
        // The receiver has this value already, and the replays keep its copy current.
        if self.follows(at, key) {
            return true;
        }
        if self.replays
            && (item.large.is_some()
                || item.body.len() > Limit::FollowedBytes.of(FOLLOWED_BYTES, 0))
        {
            self.followed.entry(at).or_default().insert(key.to_vec());
        }
        let head = OldItem {
            slot: at.slot(),
            database: self.database_of(at),
            expires_at_ms: item.expires_at_ms,
            key_len: item.key_len,
            is_packed: item.is_packed,
            body: &[],
            large: None,
        };
        let body = item.body.to_vec();
        let large = item.large.cloned();
        self.current = Some(Sending { head, body, large, written: None });
        true
    }

    fn database_of(&self, at: TableId) -> u8 {
        self.databases[usize::from(at.database())]
    }
}

/// Moves the gathered values into the page as one item, so that the next item comes after them.
fn end_file(file: &mut Vec<u8>, page: &mut Vec<u8>) {
    if !file.is_empty() {
        push_item(Tag::File, 0, &[&std::mem::take(file)], page);
    }
}

impl Feeds {
    /// Whether the receiver of a move replays the changes of this key.
    pub(crate) fn follows(&mut self, at: TableId, key: &[u8]) -> bool {
        self.outgoing_mut().is_some_and(|outgoing| outgoing.follows(at, key))
    }

    /// Records an encoded command on one key for the receiver, if the key is followed. An empty
    /// command stands for a purge of expired fields.
    ///
    /// `context` lets the receiver get the same result: the shard's clock, that clock's offset, and
    /// the two numbers of the random seed.
    pub(crate) fn replay(
        &mut self,
        (at, key): (TableId, &[u8]),
        context: [u64; 4],
        command: &[u8],
    ) {
        if command.len() > REPLAY_BYTES_MAX {
            self.resend(at, key);
        } else if let Some(outgoing) = self.outgoing_mut().filter(|it| it.follows(at, key)) {
            let database = outgoing.database_of(at);
            let level = outgoing.level;
            let words = [key, &to_word(context), command, &[level]];
            // From feature level 3 on, a fourth word names the level at which the receiver runs the
            // command.
            let has_level = Gate::LargeValues.is_open(level);
            self.push(Tag::Replay, database, &words[..3 + usize::from(has_level)]);
        }
    }

    /// Turns the effects that `record` adds for a followed key into replays.
    pub(crate) fn replay_effects(
        &mut self,
        key: (TableId, &[u8]),
        context: [u64; 4],
        record: impl FnOnce(&mut Self),
    ) {
        let start = self.items.len();
        record(self);
        let mut effects = &self.items.split_off(start)[..];
        while let Some((_, command)) = take_item(&mut effects) {
            self.replay(key, context, command.bytes());
        }
    }

    /// Stops following a key, and has the whole key sent again, after a change that the receiver
    /// can't replay. Does nothing for a key that is not followed.
    pub(crate) fn resend(&mut self, at: TableId, key: &[u8]) {
        if let Some(outgoing) = self.outgoing_mut()
            && outgoing.followed.get_mut(&at).is_some_and(|keys| keys.remove(key))
        {
            outgoing.mark_changed(at, key);
        }
    }

    pub(super) fn outgoing_mut(&mut self) -> Option<&mut Outgoing> {
        Some(self.outgoing.as_mut()?.get_mut().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Keyspace {
    /// Begins to send some of the shard's keys. Large values are followed only with `replays`.
    pub(crate) fn begin_sending(
        &mut self,
        keys: MovingKeys,
        owned: &SlotSet,
        replays: bool,
        level: u8,
    ) {
        let outgoing = Outgoing {
            keys,
            replays,
            level,
            databases: std::array::from_fn(|tables| self.database_of(tables as u8)),
            cursor: (TableId::new(0, 0), 0),
            listed: Vec::new(),
            changed: BTreeSet::new(),
            followed: BTreeMap::new(),
            current: None,
            queued: VecDeque::new(),
            unsent_bytes: 0,
            is_lost: false,
            pages: 0,
            last_page: Vec::new(),
        };
        self.feeds_of(owned).outgoing = Some(Mutex::new(outgoing));
    }

    /// Stops sending. The feeds go on with the keys that the shard owns now.
    pub(crate) fn end_sending(&mut self, owned: &SlotSet) {
        // The running unit may have replays, which only a move takes out of the readers' effects.
        self.end_unit();
        self.feeds_of(owned).outgoing = None;
        // This closes no feed, but ends the recording if nothing else needs it.
        self.close_feeds(|_, _| false);
    }

    /// The page with this number, which must be the next page or the last one again. `None` for any
    /// other number, as at a new leader, and if the pages so far have become useless.
    pub(crate) fn outgoing_page(
        &self,
        number: u64,
        size: usize,
        encode: Encode,
    ) -> Option<Vec<u8>> {
        let mut outgoing = self.feeds()?.outgoing.as_ref()?.lock().ok().filter(|it| !it.is_lost)?;
        if number == outgoing.pages {
            outgoing.last_page = outgoing.next_page(self, size, encode);
            outgoing.pages += 1;
        }
        let is_last_page = number + 1 == outgoing.pages;
        is_last_page.then(|| outgoing.last_page.clone())
    }
}
