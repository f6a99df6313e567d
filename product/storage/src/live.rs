//! Tracks the live entries of each shard's log, and the segments that hold them.
//!
//! `log/append.rs` updates the state here as it encodes each frame, so the state includes frames
//! that are not durable yet. The log uses the state to find entries on disk, to write checkpoints,
//! and to tell which segments are dead.
//!
//! Each shard has a term and vote, the snapshot at which its log begins, the terms of its entries
//! as runs, and *extents*, which map index ranges to frames. Payloads are not kept in memory. A
//! hole's extent points to the frame with its identity.
//!
//! The assertions check the writes of the node's own Raft cores, before they reach the disk.
//!
//! # Invariants
//! - Extents are sorted by index and cover `snapshot.index + 1` to `last` without gap or overlap.
//!   The same holds for the runs of terms.
//! - The holes are exactly the entries of the extents that are not `whole`.
//! - [`Live`] counts the extents of all shards, so every change of an extent also goes there.

use std::collections::{BTreeMap, VecDeque};

use flotilla_raft::{Entry, EntryKind, HardState, Index, SnapshotMeta, Term};
use flotilla_shard::ShardId;

use crate::snapshot::SnapshotFile;
use crate::table::{Identities, Identity, ShardCheckpoint};

/// The location of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FrameLocation {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

/// Live entries of one shard in one frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) first: Index,
    pub(crate) last: Index,
    pub(crate) place: FrameLocation,
    /// The entries' size in the log, in bytes. Prorated once some of the entries are dead.
    pub(crate) bytes: u64,
    /// Whether the payloads are intact.
    pub(crate) whole: bool,
}

impl Extent {
    fn count(&self) -> u64 {
        self.last.0 + 1 - self.first.0
    }
}

/// The number of live extents in each segment, and their total size.
#[derive(Clone, Debug, Default)]
pub(crate) struct Live {
    /// The count for each segment number. A segment without live extents is absent.
    extents: BTreeMap<u64, u64>,
    bytes: u64,
}

impl Live {
    fn add(&mut self, extent: &Extent) {
        *self.extents.entry(extent.place.segment).or_default() += 1;
        self.bytes += extent.bytes;
    }

    fn remove(&mut self, extent: &Extent) {
        let segment = extent.place.segment;
        let count = self.extents.get_mut(&segment).expect("an extent was counted when it came");
        *count -= 1;
        if *count == 0 {
            self.extents.remove(&segment);
        }
        self.bytes -= extent.bytes;
    }

    /// The oldest segment that has a live entry.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.extents.first_key_value().map(|(&segment, _)| segment)
    }

    /// Size of all live entries in the log, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// One shard's part of the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShardLog {
    pub(crate) hard_state: HardState,
    pub(crate) snapshot: SnapshotMeta,
    /// The file of `snapshot`; `None` before the shard's first snapshot.
    pub(crate) file: Option<SnapshotFile>,
    /// Whether this replica may have forgotten a term, vote or acknowledged entry. A lost replica
    /// must make no further promise (P4), so the log accepts no writes for it.
    pub(crate) lost: bool,
    /// The index of the last entry, or of the snapshot.
    last: Index,
    /// The first index of each run of entries with one term.
    terms: VecDeque<(Index, Term)>,
    extents: VecDeque<Extent>,
    holes: BTreeMap<Index, EntryKind>,
    /// The sum of the extents' sizes.
    bytes: u64,
}

impl ShardLog {
    /// A log that begins at a snapshot and has no entries yet.
    pub(crate) fn begin(
        hard_state: HardState,
        snapshot: SnapshotMeta,
        file: Option<SnapshotFile>,
    ) -> Self {
        let last = snapshot.index;
        Self { hard_state, snapshot, file, last, ..Self::default() }
    }

    /// Records a new term and vote. Panics if they break a promise of the old ones [Raft §5.2].
    pub(crate) fn promise(&mut self, shard: ShardId, new: HardState) {
        let old = self.hard_state;
        assert!(new.term >= old.term, "shard {}: a term never goes back", shard.0);
        let changed = new.term == old.term && new.voted_for != old.voted_for;
        assert!(
            !changed || old.voted_for.is_none(),
            "shard {}: a vote is given once a term",
            shard.0
        );
        self.hard_state = new;
    }

