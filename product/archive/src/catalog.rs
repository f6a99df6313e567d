//! The contents of an archive by the names of its files, and the one decision about what can be
//! restored: [`Catalog::restorable`].
//!
//! A [`Point`] is a tick of a chain. A restore loads a base, and replays the segments that follow.
//!
//! The caller (`product/tools/src/archive/catalog.rs`) fills a [`Catalog`] from listings of the
//! store, and leaves damaged files out.
//!
//! # Invariants
//! - A [`Span`] never crosses a missing segment, or the end of a chain.
//! - The archive's end is the furthest point of which any *evidence* exists, and not the last
//!   intact file. So the loss of the newest segments is a gap, and not just a shorter archive.
//! - Retention deletes only before a base that reaches back to the kept time.

use std::collections::BTreeMap;

use crate::segment::{Point, Segment};
use crate::tick::ChangeId;

/// A base with a readable manifest, and with all its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BaseBackup {
    /// The id at which the stream began.
    pub chain: u64,
    /// The tick after which a replay begins. The base has all changes up to it, and some more.
    pub after: u64,
    /// Nothing in the base is later than this time.
    pub time_ms: u64,
    /// The size of the files.
    pub bytes: u64,
}

/// The intact files of an archive, as far as they were looked at.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The bases, in the order of their ids.
    pub bases: Vec<BaseBackup>,
    /// The segments with their sizes. They may overlap.
    pub segments: BTreeMap<Segment, u64>,
    /// The furthest point that the archive is otherwise known to have reached: by `archive.json`,
    /// by the folder of a base, or by a damaged segment.
    pub evidence: Point,
}

/// A part of a chain in which each point in time can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// At least one base. The segments from each one to `end` have no gap.
    pub bases: Vec<BaseBackup>,
    /// The last tick.
    pub end: Point,
    /// The earliest time that can be restored: that of the first base.
    pub first_ms: u64,
    /// The latest time that can be restored.
    pub last_ms: u64,
}

/// The times that an archive can restore, and the segments that it lacks.
#[derive(Debug)]
pub struct Restorable {
    /// In the order of their ids.
    pub spans: Vec<Span>,
    /// The segments that must have existed after the first base, and are not there.
    pub gaps: Vec<Segment>,
    /// The furthest point that the archive has ever reached.
    pub end: Point,
}

impl BaseBackup {
    /// The folder of the base whose replay begins at a point. An id is a time in milliseconds, and
    /// gets 13 digits, so that names sort like numbers.
    pub fn folder_at(Point { chain, tick }: Point) -> String {
        format!("{chain:013}/base/{tick:013}")
    }

    /// The path of the base's files.
    pub fn folder(&self) -> String {
        Self::folder_at(self.start())
    }

    /// The point at which a replay begins.
    pub fn start(&self) -> Point {
        Point { chain: self.chain, tick: self.after }
    }
}

impl Catalog {
    /// Decides what can be restored. Restores, reports, retention and the health all ask here. Only
    /// ids count for that, since clocks may have been set back or forth.
    pub fn restorable(&self) -> Restorable {
        assert!(self.bases.is_sorted(), "a later base is preferred, and deleted later");
        let mut spans: Vec<Span> = Vec::new();
        for base in &self.bases {
            match spans.last_mut() {
                // The segments of the previous span reach this base, so the base adds no new times.
                Some(span) if base.start() <= span.end => span.bases.push(*base),
                _ => spans.push(self.span_from(*base)),
            }
        }
        let ends = self.segments.keys().map(|segment| segment.finish());
        let end = ends.chain(spans.iter().map(|span| span.end)).fold(self.evidence, Point::max);
        Restorable { gaps: self.gaps(end), spans, end }
    }

    /// The segments that follow a point without a gap, within its chain. Each one begins at or
    /// before the end of the one before it.
    pub fn segments_after(&self, mut at: Point) -> Vec<Segment> {
        let mut path = Vec::new();
        for (segment, _) in self.segments.range(Segment::between(at.chain, 0, 0)..) {
            if segment.start() > at {
                break;
            }
            // Segments may overlap, so this one may have nothing new.
            if segment.finish() > at {
                at = segment.finish();
                path.push(*segment);
            }
        }
        path
    }

    /// The span that begins with this base, and reaches as far as its segments have no gap.
    fn span_from(&self, base: BaseBackup) -> Span {
        let last = self.segments_after(base.start()).pop();
        let last_ms = match last {
            Some(last) if last.end >= base.time_ms => last.time_ms,
            // The base is newer than its segments.
            _ => base.time_ms,
        };
        let end = last.map_or(base.start(), Segment::finish);
        Span { bases: vec![base], end, first_ms: base.time_ms, last_ms }
    }

