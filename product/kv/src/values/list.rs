//! Lists: elements by their positions.
//!
//! Commands read a packed string or a tree through [`Rows`], and change either form through
//! [`ListEdit`].
//!
//! Replicas compare a digest of each value, and a list's digest must depend on the order. So a tree
//! keeps a polynomial hash of its elements, [`Total`]. A push or a pop updates that hash in
//! constant time. A change in the middle must scan the elements to the nearer end.
//!
//! Invariant: `ListTree::total` is the total of the tree's elements in their order, whatever edits
//! have led there. A replica that loads a snapshot computes the same total from the elements alone.

use std::ops::Range;

use super::element::Element;
use super::packed;
use super::rows::Rows;
use super::tree::{EntryAddress, Tree};
use super::{Collection, Form, Kind, Large, REBUILT_BYTES_MAX, Sums, Value, removal_work};
use crate::hashing::KeyHasher;

/// Packed lists have a lower size limit than other collections, since queues change all the time.
const PACKED_BYTES_MAX: usize = 1 << 10;

/// A list in a tree.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListTree {
    pub(super) tree: Tree<1>,
    total: Total,
}

/// A list that is being changed.
#[derive(Debug)]
pub(crate) struct ListEdit {
    form: Form<ListTree>,
    is_changed: bool,
    /// Removed parts, to be freed later.
    garbage: Vec<Large>,
}

/// Views a value as a list; `None` for another type.
pub(crate) fn rows_of(value: Value<'_>) -> Option<Rows<'_, 1>> {
    match value {
        Value::Packed(Kind::List, packed) => Some(Rows::Packed(packed::row(packed))),
        Value::Large(Large::List(list)) => Some(Rows::Tree(&list.tree)),
        _ => None,
    }
}

impl ListTree {
    /// Appends an element from a snapshot.
    pub(super) fn push_loaded(&mut self, element: Element<'_>) {
        self.insert(self.tree.len(), element);
    }

    /// A list of these elements.
    fn from_elements<'a>(elements: impl Iterator<Item = Element<'a>>) -> Self {
        let mut list = Self::default();
        list.extend(elements);
        list
    }

    /// Appends elements, a leaf at a time.
    fn extend<'a>(&mut self, elements: impl Iterator<Item = Element<'a>>) {
        self.tree.extend(elements.map(|element| {
            self.total = self.total.then(Total::of(element));
            (None, [element])
        }));
    }

    /// Inserts an element before the one at a position.
    fn insert(&mut self, position: usize, element: Element<'_>) {
        let new = Total::of(element);
        self.total = if position == 0 {
            new.then(self.total)
        } else if position == self.tree.len() {
            self.total.then(new)
        } else {
            let [before, after] = self.totals_around(position);
            before.then(new).then(after)
        };
        let entry = [element];
        self.tree
            .edit(EntryAddress::At(position), |leaf, at, _| (1, leaf.put(at, false, None, entry)));
    }

    /// Removes the element at a position, after passing it to `visitor`.
    fn remove<R>(&mut self, position: usize, visitor: impl FnOnce(Element<'_>) -> R) -> R {
        let is_at_end = position == 0 || position + 1 == self.tree.len();
        // The totals are taken before the edit, so the second one begins with the removed element.
        let around = (!is_at_end).then(|| self.totals_around(position));
        let (old, result) = self.tree.edit(EntryAddress::At(position), |leaf, at, _| {
            let (_, [old]) = leaf.entries(at).next().expect("a position below the length");
            let seen = (Total::of(old), visitor(old));
            leaf.remove(at);
            (-1, seen)
        });
        self.total = match around {
            Some([before, after]) => before.then(after.without_start(old, 1)),
            None if position == 0 => self.total.without_start(old, 1),
            None => self.total.without_end(old, 1),
        };
        result
    }

    /// Removes the elements in a span that equal `removed`.
    fn remove_equal(&mut self, removed: Element<'_>, span: Range<usize>) {
        /// The positions that are collected at once.
        const POSITIONS_MAX: usize = 1_024;
        // Only the span is read. `between` is its total, and `kept` is that of all remaining
        // elements up to its end.
        let [before, rest] = self.totals_around(span.start);
        let mut between = Total::default();
        let mut kept = before;
        self.elements(span.start).take(span.len()).for_each(|element| {
            let total = Total::of(element);
            between = between.then(total);
            if element != removed {
                kept = kept.then(total);
            }
        });
        self.total = kept.then(rest.without_start(between, span.len()));
        // From the back, so that no removal shifts a later position.
        let mut left = span;
        while !left.is_empty() {
            let entries = Rows::Tree(&self.tree).entries_back(left.end).zip(left.clone().rev());
            let equal = entries.filter(|((_, [element]), _)| *element == removed);
            let positions: Vec<usize> = equal.map(|(_, at)| at).take(POSITIONS_MAX).collect();
            left.end = positions.get(POSITIONS_MAX - 1).map_or(left.start, |&last| last);
            for position in positions {
                self.tree.edit(EntryAddress::At(position), |leaf, at, _| (-1, leaf.remove(at)));
            }
        }
    }

    /// Replaces the element at a position.
    fn set(&mut self, position: usize, element: Element<'_>) {
        let old = self.tree.edit(EntryAddress::At(position), |leaf, at, _| {
            let (_, [old]) = leaf.entries(at).next().expect("a position below the length");
            let old = Total::of(old);
            leaf.put(at, true, None, [element]);
            (0, old)
        });
        self.total = self.total.with(position, old, Total::of(element));
    }

    /// Splits off the elements from a position on.
    fn split_off(&mut self, position: usize) -> Self {
        let [before, after] = self.totals_around(position);
        self.total = before;
        Self { tree: self.tree.split_off(position), total: after }
    }

    /// The totals of the elements before a position, and of the rest. Scans the smaller part.
    fn totals_around(&self, position: usize) -> [Total; 2] {
        let len = self.tree.len();
        let total = self.total;
        if position == 0 {
            [Total::default(), total]
        } else if position == len {
            [total, Total::default()]
        } else if position < len / 2 {
            let before = Total::of_all(self.elements(0).take(position));
            [before, total.without_start(before, position)]
        } else {
            let after = Total::of_all(self.elements(position));
            [total.without_end(after, len - position), after]
        }
    }

    fn elements(&self, position: usize) -> impl Iterator<Item = Element<'_>> {
        Rows::Tree(&self.tree).elements(position)
    }

    pub(super) fn entries_tree(&self) -> &Tree<1> {
        &self.tree
    }

    pub(super) fn entries_tree_mut(&mut self) -> &mut Tree<1> {
        &mut self.tree
    }

    pub(super) fn sums(&self) -> Sums {
        Sums { bytes: self.total.bytes, digest: self.total.digest }
    }
}

