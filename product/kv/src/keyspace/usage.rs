//! The record of recent and frequent key uses, by which eviction ranks keys (P27).
//!
//! Only a leader that may evict keeps the record, and a new leader begins without one. The record
//! is no replicated state: the leader's choice of keys reaches the replicas in an entry
//! (`eviction.rs`). So every approximation here can only make that choice worse. Reads record their
//! uses through a shared reference, with relaxed loads and stores that may lose an update.
//!
//! A tick of the usage clock lasts for a 32nd as many uses as there are keys. A key's *coldness* is
//! its age in ticks, plus a penalty for a low weight. Eviction takes the coldest keys.
//!
//! A set-associative table has one 32-bit record per key. A full bucket drops its coldest record,
//! so records of evicted keys stay for a while, and a key that returns is known.
//!
//! | bits | field of a record |
//! |---|---|
//! | 11 | fingerprint of the key's hash; 0 for a free record |
//! | 14 | tick of the last use, modulo 2^14 |
//! | 7 | weight: the logarithm of a count that halves with each half-life, in sixteenths |
//!
//! The weight combines recency and frequency, as in LRFU [Lee et al., 2001]: a key with twice the
//! count stays one half-life longer. Time is counted in uses, so the order of keys does not depend
//! on the rate of requests. Uses within one tick count once: a miss and the write that follows it
//! are one use.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use super::{DatabaseSet, Keyspace, TableId};

/// The records of a bucket, which fill a cache line.
const WAYS: usize = 16;
/// The table grows, shrinks and ages one part at a time.
const PARTS: usize = 64;
/// One step of maintenance copies about this many buckets.
const BUCKETS_PER_STEP: usize = 1 << 15;

/// The number of ticks in which there are as many uses as keys.
const TICKS_PER_ROUND: u64 = 32;
const TICK_BITS: u32 = 14;
const TICK_MASK: u32 = (1 << TICK_BITS) - 1;
const WEIGHT_BITS: u32 = 7;
/// Older records are dropped, before their tick comes round again and makes them look new.
const AGE_MAX: u32 = TICK_MASK / 2;
/// The weight that a doubled count adds, since weights are logarithms in sixteenths.
const DOUBLING: u32 = 16;

/// The coldness of a key without a record.
const COLDEST: u32 = u32::MAX;

/// The balance of recency and frequency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Aging {
    /// The ticks in which a count halves.
    half_life: u32,
    /// The highest weight, which limits how much longer a frequently used key stays.
    weight_max: u32,
}

impl Aging {
    /// Mostly by the last use. Repeated use counts a little, so a scan does not empty the cache.
    pub(crate) const RECENCY: Self = Self { half_life: 256, weight_max: 2 * DOUBLING };
    /// Mostly by the number of uses.
    pub(crate) const FREQUENCY: Self = Self { half_life: 512, weight_max: 5 * DOUBLING };
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct Bucket([AtomicU32; WAYS]);

/// The recent uses of a shard's keys. Reads record uses through a shared reference.
#[derive(Debug)]
pub(super) struct Usage {
    aging: Aging,
    /// The table numbers of the databases whose keys count, one bit each.
    tables: u16,
    /// Each part has a power of two of buckets.
    parts: Vec<Box<[Bucket]>>,
    /// The present tick.
    tick: AtomicU32,
    uses_in_tick: AtomicU32,
    uses_per_tick: u32,
    /// The tick at which a part last dropped its old records.
    swept_tick: u32,
    /// The next part to drop its old records.
    next_swept_part: usize,
}

/// A record, unpacked.
#[derive(Clone, Copy)]
struct Record {
    fingerprint: u32,
    tick: u32,
    weight: u32,
}

impl Record {
    fn of(cell: &AtomicU32) -> Self {
        let bits = cell.load(Relaxed);
        Self {
            fingerprint: bits >> (TICK_BITS + WEIGHT_BITS),
            tick: bits >> WEIGHT_BITS & TICK_MASK,
            weight: bits & ((1 << WEIGHT_BITS) - 1),
        }
    }

    fn store(self, cell: &AtomicU32) {
        let head = self.fingerprint << TICK_BITS | self.tick & TICK_MASK;
        cell.store(head << WEIGHT_BITS | self.weight, Relaxed);
    }

