//! The elements of a leaf, and the short vectors that hold them.

use std::ops::Range;
use std::sync::Arc;

use super::{CACHE_LINE, unshared};
use crate::values::element::{Element, LONG, Row, long_texts, payloads_len};

/// The elements of a leaf, in the encoding of `element.rs`.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnedRow {
    pub(super) codes: Vec<u8>,
    pub(super) payloads: Vec<u8>,
    /// The long texts, which copies of the leaf share.
    pub(super) long: Vec<Arc<[u8]>>,
}

impl OwnedRow {
    pub(super) fn row(&self) -> Row<'_> {
        Row { codes: &self.codes, payloads: &self.payloads, long: &self.long }
    }

    /// Loads the row into the cache, while the search in the sort words waits for its own loads.
    pub(super) fn prefetch(&self) {
        let lines = self.codes.chunks(CACHE_LINE).chain(self.payloads.chunks(CACHE_LINE));
        std::hint::black_box(lines.fold(0, |all, line| all ^ line[0]));
    }

    /// Replaces `count` elements from `index` on with `new`.
    pub(super) fn splice(&mut self, index: usize, count: usize, new: &[Element<'_>]) {
        let before = &self.codes[..index];
        let old = &self.codes[index..index + count];
        let is_at_end = index == self.codes.len();
        // An append need not sum the lengths of all elements.
        let from = if is_at_end { self.payloads.len() } else { payloads_len(before) };
        let to = from + payloads_len(old);
        if !self.long.is_empty() || new.iter().any(|element| element.is_long()) {
            let first = long_texts(before);
            let texts = new.iter().filter_map(|element| match *element {
                Element::Text(text) if element.is_long() => Some(text.into()),
                _ => None,
            });
            self.long.reserve_exact(new.len());
            let replaced = first..first + long_texts(old);
            self.long[replaced.clone()].iter().for_each(unshared::leave);
            self.long.splice(replaced, texts);
        }
        let len = new.iter().map(|element| element.inline_len()).sum();
        let mut unfilled = gap(&mut self.payloads, from..to, len);
        let codes = gap(&mut self.codes, index..index + count, new.len());
        for (code, element) in codes.iter_mut().zip(new) {
            let mut buffer = [0; 8];
            let (new_code, payload) = element.encode(&mut buffer);
            *code = new_code;
            if new_code != LONG {
                let (here, rest) = unfilled.split_at_mut(payload.len());
                here.copy_from_slice(payload);
                unfilled = rest;
            }
        }
    }

    /// The payload of an element, for a change in place. Copies a long text that a clone shares.
    pub(super) fn payload_mut(&mut self, index: usize) -> &mut [u8] {
        let before = &self.codes[..index];
        if self.codes[index] == LONG {
            let text = &mut self.long[long_texts(before)];
            unshared::leave(text);
            return Arc::make_mut(text);
        }
        &mut self.payloads[payloads_len(before)..payloads_len(&self.codes[..=index])]
    }

    pub(super) fn push(&mut self, element: Element<'_>) {
        let mut buffer = [0; 8];
        let (code, payload) = element.encode(&mut buffer);
        self.codes.push(code);
        if code == LONG {
            self.long.push(payload.into());
        } else {
            self.payloads.extend_from_slice(payload);
        }
    }

    pub(super) fn split_off(&mut self, index: usize) -> Self {
        let from = payloads_len(&self.codes[..index]);
        let long = self.long.split_off(long_texts(&self.codes[..index]));
        Self { codes: cut(&mut self.codes, index), payloads: cut(&mut self.payloads, from), long }
    }

    pub(super) fn append(&mut self, mut next: Self) {
        self.codes.append(&mut next.codes);
        self.payloads.append(&mut next.payloads);
        self.long.append(&mut next.long);
    }
}

/// Replaces the range `old` with a gap of `len` items, which the caller must fill. The capacity
/// grows by eighths instead of doubling: a tree has very many of these vectors, and all are short.
pub(in crate::values) fn gap<T: Copy + Default>(
    all: &mut Vec<T>,
    old: Range<usize>,
    len: usize,
) -> &mut [T] {
    let end = old.start + len;
    let old_len = all.len();
    let new_len = all.len() - old.len() + len;
    if new_len > all.capacity() {
        let step = (new_len.next_power_of_two() / 8).max(8);
        all.reserve_exact(new_len.next_multiple_of(step) - old_len);
    }
    if end > old.end {
        all.resize(new_len, T::default());
    }
    if end != old.end {
        all.copy_within(old.end..old_len, end);
        all.truncate(new_len);
    }
    &mut all[old.start..end]
}

/// Splits off the items from `at` on. Both parts are copied, since an allocator seldom releases the
/// tail of an allocation.
pub(super) fn cut<T: Copy>(items: &mut Vec<T>, at: usize) -> Vec<T> {
    let upper = items[at..].to_vec();
    *items = items[..at].to_vec();
    upper
}
