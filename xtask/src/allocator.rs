//! The server's allocator, with a count of each thread's bytes for the cost sweep.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;

use mimalloc::MiMalloc;

thread_local! {
    static LIVE: Cell<i64> = const { Cell::new(0) };
    static PEAK: Cell<i64> = const { Cell::new(0) };
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// The bytes that this thread has allocated, less those that it has freed.
pub(crate) fn live_bytes() -> i64 {
    LIVE.get()
}

/// Returns the highest value of [`live_bytes`] since the last call.
pub(crate) fn take_peak_bytes() -> i64 {
    PEAK.replace(LIVE.get())
}

fn count(bytes: i64) {
    let live = LIVE.get().wrapping_add(bytes);
    LIVE.set(live);
    PEAK.set(PEAK.get().max(live));
}

struct Counting;

// SAFETY: each call passes its arguments and its result on unchanged. The counters have no
// destructor, so their use neither allocates nor panics.
#[expect(unsafe_code, reason = "the interface of an allocator")]
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as i64);
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as i64);
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-(layout.size() as i64));
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        count(bytes as i64 - layout.size() as i64);
        unsafe { MiMalloc.realloc(block, layout, bytes) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freed_block_counts_only_in_the_peak() {
        let before = live_bytes();
        take_peak_bytes();
        let mut block = vec![0_u8; 1_000];
        block.reserve_exact(4_000);
        drop(std::hint::black_box(block));
        assert_eq!(live_bytes(), before);
        assert_eq!(take_peak_bytes(), before + 5_000);
        assert_eq!(take_peak_bytes(), before);
    }
}
