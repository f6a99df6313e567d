//! A table of rows of one width, in shared pages that are copied on write.
//!
//! The elements and the codes of vectors lie in such tables, and so do the links from documents to
//! their vectors. A scan on another thread holds a clone, which never changes. A write meanwhile
//! copies only the page that it touches.

use std::ops::Range;
use std::sync::Arc;

/// A write during a scan copies one page. A page holds one row even if that row is longer.
const PAGE_BYTES_MAX: usize = 32 << 10;

/// A table whose clone shares all rows. A page without rows has no memory.
#[derive(Clone, Debug)]
pub(super) struct Pages<T> {
    /// The pages. A page ends with its last written row.
    shared: Vec<Option<Arc<Vec<T>>>>,
    /// The number of values in a row.
    width: usize,
    /// The rows of a page are a power of two, which saves a division for each row that is read.
    rows_log2: u32,
}

impl<T: Clone + Default> Pages<T> {
    pub(super) fn new(width: usize) -> Self {
        let rows = PAGE_BYTES_MAX / (width * size_of::<T>());
        Self { shared: Vec::new(), width, rows_log2: rows.max(1).ilog2() }
    }

    /// Returns a row to write to, and first copies its page if a clone shares that page. A new row
    /// has default values.
    pub(super) fn row_mut(&mut self, row: u32) -> &mut [T] {
        let (page, range) = self.locate(row);
        if page >= self.shared.len() {
            self.shared.resize(page + 1, None);
        }
        let values = Arc::make_mut(self.shared[page].get_or_insert_default());
        if range.end > values.capacity() {
            // Only the first page grows by doubling, which keeps a small index small.
            let full = self.width << self.rows_log2;
            let capacity = if page == 0 { full.min(2 * range.end) } else { full };
            values.reserve_exact(capacity - values.len());
        }
        if range.end > values.len() {
            values.resize(range.end, T::default());
        }
        &mut values[range]
    }

    /// Drops the page of `row`, which was written, if `are_unused` accepts the range of that page's
    /// rows.
    pub(super) fn release(&mut self, row: u32, are_unused: impl Fn(Range<usize>) -> bool) {
        let (page, _) = self.locate(row);
        if are_unused(page << self.rows_log2..(page + 1) << self.rows_log2) {
            self.shared[page] = None;
        }
    }

    /// Returns a row. A row that was never written is `None`, or has default values.
    #[inline]
    pub(super) fn get(&self, row: u32) -> Option<&[T]> {
        let (page, range) = self.locate(row);
        self.shared.get(page)?.as_ref()?.get(range)
    }

    /// Returns a row that was written.
    #[inline]
    pub(super) fn row(&self, row: u32) -> &[T] {
        self.get(row).expect("the row was written")
    }

    /// The page of `row`, and the row's values in that page.
    #[inline]
    fn locate(&self, row: u32) -> (usize, Range<usize>) {
        let page = row >> self.rows_log2;
        let start = (row - (page << self.rows_log2)) as usize * self.width;
        (page as usize, start..start + self.width)
    }
}