    /// The ticks since the last use.
    fn age(self, now: u32) -> u32 {
        now.wrapping_sub(self.tick) & TICK_MASK
    }
}

impl Usage {
    /// Creates a table without records. [`Usage::maintain`] gives the table its size.
    fn new() -> Self {
        Self {
            aging: Aging::RECENCY,
            tables: 0,
            parts: (0..PARTS).map(|_| Box::from([Bucket::default()])).collect(),
            tick: AtomicU32::new(0),
            uses_in_tick: AtomicU32::new(0),
            uses_per_tick: 1,
            swept_tick: 0,
            next_swept_part: 0,
        }
    }

    /// Records a use of the key with this hash.
    pub(super) fn note(&self, at: TableId, hash: u64) {
        if self.tables & 1 << at.database() == 0 {
            return;
        }
        let now = self.tick.load(Relaxed);
        let (bucket, fingerprint) = self.bucket_and_fingerprint(hash);
        let (cell, weight) = match bucket.find(fingerprint) {
            // Uses within one tick count once.
            Some((_, old)) if old.age(now) == 0 => return,
            Some((cell, old)) => (cell, self.weight_after_use(old, now)),
            // A new key replaces the bucket's coldest record, and a free record is the coldest of
            // all.
            None => {
                let coldest =
                    bucket.0.iter().max_by_key(|it| self.coldness_of(Record::of(it), now));
                (coldest.expect("a bucket has records"), 0)
            }
        };
        Record { fingerprint, tick: now, weight }.store(cell);
        let uses = self.uses_in_tick.load(Relaxed) + 1;
        let has_ended = uses >= self.uses_per_tick;
        self.uses_in_tick.store(if has_ended { 0 } else { uses }, Relaxed);
        self.tick.store(now.wrapping_add(has_ended.into()), Relaxed);
    }

    /// The rank of a key for eviction: the highest goes first.
    fn coldness(&self, hash: u64) -> u32 {
        let (bucket, fingerprint) = self.bucket_and_fingerprint(hash);
        let found = bucket.find(fingerprint);
        found.map_or(COLDEST, |(_, record)| self.coldness_of(record, self.tick.load(Relaxed)))
    }

    /// About how often a key was used lately.
    fn count(&self, hash: u64) -> u32 {
        let (bucket, fingerprint) = self.bucket_and_fingerprint(hash);
        bucket.find(fingerprint).map_or(0, |(_, record)| 1 << (record.weight / DOUBLING))
    }

    /// Fits the table and the clock to this number of keys, and drops old records. Bounded work.
    fn maintain(&mut self, keys: u64) {
        self.uses_per_tick = (keys / TICKS_PER_ROUND).clamp(1, u32::MAX.into()) as u32;
        // With `wanted` buckets in each part, the table has at least a quarter more records than
        // keys. A part shrinks only above twice that size, so that it is not resized back and
        // forth.
        let wanted = ((keys + keys / 4) as usize).div_ceil(WAYS * PARTS).next_power_of_two();
        let unfit = self.parts.iter_mut().filter(|it| it.len() < wanted || it.len() > 2 * wanted);
        for part in unfit.take(BUCKETS_PER_STEP.div_ceil(wanted)) {
            // A record lacks the hash bits that choose its bucket. So growing copies each bucket to
            // all its successors, and shrinking drops the upper buckets.
            *part = (0..wanted).map(|number| part[number & (part.len() - 1)].copy()).collect();
        }
        let now = *self.tick.get_mut();
        // At this pace, all parts are swept within half of `AGE_MAX`.
        if now.wrapping_sub(self.swept_tick) >= AGE_MAX / 2 / PARTS as u32 {
            let cells = self.parts[self.next_swept_part].iter().flat_map(|bucket| &bucket.0);
            cells
                .filter(|it| Record::of(it).age(now) > AGE_MAX)
                .for_each(|it| it.store(0, Relaxed));
            self.swept_tick = now;
            self.next_swept_part = (self.next_swept_part + 1) % PARTS;
        }
    }

    /// The bucket of a hash, by its low bits, and its fingerprint, by its high bits. A fingerprint
    /// is never 0.
    fn bucket_and_fingerprint(&self, hash: u64) -> (&Bucket, u32) {
        let part = &self.parts[hash as usize % PARTS];
        let fingerprint = (hash >> 32) as u32 >> (TICK_BITS + WEIGHT_BITS);
        (&part[(hash as usize / PARTS) & (part.len() - 1)], fingerprint.max(1))
    }

