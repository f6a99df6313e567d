//! The heap of a Lua state: one memory region that can be saved and restored.
//!
//! All memory of a state comes from its heap, which `vm.rs` owns. Each run of a script begins by
//! restoring an *image*, a saved copy of the heap. That isolates the scripts from each other, and
//! makes addresses the same on all replicas. Scripts can see addresses in the order of `pairs`, and
//! the count of allocations is a part of their work. So the size classes, the order of the free
//! lists and the costs must not change, since old log entries are replayed.
//!
//! - The region begins at a multiple of 4 GiB. Lua hashes tables and functions by the low 32 bits
//!   of their addresses, so these hashes are the same in every process.
//! - Under a limit of the address space (`ulimit -v`), only the used part of the region is mapped.
//!   The region keeps its size, so a script has the same result as on any other replica.
//! - Allocations are rounded up to a size class, and each class has a free list.
//! - [`Heap::image`] copies the used part, and [`Heap::restore`] writes such a copy back. After a
//!   restore, the same allocations return the same addresses, whatever ran in between.
//! - A restore copies only the [`cards`] that may differ. The allocator marks the blocks that it
//!   hands out or takes back, and Lua's write barrier marks writes to older blocks.
//!
//! The addresses are the same only if nothing but the sequence of allocations decides them. So the
//! mapping, the return of pages to the system and the marking of cards never affect [`State`]. A
//! sanitizer build does place blocks differently, and serves only for tests.
#![allow(unsafe_code, reason = "a region of raw memory that C code allocates from")]

mod cards;
mod poison;

use std::alloc::{Layout, handle_alloc_error};
use std::io;
use std::ops::Range;
use std::ptr::{self, NonNull};

use rustix::mm::{
    Advice, MapFlags, MprotectFlags, ProtFlags, madvise, mmap_anonymous, mprotect, munmap,
};
use rustix::process::{Resource, getrlimit};

use self::cards::{CARD_BYTES, CardTable, Snapshot};

/// The alignment of a region's address, and also the greatest size of a region. So the low 32 bits
/// of an address are its offset in the region.
const ALIGNMENT: usize = 4 << 30;

/// The maximum number of addresses to try for a region.
const ATTEMPTS_MAX: usize = 10_000;

/// The region becomes writable in steps of this size, because some system limits count all writable
/// memory, used or not.
const WRITABLE_STEP_BYTES: usize = 16 << 20;

/// A multiple of the page size of every system.
const PAGE_BYTES: usize = 1 << 16;

/// Block sizes up to [`SMALL`] are multiples of this unit. Larger sizes are too, so every block is
/// aligned to it.
const UNIT: usize = 16;
/// Above this size, the classes grow by a quarter of a power of two, in place of a unit.
const SMALL: usize = 1024;

/// The number of size classes: those of small blocks, and four for each of 24 doublings above them,
/// which reach beyond the largest region.
const CLASSES: usize = SMALL / UNIT + 1 + 4 * 24;

/// The number of allocated bytes that count as one instruction.
const BYTES_PER_WORK: u64 = 16;

/// The cost of allocating a block, in instructions.
const BLOCK_WORK: u64 = 10;

/// The least bytes of the region that stay in memory between two runs. After a script that needs no
/// more, no page is returned to the system.
const KEPT_BYTES: usize = 1 << 20;

/// An image leaves out the interiors of free blocks of at least this size. A smaller block covers
/// at most one whole card.
const SKIPPED_BYTES_MIN: usize = 256;

/// The pages of a freed block of at least this size return to the system at once. Otherwise a
/// string that grows step by step would leave ten times its size behind.
const HUGE_BYTES: usize = 1 << 20;

/// With the sanitizer, this many poisoned bytes follow each block, so an overflow meets poison.
const GUARD_BYTES: usize = if poison::IS_ON { 32 } else { 0 };
/// With the sanitizer, freed blocks are not reused until this much of the region is used. So a use
/// after free meets poison.
const QUARANTINE_BYTES: usize = 16 << 20;

