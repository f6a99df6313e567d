//! The origin's share of a pipeline: the merge of the shards' parts, and steps on all rows at once.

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
    pub(crate) fn merge(&self, parts: &[&[u8]], work: &mut Work) -> Result<Output> {
        let budget = &mut Budget { work, memory: &mut Memory::up_to(None) };
        let further_steps = &self.steps[self.row_wise_steps().len()..];
        if let [Step::Group(grouping), tail @ ..] = further_steps {
            let mut groups = Groups::new(grouping, SEED);
            for part in parts {
                groups.merge(&mut Reader(part), budget)?;
            }
            return run_steps(tail, groups.finish(budget)?, false, budget);
        }
        let output = merge_rows(parts, budget)?;
        if output.rows.len().min(self.rows_per_shard().unwrap_or(usize::MAX)) > ROWS_MAX {
            return Err(too_many_rows());
        }
        run_steps(further_steps, output, true, budget)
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

/// The rows of all parts, in the order of their keys.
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

fn grouped(
    grouping: &Grouping,
    rows: &[Row],
    is_in_key_order: bool,
    budget: &mut Budget<'_>,
) -> Result<Output> {
    let mut groups = Groups::new(grouping, SEED);
    for (index, row) in rows.iter().enumerate() {
        // Shards know only keys, so keys must be the positions wherever shards could form groups.
        let index = (index as u64).to_be_bytes();
        let position = row.key().filter(|_| is_in_key_order).unwrap_or(&index);
        groups.add(position, &row.slots, budget)?;
    }
    groups.finish(budget)
}
