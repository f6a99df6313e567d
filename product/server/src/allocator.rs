//! The global allocator: mimalloc with a count of its bytes, and the calls that make it return
//! memory to the system.
//!
//! The memory limit applies to [`used_memory`], the sum of all live *blocks* (allocations).
//! mimalloc cuts blocks of one size from a *page* of its own, which spans many pages of the system.
//! Freed memory stays resident until mimalloc returns it, so these callers ask for that:
//!
//! | caller | when | calls |
//! |---|---|---|
//! | the watchdog | each second | [`return_freed_memory`] |
//! | the event loop and its other threads | when idle | [`release_empty_pages`] |
//! | `defragmentation.rs` | when the resident size far exceeds the count | [`purge`], [`set_returns_blocks`] |
//!
//! # Invariants
//! - Freeing a block subtracts the size that its allocation has added.
//! - Only its owner writes a thread's own counter. A thread may free the blocks of another, so one
//!   counter means nothing alone, and all sums wrap.
//! - The code on the path of an allocation allocates nothing.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use mimalloc::MiMalloc;

/// The size of the allocator's smallest pages.
pub(crate) const PAGE_BYTES: usize = 64 << 10;
/// A larger block has pages of its own.
pub(crate) const SHARED_BYTES_MAX: usize = 80 << 10;
/// The smallest block whose memory [`return_block`] returns. Such a block covers several pages of
/// the system.
const RETURNED_BYTES_MIN: usize = 16 << 10;
/// The size of a block that the allocator maps separately from the system, bytes.
const BLOCK_BYTES: usize = 1 << 20;
/// The number of blocks freed in a row. Each free makes the allocator scan at most a quarter of its
/// areas, and the area left by the previous block counts as one.
const BLOCKS: usize = 5;

/// Makes the allocator return memory that was freed a while ago to the system. The allocator does
/// so only when a separately mapped block is freed. A node that compacts its log (half the size of
/// its data) after a snapshot and then stays idle frees no such block, and would keep all that
/// memory. Returning each page at once (`MIMALLOC_PURGE_DELAY=0`) costs a tenth more CPU.
pub(crate) fn return_freed_memory() {
    for _ in 0..BLOCKS {
        drop(std::hint::black_box(Vec::<u8>::with_capacity(BLOCK_BYTES)));
    }
}

/// Releases the calling thread's empty pages. The allocator does so only every few thousand
/// allocations, so the threads of an idle node would keep 20 to 40 MB.
#[expect(unsafe_code, reason = "the interface of a C library")]
pub(crate) fn release_empty_pages() {
    // SAFETY: the function has no preconditions, and frees no block that is in use.
    unsafe { libmimalloc_sys::mi_collect(false) }
}

/// Returns all freed memory to the system at once.
#[expect(unsafe_code, reason = "the interface of a C library")]
pub(crate) fn purge() {
    // SAFETY: as above.
    unsafe { libmimalloc_sys::mi_collect(true) }
}

/// Keeps glibc's own allocator, which is hardly used, from reserving 64 MiB for each thread.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "the interface of a C library")]
pub(crate) fn share_glibc_arenas() {
    // SAFETY: the function only stores the number, under the allocator's lock.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
}

/// Starts or stops returning each long block to the system when it is freed. The allocator returns
/// only whole pages, so one buffer in use keeps up to 512 KiB of freed ones resident.
pub(crate) fn set_returns_blocks(returns: bool) {
    RETURNS_BLOCKS.store(returns, Relaxed);
}

/// Returns the system's pages that lie wholly within a block, if [`set_returns_blocks`] asks for
/// that.
///
/// # Safety
/// The caller owns these bytes, and does not need their contents.
#[cold]
#[expect(unsafe_code, reason = "a system call")]
unsafe fn return_block(block: *mut u8, bytes: usize) {
    // A larger block shares its pages with no other block, so mimalloc can return them itself.
    if bytes <= SHARED_BYTES_MAX && RETURNS_BLOCKS.load(Relaxed) {
        let page = rustix::param::page_size();
        let skipped = block.align_offset(page).min(bytes);
        let len = (bytes - skipped) / page * page;
        // SAFETY: the range lies within the block. After a failure the pages only stay resident.
        unsafe { libc::madvise(block.add(skipped).cast(), len, libc::MADV_DONTNEED) };
    }
}

