//! The copy of a feed: the keys as they were when the feed began, by copy on write (P30).
//!
//! A feed (`feeds.rs`) serves a full sync or `SAVE`. `change.rs` saves a key's old state here
//! before the key first changes. Reads then merge the saved states with the unchanged keys, and
//! serialize them as a part of an RDB file. A logged acknowledgement frees the states that the
//! reader has passed.
//!
//! The snapshot view can't serve here: log compaction needs that view, and its walk changes state.
//! This copy is read by a cursor, in the order of table, hash and key, so a read can be repeated on
//! any replica.
//!
//! A cursor's `part` is the number of a table, and with `hash` names the start of a run of keys
//! (`frozen/run.rs`). Its `offset` counts bytes within the run. Each read returns a page of one
//! run. All reads of a run must ask for the same size and the same `Server`, the version of Redis
//! or Valkey whose format the file has: both decide the run's bytes.
//!
//! # Invariants
//! - From the cursor `released` on, a key is either unchanged since the feed began, or `saved` has
//!   its state of that time.
//! - A run depends on no table's layout, so another replica can continue within the run.

mod run;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use flotilla_shard::{SLOTS, slot_of};

use self::run::{Reading, Run};
use crate::feed::Cursor;
use crate::keyspace::free_queue::FreeQueue;
use crate::keyspace::item::{Item, ItemView};
use crate::keyspace::replaced_pieces::{Replaced, ReplacedPieces};
use crate::keyspace::slot_table::SlotTable;
use crate::keyspace::{DATABASES, Entry, Keyspace, TableId, Watched};
use crate::scope::SlotSet;
use crate::values::serialize::{Serializer, Server};
use crate::values::{Hash, Owned, Value};

/// The bytes of a saved key besides its name and value.
const SAVED_BYTES: u64 = 128;
/// A flush of more keys than these ends the unfinished copies, since saving them takes too long.
const FLUSHED_KEYS_MAX: u64 = 50_000;

/// A key in the order of the copy: the number of its table, its hash, and its name.
type SortKey = (u64, u64, Vec<u8>);
/// A value and its expiry, or `None` for a key that did not exist.
type Saved = Option<(Owned, Option<u64>)>;

/// The differences between the copy and the present keys.
#[derive(Debug)]
pub(super) struct FrozenKeys {
    /// The old state of each key that has changed, from `released` on.
    saved: BTreeMap<SortKey, Saved>,
    /// The memory of `saved`, without the trees.
    bytes: u64,
    /// The parts that only the large values in `saved` still have, by table and hash.
    replaced: ReplacedPieces<(u64, u64)>,
    /// Nobody reads the keys before this cursor again.
    released: Cursor,
    /// The database of each table number at the start. A later `SWAPDB` does not affect the copy.
    databases: [u8; DATABASES as usize],
    /// The shard's clock at the start. The copy omits the keys that had expired by then.
    now_ms: u64,
    /// The milliseconds by which that clock was ahead of the time of day, which an RDB file needs.
    ahead_ms: u64,
    /// The shard's keys at the start.
    owned: SlotSet,
    /// A cache of the last run, which reads fill through a shared reference. The run with a large
    /// value serves many pages.
    last_run: Mutex<Option<Run>>,
}

/// The reason why a read of a copy has no page.
#[derive(Debug)]
pub(crate) enum CopyError {
    /// This replica lacks the copy.
    Lost,
    /// The page takes more work than the read may do on the event loop.
    Heavy,
}

impl FrozenKeys {
    pub(super) fn new(keyspace: &Keyspace, owned: &SlotSet, now_ms: u64) -> Self {
        Self {
            saved: BTreeMap::new(),
            bytes: 0,
            replaced: ReplacedPieces::new(),
            released: Cursor::default(),
            databases: std::array::from_fn(|tables| keyspace.database_of(tables as u8)),
            now_ms,
            ahead_ms: keyspace.ahead_ms,
            owned: owned.clone(),
            last_run: Mutex::new(None),
        }
    }

