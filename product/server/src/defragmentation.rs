//! Keeps the resident size near the allocated bytes. This is no compaction of the Raft log.
//!
//! The memory limit counts live allocations, but the system kills a process by its resident size.
//! That size may exceed the limit only by the *headroom* of `memory.rs` (P35). *Waste* is resident
//! memory that holds nothing. There are two cures, the cheaper one first:
//!
//! 1. A *purge* makes the allocator return its empty pages to the system.
//! 2. A *round* empties sparse pages. The allocator gives a page to blocks of one size, and one
//!    live block keeps that page. So values that change their sizes leave sparse pages. A round
//!    walks over all values twice: the first walk counts the live bytes of each page, and the
//!    second moves the values of sparse pages to new blocks, which fill one page after the other.
//!
//! The lane reports each measurement of the memory, and runs a round in *slices* between its turns.
//! A move changes no value, so the replicas need not agree on it. Values change between slices, so
//! the counts are estimates: a wrong one only costs a move.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use flotilla_node::{MemoryUse, Node, Relocation};

use crate::allocator::{
    PAGE_BYTES, SHARED_BYTES_MAX, block_bytes, purge, set_returns_blocks, used_memory,
};
use crate::memory::{headroom, resident_memory};

/// The bounds of a slice's length, which grows with the time since the last slice.
const SLICE_MIN: Duration = Duration::from_micros(500);
const SLICE_MAX: Duration = Duration::from_millis(20);
/// A slice reads the clock once for this many steps.
const STEPS_PER_CLOCK_READING: usize = 16;
/// A node far from its limit tolerates this much waste, or a tenth of its memory if that is more.
const TOLERATED_BYTES_MIN: u64 = 32 << 20;
/// The least pause between two slices.
const PAUSE: Duration = Duration::from_millis(1);
/// A page that is fuller than this stays, percent.
const DENSE_PERCENT: usize = 93;
/// Far from its limit, a node returns only memory that has stayed free for this long. Backlogs and
/// logs free their memory in waves, and soon need it again.
const REUSED_WITHIN: Duration = Duration::from_secs(2);
/// Waste that exceeds the tolerated amount by more than this is purged without that wait.
const WAVE_BYTES_MAX: u64 = 64 << 20;
/// The program, the stacks and the allocator's own tables, bytes.
const FIXED_BYTES: u64 = 16 << 20;

/// The defragmentation of one lane's tables.
#[derive(Debug, Default)]
pub(crate) struct Defragmentation {
    /// The running round.
    round: Option<Round>,
    /// The waste that the last round has left, bytes. Another round would leave it too.
    remaining: u64,
    /// The waste that the last purge has left, bytes. Another purge would leave it too.
    unpurged: u64,
    /// The first of the last measurements in a row that have found too much waste.
    wasteful_since: Option<Instant>,
    /// Whether the resident size has used half of the headroom. A round then gets most of the
    /// lane's time, so that writers can't outrun it.
    is_urgent: bool,
}

/// The progress of the two walks.
#[derive(Debug)]
struct Round {
    /// The live bytes of each page, by the result of [`page_of`].
    pages: HashMap<(usize, usize), usize>,
    /// Whether the second walk has begun.
    is_moving: bool,
    /// The position of the current table among the node's replicas.
    replica: usize,
    /// The position within that table.
    cursor: Relocation,
    /// The end of the last slice.
    sliced_at: Instant,
}

impl Defragmentation {
    /// Returns freed memory if too much is wasted, and begins a round if that is not enough.
    ///
    /// Waste has two limits. Above `tolerated`, a purge follows once the waste has lasted for
    /// [`REUSED_WITHIN`]. Above `allowed`, which is at least as high and shrinks near the memory
    /// limit, the purge comes at once.
    pub(crate) fn on_measurement(&mut self, memory: &MemoryUse, now: Instant) {
        let free = memory.max_bytes.saturating_sub(memory.used_bytes);
        let room = headroom(memory.max_bytes);
        // More waste than this endangers the limit, and is purged at once.
        let allowed = free / 2 + room / 8;
        let tolerated = allowed.min((memory.used_bytes / 10).max(TOLERATED_BYTES_MIN));
        let mut resident = resident_memory();
        let wasted = waste_of(resident);
        // Waste that has gone by itself no longer counts as the remainder of a purge.
        self.unpurged = self.unpurged.min(wasted);
        // Only waste beyond that which the last purge has left is worth another purge.
        let is_wasteful = wasted > tolerated.max(self.unpurged + tolerated / 4);
        self.wasteful_since = is_wasteful.then(|| self.wasteful_since.unwrap_or(now));
        let is_due = |since: &mut Instant| {
            wasted > allowed.min(tolerated + WAVE_BYTES_MAX) || now - *since >= REUSED_WITHIN
        };
        if self.wasteful_since.take_if(is_due).is_some() {
            purge();
            resident = resident_memory();
            self.unpurged = waste_of(resident);
        }
        self.remaining = self.remaining.min(self.unpurged);
        self.is_urgent = resident > memory.max_bytes.saturating_add(room / 2);
        set_returns_blocks(self.is_urgent);
        // Likewise, another round needs growth beyond the waste that the last round has left.
        let growth = if self.is_urgent { room / 32 } else { tolerated / 2 };
        if self.unpurged > tolerated.max(self.remaining + growth) {
            self.round.get_or_insert(Round {
                pages: HashMap::new(),
                is_moving: false,
                replica: 0,
                cursor: Relocation::default(),
                sliced_at: now,
            });
        }
    }

