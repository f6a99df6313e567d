//! The ids of the documents that have one word or tag.

use roaring::RoaringBitmap;
use smallvec::SmallVec;

/// Up to this length, postings are a sorted list, which a build extends without a cache miss.
const FEW_MAX: usize = 2048;
/// Postings give back memory when they have shrunk by this factor.
const SHRINK_FACTOR: usize = 3;

#[derive(Clone, Debug)]
pub(super) enum Postings {
    /// Ascending ids, all below `end`.
    Few {
        ids: SmallVec<[u32; 4]>,
        end: u32,
    },
    Many(RoaringBitmap),
}

impl Postings {
    pub(super) fn new() -> Self {
        Self::Few { ids: SmallVec::new(), end: 0 }
    }

    /// Returns whether `id` is new.
    pub(super) fn insert(&mut self, id: u32) -> bool {
        match self {
            Self::Many(ids) => ids.insert(id),
            Self::Few { ids, end } => {
                let found = if id >= *end { Err(ids.len()) } else { ids.binary_search(&id) };
                let Err(position) = found else { return false };
                *end = (*end).max(id + 1);
                if ids.len() < FEW_MAX {
                    ids.insert(position, id);
                } else {
                    *self = Self::Many(ids.iter().copied().chain([id]).collect());
                }
                true
            }
        }
    }

    /// Returns whether `id` was present.
    pub(super) fn remove(&mut self, id: u32) -> bool {
        match self {
            Self::Many(ids) => {
                let was_present = ids.remove(id);
                if ids.len() as usize * SHRINK_FACTOR <= FEW_MAX {
                    let end = ids.max().map_or(0, |last| last + 1);
                    *self = Self::Few { ids: ids.iter().collect(), end };
                }
                was_present
            }
            Self::Few { ids, .. } => {
                let Ok(position) = ids.binary_search(&id) else { return false };
                ids.remove(position);
                if ids.len() * SHRINK_FACTOR <= ids.capacity() {
                    ids.shrink_to_fit();
                }
                true
            }
        }
    }

    pub(super) fn len(&self) -> u64 {
        match self {
            Self::Many(ids) => ids.len(),
            Self::Few { ids, .. } => ids.len() as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{FEW_MAX, Postings};

    #[test]
    fn removals_free_the_memory_of_a_once_common_word() {
        for count in [FEW_MAX as u32, FEW_MAX as u32 + 1] {
            let mut postings = Postings::new();
            assert!((0..count).all(|id| postings.insert(id)));
            assert!((1..count).all(|id| postings.remove(id)));
            assert!(!postings.insert(0));
            assert!(matches!(postings, Postings::Few { ids, .. } if !ids.spilled()));
        }
    }
}
