//! Keys that clients watch for a transaction (`WATCH`).
//!
//! Watches are replicated state: on all replicas the same entry breaks a watch, namely the first
//! entry that touches one of its keys. So a transaction can check its watch within its own entry.
//! Keys are identified by their hashes; a collision causes a needless retry of a transaction.
//!
//! Invariants: `watchers` and `keys` hold the same pairs, and `count` is the number of pairs plus
//! the number of watchers; a broken watch has no keys, and stays broken until it ends.

use std::collections::{BTreeMap, BTreeSet};

use super::Keyspace;
use super::slots::TableId;
use crate::hashing::hash_words;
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

/// A key, by its table and hash.
pub(crate) type Watched = (TableId, u64);

/// All watches of a shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct Watches {
    watchers: BTreeMap<Watcher, Watch>,
    keys: BTreeMap<Watched, BTreeSet<Watcher>>,
    count: usize,
    /// A lower bound on the start times of all watches.
    oldest_ms: u64,
}

/// The watch of one client.
#[derive(Clone, Debug)]
struct Watch {
    since_ms: u64,
    keys: BTreeSet<Watched>,
    is_broken: bool,
}

impl Watch {
    fn new(since_ms: u64) -> Self {
        Self { since_ms, keys: BTreeSet::new(), is_broken: false }
    }
}

impl Watches {
    /// Adds a key to a client's watch; `None` marks the watch as broken.
    pub(crate) fn add(&mut self, watcher: Watcher, key: Option<Watched>, now_ms: u64) {
        // A snapshot lists watches by client, not by age.
        let is_older = self.watchers.is_empty() || now_ms < self.oldest_ms;
        if is_older {
            self.oldest_ms = now_ms;
        }
        let count = &mut self.count;
        let watch = self.watchers.entry(watcher).or_insert_with(|| {
            *count += 1;
            Watch::new(now_ms)
        });
        watch.is_broken |= key.is_none();
        let Some(key) = key.filter(|key| !watch.is_broken && watch.keys.insert(*key)) else {
            return;
        };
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

    /// Ends a watch, and returns its keys if it existed and was not broken.
    pub(crate) fn remove(&mut self, watcher: Watcher) -> Option<BTreeSet<Watched>> {
        let watch = self.watchers.remove(&watcher)?;
        self.count -= 1;
        self.forget_keys(watcher, &watch.keys);
        (!watch.is_broken).then_some(watch.keys)
    }

    /// The start time of a client's watch, if there is one.
    pub(crate) fn since_ms(&self, watcher: Watcher) -> Option<u64> {
        self.watchers.get(&watcher).map(|watch| watch.since_ms)
    }

    /// The keys that a client watches, if its watch is there and not broken.
    pub(crate) fn keys_of(&self, watcher: Watcher) -> Option<&BTreeSet<Watched>> {
        self.watchers.get(&watcher).filter(|watch| !watch.is_broken).map(|watch| &watch.keys)
    }

    fn forget_keys(&mut self, watcher: Watcher, keys: &BTreeSet<Watched>) {
        self.count -= keys.len();
        for key in keys {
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
        for watcher in self.keys.get(&key).cloned().unwrap_or_default() {
            self.break_watch(watcher);
        }
    }

    /// Moves watched keys to other tables.
    pub(crate) fn move_keys(&mut self, moved: &[(Watched, Watched)]) {
        let taken: Vec<_> = moved.iter().map(|(old, _)| self.keys.remove(old)).collect();
        for ((old, _), watcher) in pairs(moved, &taken) {
            self.watchers.entry(watcher).and_modify(|watch| _ = watch.keys.remove(old));
        }
        for ((_, new), watcher) in pairs(moved, &taken) {
            self.watchers.entry(watcher).and_modify(|watch| _ = watch.keys.insert(*new));
            self.keys.entry(*new).or_default().insert(watcher);
        }
    }

    /// The watched keys of some tables.
    pub(crate) fn keys_in(&self, is_in: impl Fn(TableId) -> bool) -> Vec<Watched> {
        self.keys.keys().copied().filter(|(at, _)| is_in(*at)).collect()
    }

    /// Drops the watches that are too old.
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

    /// All (watcher, key, start time) triples; a broken watch has no key.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Watcher, Option<Watched>, u64)> {
        self.watchers.iter().flat_map(|(watcher, watch)| {
            let broken = watch.is_broken.then_some(None);
            let keys = broken.into_iter().chain(watch.keys.iter().copied().map(Some));
            keys.map(|key| (*watcher, key, watch.since_ms))
        })
    }

    /// A hash of all watches.
    pub(crate) fn digest(&self) -> u64 {
        self.iter().fold(0, |sum, (watcher, key, since_ms)| {
            let who = hash_words(watcher.node.into(), watcher.incarnation, watcher.client);
            let key = key.map_or(0, |(at, hash)| hash_words(at.number().into(), hash, 1));
            sum.wrapping_add(hash_words(who, key, since_ms))
        })
    }
}

/// Pairs each key with each of its watchers.
fn pairs<'a, K>(
    keys: &'a [K],
    watchers: &'a [Option<BTreeSet<Watcher>>],
) -> impl Iterator<Item = (&'a K, Watcher)> {
    let with_key = |(key, watchers): (&'a K, &'a Option<BTreeSet<Watcher>>)| {
        watchers.iter().flatten().map(move |watcher| (key, *watcher))
    };
    keys.iter().zip(watchers).flat_map(with_key)
}

