//! The arena of a sub-table: small items, stored back to back in fixed-size chunks.
//!
//! A sub-table (`sub_table.rs`) owns the arena, and remembers each item by its offset. The arena
//! can't list its items, so the sub-table must pass only offsets of existing items. Offsets and
//! holes are local to a replica, and no reply depends on them.
//!
//! One allocation per item would add overhead: an allocator header, rounding, and a 16-byte pointer
//! in the table instead of a 4-byte offset. One allocation for all items would move whenever it
//! grows, and leave free blocks of many sizes that the allocator can seldom release.
//!
//! | bytes | field |
//! |---|---|
//! | 1 | length of the key; the top bit says whether the expiry field is present |
//! | 1 | length of the value |
//! | 0 or 8 | expiry, Unix milliseconds; 0 means never |
//! | … | key, value |
//!
//! An item never spans chunks: the tail of a chunk stays unused if the next item does not fit. An
//! item that is removed, or replaced by a longer one, leaves a hole. The arena is compacted when
//! holes exceed a quarter of it, or when most of the allocation is unused. A sub-table has at most
//! 1,000 items, so compaction is bounded work (P11), and a proportional number of bytes must become
//! holes before the next compaction.
//!
//! A *hole* is the bytes of a former item, which stay unused until the next compaction. The layout
//! above is that of one item's record.
//!
//! # Invariants
//! - `holes` is `length` minus the bytes of the items.
//! - Only [`Arena::pack`] changes the offset of an item, and reports the new offsets.
//! - No chunk is empty. Only the last chunk gets new items.

use smallvec::SmallVec;

use super::item::{ItemView, as_field, from_field};
use crate::hashing::are_equal;
use crate::values::Relocate;
use crate::values::prefetch::prefetch;

/// Maximum key length of a small item.
const KEY_MAX: usize = 0x7F;

/// Maximum value length of a small item.
const VALUE_MAX: usize = 0xFF;

/// The bit of the key length byte that marks an item with an expiry field.
const EXPIRY: u8 = 0x80;

/// Bytes of the two length fields, and of an expiry.
const HEADER: usize = 2;
const EXPIRY_BYTES: usize = 8;

/// Bytes of a chunk: an allocator-friendly size that holds many items.
const CHUNK_BYTES: usize = 4 << 10;

/// Maximum number of chunks in an arena. Reaching it takes thousands of keys with one hash, since a
/// split can't separate such keys.
const CHUNKS_MAX: usize = 256;

/// The bits that an offset uses.
pub(super) const OFFSET_MASK: u32 = (CHUNKS_MAX * CHUNK_BYTES) as u32 - 1;

/// Bytes of holes allowed beyond the quarter: a few items are not worth compacting.
/// The same margin applies to the unused capacity.
const HOLES_MIN: usize = 128;

/// Most sub-tables have one chunk, which is stored inline to save a memory access.
type Chunks = SmallVec<Vec<u8>, 1>;

/// Small items and the holes between them. Offsets count as if all chunks had their full size. The
/// field order serves the cache layout of [`SlotTable`](super::slot_table::SlotTable).
#[derive(Debug, Default)]
#[repr(C)]
pub(super) struct Arena {
    chunks: Chunks,
    /// Bytes of items and holes, without the unused tails of chunks.
    length: usize,
    /// Bytes of holes.
    holes: u32,
    /// Bytes of items expected in future chunks, so that these chunks need not grow in steps.
    expected: u32,
}

impl Arena {
    /// Whether an item with a key and a value of these lengths is small.
    pub(super) fn is_small(key_len: usize, value_len: usize) -> bool {
        key_len <= KEY_MAX && value_len <= VALUE_MAX
    }

    /// Creates an arena for about `bytes` bytes of items.
    pub(super) fn with_capacity(bytes: usize) -> Self {
        let chunks = Chunks::with_capacity(bytes.div_ceil(CHUNK_BYTES));
        Self { chunks, expected: as_u32(bytes), ..Self::default() }
    }

    /// The chunk to which [`Self::push`] adds.
    pub(super) fn last_chunk(&self) -> Option<&Vec<u8>> {
        self.chunks.last()
    }

    /// Adds an item and returns its offset; `None` if the item is not small or the arena is full.
    pub(super) fn push(
        &mut self,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
    ) -> Option<u32> {
        if !Self::is_small(key.len(), value.len()) {
            return None;
        }
        let flag = if expires_at_ms.is_some() { EXPIRY } else { 0 };
        let header = [key.len() as u8 | flag, value.len() as u8];
        let (offset, chunk) = self.chunk_for(record_len(header))?;
        chunk.extend_from_slice(&header);
        if expires_at_ms.is_some() {
            chunk.extend_from_slice(&as_field(expires_at_ms).to_le_bytes());
        }
        chunk.extend_from_slice(key);
        chunk.extend_from_slice(value);
        Some(offset)
    }

