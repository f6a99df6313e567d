//! The keyspace's side of eviction (P27): a round over the keys, and the removal of the chosen
//! ones.
//!
//! The leader alone walks over the *candidates* in a round of bounded steps, and ranks them
//! (`eviction/hand.rs`). That walk changes nothing, so its order may depend on the tables' layout.
//! The leader logs its choice as a list of victims, and every replica then calls `evict`
//! (`eviction.rs`).
//!
//! A victim names its key by slot and hash, with a part of the digest of its value and expiry.
//!
//! # Invariants
//! - All replicas remove the same keys: `evict` depends only on the victims and the replicated
//!   data.
//! - A key that a client has changed since the choice stays, unless the 32 bits of its digest
//!   collide.
//! - The caller of `evict` has left out the locked keys, which a prepared transaction must find
//!   again at its commit.

use flotilla_shard::Slot;

use super::item::ItemView;
use super::slot_table::{EXPIRY_COST_BYTES, KEYS_PER_TABLE, digest_of, memory_of};
use super::{DatabaseSet, Keyspace, LockedKey, TableId};
use crate::selection::Selection;

/// A sample of expiring keys ends after this many keys or tables.
const SAMPLED: u64 = 128;

/// A key that is to be evicted, unless its value or its expiry has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Victim {
    pub(crate) database: u8,
    pub(crate) key: LockedKey,
    /// The low bits of the item's digest when the key was chosen.
    pub(crate) digest: u32,
}

/// A key that may be evicted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate<'a> {
    /// The client's number of the database.
    pub(super) database: u8,
    pub(crate) key: LockedKey,
    pub(super) item: ItemView<'a>,
}

impl Candidate<'_> {
    pub(crate) fn expires_at_ms(&self) -> Option<u64> {
        self.item.expires_at_ms()
    }

    /// Whether the key belongs to the importer of a selection.
    pub(crate) fn is_reserved_by(&self, selection: &Selection) -> bool {
        selection.reserves(self.database, self.item.key())
    }

    /// The bytes that the key's eviction frees.
    pub(crate) fn memory(&self) -> u64 {
        memory_of(self.item)
    }

    /// The key as a victim.
    pub(crate) fn chosen(&self) -> Victim {
        let Self { database, key, item } = *self;
        Victim { database, key, digest: digest_of(key.1, item) as u32 }
    }
}

/// A position in the round over all keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    /// The table's index among all tables.
    table: u32,
    /// The next due time and key's hash within that table. The time is 0 in a round over all keys,
    /// which goes by hash alone.
    within: (u64, u64),
}

impl Keyspace {
    /// Visits the next keys of these databases, at most a sub-table's worth, about 1,000; with
    /// `is_volatile` only keys that expire. Returns the next position, or `None` at the end of the
    /// round.
    pub(crate) fn visit_candidates<'a>(
        &'a self,
        from: Position,
        (databases, is_volatile): (DatabaseSet, bool),
        mut visit: impl FnMut(Candidate<'a>),
    ) -> Option<Position> {
        let at = self.slots.next_used(TableId::of_number(from.table)?)?;
        let table = self.slots.get(at)?;
        let database = self.database_of(at.database());
        // The position's table may have become empty. The next table begins at its start.
        let within = if at.number() == from.table { from.within } else { (0, 0) };
        let mut visit = |hash, item| visit(Candidate { database, key: (at.slot().0, hash), item });
        // `rest` is the position within this table at which the next step continues, if any.
        let rest = if !databases.contains(database) {
            None
        } else if is_volatile {
            let mut due = table.due_from(within);
            for (due_ms, hash) in due.by_ref().take(KEYS_PER_TABLE) {
                let items = table.with_hash(&self.hasher, hash);
                let items = items.filter(|it| it.due_ms() == Some(due_ms));
                // The expiry index also lists a hash of which only fields expire, and that key is
                // not volatile.
                items.filter(|it| it.expires_at_ms().is_some()).for_each(|it| visit(hash, it));
            }
            due.next()
        } else {
            let (items, last) = table.sub_table(within.1);
            let hashed = items.map(|item| (self.hasher.hash(item.key()), item));
            let mut hashed: Vec<_> = hashed.collect();
            // After a merge, the sub-table may begin below the position.
            hashed.retain(|(hash, _)| *hash >= within.1);
            self.prefetch_usage(hashed.iter().map(|(hash, _)| *hash));
            for (hash, item) in hashed {
                visit(hash, item);
            }
            last.checked_add(1).map(|hash| (0, hash))
        };
        let table = at.number() + u32::from(rest.is_none());
        Some(Position { table, within: rest.unwrap_or_default() })
    }

    /// Estimates the mean memory of the expiring keys in these databases from the first few tables,
    /// in bytes. Without such a key there, returns the overhead of an expiry alone.
    pub(crate) fn mean_volatile_memory(&self, databases: DatabaseSet) -> u64 {
        let mut next = Some(Position::default());
        let mut keys = 0_u64;
        let mut bytes = 0_u64;
        for _ in 0..SAMPLED {
            let Some(from) = next else { break };
            if keys >= SAMPLED {
                break;
            }
            let is_volatile = true;
            next = self.visit_candidates(from, (databases, is_volatile), |it| {
                keys += 1;
                bytes += it.memory();
            });
        }
        bytes.checked_div(keys).unwrap_or(EXPIRY_COST_BYTES)
    }

    /// Removes the victims that are unchanged, and emits their events.
    pub(crate) fn evict(&mut self, victims: &[Victim]) {
        let mut key = Vec::new();
        for &Victim { database, key: (slot, hash), digest } in victims {
            let at = self.table(Slot(slot), database);
            let Some(table) = self.slots.get(at) else { continue };
            let items = table.with_hash(&self.hasher, hash);
            let unchanged = items.filter(|item| digest_of(hash, *item) as u32 == digest);
            // Several keys may match. The least one is the same on all replicas, and the first one
            // is not.
            let Some(name) = unchanged.map(|item| item.key()).min() else { continue };
            name.clone_into(&mut key);
            self.change(at, |mut change| change.remove_item(hash, &key));
            self.evicted += 1;
            self.feed_removal(at, &key);
            if self.has_listeners() {
                self.emit_event(at, &key, "evicted");
            }
        }
        // Small items share an *arena* (`arena.rs`), where a removal leaves a hole and frees no
        // memory. A table loses no more keys until the next round, so its holes are freed at once.
        for &Victim { database, key: (slot, hash), .. } in victims {
            self.slots.obtain(self.table(Slot(slot), database)).compact(hash);
        }
    }
}
