//! The undo log: rolls back the changes of an attempt, as if its commands had never run.
//!
//! A script, or a call over several shards, may turn out to need another shard's keys or to exceed
//! a limit. `machine/scripts.rs` and `machine/home.rs` begin a script attempt
//! (`scripts/attempt.rs`), and keep or undo the attempt within the same entry, on every replica. A
//! trial (P34) is always undone.
//!
//! `change.rs` calls the undo log before each change of an item. The first change of a key saves
//! the key's old state:
//!
//! | the key | the undo log keeps |
//! |---|---|
//! | is absent | its name |
//! | has a short item | a copy |
//! | has a long item that is replaced or removed | that item, which leaves the table anyway |
//! | has a string that is edited in place, or gets another expiry | the old length and expiry, and the overwritten parts |
//! | has a tree that is edited | a placeholder (`values/tree/journal.rs`), or a clone |
//!
//! So an attempt costs little beyond its commands, however long the values are.
//!
//! # Invariants
//! - The undo log can restore every key to its state at the start of the attempt. A flush or a swap
//!   of databases is covered only with `covers_flushes`.
//! - No observer (`observers.rs`), such as a watch, sees an undone attempt. Watches and blocked
//!   clients learn of the changes only when the attempt is kept. Events, changed keys and effects
//!   are recorded at once, and truncated by a rollback.

use flotilla_shard::slot_of;
use hashbrown::HashTable;

use super::free_queue::FreeQueue;
use super::item::{Flat, Item, ItemView};
use super::observers::{Observers, Touch};
use super::replaced_pieces::Replaced;
use super::rollback_check::RollbackCheck;
use super::slots::TableId;
use super::watches::{Watched, Watches};
use super::{BEFORE_ANY_EXPIRY_MS, Change, ChangedKeys, Keyspace};
use crate::values::{Large, Owned, Value};

/// The undo log copies an item up to this size, so that the table can overwrite the item in place.
const COPIED_BYTES_MAX: usize = 512;

/// The next attempt reuses an undo log that has room for at most this many keys.
const REUSED_KEYS_MAX: usize = 64;

/// The old states of changed keys.
#[derive(Debug, Default)]
pub(super) struct Undo {
    /// Each state with the table and hash of its key, in the order of the first changes.
    kept: Vec<(Watched, Kept)>,
    /// The positions in `kept`, by the hash of the key.
    positions: HashTable<usize>,
    /// The changed keys of which watches and blocked clients have yet to learn.
    touched: Vec<Touch>,
    /// Number of pending publications when the attempt began.
    publications: usize,
    /// Number of recorded changes of keys when the attempt began.
    changed_keys: usize,
    /// Bytes of the entry's effects when the attempt began.
    effects: usize,
    /// The databases that the attempt has swapped, in order.
    swaps: Vec<(u8, u8)>,
    /// The watches before the first of these swaps.
    watches: Option<Watches>,
    /// Whether a flush removes each key through the undo log, as it does from feature level 2 on.
    /// Only then can a tree have a placeholder: the live tree must seal its journal before a
    /// rollback, and a tree in a flushed table would not.
    pub(super) covers_flushes: bool,
    /// The simulator's check of the rollback.
    check: RollbackCheck,
}

/// The observers that a trial has set aside, and the simulator's check of the whole trial.
pub(crate) struct HiddenObservers {
    observers: Option<Box<Observers>>,
    check: RollbackCheck,
}

/// The old state of a key.
#[derive(Debug)]
enum Kept {
    /// The key did not exist.
    Absent(Box<[u8]>),
    /// The item is still in the table, with these differences.
    Edited(Edited),
    /// The old item.
    Item(Item),
}

/// How an item differs from its old state.
#[derive(Debug)]
struct Edited {
    key: Box<[u8]>,
    /// The length of the old value.
    value_len: usize,
    expires_at_ms: Option<u64>,
    /// The overwritten parts, oldest first: offset and old bytes.
    parts: Vec<(usize, Box<[u8]>)>,
    /// The bytes of `parts`.
    parts_bytes: usize,
}

impl Kept {
    fn key(&self) -> &[u8] {
        match self {
            Self::Absent(key) => key,
            Self::Edited(edited) => &edited.key,
            Self::Item(item) => item.key(),
        }
    }
}

