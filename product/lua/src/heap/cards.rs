//! Card marking: restores a region of memory by copying only the parts that may differ.
//!
//! The region is divided into *cards* of [`CARD_BYTES`]. Each write marks its cards as dirty. Each
//! snapshot knows the cards in which it differs from the base, the region's first snapshot.
//!
//! | a restore of | copies |
//! |---|---|
//! | the resident snapshot, which was taken or restored last | the dirty cards |
//! | another snapshot | also the cards in which either snapshot differs from the base |
//!
//! Invariant: each clean card that the resident snapshot stores has the bytes of that snapshot.
//!
//! `heap.rs` marks the writes, and restores a snapshot before each run of a script. So no script
//! sees an earlier one, and all replicas start from the same bytes. The invariant rests on every
//! write being marked. The exception is *unreported* memory, such as Lua's stack, which each
//! restore copies. In debug and sanitizer builds, `build.rs` sets `checks_restores`, and each
//! restore then compares all stored cards with the region.

use std::ops::Range;
use std::sync::Arc;

/// Smaller cards copy fewer bytes, but in more pieces.
pub(super) const CARD_BYTES: usize = 128;

/// A group of cards has one bit for each card in a word.
const GROUP_CARDS: usize = u64::BITS as usize;

/// The differences between a region and its resident snapshot.
#[derive(Default)]
pub(super) struct CardTable {
    /// A word for each group of the resident snapshot, with a bit for each dirty card. That
    /// snapshot's unreported cards are always dirty.
    dirty: Vec<u64>,
    /// The groups of the resident snapshot. Each snapshot has an `Arc` of its own, so `Arc::ptr_eq`
    /// tells whether a snapshot is the resident one.
    resident: Arc<[Group]>,
    /// The first snapshot.
    base: Option<Snapshot>,
}

/// A copy of the cards at the start of a region.
#[derive(Clone)]
pub(super) struct Snapshot {
    groups: Arc<[Group]>,
    /// The stored cards, concatenated.
    bytes: Vec<u8>,
}

/// Up to [`GROUP_CARDS`] consecutive cards of a snapshot. Each `u64` is a set of those cards.
#[derive(Clone, Copy)]
struct Group {
    /// The cards that the snapshot has copied: all but those within gaps.
    stored: u64,
    /// The cards that this snapshot and the base both store, with equal bytes.
    as_in_base: u64,
    /// The cards that count as dirty from the start.
    unreported: u64,
    /// The position of the first stored card in the snapshot's bytes.
    start: usize,
}

impl CardTable {
    /// Records a write. A write beyond the resident snapshot needs no mark, and may be ignored:
    /// that snapshot stores nothing there, and a switch to a longer one counts all those cards as
    /// dirty.
    #[inline]
    pub(super) fn mark(&mut self, bytes: Range<usize>) {
        insert(&mut self.dirty, cards_touching(&bytes));
    }

    /// Records that any card may have changed.
    pub(super) fn mark_all(&mut self) {
        self.dirty.fill(u64::MAX);
    }

    /// Copies `region`, which must consist of whole cards. The new snapshot becomes the resident
    /// one.
    ///
    /// The snapshot leaves out the cards that lie wholly within `gaps`. These are the interiors of
    /// free blocks, which nobody reads before writing them. Writes to the `unreported` bytes need
    /// no mark. Both lists have offsets in the region.
    pub(super) fn snapshot(
        &mut self,
        region: &[u8],
        gaps: &[Range<usize>],
        unreported: &[Range<usize>],
    ) -> Snapshot {
        assert!(region.len().is_multiple_of(CARD_BYTES), "a snapshot has whole cards");
        let words = region.len().div_ceil(GROUP_CARDS * CARD_BYTES);
        let mut skipped = vec![0; words];
        // A card that a gap covers only in part has live bytes too, and is stored.
        for gap in gaps {
            insert(&mut skipped, gap.start.div_ceil(CARD_BYTES)..gap.end / CARD_BYTES);
        }
        // From here on, only the unreported cards are dirty.
        self.dirty = vec![0; words];
        for bytes in unreported {
            self.mark(bytes.clone());
        }
        let mut groups = Vec::with_capacity(words);
        let mut bytes = Vec::with_capacity(region.len());
        for (at, cards) in region.chunks(GROUP_CARDS * CARD_BYTES).enumerate() {
            // The last group may have fewer cards.
            let present = u64::MAX >> (GROUP_CARDS - cards.len() / CARD_BYTES);
            let stored = present & !skipped[at];
            let as_in_base =
                self.base.as_ref().map_or(stored, |base| base.equal_cards(at, cards, stored));
            groups.push(Group {
                stored,
                as_in_base,
                unreported: self.dirty[at],
                start: bytes.len(),
            });
            for run in runs(stored) {
                bytes.extend_from_slice(&cards[run.start * CARD_BYTES..run.end * CARD_BYTES]);
            }
        }
        bytes.shrink_to_fit();
        self.resident = groups.into();
        let snapshot = Snapshot { groups: Arc::clone(&self.resident), bytes };
        self.base.get_or_insert_with(|| snapshot.clone());
        snapshot
    }

    /// Restores a snapshot into `region`, which must be at least as long as the snapshot.
    ///
    /// This table must have taken the snapshot, of the same region. A snapshot of another table has
    /// another base, so cards that differ would count as equal. No check detects that, except
    /// `checks_restores`.
    pub(super) fn restore(&mut self, region: &mut [u8], snapshot: &Snapshot) {
        if !Arc::ptr_eq(&self.resident, &snapshot.groups) {
            self.switch_to(snapshot);
        }
        for (at, (dirty, group)) in self.dirty.iter_mut().zip(&*snapshot.groups).enumerate() {
            if *dirty == 0 {
                continue;
            }
            for run in runs(*dirty & group.stored) {
                let copy = &snapshot.bytes[group.position(run.start)..][..run.len() * CARD_BYTES];
                let start = card_offset(at, run.start);
                region[start..start + copy.len()].copy_from_slice(copy);
            }
            *dirty = group.unreported;
        }
        if cfg!(checks_restores) {
            snapshot.assert_equals(region);
        }
    }

