//! The names of the keys that an entry changes, for client-side caching (`CLIENT TRACKING`; P28 in
//! `docs/internals/protocols.md`).
//!
//! A leader with caching clients turns the recording on before it applies an entry, and takes the
//! list afterwards (`machine/awaited.rs`). The leader then tells the clients' nodes, whose clients
//! drop these keys (`node-shards/src/leader/trackers.rs`). The list is local to the replica, and no
//! reply depends on the list.
//!
//! The list must have each key that the entry writes, removes or locks for a change. A key too many
//! only costs a cache miss. `change.rs` adds the written and removed keys, and a rollback
//! (`undo.rs`) takes those back. This file adds the changes that bypass `change.rs`: flushes, moves
//! to another shard, the locks of a prepared transaction, and expiries whose purge is late.
//!
//! Usually the entry that advances the clock past a key's expiry also reports the key. There is one
//! exception: an entry looks at only `UNPURGED_KEYS_MAX` keys that await their purge. Any further
//! key is reported by its purge, and a cache may keep the key until then. Each entry purges a
//! bounded number of keys, and stops at a key that a transaction holds. So that delay lasts until
//! the purges have caught up, or until that transaction ends.

use super::Keyspace;
use super::expiry::DueKey;

/// An entry looks at this many expired keys that wait for a purge. The limit keeps each entry short
/// in a mass expiry, and equals the number of keys that an entry without commands purges.
const UNPURGED_KEYS_MAX: usize = 128;

/// The command that has changed a key. The command's node finds the client by these numbers, since
/// a client with `NOLOOP` gets no invalidation for its own writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writer {
    /// The random number of the boot of the command's origin.
    pub nonce: u64,
    /// The command's sequence number at that origin.
    pub seq: u64,
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// The key was written or removed, or has expired.
    Applied,
    /// A transaction has locked the key in order to change it. The clients that have read the key
    /// drop it, and their next read waits for the lock. The commit reports the key again as
    /// `Applied`, and only that kind reaches the subscribers of a prefix (`BCAST`).
    Prepared,
    /// Many keys have changed at once. [`ChangedKey::key`] then names no key, but tells two cases
    /// apart:
    ///
    /// - No bytes: a database was emptied or swapped. Clients drop their whole caches.
    /// - `moves::NEW_OWNERS`: keys have moved between shards. A node compares the slot maps, and
    ///   invalidates the keys that have a new owner.
    Flush,
}

/// One change of a key, in any database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangedKey<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The command; `None` for an expiry or an eviction.
    pub writer: Option<Writer>,
    /// The kind of the change.
    pub kind: ChangeKind,
}

/// The changes of an entry, in order.
#[derive(Debug, Default)]
pub struct ChangedKeys {
    /// The keys, back to back.
    names: Vec<u8>,
    changes: Vec<StoredChange>,
    /// The running command; `None` from the start of the recording until the first command.
    writer: Option<Writer>,
}

/// A [`ChangedKey`] whose key lies in the shared buffer `ChangedKeys::names`.
#[derive(Clone, Copy, Debug)]
struct StoredChange {
    /// The offset of the key. The key ends where the next change's key begins.
    key_start: usize,
    writer: Option<Writer>,
    kind: ChangeKind,
}

impl ChangedKeys {
    /// Records a change by the running command, unless that is the last change again.
    pub(super) fn push(&mut self, key: &[u8], kind: ChangeKind) {
        let is_repeated = self.changes.last().is_some_and(|last| {
            self.names[last.key_start..] == *key && last.writer == self.writer && last.kind == kind
        });
        if is_repeated {
            return;
        }
        self.changes.push(StoredChange { key_start: self.names.len(), writer: self.writer, kind });
        self.names.extend_from_slice(key);
    }

    /// Forgets all changes but the first `len`, as the rollback of a script must.
    pub(super) fn truncate(&mut self, len: usize) {
        if let Some(first_dropped) = self.changes.get(len) {
            self.names.truncate(first_dropped.key_start);
        }
        self.changes.truncate(len);
    }

    pub(super) fn len(&self) -> usize {
        self.changes.len()
    }

