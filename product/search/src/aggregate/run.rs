//! The origin's share of an aggregation: the merge of the shards' parts, and the steps on all rows.
//!
//! Each shard has run the leading `APPLY` and `FILTER` steps, and has sent a part with its partial
//! groups or its top rows (`collector.rs`). [`Pipeline::merge`] joins these parts, and runs the
//! remaining steps.
//!
//! [`Pipeline::run`] instead takes all rows through all steps. `FT.HYBRID` and the
//! reference search (`matcher.rs`) use that way. Invariant: both ways give the same output.

use std::mem;

use super::arrange::{spend_on_sort, too_many_rows};
use super::group::{Grouping, Groups};
use super::{Budget, Memory, Output, Pipeline, Row, Slots, Step};
use crate::error::Result;
use crate::limits::ROWS_MAX;
use crate::part::Reader;
use crate::work::{LOOKUP, STEP, Work};

/// The origin has no secret seed. Its tables count each probe, so collisions only use up work.
const SEED: u64 = 0;

impl Pipeline {
    /// Runs all steps on all rows. The rows come in the order of their keys, unless the pipeline
    /// is one of [`super::Stages::resolve_ranked`].
    pub(crate) fn run(&self, rows: Vec<Row>, work: &mut Work) -> Result<Output> {
        let budget = &mut Budget { work, memory: &mut Memory::up_to(None) };
        let output = Output { total: rows.len(), rows };
        run_steps(&self.steps, output, self.is_in_key_order, budget)
    }

    /// Merges the parts that the collectors of all shards wrote, and runs the further steps.
    /// `page_len` is the size of the page, if the request has a cursor.
    pub(crate) fn merge(
        &self,
        parts: &[&[u8]],
        page_len: Option<usize>,
        work: &mut Work,
    ) -> Result<Output> {
        let budget = &mut Budget { work, memory: &mut Memory::up_to(None) };
        let further_steps = &self.steps[self.row_wise_steps().len()..];
        if let [Step::Group(grouping), tail @ ..] = further_steps {
            let mut groups = Groups::new(grouping, SEED);
            for part in parts {
                groups.merge(&mut Reader(part), budget)?;
            }
            // The rows of groups are no documents, and have no keys.
            let is_in_key_order = false;
            let rows_max = match tail {
                [Step::Arrange(page), ..] if page.keys.is_empty() => page.end(),
                _ => None,
            };
            let output = groups.finish(rows_max.unwrap_or(usize::MAX), budget)?;
            return run_steps(tail, output, is_in_key_order, budget);
        }
        let output = merge_rows(parts, budget)?;
        // With a `LIMIT`, or a cursor that goes by key, each shard sends its rows up to the page's
        // end. Only that many count, so that the limit does not depend on the number of shards.
        let page_end = if self.is_row_wise() { page_len } else { self.rows_per_shard() };
        if output.rows.len().min(page_end.unwrap_or(usize::MAX)) > ROWS_MAX {
            return Err(too_many_rows());
        }
        // The sort runs again, on the top rows of all shards.
        let is_in_key_order = true;
        run_steps(further_steps, output, is_in_key_order, budget)
    }
}

impl Step {
    /// Runs a row-wise step, and returns whether the row stays.
    pub(super) fn run_on_row(&self, slots: &mut Slots, budget: &mut Budget<'_>) -> Result<bool> {
        match self {
            Self::Apply { expression, slot } => {
                let value = expression.value(slots, budget)?;
                slots.set(*slot, value);
                Ok(true)
            }
            Self::Filter(expression) => expression.is_true(slots, budget),
            Self::Arrange(_) | Self::Group(_) => unreachable!("the step needs all rows"),
        }
    }
}

/// Returns the rows of all parts in the order of their keys, with the sum of the shards' totals.
fn merge_rows(parts: &[&[u8]], budget: &mut Budget<'_>) -> Result<Output> {
    let mut total: usize = 0;
    let mut rows = Vec::new();
    let mut key_bytes = 0;
    for (part, bytes) in parts.iter().enumerate() {
        let mut reader = Reader(bytes);
        total = total.saturating_add(reader.size()?);
        let start = rows.len();
        while !reader.is_empty() {
            let key = reader.text()?.to_vec();
            key_bytes += key.len();
            let source = Some((part, rows.len() - start));
            let row = Row { key: Some(key), source, slots: Slots::read(&mut reader)? };
            budget.allocate(row.bytes())?;
            rows.push(row);
        }
    }
    spend_on_sort(rows.len(), 1, key_bytes, budget)?;
    rows.sort_by(|a, b| a.key.cmp(&b.key));
    Ok(Output { total, rows })
}

