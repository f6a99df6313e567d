//! Scans all keys of the shards that this node leads, for the memory in `FLOTILLA TOP` and for
//! `INFO keysizes`.
//!
//! Writes keep no such statistics, so a node pays only while somebody asks. A scan runs on the
//! event loop in slices of about a millisecond, with a pause after each. While `FLOTILLA TOP` is
//! repeated, a scan follows the last one after [`REST_FACTOR`] times its duration.
//!
//! A scan sees each key that exists throughout once, like `SCAN`.
//!
//! Invariant: `INFO keysizes` gets a scan that has begun after its request.

use std::collections::BTreeMap;

use flotilla_kv::execute::charge;
use flotilla_kv::keyspace::{KeyCursor, KeyFacts};
use flotilla_node_io::transport::codec::{
    Amount, ControlId, KeySizes, MemoryByName, Row, SizeBucket,
};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::{META, ShardId};

use super::profile::LOOK_MICROS;
use super::tally::{NAME_BYTES_MAX, PrefixTally, ROWS_MAX, heaviest};

/// A slice ends after this many keys. Each table counts as some keys.
const SLICE_KEYS: u64 = 8_192;
const KEYS_PER_TABLE: u64 = 2;
/// The work of one key, about nanoseconds.
const KEY_WORK: u64 = 100;
/// The pause between two slices.
const PAUSE_MICROS: u64 = 1_000;
/// The rest between two scans, as a multiple of a scan's duration, and at least.
const REST_FACTOR: u64 = 10;
const REST_MICROS_MIN: u64 = 1_000_000;
/// The most requests that wait for a scan.
const WAITING_MAX: usize = 1_024;

/// The scans of a node.
#[derive(Debug, Default)]
pub(crate) struct KeyScans {
    /// The time at which nobody looks any more.
    looked_until: Time,
    /// The requests of `INFO keysizes` that need the next scan.
    waiting: Vec<ControlId>,
    running: Option<Box<Scan>>,
    /// The start and the result of the last scan, while somebody looks.
    last: Option<(Time, Box<MemoryByName>)>,
    /// The time of the next slice; `None` while nobody asks.
    due_at: Option<Time>,
}

impl KeyScans {
    /// Begins or continues to scan for `FLOTILLA TOP`.
    pub(crate) fn look(&mut self, shards: &Shards, now: Time) {
        let is_new_look = std::mem::replace(&mut self.looked_until, now + LOOK_MICROS) <= now;
        // The result is of no use once other shards are led here.
        self.last.take_if(|(_, last)| is_new_look || last.shards != led_shards(shards));
        if self.last.is_none() && self.running.is_none() {
            self.due_at = Some(now);
        }
    }

    /// Asks for a new scan, on behalf of this request.
    pub(crate) fn request(&mut self, id: ControlId, now: Time) {
        // Without room, the request times out at its node.
        if self.waiting.len() < WAITING_MAX {
            self.waiting.push(id);
        }
        if self.running.is_none() {
            self.due_at = Some(now);
        }
    }

    /// Scans a slice, if that is due. At the end of a scan, returns its requests and their answer.
    pub(crate) fn advance(
        &mut self,
        shards: &Shards,
        now: Time,
    ) -> Option<(Vec<ControlId>, KeySizes)> {
        if now < self.deadline() {
            return None;
        }
        let has_requests = self.running.as_ref().is_some_and(|it| !it.requests.is_empty());
        if self.looked_until <= now && self.waiting.is_empty() && !has_requests {
            *self = Self::default();
            return None;
        }
        let mut scan = self.running.take().unwrap_or_else(|| {
            Box::new(Scan::new(led_shards(shards), std::mem::take(&mut self.waiting), now))
        });
        self.due_at = Some(now + PAUSE_MICROS);
        match scan.advance(shards) {
            Progress::Unfinished => self.running = Some(scan),
            Progress::LostReplica => self.waiting.append(&mut scan.requests),
            Progress::Finished => {
                if self.waiting.is_empty() {
                    let rest_micros = REST_MICROS_MIN.max(REST_FACTOR * now.since(scan.began));
                    self.due_at = Some(now + rest_micros);
                }
                self.last = Some((scan.began, Box::new(scan.memory())));
                let sizes = scan.sizes();
                return Some((scan.requests, sizes));
            }
        }
        None
    }

    /// The time of the next slice.
    pub(crate) fn deadline(&self) -> Time {
        self.due_at.unwrap_or(Time::NEVER)
    }

    /// The result of the last scan, while somebody looks.
    pub(crate) fn memory(&self, now: Time) -> Option<MemoryByName> {
        let (began, memory) = self.last.as_ref().filter(|_| now < self.looked_until)?;
        Some(MemoryByName { age_ms: now.since(*began) / 1_000, ..(**memory).clone() })
    }
}

fn led_shards(shards: &Shards) -> Vec<ShardId> {
    let led = shards.replicas.values().filter(|it| it.lead.is_some() && it.has_table());
    led.map(|replica| replica.shard).filter(|shard| *shard != META).collect()
}

enum Progress {
    Unfinished,
    Finished,
    /// A shard's table is gone, so the scan must begin again.
    LostReplica,
}

