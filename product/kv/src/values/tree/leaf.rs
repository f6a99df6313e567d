//! A leaf of a tree: consecutive entries in one allocation, so that a lookup touches one page.
//!
//! The allocation holds the sort words, then the codes, then the payloads of `element.rs`. The
//! first two parts have room for some more entries, so that an append seldom moves the payloads.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use prefetch_index::prefetch_index;

use super::{EntryAddress, FULL, unshared};
use crate::values::Relocate;
use crate::values::element::{Element, Elements, LONG, Row, long_texts, payloads_len};
use crate::values::packed::gap;
use crate::values::prefetch::{CACHE_LINE, prefetch};

/// A leaf is split when its payloads exceed this many bytes. An insertion moves half of them.
/// Tests use small nodes to get deep trees.
pub(super) const LEAF_BYTES: usize = if cfg!(test) { 200 } else { 1 << 10 };

/// The long texts that fill a leaf with sort words.
pub(crate) const LONG_TEXTS_PER_LEAF: usize = LEAF_BYTES / size_of::<Arc<[u8]>>();

/// A leaf with more entries is split, however short they are.
const LEAF_ENTRIES: usize = 128;

/// The leaves of lists are this many times as long: lists need no search, and change at their ends.
const LIST_FACTOR: usize = 4;

/// A longer element has pages of its own, and is not relocated.
const RELOCATED_BYTES_MAX: usize = 64 << 10;

/// A sort word as a leaf stores it: in the processor's byte order, and without alignment.
pub(in crate::values) type Word = [u8; 8];

/// Consecutive entries of `WIDTH` elements.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leaf<const WIDTH: usize> {
    bytes: Vec<u8>,
    /// The long texts, which copies of the leaf share.
    long: Vec<Arc<[u8]>>,
    len: u16,
    /// The number of entries for which the sort words and the codes have room.
    room: u16,
    /// The size of a sort word: 0 in a list.
    word_bytes: u8,
}

impl<const WIDTH: usize> Leaf<WIDTH> {
    pub(in crate::values) fn len(&self) -> usize {
        self.len.into()
    }

    /// The offset of an entry's sort word.
    fn word_at(&self, index: usize) -> usize {
        index * usize::from(self.word_bytes)
    }

    /// The offset of an entry's first code.
    fn code_at(&self, index: usize) -> usize {
        self.word_at(self.room.into()) + index * WIDTH
    }

    fn payloads_at(&self) -> usize {
        self.code_at(self.room.into())
    }

    /// The sort word of each entry; empty in a list.
    pub(super) fn words(&self) -> &[Word] {
        self.bytes[..self.word_at(self.len())].as_chunks().0
    }

