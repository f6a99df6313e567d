//! `SORTBY` and `LIMIT` in an aggregation: the order of rows, and the top rows of a stream.
//!
//! Each shard streams its matches through [`TopRows`], and sends the rows up to the page's end. The
//! origin puts the rows of all shards into the order of their documents' keys, and then
//! [applies](Arrange::apply) the step to them.
//!
//! Invariant: both sides use the same total order, so a shard drops no row of the page. The shard
//! breaks ties by the document's key, and the client's node does so by a stable sort.

use std::cmp::Ordering;

use super::{Budget, Row, Slots};
use crate::error::{Error, Result};
use crate::limits::ROWS_MAX;
use crate::part::Writer;
use crate::value::Value;
use crate::work::{LOOKUP, STEP};

/// The work of comparing one value of two rows, without long texts.
const COMPARISON_WORK: u64 = 3 * STEP;

/// A step that sorts rows, and keeps a page of them.
#[derive(Debug, Default)]
pub(super) struct Arrange {
    /// The properties to sort by, or none for a `LIMIT` alone. Rows that tie keep their order.
    pub(super) keys: Vec<SortKey>,
    /// The leading rows to skip.
    pub(super) offset: usize,
    /// The rows of the page, or `None` for all.
    count: Option<usize>,
    /// Whether this is the query's `KNN` clause, whose other rows count as no matches.
    pub(super) is_nearest: bool,
}

/// A slot to sort by.
#[derive(Clone, Copy, Debug)]
pub(super) struct SortKey {
    pub(super) slot: usize,
    pub(super) descending: bool,
}

impl Arrange {
    /// Keeps the `count` rows with the least distance in `slot`.
    pub(super) fn nearest(slot: usize, count: usize) -> Self {
        let keys = vec![SortKey { slot, descending: false }];
        Self { keys, offset: 0, count: Some(count), is_nearest: true }
    }

    /// Replaces the size of the page, unless an earlier count was 0, which asks only for the total.
    pub(super) fn set_count(&mut self, count: usize) {
        if self.count != Some(0) {
            self.count = Some(count);
        }
    }

    /// The number of leading rows among which the page lies, or `None` if the page is unbounded.
    pub(super) fn end(&self) -> Option<usize> {
        match self.count? {
            // An empty page needs no rows, whatever its offset.
            0 => Some(0),
            count => Some(count.saturating_add(self.offset)),
        }
    }

    /// Sorts all rows, and cuts the page.
    pub(super) fn apply(&self, rows: &mut Vec<Row>, budget: &mut Budget<'_>) -> Result<()> {
        if !self.keys.is_empty() {
            let bytes = rows.iter().map(|row| key_bytes(&self.keys, &row.slots)).sum();
            spend_on_sort(rows.len(), self.keys.len(), bytes, budget)?;
            rows.sort_by(|a, b| compare(&self.keys, &a.slots, &b.slots));
        }
        rows.truncate(self.end().unwrap_or(usize::MAX));
        rows.drain(..self.offset.min(rows.len()));
        Ok(())
    }
}

impl SortKey {
    /// As in Redis, null is less than any other value, and a missing value is last in both
    /// directions.
    pub(super) fn compare(self, a: Option<&Value>, b: Option<&Value>) -> Ordering {
        let (Some(a), Some(b)) = (a, b) else { return a.is_none().cmp(&b.is_none()) };
        let ascending = a.cmp_null_first(b);
        if self.descending { ascending.reverse() } else { ascending }
    }
}

/// The first rows of a stream by their sort keys, and then by their documents' keys.
///
/// The buffer grows to twice the wanted rows, and is then cut back by a selection. So a row costs
/// constant time on average, and most rows only one comparison.
#[derive(Debug)]
pub(super) struct TopRows<'a> {
    keys: &'a [SortKey],
    wanted: usize,
    rows: Vec<Candidate<'a>>,
    /// Whether `rows` has been cut. The row at `wanted - 1` is then the worst that the last cut has
    /// kept, and only a better row can join.
    is_cut: bool,
}

/// A row that may be among the first.
#[derive(Debug)]
pub(crate) struct Candidate<'a> {
    /// The document's id in the shard's index.
    pub(crate) id: u32,
    key: &'a [u8],
    pub(crate) slots: Slots,
}

