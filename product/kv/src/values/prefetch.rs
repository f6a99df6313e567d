//! Prefetches the members of large hashes, sets and sorted sets for the next commands.
//!
//! A lookup waits for two or three dependent loads on each level of its tree. Here all lookups
//! descend together, so that the processor overlaps their misses. A wrong guess only wastes time.

use prefetch_index::prefetch_index;

use super::Large;
use super::element::Element;
use super::keyed::word_of;
use super::tree::{Descent, Tree};
use crate::args::Args;
use crate::hashing::KeyHasher;

/// Bytes of a CPU cache line.
pub(crate) const CACHE_LINE: usize = 64;

/// A smaller tree has few levels, and those are in a cache if commands use the tree often.
const ENTRIES_MIN: usize = 4 << 10;

/// The lookups of members, in trees of either width.
#[derive(Default)]
pub(crate) struct Members<'a> {
    narrow: Vec<Descent<'a, 1>>,
    wide: Vec<Descent<'a, 2>>,
}

impl<'a> Members<'a> {
    /// Adds the member that a command on this value most likely names.
    #[inline(never)]
    pub(crate) fn add(&mut self, hasher: &KeyHasher, value: &'a Large, command: Args<'_>) {
        let behind_key = || command.get(2);
        match value {
            Large::Set(set) => self.narrow.extend(descent(hasher, &set.tree, behind_key())),
            Large::Hash(hash) => self.wide.extend(descent(hasher, &hash.fields.tree, behind_key())),
            // A score or an increment precedes the member.
            Large::SortedSet(set) => {
                self.wide.extend(descent(hasher, &set.by_member, command.iter().last()));
            }
            _ => {}
        }
    }

    /// Loads the paths to all members.
    #[inline]
    pub(crate) fn prefetch(self) {
        // A lone lookup has nothing to overlap with.
        if self.narrow.len() + self.wide.len() > 1 {
            Descent::finish_all(self.narrow);
            Descent::finish_all(self.wide);
        }
    }
}

fn descent<'a, const WIDTH: usize>(
    hasher: &KeyHasher,
    tree: &'a Tree<WIDTH>,
    member: Option<&[u8]>,
) -> Option<Descent<'a, WIDTH>> {
    let member = member.filter(|_| tree.len() >= ENTRIES_MIN)?;
    Some(Descent::new(tree, word_of(hasher, Element::new(member))))
}

/// Asks the processor to load these items into its cache, and does not wait for them.
#[inline]
pub(crate) fn prefetch<T>(items: &[T]) {
    for index in (0..items.len()).step_by((CACHE_LINE / size_of::<T>()).max(1)) {
        prefetch_index(items, index);
    }
    // The items may end in a further line.
    prefetch_index(items, items.len());
}
