//! Removes expired keys and hash fields, and finds the keys that expire in a span of time.
//!
//! A key has expired once `expires_at_ms <= now_ms`. Reads skip such a key at once, and a *purge*
//! removes the key later, in bounded steps. A key is *due* when the key or one of its hash fields
//! has expired.
//!
//! The *expiry index* has two levels. Each table lists the due time and the hash of its keys
//! (`slot_table.rs`). `Keyspace::earliest` holds one pair for each table with such a key: the
//! table's least due time, and its id. Below, `at` names a table, and `hash` is the hash of a key's
//! name.
//!
//! # Invariants
//! - All replicas purge the same keys at the same entry (P9). So only the application of an entry
//!   purges (`ShardState::purge`), `now_ms` is the shard's replicated clock, and the order depends
//!   on no table's layout.
//! - That purge removes no key that a prepared transaction has locked. The transaction commits with
//!   the time of its prepare, and must find the key again.
//! - Each removal becomes a `DEL` or `HDEL` for the readers of the shard's changes (`feeds.rs`). A
//!   Redis replica removes no expired key by itself.

use super::item::ItemView;
use super::{BEFORE_ANY_EXPIRY_MS, Keyspace, LockedKey, TableId};
use crate::hashing::KeyHasher;
use crate::level::{Gate, is_gate_open};
use crate::values::{Hash, HashEdit, Kind, Value};

/// Maximum number of expired fields that one purge step removes from a hash. The limit bounds the
/// work of an entry. Replicas must agree on the number, since it decides which fields remain.
const FIELDS_PER_PURGE: usize = 100;

/// A key of the expiry index.
pub(super) struct DueKey {
    /// The key's table.
    pub(super) at: TableId,
    /// The hash of the key's name.
    pub(super) hash: u64,
    pub(super) due_ms: u64,
}

/// The part of a due key that has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expired {
    /// The key itself, by its own expiry.
    Key,
    /// All fields of a hash, which is then gone too; their number.
    AllFields(usize),
    /// Fields of a hash that has others left.
    SomeFields,
}

impl Expired {
    /// The expired part of an item that is due at `now_ms`.
    pub(super) fn of(hasher: &KeyHasher, item: &ItemView<'_>, now_ms: u64) -> Self {
        if item.is_expired(now_ms) {
            return Self::Key;
        }
        let fields = Hash::of(hasher, item.content(), now_ms);
        let has_live_fields = fields.is_some_and(|fields| fields.len() > 0);
        if has_live_fields {
            return Self::SomeFields;
        }
        Self::AllFields(Hash::of(hasher, item.content(), 0).map_or(0, Hash::len))
    }

    /// The keyspace events of the removal, as in Redis.
    fn events(self) -> &'static [&'static str] {
        match self {
            Self::Key => &["expired"],
            Self::AllFields(_) => &["hexpired", "del"],
            Self::SomeFields => &["hexpired"],
        }
    }
}

impl Keyspace {
    /// Removes up to `at_most` keys that are expired at `now_ms`, and returns their number. The
    /// order is by due time, slot, database, hash of the key, and key. A Redis hash with expired
    /// fields counts as one key, and loses up to `FIELDS_PER_PURGE` fields.
    #[inline]
    pub fn purge(&mut self, now_ms: u64, at_most: usize) -> usize {
        self.purge_unlocked(now_ms, at_most, |_| false)
    }

    /// Like [`Keyspace::purge`], but stops at a locked key. That key and the later ones stay for a
    /// later purge, which begins again at the front of the index.
    #[inline]
    pub(crate) fn purge_unlocked(
        &mut self,
        now_ms: u64,
        at_most: usize,
        is_locked: impl Fn(LockedKey) -> bool,
    ) -> usize {
        if self.earliest.is_empty() { 0 } else { self.purge_earliest(now_ms, at_most, &is_locked) }
    }

    /// The loop of a purge, not inlined, so that a shard without expiries pays only one check.
    #[inline(never)]
    fn purge_earliest(
        &mut self,
        now_ms: u64,
        at_most: usize,
        is_locked: &dyn Fn(LockedKey) -> bool,
    ) -> usize {
        for purged in 0..at_most {
            let Some(&(due_ms, at)) = self.earliest.first() else { return purged };
            if due_ms > now_ms || self.earliest_key(at).is_some_and(is_locked) {
                return purged;
            }
            let (key, expired) = self.change(at, |mut change| change.remove_earliest(now_ms));
            self.finish_purge(at, &key, expired, now_ms);
        }
        at_most
    }

    /// Removes the expired fields of a hash, or else reports the removal of its whole key.
    pub(super) fn finish_purge(&mut self, at: TableId, key: &[u8], expired: Expired, now_ms: u64) {
        self.expired += u64::from(expired == Expired::Key);
        if let Expired::AllFields(count) = expired {
            self.expired_fields += count as u64;
        }
        if expired == Expired::SomeFields {
            self.purge_fields(at, key, now_ms);
        } else {
            self.feed_removal(at, key);
        }
        if self.has_listeners() {
            for &event in expired.events() {
                self.emit_event(at, key, event);
            }
        }
    }

