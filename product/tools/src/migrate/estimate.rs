//! Predicts the memory that a dataset takes in one replica of a cluster.
//!
//! No formula could follow all encodings. So this process builds each collection as a shard would,
//! notes its size, and drops it. Search indexes are built too. Both stop at a limit, and the rest
//! is extrapolated, so the importer's memory does not grow with the data.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_cli::progress::Progress;
use flotilla_kv::command::resolve;
use flotilla_kv::{ArgsBuf, Replay};
use flotilla_rdb::{Key, Kind, Piece, Reader, Record};
use flotilla_search::{Definition, Document, Index};
use flotilla_server::wall_ms;
use flotilla_shard::{Slot, slot_of};

use super::dataset::Dataset;
use super::serialized::Serialized;

/// A value or a document is built from at most about this many bytes.
const VALUE_BYTES_MAX: usize = 16 << 20;
/// All indexes together are built up to this size, and with this much work, in about nanoseconds.
const INDEX_BYTES_MAX: u64 = 128 << 20;
const INDEX_WORK_MAX: u64 = 20_000_000_000;
/// A value from this size on has allocations of its own, which the allocator rounds up.
const ROUNDED_FROM_BYTES: u64 = 256;
/// Allocations of mixed sizes grow by this part on average.
const ROUNDING_PART: u64 = 8;
/// The unused part of the first nodes in a slot's index of expiries.
const EXPIRY_INDEX_BYTES: u64 = 192;

/// The predicted memory of one copy, bytes.
#[derive(Debug, Default)]
pub(super) struct Estimate {
    /// The keys of each database, with their values and expiries.
    pub(super) databases: BTreeMap<u8, u64>,
    pub(super) index_bytes: u64,
    /// The tables of the slots, and the allocator's rounding.
    overhead_bytes: u64,
}

/// Measures keys one by one.
pub(super) struct Scale {
    replay: Replay,
    estimate: Estimate,
    /// The slots that have an expiring key, each with its database.
    expiring: BTreeSet<(u8, Slot)>,
}

/// An index of the first documents. A snapshot has its keys in the order of a hash.
struct Sample {
    index: Index,
    /// The texts of all covered documents, and of those in the index.
    text_bytes: u64,
    indexed_bytes: u64,
    work: u64,
    /// The index's size and `indexed_bytes` at half of the limits.
    midway: Option<(u64, u64)>,
    is_full: bool,
}

impl Estimate {
    /// All memory that a node counts as data.
    pub(super) fn bytes(&self) -> u64 {
        self.databases.values().sum::<u64>() + self.index_bytes + self.overhead_bytes
    }

    /// The memory that counts towards a database's quota.
    pub(super) fn of_database(&self, database: u8) -> u64 {
        let of_indexes = if database == 0 { self.index_bytes } else { 0 };
        self.databases.get(&database).copied().unwrap_or(0) + of_indexes
    }
}

impl Scale {
    pub(super) fn new() -> Self {
        Self {
            replay: Replay::new(wall_ms()),
            estimate: Estimate::default(),
            expiring: BTreeSet::new(),
        }
    }

    /// Reads a key's value, and adds its memory.
    pub(super) fn add(&mut self, key: &Key, reader: &mut Reader<'_>) -> anyhow::Result<()> {
        let database = key.database as u8;
        let expires = key.expires_at_ms.is_some();
        let (bytes, rounding) = if key.kind == Kind::String {
            let mut length = 0;
            reader.value(&mut |piece| length += piece.text_bytes())?;
            (Replay::string_memory(&key.name, length, expires), rounding_of_string(length as u64))
        } else if let Kind::Module(_) = key.kind {
            let mut length = 0;
            reader.value(&mut |piece| {
                if let Piece::Module(value) = piece {
                    length = value.bytes_and_digest().0;
                }
            })?;
            // Pieces fill their allocations.
            (Replay::string_memory(&key.name, length, expires), 0)
        } else {
            let bytes = self.build(key, reader)?;
            (bytes, if bytes < ROUNDED_FROM_BYTES { 0 } else { bytes / ROUNDING_PART })
        };
        self.estimate.overhead_bytes += rounding;
        if expires && self.expiring.insert((database, slot_of(&key.name))) {
            self.estimate.overhead_bytes += EXPIRY_INDEX_BYTES;
        }
        self.replay.touch_slot(database, &key.name);
        *self.estimate.databases.entry(database).or_default() += bytes;
        Ok(())
    }