    /// Replaces the log's suffix with `entries`, which must not be empty, in the frame at `place`.
    /// Panics if the result would be no Raft log. Returns the term of the preceding entry.
    pub(crate) fn replace(
        &mut self,
        shard: ShardId,
        entries: &[Entry],
        place: FrameLocation,
        live: &mut Live,
    ) -> Term {
        let first = entries[0].index;
        let fits = first > self.snapshot.index && first <= self.last.next();
        assert!(fits, "shard {}: entries join the log, without a gap", shard.0);
        self.truncate(first, live);
        let previous = self.term_at(first.previous()).expect("the entry before is in the log");
        let mut bytes = 0;
        for (index, entry) in (first.0..).zip(entries) {
            assert_eq!(entry.index.0, index, "shard {}: entries are contiguous", shard.0);
            let last_term = self.terms.back().map_or(self.snapshot.term, |run| run.1);
            assert!(entry.term >= last_term, "shard {}: terms rise along a log", shard.0);
            if self.terms.back().is_none_or(|run| run.1 != entry.term) {
                self.terms.push_back((entry.index, entry.term));
            }
            bytes += (crate::format::ENTRY_HEAD + entry.payload.len()) as u64;
        }
        self.last = entries[entries.len() - 1].index;
        self.push(Extent { first, last: self.last, place, bytes, whole: true }, live);
        previous
    }

    /// Makes the log begin at the snapshot in `file`. Returns whether later entries are kept.
    pub(crate) fn reset(&mut self, shard: ShardId, file: &SnapshotFile, live: &mut Live) -> bool {
        let index = file.meta.index;
        let term = file.meta.term;
        assert!(
            index > self.snapshot.index,
            "shard {}: an older snapshot never replaces a newer one",
            shard.0
        );
        // Later entries follow the snapshot only if the log has the snapshot's last entry
        // [Raft §7].
        let keeps = self.term_at(index) == Some(term);
        if keeps {
            self.drop_through(index, live);
        } else {
            self.truncate(self.snapshot.index.next(), live);
            self.last = index;
        }
        self.snapshot = file.meta.clone();
        self.file = Some(file.clone());
        keeps
    }

    /// Drops all entries, because the shard is leaving the node.
    pub(crate) fn clear(&mut self, live: &mut Live) {
        self.truncate(self.snapshot.index.next(), live);
    }

    /// The extents in a frame that hold some of the indexes `first..=last`.
    pub(crate) fn extents_at(
        &self,
        place: FrameLocation,
        first: Index,
        last: Index,
    ) -> impl Iterator<Item = &Extent> {
        let start = self.extents.partition_point(|extent| extent.last < first);
        let within = self.extents.range(start..).take_while(move |extent| extent.first <= last);
        within.filter(move |extent| extent.place == place)
    }

    /// The extents that hold the entries from `first` on.
    pub(crate) fn extents_from(&self, first: Index) -> impl Iterator<Item = &Extent> {
        self.extents.range(self.extents.partition_point(|extent| extent.last < first)..)
    }

    /// The extents that lie in a segment.
    pub(crate) fn extents_in(&self, segment: u64) -> impl Iterator<Item = &Extent> {
        self.extents.iter().filter(move |extent| extent.place.segment == segment)
    }

    /// Records that the entries of `run` have moved to its frame. A `whole` run fills their holes.
    /// A run that is not `whole` must consist of holes. Panics unless the log has all of the run's
    /// entries.
    pub(crate) fn settle(&mut self, run: Extent, live: &mut Live) {
        // After both splits, the extents `start..end` hold exactly the run's entries.
        self.split_at(run.first, live);
        self.split_at(run.last.next(), live);
        let start = self.extents.partition_point(|extent| extent.first < run.first);
        let end = self.extents.partition_point(|extent| extent.first <= run.last);
        assert!(start < end, "relocated entries are in the log");
        let covered = (self.extents[start].first, self.extents[end - 1].last);
        assert_eq!(covered, (run.first, run.last), "a relocation neither adds nor drops an entry");
        for extent in self.extents.range(start..end) {
            live.remove(extent);
            self.bytes -= extent.bytes;
        }
        live.add(&run);
        self.bytes += run.bytes;
        self.extents[start] = run;
        self.extents.drain(start + 1..end);
        if run.whole {
            // Removes the holes within the run, and keeps those before and after it.
            let mut later = self.holes.split_off(&run.first);
            self.holes.append(&mut later.split_off(&run.last.next()));
        }
    }

    /// Turns the entries of the unreadable frame at `place` into holes, and returns their indexes.
    /// `kind` supplies each entry's kind.
    pub(crate) fn make_holes(
        &mut self,
        place: FrameLocation,
        kind: impl Fn(Index) -> EntryKind,
    ) -> Vec<Index> {
        let mut damaged = Vec::new();
        for extent in self.extents.iter_mut().filter(|e| e.place == place && e.whole) {
            extent.whole = false;
            damaged.extend((extent.first.0..=extent.last.0).map(Index));
        }
        self.holes.extend(damaged.iter().map(|&index| (index, kind(index))));
        damaged
    }