/// An allocator within one region of memory.
pub(crate) struct Heap {
    base: NonNull<u8>,
    region_bytes: usize,
    /// The size of the part that is always mapped: the whole region, or its first step.
    reserved_bytes: usize,
    /// The size of the region's writable part.
    writable_bytes: usize,
    state: State,
    /// The high-water mark of used memory since memory was last returned to the system.
    high_bytes: usize,
    /// The bytes of the region that stay in memory after this run.
    kept_bytes: usize,
    /// The end of the image that was taken or restored last. Writes behind it need no mark.
    watched_bytes: usize,
    /// The parts of that image that may have changed.
    cards: CardTable,
}

/// The header of a free block: a pointer to the next free block of its class.
#[repr(C, packed)]
struct Next(*mut u8);

/// The allocator's own state, which lives outside the region and is part of an image.
#[derive(Clone)]
struct State {
    /// The first free block of every class, or null.
    free: [*mut u8; CLASSES],
    /// Everything from here to the end of the region was never used.
    end_bytes: usize,
    /// The total requested size of all live blocks.
    used_bytes: usize,
    /// The free blocks whose pages have returned to the system.
    returned_bytes: usize,
    /// The total of all bytes ever requested.
    allocated_bytes: u64,
    /// The number of blocks ever allocated.
    allocated_blocks: u64,
}

/// A snapshot of the used part of a region.
pub(crate) struct Image {
    snapshot: Snapshot,
    /// The ranges outside any block, which are poisoned for the address sanitizer.
    forbidden: Vec<Range<usize>>,
    state: State,
}

// SAFETY: the image's pointers are only used on restore, by the thread that owns the heap.
unsafe impl Send for Image {}

impl Image {
    /// The image's size in bytes.
    pub(crate) fn len(&self) -> usize {
        self.snapshot.len()
    }
}

impl Heap {
    /// Reserves a region for a state that uses at most `limit_bytes`. No memory is touched yet.
    pub(crate) fn new(limit_bytes: usize) -> io::Result<Self> {
        // Leave slack: blocks are rounded up, freed blocks serve only their class, tables double.
        let region_bytes = limit_bytes.saturating_mul(8).saturating_add(64 << 20).min(ALIGNMENT);
        let region_bytes = region_bytes.next_multiple_of(PAGE_BYTES);
        let state = State {
            free: [ptr::null_mut(); CLASSES],
            end_bytes: 0,
            used_bytes: 0,
            returned_bytes: 0,
            allocated_bytes: 0,
            allocated_blocks: 0,
        };
        let is_limited = getrlimit(Resource::As).current.is_some();
        let reserved_bytes = if is_limited { WRITABLE_STEP_BYTES } else { region_bytes };
        let base = reserve(reserved_bytes, is_limited)?;
        Ok(Self {
            base,
            region_bytes,
            reserved_bytes,
            writable_bytes: 0,
            state,
            high_bytes: 0,
            kept_bytes: KEPT_BYTES,
            watched_bytes: 0,
            cards: CardTable::default(),
        })
    }

    /// The bytes that the state holds now.
    pub(crate) fn used_bytes(&self) -> usize {
        self.state.used_bytes
    }

    /// The bytes of the region that take memory. Free blocks count, since each serves only its own
    /// size class.
    #[inline]
    pub(crate) fn resident_bytes(&self) -> usize {
        self.state.end_bytes - self.state.returned_bytes
    }

    /// The total bytes that the state has ever requested.
    pub(crate) fn allocated_bytes(&self) -> u64 {
        self.state.allocated_bytes
    }

    /// The cost of all allocations so far, in instructions. Covers allocating each block, first
    /// touching its memory, and collecting it.
    pub(crate) fn work(&self) -> u64 {
        self.state.allocated_bytes / BYTES_PER_WORK + self.state.allocated_blocks * BLOCK_WORK
    }

