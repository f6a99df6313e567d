//! The entries of a shard's log while recovery replays the log (`replay.rs`), and their locations
//! on disk.
//!
//! An entry nearly always follows the previous one, so the entries are kept in a vector that
//! recovery can hand over as is. The vector may have gaps: replay starts in the middle of a log,
//! and an old entry appears late if it was relocated. `Replay::check` ends all gaps before the
//! vector is handed over.
//!
//! Invariants: indexes increase; `spots[i]` belongs to `entries[i]`.

use flotilla_raft::{Entry, Index};

use crate::live::FrameLocation;

/// An entry's copy on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Spot {
    /// The frame with that copy.
    pub(crate) place: FrameLocation,
    /// Whether the payload is intact. Otherwise the entry has an empty payload, and the node later
    /// fetches the real one from another replica.
    pub(crate) whole: bool,
    /// The length of the payload on disk.
    pub(crate) bytes: u32,
}

/// Entries by index, each with its spot.
#[derive(Default)]
pub(crate) struct Entries {
    entries: Vec<Entry>,
    spots: Vec<Spot>,
}

impl Entries {
    /// Appends an entry after the last one.
    pub(crate) fn push(&mut self, entry: Entry, spot: Spot) {
        assert!(self.last().is_none_or(|last| last.index < entry.index), "indexes rise");
        self.entries.push(entry);
        self.spots.push(spot);
    }

    /// Replaces the entry that has the same index by another copy. Panics if there is none. The
    /// caller has checked that the terms are equal, so the later entries stay valid.
    pub(crate) fn replace(&mut self, entry: Entry, spot: Spot) {
        let at = self.find(entry.index).expect("the replaced entry exists");
        self.entries[at] = entry;
        self.spots[at] = spot;
    }

    /// Inserts entries into gaps. Panics unless their indexes rise and are all missing; they need
    /// not be consecutive. Later entries shift only once per gap.
    pub(crate) fn fill(&mut self, run: Vec<(Entry, Spot)>) {
        let mut run = run.into_iter().peekable();
        while let Some((entry, spot)) = run.next() {
            let at = self.find(entry.index).expect_err("a filled index is in a gap");
            let end = self.entries.get(at).map_or(Index(u64::MAX), |after| after.index);
            let mut entries = vec![entry];
            let mut spots = vec![spot];
            while let Some((entry, spot)) = run.next_if(|(entry, _)| entry.index < end) {
                assert!(entries[entries.len() - 1].index < entry.index, "filled indexes rise");
                entries.push(entry);
                spots.push(spot);
            }
            self.entries.splice(at..at, entries);
            self.spots.splice(at..at, spots);
        }
    }

    /// The entry at `index`, if it is there.
    pub(crate) fn get(&self, index: Index) -> Option<(&Entry, Spot)> {
        let at = self.find(index).ok()?;
        Some((&self.entries[at], self.spots[at]))
    }

    /// The last entry.
    pub(crate) fn last(&self) -> Option<&Entry> {
        self.entries.last()
    }

    /// Iterates over all entries.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    /// Drops the entries at and after `index`.
    pub(crate) fn truncate_from(&mut self, index: Index) {
        // Replay calls this before each append, nearly always with nothing to drop. The guard saves
        // the search.
        if self.last().is_some_and(|last| last.index >= index) {
            let (Ok(kept) | Err(kept)) = self.find(index);
            self.entries.truncate(kept);
            self.spots.truncate(kept);
        }
    }

    /// Drops the entries up to and including `index`.
    pub(crate) fn drop_through(&mut self, index: Index) {
        let (Ok(dropped) | Err(dropped)) = self.find(index.next());
        self.entries.drain(..dropped);
        self.spots.drain(..dropped);
    }

    /// Drops all entries.
    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.spots.clear();
    }

    /// The entries, and the spot of each. The caller must have made sure that no gap is left.
    pub(crate) fn into_parts(self) -> (Vec<Entry>, Vec<Spot>) {
        (self.entries, self.spots)
    }

    /// Returns the position of the entry at `index`, or its insertion point. Without gaps, the
    /// position is the distance from the first index, and no search is needed.
    fn find(&self, index: Index) -> Result<usize, usize> {
        let first = self.entries.first().map_or(0, |first| first.index.0);
        if let Some(distance) = index.0.checked_sub(first)
            && self.entries.get(distance as usize).is_some_and(|found| found.index == index)
        {
            return Ok(distance as usize);
        }
        self.entries.binary_search_by_key(&index, |entry| entry.index)
    }
}

#[cfg(test)]
mod tests {
    use flotilla_raft::{EntryKind, Payload, Term};

    use super::*;

    fn some(index: u64) -> (Entry, Spot) {
        let payload = Payload::new(index.to_le_bytes().to_vec());
        let entry = Entry { index: Index(index), term: Term(1), kind: EntryKind::Normal, payload };
        (entry, Spot { place: FrameLocation { segment: 1, offset: index }, whole: true, bytes: 8 })
    }

    fn of(indexes: &[u64]) -> Entries {
        let mut entries = Entries::default();
        indexes
            .iter()
            .map(|&index| some(index))
            .for_each(|(entry, spot)| entries.push(entry, spot));
        entries
    }

    fn indexes(entries: Entries) -> Vec<u64> {
        let (entries, spots) = entries.into_parts();
        let indexes: Vec<u64> = entries.iter().map(|entry| entry.index.0).collect();
        let offsets: Vec<u64> = spots.iter().map(|spot| spot.place.offset).collect();
        assert_eq!(indexes, offsets, "each has its own spot");
        indexes
    }

    #[test]
    fn fill_puts_late_entries_into_their_gaps() {
        let mut entries = of(&[4, 5, 9]);
        entries.fill([2, 3, 6, 8, 10, 12].map(some).into());
        assert_eq!(entries.get(Index(8)).map(|(entry, _)| entry.index), Some(Index(8)));
        assert_eq!(entries.get(Index(7)).map(|(entry, _)| entry.index), None);
        assert_eq!(indexes(entries), [2, 3, 4, 5, 6, 8, 9, 10, 12]);
    }

    #[test]
    fn truncate_and_drop_also_cut_inside_gaps() {
        let mut entries = of(&[2, 3, 5, 8, 9]);
        entries.truncate_from(Index(7));
        entries.drop_through(Index(2));
        entries.drop_through(Index(1));
        entries.truncate_from(Index(6));
        assert_eq!(indexes(entries), [3, 5]);
        let mut all = of(&[2, 3]);
        all.drop_through(Index(7));
        all.truncate_from(Index(1));
        assert_eq!(indexes(all), [0; 0]);
    }
}
