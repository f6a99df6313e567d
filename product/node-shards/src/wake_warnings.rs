//! Warns lease holders of the keys that woken clients are about to change (P17, P37).
//!
//! In Redis, a push and the pop of a blocked client are one step. Here the pop is a later entry,
//! and no holder may show the state between the two. So before an entry that may wake a client, the
//! leader names keys, and the holders leave those keys to the leader for a while.
//!
//! A warning covers all keys in the commands of all blocked clients: `BLMOVE a b` also changes `b`,
//! and may so wake the next client. Keys travel as hash buckets, which bounds both sides' memory.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::Args;
use flotilla_kv::scripts::declared_keys;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use crate::leased_reads::bucket_of;
use crate::replicas::Replicas;

/// A warning counts for this long.
const WARNING_MICROS: u64 = 2_000_000;
/// The leader repeats a warning this often, so that a delayed repeat still arrives in time.
const REPEAT_MICROS: u64 = WARNING_MICROS / 4;

/// The leader's side: the keys of a shard's blocked clients.
#[derive(Debug, Default)]
pub(super) struct BlockedKeys {
    /// The number of keys in each used bucket.
    counts: BTreeMap<u16, usize>,
    /// The buckets that need no further warning before `repeat_at`.
    warned: BTreeSet<u16>,
    /// The used buckets that are not in `warned`.
    unwarned: BTreeSet<u16>,
    /// The time at which all used buckets need a warning again.
    repeat_at: Time,
}

impl BlockedKeys {
    /// Adds the keys of a client that blocks.
    pub(super) fn add(&mut self, command: Args<'_>) {
        for bucket in buckets_of(command) {
            *self.counts.entry(bucket).or_default() += 1;
            if !self.warned.contains(&bucket) {
                self.unwarned.insert(bucket);
            }
        }
    }

    /// Removes the keys of a client that waits no more.
    pub(super) fn remove(&mut self, command: Args<'_>) {
        for bucket in buckets_of(command) {
            let count = self.counts.get_mut(&bucket).expect("the client's keys were added");
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&bucket);
                self.unwarned.remove(&bucket);
            }
        }
    }

    /// Makes the next warning name all buckets.
    pub(super) fn forget_warnings(&mut self) {
        self.repeat_at = Time(0);
    }

    /// Returns the buckets that lack a recent warning, which the caller must now send.
    pub(super) fn take_unwarned(&mut self, now: Time) -> Vec<u16> {
        if self.repeat_at <= now {
            self.repeat_at = now + REPEAT_MICROS;
            self.warned.clear();
            self.unwarned = self.counts.keys().copied().collect();
        }
        self.warned.extend(&self.unwarned);
        std::mem::take(&mut self.unwarned).into_iter().collect()
    }
}

/// A holder's side: the times until which a pop may be due that is not even in the log yet.
#[derive(Debug, Default)]
pub struct Warnings {
    /// The end of the latest warning about all keys.
    any_key_until: Time,
    /// The end of the latest warning about each bucket.
    buckets_until: BTreeMap<u16, Time>,
    /// The latest time in `buckets_until`.
    latest: Time,
}

impl Warnings {
    /// The warnings of a new replica, which has missed those that count until this time.
    fn missed_until(any_key_until: Time) -> Self {
        Self { any_key_until, ..Self::default() }
    }

    /// Records a warning about these buckets.
    pub(super) fn add(&mut self, buckets: &[u16], now: Time) {
        self.latest = now + WARNING_MICROS;
        self.buckets_until.extend(buckets.iter().map(|bucket| (*bucket, self.latest)));
    }

    /// Whether a woken client may be about to change this key.
    #[inline]
    pub fn covers(&self, key: &[u8], now: Time) -> bool {
        let until = self.buckets_until.get(&(bucket_of(key) as u16));
        now < self.any_key_until || until.is_some_and(|until| now < *until)
    }

    /// Whether any warning counts.
    #[inline]
    pub(super) fn is_active(&self, now: Time) -> bool {
        now < self.any_key_until.max(self.latest)
    }
}

/// A node's side: hands the leaders' warnings to its replicas.
#[derive(Debug, Default)]
pub(super) struct PeerWarnings {
    /// The end of the latest warning, for replicas that start later.
    warned_until: Time,
}

impl PeerWarnings {
    /// Records that a warning about any key of these shards may be lost.
    pub(super) fn on_waking(
        &mut self,
        replicas: &mut Replicas,
        concerns: impl Fn(ShardId) -> bool,
        now: Time,
    ) {
        self.warned_until = now + WARNING_MICROS;
        for replica in replicas.values_mut().filter(|replica| concerns(replica.shard)) {
            replica.unapplied.warnings.any_key_until = now + WARNING_MICROS;
        }
    }

    /// Records a warning about some keys of a shard.
    pub(super) fn on_waking_keys(
        &mut self,
        replicas: &mut Replicas,
        shard: ShardId,
        buckets: &[u16],
        now: Time,
    ) {
        self.warned_until = now + WARNING_MICROS;
        if let Some(replica) = replicas.get_mut(shard) {
            replica.unapplied.warnings.add(buckets, now);
        }
    }

    /// The warnings of a replica that starts. The leader takes this node for warned, and repeats
    /// nothing for a while.
    pub(super) fn for_new_replica(&self) -> Warnings {
        Warnings::missed_until(self.warned_until)
    }
}

/// The bucket of each key that a blocked client's command names.
fn buckets_of(command: Args<'_>) -> Vec<u16> {
    let keys = declared_keys(command);
    keys.into_iter().map(|key| bucket_of(key) as u16).collect()
}