    /// The bytes of the region that were never used.
    pub(crate) fn untouched_bytes(&self) -> usize {
        self.region_bytes - self.state.end_bytes
    }

    /// The offset below which writes need [`Self::mark_dirty`]: the end of the image that was taken
    /// or restored last.
    pub(crate) fn watched_bytes(&self) -> usize {
        self.watched_bytes
    }

    /// Records a write, so that the next restore undoes it.
    #[inline]
    pub(crate) fn mark_dirty(&mut self, start: *const u8, bytes: usize) {
        // An address below the region wraps to a large offset, and is ignored too.
        let offset = start.addr().wrapping_sub(self.base.addr().get());
        if offset < self.watched_bytes {
            self.cards.mark(offset..offset + bytes);
        }
    }

    /// Makes the next restore copy its whole image.
    pub(crate) fn mark_all_dirty(&mut self) {
        self.cards.mark_all();
    }

    /// Resizes a block, with the semantics of `lua_Alloc`. Returns null if a block can't grow
    /// because the region is full.
    ///
    /// # Safety
    /// `block` is null or a block of this heap that was allocated with `old` bytes.
    pub(crate) unsafe fn resize(&mut self, block: *mut u8, old: usize, new: usize) -> *mut u8 {
        if block.is_null() {
            return if new == 0 { ptr::null_mut() } else { self.allocate(new) };
        }
        // With the sanitizer every resize moves the block, which exposes stale pointers.
        if new != 0 && class(new) == class(old) && !poison::IS_ON {
            return self.resize_in_place(block, old, new);
        }
        let mut moved = ptr::null_mut();
        if new != 0 {
            moved = self.allocate(new);
            if moved.is_null() {
                // Lua assumes that shrinking never fails, even where no error handler exists.
                return if new < old { self.resize_in_place(block, old, new) } else { moved };
            }
            // SAFETY: both blocks are at least this long, and the new one can't overlap a live one.
            unsafe { ptr::copy_nonoverlapping(block, moved, old.min(new)) };
        }
        // SAFETY: the block belongs to this heap and has this size.
        unsafe { self.free(block, old) };
        moved
    }

    /// Accounts for a new size of a block that stays where it is.
    fn resize_in_place(&mut self, block: *mut u8, old: usize, new: usize) -> *mut u8 {
        self.mark_dirty(block, new);
        self.state.used_bytes = self.state.used_bytes - old + new;
        self.state.allocated_bytes += new.saturating_sub(old) as u64;
        block
    }

    /// Puts a block at the front of its free list.
    ///
    /// # Safety
    /// `block` is a block of this heap whose present size is `bytes`.
    unsafe fn free(&mut self, block: *mut u8, bytes: usize) {
        let class = class(bytes + GUARD_BYTES);
        poison::allow(block, UNIT);
        // SAFETY: every block has room for a pointer and is aligned for it.
        unsafe { block.cast::<Next>().write(Next(self.state.free[class])) };
        poison::forbid(block, class_bytes(class));
        self.state.free[class] = block;
        self.state.used_bytes -= bytes;
        self.mark_dirty(block, bytes);
        if class_bytes(class) >= HUGE_BYTES {
            self.state.returned_bytes += class_bytes(class);
            let start = block.addr() - self.base.addr().get();
            // The block's first unit holds the pointer of the free list, and must stay.
            self.give_back(start + UNIT..start + class_bytes(class));
        }
    }

    /// Returns the whole pages within a range of the region to the system. Their content is lost.
    /// The range has offsets, and must cover at least one whole page.
    fn give_back(&mut self, part: Range<usize>) {
        let start = part.start.next_multiple_of(PAGE_BYTES);
        let end = part.end / PAGE_BYTES * PAGE_BYTES;
        // SAFETY: the pages belong to the region, and stay mapped.
        let freed = unsafe {
            madvise(self.base.as_ptr().add(start).cast(), end - start, Advice::LinuxDontNeed)
        };
        freed.expect("the region is mapped");
    }

