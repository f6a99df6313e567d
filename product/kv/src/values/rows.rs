//! Ordered access to the entries of a collection, in either of its forms.
//!
//! An entry has `WIDTH` elements. A *position* counts entries from 0, in the order in which the
//! packed string or the tree stores them. A tree's entry comes with its sort word.
//!
//! Elements have different lengths, and can be decoded only forwards. So an iterator holds the rest
//! of one leaf, and descends from the root again for the next leaf. A packed string counts as one
//! leaf.

use super::element::{Element, Elements, Row};
use super::tree::{Tree, Word};

/// The entries of a collection: a packed string, or a tree.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rows<'a, const WIDTH: usize> {
    /// All elements of the packed string.
    Packed(Row<'a>),
    /// The tree.
    Tree(&'a Tree<WIDTH>),
}

impl<'a, const WIDTH: usize> Rows<'a, WIDTH> {
    /// Number of entries.
    pub(crate) fn len(self) -> usize {
        match self {
            Self::Packed(row) => row.len() / WIDTH,
            Self::Tree(tree) => tree.len(),
        }
    }

    /// The entry at this position. Panics if there is none.
    pub(crate) fn at(self, position: usize) -> [Element<'a>; WIDTH] {
        self.entries(position).next().expect("a position below the length").1
    }

    /// The entries from a position on, with their sort words (0 in a packed string and in a list).
    pub(crate) fn entries(self, position: usize) -> Entries<'a, WIDTH> {
        match self {
            Self::Packed(row) => {
                let elements = row.from((position * WIDTH).min(row.len()));
                Entries { tree: None, words: [].iter(), elements, after: 0 }
            }
            Self::Tree(tree) => Entries::of_tree(tree, position),
        }
    }

    /// The elements of the entries from a position on. Internal iteration (`try_for_each`) is
    /// faster than calling `next`.
    pub(crate) fn elements(self, position: usize) -> impl Iterator<Item = Element<'a>> {
        let mut position = position;
        let of_leaf = std::iter::from_fn(move || {
            if position >= self.len() {
                return None;
            }
            let elements = match self {
                Self::Packed(row) => row.from(position * WIDTH),
                Self::Tree(tree) => {
                    let (leaf, index) = tree.leaf_at(position);
                    leaf.parts(index).1
                }
            };
            position += elements.len() / WIDTH;
            Some(elements)
        });
        of_leaf.flatten()
    }

    /// The entries at these strictly ascending positions. Ends at the first position without an
    /// entry.
    pub(crate) fn pick(
        self,
        positions: &[usize],
    ) -> impl Iterator<Item = [Element<'a>; WIDTH]> + use<'a, '_, WIDTH> {
        let mut entries = self.entries(0);
        let mut next = 0;
        positions.iter().map_while(move |&position| {
            let passed = position - next;
            next = position + 1;
            entries.nth(passed).map(|(_, entry)| entry)
        })
    }

    /// The entries at these positions, which may be unordered and may repeat. Panics at a position
    /// without an entry.
    pub(crate) fn draw(self, positions: &[usize]) -> Vec<[Element<'a>; WIDTH]> {
        // One pass reads the positions in ascending order, and puts each entry at its index in the
        // result.
        let mut sorted: Vec<(usize, usize)> = positions.iter().copied().zip(0..).collect();
        sorted.sort_unstable();
        let mut drawn = vec![[Element::Integer(0); WIDTH]; positions.len()];
        let mut entries = self.entries(0);
        let mut next = 0;
        let mut entry = [Element::Integer(0); WIDTH];
        for (position, number) in sorted {
            // A repeated position takes the last entry again.
            if position >= next {
                (_, entry) = entries.nth(position - next).expect("a position below the length");
                next = position + 1;
            }
            drawn[number] = entry;
        }
        drawn
    }

    /// The entries before a position, the last one first.
    pub(crate) fn entries_back(self, position: usize) -> EntriesBack<'a, WIDTH> {
        EntriesBack { rows: self, left: position.min(self.len()), decoded: Vec::new() }
    }
}

/// An iterator over entries in order, with their sort words.
#[derive(Clone, Debug)]
pub(crate) struct Entries<'a, const WIDTH: usize> {
    /// `None` for a packed string, and after `nth` has passed the end.
    tree: Option<&'a Tree<WIDTH>>,
    /// The sort words and elements of the current leaf.
    words: std::slice::Iter<'a, Word>,
    elements: Elements<'a>,
    /// The position of the first entry after the current leaf.
    after: usize,
}

impl<'a, const WIDTH: usize> Entries<'a, WIDTH> {
    fn of_tree(tree: &'a Tree<WIDTH>, position: usize) -> Self {
        let (leaf, index) = tree.leaf_at(position);
        let (words, elements) = leaf.parts(index.min(leaf.len()));
        let after = position + elements.len() / WIDTH;
        Self { tree: Some(tree), words: words.iter(), elements, after }
    }
}

impl<'a, const WIDTH: usize> Iterator for Entries<'a, WIDTH> {
    type Item = (u64, [Element<'a>; WIDTH]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.elements.len() == 0 {
            let tree = self.tree.filter(|tree| self.after < tree.len())?;
            *self = Self::of_tree(tree, self.after);
        }
        let word = self.words.next().copied().map_or(0, u64::from_ne_bytes);
        Some((word, std::array::from_fn(|_| self.elements.next().expect("entries are whole"))))
    }

    /// Skips entries without decoding them.
    fn nth(&mut self, count: usize) -> Option<Self::Item> {
        let here = self.elements.len() / WIDTH;
        if count < here {
            self.elements.pass(count * WIDTH);
            self.words = self.words.as_slice().get(count..).unwrap_or(&[]).iter();
        } else {
            let position = self.after.saturating_add(count - here);
            let tree = self.tree.filter(|tree| position < tree.len());
            let Some(tree) = tree else {
                // The iterator must stay at its end.
                self.elements.pass(usize::MAX);
                self.tree = None;
                return None;
            };
            *self = Self::of_tree(tree, position);
        }
        self.next()
    }
}

/// An iterator over entries in reverse order, with their sort words.
#[derive(Clone, Debug)]
pub(crate) struct EntriesBack<'a, const WIDTH: usize> {
    rows: Rows<'a, WIDTH>,
    /// Number of entries before the decoded ones.
    left: usize,
    /// The decoded entries of the current leaf, returned from the last one on.
    decoded: Vec<(u64, [Element<'a>; WIDTH])>,
}

impl<'a, const WIDTH: usize> Iterator for EntriesBack<'a, WIDTH> {
    type Item = (u64, [Element<'a>; WIDTH]);

    fn next(&mut self) -> Option<Self::Item> {
        if self.decoded.is_empty() && self.left > 0 {
            match self.rows {
                Rows::Packed(_) => {
                    self.decoded.extend(self.rows.entries(0).take(self.left));
                    self.left = 0;
                }
                Rows::Tree(tree) => {
                    let (leaf, index) = tree.leaf_at(self.left - 1);
                    self.decoded.extend(leaf.entries(0).take(index + 1));
                    self.left -= index + 1;
                }
            }
        }
        self.decoded.pop()
    }
}
