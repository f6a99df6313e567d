//! Estimates of how often keys are used, for `OBJECT FREQ` and so for `redis-cli --hotkeys`.
//!
//! The leader of a shard sees all of its reads and writes, whichever node the clients use. It
//! samples one command in [`MEAN_GAP`] and counts the command's keys in a small table. Keys that
//! share a bucket wear each other's count down, so the frequent key keeps the bucket [Boyer and
//! Moore, 1981]. Counts halve every minute. They are not replicated and end with the term.
//!
//! A script counts for its declared keys. Other nodes send samples of the uses that the leader does
//! not see (`node-clients/stats/key_samples.rs`).
//!
//! Eviction counts the uses of every key, but only in caches and under an LRU or LFU policy. These
//! samples work without eviction, in fixed memory. `OBJECT FREQ` replies with the greater number.

use flotilla_kv::Args;
use flotilla_kv::command::Role;
use flotilla_kv::entry::Chunk;
use flotilla_kv::scripts::ScriptCall;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::access_times::entry_with_keys;

/// The mean number of commands from one sample to the next.
pub const MEAN_GAP: usize = 32;
/// The multiplier of Fibonacci hashing, which scatters the gaps without a random generator.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
/// The number of keys that are counted at a time.
const BUCKETS: usize = 256;
/// All counts halve after this time.
const HALF_LIFE_MS: u64 = 60_000;

/// The sampled keys of a shard.
#[derive(Debug, Default)]
pub(crate) struct HotKeys {
    /// A key's hash and its number of samples. Empty before the first sample.
    buckets: Vec<(u64, u32)>,
    /// The number of commands to skip before the next sample.
    gap: usize,
    /// The number of all samples so far.
    samples: u64,
    /// The time of the shard's clock at which the counts were last halved.
    halved_at_ms: u64,
}

impl HotKeys {
    /// Counts a read at this time of the shard's clock.
    #[inline]
    pub(crate) fn count_read(&mut self, args: Args<'_>, now_ms: u64) {
        match self.gap.checked_sub(1) {
            Some(gap) => self.gap = gap,
            None => self.sample(args, now_ms),
        }
    }

    /// Counts the commands of a batch of writes.
    pub(crate) fn count_writes(&mut self, batch: Chunk<'_>, now_ms: u64) {
        let mut commands = batch.commands();
        while self.gap < commands.len()
            && let Some(command) = commands.nth(self.gap)
        {
            self.sample(command.args, now_ms);
        }
        self.gap -= commands.len();
    }

    /// The frequency of a key on Redis's logarithmic scale, where a hundred uses give about 10, and
    /// 300,000 give 250. A key that was sampled once at most has 0.
    pub(crate) fn frequency(&mut self, database: u8, key: &[u8], now_ms: u64) -> u8 {
        self.age(now_ms);
        let hash = hash_of(database, key);
        match self.buckets.get(hash as usize % BUCKETS) {
            Some(&(owner, samples @ 2..)) if owner == hash => {
                let uses = samples as usize * MEAN_GAP;
                // Redis's counter begins at 5, and grows with the square root of the uses.
                u8::try_from(5 + (uses / 5).isqrt()).unwrap_or(u8::MAX)
            }
            _ => 0,
        }
    }

    /// Counts a command that stands for [`MEAN_GAP`] commands.
    #[cold]
    pub(super) fn sample(&mut self, args: Args<'_>, now_ms: u64) {
        self.samples += 1;
        // The gaps are irregular, since a fixed one could always hit the same command of a client's
        // cycle. They range from 0 to `2 * MEAN_GAP - 2`, so the samples are `MEAN_GAP` apart on
        // average.
        self.gap = (self.samples.wrapping_mul(GOLDEN_RATIO) >> 32) as usize % (2 * MEAN_GAP - 1);
        self.age(now_ms);
        let mut count = |key| self.count(hash_of(args.database(), key), 1);
        if let Some(keys) = ScriptCall::keys_of(args) {
            return keys.for_each(count);
        }
        let Some(spec) = entry_with_keys(args) else { return };
        if spec.has_one_key() {
            args.get(1).into_iter().for_each(count);
        } else if !matches!(spec.role, Role::Object | Role::Frequency | Role::IdleTime) {
            // `OBJECT` only asks about a key, and does not count as a use of it.
            spec.keys(args).into_iter().flatten().for_each(|(_, key)| count(key));
        }
    }

    /// Counts the samples that a node has taken, by the hashes of their keys.
    pub(crate) fn add_samples(&mut self, samples: &[(u64, u32)], now_ms: u64) {
        self.age(now_ms);
        for (hash, count) in samples {
            self.count(*hash, *count);
        }
    }

    /// Counts samples of the key with this hash.
    fn count(&mut self, hash: u64, count: u32) {
        if self.buckets.is_empty() {
            self.buckets = vec![(0, 0); BUCKETS];
        }
        match &mut self.buckets[hash as usize % BUCKETS] {
            (owner, samples) if *owner == hash => *samples = samples.saturating_add(count),
            (_, samples) if *samples > count => *samples -= count,
            bucket => *bucket = (hash, count),
        }
    }

    /// Halves the counts once for each half-life that has passed.
    fn age(&mut self, now_ms: u64) {
        let halvings = now_ms.saturating_sub(self.halved_at_ms) / HALF_LIFE_MS;
        if halvings > 0 {
            self.halved_at_ms = now_ms;
            // A `u32` can't be shifted by more than 31 bits.
            for (_, samples) in &mut self.buckets {
                *samples >>= halvings.min(31);
            }
        }
    }
}

/// The hash by which a key is counted. All nodes must agree on it.
pub fn hash_of(database: u8, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, database.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_kv::ArgsBuf;

    #[test]
    fn frequent_keys_stand_out_and_fade() {
        let mut hot = HotKeys::default();
        for round in 0..20_000 {
            let warm = (round % 20 == 0).then(|| "warm".to_owned());
            for key in ["hot".to_owned(), format!("cold{round}")].into_iter().chain(warm) {
                hot.count_read(ArgsBuf::from_slices(&[b"GET", key.as_bytes()]).as_args(), 0);
            }
        }
        // Redis gives 68 for 20,000 uses and 19 for 1,000.
        assert!((62..=74).contains(&hot.frequency(0, b"hot", 0)));
        assert!((13..=24).contains(&hot.frequency(0, b"warm", 0)));
        assert!((0..20_000).all(|key| hot.frequency(0, format!("cold{key}").as_bytes(), 0) == 0));
        assert_eq!(hot.frequency(1, b"hot", 0), 0, "another database");
        assert_eq!(hot.frequency(0, b"hot", 10 * HALF_LIFE_MS), 0);
    }
}