    /// Takes a block from its free list, or else from the region's unused end. Returns null if the
    /// region is full. The memory limit of a script is the caller's concern.
    fn allocate(&mut self, bytes: usize) -> *mut u8 {
        if bytes > self.region_bytes {
            return ptr::null_mut();
        }
        let class = class(bytes + GUARD_BYTES);
        let mut block = self.state.free[class];
        if block.is_null() || (poison::IS_ON && self.state.end_bytes < QUARANTINE_BYTES) {
            let size = class_bytes(class);
            if size > self.untouched_bytes() {
                return ptr::null_mut();
            }
            // SAFETY: the block ends within the region.
            block = unsafe { self.base.as_ptr().add(self.state.end_bytes) };
            self.state.end_bytes += size;
            if self.state.end_bytes > self.writable_bytes {
                self.make_writable();
            }
            self.high_bytes = self.high_bytes.max(self.state.end_bytes);
        } else {
            poison::allow(block, UNIT);
            // SAFETY: a free block begins with the pointer to the next one.
            self.state.free[class] = unsafe { block.cast::<Next>().read() }.0;
            if class_bytes(class) >= HUGE_BYTES {
                self.state.returned_bytes -= class_bytes(class);
            }
        }
        poison::forbid(block, class_bytes(class));
        poison::allow(block, bytes);
        self.mark_dirty(block, bytes);
        self.state.used_bytes += bytes;
        self.state.allocated_bytes += bytes as u64;
        self.state.allocated_blocks += 1;
        block
    }

    /// Extends the writable part of the region. If the system refuses, the process ends, as for any
    /// failed allocation: the script must not see an error that other replicas don't see.
    #[cold]
    fn make_writable(&mut self) {
        let bytes = self.state.end_bytes.next_multiple_of(WRITABLE_STEP_BYTES);
        let bytes = bytes.min(self.region_bytes);
        if self.extend_to(bytes).is_err() {
            handle_alloc_error(Layout::array::<u8>(bytes).expect("a region has at most 4 GiB"));
        }
        self.writable_bytes = bytes;
    }

    /// Makes the first `bytes` of the region writable, and maps those that are not reserved.
    fn extend_to(&mut self, bytes: usize) -> io::Result<()> {
        let mapped = self.mapped_bytes();
        if bytes > mapped {
            let end = self.base.addr().get() + mapped;
            if map_near(end, bytes - mapped)?.addr() != end {
                return Err(io::Error::other("another mapping lies within the region"));
            }
        }
        let access = MprotectFlags::READ | MprotectFlags::WRITE;
        // SAFETY: the pages belong to the region.
        Ok(unsafe { mprotect(self.base.as_ptr().cast(), bytes, access) }?)
    }

    /// The size of the part of the region that is mapped now.
    fn mapped_bytes(&self) -> usize {
        self.reserved_bytes.max(self.writable_bytes)
    }

    /// Unmaps the pages from this offset on, unless they are reserved.
    fn unmap_from(&mut self, offset: usize) {
        let start = offset.max(self.reserved_bytes);
        if start < self.writable_bytes {
            // SAFETY: the pages belong to the region, and their blocks are invalid.
            let unmapped = unsafe {
                munmap(self.base.as_ptr().add(start).cast(), self.writable_bytes - start)
            };
            unmapped.expect("the writable part is mapped");
            self.writable_bytes = start;
        }
    }

    /// Copies the current heap for [`Self::restore`]. Lua writes to the `unreported` addresses
    /// without its barrier, so each restore copies those. `None` stands for all addresses.
    pub(crate) fn image(&mut self, unreported: Option<&[Range<usize>]>) -> Image {
        let base = self.base.as_ptr();
        // The copy reads poisoned bytes too, so the poison is lifted for that time.
        let forbidden = poison::forbidden(base, self.state.end_bytes);
        poison::allow(base, self.state.end_bytes);
        self.watch_used_part();
        let unreported: Vec<_> = match unreported {
            Some(all) => {
                all.iter().map(|it| it.start - base.addr()..it.end - base.addr()).collect()
            }
            None => std::iter::once(0..self.watched_bytes).collect(),
        };
        let gaps = self.gaps();
        // SAFETY: the used part of the region is mapped, up to the end of its last page.
        let used = unsafe { std::slice::from_raw_parts(base, self.watched_bytes) };
        let snapshot = self.cards.snapshot(used, &gaps, &unreported);
        poison::forbid_all(base, &forbidden);
        Image { snapshot, forbidden, state: self.state.clone() }
    }

