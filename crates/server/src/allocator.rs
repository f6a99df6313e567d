//! The allocator: mimalloc with a count of its bytes. An idle node makes it return unused memory.

use cap::Cap;
use mimalloc::MiMalloc;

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

#[global_allocator]
static ALLOCATOR: Cap<MiMalloc> = Cap::new(MiMalloc, usize::MAX);

/// Memory that this process has allocated and not freed, bytes.
pub(crate) fn used_memory() -> u64 {
    ALLOCATOR.allocated() as u64
}
