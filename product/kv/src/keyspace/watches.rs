//! Keys that clients watch for a transaction (`WATCH`).
//!
//! A client's node logs each `WATCH` in the shard of the key (`commands/transactions/watch.rs`). A
//! *watch* is all keys that one client watches in this shard. A change *touches* a key, which
//! *breaks* each watch with that key. `EXEC` asks `untouched`, and aborts unless the watch is
//! intact.
//!
//! Watches are replicated state: on all replicas the same entry breaks a watch, namely the first
//! entry that touches one of its keys. So a transaction can check its watch within its own entry.
//! Keys are identified by their hashes; a collision causes a needless retry of a transaction. A
//! watched key that moves to another shard takes its watches along (P14, `moving.rs`).
//!
//! Every doubt aborts the transaction. The shard breaks watches when there are too many, and drops
//! old ones. A check names the number of keys that the client has watched here, so a watch that is
//! missing or lacks a key counts as broken.
//!
//! # Invariants
//! - `watchers` and `keys` hold the same pairs of watcher and key.
//! - `count` is the number of pairs plus the number of watchers.
//! - A broken watch has no keys, and stays broken until it ends.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_shard::hashed_part;
use flotilla_shard::sharding::NAME_BYTES_MAX;

use super::slots::TableId;
use super::{Keyspace, LockedKey};
use crate::hashing::{chain, hash_words};
use crate::limits::{WATCH_LIFETIME_MS, WATCHED_KEYS_MAX};

/// A client that watches keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Watcher {
    /// The client's node; `incarnation` names the node's boot.
    pub(crate) node: u32,
    pub(crate) incarnation: u64,
    /// The number that the node has given the client's watch.
    pub(crate) client: u64,
}

/// A watch that a request checks, with the number of keys that it must have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckedWatch {
    pub(crate) watcher: Watcher,
    pub(crate) keys: usize,
}

/// A key, by its table and hash.
pub(crate) type Watched = (TableId, u64);

/// The part of a watched key that decides on its shard: its hash tag, or else the key. The name is
/// cut to the longest length of a pin. Below feature level 2, keys don't move, and there is no
/// name.
pub(crate) type WatchedName = Option<Box<[u8]>>;

/// One key of a watch, in the form in which watches are added, listed and stored in snapshots.
#[derive(Clone, Debug)]
pub(crate) struct WatchEntry {
    pub(crate) watcher: Watcher,
    /// `None` stands for a broken watch.
    pub(crate) key: Option<Watched>,
    pub(crate) name: WatchedName,
    /// When the watch began, by the shard's clock.
    pub(crate) since_ms: u64,
}

/// All watches of a shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct Watches {
    watchers: BTreeMap<Watcher, Watch>,
    /// The watchers of each key.
    keys: BTreeMap<Watched, BTreeSet<Watcher>>,
    /// The size that `WATCHED_KEYS_MAX` limits.
    count: usize,
    /// A lower bound on the start times of all watches. The bound only saves a search, so replicas
    /// may differ in it.
    oldest_ms: u64,
}

/// The watch of one client.
#[derive(Clone, Debug)]
struct Watch {
    since_ms: u64,
    keys: BTreeMap<Watched, WatchedName>,
    is_broken: bool,
}

impl Watch {
    fn new(since_ms: u64) -> Self {
        Self { since_ms, keys: BTreeMap::new(), is_broken: false }
    }
}

impl Watches {
    /// Adds a key to a client's watch. The entry's time counts only for a new watch. An entry
    /// without a key restores a broken watch, and must be that watch's only entry, as in
    /// [`Watches::iter`].
    pub(crate) fn add(&mut self, WatchEntry { watcher, key, name, since_ms }: WatchEntry) {
        // A snapshot lists watches by client, not by age.
        let is_older = self.watchers.is_empty() || since_ms < self.oldest_ms;
        if is_older {
            self.oldest_ms = since_ms;
        }
        let count = &mut self.count;
        let watch = self.watchers.entry(watcher).or_insert_with(|| {
            *count += 1;
            Watch::new(since_ms)
        });
        watch.is_broken |= key.is_none();
        let Some(key) = key else { return };
        // More keys can't mend a broken watch.
        if watch.is_broken {
            return;
        }
        let is_new = watch.keys.insert(key, name).is_none();
        if !is_new {
            return;
        }
        self.keys.entry(key).or_default().insert(watcher);
        self.count += 1;
        while self.count > WATCHED_KEYS_MAX {
            self.evict_oldest();
        }
    }

    /// Breaks the oldest watch. A removed watch would start anew with its client's next key and
    /// miss the earlier keys; so a broken watch is removed only if no intact watch is left.
    fn evict_oldest(&mut self) {
        let age = |(id, watch): &(&Watcher, &Watch)| (watch.is_broken, watch.since_ms, **id);
        let Some((&watcher, watch)) = self.watchers.iter().min_by_key(age) else { return };
        if watch.is_broken {
            self.remove(watcher);
        } else {
            self.break_watch(watcher);
        }
    }