    /// Makes another snapshot the resident one, and marks the cards in which the two may differ.
    fn switch_to(&mut self, snapshot: &Snapshot) {
        // The cards beyond the old snapshot have any content.
        self.dirty.resize(snapshot.groups.len(), u64::MAX);
        let pairs = self.resident.iter().zip(&*snapshot.groups);
        for (dirty, (old, new)) in self.dirty.iter_mut().zip(pairs) {
            // A card is known to be equal only if both snapshots have it as in the base.
            *dirty |= !(old.as_in_base & new.as_in_base);
            // The resident snapshot's unreported cards are always dirty. Those of the old one are
            // in `dirty` already.
            *dirty |= new.unreported;
        }
        self.resident = Arc::clone(&snapshot.groups);
    }
}

impl Snapshot {
    /// The size of the stored cards in bytes.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Compares the group at position `at` with `bytes`, the present content of that group's cards.
    /// Returns those cards of the set `among` that this snapshot stores with the same bytes.
    fn equal_cards(&self, at: usize, bytes: &[u8], among: u64) -> u64 {
        let Some(group) = self.groups.get(at) else { return 0 };
        let (cards, _) = bytes.as_chunks::<CARD_BYTES>();
        let mut equal = 0;
        for run in runs(group.stored & among) {
            let (copies, _) = self.bytes[group.position(run.start)..].as_chunks::<CARD_BYTES>();
            for (bit, copy) in run.zip(copies) {
                equal |= u64::from(cards[bit] == *copy) << bit;
            }
        }
        equal
    }

    /// Panics unless the region has the bytes of all stored cards.
    fn assert_equals(&self, region: &[u8]) {
        for (at, group) in self.groups.iter().enumerate() {
            for run in runs(group.stored) {
                let copy = &self.bytes[group.position(run.start)..][..run.len() * CARD_BYTES];
                let start = card_offset(at, run.start);
                assert!(region[start..].starts_with(copy), "an unmarked write after byte {start}");
            }
        }
    }
}

impl Group {
    /// The position of a stored card in the snapshot's bytes.
    fn position(&self, bit: usize) -> usize {
        let before = self.stored & !(u64::MAX << bit);
        self.start + before.count_ones() as usize * CARD_BYTES
    }
}

/// The offset in the region of the card with this bit in this group.
#[inline]
fn card_offset(group: usize, bit: usize) -> usize {
    (group * GROUP_CARDS + bit) * CARD_BYTES
}

/// The cards that hold any of these bytes.
#[inline]
fn cards_touching(bytes: &Range<usize>) -> Range<usize> {
    bytes.start / CARD_BYTES..bytes.end.div_ceil(CARD_BYTES)
}

/// Adds cards to a set, as far as the set reaches.
#[inline]
fn insert(set: &mut [u64], cards: Range<usize>) {
    for card in cards {
        let Some(word) = set.get_mut(card / GROUP_CARDS) else { return };
        *word |= 1 << (card % GROUP_CARDS);
    }
}

/// The runs of set bits in a word.
fn runs(mut word: u64) -> impl Iterator<Item = Range<usize>> {
    std::iter::from_fn(move || {
        if word == 0 {
            return None;
        }
        let start = word.trailing_zeros() as usize;
        // The carry clears the lowest run, and sets the bit behind that run. A run up to bit 63
        // wraps to 0, whose 64 trailing zeros are that run's end.
        let carried = word.wrapping_add(1 << start);
        word &= carried;
        Some(start..carried.trailing_zeros() as usize)
    })
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use super::*;

    #[test]
    fn restore_equals_a_full_copy_after_any_writes_and_switches() {
        const CARDS: usize = 200;
        let mut random = 1_u64;
        let mut below = |end: usize| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (random >> 33) as usize % end
        };
        let mut table = CardTable::default();
        let mut region = vec![0; CARDS * CARD_BYTES];
        let mut taken = Vec::new();
        for step in 0..2_000 {
            if step % 200 == 0 {
                let copy = region[..(20 + below(CARDS - 20)) * CARD_BYTES].to_vec();
                let gap = below(1_000)..1_000 + below(1_000);
                let unreported = below(copy.len());
                let snapshot =
                    table.snapshot(&copy, from_ref(&gap), from_ref(&(unreported..unreported + 1)));
                taken.push((snapshot, copy, gap, unreported));
            }
            let (snapshot, copy, gap, unreported) = &taken[below(taken.len())];
            table.restore(&mut region, snapshot);
            assert_eq!(region[..gap.start], copy[..gap.start], "step {step}");
            assert_eq!(region[gap.end..copy.len()], copy[gap.end..], "step {step}");
            region[*unreported] = step as u8;
            let start = below(region.len() - 500);
            let written = start..start + below(500);
            region[written.clone()].fill(step as u8);
            if start < copy.len() {
                table.mark(written);
            }
        }
    }

    #[test]
    #[cfg(checks_restores)]
    #[should_panic = "an unmarked write"]
    fn restore_detects_an_unmarked_write() {
        let mut table = CardTable::default();
        let snapshot = table.snapshot(&[0; CARD_BYTES], &[], &[]);
        table.restore(&mut [1; CARD_BYTES], &snapshot);
    }
}