    /// The changes.
    pub fn iter(&self) -> impl Iterator<Item = ChangedKey<'_>> {
        let next_starts = self.changes.iter().skip(1).map(|next| next.key_start);
        let ends = next_starts.chain([self.names.len()]);
        self.changes.iter().zip(ends).map(|(change, end)| ChangedKey {
            key: &self.names[change.key_start..end],
            writer: change.writer,
            kind: change.kind,
        })
    }
}

impl Keyspace {
    /// Starts recording the names of changed keys, with an empty list and no writer. The caller
    /// starts before each entry, and takes the list after that entry: a second start would discard
    /// the list.
    pub(crate) fn record_changed_keys(&mut self) {
        self.observers.get_or_insert_default().changed_keys = Some(ChangedKeys::default());
    }

    #[inline]
    pub(crate) fn records_changed_keys(&self) -> bool {
        self.observers.as_ref().is_some_and(|it| it.changed_keys.is_some())
    }

    /// Takes the changed keys, and stops recording.
    pub(crate) fn take_changed_keys(&mut self) -> ChangedKeys {
        let changed = self.observers.as_mut().and_then(|it| it.changed_keys.take());
        self.drop_idle_observers();
        changed.unwrap_or_default()
    }

    /// Attributes the following changes to this command or group of commands. With `None`, the
    /// changes belong to no client.
    ///
    /// The machine calls this before each command, so the call also delimits the units of the
    /// stream of changes (`feeds.rs`). With `is_joined_to_next`, the next command continues this
    /// command's unit.
    #[inline]
    pub(crate) fn set_writer(&mut self, writer: Option<Writer>, is_joined_to_next: bool) {
        let Some(observers) = &mut self.observers else { return };
        if let Some(changed) = &mut observers.changed_keys {
            changed.writer = writer;
        }
        if let Some(feeds) = &mut observers.feeds {
            feeds.before_command(is_joined_to_next);
        }
    }

    /// Records that a transaction is about to change these keys. The transaction's client may have
    /// its reply before this shard commits, so caches must drop the keys at the prepare.
    pub(crate) fn note_prepared<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        if let Some(changed) = self.changed_keys() {
            keys.for_each(|key| changed.push(key, ChangeKind::Prepared));
        }
    }

    /// Records the keys that have expired after `from_ms` and by `to_ms`, but are not purged.
    /// Reads miss these keys already, and a lock can hold up the purge for long.
    ///
    /// The two times are the shard's clock before and after the entry, so the ranges of successive
    /// entries join without a gap. The caller calls this before the entry's first command, while
    /// there is no writer. Otherwise a client with `NOLOOP` would keep an expired key that is
    /// attributed to its own command.
    #[cold]
    pub(crate) fn note_unpurged(&mut self, from_ms: u64, to_ms: u64) {
        // The limit comes before the filter, so that it also bounds the work on keys that earlier
        // entries have reported.
        let unpurged = self.due_between(0, to_ms).take(UNPURGED_KEYS_MAX);
        let new: Vec<_> = unpurged.filter(|key| from_ms < key.due_ms).collect();
        let Some(changed) = self.observers.as_mut().and_then(|it| it.changed_keys.as_mut()) else {
            return;
        };
        for DueKey { at: table, hash, .. } in new {
            // The expiry index has only the hash of each key's name. Another key with the same hash
            // is reported too.
            for item in self.slots.with_hash(table, &self.hasher, hash) {
                changed.push(item.key(), ChangeKind::Applied);
            }
        }
    }

    /// Records that keys have moved to or from another shard.
    pub(super) fn note_new_owners(&mut self) {
        if let Some(changed) = self.changed_keys() {
            changed.push(crate::moves::NEW_OWNERS, ChangeKind::Flush);
        }
    }

    /// Records that a database was emptied or swapped.
    pub(crate) fn note_flush(&mut self) {
        if let Some(changed) = self.changed_keys() {
            changed.push(b"", ChangeKind::Flush);
        }
    }

    #[inline]
    fn changed_keys(&mut self) -> Option<&mut ChangedKeys> {
        self.observers.as_mut()?.changed_keys.as_mut()
    }
}