    /// Marks a client's watch as broken, so that its transaction aborts.
    fn break_watch(&mut self, watcher: Watcher) {
        let Some(watch) = self.watchers.get_mut(&watcher) else { return };
        watch.is_broken = true;
        let keys = std::mem::take(&mut watch.keys);
        self.forget_keys(watcher, &keys);
    }

    /// Ends a watch.
    fn remove(&mut self, watcher: Watcher) {
        if let Some(watch) = self.watchers.remove(&watcher) {
            self.count -= 1;
            self.forget_keys(watcher, &watch.keys);
        }
    }

    /// The start time of a client's watch, if there is one.
    pub(crate) fn since_ms(&self, watcher: Watcher) -> Option<u64> {
        self.watchers.get(&watcher).map(|watch| watch.since_ms)
    }

    /// The keys that a client watches, if its watch is there and not broken.
    fn keys_of(&self, watcher: Watcher) -> Option<&BTreeMap<Watched, WatchedName>> {
        self.watchers.get(&watcher).filter(|watch| !watch.is_broken).map(|watch| &watch.keys)
    }

    fn forget_keys(&mut self, watcher: Watcher, keys: &BTreeMap<Watched, WatchedName>) {
        self.count -= keys.len();
        for key in keys.keys() {
            if let Some(watchers) = self.keys.get_mut(key) {
                watchers.remove(&watcher);
                if watchers.is_empty() {
                    self.keys.remove(key);
                }
            }
        }
    }

    /// Breaks all watches on a changed key.
    pub(crate) fn touch(&mut self, key: Watched) {
        // The set is cloned, since each break removes a watcher from it.
        for watcher in self.keys.get(&key).cloned().unwrap_or_default() {
            self.break_watch(watcher);
        }
    }

    /// Changes each entry, and drops those for which `change` gives `None`. A watch that loses all
    /// its entries ends.
    pub(super) fn rewrite(&mut self, change: impl FnMut(WatchEntry) -> Option<WatchEntry>) {
        std::mem::take(self).iter().filter_map(change).for_each(|entry| self.add(entry));
    }

    /// The watched keys of some tables.
    pub(crate) fn keys_in(&self, is_in: impl Fn(TableId) -> bool) -> Vec<Watched> {
        self.keys.keys().copied().filter(|(at, _)| is_in(*at)).collect()
    }

    /// Drops the watches that are too old, since a client's node may never come back to end them.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        if now_ms < self.oldest_ms.saturating_add(WATCH_LIFETIME_MS) {
            return;
        }
        let is_old = |watch: &Watch| now_ms >= watch.since_ms.saturating_add(WATCH_LIFETIME_MS);
        let old = self.watchers.iter().filter(|(_, watch)| is_old(watch));
        for watcher in old.map(|(watcher, _)| *watcher).collect::<Vec<_>>() {
            self.remove(watcher);
        }
        self.oldest_ms = self.watchers.values().map(|watch| watch.since_ms).min().unwrap_or(now_ms);
    }

    /// Whether there are no watches.
    pub(crate) fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    /// All entries, by watcher and key. A broken watch has one entry without a key.
    pub(crate) fn iter(&self) -> impl Iterator<Item = WatchEntry> {
        self.watchers.iter().flat_map(|(&watcher, watch)| {
            let keys = watch.keys.iter().map(|(key, name)| (Some(*key), name.clone()));
            let keys = watch.is_broken.then_some((None, None)).into_iter().chain(keys);
            keys.map(move |(key, name)| WatchEntry { watcher, key, name, since_ms: watch.since_ms })
        })
    }

    /// A hash of all watches, for the state hash.
    pub(crate) fn digest(&self) -> u64 {
        self.iter().fold(0, |sum, WatchEntry { watcher, key, name, since_ms }| {
            let who = hash_words(watcher.node.into(), watcher.incarnation, watcher.client);
            let key = key.map_or(0, |(at, hash)| hash_words(at.number().into(), hash, 1));
            let key = name.map_or(key, |name| chain(key, &name));
            sum.wrapping_add(hash_words(who, key, since_ms))
        })
    }
}

impl Keyspace {
    /// Starts a client's watch on a key. Only a watch that `may_move` stores the key's name, by
    /// which a move of keys finds the watches to take along.
    pub(crate) fn watch(
        &mut self,
        watcher: Watcher,
        (at, key): (TableId, &[u8]),
        may_move: bool,
        since_ms: u64,
    ) {
        let name =
            may_move.then(|| hashed_part(key).iter().take(NAME_BYTES_MAX).copied().collect());
        let entry = WatchEntry { watcher, key: Some((at, self.hasher.hash(key))), name, since_ms };
        self.observers.get_or_insert_default().watches.add(entry);
    }

