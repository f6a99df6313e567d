//! The keys of a cross-shard transaction: their lock identifiers, and their copies for a dry run.
//!
//! When a shard prepares a transaction, the shard must already give the replies, but may change
//! nothing before the decision (P16). So every replica makes a dry run: it executes the commands,
//! and rolls them back in the same entry (`machine/two_phase.rs`).
//!
//! A lock names a key by slot and hash ([`LockedKey`]).
//!
//! A dry run copies its keys instead of using the undo log (`undo.rs`). Under the undo log, a flush
//! removes and restores every key of the shard. Here a flush runs on a keyspace with only the named
//! keys, so preparing a `FLUSHALL` costs the same at any size.
//!
//! # Contract
//! - The commands change only the keys in `locks`, unless the caller has passed `empties`.
//! - `end_dry_run` follows in the same entry, with the same `locks`.
//! - The observers are set aside meanwhile. So a dry run breaks no watch, wakes no client, and
//!   records no event and no effect.

use std::mem;

use super::item::ItemView;
use super::observers::Observers;
use super::rollback_check::RollbackCheck;
use super::slot_table::SlotTable;
use super::{BEFORE_ANY_EXPIRY_MS, Keyspace, TableId};
use crate::values::Owned;

/// A key as locks name it: its slot and its hash. One lock therefore covers the key in all
/// databases, and any other key of the slot with the same hash.
pub(crate) type LockedKey = (u16, u64);

/// The keys that a dry run may change, saved before the dry run.
pub(crate) struct KeyBackup {
    kept: Kept,
    /// The observers that were set aside.
    observers: Option<Box<Observers>>,
    check: RollbackCheck,
}

/// The data that `end_dry_run` restores.
enum Kept {
    /// Copies of the locked keys.
    Keys(Vec<Item>),
    /// The whole keyspace: the commands ran on a small copy.
    All(Box<Keyspace>),
}

/// A copy of a key. The copy of a large collection shares its nodes with the original.
struct Item {
    at: TableId,
    key: Vec<u8>,
    value: Owned,
    expires_at_ms: Option<u64>,
}

impl Keyspace {
    /// The lock identifier of a key in this slot.
    pub(crate) fn locked_key(&self, slot: u16, key: &[u8]) -> LockedKey {
        (slot, self.hasher.hash(key))
    }

    /// The lock identifier of the table's earliest-expiring key.
    pub(super) fn earliest_key(&self, at: TableId) -> Option<LockedKey> {
        let (_, hash) = self.slots.get(at).and_then(SlotTable::earliest_expiry)?;
        Some((at.slot().0, hash))
    }

    /// Starts a dry run on these keys. If the commands empty the shard or a database (`empties`),
    /// they run on a temporary keyspace that holds only copies of the keys they name.
    pub(crate) fn begin_dry_run(&mut self, locks: &[LockedKey], empties: bool) -> KeyBackup {
        let check = RollbackCheck::begin(self);
        let keys = self.copies_of(locks);
        let observers = self.observers.take();
        if !empties {
            return KeyBackup { kept: Kept::Keys(keys), observers, check };
        }
        let mut copy = Self::new(self.hash_seed);
        copy.index = self.index;
        copy.ahead_ms = self.ahead_ms;
        copy.databases = self.databases;
        for item in &keys {
            copy.put(item);
        }
        KeyBackup { kept: Kept::All(Box::new(mem::replace(self, copy))), observers, check }
    }

    /// Bytes of the strings and packed JSON documents that a dry run would copy. Other values are
    /// short, or share their nodes with the copy.
    pub(crate) fn dry_run_bytes(&self, locks: &[LockedKey]) -> usize {
        let items = locks.iter().flat_map(|key| self.items_at(*key));
        items.map(|(_, item)| item.content().text_bytes()).sum()
    }

    /// Rolls back a dry run.
    pub(crate) fn end_dry_run(&mut self, locks: &[LockedKey], before: KeyBackup) {
        match before.kept {
            Kept::All(all) => *self = *all,
            Kept::Keys(keys) => {
                // The commands may have created keys, which have no saved copy to replace them.
                for item in self.copies_of(locks) {
                    self.remove(item.at, &item.key, BEFORE_ANY_EXPIRY_MS);
                }
                for item in &keys {
                    self.put(item);
                }
            }
        }
        self.observers = before.observers;
        before.check.finish(self);
    }

    /// The items that a lock identifier covers, in all databases, each with its table.
    fn items_at(&self, (slot, hash): LockedKey) -> impl Iterator<Item = (TableId, ItemView<'_>)> {
        let tables = (0..self.slots.databases()).map(move |database| TableId::new(slot, database));
        let found = tables.filter_map(|at| Some((at, self.slots.get(at)?)));
        found.flat_map(move |(at, table)| {
            table.with_hash(&self.hasher, hash).map(move |item| (at, item))
        })
    }

    /// Copies of all items that these locks cover.
    fn copies_of(&self, locks: &[LockedKey]) -> Vec<Item> {
        let items = locks.iter().flat_map(|key| self.items_at(*key));
        let copy = |(at, item): (TableId, ItemView<'_>)| Item {
            at,
            key: item.key().to_vec(),
            value: Owned::of(item.content()),
            expires_at_ms: item.expires_at_ms(),
        };
        items.map(copy).collect()
    }

    fn put(&mut self, item: &Item) {
        self.set_value(item.at, &item.key, item.value.as_value(), item.expires_at_ms);
    }
}