impl Edited {
    fn new(item: ItemView<'_>) -> Self {
        let key = item.key().into();
        let value_len = item.value().len();
        let expires_at_ms = item.expires_at_ms();
        Self { key, value_len, expires_at_ms, parts: Vec::new(), parts_bytes: 0 }
    }

    /// Rebuilds the old value from the current one, which is at least as long.
    fn old_value(&self, present: &[u8]) -> Vec<u8> {
        let mut value = present[..self.value_len].to_vec();
        // Parts may overlap, and the oldest one has the original bytes, so it is written last.
        for (offset, part) in self.parts.iter().rev() {
            // A part may have reached beyond the old end.
            let end = (offset + part.len()).min(value.len());
            if *offset < end {
                value[*offset..end].copy_from_slice(&part[..end - offset]);
            }
        }
        value
    }

    /// Rebuilds the old item of a string from the string's current value.
    fn old_item(&self, present: &[u8]) -> Item {
        Item::new(&self.key, Flat::string(&self.old_value(present)), self.expires_at_ms)
    }
}

impl Undo {
    fn find(&mut self, at: Watched, key: &[u8]) -> Option<&mut Kept> {
        let position = self.positions.find(at.1, |&position| {
            let (known, kept) = &self.kept[position];
            *known == at && kept.key() == key
        })?;
        Some(&mut self.kept[*position].1)
    }

    /// Saves the state of a key that has none here yet.
    fn add(&mut self, at: Watched, kept: Kept) {
        self.positions.insert_unique(at.1, self.kept.len(), |&position| {
            let ((_, hash), _) = self.kept[position];
            hash
        });
        self.kept.push((at, kept));
    }

    /// Whether a key's item must be saved before it is removed or replaced. An `Edited` state is
    /// not enough, since it relies on the item in the table.
    pub(super) fn needs_item(&mut self, at: Watched, key: &[u8]) -> bool {
        matches!(self.find(at, key), None | Some(Kept::Edited(_)))
    }

    /// Records that a key was absent, before the key is inserted.
    pub(super) fn note_absent(&mut self, at: Watched, key: &[u8]) {
        if self.find(at, key).is_none() {
            self.add(at, Kept::Absent(key.into()));
        }
    }

    /// Records an item's length and expiry, before the item gets a longer value or another expiry.
    pub(super) fn note_edit(&mut self, at: Watched, item: ItemView<'_>) {
        if self.find(at, item.key()).is_none() {
            self.add(at, Kept::Edited(Edited::new(item)));
        }
    }

    /// Saves a part of a string before it is overwritten.
    fn note_overwrite(&mut self, at: Watched, item: ItemView<'_>, part: std::ops::Range<usize>) {
        self.note_edit(at, item);
        let Some(kept) = self.find(at, item.key()) else { return };
        if let Kept::Edited(edited) = kept {
            edited.parts_bytes += part.len();
            // From here on, a whole copy takes less memory than more parts.
            if edited.parts_bytes > edited.value_len {
                *kept = Kept::Item(edited.old_item(item.value()));
            } else {
                edited.parts.push((part.start, item.value()[part].into()));
            }
        }
    }

    /// Keeps an item that is removed from the table and for which [`Undo::needs_item`] holds.
    pub(super) fn preserve_item(&mut self, at: Watched, item: Item) {
        match self.find(at, item.key()) {
            None => self.add(at, Kept::Item(item)),
            Some(kept) => {
                if let Kept::Edited(edited) = kept {
                    *kept = Kept::Item(if edited.parts.is_empty() {
                        // Only the length and the expiry differ, so the item needs no copy.
                        let mut item = item;
                        item.truncate(edited.value_len);
                        item.set_expiry(edited.expires_at_ms);
                        item
                    } else {
                        edited.old_item(item.view().value())
                    });
                }
            }
        }
    }

    /// Saves a short item before it is replaced. Returns `false` if the item is too long to copy:
    /// the caller must then remove the item, and pass it to [`Undo::preserve_item`].
    pub(super) fn try_copy(&mut self, at: Watched, item: ItemView<'_>) -> bool {
        if !self.needs_item(at, item.key()) {
            return true;
        }
        let is_short = item.large.is_none() && item.body.len() <= COPIED_BYTES_MAX;
        if is_short {
            self.preserve_item(at, Item::new(item.key(), item.flat(), item.expires_at_ms()));
        }
        is_short
    }