    /// The weight after one more use: the logarithm of the decayed count plus one.
    fn weight_after_use(&self, old: Record, now: u32) -> u32 {
        let step = self.aging.half_life / DOUBLING;
        // The weight loses 1 every `step` ticks. The steps are aligned to the clock, so that a key
        // decays also if it is used more often than once a step.
        let decay = (old.tick % step + old.age(now)) / step;
        // For x = weight − decay, this approximates log2(2^x + 1) by max(x, 0) + 2^−|x|.
        let doublings = (old.weight.abs_diff(decay) + DOUBLING / 2) / DOUBLING;
        let gain = DOUBLING.checked_shr(doublings).unwrap_or(0);
        (old.weight.saturating_sub(decay) + gain).min(self.aging.weight_max)
    }

    /// The age of a record, plus the ticks in which its missing weight would have decayed.
    fn coldness_of(&self, record: Record, now: u32) -> u32 {
        let step = self.aging.half_life / DOUBLING;
        match record.age(now) {
            _ if record.fingerprint == 0 => COLDEST,
            // A key that was just written gets the time to be read.
            age @ ..=1 => age,
            age => age + self.aging.weight_max.saturating_sub(record.weight) * step,
        }
    }
}

impl Bucket {
    #[inline]
    fn find(&self, fingerprint: u32) -> Option<(&AtomicU32, Record)> {
        let mut records = self.0.iter().map(|cell| (cell, Record::of(cell)));
        records.find(|(_, record)| record.fingerprint == fingerprint)
    }

    fn copy(&self) -> Self {
        Self(self.0.each_ref().map(|cell| AtomicU32::new(cell.load(Relaxed))))
    }
}

impl Keyspace {
    /// Records the uses of keys in these databases from now on; with `None`, of no keys. Must be
    /// called several times a second, since the table follows the number of keys in steps.
    pub(crate) fn record_usage(&mut self, wanted: Option<(DatabaseSet, Aging)>) {
        let Some((databases, aging)) = wanted else {
            if let Some(observers) = &mut self.observers {
                observers.usage = None;
            }
            return self.drop_idle_observers();
        };
        let keys = databases.iter().map(|database| self.database_len(database).0).sum();
        let tables = databases.iter().map(|it| 1 << self.databases[usize::from(it)]).sum();
        let usage = self.observers.get_or_insert_default().usage.get_or_insert_with(Usage::new);
        usage.tables = tables;
        usage.aging = aging;
        usage.maintain(keys);
    }

    /// Whether the uses of keys are recorded.
    #[inline]
    pub(crate) fn has_usage(&self) -> bool {
        self.usage().is_some()
    }

    /// Records that a command has read a key.
    #[inline]
    pub(crate) fn note_use(&self, at: TableId, key: &[u8]) {
        if let Some(usage) = self.usage() {
            usage.note(at, self.hasher.hash(key));
        }
    }

    /// Records that another replica has read the keys with these hashes, by its read lease. A peer
    /// has sent the database, so an invalid one is ignored.
    pub(crate) fn note_uses(&self, database: u8, hashes: &[u64]) {
        let Some(usage) = self.usage() else { return };
        let Some(&tables) = self.databases.get(usize::from(database)) else { return };
        for &hash in hashes {
            // A record does not depend on the slot.
            usage.note(TableId::new(0, tables), hash);
        }
    }

    /// About how often a key was used lately; 0 if uses are not recorded.
    pub(crate) fn recent_uses(&self, key: &[u8]) -> u32 {
        self.usage().map_or(0, |usage| usage.count(self.hasher.hash(key)))
    }

    /// Loads the records of these keys; see [`super::prefetch`].
    pub(super) fn prefetch_usage(&self, hashes: impl Iterator<Item = u64>) {
        if let Some(usage) = self.usage() {
            let words = hashes.map(|hash| {
                let (Bucket(records), _) = usage.bucket_and_fingerprint(hash);
                records[0].load(Relaxed)
            });
            std::hint::black_box(words.fold(0, |all, word| all ^ word));
        }
    }

    /// The rank of a key for eviction by its uses: the highest goes first.
    pub(crate) fn coldness(&self, hash: u64) -> u32 {
        self.usage().map_or(COLDEST, |usage| usage.coldness(hash))
    }

    #[inline]
    fn usage(&self) -> Option<&Usage> {
        self.observers.as_ref()?.usage.as_ref()
    }
}
