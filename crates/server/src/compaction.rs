//! Keeps the resident size near the allocated bytes (P35).
//!
//! The allocator gives a page to blocks of one size, and one live block keeps that page. So values
//! that change their sizes leave sparse pages. A *round* walks over all values twice, in slices:
//! the first walk counts the live bytes of each page, and the second moves the values of sparse
//! pages to new blocks, which fill one page after the other.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use flotilla_node::{MemoryUse, Node, Relocation};

use crate::allocator::{
    PAGE_BYTES, SHARED_BYTES_MAX, block_bytes, purge, set_returns_blocks, used_memory,
};
use crate::memory::{headroom, resident_memory};

/// The length of a slice. A slice follows each turn, and grows with the time since the last one.
const SLICE: [Duration; 2] = [Duration::from_micros(500), Duration::from_millis(20)];
/// The pause between two slices of an idle node.
const PAUSE: Duration = Duration::from_millis(1);
/// A page that is fuller than this stays, percent.
const DENSE_PERCENT: usize = 93;
/// Far from its limit, a node returns only memory that has stayed free for this long. Backlogs and
/// logs free their memory in waves, and soon need it again.
const REUSED_WITHIN: Duration = Duration::from_secs(2);
const WAVE_BYTES_MAX: u64 = 64 << 20;
/// The program, the stacks and the allocator's own tables, bytes.
const FIXED_BYTES: u64 = 16 << 20;

/// The compaction of one lane's tables.
#[derive(Debug, Default)]
pub(crate) struct Compaction {
    round: Option<Round>,
    /// The waste that the last round has left, bytes. Another round would leave it too.
    remaining: u64,
    /// The waste that the last purge has left.
    unpurged: u64,
    /// The first of the last measurements in a row that have found too much waste.
    wasteful_since: Option<Instant>,
    /// Whether half of the headroom is used. Writers must then not outrun the compaction.
    is_urgent: bool,
}

#[derive(Debug)]
struct Round {
    /// The live bytes of each page, by its address and size.
    pages: HashMap<(usize, usize), usize>,
    is_moving: bool,
    replica: usize,
    cursor: Relocation,
    sliced_at: Instant,
}

impl Compaction {
    /// Returns freed memory if too much is wasted, and begins a round if that is not enough.
    pub(crate) fn on_measurement(&mut self, memory: &MemoryUse, now: Instant) {
        // Far from its limit, a node bears a tenth of its memory or 32 MiB.
        let (free, room) =
            (memory.max_bytes.saturating_sub(memory.used_bytes), headroom(memory.max_bytes));
        let allowed = free / 2 + room / 8;
        let borne = allowed.min((memory.used_bytes / 10).max(32 << 20));
        let wasted = waste();
        self.unpurged = self.unpurged.min(wasted);
        let is_wasteful = wasted > borne.max(self.unpurged + borne / 4);
        self.wasteful_since = is_wasteful.then(|| self.wasteful_since.unwrap_or(now));
        let is_due = |since: &mut Instant| {
            wasted > allowed.min(borne + WAVE_BYTES_MAX) || now - *since >= REUSED_WITHIN
        };
        if self.wasteful_since.take_if(is_due).is_some() {
            purge();
            self.unpurged = waste();
        }
        self.remaining = self.remaining.min(self.unpurged);
        self.is_urgent = resident_memory() > memory.max_bytes.saturating_add(room / 2);
        set_returns_blocks(self.is_urgent);
        let growth = if self.is_urgent { room / 32 } else { borne / 2 };
        if self.unpurged > borne.max(self.remaining + growth) {
            let (pages, cursor) = Default::default();
            self.round.get_or_insert(Round {
                pages,
                is_moving: false,
                replica: 0,
                cursor,
                sliced_at: now,
            });
        }
    }

    /// The time of the next slice.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.round.as_ref().map(|round| round.sliced_at + PAUSE)
    }

    /// Does a slice of the round, if one is due. A round takes a third of the lane's time, and an
    /// urgent one nine tenths.
    pub(crate) fn advance(&mut self, node: &mut Node, now: Instant) {
        let Some(round) = self.round.as_mut().filter(|it| now >= it.sliced_at + PAUSE) else {
            return;
        };
        let pause = now - round.sliced_at;
        let until =
            now + if self.is_urgent { pause * 9 } else { pause / 2 }.clamp(SLICE[0], SLICE[1]);
        while round.sliced_at < until {
            if !(0..16).all(|_| round.step(node)) {
                purge();
                *self = Self { round: None, remaining: waste(), unpurged: waste(), ..*self };
                return;
            }
            round.sliced_at = Instant::now();
        }
    }
}

impl Round {
    /// Returns false at the end of the round.
    fn step(&mut self, node: &mut Node) -> bool {
        let Self { pages, is_moving, replica, cursor, .. } = self;
        let mut visit = |bytes: &mut Vec<u8>| {
            let (size, Some(page)) = (block_bytes(bytes.capacity()), page_of(bytes)) else {
                return false;
            };
            let live = pages.entry(page).or_default();
            if !*is_moving {
                *live += size;
            }
            let moves = *is_moving && *live + size <= page.1 / 100 * DENSE_PERCENT;
            if moves {
                *live = live.saturating_sub(size);
                let mut moved = Vec::with_capacity(bytes.capacity());
                moved.extend_from_slice(bytes);
                *bytes = moved;
                *pages.entry(page_of(bytes).unwrap_or(page)).or_default() += size;
            }
            moves
        };
        match node.relocate(*replica, cursor, &mut visit) {
            Some(true) => {}
            Some(false) => (*replica, *cursor) = (*replica + 1, Relocation::default()),
            None if *is_moving => return false,
            None => (*replica, *is_moving) = (0, true),
        }
        true
    }
}

/// The address and the size of a block's page, if the block shares one.
fn page_of(block: &Vec<u8>) -> Option<(usize, usize)> {
    let size = match block.capacity() {
        1..=10_240 => PAGE_BYTES,
        10_241..=81_920 => 8 * PAGE_BYTES,
        81_921..=SHARED_BYTES_MAX => 64 * PAGE_BYTES,
        _ => return None,
    };
    Some((block.as_ptr().addr() / size, size))
}

/// The resident bytes that hold nothing.
fn waste() -> u64 {
    resident_memory().saturating_sub(used_memory() + FIXED_BYTES)
}