    /// Replaces the value and expiry of the item at `offset` in place, after passing the old item
    /// to `of_old`. Returns the result of `of_old`, and the bytes that the value has become
    /// shorter.
    ///
    /// `None` in place of these bytes means that the item is unchanged: the new value is longer, or
    /// the item lacks the field for the new expiry.
    #[inline(always)]
    pub(super) fn overwrite<R>(
        &mut self,
        offset: u32,
        value: &[u8],
        expires_at_ms: Option<u64>,
        of_old: impl FnOnce(ItemView<'_>) -> R,
    ) -> (R, Option<usize>) {
        let record = self.rest_mut(offset);
        let result = of_old(view_of(record));
        let header = header_of(record);
        // The length is checked first, since `set_expiry` already changes the item.
        let mut hole = usize::from(header[1]).checked_sub(value.len());
        if hole.is_some() && !set_expiry(record, expires_at_ms) {
            hole = None;
        }
        if let Some(hole) = hole {
            let start = record_len([header[0], 0]);
            record[start..start + value.len()].copy_from_slice(value);
            record[1] = value.len() as u8;
            // Usually there is no hole, and `holes` is not even loaded.
            if hole > 0 {
                self.holes += as_u32(hole);
            }
        }
        (result, hole)
    }

    /// Changes the expiry of the item at `offset`. Like every expiry here, the new one must not be
    /// `Some(0)`, which would read back as none. Returns `false` if the item needs an expiry field
    /// and has none.
    pub(super) fn set_expiry(&mut self, offset: u32, expires_at_ms: Option<u64>) -> bool {
        set_expiry(self.rest_mut(offset), expires_at_ms)
    }

    /// Removes the item at `offset`, which leaves a hole.
    pub(super) fn remove(&mut self, offset: u32) {
        let (number, start) = split_offset(offset);
        let len = record_len(header_of(self.rest(offset)));
        let is_last = number + 1 == self.chunks.len();
        let chunk = &mut self.chunks[number];
        if !is_last || start + len < chunk.len() {
            self.holes += as_u32(len);
            return;
        }
        // The arena's last item leaves no hole, since the next item can take its bytes.
        chunk.truncate(start);
        self.length -= len;
        if start == 0 {
            self.chunks.pop();
        }
    }

    /// Whether the arena should be compacted by [`Arena::pack`]: holes exceed a quarter of its
    /// bytes, or the items fill less than half of its capacity.
    pub(super) fn is_sparse(&self) -> bool {
        self.holes as usize > self.length / 4 + HOLES_MIN
            || self.capacity() > 2 * (self.used() + HOLES_MIN)
    }

    /// Whether holes take more than 3 % of the arena. Eviction compacts at this lower threshold.
    pub(super) fn has_holes(&self) -> bool {
        self.holes as usize > self.length / 32
    }

    /// Compacts the arena and updates `offsets`, which must cover all items. Bits above
    /// [`OFFSET_MASK`] are preserved.
    pub(super) fn pack<'a>(&mut self, offsets: impl Iterator<Item = &'a mut u32>) {
        self.prefetch();
        let mut packed = Self::with_capacity(self.used());
        for offset in offsets {
            let rest = self.rest(*offset & OFFSET_MASK);
            let record = &rest[..record_len(header_of(rest))];
            let (new, chunk) = packed.chunk_for(record.len()).expect("fewer bytes than before");
            chunk.extend_from_slice(record);
            *offset = *offset & !OFFSET_MASK | new;
        }
        assert_eq!(packed.length, self.used(), "the offsets must cover all items");
        *self = packed;
    }

    /// Offers each chunk to `relocate`, which may move the chunk to other memory. Offsets stay
    /// valid.
    pub(super) fn relocate(&mut self, relocate: Relocate<'_>) {
        for chunk in &mut self.chunks {
            relocate(chunk);
        }
    }

    /// Loads all chunks into the CPU cache in their order, which is quicker than item by item in
    /// the hash table's order.
    pub(super) fn prefetch(&self) {
        self.chunks.iter().for_each(|chunk| prefetch(chunk));
    }