    /// The holes in `first..=last`, as contiguous runs of at most `limit` entries.
    pub(crate) fn holes_within(&self, first: Index, last: Index, limit: usize) -> Vec<Identities> {
        let mut runs: Vec<Vec<Identity>> = Vec::new();
        for (&index, &kind) in self.holes.range(first..=last) {
            let term = self.term_at(index).expect("a hole is in the log");
            let joins = |run: &&mut Vec<Identity>| {
                run.len() < limit && run.last().is_some_and(|end| end.0.next() == index)
            };
            match runs.last_mut().filter(joins) {
                Some(run) => run.push((index, term, kind)),
                None => runs.push(vec![(index, term, kind)]),
            }
        }
        runs.into_iter().map(Identities::of).collect()
    }

    /// Whether the entry at `index` is a hole.
    pub(crate) fn is_hole(&self, index: Index) -> bool {
        self.holes.contains_key(&index)
    }

    /// The number of holes.
    pub(crate) fn hole_count(&self) -> usize {
        self.holes.len()
    }

    /// The first and the last hole.
    pub(crate) fn hole_range(&self) -> Option<(Index, Index)> {
        let (&first, _) = self.holes.first_key_value()?;
        let (&last, _) = self.holes.last_key_value()?;
        Some((first, last))
    }

    /// Appends an extent that recovery found. `entries` are exactly the extent's entries. Recovery
    /// has checked their terms.
    pub(crate) fn restore(&mut self, extent: Extent, entries: &[Entry], live: &mut Live) {
        assert_eq!(extent.first, self.last.next(), "recovered extents are contiguous");
        for &Entry { index, term, kind, .. } in entries {
            if self.terms.back().is_none_or(|run| run.1 != term) {
                self.terms.push_back((index, term));
            }
            if !extent.whole {
                self.holes.insert(index, kind);
            }
        }
        self.last = extent.last;
        self.push(extent, live);
    }

    /// The term of the entry at `index`, or of the snapshot.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.snapshot.index {
            return Some(self.snapshot.term);
        }
        if index < self.snapshot.index || index > self.last {
            return None;
        }
        let after = self.terms.partition_point(|run| run.0 <= index);
        after.checked_sub(1).map(|run| self.terms[run].1)
    }

    /// Index and term of the last entry, or of the snapshot.
    pub(crate) fn last(&self) -> (Index, Term) {
        (self.last, self.terms.back().map_or(self.snapshot.term, |run| run.1))
    }

    /// Size of the live entries in the log, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Builds this shard's checkpoint record.
    pub(crate) fn checkpoint(&self, shard: ShardId) -> ShardCheckpoint {
        ShardCheckpoint {
            shard,
            hard_state: self.hard_state,
            last: self.last(),
            snapshot: self.snapshot.clone(),
            file: self.file.clone(),
            lost: self.lost,
        }
    }

    /// Splits the extent that spans `index`, if any, so that an extent begins at `index`.
    fn split_at(&mut self, index: Index, live: &mut Live) {
        let at = self.extents.partition_point(|extent| extent.last < index);
        let Some(extent) = self.extents.get_mut(at).filter(|extent| extent.first < index) else {
            return;
        };
        live.remove(extent);
        let mut before = *extent;
        let mut behind = *extent;
        shrink(&mut before, |extent| extent.last = index.previous());
        behind.first = index;
        // The two parts add up to the whole, so `self.bytes` stays right despite the rounding.
        behind.bytes = extent.bytes - before.bytes;
        *extent = before;
        live.add(&before);
        live.add(&behind);
        self.extents.insert(at + 1, behind);
    }

    fn push(&mut self, extent: Extent, live: &mut Live) {
        live.add(&extent);
        self.bytes += extent.bytes;
        self.extents.push_back(extent);
    }

    /// Drops everything at or above `first`.
    fn truncate(&mut self, first: Index, live: &mut Live) {
        while let Some(mut extent) = self.extents.pop_back_if(|extent| extent.last >= first) {
            live.remove(&extent);
            self.bytes -= extent.bytes;
            if extent.first < first {
                shrink(&mut extent, |extent| extent.last = first.previous());
                self.push(extent, live);
            }
        }
        while self.terms.pop_back_if(|run| run.0 >= first).is_some() {}
        while self.holes.last_key_value().is_some_and(|(index, _)| *index >= first) {
            self.holes.pop_last();
        }
        self.last = self.last.min(first.previous());
    }

    /// Drops everything up to `index`, which is in the log.
    fn drop_through(&mut self, index: Index, live: &mut Live) {
        while let Some(mut extent) = self.extents.pop_front_if(|extent| extent.first <= index) {
            live.remove(&extent);
            self.bytes -= extent.bytes;
            if extent.last > index {
                shrink(&mut extent, |extent| extent.first = index.next());
                live.add(&extent);
                self.bytes += extent.bytes;
                self.extents.push_front(extent);
            }
        }
        self.holes = self.holes.split_off(&index.next());
        // The first run that stays is the one with the entry after `index`.
        while self.terms.get(1).is_some_and(|run| run.0 <= index.next()) {
            self.terms.pop_front();
        }
        // No entry is left, or else the first run now begins after `index`.
        if self.last <= index {
            self.terms.clear();
        } else if let Some(run) = self.terms.front_mut() {
            run.0 = run.0.max(index.next());
        }
    }
}

