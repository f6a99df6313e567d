//! The samples of a series: a list of [chunks](crate::chunk), behind one piece with the labels.
//!
//! # Invariants
//! - Timestamps rise strictly, within a chunk and from chunk to chunk.
//! - `len` is the number of samples in all chunks.

use std::ops::{ControlFlow, Range, RangeInclusive};

use flotilla_module::{Piece, Pieces};

use crate::chunk::{self, Chunk};
use crate::{Budget, Exhausted, Sample};

/// The position of the first chunk.
const FIRST: usize = 1;

/// Timestamps from the first to the last, both included.
pub(crate) type Times = RangeInclusive<u64>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Samples {
    pub(crate) pieces: Pieces,
    pub(crate) len: u64,
}

impl Samples {
    /// Appends a sample behind the last one. Returns whether the sample has begun a chunk.
    #[inline]
    pub(crate) fn push(&mut self, sample: Sample) -> bool {
        self.len += 1;
        let last = self.pieces.len() - 1;
        if last >= FIRST && chunk::append(&mut self.pieces, last, sample) {
            return false;
        }
        self.pieces.splice(last + 1..last + 1, chunk::encode(&[sample]));
        true
    }

    /// Inserts a sample at any time. For a sample that exists, `merge` turns its value into the new
    /// one, or refuses the change.
    pub(crate) fn insert<E>(
        &mut self,
        sample: Sample,
        merge: &dyn Fn(f64) -> Result<f64, E>,
    ) -> Result<(), E> {
        if self.last().is_none_or(|last| last.timestamp < sample.timestamp) {
            self.push(sample);
            return Ok(());
        }
        let index = self.begun_by(sample.timestamp).saturating_sub(1).max(FIRST);
        let mut samples: Vec<Sample> = self.chunk(index).samples().collect();
        match samples.binary_search_by_key(&sample.timestamp, |it| it.timestamp) {
            Ok(at) => samples[at] = Sample::new(sample.timestamp, merge(samples[at].value)?),
            Err(at) => {
                samples.insert(at, sample);
                self.len += 1;
            }
        }
        let mut pieces = chunk::encode(&samples);
        // A full chunk would shed a tiny one at each further insertion.
        if pieces.len() > 1 {
            let halves = samples.chunks(samples.len().div_ceil(2));
            pieces = halves.flat_map(chunk::encode).collect();
        }
        self.pieces.splice(index..index + 1, pieces);
        Ok(())
    }

    /// Removes the samples of these times, and returns their number.
    pub(crate) fn remove(&mut self, times: &Times) -> u64 {
        let positions = self.positions(times);
        let mut kept = Vec::new();
        let mut old_len = 0;
        for chunk in self.pieces.range(positions.clone()).map(Chunk::of) {
            old_len += chunk.len;
            if !is_within(&chunk, times) {
                kept.extend(chunk.samples().filter(|it| !times.contains(&it.timestamp)));
            }
        }
        let removed = (old_len - kept.len()) as u64;
        if removed > 0 {
            self.pieces.splice(positions, chunk::encode(&kept));
            self.len -= removed;
        }
        removed
    }

    /// Drops the chunks that end before a time, up to `chunks_max` of them.
    pub(crate) fn drop_before(&mut self, timestamp: u64, chunks_max: usize) {
        let old = self.chunks().take(chunks_max).take_while(|it| it.end.timestamp < timestamp);
        let (count, len) = old.fold((0, 0), |(count, len), it| (count + 1, len + it.len));
        if count > 0 {
            self.pieces.splice(FIRST..FIRST + count, Vec::new());
            self.len -= len as u64;
        }
    }

    #[inline]
    pub(crate) fn last(&self) -> Option<Sample> {
        (self.len > 0).then(|| self.chunk(self.pieces.len() - 1).end.sample())
    }

    /// The first sample of these times.
    pub(crate) fn first_in(&self, times: &Times) -> Option<Sample> {
        let mut samples = self.chunks_in(times).flat_map(|it| it.samples());
        samples.find(|it| times.contains(&it.timestamp))
    }

    /// The last sample of these times.
    pub(crate) fn last_in(&self, times: &Times) -> Option<Sample> {
        let last_of =
            |chunk: Chunk<'_>| chunk.samples().take_while(|it| it.timestamp <= *times.end()).last();
        self.chunks_in(times)
            .next_back()
            .and_then(last_of)
            .filter(|it| times.contains(&it.timestamp))
    }

    /// The number of samples of these times. Decodes at most two chunks.
    pub(crate) fn count_in(&self, times: &Times) -> u64 {
        let count = |chunk: Chunk<'_>| {
            if is_within(&chunk, times) {
                return chunk.len;
            }
            chunk.samples().filter(|it| times.contains(&it.timestamp)).count()
        };
        self.chunks_in(times).map(count).sum::<usize>() as u64
    }

    /// Passes the samples of these times to `visit` until that breaks, from the last one if
    /// `is_reverse`. Each chunk takes its samples from the budget first.
    #[inline]
    pub(crate) fn scan(
        &self,
        times: &Times,
        is_reverse: bool,
        budget: &mut Budget,
        mut visit: impl FnMut(Sample) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, Exhausted> {
        let mut chunks = self.chunks_in(times);
        let mut reversed = Vec::new();
        while let Some(chunk) = if is_reverse { chunks.next_back() } else { chunks.next() } {
            budget.decode(chunk.len)?;
            let begun = chunk.samples().skip_while(|it| it.timestamp < *times.start());
            let mut samples = begun.take_while(|it| it.timestamp <= *times.end());
            let flow = if is_reverse {
                reversed.extend(samples);
                reversed.drain(..).rev().try_for_each(&mut visit)
            } else {
                samples.try_for_each(&mut visit)
            };
            if flow.is_break() {
                return Ok(flow);
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    pub(crate) fn chunk_count(&self) -> usize {
        self.pieces.len() - FIRST
    }

    pub(crate) fn chunks(&self) -> impl Iterator<Item = Chunk<'_>> {
        self.pieces.range(FIRST..self.pieces.len()).map(Chunk::of)
    }

    /// The chunk with this number, from 0.
    pub(crate) fn nth_chunk(&self, number: usize) -> Chunk<'_> {
        self.chunk(FIRST + number)
    }

    /// The chunks that overlap these times.
    pub(crate) fn chunks_in(
        &self,
        times: &Times,
    ) -> impl DoubleEndedIterator<Item = Chunk<'_>> + use<'_> {
        self.pieces.range(self.positions(times)).map(Chunk::of)
    }

    /// The positions of the chunks that overlap these times.
    pub(crate) fn positions(&self, times: &Times) -> Range<usize> {
        if times.is_empty() {
            return FIRST..FIRST;
        }
        let mut start = self.begun_by(*times.start());
        if start > FIRST && self.chunk(start - 1).end.timestamp >= *times.start() {
            start -= 1;
        }
        start..self.begun_by(*times.end())
    }

    /// The position behind the chunks that begin no later than a time.
    fn begun_by(&self, timestamp: u64) -> usize {
        // The tag of the labels is 0.
        self.pieces.partition_point(|piece: &Piece| piece.tag() <= timestamp)
    }

    #[inline]
    fn chunk(&self, index: usize) -> Chunk<'_> {
        Chunk::of(self.pieces.at(index))
    }
}

fn is_within(chunk: &Chunk<'_>, times: &Times) -> bool {
    times.contains(&chunk.first().timestamp) && times.contains(&chunk.end.timestamp)
}