    /// Begins to mark writes to the used part, and keeps that part in memory.
    fn watch_used_part(&mut self) {
        self.watched_bytes = self.state.end_bytes.next_multiple_of(CARD_BYTES);
        self.kept_bytes = KEPT_BYTES.max(self.watched_bytes.next_multiple_of(PAGE_BYTES));
    }

    /// The offsets of the interiors of large free blocks, of which the Lua compiler leaves many. A
    /// block's first unit is no gap, since it holds the pointer of the free list.
    fn gaps(&self) -> Vec<Range<usize>> {
        let mut gaps = Vec::new();
        for class in class(SKIPPED_BYTES_MIN)..CLASSES {
            let mut block = self.state.free[class];
            while !block.is_null() {
                let start = block.addr() - self.base.addr().get();
                gaps.push(start + UNIT..start + class_bytes(class));
                // SAFETY: a free block begins with the pointer to the next one.
                block = unsafe { block.cast::<Next>().read() }.0;
            }
        }
        gaps
    }

    /// Restores the heap from an image, which must have been taken of this heap.
    pub(crate) fn restore(&mut self, image: &Image) {
        let Image { snapshot, forbidden, state } = image;
        poison::allow(self.base.as_ptr(), self.state.end_bytes);
        self.state.clone_from(state);
        if state.end_bytes > self.writable_bytes {
            self.make_writable();
        }
        self.watch_used_part();
        // SAFETY: the used part is writable up to the end of its last page, and no Lua code runs.
        let used =
            unsafe { std::slice::from_raw_parts_mut(self.base.as_ptr(), self.watched_bytes) };
        self.cards.restore(used, snapshot);
        poison::forbid_all(self.base.as_ptr(), forbidden);
        self.high_bytes = self.high_bytes.max(state.end_bytes);
    }

    /// Returns the memory above the last image to the system. Blocks there become invalid, so the
    /// state must not be used before the next [`Self::restore`].
    pub(crate) fn release(&mut self) {
        if self.high_bytes > self.kept_bytes {
            self.give_back(self.kept_bytes..self.mapped_bytes());
            self.unmap_from(self.kept_bytes);
            self.high_bytes = self.kept_bytes;
        }
    }
}

impl Drop for Heap {
    fn drop(&mut self) {
        poison::allow(self.base.as_ptr(), self.state.end_bytes);
        // SAFETY: the region was mapped with this length, and the state in it is gone.
        unsafe { munmap(self.base.as_ptr().cast(), self.mapped_bytes()) }.expect("it is mapped");
    }
}

/// Reserves address space that begins at a multiple of [`ALIGNMENT`].
///
/// Tries one aligned address after another, near the address that the system would choose. Cutting
/// the region out of a larger mapping might exceed the process's address space limit.
///
/// A region that `grows` needs free addresses behind it. The system puts mappings side by side, so
/// such a region lies halfway to address 0.
fn reserve(bytes: usize, grows: bool) -> io::Result<NonNull<u8>> {
    // The first attempt has no hint, and only shows where the system puts mappings.
    let mut wanted = 0;
    let mut near = None;
    for attempt in 0..ATTEMPTS_MAX {
        let start = map_near(wanted, bytes)?;
        if start.addr() == wanted {
            return Ok(NonNull::new(start).expect("mapped memory is not at null"));
        }
        // SAFETY: nothing else refers to this mapping.
        unsafe { munmap(start.cast(), bytes) }?;
        let address = if grows { start.addr() / 2 } else { start.addr() };
        let near = *near.get_or_insert(address / ALIGNMENT);
        // The attempts alternate between the two sides of `near`, and move outwards.
        let distance = attempt / 2;
        let multiple =
            if attempt % 2 == 0 { near.saturating_sub(distance) } else { near + 1 + distance };
        wanted = multiple * ALIGNMENT;
    }
    Err(io::Error::other("no free range of addresses begins at a multiple of 4 GiB"))
}

