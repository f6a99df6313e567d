//! A series: its settings, and the rules for adding and deleting samples.
//!
//! A sample is *retained* if its age, counted from the last sample, is within the retention. Reads
//! see only those. Older chunks are dropped as new ones begin, so no clock is involved.

use std::ops::ControlFlow;

use flotilla_module::{HeaderWriter, ItemWriter, ModuleType, ModuleValue, Pieces};

use crate::chunk::{CHUNK_BYTES_MAX, CHUNK_SAMPLES_MAX};
use crate::rule::Source;
use crate::samples::{Samples, Times};
use crate::{Budget, Change, Compaction, Error, Labels, Rule, Sample, TIMESTAMP_MAX};
use crate::{header, items, labels};

/// The type of a series.
pub static SERIES: ModuleType = ModuleType {
    name: "TSDB-TYPE",
    version: items::VERSION,
    load: items::load,
    read_header: header::read,
};

/// A new chunk drops at most this many old ones, so that a shorter retention takes no long step.
const DROPPED_CHUNKS_MAX: usize = 256;

const BLOCKED: Error =
    "ERR TSDB: Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode";
const DELETION_BEYOND_RETENTION: Error = "ERR TSDB: When a series has compactions, deleting \
    samples or compaction buckets beyond the series retention period is not possible";

/// A time series.
#[derive(Clone, Debug)]
pub struct Series {
    /// The settings.
    pub settings: Settings,
    /// The name of the series that has a rule into this one.
    pub source: Option<Box<[u8]>>,
    /// The rules, in the order of their creation.
    pub rules: Vec<Rule>,
    pub(crate) samples: Samples,
}

/// The settings of a series.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Settings {
    /// The greatest age of a sample, or 0 for no limit.
    pub retention_ms: u64,
    /// The policy for a second sample at one time. `None` blocks that sample.
    pub duplicate_policy: Option<DuplicatePolicy>,
    /// Under the policy `Last`, a sample is ignored if it is this close to the last one in time,
    /// and in value.
    pub ignored: (u64, f64),
    /// The size of chunks in Redis. It has no effect here.
    pub chunk_bytes: u64,
    /// Whether Redis compresses the chunks. Here all chunks are compressed.
    pub is_compressed: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            retention_ms: 0,
            duplicate_policy: None,
            ignored: (0, 0.0),
            chunk_bytes: 4096,
            is_compressed: true,
        }
    }
}

/// The value that results from two samples at one time. The numbers are those of Redis's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DuplicatePolicy {
    /// The second sample is refused.
    Block = 1,
    /// The new value.
    Last,
    /// The old value.
    First,
    /// The lower value.
    Min,
    /// The higher value.
    Max,
    /// The sum of both.
    Sum,
}

impl DuplicatePolicy {
    pub(crate) const ALL: [Self; 6] =
        [Self::Block, Self::Last, Self::First, Self::Min, Self::Max, Self::Sum];

    pub(crate) fn name(self) -> &'static str {
        ["block", "last", "first", "min", "max", "sum"][self as usize - 1]
    }

    fn merge(self, old: f64, new: f64) -> Result<f64, Error> {
        match self {
            Self::Block => Err(BLOCKED),
            Self::Sum => Ok(old + new),
            Self::First => Ok(old),
            Self::Min if old < new => Ok(old),
            Self::Max if old > new => Ok(old),
            Self::Last | Self::Min | Self::Max => Ok(new),
        }
    }
}

impl Series {
    /// The most memory by which one sample grows a series: a chunk may split.
    pub const GROWTH_BYTES_MAX: usize = 2 * CHUNK_BYTES_MAX;

    /// An empty series. The names and the values of its labels alternate.
    pub fn new(settings: Settings, labels: &[impl AsRef<[u8]>]) -> Self {
        let mut samples = Samples::default();
        samples.pieces.push(labels::piece_of(labels));
        Self { settings, source: None, rules: Vec::new(), samples }
    }

    /// Replaces the labels.
    pub fn set_labels(&mut self, labels: &[&[u8]]) {
        self.samples.pieces.replace(0, labels::piece_of(labels));
    }