/// Runs steps on all rows. `is_in_key_order` tells that the rows are documents in the order of
/// their keys, as a shard would give them to its first `GROUPBY`.
fn run_steps(
    steps: &[Step],
    mut output: Output,
    mut is_in_key_order: bool,
    budget: &mut Budget<'_>,
) -> Result<Output> {
    for step in steps {
        budget.work.spend(output.rows.len(), STEP)?;
        match step {
            Step::Apply { .. } | Step::Filter(_) => run_on_each_row(step, &mut output, budget)?,
            Step::Arrange(arrange) => {
                arrange.apply(&mut output.rows, budget)?;
                // Only the nearest rows are matches of `KNN`. A `LIMIT` leaves the total as it is.
                if arrange.is_nearest {
                    output.total = output.rows.len();
                }
            }
            Step::Group(grouping) => {
                output = grouped(grouping, &output.rows, is_in_key_order, budget)?;
            }
        }
        is_in_key_order &= step.is_row_wise();
    }
    Ok(output)
}

/// Runs an `APPLY` or a `FILTER`. Each row that a filter drops also leaves the total.
fn run_on_each_row(step: &Step, output: &mut Output, budget: &mut Budget<'_>) -> Result<()> {
    if let Step::Apply { .. } = step {
        // Each row may grow by a slot.
        budget.work.spend(output.rows.len(), LOOKUP / 2)?;
    }
    for mut row in mem::take(&mut output.rows) {
        if step.run_on_row(&mut row.slots, budget)? {
            output.rows.push(row);
        } else {
            // A malformed part may have more rows than its total.
            output.total = output.total.saturating_sub(1);
        }
    }
    Ok(())
}

/// Runs a `GROUPBY` on all rows.
fn grouped(
    grouping: &Grouping,
    rows: &[Row],
    is_in_key_order: bool,
    budget: &mut Budget<'_>,
) -> Result<Output> {
    let mut groups = Groups::new(grouping, SEED);
    for (index, row) in rows.iter().enumerate() {
        // `FIRST_VALUE` and `RANDOM_SAMPLE` choose rows by position. A shard uses the key for that,
        // so this must too wherever shards could have formed the groups. Otherwise the row's index
        // serves, whose big-endian bytes have the order of the rows.
        let index = (index as u64).to_be_bytes();
        let position: &[u8] = match row.key() {
            Some(key) if is_in_key_order => key,
            _ => &index,
        };
        groups.add(position, &row.slots, budget)?;
    }
    groups.finish(usize::MAX, budget)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::Definition;
    use crate::part::Writer;
    use crate::request::{Request, Verb};

    #[test]
    #[ignore = "slow"]
    fn limit_on_rows_counts_one_page_of_a_cursor_on_three_shards() {
        const PAGE_LEN: usize = ROWS_MAX / 3 + 1;
        let schema = ["SCHEMA", "n", "NUMERIC"].map(str::as_bytes);
        let definition = Definition::parse(&schema).expect("the definition is valid");
        let words = ["i", "*"].map(str::as_bytes);
        let request = Request::parse(Verb::Aggregate, &definition, &words).expect("valid");
        let pipeline = request
            .search()
            .and_then(|it| it.pipeline.as_ref())
            .expect("an aggregation has a pipeline");

        let mut part = Writer::default();
        part.size(PAGE_LEN);
        for _ in 0..PAGE_LEN {
            part.text(b"key");
            Slots::default().write(&mut part);
        }
        let parts = [part.0.as_slice(); 3];
        assert!(pipeline.merge(&parts, Some(PAGE_LEN), &mut Work::up_to(u64::MAX)).is_ok());
        assert!(pipeline.merge(&parts, None, &mut Work::up_to(u64::MAX)).is_err());
    }
}