    /// The time of the next slice; `None` without a round.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.round.as_ref().map(|round| round.sliced_at + PAUSE)
    }

    /// Does a slice of the round, if one is due. A round takes a third of the lane's time, and an
    /// urgent one nine tenths.
    pub(crate) fn advance(&mut self, node: &mut Node, now: Instant) {
        let Some(round) = self.round.as_mut() else { return };
        if now < round.sliced_at + PAUSE {
            return;
        }
        let pause = now - round.sliced_at;
        let slice = if self.is_urgent { pause * 9 } else { pause / 2 };
        let until = now + slice.clamp(SLICE_MIN, SLICE_MAX);
        while round.sliced_at < until {
            if !(0..STEPS_PER_CLOCK_READING).all(|_| round.step(node)) {
                // The round is over, and the pages that it has emptied can go.
                purge();
                let wasted = waste_of(resident_memory());
                *self = Self { round: None, remaining: wasted, unpurged: wasted, ..*self };
                return;
            }
            round.sliced_at = Instant::now();
        }
    }
}

impl Round {
    /// Visits a bounded number of values. Returns false at the end of the round.
    fn step(&mut self, node: &mut Node) -> bool {
        let Self { pages, is_moving, replica, cursor, .. } = self;
        // Returns whether it has moved the value.
        let mut visit = |bytes: &mut Vec<u8>| {
            let size = block_bytes(bytes.capacity());
            let Some(page) = page_of(bytes) else { return false };
            let (_, page_bytes) = page;
            let live = pages.entry(page).or_default();
            if !*is_moving {
                *live += size;
            }
            let moves = *is_moving && is_sparse(*live, size, page_bytes);
            if moves {
                *live = live.saturating_sub(size);
                // The old block is freed only after the new one exists, so the value gets another
                // address.
                let mut moved = Vec::with_capacity(bytes.capacity());
                moved.extend_from_slice(bytes);
                *bytes = moved;
                *pages.entry(page_of(bytes).unwrap_or(page)).or_default() += size;
            }
            moves
        };
        // `Some` says whether this table has more values. `None` follows the last table.
        match node.relocate(*replica, cursor, &mut visit) {
            Some(true) => {}
            Some(false) => {
                *replica += 1;
                *cursor = Relocation::default();
            }
            None if *is_moving => return false,
            None => {
                *replica = 0;
                *is_moving = true;
            }
        }
        true
    }
}

/// Whether a block of `size` bytes should leave a page that has `live` bytes in use. The block
/// stays if its page would be dense with one more block of its size. The allocator is filling such
/// a page, or a move would free little.
fn is_sparse(live: usize, size: usize, page_bytes: usize) -> bool {
    live + size <= page_bytes / 100 * DENSE_PERCENT
}

/// Identifies the page of a block: the page's address divided by its size, and that size. Returns
/// `None` if the block shares no page. The ranges are those of mimalloc's two sizes of pages.
fn page_of(block: &Vec<u8>) -> Option<(usize, usize)> {
    let size = match block.capacity() {
        1..=10_240 => PAGE_BYTES,
        10_241..=SHARED_BYTES_MAX => 8 * PAGE_BYTES,
        _ => return None,
    };
    Some((block.as_ptr().addr() / size, size))
}

/// The resident bytes that hold nothing.
fn waste_of(resident: u64) -> u64 {
    resident.saturating_sub(used_memory() + FIXED_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_leave_all_but_nearly_full_pages() {
        for page_bytes in [PAGE_BYTES, 8 * PAGE_BYTES, 64 * PAGE_BYTES] {
            let moves = |percent: usize| is_sparse(page_bytes * percent / 100, 64, page_bytes);
            assert_eq!([1, 50, 92, 94, 100].map(moves), [true, true, true, false, false]);
        }
    }

    #[test]
    fn value_stays_in_a_page_that_one_more_block_would_fill() {
        let size = PAGE_BYTES / 8;
        assert!(is_sparse(6 * size, size, PAGE_BYTES));
        assert!(!is_sparse(7 * size, size, PAGE_BYTES));
    }

    #[test]
    fn block_lies_in_a_page_of_its_size_class() {
        for (capacity, page_bytes) in
            [(1, 64 << 10), (10_240, 64 << 10), (10_241, 512 << 10), (SHARED_BYTES_MAX, 512 << 10)]
        {
            let block = Vec::<u8>::with_capacity(capacity);
            let (page, size) = page_of(&block).expect("the block shares a page");
            assert_eq!(size, page_bytes, "{capacity}");
            assert!((page * size..(page + 1) * size).contains(&block.as_ptr().addr()));
        }
    }

    #[test]
    fn empty_and_large_blocks_share_no_page() {
        assert_eq!(page_of(&Vec::new()), None);
        assert_eq!(page_of(&Vec::with_capacity(SHARED_BYTES_MAX + 1)), None);
    }
}