    /// Adds a sample, and appends the changes of the destinations to `compactions`. `policy`
    /// overrides that of the series. Returns the sample's timestamp, or the last one if the sample
    /// is ignored. An error changes nothing.
    #[inline]
    pub fn add(
        &mut self,
        sample: Sample,
        policy: Option<DuplicatePolicy>,
        compactions: &mut Vec<Compaction>,
    ) -> Result<u64, Error> {
        let policy = policy.or(self.settings.duplicate_policy).unwrap_or(DuplicatePolicy::Block);
        let last = self.last();
        if let Some(last) = last {
            if policy == DuplicatePolicy::Last && self.ignores(sample, last) {
                return Ok(last.timestamp);
            }
            if sample.timestamp <= last.timestamp {
                return self.insert(sample, policy, compactions).map(|()| sample.timestamp);
            }
        }
        if self.samples.push(sample) {
            self.samples.drop_before(self.oldest(), DROPPED_CHUNKS_MAX);
        }
        for rule in &mut self.rules {
            let change = rule.on_append(sample, last);
            compactions.extend(change.map(|change| compaction(rule, change)));
        }
        Ok(sample.timestamp)
    }

    #[inline(never)]
    fn insert(
        &mut self,
        sample: Sample,
        policy: DuplicatePolicy,
        compactions: &mut Vec<Compaction>,
    ) -> Result<(), Error> {
        let oldest = self.oldest();
        if sample.timestamp < oldest {
            return Err("ERR TSDB: Timestamp is older than retention");
        }
        self.samples.insert(sample, &|old| policy.merge(old, sample.value))?;
        let source = Source { samples: &self.samples, oldest };
        for rule in &mut self.rules {
            let change = rule.on_insert(source, sample.timestamp);
            compactions.extend(change.map(|change| compaction(rule, change)));
        }
        Ok(())
    }

    /// Fails if the rule into one of these destinations could not follow a deletion from this time
    /// on, since the retention has dropped a part of the bucket.
    pub fn check_deletion(&self, from: u64, destinations: &[Box<[u8]>]) -> Result<(), Error> {
        let mut rules = self.rules.iter().filter(|rule| destinations.contains(&rule.destination));
        if rules.any(|rule| rule.buckets.of(from).start < self.oldest()) {
            return Err(DELETION_BEYOND_RETENTION);
        }
        Ok(())
    }

    /// Deletes the samples from one time up to another, and returns their number. Appends the
    /// changes of the destinations to `compactions`.
    pub fn delete(&mut self, from: u64, to: u64, compactions: &mut Vec<Compaction>) -> u64 {
        let Some(old_last) = self.last().filter(|_| from <= to) else { return 0 };
        let removed = self.samples.remove(&(from..=to));
        let source = Source { samples: &self.samples, oldest: self.oldest() };
        for rule in &mut self.rules {
            let changes = rule.on_remove(source, &(from..=to), old_last.timestamp);
            compactions.extend(changes.into_iter().map(|change| compaction(rule, change)));
        }
        removed
    }

    /// Applies a change that the rule of this series' source has made.
    pub fn apply(&mut self, change: &Change) {
        match *change {
            Change::Close(sample) | Change::Revise(sample) => {
                // The only error is a bucket beyond the retention, which nobody would see.
                _ = self.add(sample, Some(DuplicatePolicy::Last), &mut Vec::new());
            }
            Change::Remove(from, to) => _ = self.samples.remove(&(from..=to)),
        }
    }

    /// The last sample.
    #[inline]
    pub fn last(&self) -> Option<Sample> {
        self.samples.last()
    }