impl ListEdit {
    /// The elements by position.
    pub(crate) fn rows(&self) -> Rows<'_, 1> {
        match &self.form {
            Form::Packed(packed) => Rows::Packed(packed::row(packed)),
            Form::Tree(list) => Rows::Tree(&list.tree),
        }
    }

    /// Number of elements.
    pub(crate) fn len(&self) -> usize {
        self.rows().len()
    }

    /// Inserts an element before the one at a position, or at the end. The cost is linear in the
    /// distance to the nearer end.
    pub(crate) fn insert(&mut self, position: usize, text: &[u8]) {
        self.is_changed = true;
        let element = Element::new(text);
        if let Some(packed) = self.packed_if_fits(0, element) {
            packed::splice(packed, position, 0, &[element]);
            return;
        }
        self.tree_mut().insert(position, element);
    }

    /// Adds an element at the end.
    pub(crate) fn push(&mut self, text: &[u8]) {
        self.insert(self.len(), text);
    }

    /// Adds elements at the end.
    pub(crate) fn push_all<'a>(&mut self, mut texts: impl ExactSizeIterator<Item = &'a [u8]>) {
        /// Fewer elements cost less one by one than the reallocation of a leaf.
        const EXTENDED_MIN: usize = 32;
        while let Some(text) = texts.next() {
            // Single pushes make a tree of a packed string when the string is full.
            self.push(text);
            if let (Form::Tree(list), EXTENDED_MIN..) = (&mut self.form, texts.len()) {
                return list.extend(texts.map(Element::new));
            }
        }
    }

    /// Replaces the element at a position. Panics if there is none.
    pub(crate) fn set(&mut self, position: usize, text: &[u8]) {
        self.is_changed = true;
        let element = Element::new(text);
        if let Some(packed) = self.packed_if_fits(1, element) {
            packed::splice(packed, position, 1, &[element]);
            return;
        }
        self.tree_mut().set(position, element);
    }

    /// Removes the element at a position, after passing it to `visitor`. Panics if there is none.
    /// The cost is linear in the distance to the nearer end.
    pub(crate) fn remove<R>(
        &mut self,
        position: usize,
        visitor: impl FnOnce(Element<'_>) -> R,
    ) -> R {
        self.is_changed = true;
        match &mut self.form {
            Form::Packed(packed) => {
                let result = visitor(packed::row(packed).get(position));
                packed::splice(packed, position, 1, &[]);
                result
            }
            Form::Tree(list) => list.remove(position, visitor),
        }
    }

    /// Removes the `count` elements in a span of positions that equal `text`. Costs
    /// [`removal_work`], plus a scan of the span. Takes no memory that grows with the list.
    pub(crate) fn remove_equal(&mut self, text: &[u8], span: Range<usize>, count: usize) {
        self.is_changed |= count > 0;
        let removed = Element::new(text);
        let len = self.len();
        let kept_bytes =
            |list: &ListTree| list.total.bytes - count as u64 * Total::of(removed).bytes;
        match &mut self.form {
            Form::Packed(packed) => {
                for at in span.rev() {
                    if packed::row(packed).get(at) == removed {
                        packed::splice(packed, at, 1, &[]);
                    }
                }
            }
            // So many elements go that building a new tree from the rest is cheaper.
            Form::Tree(list)
                if removal_work(len, count) == len && kept_bytes(list) <= REBUILT_BYTES_MAX =>
            {
                let elements = list.elements(0).zip(0..);
                let kept =
                    elements.filter(|(element, at)| *element != removed || !span.contains(at));
                let new = ListTree::from_elements(kept.map(|(element, _)| element));
                self.garbage.push(std::mem::replace(list, new).into());
            }
            Form::Tree(list) => list.remove_equal(removed, span),
        }
    }

    /// Makes the edit count as a change, even if the elements stay the same.
    pub(crate) fn mark_changed(&mut self) {
        self.is_changed = true;
    }

    /// Keeps the elements in `first..end`. For each boundary, scans the smaller of its two sides.
    pub(crate) fn keep(&mut self, first: usize, end: usize) {
        let len = self.len();
        let end = end.min(len).max(first);
        self.is_changed |= end - first < len;
        match &mut self.form {
            Form::Packed(packed) => {
                // The end is cut first, so that `first` still names its element.
                packed::splice(packed, end, len - end, &[]);
                packed::splice(packed, 0, first, &[]);
            }
            Form::Tree(list) => {
                // Removing a single element is cheaper than splitting a leaf.
                if end + 1 == len {
                    list.remove(end, |_| {});
                } else if end < len {
                    self.garbage.push(list.split_off(end).into());
                }
                if first == 1 {
                    list.remove(0, |_| {});
                } else if first > 0 {
                    let kept = list.split_off(first);
                    self.garbage.push(std::mem::replace(list, kept).into());
                }
            }
        }
    }

    /// The packed string, if an element fits into it in place of `count` others.
    fn packed_if_fits(&mut self, count: usize, element: Element<'_>) -> Option<&mut Vec<u8>> {
        let Form::Packed(packed) = &mut self.form else { return None };
        let is_short = packed.len() + element.inline_len() < PACKED_BYTES_MAX;
        (is_short && packed::fits(packed, count, &[element])).then_some(packed)
    }

    /// The tree; converts a packed string first.
    fn tree_mut(&mut self) -> &mut ListTree {
        if let Form::Packed(packed) = &self.form {
            self.form = Form::Tree(ListTree::from_elements(packed::row(packed).from(0)));
        }
        let Form::Tree(list) = &mut self.form else { unreachable!("the list is a tree now") };
        list
    }
}