    /// Saves the state of a key, unless an earlier state is saved or the reader has acknowledged
    /// the key. `item` is `None` for an absent key.
    pub(super) fn save(&mut self, (at, hash): Watched, key: &[u8], item: Option<ItemView<'_>>) {
        let part = at.number().into();
        if (Cursor { part, hash, offset: 0 }) >= self.released {
            self.saved.entry((part, hash, key.to_vec())).or_insert_with(|| {
                let saved = item.map(|item| (Owned::of(item.content()), item.expires_at_ms()));
                self.bytes += bytes_of(key, &saved);
                saved
            });
        }
    }

    /// Records that a saved large value no longer shares a part with the live one.
    pub(super) fn note_replaced(&mut self, (at, hash): Watched, key: &[u8], replaced: Replaced) {
        let part = at.number().into();
        if let Some(Some((Owned::Large(old), _))) = self.saved.get(&(part, hash, key.to_vec())) {
            self.replaced.add((part, hash), old, replaced);
        }
    }

    /// Frees the saved keys before a cursor. Trees go to the free queue, which frees them in steps.
    pub(super) fn release_before(&mut self, cursor: Cursor, free_queue: &mut FreeQueue) {
        self.released = self.released.max(cursor);
        let kept = self.saved.split_off(&(cursor.part, cursor.hash, Vec::new()));
        for ((part, hash, key), saved) in std::mem::replace(&mut self.saved, kept) {
            self.bytes -= bytes_of(&key, &saved);
            if let Some((Owned::Large(large), _)) = saved {
                self.replaced.release(&(part, hash));
                free_queue.push_item(Item::tree(b"", large, None));
            }
        }
    }

    /// The memory of the saved keys.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes + self.replaced.bytes() as u64
    }

    /// The value of a key that [`FrozenKeys::next_keys`] has listed, and that is not released.
    fn value_of<'a>(
        &'a self,
        keyspace: &'a Keyspace,
        (at, hash): Watched,
        key: &[u8],
    ) -> Value<'a> {
        let value = match self.saved.get(&(at.number().into(), hash, key.to_vec())) {
            Some(saved) => saved.as_ref().map(|(value, _)| value.as_value()),
            None => keyspace.slots.get(at).and_then(|it| it.find(hash, key)).map(|it| it.content()),
        };
        value.expect("a key of the copy is saved or unchanged")
    }

    /// Advances a cursor to the next table that has present or saved keys, and returns that table.
    /// Without one, moves the cursor to the end, and returns `None`.
    fn next_table(&self, keyspace: &Keyspace, cursor: &mut Cursor) -> Option<TableId> {
        let table_at = |part: u64| TableId::of_number(part.try_into().ok()?);
        let saved = self.saved.range((cursor.part, 0, Vec::new())..).next();
        let saved = saved.and_then(|((part, ..), _)| table_at(*part));
        let end = saved.map_or(SLOTS, |at| at.slot().0 + 1);
        let live = table_at(cursor.part).and_then(|from| keyspace.slots.next_used_below(from, end));
        let at = live.into_iter().chain(saved).min();
        let start_of = |at: TableId| Cursor { part: at.number().into(), ..Cursor::default() };
        *cursor = at.map_or(Cursor::END, start_of).max(*cursor);
        at
    }

    /// The copy's keys from a cursor to the end of its sub-table, in order, each with its hash and
    /// its value. Advances the cursor past that sub-table.
    fn next_keys<'a>(
        &'a self,
        keyspace: &'a Keyspace,
        at: TableId,
        cursor: &mut Cursor,
    ) -> Vec<(u64, &'a [u8], Entry<'a>)> {
        let Cursor { part, hash: from, .. } = *cursor;
        let (live, end) = keyspace.slots.get(at).map(|table| table.sub_table(from)).unzip();
        // The sub-table's last hash is `u64::MAX` at the end of a table.
        let next =
            end.and_then(|end| end.checked_add(1)).map_or((part + 1, 0), |hash| (part, hash));
        (cursor.part, cursor.hash) = next;
        let saved = self.saved.range((part, from, Vec::new())..(next.0, next.1, Vec::new()));
        let saved = saved.map(|((_, hash, key), saved)| {
            let entry = |(value, expires_at_ms): &'a (Owned, _)| Entry {
                value: value.as_value(),
                expires_at_ms: *expires_at_ms,
            };
            (*hash, &key[..], saved.as_ref().map(entry))
        });
        let live = live.into_iter().flatten().map(|item| {
            let entry = Entry { value: item.content(), expires_at_ms: item.expires_at_ms() };
            (keyspace.hasher.hash(item.key()), item.key(), Some(entry))
        });
        let mut keys: Vec<_> = saved.chain(live).filter(|(hash, ..)| *hash >= from).collect();
        // The sort is stable, so the saved state of a key comes first, and stays.
        keys.sort_by_key(|&(hash, key, _)| (hash, key));
        keys.dedup_by_key(|&mut (_, key, _)| key);
        // An entry below feature level 4 may have stored a key in a wrong slot or shard
        // (`snapshot/misplaced.rs`). That name could then come twice, and Redis rejects such a
        // file.
        keys.retain(|(_, key, _)| slot_of(key) == at.slot() && self.owned.has_key(at.slot(), key));
        // A hash whose fields have all expired does not exist either.
        let exists = |entry: &Entry<'_>| {
            entry.expires_at_ms.is_none_or(|at_ms| at_ms > self.now_ms)
                && Hash::of(&keyspace.hasher, entry.value, self.now_ms)
                    .is_none_or(|hash| hash.len() > 0)
        };
        keys.into_iter()
            .filter_map(|(hash, key, entry)| Some((hash, key, entry.filter(exists)?)))
            .collect()
    }
}

