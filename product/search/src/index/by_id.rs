//! A map from the ids of documents to small values, for the sort values of a field
//! (`sort_values.rs`).
//!
//! The values are packed in the order of their ids, so a pass over many ids reads adjacent memory.
//! Each block of 64 adjacent ids has a mask of the ids that have a value, and stores only those
//! values. So an id without a value costs about half a byte, and a rare field stays cheap.

/// The ids of a block: one for each bit of its mask.
const BLOCK_IDS: u32 = u64::BITS;
/// The blocks of a page. An insertion allocates at most one page, however high its id is.
const PAGE_BLOCKS: u32 = 64;
/// A block gives back memory when it has shrunk by this factor.
const SHRINK_FACTOR: usize = 3;

/// A map from ids to values.
#[derive(Clone, Debug, Default)]
pub(super) struct ById<T> {
    pages: Vec<Vec<Block<T>>>,
    /// The number of values.
    len: usize,
}

/// Invariant: there is one value for each bit of the mask, in the order of these bits.
#[derive(Clone, Debug, Default)]
struct Block<T> {
    mask: u64,
    values: Vec<T>,
}

impl<T: Copy + Default> ById<T> {
    /// Stores the value of an id that has none.
    pub(super) fn insert(&mut self, id: u32, value: T) {
        let (page, block, bit) = locate(id);
        let block = grown_to(grown_to(&mut self.pages, page), block);
        assert!(block.mask & bit == 0, "an id has one value");
        block.values.insert(block.position(bit), value);
        block.mask |= bit;
        self.len += 1;
    }

    /// Takes the value of an id, if there is one.
    pub(super) fn remove(&mut self, id: u32) -> Option<T> {
        let (page, block, bit) = locate(id);
        let block = self.pages.get_mut(page)?.get_mut(block)?;
        if block.mask & bit == 0 {
            return None;
        }
        block.mask &= !bit;
        let value = block.values.remove(block.position(bit));
        if block.values.len() * SHRINK_FACTOR <= block.values.capacity() {
            block.values.shrink_to_fit();
        }
        self.len -= 1;
        Some(value)
    }

    /// The value of an id, if there is one.
    #[inline]
    pub(super) fn get(&self, id: u32) -> Option<T> {
        let (page, block, bit) = locate(id);
        let block = self.pages.get(page)?.get(block)?;
        (block.mask & bit != 0).then(|| block.values[block.position(bit)])
    }

    /// The memory of the values.
    pub(super) fn bytes(&self) -> usize {
        self.len * size_of::<T>()
    }
}

impl<T> Block<T> {
    /// The index in `values` for a bit of the mask: the number of lower bits that are set.
    #[inline]
    fn position(&self, bit: u64) -> usize {
        (self.mask & (bit - 1)).count_ones() as usize
    }
}

/// The page of an id, its block in that page, and its bit in the mask of that block.
#[inline]
fn locate(id: u32) -> (usize, usize, u64) {
    let block = id / BLOCK_IDS;
    ((block / PAGE_BLOCKS) as usize, (block % PAGE_BLOCKS) as usize, 1 << (id % BLOCK_IDS))
}

/// The element at `position`, after extending the list as far as needed.
fn grown_to<T: Default>(list: &mut Vec<T>, position: usize) -> &mut T {
    if list.len() <= position {
        list.resize_with(position + 1, T::default);
    }
    &mut list[position]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::ById;

    #[test]
    fn values_follow_their_ids_as_in_a_tree() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut packed = ById::default();
        let mut tree = BTreeMap::new();
        for value in 0..20_000_u32 {
            // Dense ids across the end of a page, and sparse ones.
            let id = if random.bool() { random.u32(4000..4200) } else { random.u32(..50_000) };
            assert_eq!(packed.remove(id), tree.remove(&id));
            if random.u8(..4) > 0 {
                packed.insert(id, value);
                tree.insert(id, value);
            }
        }
        assert!((0..60_000).all(|id| packed.get(id) == tree.get(&id).copied()));
        assert_eq!(packed.bytes(), tree.len() * size_of::<u32>());
    }
}