impl Collection for ListEdit {
    const KIND: Kind = Kind::List;
    type Tree = ListTree;

    fn open(_: &KeyHasher, form: Form<ListTree>) -> Self {
        Self { form, is_changed: false, garbage: Vec::new() }
    }

    fn close(self) -> (Form<ListTree>, bool) {
        (self.form, self.is_changed)
    }

    fn take_garbage(&mut self) -> Vec<Large> {
        std::mem::take(&mut self.garbage)
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The totals of a run of consecutive elements.
///
/// The digest is a polynomial hash: the sum of `hash(element) * BASE^position`, modulo a prime. So
/// joining two runs, or removing one from the whole, takes two or three multiplications.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Total {
    /// Approximate bytes of memory.
    bytes: u64,
    /// The digest.
    digest: u64,
    /// `BASE` to the power of the number of elements.
    power: u64,
}

/// A Mersenne prime, so that a product is reduced with a shift and an addition.
const PRIME: u64 = (1 << 61) - 1;
/// A fixed number below [`PRIME`]. Replicas compare digests, so the number must not change.
const BASE: u64 = 0x1a09_e667_f3bc_c908;

impl Default for Total {
    fn default() -> Self {
        Self { bytes: 0, digest: 0, power: 1 }
    }
}

impl Total {
    fn of(element: Element<'_>) -> Self {
        let bytes = super::element_bytes(element);
        Self { bytes, digest: element.chain(0) % PRIME, power: BASE }
    }