/// The memory of a saved key. A tree does not count, since it may share its nodes with the live
/// one.
fn bytes_of(key: &[u8], saved: &Saved) -> u64 {
    let value = match saved {
        Some((Owned::String(bytes) | Owned::Packed(_, bytes), _)) => bytes.len(),
        _ => 0,
    };
    SAVED_BYTES + (key.len() + value) as u64
}

impl Keyspace {
    /// An encoded page of a feed's copy, with up to `size` bytes, in the RDB format of `server`.
    pub(crate) fn copy_page(
        &self,
        id: &[u8],
        from: Cursor,
        size: usize,
        server: Server,
        elements_max: usize,
    ) -> Result<Vec<u8>, CopyError> {
        let copy = self.feeds().and_then(|feeds| feeds.open.get(id)?.copy.as_ref());
        let copy = copy.ok_or(CopyError::Lost)?;
        // The saved states before `released` are freed, so the page would show later writes.
        if from < copy.released {
            return Err(CopyError::Lost);
        }
        let wall_ms = |at_ms: u64| at_ms.saturating_sub(copy.ahead_ms);
        let mut serializer = Serializer::unlimited(server, &self.hasher, copy.now_ms, &wall_ms);
        serializer.has_latest_streams = server == Server::Redis88;
        serializer.guards_lengths = matches!(server, Server::Redis8 | Server::Redis88);
        let mut reading =
            Reading { copy, keyspace: self, serializer, page_bytes: size, elements_max };

        let mut last_run = copy.last_run.lock().unwrap_or_else(PoisonError::into_inner);
        let run = match last_run.take().filter(|run| run.reaches(from)) {
            Some(run) => run,
            None => Run::begin(&mut reading, Cursor { offset: 0, ..from })?,
        };
        Ok(last_run.insert(run).page(&reading, from)?.to_bytes())
    }

    /// Saves the keys with this table number before a flush. With more than `FLUSHED_KEYS_MAX`
    /// keys, ends each feed that still has a copy instead. The reader's next page then fails with
    /// `Lost`.
    pub(in crate::keyspace) fn save_for_copies(&mut self, tables: u8) {
        if self.database_len(self.database_of(tables)).0 > FLUSHED_KEYS_MAX {
            return self.close_feeds(|_, feed| feed.copy.is_some());
        }
        self.with_feeds(|keyspace, feeds| {
            let first = keyspace.slots.next_used(TableId::new(0, 0));
            let used = std::iter::successors(first, |at| keyspace.slots.next_used(at.next()));
            for at in used.filter(|at| at.database() == tables) {
                for part in keyspace.slots.get(at).into_iter().flat_map(SlotTable::parts) {
                    for item in part.iter() {
                        let hash = keyspace.hasher.hash(item.key());
                        feeds.before_change((at, hash), item.key(), Some(item));
                        if item.large.is_some() {
                            feeds.note_replaced((at, hash), item.key(), &Replaced::All);
                        }
                    }
                }
            }
        });
    }
}
