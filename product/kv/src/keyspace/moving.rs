//! The keys of a move between shards (P14): their size, their sums, their removal, and their
//! adoption.
//!
//! Because of pins, a move may take only some keys of a slot. `machine/moves.rs` drives these
//! steps:
//!
//! | step | where | functions |
//! |---|---|---|
//! | choose the extent of a move | a read | `sizes_of`, `measure` |
//! | copy the keys into a hidden keyspace | pages, see `feeds/outgoing.rs` | |
//! | verify that copy, with both shards locked | a read in the sender | `sums_of`, `watches_of` |
//! | change the owner | an entry, on every replica | `adopt` in the receiver, `release` in the sender |
//!
//! A move is no change of the data. So neither shard records an effect or emits an event, and the
//! watches move along. A watch that does not arrive counts as broken.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_shard::sharding::{Members, Move};
use flotilla_shard::{SLOTS, Slot, hashed_part, slot_of};

use super::item::ItemView;
use super::slot_table::{SlotTable, digest_of, memory_of};
use super::sub_table::SubTable;
use super::totals::factor;
use super::{
    BEFORE_ANY_EXPIRY_MS, DATABASES, Entry, Feeds, Keyspace, TableId, WatchEntry, Watcher, Watches,
};
use crate::limits::MOVED_WATCHES_MAX;
use crate::scope::SlotSet;

/// A move ends with the slot in which it reaches these bytes, if not earlier.
const MOVE_BYTES_MAX: u64 = 32 << 20;
/// Examining this many keys that stay costs as much as moving one.
const EXAMINED_PER_KEY: usize = 4;
/// The bytes under a pin are estimated from about this many keys.
const SAMPLED_KEYS: u64 = 20_000;
/// The least number of samples, however many keys each table has.
const SAMPLES_MIN: u64 = 32;

/// The keys that a move takes from its sender.
#[derive(Clone, Debug)]
pub(crate) struct MovingKeys {
    /// The move, with the map that holds afterwards.
    pub(crate) planned: Move,
    /// The slots of `planned`, as a set.
    slots: SlotSet,
}

/// A watched key on its way: the watcher's node, incarnation and client, and then the key's slot,
/// database, hash and name. The tuple travels between nodes as JSON.
pub(crate) type MovingWatch = ((u32, u64, u64), Slot, u8, u64, Box<[u8]>);

impl MovingKeys {
    pub(crate) fn of(planned: Move) -> Self {
        Self { slots: SlotSet::from_ranges(&planned.slots), planned }
    }

    /// Whether a key of the sender moves.
    pub(super) fn contains(&self, slot: Slot, key: &[u8]) -> bool {
        self.slots.contains(slot) && self.planned.next.owner_in(slot, key) == Some(self.planned.to)
    }

    /// Whether a watched key leaves the sender. A watch from below feature level 2 lacks the key's
    /// name, so that key may leave, and counts as leaving.
    fn takes_watch(&self, entry: &WatchEntry) -> bool {
        entry.key.is_some_and(|(at, _)| match &entry.name {
            Some(name) => self.contains(at.slot(), name),
            None => self.slots.contains(at.slot()),
        })
    }

    /// Whether all keys that the sender has in one of the slots move.
    fn takes_all_of(&self, slot: Slot) -> bool {
        self.planned.next.owners_in(slot).all(|shard| shard != self.planned.from)
    }

    /// The items of a table that move.
    fn items<'a>(&self, at: TableId, table: &'a SlotTable) -> impl Iterator<Item = ItemView<'a>> {
        items_of(table).filter(move |item| self.contains(at.slot(), item.key()))
    }
}

fn items_of(table: &SlotTable) -> impl Iterator<Item = ItemView<'_>> {
    table.parts().flat_map(SubTable::iter)
}

impl Keyspace {
    /// Limits a planned move to about `keys_max` keys and `bytes_max` bytes. Returns the last slot
    /// that the move should take, and the bytes of the moving keys up to there. The slot is 16383
    /// if everything fits. A slot is never split, so the move may exceed the limits by one slot.
    pub(crate) fn measure(
        &self,
        keys: &MovingKeys,
        keys_max: usize,
        bytes_max: u64,
    ) -> (Slot, u64) {
        let mut last = Slot(0);
        let mut cost = 0;
        let mut bytes = 0;
        for (at, table) in self.tables_from(keys, Slot(0).into()) {
            // A move ends only between two slots, since a slot moves in all databases at once.
            if at.slot() > last
                && (cost > keys_max * EXAMINED_PER_KEY || bytes >= bytes_max.min(MOVE_BYTES_MAX))
            {
                return (last, bytes);
            }
            let (count, more) = if keys.takes_all_of(at.slot()) {
                (table.len(), table.totals().memory())
            } else {
                keys.items(at, table)
                    .fold((0, 0), |(count, sum), it| (count + 1, sum + memory_of(it)))
            };
            last = at.slot();
            bytes += more;
            cost += table.len() + count * EXAMINED_PER_KEY;
        }
        (Slot(SLOTS - 1), bytes)
    }