    fn of_all<'a>(elements: impl Iterator<Item = Element<'a>>) -> Self {
        elements.fold(Self::default(), |sum, element| sum.then(Self::of(element)))
    }

    /// The total of these elements followed by `others`.
    fn then(self, others: Self) -> Self {
        Self {
            bytes: self.bytes + others.bytes,
            digest: plus(self.digest, times(self.power, others.digest)),
            power: times(self.power, others.power),
        }
    }

    /// The total without the first `len` elements, whose total is `start`.
    fn without_start(self, start: Self, len: usize) -> Self {
        let inverse = power(INVERSE, len as u64);
        Self {
            bytes: self.bytes - start.bytes,
            digest: times(plus(self.digest, PRIME - start.digest), inverse),
            power: times(self.power, inverse),
        }
    }

    /// The total without the last `len` elements, whose total is `end`.
    fn without_end(self, end: Self, len: usize) -> Self {
        let power = times(self.power, power(INVERSE, len as u64));
        Self {
            bytes: self.bytes - end.bytes,
            digest: plus(self.digest, PRIME - times(power, end.digest)),
            power,
        }
    }

    /// The total after the element at a position is replaced.
    fn with(self, position: usize, old: Self, new: Self) -> Self {
        let difference = plus(new.digest, PRIME - old.digest);
        Self {
            bytes: self.bytes - old.bytes + new.bytes,
            digest: plus(self.digest, times(difference, power(BASE, position as u64))),
            ..self
        }
    }
}

/// The sum modulo [`PRIME`].
const fn plus(a: u64, b: u64) -> u64 {
    let sum = a + b;
    if sum >= PRIME { sum - PRIME } else { sum }
}

/// The product modulo [`PRIME`]. 2^61 is 1 there, so the high bits are added to the low ones.
const fn times(a: u64, b: u64) -> u64 {
    let product = a as u128 * b as u128;
    plus(product as u64 & PRIME, (product >> 61) as u64)
}

/// The power modulo [`PRIME`], by repeated squaring.
const fn power(base: u64, mut exponent: u64) -> u64 {
    let mut result = 1;
    let mut square = base;
    while exponent > 0 {
        if exponent & 1 == 1 {
            result = times(result, square);
        }
        square = times(square, square);
        exponent >>= 1;
    }
    result
}

/// The modular inverse of `BASE` [Fermat's little theorem].
const INVERSE: u64 = power(BASE, PRIME - 2);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hashing::hash_words;

    /// At the ends and in the middle, packed and in a tree.
    #[test]
    fn a_list_is_as_its_model() {
        let hasher = KeyHasher::new(1);
        let mut list = ListEdit::open(&hasher, Form::Packed(packed::empty(Kind::List)));
        let (mut model, mut word) = (Vec::<Vec<u8>>::new(), 1);
        for step in 0..20_000 {
            word = hash_words(word, 0, 0);
            let text = format!("{}", word % 100_000).repeat((word >> 60) as usize).into_bytes();
            let len = model.len();
            let at = [0, len, (word >> 8) as usize % (len + 1)][(word >> 30) as usize % 3];
            match (word >> 40) % 16 {
                0..8 => {
                    list.insert(at, &text);
                    model.insert(at, text);
                }
                8..11 if at < len => {
                    list.set(at, &text);
                    model[at] = text;
                }
                11..14 if at < len => {
                    assert_eq!(
                        list.remove(at, |element| element.text(&mut [0; 20]).to_vec()),
                        model.remove(at)
                    );
                }
                14 if step % 64 == 0 => {
                    // Few or many, in one place or all over the list.
                    let (from, step) = (at.min(len), 1 + (word >> 50) as usize % 40);
                    for at in (from..len).step_by(step).take(step * 2) {
                        list.set(at, &text);
                        model[at].clone_from(&text);
                    }
                    let mut kept = model.split_off(from);
                    kept.retain(|it| *it != text);
                    model.append(&mut kept);
                    list.remove_equal(&text, from..len, len - model.len());
                }
                15 if step % 512 == 0 => {
                    let end = (at + len / 3).min(len);
                    list.keep(at, end);
                    model = model[at..end].to_vec();
                }
                _ => {}
            }
            if step % 499 == 0 {
                let listed = list.rows().entries(0).map(|(_, [element])| element.to_vec());
                assert!(listed.eq(model.iter().cloned()));
                let (form, _) = list.close();
                if let Form::Tree(tree) = &form {
                    let mut again = ListTree::default();
                    for text in &model {
                        again.push_loaded(Element::new(text));
                    }
                    assert_eq!(tree.sums(), again.sums());
                }
                list = ListEdit::open(&hasher, form);
            }
        }
        assert!(matches!(list.form, Form::Tree(_)));
    }
}