impl<'a> TopRows<'a> {
    /// Begins to keep the first `wanted` rows. `usize::MAX` keeps all.
    pub(super) fn new(keys: &'a [SortKey], wanted: usize) -> Self {
        Self { keys, wanted, rows: Vec::new(), is_cut: false }
    }

    /// Copies the row if it may be among the first.
    pub(super) fn offer(
        &mut self,
        id: u32,
        key: &'a [u8],
        slots: &Slots,
        budget: &mut Budget<'_>,
    ) -> Result<()> {
        if self.wanted == 0 {
            return Ok(());
        }
        budget.work.spend(self.keys.len() + 1, COMPARISON_WORK)?;
        if self.is_cut {
            let last = &self.rows[self.wanted - 1];
            if compare(self.keys, slots, &last.slots).then_with(|| key.cmp(last.key)).is_ge() {
                return Ok(());
            }
        }
        let candidate = Candidate { id, key, slots: slots.clone() };
        budget.allocate(candidate.bytes())?;
        self.rows.push(candidate);
        // Only the rows that the shard will send count against the limit.
        if self.rows.len().min(self.wanted) > ROWS_MAX {
            return Err(too_many_rows());
        }
        if self.rows.len() >= self.wanted.saturating_mul(2) {
            self.cut(budget)?;
        }
        Ok(())
    }

    /// The first rows in their order.
    pub(super) fn finish(mut self, budget: &mut Budget<'_>) -> Result<Vec<Candidate<'a>>> {
        if self.rows.len() > self.wanted {
            self.cut(budget)?;
        }
        let bytes = self.rows.iter().map(|row| row.key.len() + key_bytes(self.keys, &row.slots));
        spend_on_sort(self.rows.len(), self.keys.len() + 1, bytes.sum(), budget)?;
        self.rows.sort_unstable_by(|a, b| a.compare(b, self.keys));
        Ok(self.rows)
    }

    /// The number of further rows that would all be kept.
    pub(super) fn room(&self) -> usize {
        self.wanted.saturating_sub(self.rows.len())
    }

    /// Whether only the documents' keys order the rows.
    pub(super) fn is_by_key(&self) -> bool {
        self.keys.is_empty()
    }

    /// Drops all but the wanted rows, and moves the worst of those to the end.
    fn cut(&mut self, budget: &mut Budget<'_>) -> Result<()> {
        budget.work.spend(self.rows.len(), LOOKUP)?;
        self.rows.select_nth_unstable_by(self.wanted - 1, |a, b| a.compare(b, self.keys));
        for dropped in self.rows.drain(self.wanted..) {
            budget.release(dropped.bytes());
        }
        self.is_cut = true;
        Ok(())
    }
}

impl Candidate<'_> {
    /// Appends the row to the shard's part of the reply, and returns the number of bytes written.
    pub(crate) fn write(&self, writer: &mut Writer) -> usize {
        let start = writer.0.len();
        writer.text(self.key);
        self.slots.write(writer);
        writer.0.len() - start
    }

    fn compare(&self, other: &Self, keys: &[SortKey]) -> Ordering {
        compare(keys, &self.slots, &other.slots).then_with(|| self.key.cmp(other.key))
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.slots.bytes()
    }
}

/// The error for more rows or groups than the node of the client holds.
pub(super) fn too_many_rows() -> Error {
    Error::too_many("rows or groups in the aggregation", ROWS_MAX)
}

/// Counts the work of sorting `rows` by `keys` values each, whose texts have `bytes` in all.
pub(super) fn spend_on_sort(
    rows: usize,
    keys: usize,
    bytes: usize,
    budget: &mut Budget<'_>,
) -> Result<()> {
    /// Comparing bytes is much faster than copying them.
    const BYTES_PER_UNIT: usize = 16;
    let rounds = rows.max(1).ilog2() as usize;
    budget.work.spend(rounds * rows * keys, COMPARISON_WORK)?;
    budget.work.spend(rounds * bytes / BYTES_PER_UNIT, 1)
}

/// The size of the texts that a comparison of this row may read.
fn key_bytes(keys: &[SortKey], slots: &Slots) -> usize {
    keys.iter().filter_map(|key| slots.get(key.slot)).map(Value::heap_bytes).sum()
}

fn compare(keys: &[SortKey], a: &Slots, b: &Slots) -> Ordering {
    let mut orders = keys.iter().map(|key| key.compare(a.get(key.slot), b.get(key.slot)));
    orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}