    /// The labels.
    #[inline]
    pub fn labels(&self) -> Labels<'_> {
        Labels(self.samples.pieces.at(0).bytes())
    }

    /// The rule into a destination.
    pub fn rule(&self, destination: &[u8]) -> Option<&Rule> {
        self.rules.iter().find(|rule| *rule.destination == *destination)
    }

    /// The names of the source and of the destinations.
    pub fn partners(&self) -> impl Iterator<Item = &[u8]> {
        self.source.iter().chain(self.rules.iter().map(|rule| &rule.destination)).map(|it| &**it)
    }

    /// Whether a sample at this time may change a destination. Further samples for which this is
    /// false don't change the answer.
    #[inline]
    pub fn may_compact(&self, timestamp: u64) -> bool {
        let absorbs =
            |rule: &Rule| self.last().is_some_and(|it| rule.absorbs(timestamp, it.timestamp));
        !self.rules.iter().all(absorbs)
    }

    /// The most samples that a deletion decodes, with one for each chunk that it drops.
    pub fn samples_to_delete(&self, from: u64, to: u64) -> usize {
        // The last sample before the deleted ones may reopen its bucket.
        let before = self.samples.last_in(&(0..=from.saturating_sub(1))).or(self.last());
        let edges = [before, self.last()].into_iter().flatten().map(|it| it.timestamp);
        let decoded: usize = edges.chain([from, to]).map(|it| self.samples_to_insert(it)).sum();
        decoded + self.samples.positions(&(from..=to)).len()
    }

    /// The samples of the chunks that a change at this time touches, or that a rule then reads.
    pub fn samples_to_insert(&self, timestamp: u64) -> usize {
        let position = self.samples.positions(&(0..=timestamp)).len().saturating_sub(1);
        let own = if self.samples.len > 0 { self.samples.nth_chunk(position).len } else { 0 };
        let of_rules = self.rules.iter().map(|rule| rule.samples_around(&self.samples, timestamp));
        own + of_rules.sum::<usize>()
    }

    /// The most samples that the [change](Change) of an earlier bucket decodes in a destination.
    pub fn samples_to_revise(&self) -> usize {
        2 * CHUNK_SAMPLES_MAX.min(self.samples.len as usize) + self.samples.chunk_count()
    }

    /// The most samples that a description decodes, with some for each chunk that it lists.
    pub fn samples_to_describe(&self) -> usize {
        3 * self.samples_to_insert(self.oldest()) + 16 * self.samples.chunk_count()
    }

    /// The number of retained samples, and the first of them.
    pub(crate) fn retained(&self) -> (u64, Option<Sample>) {
        let expired = self.oldest().checked_sub(1).map_or(0, |it| self.samples.count_in(&(0..=it)));
        (self.samples.len - expired, self.samples.first_in(&self.retained_times()))
    }

    pub(crate) fn retained_times(&self) -> Times {
        self.oldest()..=TIMESTAMP_MAX
    }

    /// The earliest time within the retention.
    pub fn oldest(&self) -> u64 {
        let last = self.last().filter(|_| self.settings.retention_ms > 0);
        last.map_or(0, |last| last.timestamp.saturating_sub(self.settings.retention_ms))
    }

    fn ignores(&self, sample: Sample, last: Sample) -> bool {
        let (time_ms, value) = self.settings.ignored;
        self.source.is_none()
            && sample.timestamp.checked_sub(last.timestamp).is_some_and(|it| it <= time_ms)
            && (sample.value - last.value).abs() <= value
    }
}

fn compaction(rule: &Rule, change: Change) -> Compaction {
    Compaction { destination: rule.destination.clone(), change }
}

impl ModuleValue for Series {
    fn module_type(&self) -> &'static ModuleType {
        &SERIES
    }

    fn write_header(&self, writer: &mut HeaderWriter<'_>) {
        header::write(self, writer);
    }

    fn pieces(&self) -> &Pieces {
        &self.samples.pieces
    }

    fn pieces_mut(&mut self) -> &mut Pieces {
        &mut self.samples.pieces
    }

    fn saved_parts(&self) -> usize {
        1 + self.samples.chunk_count()
    }

    fn save(&self, part: usize, key: &[u8], writer: &mut dyn ItemWriter) {
        match part.checked_sub(1) {
            None => items::save_head(self, key, writer),
            Some(number) => items::save_chunk(self, &self.samples.nth_chunk(number), writer),
        }
    }

    /// Covers neither the chunks, which depend on the history, nor the rules, which Redis's `DUMP`
    /// omits.
    fn contents_digest(&self) -> u64 {
        let mut digest = HeaderWriter::hashing();
        header::write_settings(&self.settings, &mut digest);
        digest.string(self.labels().0);
        let add = |sample: Sample| {
            digest.number(sample.timestamp);
            digest.double(crate::canonical(sample.value));
            ControlFlow::Continue(())
        };
        let is_reverse = false;
        let times = self.retained_times();
        _ = self
            .samples
            .scan(&times, is_reverse, &mut Budget::unlimited(), add)
            .expect("no limit is set");
        digest.digest()
    }
}