impl Keyspace {
    /// Starts a client's watch on a key.
    pub(crate) fn watch(&mut self, watcher: Watcher, at: TableId, key: &[u8], now_ms: u64) {
        let hash = self.hasher.hash(key);
        self.observers.get_or_insert_default().watches.add(watcher, Some((at, hash)), now_ms);
    }

    /// Ends a client's watch; returns whether the watch existed and no key was touched or expired.
    pub(crate) fn unwatch(&mut self, watcher: Watcher, now_ms: u64) -> bool {
        let Some(observers) = &mut self.observers else { return false };
        let keys = observers.watches.remove(watcher);
        self.drop_idle_observers();
        keys.is_some_and(|keys| !keys.iter().any(|key| self.has_expired(key, now_ms)))
    }

    /// Restores the watches of a snapshot, after all its keys are restored.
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

    /// Whether a watched key has expired but was not purged yet.
    pub(super) fn has_expired(&self, &(at, hash): &Watched, now_ms: u64) -> bool {
        let of_hash = self.slots.get(at).map(|table| table.with_hash(&self.hasher, hash));
        of_hash.into_iter().flatten().any(|item| item.is_expired(now_ms))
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

    #[test]
    fn a_touch_ends_the_watches_of_that_key() {
        let (one, other) = ((TableId::new(1, 0), 7), (TableId::new(2, 0), 7));
        let mut watches = Watches::default();
        for (client, key) in [(1, one), (1, other), (2, other), (3, one)] {
            watches.add(watcher(client), Some(key), 5);
        }
        watches.touch(one);
        watches.add(watcher(1), Some(one), 6);
        let left = [(1, None), (2, Some(other)), (3, None)];
        assert!(watches.iter().eq(left.map(|(client, key)| (watcher(client), key, 5))));
        assert_eq!((watches.count, watches.keys.len()), (4, 1));
        watches.move_keys(&[(one, other), (other, one)]);
        assert_eq!(watches.remove(watcher(2)), Some(BTreeSet::from([one])));
        assert!([1, 3].iter().all(|client| watches.remove(watcher(*client)).is_none()));
        assert!(watches.is_empty() && watches.digest() == 0 && watches.keys.is_empty());
    }

    #[test]
    fn the_oldest_watches_go() {
        let mut watches = Watches::default();
        for client in 0..=WATCHED_KEYS_MAX as u64 / 2 {
            watches.add(watcher(client), Some((TableId::new(1, 0), client)), client);
        }
        assert!(watches.count == WATCHED_KEYS_MAX && watches.remove(watcher(0)).is_none());
        watches.expire(WATCH_LIFETIME_MS + 9);
        assert!(watches.remove(watcher(9)).is_none() && watches.remove(watcher(10)).is_some());
    }

    #[test]
    fn a_client_with_too_many_keys_has_a_broken_watch() {
        let mut watches = Watches::default();
        for hash in 0..=WATCHED_KEYS_MAX as u64 {
            watches.add(watcher(1), Some((TableId::new(1, 0), hash)), 5);
        }
        assert!(watches.remove(watcher(1)).is_none() && watches.is_empty());
    }

    /// A restored replica adds watches in another order, yet must drop each at the same entry.
    #[test]
    fn watches_expire_in_whatever_order_they_were_added() {
        let mut watches = Watches::default();
        for (client, since_ms) in [(1, 9), (2, 5)] {
            watches.add(watcher(client), Some((TableId::new(1, 0), client)), since_ms);
        }
        watches.expire(WATCH_LIFETIME_MS + 5);
        assert!(watches.remove(watcher(2)).is_none() && watches.remove(watcher(1)).is_some());
    }
}