    pub(super) fn row(&self) -> Row<'_> {
        let codes = &self.bytes[self.code_at(0)..self.code_at(self.len())];
        Row { codes, payloads: &self.bytes[self.payloads_at()..], long: &self.long }
    }

    /// The sort words and the elements of the entries from `index` on.
    pub(in crate::values) fn parts(&self, index: usize) -> (&[Word], Elements<'_>) {
        (self.words().get(index..).unwrap_or(&[]), self.row().from(index * WIDTH))
    }

    /// The entries from `index` on, with their sort words.
    pub(crate) fn entries(
        &self,
        index: usize,
    ) -> impl Iterator<Item = (u64, [Element<'_>; WIDTH])> {
        let (words, mut elements) = self.parts(index);
        (0..self.len() - index).map(move |number| {
            let word = words.get(number).copied().map_or(0, u64::from_ne_bytes);
            (word, std::array::from_fn(|_| elements.next().expect("entries are whole")))
        })
    }

    /// The number of sort words below `word`. The loads of the first pass are independent, so the
    /// processor overlaps their cache misses; a binary search would wait for each in turn.
    fn count_below(&self, word: u64) -> usize {
        const PER_LINE: usize = CACHE_LINE / size_of::<Word>();
        let is_below = |other: &Word| u64::from_ne_bytes(*other) < word;
        let words = self.words();
        let lines = words.as_chunks::<PER_LINE>().0;
        let passed = PER_LINE * lines.iter().filter(|line| is_below(&line[PER_LINE - 1])).count();
        passed + words[passed..].iter().take(PER_LINE).filter(|other| is_below(other)).count()
    }

    /// The entry with this sort word and key.
    pub(super) fn get(&self, word: u64, key: Element<'_>) -> Option<[Element<'_>; WIDTH]> {
        let first = self.count_below(word);
        // Sort words are mostly hashes, so the first entry with the word nearly always decides.
        if self.words().get(first) != Some(&word.to_ne_bytes()) {
            return None;
        }
        let (_, entry) = self.entries(first).next()?;
        if entry[0] == key {
            return Some(entry);
        }
        let (index, exists) = self.find(EntryAddress::Key(word, key));
        self.entries(index).next().filter(|_| exists).map(|(_, entry)| entry)
    }

    /// The index of `place` in this leaf, and whether an entry exists there.
    pub(super) fn find(&self, place: EntryAddress<'_>) -> (usize, bool) {
        let (word, key) = match place {
            EntryAddress::At(index) => return (index, index < self.len()),
            EntryAddress::Key(word, key) => (word, key),
        };
        let mut low = self.count_below(word);
        // Scores are often equal, hashes seldom.
        let equal = self.words()[low..].iter().take_while(|other| **other == word.to_ne_bytes());
        let mut high = low + equal.count();
        while low < high {
            let middle = low.midpoint(high);
            match self.row().get(middle * WIDTH).cmp(&key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return (middle, true),
                Ordering::Greater => high = middle,
            }
        }
        (low, false)
    }

    /// Replaces the entry at `at` if `replaces`, and otherwise inserts before it. Entries of a list
    /// have no sort word.
    pub(crate) fn put(
        &mut self,
        at: usize,
        replaces: bool,
        word: Option<u64>,
        new: [Element<'_>; WIDTH],
    ) {
        if !replaces && self.len == self.room {
            self.grow(word, (self.len() / 8).max(2));
        }
        self.splice(at, usize::from(replaces), &new);
        self.set_word(at, word);
    }

    /// Removes the entry at `index`.
    pub(crate) fn remove(&mut self, index: usize) {
        self.splice(index, 1, &[]);
    }

    /// Appends an entry. Over-allocates for further entries, until [`Leaf::shrink`].
    pub(super) fn push(&mut self, word: Option<u64>, new: &[Element<'_>; WIDTH]) {
        if self.len == self.room {
            self.grow(word, self.len().max(16));
        }
        self.set_word(self.len(), word);
        for (element, at) in new.iter().zip(self.code_at(self.len())..) {
            let mut buffer = [0; 8];
            let (code, payload) = element.encode(&mut buffer);
            self.bytes[at] = code;
            if code == LONG {
                self.long.push(payload.into());
            } else {
                self.bytes.extend_from_slice(payload);
            }
        }
        self.len += 1;
    }

    /// Makes room for `more` entries in a leaf that has none. `word` is the next entry's.
    fn grow(&mut self, word: Option<u64>, more: usize) {
        self.word_bytes = word.map_or(0, |_| size_of::<Word>() as u8);
        let codes = self.code_at(0)..self.payloads_at();
        self.room += more as u16;
        let added = self.payloads_at() - codes.end;
        gap(&mut self.bytes, codes.end..codes.end, added);
        let start = self.code_at(0);
        self.bytes.copy_within(codes, start);
    }

    fn set_word(&mut self, at: usize, word: Option<u64>) {
        if let Some(word) = word {
            self.bytes.as_chunks_mut().0[at] = word.to_ne_bytes();
        }
    }

    /// Replaces `count` entries from `at` on with the elements `new`, for which there must be room.
    /// The caller sets their sort word.
    fn splice(&mut self, at: usize, count: usize, new: &[Element<'_>]) {
        let row = self.row();
        let (before, rest) = row.codes.split_at(at * WIDTH);
        let old = &rest[..count * WIDTH];
        // An append need not sum the lengths of all elements.
        let from = if rest.is_empty() { row.payloads.len() } else { payloads_len(before) };
        let from = self.payloads_at() + from;
        let to = from + payloads_len(old);
        if !self.long.is_empty() || new.iter().any(|element| element.is_long()) {
            let first = long_texts(before);
            let replaced = first..first + long_texts(old);
            let texts = new.iter().filter_map(|element| match *element {
                Element::Text(text) if element.is_long() => Some(text.into()),
                _ => None,
            });
            self.long.reserve_exact(new.len());
            self.long[replaced.clone()].iter().for_each(unshared::leave);
            self.long.splice(replaced, texts);
        }
        let (rest, end) = (at + count..self.len(), at + new.len() / WIDTH);
        if rest.start != end && !rest.is_empty() {
            for offset in [Self::word_at, Self::code_at] {
                let [start, stop, to] = [rest.start, rest.end, end].map(|at| offset(self, at));
                self.bytes.copy_within(start..stop, to);
            }
        }
        self.len = (end + rest.len()) as u16;
        gap(&mut self.bytes, from..to, new.iter().map(|element| element.inline_len()).sum());
        let mut next = from;
        for (element, at) in new.iter().zip(self.code_at(at)..) {
            let mut buffer = [0; 8];
            let (code, payload) = element.encode(&mut buffer);
            self.bytes[at] = code;
            if code != LONG {
                self.bytes[next..][..payload.len()].copy_from_slice(payload);
                next += payload.len();
            }
        }
    }

    /// The sort words, the codes and the payloads of some entries.
    fn bytes_of(&self, entries: Range<usize>) -> [&[u8]; 3] {
        let Row { codes, payloads, .. } = self.row();
        let (before, codes) = codes[..entries.end * WIDTH].split_at(entries.start * WIDTH);
        let words = &self.bytes[self.word_at(entries.start)..self.word_at(entries.end)];
        [words, codes, &payloads[payloads_len(before)..][..payloads_len(codes)]]
    }

    /// A leaf of the same tree, without spare room.
    fn with(&self, len: usize, parts: &[&[u8]], long: Vec<Arc<[u8]>>) -> Self {
        let len = len as u16;
        Self { bytes: parts.concat(), long, len, room: len, word_bytes: self.word_bytes }
    }

    /// Keeps the first entries, whose long texts must be the only ones. They are copied, since an
    /// allocator seldom releases the tail of an allocation.
    pub(super) fn shrink(&mut self, len: usize) {
        let mut long = std::mem::take(&mut self.long);
        long.shrink_to_fit();
        *self = self.with(len, &self.bytes_of(0..len), long);
    }

    /// Splits off the entries from `index` on.
    pub(super) fn split_off(&mut self, index: usize) -> Self {
        let long = self.long.split_off(long_texts(&self.row().codes[..index * WIDTH]));
        let upper = self.with(self.len() - index, &self.bytes_of(index..self.len()), long);
        self.shrink(index);
        upper
    }

    /// Appends the entries of the next leaf.
    pub(super) fn append(&mut self, mut next: Self) {
        let mut long = std::mem::take(&mut self.long);
        long.append(&mut next.long);
        let [lower, upper] = [&*self, &next].map(|leaf| leaf.bytes_of(0..leaf.len()));
        let parts = [0, 1, 2].map(|part| [lower[part], upper[part]]);
        *self = self.with(self.len() + next.len(), parts.as_flattened(), long);
    }

    /// The leaf's fill, by its bytes or its entries, whichever is higher.
    pub(super) fn fill(&self) -> usize {
        let shift = if self.word_bytes == 0 { LIST_FACTOR.ilog2() } else { 0 };
        let bytes = self.heap_bytes() - self.payloads_at();
        let fill = (bytes * FULL)
            .div_ceil(LEAF_BYTES)
            .max((self.len() * FULL).div_ceil(LEAF_ENTRIES))
            .div_ceil(1 << shift);
        // A single entry can't be split, however long it is.
        if self.len() == 1 { fill.min(FULL) } else { fill }
    }

    /// The memory that a clone allocates.
    pub(super) fn heap_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&self.long[..])
    }

    /// Loads the whole leaf into the cache. An edit moves much of it.
    pub(super) fn prefetch(&self) {
        prefetch(&self.bytes);
    }

    /// Loads the codes and the payloads that a lookup of this sort word reads.
    pub(super) fn prefetch_entry(&self, word: u64) {
        let index = self.count_below(word);
        // The exact offset would have to wait for the codes.
        let payloads = self.bytes.len() - self.payloads_at();
        let payload = self.payloads_at() + payloads * index / self.len().max(1);
        for offset in [self.code_at(0), self.code_at(index), payload, payload + CACHE_LINE] {
            prefetch_index(&self.bytes, offset);
        }
    }

    /// Offers the allocation to `relocate`. The long texts are about as old, and so on pages as
    /// sparse: a copy moves them too.
    pub(super) fn relocate(&mut self, relocate: Relocate<'_>) {
        if relocate(&mut self.bytes) {
            self.long
                .iter_mut()
                .filter(|it| it.len() < RELOCATED_BYTES_MAX && Arc::strong_count(it) == 1)
                .for_each(|it| *it = it[..].into());
        }
    }
}

impl Leaf<1> {
    /// The bytes of an entry that is a text, for a change in place. Copies a long text that a clone
    /// shares.
    pub(in crate::values) fn text_mut(&mut self, at: usize) -> &mut [u8] {
        let codes = self.row().codes;
        if codes[at] == LONG {
            let number = long_texts(&codes[..at]);
            unshared::leave(&self.long[number]);
            return Arc::make_mut(&mut self.long[number]);
        }
        let [from, to] = [at, at + 1].map(|at| self.payloads_at() + payloads_len(&codes[..at]));
        &mut self.bytes[from..to]
    }
}