    /// The keys that a client watches, as locks name them, if the watch is intact. `None` if the
    /// watch is broken, is missing or has too few keys, or if one of its keys has expired.
    pub(crate) fn untouched(&self, watch: CheckedWatch, now_ms: u64) -> Option<Vec<LockedKey>> {
        let keys = self.watches()?.keys_of(watch.watcher).filter(|it| it.len() >= watch.keys)?;
        let is_untouched = keys.keys().all(|key| !self.has_expired(key, now_ms));
        is_untouched.then(|| keys.keys().map(|(at, hash)| (at.slot().0, *hash)).collect())
    }

    /// Ends a client's watch.
    pub(crate) fn unwatch(&mut self, watcher: Watcher) {
        if let Some(observers) = &mut self.observers {
            observers.watches.remove(watcher);
            self.drop_idle_observers();
        }
    }

    /// Restores the watches of a snapshot, after all its keys are restored. Restoring a key would
    /// break its watches.
    pub(crate) fn restore_watches(&mut self, watches: Watches) {
        if !watches.is_empty() {
            self.observers.get_or_insert_default().watches = watches;
        }
    }

    /// Drops watches that are too old.
    pub(crate) fn expire_watches(&mut self, now_ms: u64) {
        if let Some(observers) = &mut self.observers {
            observers.watches.expire(now_ms);
            self.drop_idle_observers();
        }
    }

    /// Whether a watched key has expired but was not purged yet. The purge will break the watch,
    /// but may lag behind.
    fn has_expired(&self, &(at, hash): &Watched, now_ms: u64) -> bool {
        self.slots.with_hash(at, &self.hasher, hash).any(|item| item.is_expired(now_ms))
    }

    /// The watches, if there are any.
    pub(crate) fn watches(&self) -> Option<&Watches> {
        self.observers.as_ref().map(|it| &it.watches).filter(|watches| !watches.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watcher(client: u64) -> Watcher {
        Watcher { node: 1, incarnation: 2, client }
    }

    fn entry(client: u64, key: Watched, since_ms: u64) -> WatchEntry {
        WatchEntry { watcher: watcher(client), key: Some(key), name: None, since_ms }
    }

    #[test]
    fn a_touch_ends_the_watches_of_that_key() {
        let (one, other) = ((TableId::new(1, 0), 7), (TableId::new(2, 0), 7));
        let mut watches = Watches::default();
        for (client, key) in [(1, one), (1, other), (2, other), (3, one)] {
            watches.add(entry(client, key, 5));
        }
        watches.touch(one);
        watches.add(entry(1, one, 6));
        let left = [(1, None), (2, Some(other)), (3, None)];
        assert!(
            watches
                .iter()
                .map(|it| (it.watcher, it.key, it.since_ms))
                .eq(left.map(|(client, key)| (watcher(client), key, 5)))
        );
        assert_eq!((watches.count, watches.keys.len()), (4, 1));
        watches.rewrite(|it| Some(WatchEntry { key: it.key.and(Some(one)), ..it }));
        assert_eq!(watches.keys_of(watcher(2)), Some(&BTreeMap::from([(one, None)])));
        assert!([1, 3].iter().all(|client| watches.keys_of(watcher(*client)).is_none()));
        (1..=3).for_each(|client| watches.remove(watcher(client)));
        assert!(watches.is_empty() && watches.digest() == 0 && watches.keys.is_empty());
    }

    #[test]
    fn the_oldest_watches_go() {
        let mut watches = Watches::default();
        for client in 0..=WATCHED_KEYS_MAX as u64 / 2 {
            watches.add(entry(client, (TableId::new(1, 0), client), client));
        }
        assert!(watches.count == WATCHED_KEYS_MAX && watches.keys_of(watcher(0)).is_none());
        watches.expire(WATCH_LIFETIME_MS + 9);
        assert!(watches.keys_of(watcher(9)).is_none() && watches.keys_of(watcher(10)).is_some());
    }

    #[test]
    fn a_client_with_too_many_keys_has_a_broken_watch() {
        let mut watches = Watches::default();
        for hash in 0..=WATCHED_KEYS_MAX as u64 {
            watches.add(entry(1, (TableId::new(1, 0), hash), 5));
        }
        assert!(watches.keys_of(watcher(1)).is_none() && watches.count == 1);
    }

    /// A restored replica adds watches in another order, yet must drop each at the same entry.
    #[test]
    fn watches_expire_in_whatever_order_they_were_added() {
        let mut watches = Watches::default();
        for (client, since_ms) in [(1, 9), (2, 5)] {
            watches.add(entry(client, (TableId::new(1, 0), client), since_ms));
        }
        watches.expire(WATCH_LIFETIME_MS + 5);
        assert!(watches.keys_of(watcher(2)).is_none() && watches.keys_of(watcher(1)).is_some());
    }
}
