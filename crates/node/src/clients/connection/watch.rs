//! The keys that a client watches (`WATCH`). Their shards notice changes (P8); the node keeps the
//! names, since keys may move before `EXEC` (P14).

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::{Args, WatchCheck};
use flotilla_raft::Time;
use flotilla_shard::{LEVEL_2, ShardId, slot_of};

use crate::context::Context;
use crate::limits::{WATCH_AGE_MAX_MICROS, WATCHED_BYTES_MAX};

/// A watch's number has its client's id in this many low bits, and a counter above them.
const CLIENT_BITS: u32 = 40;
/// The memory of a watched key besides its name, bytes.
const KEY_BYTES: usize = 64;

/// A client's current or next watch.
#[derive(Debug)]
pub(crate) struct Watch {
    number: u64,
    /// The database and the name of each key.
    keys: BTreeSet<(u8, Vec<u8>)>,
    bytes: usize,
    since: Time,
}

/// The checks of one watch, by the shards that have its keys.
pub(crate) type WatchChecks = BTreeMap<ShardId, WatchCheck>;

impl Watch {
    /// A watch without keys. A client's first watch has the client's id as its number.
    pub(super) fn new(number: u64) -> Self {
        Self { number, keys: BTreeSet::new(), bytes: 0, since: Time(0) }
    }

    /// Whether the keys of a `WATCH` stay within the limit.
    pub(crate) fn has_room_for(&self, args: Args<'_>) -> bool {
        self.bytes + args.bytes().len() + args.len() * KEY_BYTES <= WATCHED_BYTES_MAX
    }

    /// Adds the keys of a `WATCH`. Returns the watch with which that command can start again.
    pub(super) fn add(&mut self, args: Args<'_>, now: Time) -> Self {
        if self.keys.is_empty() {
            self.since = now;
        }
        let mut before = Self::new(self.number);
        let keys = args.iter().skip(1).map(|key| (args.database(), key.to_vec()));
        before.keys.extend(keys.clone().filter(|key| self.keys.contains(key)));
        for key in keys {
            let bytes = key.1.len() + KEY_BYTES;
            self.bytes += if self.keys.insert(key) { bytes } else { 0 };
        }
        before
    }

    /// Ends the watch, and returns it. The next watch gets another number, since a shard that
    /// misses the end keeps this watch.
    pub(crate) fn end(&mut self) -> Self {
        let step = u64::from(!self.keys.is_empty()) << CLIENT_BITS;
        std::mem::replace(self, Self::new((self.number + step) & i64::MAX.unsigned_abs()))
    }

    /// The number by which the shards know the watch.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// The checks under the node's present map.
    pub(crate) fn checks(&self, cx: &Context) -> WatchChecks {
        let mut checks = WatchChecks::new();
        for shard in
            self.keys.iter().filter_map(|(_, key)| cx.map.as_ref()?.owner_in(slot_of(key), key))
        {
            let check = checks.entry(shard).or_insert(WatchCheck { number: self.number, keys: 0 });
            check.keys += usize::from(cx.level >= LEVEL_2);
        }
        checks
    }

    /// Whether a key is watched.
    pub(crate) fn contains(&self, database: u8, key: &[u8]) -> bool {
        self.keys.contains(&(database, key.to_vec()))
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
