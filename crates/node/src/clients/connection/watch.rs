//! The keys that a client watches (`WATCH`), as far as its node knows them. The shards keep the
//! keys themselves (P8).

use flotilla_raft::Time;
use flotilla_shard::ShardId;

use crate::limits::WATCH_AGE_MAX_MICROS;

/// A watch's number has its client's id in this many low bits, and a counter above them.
const CLIENT_BITS: u32 = 40;

/// A client's current or next watch.
#[derive(Debug)]
pub(crate) struct Watch {
    number: u64,
    shards: Vec<ShardId>,
    keys: usize,
    since: Time,
}

impl Watch {
    /// The first watch of the client with this id.
    pub(super) fn new(client_id: u64) -> Self {
        Self { number: client_id, shards: Vec::new(), keys: 0, since: Time(0) }
    }

    /// Records `keys` more keys in `shard`.
    pub(super) fn add(&mut self, shard: ShardId, keys: usize, now: Time) {
        if self.keys == 0 {
            self.since = now;
        }
        self.keys += keys;
        if !self.shards.contains(&shard) {
            self.shards.push(shard);
        }
    }

    /// Ends the watch, and returns its number and its shards. The next watch gets another number,
    /// since a shard that misses the end keeps this watch.
    pub(crate) fn end(&mut self) -> (u64, Vec<ShardId>) {
        let number = self.number;
        if std::mem::take(&mut self.keys) > 0 {
            self.number = (number + (1 << CLIENT_BITS)) & i64::MAX.unsigned_abs();
        }
        (number, std::mem::take(&mut self.shards))
    }

    /// The number by which the shards know the watch.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// The shards with watched keys.
    pub(crate) fn shards(&self) -> &[ShardId] {
        &self.shards
    }

    /// The number of watched keys.
    pub(crate) fn keys(&self) -> usize {
        self.keys
    }

    /// Whether the shards may have dropped the watch by now. The keys then count as modified.
    pub(crate) fn is_too_old(&self, now: Time) -> bool {
        self.keys > 0 && now.since(self.since) > WATCH_AGE_MAX_MICROS
    }
}
