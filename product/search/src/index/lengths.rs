//! The indexed documents in classes of similar length, in words.
//!
//! Under BM25 and TF-IDF, a longer document scores no higher for the same term frequencies. So the
//! search for the top scores (`top_scores.rs`) takes the shortest classes first, and can skip all
//! later ones. The classes only decide how much a search skips, never its result.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

/// The lengths of a class share this many leading bits, and so differ by less than a quarter. More
/// bits would give tighter bounds, but more classes for a search to visit.
const LEADING_BITS: u32 = 3;

/// The classes, by [`class_of`] their lengths.
///
/// Invariants: each indexed document is in the class of its length, and no class is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Lengths(BTreeMap<u32, Class>);

/// Documents of similar length.
#[derive(Clone, Debug)]
pub(super) struct Class {
    pub(super) ids: RoaringBitmap,
    /// No document of this class or of a later one has fewer words. A removal does not raise this
    /// bound, which then is only less tight.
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

    /// Undoes [`Self::insert`], and needs the same `words`.
    pub(super) fn remove(&mut self, id: u32, words: u32) {
        let class = self.0.get_mut(&class_of(words)).expect("a live document has a class");
        assert!(class.ids.remove(id), "a document stays in its class");
        if class.ids.is_empty() {
            self.0.remove(&class_of(words));
        }
    }

    /// The classes, the shortest first.
    pub(super) fn classes(&self) -> impl Iterator<Item = &Class> {
        self.0.values()
    }

    /// A lower bound of the length of every document that is not empty.
    pub(super) fn words_min(&self) -> u32 {
        // The class 0 has exactly the empty documents.
        self.0.range(1..).next().map_or(1, |(_, class)| class.words_min)
    }
}

/// The least length with the same leading bits.
fn class_of(words: u32) -> u32 {
    let other_bits = words.bit_width().saturating_sub(LEADING_BITS);
    words >> other_bits << other_bits
}
