//! Summaries of streams that take bounded memory: the values of `CMS.*`, `TOPK.*` and `TDIGEST.*`.
//!
//! | type | estimates |
//! |---|---|
//! | [`CountMin`] | how often an item has occurred |
//! | [`TopK`] | the most frequent items |
//! | [`TDigest`] | the quantiles of numbers |
//!
//! Each type is a [`flotilla_module::ModuleValue`] with the hash functions and the stored format of
//! Redis, so a value can move between the two systems. The crate knows neither keys nor commands.
//!
//! All replicas compute the same bits. Logarithms come from `libm`, no NaN is stored, and a value
//! carries the seed of its own random numbers.

mod count_min;
mod t_digest;
mod top_k;

pub use count_min::CountMin;
pub use t_digest::{Counts, Summary, TDigest};
pub use top_k::TopK;

/// The most bytes of a new sketch. A sketch moves in one `RESTORE`, and so must fit into a request.
const BYTES_MAX: usize = 500 << 20;

/// A sum would leave the range of its counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a counter would overflow")]
pub struct Overflow;

/// The dimensions of a matrix in which each item has one cell in each row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    width: u32,
    depth: u32,
}

impl Shape {
    /// Returns `None` if a dimension is 0, or the cells would take too many bytes.
    fn new(width: u64, depth: u64, cell_bytes: usize) -> Option<Self> {
        let cells = width.checked_mul(depth)?;
        let fits = (1..=(BYTES_MAX / cell_bytes) as u64).contains(&cells);
        fits.then_some(Self { width: width as u32, depth: depth as u32 })
    }

    /// The number of cells in a row.
    pub fn width(self) -> usize {
        self.width as usize
    }

    /// The number of rows.
    pub fn depth(self) -> usize {
        self.depth as usize
    }

    /// The number of all cells.
    pub fn cells(self) -> usize {
        self.width() * self.depth()
    }

    /// The numbers of an item's cells. The number of a row is the seed of its hash function.
    fn cells_of(self, item: &[u8]) -> impl Iterator<Item = usize> {
        (0..self.depth).map(move |row| {
            let column = murmur2::murmur2(item, row) % self.width;
            (row * self.width + column) as usize
        })
    }
}
