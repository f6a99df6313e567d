//! Key locks and dry runs for cross-shard transactions (P16).
//!
//! A participant computes the replies of a transaction's commands before the commit decision. So
//! the participant does a dry run: it executes the commands and rolls them back in the same entry.
//! The locks keep other commands from changing the keys until the transaction ends, so executing
//! the commands again with the same [`ReplayContext`] gives the same replies.

use std::mem;

use super::item::ItemView;
use super::observers::Observers;
use super::slot_table::SlotTable;
use super::{DATABASES, Keyspace, TableId, Watcher};
use crate::args::{Malformed, Reader};
use crate::transactions::{
    LockQueue, LockSet, LockedKey, Outcomes, Place, ReplayContext, TransactionId,
};
use crate::values::{Owned, Value};

/// The state that a dry run may change, saved before the dry run.
pub(crate) struct DryRunBackup {
    kept: Kept,
    observers: Option<Box<Observers>>,
}

enum Kept {
    /// Copies of the locked keys.
    Keys(Vec<Item>),
    /// The whole keyspace: the commands ran on a small copy.
    All(Box<Keyspace>),
}

struct Item {
    at: TableId,
    key: Vec<u8>,
    value: Owned,
    expires_at_ms: Option<u64>,
}

impl Keyspace {
    /// The lock queue, if there is one.
    #[inline]
    pub(crate) fn lock_queue(&self) -> Option<&LockQueue> {
        self.lock_queue.as_deref()
    }

    /// The lock queue, created if necessary; it exists until [`Keyspace::drop_empty_lock_queue`].
    pub(crate) fn lock_queue_mut(&mut self) -> &mut LockQueue {
        self.lock_queue.get_or_insert_default()
    }

    /// Wakes the groups that were deferred to this entry; returns whether there were any.
    pub(crate) fn wake_deferred(&mut self) -> bool {
        self.lock_queue.as_mut().is_some_and(|lock_queue| lock_queue.begin_entry())
    }

    /// Drops the lock queue if it is empty.
    pub(crate) fn drop_empty_lock_queue(&mut self) {
        self.lock_queue.take_if(|lock_queue| lock_queue.is_empty());
    }

    /// Removes and returns the next waiter that has no lock conflict.
    pub(crate) fn pop_runnable(&mut self) -> Option<(u64, Place)> {
        let lock_queue = self.lock_queue.as_mut()?;
        let number = lock_queue.next_runnable()?;
        Some((number, lock_queue.remove(number)?))
    }

    /// Releases a transaction's locks.
    pub(crate) fn unlock(&mut self, id: TransactionId) {
        if let Some(lock_queue) = &mut self.lock_queue
            && let Some(place) = lock_queue.place_of(id).filter(|place| lock_queue.holds(*place))
        {
            lock_queue.remove(place);
        }
    }

    /// Forgets the aborted transactions for which `is_completed` holds, except queued ones.
    pub(crate) fn forget_aborted(&mut self, is_completed: impl Fn(TransactionId) -> bool) {
        let lock_queue = self.lock_queue.as_deref();
        let waits = |id| lock_queue.is_some_and(|lock_queue| lock_queue.place_of(id).is_some());
        self.outcomes.forget_aborted(|id| is_completed(id) && !waits(id));
    }

    /// Encodes the state of cross-shard transactions for a snapshot; `None` if there is none.
    pub(crate) fn transactions(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        if self.lock_queue.is_some() || !self.outcomes.is_empty() {
            self.lock_queue().unwrap_or(&LockQueue::default()).write_to(&mut bytes);
            self.outcomes.write_to(&mut bytes);
        }
        Some(bytes).filter(|bytes| !bytes.is_empty())
    }

    /// Restores the state of cross-shard transactions from a snapshot.
    pub(crate) fn restore_transactions(&mut self, bytes: &[u8]) -> Result<(), Malformed> {
        let mut reader = Reader::new(bytes);
        self.lock_queue = Some(Box::new(LockQueue::read(&mut reader)?));
        self.outcomes = Outcomes::read(&mut reader)?;
        self.drop_empty_lock_queue();
        reader.end("snapshot: bytes after the transaction state")
    }