/// Maps inaccessible pages at an address, or elsewhere if that one is taken.
fn map_near(address: usize, bytes: usize) -> io::Result<*mut u8> {
    let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
    let hint = ptr::without_provenance_mut(address);
    // SAFETY: the address is only a hint, so the system replaces no mapping.
    Ok(unsafe { mmap_anonymous(hint, bytes, ProtFlags::empty(), flags) }?.cast())
}

/// The size class for a block of `bytes` bytes. Invariant: `class_bytes(class(bytes)) >= bytes`.
fn class(bytes: usize) -> usize {
    if bytes <= SMALL {
        return bytes.div_ceil(UNIT);
    }
    // `bytes` lies above 2^doubling, in one of four quarters. `SMALL` is 2^10.
    let doubling = (bytes - 1).ilog2() as usize;
    let quarter = (bytes - 1 - (1 << doubling)) >> (doubling - 2);
    SMALL / UNIT + 1 + 4 * (doubling - 10) + quarter
}

/// The size of the blocks of a class.
fn class_bytes(class: usize) -> usize {
    if class <= SMALL / UNIT {
        return class * UNIT;
    }
    let above = class - SMALL / UNIT - 1;
    let doubling = above / 4 + 10;
    (1 << doubling) + ((above % 4 + 1) << (doubling - 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_copied_again_once_it_was_freed_or_replaced() {
        let mut heap = Heap::new(1 << 20).expect("there is memory");
        let (empty, block) = (heap.image(Some(&[])), heap.allocate(1_000));
        // SAFETY: each restore of `image` makes `block` a live block of 1,000 bytes.
        unsafe {
            block.write_bytes(7, 1_000);
            let image = heap.image(Some(&[]));
            for is_freed in [true, false] {
                heap.restore(&image);
                if is_freed {
                    heap.resize(block, 1_000, 0);
                } else {
                    heap.restore(&empty);
                }
                heap.allocate(1_000).write_bytes(9, 1_000);
                heap.restore(&image);
                assert_eq!(std::slice::from_raw_parts(block, 1_000), [7; 1_000]);
            }
        }
    }

    #[test]
    fn every_size_fits_in_its_class_and_wastes_at_most_a_quarter() {
        for bytes in (1..5000).chain((1..400).map(|step| step * 999_983)) {
            let size = class_bytes(class(bytes));
            assert!(size >= bytes && size <= bytes + bytes / 4 + UNIT, "{bytes} in {size}");
            assert_eq!(size % UNIT, 0);
        }
        assert!(class(4 << 30) < CLASSES);
    }

    #[test]
    fn restored_memory_is_as_it_was() {
        let mut heap = Heap::new(1 << 20).expect("address space");
        // SAFETY: only blocks of this heap are resized and written, with their own sizes.
        unsafe {
            let first = heap.resize(ptr::null_mut(), 0, 100);
            first.write_bytes(7, 100);
            let image = heap.image(Some(&[]));
            let second = heap.resize(ptr::null_mut(), 0, 3 << 20);
            second.write_bytes(1, 3 << 20);
            first.write_bytes(8, 100);
            heap.resize(first, 100, 0);
            heap.restore(&image);
            assert_eq!(std::slice::from_raw_parts(first, 100), [7; 100]);
            assert_eq!(heap.used_bytes(), 100);
            assert_eq!(heap.resize(ptr::null_mut(), 0, 3 << 20), second);
        }
    }
}