/// Shortens an extent with `cut`, and prorates its size. The sizes of single entries are not kept,
/// so the result is an estimate. `cut` must leave at least one entry.
fn shrink(extent: &mut Extent, cut: impl FnOnce(&mut Extent)) {
    let bytes = extent.bytes;
    let count = extent.count();
    cut(extent);
    extent.bytes = bytes * extent.count() / count;
}

#[cfg(test)]
mod tests {
    use flotilla_raft::{Configuration, EntryKind, Payload};

    use super::*;

    const SHARD: ShardId = ShardId(1);

    fn entries(first: u64, terms: &[u64]) -> Vec<Entry> {
        let entry = |(index, &term)| Entry {
            index: Index(index),
            term: Term(term),
            kind: EntryKind::Normal,
            payload: Payload::new(vec![0; 7]),
        };
        (first..).zip(terms).map(entry).collect()
    }

    fn place(segment: u64) -> FrameLocation {
        FrameLocation { segment, offset: 0 }
    }

    fn snapshot(index: u64, term: u64) -> SnapshotFile {
        let configuration = Configuration::default();
        let (meta, bases) =
            (SnapshotMeta { index: Index(index), term: Term(term), configuration }, Vec::new());
        SnapshotFile { shard: SHARD, meta, name: String::new(), bytes: 0, digest: 0, bases }
    }

    #[test]
    fn replacing_frees_what_it_covers_and_keeps_the_terms() {
        let (mut log, mut live) = (ShardLog::default(), Live::default());
        assert_eq!(log.replace(SHARD, &entries(1, &[1, 1, 2]), place(1), &mut live), Term(0));
        assert_eq!(log.replace(SHARD, &entries(4, &[2, 3]), place(2), &mut live), Term(2));
        assert_eq!(live.oldest(), Some(1));
        assert_eq!(log.replace(SHARD, &entries(3, &[4]), place(3), &mut live), Term(1));
        assert_eq!(log.last(), (Index(3), Term(4)));
        assert_eq!(log.extents_in(2).count(), 0);
        assert_eq!(
            [1, 2, 3, 4].map(|i| log.term_at(Index(i)).map(|t| t.0)),
            [Some(1), Some(1), Some(4), None]
        );
        assert_eq!((live.bytes(), log.bytes()), (33, 33));
    }

    #[test]
    fn a_reset_keeps_later_entries_only_if_the_log_has_its_last() {
        for (term, kept) in [(2, true), (3, false)] {
            let (mut log, mut live) = (ShardLog::default(), Live::default());
            log.replace(SHARD, &entries(1, &[1, 2, 2, 2]), place(1), &mut live);
            log.replace(SHARD, &entries(5, &[2]), place(2), &mut live);
            assert_eq!(log.reset(SHARD, &snapshot(3, term), &mut live), kept);
            assert_eq!(log.last(), if kept { (Index(5), Term(2)) } else { (Index(3), Term(3)) });
            assert_eq!(live.bytes(), if kept { 22 } else { 0 });
            assert_eq!(log.term_at(Index(2)), None);
            assert_eq!(log.term_at(Index(3)), Some(Term(term)));
        }
    }

    #[test]
    #[should_panic(expected = "without a gap")]
    fn a_gap_is_a_broken_invariant() {
        let (mut log, mut live) = (ShardLog::default(), Live::default());
        log.replace(SHARD, &entries(2, &[1]), place(1), &mut live);
    }
}
