//! Sets of document ids: the storage of a posting list, and the operations that a search needs on
//! such sets.
//!
//! A short set is a sorted list, and a long one a roaring bitmap. For each set, a search either
//! reads the whole set, or probes it once for each candidate, whichever is less work.
//!
//! The form of a set depends on its history, and changes only the work, never a result.

use roaring::{MultiOps as _, RoaringBitmap};
use smallvec::SmallVec;

use crate::error::Result;
use crate::work::{LOOKUP, STEP, Work};

/// The work of reading an id from a tree or a list, and of sorting that id into a set.
pub(super) const ID_WORK: u64 = 8 * STEP;
/// Up to this length, a set is a sorted list, to which an ascending id is added with one cache
/// miss.
const FEW_MAX: usize = 2048;
/// With one id in so many, or fewer, a roaring bitmap stores sorted arrays.
const ARRAY_SPARSENESS_MIN: u64 = 16;
/// The ids in one line of a processor's cache.
const LINE_IDS: usize = 16;
/// A set gives back memory when it has shrunk by this factor. The gap also keeps a set near
/// [`FEW_MAX`] from changing its form with every write.
const SHRINK_FACTOR: usize = 3;
/// A list of so many ids needs no allocation.
const INLINE_IDS: usize = 4;
/// A full list grows by one in so many parts. Doubling would waste a third of an index's lists.
const GROWTH_PARTS: usize = 4;
/// With one id in so many, or more, setting bits is cheaper than sorting.
const SPARSENESS_MAX: usize = 256;

/// A set that is small for a rare word, and fast for a common one.
#[derive(Clone, Debug)]
pub(super) enum IdSet {
    /// Ascending ids.
    Few(SmallVec<u32, INLINE_IDS>),
    Many(RoaringBitmap),
}

impl Default for IdSet {
    fn default() -> Self {
        Self::Few(SmallVec::new())
    }
}

impl IdSet {
    /// Adds an id, and returns whether that id is new.
    pub(super) fn insert(&mut self, id: u32) -> bool {
        let ids = match self {
            Self::Many(ids) => {
                // A push spares a sorted array its search, but scans a bitmap for its highest id.
                // So only a sparse set tries a push, which fails unless `id` is the highest.
                let has_arrays = ids.len() * ARRAY_SPARSENESS_MIN < u64::from(id);
                return (has_arrays && ids.try_push(id).is_ok()) || ids.insert(id);
            }
            Self::Few(ids) => ids,
        };
        let Err(position) = search_from_end(ids, id) else { return false };
        if ids.len() == FEW_MAX {
            *self = Self::Many(ids.iter().copied().chain([id]).collect());
            return true;
        }
        if ids.len() == ids.capacity() {
            ids.reserve_exact((ids.len() / GROWTH_PARTS).max(INLINE_IDS));
        }
        ids.insert(position, id);
        true
    }

    /// Removes an id, and returns whether that id was present.
    pub(super) fn remove(&mut self, id: u32) -> bool {
        match self {
            Self::Many(ids) => {
                let was_present = ids.remove(id);
                if ids.len() as usize * SHRINK_FACTOR <= FEW_MAX {
                    *self = Self::Few(ids.iter().collect());
                }
                was_present
            }
            Self::Few(ids) => {
                let Ok(position) = search_from_end(ids, id) else { return false };
                ids.remove(position);
                if ids.len() * SHRINK_FACTOR <= ids.capacity() {
                    ids.shrink_to_fit();
                }
                true
            }
        }
    }

    /// Whether the set has `id`.
    pub(super) fn contains(&self, id: u32) -> bool {
        match self {
            Self::Many(ids) => ids.contains(id),
            Self::Few(ids) => ids.binary_search(&id).is_ok(),
        }
    }

    /// The number of ids.
    pub(super) fn len(&self) -> u64 {
        match self {
            Self::Many(ids) => ids.len(),
            Self::Few(ids) => ids.len() as u64,
        }
    }

    /// Returns the work of probing the set for each of so many candidates, or `None` if reading the
    /// whole set is cheaper. This rule keeps a selective search cheap beside a common word.
    pub(super) fn probing_work(&self, candidates: u64) -> Option<u64> {
        let (probing, reading) = match self {
            // A binary search may miss the cache.
            Self::Few(ids) => (candidates * LOOKUP, ids.len() as u64 * ID_WORK),
            // An intersection of two sparse bitmaps would read both in full.
            Self::Many(ids) => (candidates * ID_WORK, ids.len().min(set_work(ids))),
        };
        if probing < reading { Some(probing) } else { None }
    }
}