/// Memory that this process has allocated and not freed, with the allocator's rounding, bytes.
pub(crate) fn used_memory() -> u64 {
    let counters = OWN_COUNTERS.iter().chain([&SHARED_COUNTER]);
    let sum = counters.map(|counter| counter.0.load(Relaxed)).fold(0, usize::wrapping_add);
    // The counters are read one by one, so the sum may have a block's release without its
    // allocation, and be negative.
    sum.cast_signed().max(0) as u64
}

/// Gives the calling thread a counter of its own, unless all are taken. A counter is never given
/// back, so only long-lived threads call this.
///
/// The shared counter is slow: an atomic addition waits for all earlier stores, and threads that
/// share a counter take its cache line from each other.
pub(crate) fn count_separately() {
    OWN_COUNTER.set(OWN_COUNTERS.get(OWN_COUNTERS_TAKEN.fetch_add(1, Relaxed)));
}

/// Adds bytes to the used memory. A release passes the wrapped negative of its size.
#[inline]
fn count(bytes: usize) {
    if let Some(Counter(own)) = OWN_COUNTER.get() {
        // No other thread writes this counter, so a load and a store replace the atomic addition.
        own.store(own.load(Relaxed).wrapping_add(bytes), Relaxed);
    } else {
        SHARED_COUNTER.0.fetch_add(bytes, Relaxed);
    }
}

/// Estimates the size of the block that holds `bytes`, by rounding up to the allocator's sizes.
#[inline]
pub(crate) fn block_bytes(bytes: usize) -> usize {
    // There are four sizes for each doubling, so the step is a quarter of the power of two below
    // `bytes`. `| 64` makes the step at least 16. A large block is a number of whole pages.
    let step = if bytes > SHARED_BYTES_MAX { PAGE_BYTES } else { 1 << (bytes | 64).ilog2() >> 2 };
    bytes.wrapping_add(step - 1) & !(step - 1)
}

/// Each block has this alignment. A request that names an alignment takes a slower path.
const BLOCK_ALIGNMENT: usize = size_of::<usize>();

/// The bytes that threads have allocated less those that they have freed, with wrapping. The
/// alignment keeps two counters out of one cache line.
#[repr(align(128))]
struct Counter(AtomicUsize);

static OWN_COUNTERS: [Counter; 64] = [const { Counter(AtomicUsize::new(0)) }; _];
/// The number of threads that have asked for a counter. May exceed the number of counters.
static OWN_COUNTERS_TAKEN: AtomicUsize = AtomicUsize::new(0);
/// The counter of all threads without one of their own.
static SHARED_COUNTER: Counter = Counter(AtomicUsize::new(0));

thread_local! {
    /// The counter that only this thread changes.
    static OWN_COUNTER: Cell<Option<&'static Counter>> = const { Cell::new(None) };
}

/// See [`set_returns_blocks`].
static RETURNS_BLOCKS: AtomicBool = AtomicBool::new(false);

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// mimalloc, with the count of [`used_memory`].
struct Counting;

// SAFETY: each call passes its arguments and its result on unchanged. Rust ends the process when an
// allocation fails, so the count need not be undone.
#[expect(unsafe_code, reason = "the interface of an allocator")]
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(block_bytes(layout.size()));
        if layout.align() <= BLOCK_ALIGNMENT {
            return unsafe { libmimalloc_sys::mi_malloc(layout.size()) }.cast();
        }
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(block_bytes(layout.size()));
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(block_bytes(layout.size()).wrapping_neg());
        if layout.size() >= RETURNED_BYTES_MIN {
            unsafe { return_block(block, layout.size()) };
        }
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        count(block_bytes(bytes).wrapping_sub(block_bytes(layout.size())));
        unsafe { MiMalloc.realloc(block, layout, bytes) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_counts_until_another_thread_frees_it() {
        // Far more than other tests allocate meanwhile. The block is never touched.
        const BYTES: usize = 1 << 30;
        let allocate = || {
            count_separately();
            Vec::<u8>::with_capacity(BYTES)
        };
        let block = std::thread::spawn(allocate).join().expect("no panic");
        assert!(used_memory() >= BYTES as u64);
        drop(std::hint::black_box(block));
        assert!(used_memory() < BYTES as u64);
    }

    #[test]
    #[expect(unsafe_code, reason = "the interface of a C library")]
    fn counted_blocks_have_the_allocators_sizes() {
        for bytes in (16..=SHARED_BYTES_MAX).step_by(7) {
            // SAFETY: the function only computes.
            assert_eq!(
                block_bytes(bytes),
                unsafe { libmimalloc_sys::mi_good_size(bytes) },
                "{bytes}"
            );
        }
    }
}
