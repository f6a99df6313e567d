//! A rule of compaction: aggregates the buckets of a source series into a destination.
//!
//! The bucket of the source's last sample is *open*. The rule keeps its state, and the destination
//! gets its value once a sample of a later bucket arrives. A change of an earlier bucket revises
//! the destination at once.

use std::ops::{ControlFlow, Range};

use crate::aggregate::Accumulator;
use crate::samples::{Samples, Times};
use crate::{Aggregator, Buckets, Budget, Sample, TIMESTAMP_MAX};

/// A rule, which its source stores.
#[derive(Clone, Debug)]
pub struct Rule {
    /// The name of the series that gets the values of the buckets.
    pub destination: Box<[u8]>,
    pub(crate) aggregator: Aggregator,
    pub(crate) buckets: Buckets,
    /// The start and the state of the open bucket. A new rule has none, and ignores the samples
    /// that the source has already, until a change makes it compute their bucket.
    pub(crate) open: Option<(u64, Accumulator)>,
}

/// A change that the caller must apply to the destination of a rule.
#[derive(Clone, Debug, PartialEq)]
pub struct Compaction {
    /// The destination's name.
    pub destination: Box<[u8]>,
    /// The change.
    pub change: Change,
}

/// A change of a rule's destination.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// The open bucket has ended with this value.
    Close(Sample),
    /// An earlier bucket has a new value.
    Revise(Sample),
    /// The buckets that begin from the first time up to the second have no value any more.
    Remove(u64, u64),
}

/// The samples of a source, from the oldest time within its retention on.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) samples: &'a Samples,
    pub(crate) oldest: u64,
}

impl Rule {
    /// A rule that begins with the source's next sample.
    pub fn new(destination: &[u8], aggregator: Aggregator, buckets: Buckets) -> Self {
        Self { destination: destination.into(), aggregator, buckets, open: None }
    }

    /// The value of the open bucket so far.
    pub fn latest(&self) -> Option<Sample> {
        self.open.map(|(start, state)| Sample::new(start, state.value(self.aggregator, None)))
    }

    /// Whether a sample at this time leaves the destination alone, if `last` is the source's last.
    #[inline]
    pub(crate) fn absorbs(&self, timestamp: u64, last: u64) -> bool {
        let bucket = self.buckets.of(timestamp);
        self.open.is_some_and(|(start, _)| start == bucket.start) && bucket.contains(&last)
    }

    /// Follows a sample that the source has appended behind `previous`.
    #[inline]
    pub(crate) fn on_append(&mut self, sample: Sample, previous: Option<Sample>) -> Option<Change> {
        let bucket = self.buckets.of(sample.timestamp);
        let ended = self.open.take_if(|(start, _)| *start < bucket.start);
        let before = previous.filter(|_| ended.is_some());
        let new = || (bucket.start, self.new_state(&bucket, before));
        let (start, mut state) = self.open.unwrap_or_else(new);
        state.add(self.aggregator, sample);
        self.open = Some((start, state));
        let (start, state) = ended?;
        Some(Change::Close(Sample::new(start, state.value(self.aggregator, Some(sample)))))
    }

    /// Follows a sample that the source has inserted or replaced.
    pub(crate) fn on_insert(&mut self, source: Source<'_>, timestamp: u64) -> Option<Change> {
        let bucket = self.buckets.of(timestamp);
        if !source.samples.last().is_some_and(|last| bucket.contains(&last.timestamp)) {
            return self.value_of(source, &bucket).map(Change::Revise);
        }
        self.reopen(source);
        None
    }

    /// Follows the removal of these times from the source, whose last sample was at `old_last`.
    pub(crate) fn on_remove(
        &mut self,
        source: Source<'_>,
        times: &Times,
        old_last: u64,
    ) -> Vec<Change> {
        let old_open = self.buckets.of(old_last).start;
        let new_open = source.samples.last().map(|last| self.buckets.of(last.timestamp).start);
        let mut changes = Vec::new();
        if *times.start() < old_open {
            let first = self.buckets.of(*times.start());
            let last = self.buckets.of((old_open - 1).min(*times.end()));
            changes.push(Change::Remove(first.start, last.start));
            // Only the outermost buckets may have kept samples.
            let edges = [Some(&first), (last != first).then_some(&last)].into_iter().flatten();
            changes.extend(edges.filter_map(|it| self.value_of(source, it)).map(Change::Revise));
        }
        if let Some(start) = new_open.filter(|start| *start < old_open) {
            changes.push(Change::Remove(start, start));
        }
        if *times.end() >= old_open {
            self.reopen(source);
        }
        changes
    }

    /// The most samples that this rule decodes after a change at this time.
    pub(crate) fn samples_around(&self, samples: &Samples, timestamp: u64) -> usize {
        let bucket = self.buckets.of(timestamp);
        let with_neighbours = bucket.start.saturating_sub(1)..=bucket.end;
        samples.chunks_in(&with_neighbours).map(|chunk| chunk.len).sum()
    }

    /// Computes the state of the open bucket anew.
    fn reopen(&mut self, source: Source<'_>) {
        let bucket = source.samples.last().map(|last| self.buckets.of(last.timestamp));
        self.open = bucket.and_then(|it| Some((it.start, self.state_of(source, &it)?)));
    }

    /// The value of a closed bucket; `None` if the bucket is empty.
    fn value_of(&self, source: Source<'_>, bucket: &Range<u64>) -> Option<Sample> {
        let state = self.state_of(source, bucket)?;
        let later = (self.aggregator == Aggregator::Twa).then_some(bucket.end..=TIMESTAMP_MAX);
        let after = later.and_then(|times| source.samples.first_in(&times));
        Some(Sample::new(bucket.start, state.value(self.aggregator, after)))
    }

    fn new_state(&self, bucket: &Range<u64>, before: Option<Sample>) -> Accumulator {
        Accumulator::within(self.aggregator, (bucket.start, bucket.end), before)
    }

    fn state_of(&self, source: Source<'_>, bucket: &Range<u64>) -> Option<Accumulator> {
        let Source { samples, oldest } = source;
        let last_before =
            bucket.start.checked_sub(1).filter(|_| self.aggregator == Aggregator::Twa);
        let before = last_before.and_then(|last| samples.last_in(&(oldest..=last)));
        let mut state = None;
        let add = |sample| {
            let new = || self.new_state(bucket, before);
            state.get_or_insert_with(new).add(self.aggregator, sample);
            ControlFlow::Continue(())
        };
        let is_reverse = false;
        let times = bucket.start.max(oldest)..=bucket.end - 1;
        _ = samples
            .scan(&times, is_reverse, &mut Budget::unlimited(), add)
            .expect("no limit is set");
        state
    }
}