    /// Records a key to report to the observers if the attempt succeeds.
    pub(super) fn touch(&mut self, touch: Touch) {
        if self.touched.last() != Some(&touch) {
            self.touched.push(touch);
        }
    }

    /// Forgets the old states, and keeps the buffers.
    fn clear(&mut self, free_queue: &mut FreeQueue) {
        self.positions.clear();
        self.swaps = Vec::new();
        self.watches = None;
        for (_, kept) in self.kept.drain(..) {
            if let Kept::Item(item) = kept {
                free_queue.push_former(item);
            }
        }
    }
}

impl Keyspace {
    /// Starts an attempt: the following changes can be rolled back. Flushes and swaps of databases
    /// can be rolled back only with `covers_flushes`. The caller must end the attempt within its
    /// entry, by `keep_attempt` or `undo_attempt`. Attempts don't nest: a second start would drop
    /// the first one's undo log.
    pub(crate) fn begin_attempt(&mut self, covers_flushes: bool) {
        let mut undo = self.spare_undo.take().unwrap_or_default();
        undo.check = RollbackCheck::begin(self);
        undo.covers_flushes = covers_flushes;
        let spare = &mut self.spare_observers;
        let observers = self.observers.get_or_insert_with(|| spare.take().unwrap_or_default());
        undo.publications = observers.publications.len();
        undo.changed_keys = observers.changed_keys.as_ref().map_or(0, ChangedKeys::len);
        undo.effects = observers.feeds.as_ref().map_or(0, |feeds| feeds.len());
        observers.undo = Some(undo);
    }

    /// Commits the changes of the current attempt and notifies the observers. Does nothing if no
    /// attempt is in progress.
    pub(crate) fn keep_attempt(&mut self) {
        let Some(observers) = &mut self.observers else { return };
        let Some(mut undo) = observers.undo.take() else { return };
        for touch in undo.touched.drain(..) {
            observers.tell(touch);
        }
        undo.clear(&mut self.free_queue);
        if undo.kept.capacity().max(undo.touched.capacity()) <= REUSED_KEYS_MAX {
            self.spare_undo = Some(undo);
        }
        self.drop_idle_observers();
    }

    /// Rolls back all changes of the current attempt.
    pub(crate) fn undo_attempt(&mut self) {
        // Each swap is its own inverse. The saved keys name table numbers, which no swap changes.
        let undo = self.observers.as_mut().and_then(|it| it.undo.as_mut());
        let swaps = undo.map_or_default(|undo| std::mem::take(&mut undo.swaps));
        swaps.into_iter().rev().for_each(|(one, other)| self.swap_undoably(one, other));
        // The observers stay out until the keys are restored, so that none takes the rollback for a
        // write. A running snapshot is no observer, and still saves what it needs.
        let Some(mut observers) = self.observers.take() else { return };
        let mut undo = observers.undo.take().unwrap_or_default();
        if let Some(watches) = undo.watches {
            observers.watches = watches;
        }
        observers.publications.truncate(undo.publications);
        if let Some(changed_keys) = &mut observers.changed_keys {
            changed_keys.truncate(undo.changed_keys);
        }
        if let Some(feeds) = &mut observers.feeds {
            feeds.truncate(undo.effects);
        }
        undo.kept.sort_by_key(|(at, _)| *at);
        for ((at, hash), kept) in undo.kept {
            self.restore_key(at, hash, kept);
        }
        self.observers = Some(observers);
        self.drop_idle_observers();
        undo.check.finish(self);
    }

    /// Starts a trial: an attempt that no observer notices. The commands see a copy of the watches,
    /// since an `EXEC` checks its watch. The caller must pass the result to `end_trial`.
    pub(crate) fn begin_trial(&mut self) -> HiddenObservers {
        let check = RollbackCheck::begin(self);
        let hidden = self.observers.take();
        if let Some(hidden) = &hidden {
            self.observers.get_or_insert_default().watches.clone_from(&hidden.watches);
        }
        self.begin_attempt(true);
        HiddenObservers { observers: hidden, check }
    }