    /// Builds the start of a collection, and returns the memory of the whole.
    fn build(&mut self, key: &Key, reader: &mut Reader<'_>) -> anyhow::Result<u64> {
        let mut built = 0;
        let mut all = 0;
        Serialized::File(reader).commands(key, &mut |words| {
            let bytes: usize = words.iter().map(|word| word.len() + 1).sum();
            all += bytes;
            if built < VALUE_BYTES_MAX {
                built += bytes;
                self.apply(key, words);
            }
            Ok(())
        })?;
        let bytes = self.replay.memory() as f64 * all as f64 / built.max(1) as f64;
        self.apply(key, &[b"DEL", &key.name]);
        Ok(bytes as u64)
    }

    /// Executes a command. One that fails here fails the import too, with its own message.
    fn apply(&mut self, key: &Key, words: &[&[u8]]) {
        let mut command = ArgsBuf::from_slices(words);
        command.set_database(key.database as u8);
        if let Ok(spec) = resolve(command.as_args()) {
            self.replay.apply(spec, command.as_args());
        }
    }

    /// Adds the dataset's search indexes, in another pass.
    pub(super) fn finish(
        self,
        dataset: &Dataset,
        progress: &mut Progress,
    ) -> anyhow::Result<Estimate> {
        let definitions = &dataset.modules.indexes.definitions;
        let mut samples: Vec<_> = definitions.values().map(Sample::new).collect();
        if !samples.is_empty() {
            progress.begin("measuring the search indexes");
            dataset.read(&mut |record, reader| match record {
                Record::Key(key) if key.database == 0 => add_document(&key, reader, &mut samples),
                _ => Ok(()),
            })?;
        }
        let index_bytes: u64 = samples.iter().map(Sample::bytes).sum();
        let overhead_bytes =
            self.estimate.overhead_bytes + self.replay.table_bytes() + index_bytes / ROUNDING_PART;
        Ok(Estimate { index_bytes, overhead_bytes, ..self.estimate })
    }
}

/// The bytes that a string's allocation has beyond its length. The allocator has four sizes for
/// each power of two, and longer strings take multiples of 64 KiB.
fn rounding_of_string(length: u64) -> u64 {
    if length < ROUNDED_FROM_BYTES {
        return 0;
    }
    let step = (length.next_power_of_two() / 8).min(64 << 10);
    length.next_multiple_of(step) - length
}

/// Adds a hash or a JSON document to the indexes that cover its key.
fn add_document(key: &Key, reader: &mut Reader<'_>, samples: &mut [Sample]) -> anyhow::Result<()> {
    let covers = |sample: &Sample| sample.index.definition().covers(&key.name);
    if !matches!(key.kind, Kind::Hash | Kind::Other) || !samples.iter().any(covers) {
        return Ok(());
    }
    let mut texts = Vec::new();
    let mut bytes = 0;
    reader.value(&mut |piece| {
        bytes += piece.text_bytes();
        match piece {
            Piece::Field(pair, _) if bytes <= VALUE_BYTES_MAX => {
                texts.extend(pair.map(<[u8]>::to_vec));
            }
            Piece::Text(json) => texts.push(json.to_vec()),
            _ => {}
        }
    })?;
    let fields: Vec<_> =
        texts.as_chunks().0.iter().map(|[name, text]| (&name[..], &text[..])).collect();
    let document = match &texts[..] {
        [json] => Document::Json(json),
        _ => Document::Hash(&fields),
    };
    let share = samples.len() as u64;
    for sample in samples.iter_mut().filter(|sample| covers(sample)) {
        sample.add(&key.name, document, bytes as u64, share);
    }
    Ok(())
}

impl Sample {
    fn new(definition: &Definition) -> Self {
        let index = Index::new(definition.clone(), 0);
        Self { index, text_bytes: 0, indexed_bytes: 0, work: 0, midway: None, is_full: false }
    }

    /// Counts a document, and indexes it within the limits, which `indexes` many share.
    fn add(&mut self, key: &[u8], document: Document<'_>, text_bytes: u64, indexes: u64) {
        self.text_bytes += text_bytes;
        if self.is_full {
            return;
        }
        self.work += self.index.put(key, document);
        self.indexed_bytes += text_bytes;
        let size = self.index.bytes() as u64;
        let exceeds = |parts| size > INDEX_BYTES_MAX / parts || self.work > INDEX_WORK_MAX / parts;
        self.is_full = exceeds(indexes);
        if self.midway.is_none() && !self.is_full && exceeds(2 * indexes) {
            self.midway = Some((size, self.indexed_bytes));
        }
    }

    /// The size of the whole index. The first documents bring most of the words, so the rest grows
    /// at the rate of the sample's second half.
    fn bytes(&self) -> u64 {
        let size = self.index.bytes() as u64;
        let (earlier_size, earlier_text) = self.midway.unwrap_or_default();
        let texts = (self.indexed_bytes - earlier_text).max(1);
        let rate = size.saturating_sub(earlier_size) as f64 / texts as f64;
        size + (rate * (self.text_bytes - self.indexed_bytes) as f64) as u64
    }
}