    /// The work of removing the keys of a move, in elements.
    pub(crate) fn removal_work(&self, keys: &MovingKeys) -> usize {
        let tables = self.tables_from(keys, Slot(0).into());
        tables.map(|(_, table)| table.len()).sum::<usize>() / EXAMINED_PER_KEY
    }

    /// The number and the digest (`digest.rs`) that the moving keys have in a keyspace of their
    /// own. The receiver's copy must have the same two values.
    pub(crate) fn sums_of(&self, keys: &MovingKeys) -> (u64, u64) {
        let add =
            |sums: (u64, u64), more: (u64, u64)| (sums.0 + more.0, sums.1.wrapping_add(more.1));
        let tables = self.tables_from(keys, Slot(0).into()).map(|(at, table)| {
            let of_item = |item: ItemView<'_>| (1, digest_of(self.hasher.hash(item.key()), item));
            let (count, digest) = if keys.takes_all_of(at.slot()) {
                (table.totals().keys, table.totals().digest)
            } else {
                keys.items(at, table).map(of_item).fold((0, 0), add)
            };
            // The copy has no swapped databases, so the factor is that of the database, and not
            // that of its table number here.
            (count, digest.wrapping_mul(factor(self.database_of(at.database()))))
        });
        tables.fold((0, 0), add)
    }

    /// The intact watches of the moving keys. Watches beyond the limit are left out, and so break.
    pub(crate) fn watches_of(&self, keys: &MovingKeys) -> Vec<MovingWatch> {
        let entries = self.watches().into_iter().flat_map(Watches::iter);
        let moving = entries.filter(|entry| keys.takes_watch(entry)).filter_map(|entry| {
            let Watcher { node, incarnation, client } = entry.watcher;
            let (at, hash) = entry.key?;
            Some((
                (node, incarnation, client),
                at.slot(),
                self.database_of(at.database()),
                hash,
                entry.name?,
            ))
        });
        moving.take(MOVED_WATCHES_MAX).collect()
    }

    /// Removes the keys that another shard has adopted. Feeds and events show no change.
    pub(crate) fn release(&mut self, keys: &MovingKeys) {
        // The moving keys leave the watches first. Otherwise their removal would break a watch that
        // also has keys that stay.
        if let Some(observers) = &mut self.observers {
            observers.watches.rewrite(|entry| Some(entry).filter(|it| !keys.takes_watch(it)));
        }
        let mut from = Slot(0).into();
        while let Some(at) = { self.tables_from(keys, from).next().map(|(at, _)| at) } {
            from = at.next();
            // Dropping a whole table is cheap, but saves nothing for the copy of a feed, which may
            // still need these keys.
            if keys.takes_all_of(at.slot()) && !self.feeds().is_some_and(Feeds::has_readers) {
                self.replace_table(at, SlotTable::default());
                continue;
            }
            let items = self.slots.get(at).into_iter().flat_map(|table| keys.items(at, table));
            // The names are collected first, since each removal changes the table.
            for key in items.map(|item| item.key().to_vec()).collect::<Vec<_>>() {
                self.remove(at, &key, BEFORE_ANY_EXPIRY_MS);
            }
        }
    }

    /// Takes over all keys of a copy, and their watches, which count as begun at `since_ms`. Feeds
    /// and events show no change.
    pub(crate) fn adopt(&mut self, copy: Self, watches: Vec<MovingWatch>, since_ms: u64) {
        // The copy stores each database under its own number, and this shard may have swapped some.
        // The watches are added after the keys, since adding a key would break its watches.
        self.take_tables(copy, |keys, source| keys.table(source.slot(), source.database()));
        for ((node, incarnation, client), slot, database, hash, name) in watches {
            let watcher = Watcher { node, incarnation, client };
            let key = Some((self.table(slot, database), hash));
            let entry = WatchEntry { watcher, key, name: Some(name), since_ms };
            self.observers.get_or_insert_default().watches.add(entry);
        }
    }

    /// Takes over the tables of a snapshot's part under their numbers, and breaks no watch.
    pub(crate) fn restore_tables(&mut self, part: Self) {
        let observers = self.observers.take();
        self.take_tables(part, |_, source| source);
        self.observers = observers;
    }