    /// Rolls back a trial.
    pub(crate) fn end_trial(&mut self, hidden: HiddenObservers) {
        self.undo_attempt();
        self.observers = hidden.observers;
        hidden.check.finish(self);
    }

    /// The keys that the current attempt has changed, some of them more than once.
    pub(crate) fn touched_by_attempt(&self) -> impl Iterator<Item = Watched> {
        let undo = self.observers.as_ref().and_then(|it| it.undo.as_ref());
        undo.into_iter().flat_map(|undo| undo.touched.iter().map(|touch| touch.key))
    }

    /// Whether an attempt is in progress that also covers flushes and swaps of databases.
    pub(crate) fn undoes_flushes(&self) -> bool {
        let undo = self.observers.as_ref().and_then(|it| it.undo.as_ref());
        undo.is_some_and(|undo| undo.covers_flushes)
    }

    /// Removes all keys of a database one by one, also the expired keys. This is the flush that an
    /// attempt can undo.
    pub(crate) fn remove_each(&mut self, database: u8) {
        let mut keys: Vec<Box<[u8]>> = Vec::new();
        self.keys_of_database(database, BEFORE_ANY_EXPIRY_MS, &mut |key| keys.push(key.into()));
        for key in keys {
            self.remove(self.table(slot_of(&key), database), &key, BEFORE_ANY_EXPIRY_MS);
        }
    }

    /// Swaps two databases during an attempt. Unlike a write, a swap breaks and moves watches at
    /// once. So the first swap saves a copy of all watches, which a rollback restores.
    pub(super) fn swap_undoably(&mut self, one: u8, other: u8) {
        // Without the undo log, `swap_databases` does the swap itself, and does not call back here.
        let mut undo = self.observers.as_mut().and_then(|it| it.undo.take()).unwrap_or_default();
        undo.swaps.push((one, other));
        undo.watches.get_or_insert_with(|| self.watches().cloned().unwrap_or_default());
        // The swap moves watches to other tables. So the attempt's earlier changes must reach the
        // watches first, while both still name the same tables.
        let observers = self.observers.get_or_insert_default();
        undo.touched.drain(..).for_each(|touch| observers.tell(touch));
        self.swap_databases(one, other);
        self.observers.get_or_insert_default().undo = Some(undo);
    }

    /// Gives a key its old state.
    fn restore_key(&mut self, at: TableId, hash: u64, kept: Kept) {
        let item = match kept {
            Kept::Absent(key) => {
                self.remove(at, &key, BEFORE_ANY_EXPIRY_MS);
                return;
            }
            Kept::Item(mut item) => {
                if item.large().is_some() {
                    // A placeholder can be rewound only after the live tree has sealed its
                    // journals, which the removal makes that tree do. The rewound tree shares with
                    // a snapshot whatever the live tree does.
                    self.change(at, |mut change| {
                        change.remove_for_successor(hash, item.key(), Replaced::Bytes(0));
                    });
                    item.large_mut().into_iter().flatten().for_each(Large::rewind);
                }
                item
            }
            Kept::Edited(edited) => {
                let present = self.slots.get(at).and_then(|table| table.find(hash, &edited.key));
                let present = present.expect("an edited item is still in the table");
                if !matches!(present.content(), Value::String(_)) {
                    // An edit of a collection's entries is saved as `Kept::Item`. So only the
                    // expiry of this collection has changed.
                    return self.change(at, |change| {
                        change.set_expiry(hash, &edited.key, edited.expires_at_ms);
                    });
                }
                edited.old_item(present.value())
            }
        };
        let view = item.view();
        let value = Owned::of(view.content());
        self.set_value(at, view.key(), value.as_value(), view.expires_at_ms());
        self.free_queue.push_item(item);
    }
}

