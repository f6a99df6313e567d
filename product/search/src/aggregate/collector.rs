//! A shard's share of an aggregation: the row-wise steps, and then partial groups or the top rows.
//!
//! The *row-wise* steps are the leading `APPLY` and `FILTER`, which see one row at a time. The next
//! step, `GROUPBY` or `SORTBY` with `LIMIT`, *collects*. `index/aggregate.rs` feeds the collector
//! with the matches, in an order that no result may depend on. The collector writes the shard's
//! part, which the origin merges in `run.rs`. `part.rs` defines the items:
//!
//! | part | bytes |
//! |---|---|
//! | of a `GROUPBY` | partial groups, as in `group.rs` |
//! | of any other pipeline | the shard's total as a size; then rows in their order, each a key as a text and its slots |

use super::arrange::{Candidate, TopRows};
use super::group::Groups;
use super::{Budget, Pipeline, Slots, Step};
use crate::error::Result;
use crate::part::Writer;

/// The rows that a shard is asked for. The default asks for all rows, with all their values.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Window<'a> {
    /// The last key that a cursor has passed. Only for a row-wise pipeline.
    pub(crate) after: Option<&'a [u8]>,
    /// The size of a cursor's page. Only for a row-wise pipeline.
    pub(crate) rows_max: Option<usize>,
    /// Whether to leave out the values that only the reply shows: see [`Pipeline::load_late`].
    pub(crate) loads_late: bool,
}

/// Takes the matches of one shard in any order, and writes the shard's part.
#[derive(Debug)]
pub(crate) struct Collector<'a> {
    row_wise_steps: &'a [Step],
    kept: Kept<'a>,
    /// Whether the total leaves out the rows that filters drop. The page of a cursor does not see
    /// all rows, and so can't count those.
    counts_filters: bool,
    /// The shard's matches, less the dropped rows if `counts_filters`.
    total: usize,
}

/// The state of the collecting step.
#[derive(Debug)]
enum Kept<'a> {
    Groups(Groups<'a>),
    Rows(TopRows<'a>),
}

impl<'a> Collector<'a> {
    /// A collector for a shard with this many `matches`. No result depends on `seed`.
    pub(crate) fn new(
        pipeline: &'a Pipeline,
        matches: usize,
        window: Window<'_>,
        seed: u64,
    ) -> Self {
        let is_page = window.after.is_some() || window.rows_max.is_some();
        assert!(!is_page || pipeline.is_row_wise(), "only a row-wise pipeline has pages by key");
        let kept = match pipeline.collecting_step() {
            Some(Step::Group(grouping)) => Kept::Groups(Groups::new(grouping, seed)),
            Some(Step::Arrange(arrange)) => {
                Kept::Rows(TopRows::new(&arrange.keys, arrange.end().unwrap_or(usize::MAX)))
            }
            // Without a collecting step, rows come in the order of their keys.
            _ => Kept::Rows(TopRows::new(&[], window.rows_max.unwrap_or(usize::MAX))),
        };
        let row_wise_steps = pipeline.row_wise_steps();
        Self { row_wise_steps, kept, counts_filters: !is_page, total: matches }
    }

    /// Takes one match. `slots` holds the inputs that the row-wise and the collecting steps read,
    /// and receives the results of `APPLY`.
    #[inline]
    pub(crate) fn collect(
        &mut self,
        id: u32,
        key: &'a [u8],
        slots: &mut Slots,
        budget: &mut Budget<'_>,
    ) -> Result<()> {
        if !self.passes(slots, budget)? {
            self.total -= usize::from(self.counts_filters);
            return Ok(());
        }
        match &mut self.kept {
            Kept::Groups(groups) => groups.add(key, slots, budget),
            Kept::Rows(rows) => rows.offer(id, key, slots, budget),
        }
    }

    /// Returns the groups if `GROUPBY` is the first step. The caller may then add matches to them
    /// straight from the index, without rows.
    pub(crate) fn groups_of_inputs(&mut self) -> Option<&mut Groups<'a>> {
        match &mut self.kept {
            Kept::Groups(groups) if self.row_wise_steps.is_empty() => Some(groups),
            _ => None,
        }
    }

    /// Appends the partial groups, or else the total. Returns the rows, which the caller completes
    /// and then appends with [`Candidate::write`].
    pub(crate) fn finish(
        self,
        writer: &mut Writer,
        budget: &mut Budget<'_>,
    ) -> Result<Vec<Candidate<'a>>> {
        match self.kept {
            Kept::Groups(groups) => {
                groups.write(writer, budget)?;
                Ok(Vec::new())
            }
            Kept::Rows(rows) => {
                writer.size(self.total);
                rows.finish(budget)
            }
        }
    }

    /// If matches come in the order of their keys, the number of further rows after which no match
    /// can change the part. `None` if the collector must see all matches.
    pub(crate) fn rows_wanted_by_key(&self) -> Option<usize> {
        let Kept::Rows(rows) = &self.kept else { return None };
        // A filter may drop any later match from the total.
        if self.counts_filters && !self.row_wise_steps.is_empty() {
            return None;
        }
        rows.is_by_key().then(|| rows.room())
    }

    /// Runs the row-wise steps, and returns whether the row passes all filters. The computed values
    /// count as memory only during this call: the collecting step counts those that it keeps.
    fn passes(&self, slots: &mut Slots, budget: &mut Budget<'_>) -> Result<bool> {
        let bytes_before = budget.bytes();
        let mut passes = true;
        for step in self.row_wise_steps {
            passes = step.run_on_row(slots, budget)?;
            if !passes {
                break;
            }
        }
        budget.release(budget.bytes() - bytes_before);
        Ok(passes)
    }
}
