//! The contents of an archive by the names of its files, and the spans that can be restored.

use std::collections::BTreeMap;

use crate::segment::Segment;
use crate::tick::ChangeId;

/// The bases from before the kept time that stay. A restore may be reading the older one.
const OLD_BASES_KEPT: usize = 2;

/// A base with a readable manifest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Base {
    /// The id at which the stream began.
    pub chain: u64,
    /// The tick behind which a replay begins.
    pub after: u64,
    /// Nothing in the base is later than this time, by the shards' clocks or the archiver's.
    pub time_ms: u64,
    /// The size of the files.
    pub bytes: u64,
}

/// A time in which each moment can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The first moment.
    pub first_ms: u64,
    /// The last moment.
    pub last_ms: u64,
}

/// The intact files of an archive, as far as they were looked at.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The bases, oldest first.
    pub bases: Vec<Base>,
    /// The segments with their sizes.
    pub segments: BTreeMap<Segment, u64>,
    /// The files that are damaged, with the causes.
    pub damage: Vec<String>,
}

impl Base {
    /// The path of the files of the base behind a chain's tick.
    pub fn folder_of(chain: u64, after: u64) -> String {
        format!("{chain:013}/base/{after:013}")
    }

    /// The path of the base's files.
    pub fn folder(&self) -> String {
        Self::folder_of(self.chain, self.after)
    }
}

impl Catalog {
    /// The segments that follow a tick without a gap.
    pub fn segments_after(&self, chain: u64, tick: u64) -> impl Iterator<Item = Segment> {
        let next = move |after| {
            let all = Segment { chain, after, end: 0 }..=Segment { chain, after, end: u64::MAX };
            self.segments.range(all).next().map(|(segment, _)| *segment)
        };
        std::iter::successors(next(tick), move |segment| next(segment.end))
    }

    /// The moments that a base and its segments give.
    pub fn span_of(&self, base: &Base) -> Span {
        let last = self.segments_after(base.chain, base.after).last();
        Span { first_ms: base.time_ms, last_ms: last.map_or(0, |it| it.end).max(base.time_ms) }
    }

    /// The times that can be restored, in their order.
    pub fn spans(&self) -> Vec<Span> {
        let mut all: Vec<Span> = self.bases.iter().map(|base| self.span_of(base)).collect();
        all.sort_by_key(|span| span.first_ms);
        all.dedup_by(|next, span| {
            let overlaps = next.first_ms <= span.last_ms;
            span.last_ms = span.last_ms.max(next.last_ms * u64::from(overlaps));
            overlaps
        });
        all
    }

    /// The bases from which a restore can reach a time, with the changes before `end`.
    pub fn bases_for(&self, time_ms: u64, end: ChangeId) -> impl DoubleEndedIterator<Item = &Base> {
        self.bases.iter().filter(move |it| {
            it.after < end.tick && (it.time_ms..=self.span_of(it).last_ms).contains(&time_ms)
        })
    }

    /// The last base of a chain and the size of its segments, unless these have a gap.
    pub fn last_base(&self, chain: u64) -> Option<(&Base, u64)> {
        let base = self.bases.iter().rfind(|base| base.chain == chain)?;
        let later =
            self.segments.iter().filter(|(it, _)| it.chain == chain && it.after >= base.after);
        let is_whole = self.segments_after(chain, base.after).count() == later.clone().count();
        is_whole.then(|| (base, later.map(|(_, bytes)| bytes).sum()))
    }

    /// The base before which all files may go, if the time from `first_ms` on must stay restorable.
    pub fn oldest_kept(&self, first_ms: u64) -> Option<&Base> {
        let old = self.bases.iter().take_while(|base| base.time_ms <= first_ms).count();
        self.bases.get(old.checked_sub(OLD_BASES_KEPT)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_ends_at_a_gap_and_the_next_one_begins_at_a_base() {
        let segments =
            [(1, 1, 10), (1, 10, 20), (1, 30, 40), (1, 40, 50), (1, 50, 60), (70, 70, 80)];
        let base = |(chain, after, time_ms)| Base { chain, after, time_ms, bytes: 0 };
        let catalog = Catalog {
            bases: [(1, 1, 5), (1, 10, 12), (1, 40, 45)].map(base).into(),
            segments: segments.map(|(chain, after, end)| (Segment { chain, after, end }, 0)).into(),
            damage: Vec::new(),
        };
        let spans: Vec<_> = catalog.spans().iter().map(|it| (it.first_ms, it.last_ms)).collect();
        assert_eq!(spans, [(5, 20), (45, 60)]);
    }

    #[test]
    fn two_bases_from_before_the_kept_time_stay() {
        let bases = [10, 20, 30, 40].map(|ms| Base { chain: 1, after: ms, time_ms: ms, bytes: 0 });
        let catalog = Catalog { bases: bases.into(), ..Catalog::default() };
        let kept = |first_ms| catalog.oldest_kept(first_ms).map(|base| base.after);
        assert_eq!([5, 15, 25, 39, 99].map(kept), [None, None, Some(10), Some(20), Some(30)]);
    }
}
