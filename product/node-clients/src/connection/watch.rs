//! The keys that a client watches (`WATCH`), as its node knows them.
//!
//! A *watch* is all keys from a client's first `WATCH` until `EXEC`, `DISCARD` or `UNWATCH`. The
//! shards record the watch under its number, and notice the changes (`exec/watch.rs`). The node
//! keeps the keys' names, since keys may move to another shard before `EXEC`. At `EXEC`, the node
//! tells each present owner how many keys the watch must have there. So a watch that any shard has
//! broken or dropped never looks intact.
//!
//! A key is *unconfirmed* from its `WATCH` until that command's `OK`. The node never registers a
//! confirmed key again: a changed key would look unchanged in its next shard.

use std::collections::BTreeMap;

use flotilla_kv::{Args, WatchCheck};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::limits::{WATCH_AGE_MAX_MICROS, WATCHED_BYTES_MAX};
use flotilla_node_requests::WatchChecks;
use flotilla_raft::Time;
use flotilla_shard::slot_of;

/// A watch's number has its client's id in this many low bits, and a counter above them.
const CLIENT_BITS: u32 = 40;
/// The memory of a watched key besides its name, bytes.
const KEY_BYTES: usize = 64;

/// A client's current or next watch.
#[derive(Debug)]
pub(crate) struct Watch {
    /// The number by which the shards know the watch.
    number: u64,
    /// The database and the name of each key, and whether its `WATCH` has succeeded.
    keys: BTreeMap<(u8, Vec<u8>), bool>,
    /// The memory of the keys, with `KEY_BYTES` for each.
    bytes: usize,
    /// The arrival of the first `WATCH`.
    since: Time,
}

impl Watch {
    /// A watch without keys. A client's first watch has the client's id as its number.
    pub(super) fn new(number: u64) -> Self {
        Self { number, keys: BTreeMap::new(), bytes: 0, since: Time(0) }
    }

    /// Whether the keys of a `WATCH` stay within the limit.
    pub(crate) fn has_room_for(&self, args: Args<'_>) -> bool {
        self.bytes + args.bytes().len() + args.len() * KEY_BYTES <= WATCHED_BYTES_MAX
    }

    /// Adds the keys of a `WATCH` as unconfirmed. Returns the watch with which that command can
    /// start again after a move of keys: the same number, and those of its keys that were confirmed
    /// before.
    pub(super) fn add(&mut self, args: Args<'_>, now: Time) -> Self {
        if self.keys.is_empty() {
            self.since = now;
        }
        let mut before = Self::new(self.number);
        for key in keys_of(args) {
            match self.keys.get(&key) {
                Some(true) => _ = before.keys.insert(key, true),
                Some(false) => {}
                None => {
                    self.bytes += key.1.len() + KEY_BYTES;
                    self.keys.insert(key, false);
                }
            }
        }
        before
    }

    /// Records that a `WATCH` has succeeded.
    pub(super) fn confirm(&mut self, args: Args<'_>) {
        self.keys.extend(keys_of(args).map(|key| (key, true)));
    }

    /// Whether a `WATCH` repeats a key of one that is still open or has failed.
    pub(crate) fn repeats_unconfirmed(&self, args: Args<'_>) -> bool {
        keys_of(args).any(|key| self.keys.get(&key) == Some(&false))
    }

    /// Whether any `WATCH` has succeeded.
    pub(crate) fn has_begun(&self) -> bool {
        self.keys.values().any(|is_confirmed| *is_confirmed)
    }

    /// Ends the watch, and returns it. The next watch gets another number, since a shard that
    /// misses the end keeps this watch.
    pub(crate) fn end(&mut self) -> Self {
        // No shard knows a watch without keys, so its number can stay. The mask keeps the number
        // within a positive `i64`.
        let step = u64::from(!self.keys.is_empty()) << CLIENT_BITS;
        std::mem::replace(self, Self::new((self.number + step) & i64::MAX.unsigned_abs()))
    }

    /// The number by which the shards know the watch.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// The check that each shard must make at `EXEC`, under the node's present slot map.
    pub(crate) fn checks(&self, facts: &Facts) -> WatchChecks {
        let mut checks = WatchChecks::default();
        for shard in
            self.keys.keys().filter_map(|(_, key)| facts.map.as_ref()?.owner_in(slot_of(key), key))
        {
            let check = checks.get_or_insert(shard, || WatchCheck { number: self.number, keys: 0 });
            check.keys += 1;
        }
        checks
    }

    /// Whether a `WATCH` of this key has succeeded.
    pub(crate) fn contains(&self, database: u8, key: &[u8]) -> bool {
        self.keys.get(&(database, key.to_vec())) == Some(&true)
    }

    /// The number of watched keys.
    pub(crate) fn keys(&self) -> usize {
        self.keys.len()
    }

    /// Whether the shards may have dropped the watch by now. The keys then count as modified.
    pub(crate) fn is_too_old(&self, now: Time) -> bool {
        !self.keys.is_empty() && now.since(self.since) > WATCH_AGE_MAX_MICROS
    }
}

/// The database and the name of each key of a `WATCH`.
fn keys_of(args: Args<'_>) -> impl Iterator<Item = (u8, Vec<u8>)> {
    args.iter().skip(1).map(move |key| (args.database(), key.to_vec()))
}