impl Change<'_> {
    /// The undo log, if an attempt is in progress.
    #[inline]
    pub(super) fn undo(&mut self) -> Option<&mut Undo> {
        self.observers.as_mut()?.undo.as_deref_mut()
    }

    /// Saves a part of a string before it is overwritten in place.
    pub(super) fn note_overwrite(&mut self, hash: u64, key: &[u8], part: std::ops::Range<usize>) {
        let at = (self.at, hash);
        let Some(item) = self.table.find(hash, key) else { return };
        // The check keeps the slice of the old bytes within the value.
        if part.end <= item.value().len()
            && let Some(undo) = self.observers.as_mut().and_then(|it| it.undo.as_mut())
        {
            undo.note_overwrite(at, item, part);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Keyspace;
    use crate::values::{ListEdit, SetEdit};
    use crate::{ArgsBuf, Scope, SlotSet};
    use flotilla_shard::{FEATURE_LEVEL, SLOTS, Slot, slot_of};

    /// Keys of all forms: short, long and appended strings, packed collections and trees.
    fn keyspace() -> Keyspace {
        let mut keyspace = Keyspace::new(3);
        for (key, len) in [("short", 5), ("long", 3_000), ("longer", 300_000)] {
            let expiry = (len == 3_000).then_some(77);
            keyspace.set(slot_of(key.as_bytes()), key.as_bytes(), &vec![b'a'; len], expiry);
        }
        for (key, len) in [("list", 3), ("tree", 5_000)] {
            let at = slot_of(key.as_bytes()).into();
            let pushed = keyspace.edit(at, key.as_bytes(), 1, |list: &mut ListEdit| {
                (0..len).for_each(|number| list.push(format!("element {number}").as_bytes()));
            });
            pushed.expect("the key is new");
        }
        keyspace
    }

    /// Applies a change, chosen by `word`, to one of a few keys.
    fn change(keyspace: &mut Keyspace, word: u64) {
        const KEYS: [&[u8]; 7] = [b"short", b"long", b"longer", b"list", b"tree", b"new", b"other"];
        let key = KEYS[(word % 7) as usize];
        let (at, amount) = (slot_of(key), (word >> 16) as usize % 4_000);
        match (word >> 8) % 9 {
            0 => keyspace.set(at, key, &vec![b'b'; amount], None),
            1 => _ = keyspace.append(at, key, &vec![b'c'; amount], 1),
            2 => _ = keyspace.remove(at, key, 1),
            3 => _ = keyspace.set_expiry(at, key, Some(amount as u64 + 2), 1),
            4 | 5 => {
                let len = keyspace.get(at, key, 1).map_or(0, |found| found.value.len());
                if len > 0 {
                    let offset = amount % len;
                    let part = vec![b'd'; (amount / 7).min(len - offset)];
                    keyspace.overwrite(at.into(), key, offset, &part);
                }
            }
            6 => _ = keyspace.edit(at.into(), key, 1, |set: &mut SetEdit| set.put([b"member"])),
            _ => {
                _ = keyspace.edit(at.into(), key, 1, |list: &mut ListEdit| {
                    list.push(b"more");
                });
            }
        }
    }

    #[test]
    fn an_attempt_that_is_undone_leaves_nothing() {
        let mut random = 7_u64;
        for round in 0..72 {
            let mut keyspace = keyspace();
            if round % 3 == 0 {
                keyspace.begin_view();
            }
            let before = (keyspace.digest(), keyspace.len(), keyspace.bytes(), keyspace.expiring());
            keyspace.begin_attempt(true);
            for _ in 0..round % 12 {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                change(&mut keyspace, random >> 20);
            }
            keyspace.undo_attempt();
            let after = (keyspace.digest(), keyspace.len(), keyspace.bytes(), keyspace.expiring());
            assert_eq!(after, before, "round {round}");
            assert_eq!(keyspace.next_expiry_ms(), Some(77));
            assert!(keyspace.observers.is_none());
            let mut keys = 0;
            while round % 3 == 0
                && !keyspace.serialize_view(&mut |old, _| {
                    keys += 1;
                    Some(super::super::Written {
                        entries: old.large.map_or(0, |large| 1 + large.len()),
                        bytes: if old.large.is_some() { 0 } else { old.body.len() },
                    })
                })
            {}
            assert!(round % 3 != 0 || keys == 5, "round {round}: a snapshot has {keys} keys");
        }
    }

    /// Runs a command, and returns its reply.
    fn run(keyspace: &mut Keyspace, line: &str) -> Vec<u8> {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let owned = SlotSet::from_ranges(&[(Slot(0), Slot(SLOTS - 1))]);
        let scope = Scope { slot: Some(slot_of(b"k")), now_ms: 1, ttl_clock_ms: 1, owned: &owned };
        let mut reply = Vec::new();
        let mut state = crate::ShardState::new(0);
        state.set_level(FEATURE_LEVEL);
        std::mem::swap(keyspace, &mut state.keyspace);
        state.write(&scope, ArgsBuf::from_slices(&words).as_args(), &mut reply);
        *keyspace = state.keyspace;
        assert!(!reply.starts_with(b"-"), "{line}: {}", reply.escape_ascii());
        reply
    }

    /// The digest comes from totals, so this test reads the entries of each kind of tree.
    #[test]
    #[ignore = "slow"]
    fn an_undone_attempt_leaves_the_entries_of_every_tree() {
        // The commands that fill the tree, the one that reads an entry, and further changes.
        let kinds: [&[&str]; 7] = [
            &["RPUSH k #", "LINDEX k #", "LPOP k", "LSET k 9 x#", "LTRIM k 5 -5", "LREM k 0 #"],
            &["SADD k #", "SISMEMBER k #", "SREM k #", "SADD k x#", "SPOP k", "SPOP k 200"],
            &[
                "ZADD k # #",
                "ZRANK k # WITHSCORE",
                "ZINCRBY k 70 #",
                "ZPOPMIN k",
                "ZREMRANGEBYRANK k 9 #",
            ],
            &["HSET k # #", "HGET k #", "HDEL k #", "HSET k # x", "HEXPIRE k 5 FIELDS 1 #"],
            &[
                "HSET k # #;HEXPIRE k 9# FIELDS 1 #",
                "HTTL k FIELDS 1 #",
                "HDEL k #",
                "HSET k # x",
                "HEXPIRE k 5 FIELDS 1 #",
            ],
            &[
                "XADD k #-1 f #",
                "XRANGE k # #",
                "XADD k 999-* f v",
                "XDEL k #-1",
                "XTRIM k MINID #",
            ],
            &[
                "XADD k #-1 f #;XGROUP CREATE k g 0;XREADGROUP GROUP g c COUNT 1 STREAMS k >",
                "XPENDING k g # # 1",
                "XADD k IDMP p # ACKED MINID # * f v",
                "XNACK k g FATAL IDS 1 #-1",
                "XREADGROUP GROUP g d COUNT 9 CLAIM 0 STREAMS k >",
                "XACKDEL k g IDS 1 #-1",
                "XTRIM k MINID # DELREF",
            ],
        ];
        let ends = ["TYPE k", "DEL k", "SET k x", "RENAME k {k}2", "EXPIRE k 9", "COPY k {k}2"];
        for commands in kinds {
            let mut keyspace = Keyspace::new(3);
            let for_each = |keyspace: &mut Keyspace, command: &str| -> Vec<Vec<u8>> {
                (1..900).map(|at| run(keyspace, &command.replace('#', &at.to_string()))).collect()
            };
            for command in commands[0].split(';') {
                if command.starts_with("XGROUP") {
                    run(&mut keyspace, command);
                } else {
                    for_each(&mut keyspace, command);
                }
            }
            let state =
                |it: &mut Keyspace| (for_each(it, commands[1]), run(it, "DUMP k"), it.len());
            let before = state(&mut keyspace);
            for round in 0..18 {
                keyspace.begin_attempt(true);
                for step in 0..=round % 5 {
                    let command = commands[2 + (round + step) % (commands.len() - 2)];
                    let number = 1 + (round * 131 + step * 17) % 890;
                    run(&mut keyspace, &command.replace('#', &number.to_string()));
                }
                run(&mut keyspace, ends[round % ends.len()]);
                keyspace.undo_attempt();
                assert!(state(&mut keyspace) == before, "{commands:?}, round {round}");
            }
        }
    }

    #[test]
    fn an_attempt_that_succeeds_does_what_its_commands_do() {
        let (mut one, mut other) = (keyspace(), keyspace());
        let mut random = 9_u64;
        for _ in 0..300 {
            one.begin_attempt(true);
            for _ in 0..5 {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                change(&mut one, random >> 20);
                change(&mut other, random >> 20);
            }
            one.keep_attempt();
            assert_eq!((one.digest(), one.bytes()), (other.digest(), other.bytes()));
        }
    }
}