    /// Moves all keys of `copy` here. `target_of` gives the table for the keys of each source
    /// table.
    fn take_tables(&mut self, mut copy: Self, target_of: fn(&Self, TableId) -> TableId) {
        let mut from = Slot(0).into();
        while let Some(source) = copy.slots.next_used(from) {
            from = source.next();
            let table = std::mem::take(copy.slots.obtain(source));
            let at = target_of(self, source);
            // A whole table is taken over at once, unless it must be merged with present keys, or
            // the copy of a feed may have to save that these keys were absent.
            if self.slots.obtain(at).len() == 0 && self.feeds().is_none() {
                self.replace_table(at, table);
                continue;
            }
            for item in items_of(&table) {
                self.set_value(at, item.key(), item.content(), item.expires_at_ms());
            }
            self.free_queue.push_table(table);
        }
        self.label_index.absorb(copy.label_index);
    }

    /// Frees the keys of a copy over time.
    pub(crate) fn discard(&mut self, mut copy: Self) {
        // The flush of the copy then puts its tables into this keyspace's queue.
        std::mem::swap(&mut self.free_queue, &mut copy.free_queue);
        copy.clear_all();
        self.free_queue = copy.free_queue;
    }

    /// Tells the observers that the shard has gained or lost keys: blocked clients are registered
    /// again, and clients drop their caches.
    pub(crate) fn note_move(&mut self) {
        self.note_new_owners();
        if let Some(observers) = &mut self.observers {
            observers.note_swap();
        }
    }

    /// The database and name of each key that `is_wanted` accepts, expired keys included. The order
    /// depends on the tables' layout.
    pub(crate) fn keys_where(&self, is_wanted: impl Fn(Entry<'_>) -> bool) -> Vec<(u8, Vec<u8>)> {
        let first = self.slots.next_used(Slot(0).into());
        let mut keys = Vec::new();
        for at in std::iter::successors(first, |at| self.slots.next_used(at.next())) {
            for item in self.slots.get(at).into_iter().flat_map(items_of) {
                if is_wanted(Entry { value: item.content(), expires_at_ms: item.expires_at_ms() }) {
                    keys.push((self.database_of(at.database()), item.key().to_vec()));
                }
            }
        }
        keys
    }

    /// Estimates sizes in bytes, and returns them in this order: the whole shard; the keys under
    /// each pin, by ascending pins; the slot of each of `keys`. The estimate is read outside the
    /// log, so replicas may differ in it.
    ///
    /// For the pins, tables are sampled in proportion to their bytes, so no large value is missed.
    pub(crate) fn sizes_of(&self, Members { pins, keys }: &Members) -> Vec<u64> {
        let mut sizes: BTreeMap<&[u8], u64> = pins.iter().map(|it| (&it[..], 0)).collect();
        let lengths: BTreeSet<usize> = pins.iter().map(Vec::len).collect();
        let tables = || self.slots.existing().map(|(_, it)| it).filter(|it| it.len() > 0);
        // The number of tables that together have about `SAMPLED_KEYS` keys. One table is sampled
        // for each `step` bytes.
        let samples = SAMPLED_KEYS * tables().count() as u64 / self.len().max(1);
        let step =
            if self.len() <= SAMPLED_KEYS { 1 } else { self.memory() / samples.max(SAMPLES_MIN) };
        let mut passed = 0;
        for table in tables() {
            if pins.is_empty() {
                break;
            }
            // `weight` is the whole steps that end in this table: the bytes for which the table
            // stands.
            passed += table.totals().memory();
            let weight = passed - passed % step;
            passed -= weight;
            if weight == 0 {
                continue;
            }
            // The first sub-table stands for the whole table, since hashes spread the keys evenly.
            let sample = || table.sub_table(0).0;
            let total = u128::from(sample().map(memory_of).sum::<u64>());
            for item in sample() {
                let name = hashed_part(item.key());
                // One prefix may begin with another one, and the key then counts for both.
                for prefix in lengths.iter().filter_map(|length| name.get(..*length)) {
                    let Some(size) = sizes.get_mut(prefix) else { continue };
                    *size += (u128::from(memory_of(item)) * u128::from(weight) / total) as u64;
                }
            }
        }
        let of_slot = |key: &Vec<u8>| {
            let tables =
                (0..DATABASES).filter_map(|it| self.slots.get(self.table(slot_of(key), it)));
            tables.map(|table| table.totals().memory()).sum()
        };
        [self.memory()]
            .into_iter()
            .chain(sizes.into_values())
            .chain(keys.iter().map(of_slot))
            .collect()
    }

    /// The tables with keys in the slots of a move, from one table on.
    pub(super) fn tables_from<'a>(
        &'a self,
        keys: &MovingKeys,
        mut from: TableId,
    ) -> impl Iterator<Item = (TableId, &'a SlotTable)> {
        std::iter::from_fn(move || {
            loop {
                // Each round skips the slots outside the move, and then the tables without keys.
                let wanted = TableId::new(keys.slots.next_present(from.slot().0), 0);
                let at = self.slots.next_used(from.max(wanted))?;
                from = at.next();
                if keys.slots.contains(at.slot()) {
                    return Some((at, self.slots.get(at)?));
                }
            }
        })
    }
}