/// Gives the result of a binary search, but steps back from the end, a cache line at a time.
///
/// The caller then moves all later ids, so this search reads no further memory, and its cache
/// misses overlap. A new index hands out ascending ids, and so reads only the end.
fn search_from_end(ids: &[u32], id: u32) -> std::result::Result<usize, usize> {
    let later_lines = ids.rchunks(LINE_IDS).take_while(|line| line[0] > id).count();
    let end = ids.len().saturating_sub(later_lines * LINE_IDS);
    let start = end.saturating_sub(LINE_IDS);
    match ids[start..end].binary_search(&id) {
        Ok(position) => Ok(start + position),
        Err(position) => Err(start + position),
    }
}

/// Returns the candidates `within` that any of the sets has. Each set is probed or read, whichever
/// is cheaper.
pub(super) fn union(
    sets: &[&IdSet],
    within: &RoaringBitmap,
    work: &mut Work,
) -> Result<RoaringBitmap> {
    let mut listed = Vec::new();
    let mut bitmaps = Vec::new();
    let candidates = within.len();
    work.spend(sets.len(), LOOKUP)?;
    for set in sets {
        match (set.probing_work(candidates), set) {
            (Some(probing), _) => {
                work.spend(1, probing)?;
                listed.extend(within.iter().filter(|&id| set.contains(id)));
            }
            (None, IdSet::Few(ids)) => {
                work.spend(ids.len(), ID_WORK)?;
                listed.extend_from_slice(ids);
            }
            (None, IdSet::Many(ids)) => {
                work.spend(1, 2 * set_work(ids))?;
                bitmaps.push(ids);
            }
        }
    }
    // One union of all bitmaps sets bits, where unions in pairs would merge ever longer lists.
    let union = if let [only] = bitmaps[..] { only & within } else { bitmaps.union() & within };
    Ok(union | set_of(listed, within))
}

/// Returns the set of those `ids` that are among the candidates `within`. The ids may repeat, and
/// come in any order.
pub(super) fn set_of(mut ids: Vec<u32>, within: &RoaringBitmap) -> RoaringBitmap {
    // Many unsorted ids are sorted by setting their bits. Few ids, or sorted ones, need no array of
    // bits.
    let end = ids.iter().max().map_or(0, |&last| last as usize + 1);
    if ids.len() * SPARSENESS_MAX > end && !ids.is_sorted() {
        let mut bits = vec![0_u8; end.div_ceil(8)];
        for id in ids {
            bits[id as usize / 8] |= 1 << (id % 8);
        }
        return RoaringBitmap::from_lsb0_bytes(0, &bits) & within;
    }
    ids.retain(|&id| within.contains(id));
    ids.sort_unstable();
    ids.dedup();
    RoaringBitmap::from_sorted_iter(ids).expect("the ids ascend")
}

/// The work of one operation on a whole bitmap, which follows its size in memory.
pub(super) fn set_work(ids: &RoaringBitmap) -> u64 {
    LOOKUP + ids.serialized_size() as u64 / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_from_the_end_agrees_with_a_binary_search() {
        for count in 0..50 {
            let ids: Vec<u32> = (0..count).map(|n| 2 * n + 1).collect();
            assert!((0..102).all(|id| search_from_end(&ids, id) == ids.binary_search(&id)));
        }
    }

    #[test]
    fn removals_free_the_memory_of_a_once_common_word() {
        for count in [FEW_MAX as u32, FEW_MAX as u32 + 1] {
            let mut set = IdSet::default();
            assert!((0..count).all(|id| set.insert(id)));
            assert!((1..count).all(|id| set.remove(id)));
            assert!(!set.insert(0));
            assert!(matches!(set, IdSet::Few(ids) if !ids.spilled()));
        }
    }

    #[test]
    fn a_set_is_probed_only_while_that_is_cheaper_than_reading_it() {
        // Reading a list of 100 ids costs as much as 40 probes.
        let list = IdSet::Few((0..100).collect());
        assert_eq!(list.probing_work(39), Some(39 * LOOKUP));
        assert_eq!(list.probing_work(40), None);
        // Reading a bitmap of 4,000 sparse ids costs as much as 100 probes.
        let bitmap = IdSet::Many((0..4000).map(|n| 2 * n).collect());
        assert_eq!(bitmap.probing_work(99), Some(99 * ID_WORK));
        assert_eq!(bitmap.probing_work(100), None);
    }

    #[test]
    fn a_sparse_bitmap_costs_a_lookup_and_a_unit_for_each_id() {
        let work = |ids: u32| set_work(&(0..ids).map(|n| 2 * n).collect());
        assert!((LOOKUP..LOOKUP + 10).contains(&work(0)));
        assert_eq!(work(1100) - work(100), 1000);
    }
}