    /// The next position in the lock queue.
    pub(crate) fn next_place(&self) -> u64 {
        self.lock_queue().map_or_else(
            || LockQueue::default().next(self.index),
            |lock_queue| lock_queue.next(self.index),
        )
    }

    /// The lock identifier of a key in this slot.
    pub(crate) fn locked_key(&self, slot: u16, key: &[u8]) -> LockedKey {
        (slot, self.hasher.hash(key))
    }

    /// Whether the table's earliest-expiring key is locked.
    #[cold]
    pub(super) fn is_earliest_locked(&self, at: TableId) -> bool {
        let earliest = self.slots.get(at).and_then(SlotTable::earliest_expiry);
        let is_held = |hash| {
            self.lock_queue().is_some_and(|lock_queue| lock_queue.is_held((at.slot().0, hash)))
        };
        earliest.is_some_and(|(_, hash)| is_held(hash))
    }

    /// The keys that a client watches; `None` if one of them was touched or has expired, or if the
    /// client has no watch.
    pub(crate) fn untouched(&self, watcher: Watcher, now_ms: u64) -> Option<Vec<LockedKey>> {
        let keys = self.watches()?.keys_of(watcher)?;
        let is_untouched = keys.iter().all(|key| !self.has_expired(key, now_ms));
        is_untouched.then(|| keys.iter().map(|(at, hash)| (at.slot().0, *hash)).collect())
    }

    /// The time and the random seed that the next command will use.
    pub(crate) fn context(&self, now_ms: u64) -> ReplayContext {
        ReplayContext { now_ms, seed: self.seed, ahead_ms: self.ahead_ms }
    }

    /// Switches execution to `context`; returns the current context, for switching back.
    pub(crate) fn switch_to(&mut self, context: ReplayContext) -> ReplayContext {
        let present = self.context(context.now_ms);
        (self.seed, self.ahead_ms) = (context.seed, context.ahead_ms);
        present
    }

    /// Starts a dry run on these keys. If the commands empty the shard or a database (`empties`),
    /// they run on a temporary keyspace that holds only copies of the keys they name.
    pub(crate) fn begin_dry_run(&mut self, locks: &LockSet, empties: bool) -> DryRunBackup {
        let keys = self.copies_of(locks);
        let observers = self.observers.take();
        if !empties {
            return DryRunBackup { kept: Kept::Keys(keys), observers };
        }
        let mut copy = Self::new(self.hash_seed);
        (copy.index, copy.seed, copy.ahead_ms) = (self.index, self.seed, self.ahead_ms);
        (copy.databases, copy.level) = (self.databases, self.level);
        copy.documents.clone_from(&self.documents);
        for item in &keys {
            copy.put(item);
        }
        DryRunBackup { kept: Kept::All(Box::new(mem::replace(self, copy))), observers }
    }

    /// Bytes of the strings that a dry run would copy.
    pub(crate) fn dry_run_bytes(&self, locks: &LockSet) -> usize {
        let items = locks.keys().iter().flat_map(|key| self.items_at(*key));
        items
            .map(|(_, item)| if let Value::String(text) = item.content() { text.len() } else { 0 })
            .sum()
    }

    /// Rolls back a dry run.
    pub(crate) fn end_dry_run(&mut self, locks: &LockSet, before: DryRunBackup) {
        match before.kept {
            Kept::All(all) => {
                let seed = self.seed;
                *self = *all;
                self.seed = seed;
            }
            Kept::Keys(keys) => {
                for item in self.copies_of(locks) {
                    self.remove(item.at, &item.key, 0);
                }
                for item in &keys {
                    self.put(item);
                }
            }
        }
        self.observers = before.observers;
    }

    /// The items that a lock identifier covers, in all databases, each with its table.
    fn items_at(&self, (slot, hash): LockedKey) -> impl Iterator<Item = (TableId, ItemView<'_>)> {
        let tables = (0..DATABASES).map(move |database| TableId::new(slot, database));
        let found = tables.filter_map(|at| Some((at, self.slots.get(at)?)));
        found.flat_map(move |(at, table)| {
            table.with_hash(&self.hasher, hash).map(move |item| (at, item))
        })
    }

    /// Copies of all items that these locks cover.
    fn copies_of(&self, locks: &LockSet) -> Vec<Item> {
        let items = locks.keys().iter().flat_map(|key| self.items_at(*key));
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
