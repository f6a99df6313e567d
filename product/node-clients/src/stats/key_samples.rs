//! Tells the leaders of the uses of keys that they don't see, for `OBJECT FREQ`: reads under a read
//! lease, and the keys that scripts use without declaring them.
//!
//! A leader counts one sample for [`MEAN_GAP`] uses. The samples leave in batches, and a lost batch
//! only makes its keys look colder.

use std::collections::BTreeMap;

use flotilla_kv::Args;
use flotilla_kv::command::entry_of;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::Control;
use flotilla_node_shards::Shards;
use flotilla_node_shards::leader::hot_keys::{MEAN_GAP, hash_of};
use flotilla_raft::Time;
use flotilla_shard::{ShardId, slot_of};

/// One of this many uses is a sample. The gap is odd, since a client may repeat its commands with
/// an even period.
pub(crate) const SAMPLE_GAP: u64 = MEAN_GAP as u64 - 1;
/// A sample waits this long for further ones.
const DELAY_MICROS: u64 = 100_000;
/// The most keys of one shard in a batch.
const KEYS_MAX: usize = 1_024;

/// The samples that their leaders don't know yet.
#[derive(Debug, Default)]
pub(crate) struct KeySamples {
    /// The number of samples, by shard and by the hash of the key.
    unsent: BTreeMap<ShardId, BTreeMap<u64, u32>>,
    /// The calls that have not added up to a sample yet.
    calls: u64,
    due_at: Option<Time>,
}

impl KeySamples {
    /// Counts `calls` calls, each of which has used all these keys.
    #[cold]
    pub(crate) fn add<'a>(
        &mut self,
        facts: &Facts,
        keys: impl IntoIterator<Item = (u8, &'a [u8])>,
        calls: u64,
    ) {
        self.calls += calls;
        let samples = u32::try_from(self.calls / SAMPLE_GAP).unwrap_or(u32::MAX);
        self.calls %= SAMPLE_GAP;
        let Some(map) = facts.map.as_ref().filter(|_| samples > 0) else { return };
        for (database, key) in keys {
            let Some(shard) = map.owner_in(slot_of(key), key) else { continue };
            let unsent = self.unsent.entry(shard).or_default();
            if unsent.len() < KEYS_MAX {
                let sum = unsent.entry(hash_of(database, key)).or_default();
                *sum = sum.saturating_add(samples);
            }
            self.due_at.get_or_insert(facts.last_now.time + DELAY_MICROS);
        }
    }

    /// The time of the next batch.
    pub(crate) fn deadline(&self) -> Time {
        self.due_at.unwrap_or(Time::NEVER)
    }

    /// Passes the samples to their leaders, if that is due.
    pub(crate) fn send(&mut self, facts: &Facts, io: &mut Io, shards: &mut Shards, now: Time) {
        if self.due_at.take_if(|due_at| *due_at <= now).is_none() {
            return;
        }
        for (shard, samples) in std::mem::take(&mut self.unsent) {
            let samples: Vec<_> = samples.into_iter().collect();
            match shards.target_of(facts, io, shard) {
                Some((_, leader)) if leader == facts.me => {
                    shards.on_key_samples(facts, shard, &samples);
                }
                Some((_, leader)) if facts.has(Gate::LoadReports) => {
                    io.queue_control(leader, &Control::KeySamples(shard, samples));
                }
                _ => {}
            }
        }
    }
}

/// A command's keys, each with its database.
pub(crate) fn keys_of(args: Args<'_>) -> impl Iterator<Item = (u8, &[u8])> {
    let keys = entry_of(args).and_then(|spec| spec.keys(args).ok());
    keys.into_iter().flatten().map(move |(_, key)| (args.database(), key))
}
