//! The keys that a client watches (`WATCH`). Their shards notice changes (P8); the node keeps the
//! names, since keys may move before `EXEC` (P14).

use std::collections::BTreeMap;

use flotilla_kv::{Args, WatchCheck};
use flotilla_raft::Time;
use flotilla_shard::{Gate, slot_of};

use crate::context::Context;
use crate::limits::{WATCH_AGE_MAX_MICROS, WATCHED_BYTES_MAX};
use crate::requests::WatchChecks;

/// A watch's number has its client's id in this many low bits, and a counter above them.
const CLIENT_BITS: u32 = 40;
/// The memory of a watched key besides its name, bytes.
const KEY_BYTES: usize = 64;

/// A client's current or next watch.
#[derive(Debug)]
pub(crate) struct Watch {
    number: u64,
    /// The database and the name of each key, and whether its `WATCH` has succeeded.
    keys: BTreeMap<(u8, Vec<u8>), bool>,
    bytes: usize,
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

    /// Adds the keys of a `WATCH`. Returns the watch with which that command can start again.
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
        let step = u64::from(!self.keys.is_empty()) << CLIENT_BITS;
        std::mem::replace(self, Self::new((self.number + step) & i64::MAX.unsigned_abs()))
    }

    /// The number by which the shards know the watch.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// The checks under the node's present map.
    pub(crate) fn checks(&self, cx: &Context) -> WatchChecks {
        let mut checks = WatchChecks::default();
        for shard in
            self.keys.keys().filter_map(|(_, key)| cx.map.as_ref()?.owner_in(slot_of(key), key))
        {
            let check = checks.get_or_insert(shard, || WatchCheck { number: self.number, keys: 0 });
            check.keys += usize::from(cx.has(Gate::KeyMoves));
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

fn keys_of(args: Args<'_>) -> impl Iterator<Item = (u8, Vec<u8>)> {
    args.iter().skip(1).map(move |key| (args.database(), key.to_vec()))
}