    /// The item at `offset`.
    #[inline]
    pub(super) fn view(&self, offset: u32) -> ItemView<'_> {
        view_of(self.rest(offset))
    }

    /// Whether the item at `offset` has this key.
    #[inline(always)]
    pub(super) fn has_key(&self, offset: u32, key: &[u8]) -> bool {
        let record = self.rest(offset);
        let (key_at, key_len) = key_start_and_len(header_of(record));
        are_equal(&record[key_at..key_at + key_len], key)
    }

    /// Bytes of items.
    pub(super) fn used(&self) -> usize {
        self.length - self.holes as usize
    }

    /// Bytes that are allocated.
    pub(super) fn allocated(&self) -> usize {
        let spilled = if self.chunks.spilled() { self.chunks.capacity() } else { 0 };
        self.capacity() + spilled * size_of::<Vec<u8>>()
    }

    /// The capacity of the chunks in bytes. Each chunk but the last counts with its full size.
    fn capacity(&self) -> usize {
        let Some((last, full)) = self.chunks.split_last() else { return 0 };
        full.len() * CHUNK_BYTES + last.capacity()
    }

    /// Reserves the next `len` bytes, and returns their offset and chunk; `None` if the arena is
    /// full. The caller must append exactly `len` bytes to that chunk.
    fn chunk_for(&mut self, len: usize) -> Option<(u32, &mut Vec<u8>)> {
        let fits = self.chunks.last().is_some_and(|last| last.len() + len <= CHUNK_BYTES);
        if !fits {
            if self.chunks.len() == CHUNKS_MAX {
                return None;
            }
            let expected = (self.expected as usize).min(CHUNK_BYTES);
            self.expected -= as_u32(expected);
            self.chunks.push(Vec::with_capacity(capacity_for(expected, self.chunks.len())));
        }
        let number = self.chunks.len() - 1;
        let chunk = &mut self.chunks[number];
        let start = chunk.len();
        let end = chunk.len() + len;
        if end > chunk.capacity() {
            chunk.reserve_exact(capacity_for(end, number) - start);
        }
        self.length += len;
        Some(((number * CHUNK_BYTES + start) as u32, chunk))
    }

    /// The bytes from an offset on, to the end of the chunk.
    #[inline]
    pub(super) fn rest(&self, offset: u32) -> &[u8] {
        let (number, start) = split_offset(offset);
        &self.chunks[number][start..]
    }

    #[inline(always)]
    fn rest_mut(&mut self, offset: u32) -> &mut [u8] {
        let (number, start) = split_offset(offset);
        &mut self.chunks[number][start..]
    }
}

/// Converts a byte count of an arena, which has at most [`CHUNKS_MAX`] chunks.
fn as_u32(bytes: usize) -> u32 {
    bytes as u32
}

/// Splits an offset into the chunk number and the position in that chunk.
fn split_offset(offset: u32) -> (usize, usize) {
    let offset = offset as usize;
    (offset / CHUNK_BYTES, offset % CHUNK_BYTES)
}

/// The two length bytes at the front of an item.
fn header_of(record: &[u8]) -> [u8; HEADER] {
    *record.first_chunk().expect("an item has a header")
}

/// The item at the front of these bytes. The flag for a packed collection is stored with the item's
/// offset, not here.
#[inline(always)]
fn view_of(record: &[u8]) -> ItemView<'_> {
    let header = header_of(record);
    let (key_at, key_len) = key_start_and_len(header);
    let expires_at_ms = match record[HEADER..key_at].first_chunk() {
        Some(field) => from_field(*field),
        None => None,
    };
    let body = &record[key_at..record_len(header)];
    ItemView { expires_at_ms, key_len, body, is_packed: false, large: None }
}

/// Start and length of the key of an item with this header.
#[inline]
fn key_start_and_len(header: [u8; HEADER]) -> (usize, usize) {
    let expiry = if header[0] & EXPIRY == 0 { 0 } else { EXPIRY_BYTES };
    (HEADER + expiry, usize::from(header[0] & !EXPIRY))
}

/// Changes when the item at the front of these bytes expires. Returns `false`, and changes nothing,
/// if the item needs an expiry field and has none.
#[inline(always)]
fn set_expiry(record: &mut [u8], expires_at_ms: Option<u64>) -> bool {
    if record[0] & EXPIRY == 0 {
        return expires_at_ms.is_none();
    }
    let field = as_field(expires_at_ms).to_le_bytes();
    record[HEADER..HEADER + EXPIRY_BYTES].copy_from_slice(&field);
    true
}

/// The length of an item with this header.
fn record_len(header: [u8; HEADER]) -> usize {
    let (key_at, key_len) = key_start_and_len(header);
    key_at + key_len + usize::from(header[1])
}

/// The capacity for `len` bytes in chunk `number`. The first chunk grows in small steps, since most
/// tables of a small store have only that chunk; later chunks grow in quarters.
fn capacity_for(len: usize, number: usize) -> usize {
    let step = if number == 0 { (len.next_power_of_two() / 8).max(64) } else { CHUNK_BYTES / 4 };
    len.next_multiple_of(step)
}

#[cfg(test)]
mod tests;