    /// Removes the earliest expired fields of a hash, at most `FIELDS_PER_PURGE`.
    pub(crate) fn purge_fields(&mut self, at: TableId, key: &[u8], now_ms: u64) {
        // The `HDEL`s name the fields, so they are recorded before the edit removes the fields.
        self.feed_expired_fields(at, key, now_ms, FIELDS_PER_PURGE);
        // The hash may be moving to another shard, which then repeats this purge on its copy
        // (`feeds/outgoing.rs`). An empty command stands for a purge. Of the context, a purge needs
        // the time, but neither the clock's offset nor the two numbers of a random seed.
        let context = [now_ms, 0, 0, 0];
        self.with_feeds(|_, feeds| feeds.replay((at, key), context, b""));
        // The only error is a value of another type, which has no fields to purge.
        let purge = |hash: &mut HashEdit| {
            let count = hash.expired_len(now_ms).min(FIELDS_PER_PURGE);
            hash.purge(now_ms, FIELDS_PER_PURGE);
            count as u64
        };
        self.expired_fields += self.edit(at, key, now_ms, purge).unwrap_or(0);
    }

    /// Removes a key at once if it has expired. `WATCH` calls this first: otherwise the later purge
    /// would break the watch of a key that was already absent.
    ///
    /// The removal does not count in `Keyspace::expired`. `execute/events.rs` emits the keyspace
    /// events, as for every command that meets an expired key.
    pub(crate) fn purge_key(&mut self, at: TableId, key: &[u8], now_ms: u64) {
        let is_live = self.find(at, key, now_ms).is_some();
        if is_live {
            return;
        }
        let was_stored = self.remove(at, key, BEFORE_ANY_EXPIRY_MS);
        if was_stored {
            self.feed_removal(at, key);
        }
    }

    /// The keyspace events that the removal of a key owes, if that key is absent at `now_ms`. A key
    /// that is not stored any more owes none.
    pub(crate) fn events_of_absent(
        &self,
        at: TableId,
        key: &[u8],
        now_ms: u64,
    ) -> &'static [&'static str] {
        let stored = self.slots.get(at).and_then(|table| table.find(self.hasher.hash(key), key));
        let Some(item) = stored else { return &[] };
        Expired::of(&self.hasher, &item, now_ms).events()
    }

    /// The latest time up to `now_ms` at which this key has not expired. That is `now_ms` for a key
    /// that is absent or has no expiry.
    pub(crate) fn last_ms_of(&self, at: TableId, key: &[u8], now_ms: u64) -> u64 {
        let stored = self.find(at, key, BEFORE_ANY_EXPIRY_MS);
        let expires_at_ms = stored.and_then(|entry| entry.expires_at_ms);
        // A stored expiry is at least 1, since 0 means never.
        expires_at_ms.map_or(now_ms, |at_ms| now_ms.min(at_ms - 1))
    }

    /// When the next key or hash field expires, in Unix milliseconds; in the past if keys wait to
    /// be purged.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        self.earliest.first().map(|&(due_ms, _)| due_ms)
    }

    /// The keys that are due after `from_ms` and not after `to_ms`, table by table. A key counts
    /// only with its earliest time, so a hash's later fields are not listed.
    pub(super) fn due_between(&self, from_ms: u64, to_ms: u64) -> impl Iterator<Item = DueKey> {
        // A table whose earliest time is before `from_ms` may also have later times.
        let due = self.earliest.range(..=(to_ms, TableId::END));
        due.filter_map(|&(_, at)| Some((at, self.slots.get(at)?))).flat_map(move |(at, table)| {
            table.due_between(from_ms, to_ms).map(move |(due_ms, hash)| DueKey { at, hash, due_ms })
        })
    }

    /// The keys that are due after `from_ms` and not after `to_ms`, each as locks name the key, and
    /// with its due time.
    pub(crate) fn locks_due_between(
        &self,
        from_ms: u64,
        to_ms: u64,
    ) -> impl Iterator<Item = (LockedKey, u64)> {
        self.due_between(from_ms, to_ms).map(|key| ((key.at.slot().0, key.hash), key.due_ms))
    }

    /// Whether some key is due after `from_ms` and not after `to_ms`.
    pub(crate) fn expires_between(&self, from_ms: u64, to_ms: u64) -> bool {
        let due = self.earliest.range(..=(to_ms, TableId::END));
        due.into_iter().any(|&(_, at)| {
            self.slots.get(at).is_some_and(|table| table.expires_between(from_ms, to_ms))
        })
    }
}

/// Whether the running command must treat a stored key as absent at `now_ms`.
#[inline]
pub(super) fn is_absent(hasher: &KeyHasher, item: &ItemView<'_>, now_ms: u64) -> bool {
    if item.is_expired(now_ms) {
        return true;
    }
    is_gate_open(Gate::ExpiredHashes) && has_only_expired_fields(hasher, item.content(), now_ms)
}

/// Whether a value is a hash whose fields have all expired at `now_ms`.
#[inline]
pub(super) fn has_only_expired_fields(hasher: &KeyHasher, value: Value<'_>, now_ms: u64) -> bool {
    value.kind() == Some(Kind::ExpiringHash)
        && Hash::of(hasher, value, now_ms).is_some_and(|hash| hash.len() == 0)
}