    /// The missing segments between the first base and `end`. Files before the first base are of no
    /// use, and retention may be deleting them.
    fn gaps(&self, end: Point) -> Vec<Segment> {
        let Some(mut at) = self.bases.first().map(BaseBackup::start) else { return Vec::new() };
        let mut gaps = Vec::new();
        // This empty segment reveals a gap at the very end.
        let last = Segment::between(end.chain, end.tick, end.tick);
        for segment in self.segments.keys().chain([&last]) {
            // The time between two chains is no gap: no segment has ever existed there.
            at = at.max(Segment::start_of(segment.chain).start());
            if at < segment.start() {
                gaps.push(Segment::between(at.chain, at.tick, segment.after));
            }
            at = at.max(segment.finish());
        }
        gaps
    }
}

impl Restorable {
    /// The span with the archive's end; `None` if that end can't be restored. Any other span would
    /// silently lack the newest writes.
    pub fn whole(&self) -> Option<&Span> {
        self.spans.last().filter(|span| span.end == self.end)
    }

    /// The bases from which a replay has all changes before `end`, the newest first. Such a base
    /// may also have changes from `end` on, which `ChangeFilter` detects.
    pub fn bases_for(&self, end: ChangeId) -> impl Iterator<Item = &BaseBackup> {
        let spans = self.spans.iter().filter(move |span| end.last_tick() <= span.end.tick);
        spans.flat_map(|span| &span.bases).rev().filter(move |base| base.after < end.tick)
    }

    /// The base before which all files may go, if the time from `first_ms` to `now_ms` must stay
    /// restorable; `None` if nothing may go. `spare` more old bases stay, since a restore may be
    /// reading one.
    pub fn oldest_kept(&self, first_ms: u64, now_ms: u64, spare: usize) -> Option<&BaseBackup> {
        let bases = self.spans.iter().flat_map(|span| &span.bases);
        // A base from a clock that was ahead must not stop retention, and one from a clock that was
        // behind must not take the younger bases before it along.
        let plausible = bases.filter(|base| base.time_ms <= now_ms);
        let old: Vec<&BaseBackup> = plausible.take_while(|base| base.time_ms <= first_ms).collect();
        // The newest old base is needed to restore `first_ms` itself.
        old.into_iter().nth_back(spare)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn catalog(bases: &[(u64, u64)], segments: &[(u64, u64)]) -> Catalog {
        let base =
            |&(after, time_ms): &(u64, u64)| BaseBackup { chain: 1, after, time_ms, bytes: 0 };
        let segment = |&(after, end): &(u64, u64)| (Segment::between(1, after, end), 0);
        Catalog {
            bases: bases.iter().map(base).collect(),
            segments: segments.iter().map(segment).collect(),
            ..Catalog::default()
        }
    }

    #[test]
    fn a_span_ends_at_a_gap_and_the_next_one_begins_at_a_base() {
        let segments = [(1, 10), (1, 15), (10, 20), (30, 50), (50, 60)];
        let found = catalog(&[(1, 5), (10, 12), (40, 45)], &segments).restorable();
        let spans: Vec<_> = found.spans.iter().map(|it| (it.first_ms, it.last_ms)).collect();
        assert_eq!(spans, [(5, 20), (45, 60)]);
        assert_eq!(found.gaps, [Segment::between(1, 20, 30)]);
        assert!(found.whole().is_some());
    }

    #[test]
    fn the_end_is_not_restorable_without_the_first_a_middle_or_the_last_segment() {
        for missing in 0..3 {
            let mut segments = vec![(1, 10), (10, 20), (20, 30)];
            let (after, end) = segments.remove(missing);
            let evidence = Point { chain: 1, tick: 30 };
            let found = Catalog { evidence, ..catalog(&[(1, 5)], &segments) }.restorable();
            assert_eq!(found.gaps, [Segment::between(1, after, end)]);
            assert_eq!(found.whole(), None);
        }
    }

    #[test]
    fn an_older_chain_is_not_the_end() {
        let mut catalog = catalog(&[(1, 5)], &[(1, 10)]);
        catalog.segments.insert(Segment::between(70, 70, 80), 0);
        assert_eq!(catalog.restorable().whole(), None);
    }

    #[test]
    fn two_bases_from_before_the_kept_time_stay() {
        let found = catalog(&[10, 20, 30, 40].map(|ms| (ms, ms)), &[]).restorable();
        let kept = |first_ms| found.oldest_kept(first_ms, 100, 1).map(|base| base.after);
        assert_eq!([5, 15, 25, 39, 99].map(kept), [None, None, Some(10), Some(20), Some(30)]);
    }

    #[test]
    fn a_base_with_a_wrong_time_neither_stops_nor_hastens_retention() {
        let found = catalog(&[(10, 900), (20, 20), (30, 30), (40, 2)], &[]).restorable();
        assert_eq!(found.oldest_kept(25, 100, 0).map(|base| base.after), Some(20));
    }
}
