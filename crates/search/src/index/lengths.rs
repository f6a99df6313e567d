//! The live documents in classes of similar length. A longer document scores lower for the same
//! frequencies, so a ranked search can skip whole classes.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

/// The lengths of a class share this many leading bits, and so differ by less than a quarter.
const LEADING_BITS: u32 = 3;

/// Invariants: each live document is in the class of its length, and no class is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Lengths(BTreeMap<u32, Class>);

/// Documents of similar length.
#[derive(Clone, Debug)]
pub(super) struct Class {
    pub(super) ids: RoaringBitmap,
    /// No document of this class or of a later one has fewer words.
    pub(super) words_min: u32,
}

impl Lengths {
    /// Adds a document of so many words.
    pub(super) fn insert(&mut self, id: u32, words: u32) {
        let new = || Class { ids: RoaringBitmap::new(), words_min: words };
        let class = self.0.entry(class_of(words)).or_insert_with(new);
        assert!(class.ids.insert(id), "a document enters its class once");
        class.words_min = class.words_min.min(words);
    }

    /// Undoes [`Self::insert`].
    pub(super) fn remove(&mut self, id: u32, words: u32) {
        let class = self.0.get_mut(&class_of(words)).expect("a live document has a class");
        assert!(class.ids.remove(id), "a document keeps its length");
        if class.ids.is_empty() {
            self.0.remove(&class_of(words));
        }
    }

    /// The classes, the shortest first.
    pub(super) fn classes(&self) -> impl Iterator<Item = &Class> {
        self.0.values()
    }

    /// No document that has words has fewer.
    pub(super) fn words_min(&self) -> u32 {
        self.0.range(1..).next().map_or(1, |(_, class)| class.words_min)
    }
}

/// The least length with the same leading bits.
fn class_of(words: u32) -> u32 {
    let other_bits = (u32::BITS - words.leading_zeros()).saturating_sub(LEADING_BITS);
    words >> other_bits << other_bits
}