/// One scan.
#[derive(Debug, Default)]
struct Scan {
    shards: Vec<ShardId>,
    requests: Vec<ControlId>,
    began: Time,
    /// The number of finished shards, and the position in the next one.
    finished: usize,
    cursor: KeyCursor,
    prefixes: PrefixTally,
    /// There are few types and databases, and neighbouring keys mostly have the same.
    types: Vec<TypeSums>,
    indexes: Vec<Row>,
    /// The largest keys by their bytes and a serial number, with their types.
    largest: BTreeMap<(u64, u64), (Row, &'static str)>,
    /// No key of at most this size enters `largest` any more.
    largest_floor: u64,
    keys: u64,
}

/// The keys of one type in one database.
#[derive(Debug)]
struct TypeSums {
    database: u8,
    name: &'static str,
    amount: Amount,
    /// The number of keys, by the bits of their lengths.
    sizes: [u64; u64::BITS as usize + 1],
}

impl Scan {
    fn new(shards: Vec<ShardId>, requests: Vec<ControlId>, began: Time) -> Self {
        Self { shards, requests, began, ..Self::default() }
    }

    /// Scans one slice.
    fn advance(&mut self, shards: &Shards) -> Progress {
        let first = self.keys;
        let mut tables = 0;
        let progress = loop {
            let Some(shard) = self.shards.get(self.finished) else { break Progress::Finished };
            let Some(replica) = shards.replicas.get(*shard).filter(|it| it.has_table()) else {
                break Progress::LostReplica;
            };
            // A job may have the table for now.
            let Some(machine) = replica.machine() else { break Progress::Unfinished };
            if self.keys - first + tables * KEYS_PER_TABLE >= SLICE_KEYS {
                break Progress::Unfinished;
            }
            tables += 1;
            let next = machine.visit_keys(self.cursor, |key| self.add(key));
            self.cursor = next.unwrap_or_default();
            if next.is_none() {
                self.finished += 1;
                let indexes = shards.indexing.catalog().indexes();
                self.indexes.extend(indexes.map(|index| {
                    let bytes = machine.bytes_of_index(index.id);
                    let amount = Amount { count: 0, bytes, weight: bytes };
                    Row { database: 0, name: index.name.clone(), amount }
                }));
            }
        };
        charge((self.keys - first + tables * KEYS_PER_TABLE) * KEY_WORK);
        progress
    }

    fn add(&mut self, key: KeyFacts<'_>) {
        let KeyFacts { database, name, type_name, length, memory_bytes: bytes } = key;
        self.keys += 1;
        let amount = Amount { count: 1, bytes, weight: bytes };
        self.prefixes.add(database, name, amount);
        let sums = self.sums_of(database, type_name);
        sums.amount.add(amount);
        if let Some(keys) = sums.sizes.get_mut(length.bit_width() as usize) {
            *keys += 1;
        }
        if bytes > self.largest_floor {
            let name = name.get(..NAME_BYTES_MAX).unwrap_or(name).to_vec();
            let row = Row { database, name, amount: Amount { count: length, ..amount } };
            self.largest.insert((bytes, self.keys), (row, type_name));
            if self.largest.len() > ROWS_MAX {
                self.largest_floor = self.largest.pop_first().map_or(0, |((bytes, _), _)| bytes);
            }
        }
    }

    #[expect(clippy::indexing_slicing, reason = "the element has just been found or added")]
    fn sums_of(&mut self, database: u8, name: &'static str) -> &mut TypeSums {
        let known = self.types.iter().position(|it| it.database == database && it.name == name);
        let at = known.unwrap_or_else(|| {
            self.types.push(TypeSums { database, name, amount: Amount::default(), sizes: [0; _] });
            self.types.len() - 1
        });
        &mut self.types[at]
    }

    fn memory(&self) -> MemoryByName {
        let of_type = |it: &TypeSums| Row { database: 0, name: it.name.into(), amount: it.amount };
        let largest = self.largest.values().map(|(row, name)| (row.clone(), (*name).to_owned()));
        MemoryByName {
            shards: self.shards.clone(),
            age_ms: 0,
            prefixes: PrefixTally::heaviest_of(&[&self.prefixes]),
            types: self.types.iter().map(of_type).collect(),
            indexes: heaviest(&self.indexes, ROWS_MAX),
            largest: largest.collect(),
        }
    }

    fn sizes(&self) -> KeySizes {
        let mut buckets = Vec::new();
        for TypeSums { database, name, sizes, .. } in &self.types {
            for (bits, keys) in (0..).zip(*sizes).filter(|(_, keys)| *keys > 0) {
                let type_name = (*name).to_owned();
                buckets.push(SizeBucket { database: *database, type_name, bits, keys });
            }
        }
        KeySizes { shards: self.shards.clone(), buckets }
    }
}

/// Picks reports that cover no shard twice, as two might during a change of leaders. Also returns
/// those of `all` shards that the picked reports lack.
pub(crate) fn disjoint<'a, T>(
    reports: impl IntoIterator<Item = &'a T>,
    shards_of: impl Fn(&T) -> &[ShardId],
    all: &[ShardId],
) -> (Vec<&'a T>, Vec<ShardId>) {
    let mut missing = all.to_vec();
    let mut picked = Vec::new();
    let mut covered: Vec<ShardId> = Vec::new();
    for report in reports {
        let shards = shards_of(report);
        if !shards.iter().any(|shard| covered.contains(shard)) {
            covered.extend(shards);
            missing.retain(|shard| !shards.contains(shard));
            picked.push(report);
        }
    }
    (picked, missing)
}
