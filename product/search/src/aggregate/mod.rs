//! The stages of `FT.AGGREGATE`, which `FT.HYBRID` has too.
//!
//! [`Stages`] reads the command's words. Resolving the stages gives a [`Pipeline`], in which each
//! property has a *slot*, and a [`Row`] is an array of slots. An [`Input`] fills a slot from the
//! index or the document, and each `APPLY` fills a slot of its own. So no value is overwritten, and
//! an input can be read at any time before its first use.
//!
//! Each shard and the origin resolve the same words into the same pipeline. The pipeline then runs
//! in three sections:
//!
//! | section | steps | where |
//! |---|---|---|
//! | row-wise | the leading `APPLY` and `FILTER` | each shard, on one match at a time |
//! | collecting | the first `GROUPBY`, or the first `SORTBY` with its `LIMIT` | each shard keeps partial groups or its top rows, and the origin merges those |
//! | tail | all further steps | the origin |
//!
//! So memory grows with the groups or the page, not with the matches. `collector.rs` has the
//! shard's share, and `run.rs` that of the origin. [`Pipeline::run`] instead takes all rows through
//! one step after the other, and defines the result.
//!
//! A value of the document that no step reads is *late*: only the reply shows that value. A shard
//! may leave late values out until the origin has chosen the page (`request/aggregated_page.rs`).
//!
//! # Invariants
//!
//! - The result does not depend on the order in which shards meet their matches. Ties go by key,
//!   groups come in the order of their values, and sums are exact.
//! - A *missing* value is an empty slot, and differs from null, which JSON or a group may hold.

mod accumulator;
mod arrange;
mod budget;
mod collector;
mod exact_sum;
mod expression;
mod function;
mod group;
mod input;
mod matched_terms;
mod reducer;
mod resolve;
mod row;
mod run;
mod stages;

use arrange::Arrange;
pub(crate) use budget::{Budget, Memory};
pub(crate) use collector::{Collector, Window};
use expression::Expression;
use group::Grouping;
pub(crate) use group::Groups;
pub(crate) use input::{Input, Match, Need, Source, Stored};
pub(crate) use resolve::{KEY, SCORE};
pub(crate) use row::{Row, Slots};
pub(crate) use stages::{Stages, property};

use crate::definition::Schema;
use crate::document::Document;
use crate::error::{Error, Result, shown};
use crate::query::Query;
use crate::value::{Properties, Value};
use crate::work::Work;

/// The stages of an aggregation, with a slot for each property.
#[derive(Debug)]
pub(crate) struct Pipeline {
    /// The values that rows take from their matches, by ascending slot.
    inputs: Vec<Input>,
    steps: Vec<Step>,
    /// The properties of the reply, in their order.
    columns: Vec<Column>,
    /// The slot of `LOAD *` on hashes. The hash's other fields follow the columns.
    whole_hash: Option<usize>,
    /// Whether rows enter in the order of their keys, and not in an order of the caller.
    is_in_key_order: bool,
}

/// A stage whose properties are resolved.
#[derive(Debug)]
enum Step {
    /// Stores the value of an expression in a slot.
    Apply { expression: Expression, slot: usize },
    /// Drops the rows for which an expression is false.
    Filter(Expression),
    /// `SORTBY` with its `LIMIT`, or the query's `KNN`.
    Arrange(Arrange),
    /// Replaces all rows by one for each group. The slots of these rows begin at 0 again.
    Group(Grouping),
}

/// A property of the reply.
#[derive(Debug)]
struct Column {
    name: Vec<u8>,
    slot: usize,
    /// A reply omits a missing field, but shows the missing result of an `APPLY` as null.
    shows_missing: bool,
}

/// The result of a pipeline.
#[derive(Debug)]
pub(crate) struct Output {
    /// The number of matches, or of the last `GROUPBY`'s groups, less the rows that later filters
    /// have dropped.
    pub(crate) total: usize,
    pub(crate) rows: Vec<Row>,
}

impl Pipeline {
    /// The values that rows take from their documents.
    pub(crate) fn inputs(&self) -> &[Input] {
        &self.inputs
    }

    /// Whether each row is independent of all others. A cursor then only needs to remember its last
    /// key.
    pub(crate) fn is_row_wise(&self) -> bool {
        self.collecting_step().is_none()
    }

    /// The most rows that a shard sends, if a `LIMIT`, `MAX` or `KNN` bounds them.
    pub(crate) fn rows_per_shard(&self) -> Option<usize> {
        match self.collecting_step() {
            Some(Step::Arrange(arrange)) => arrange.end(),
            _ => None,
        }
    }

    /// The leading rows that the collecting step skips, by its `LIMIT`.
    pub(crate) fn offset(&self) -> usize {
        match self.collecting_step() {
            Some(Step::Arrange(arrange)) => arrange.offset,
            _ => 0,
        }
    }

    /// Whether any input comes from the document.
    pub(crate) fn reads_documents(&self) -> bool {
        self.inputs.iter().any(|input| matches!(input.source, Source::Stored(_)))
    }

    /// Sets a score of `FT.HYBRID` in a row: one of the names given to [`Stages::resolve_ranked`].
    /// Does nothing if neither a step nor the reply reads that name.
    pub(crate) fn give(&self, row: &mut Row, name: &[u8], number: f64) {
        for input in &self.inputs {
            if matches!(&input.source, Source::Given(given) if given == name) {
                row.slots.set(input.slot, Some(Value::Number(number)));
            }
        }
    }

    /// Whether a shard can leave out values that only the reply shows.
    pub(crate) fn has_late_loads(&self) -> bool {
        self.late_inputs().next().is_some()
    }

    /// Reads the late values of a row, on its shard. The result is indexed by the position among
    /// the late inputs, not by slot.
    pub(crate) fn load_late(
        &self,
        schema: &Schema,
        query: &Query,
        document: Document<'_>,
        work: &mut Work,
    ) -> Result<Slots> {
        let mut values = Slots::default();
        for (position, (_, stored)) in self.late_inputs().enumerate() {
            values.set(position, stored.read(schema, query, document, work)?);
        }
        Ok(values)
    }

    /// Adds the result of [`Self::load_late`] to its row, at the origin.
    pub(crate) fn complete(&self, row: &mut Row, mut values: Slots) {
        for (position, (slot, _)) in self.late_inputs().enumerate() {
            row.slots.set(slot, values.take(position));
        }
    }

    /// The names and values that the reply shows for a row.
    pub(crate) fn properties(&self, mut row: Row) -> Properties {
        let mut properties = Vec::with_capacity(self.columns.len());
        for column in &self.columns {
            match row.slots.get(column.slot) {
                Some(value) => properties.push((column.name.clone(), value.clone())),
                None if column.shows_missing => properties.push((column.name.clone(), Value::Null)),
                None => {}
            }
        }
        let whole_hash = self.whole_hash.and_then(|slot| row.slots.take(slot));
        if let Some(Value::List(names_and_values)) = whole_hash {
            let mut elements = names_and_values.into_iter();
            while let (Some(Value::Text(name)), Some(value)) = (elements.next(), elements.next()) {
                // A column hides the hash's field of the same name.
                if self.columns.iter().all(|column| column.name != name) {
                    properties.push((name, value));
                }
            }
        }
        Properties(properties)
    }

    /// The leading steps that look at one row alone.
    fn row_wise_steps(&self) -> &[Step] {
        let count = self.steps.iter().take_while(|step| step.is_row_wise()).count();
        &self.steps[..count]
    }

    /// The first step that needs all rows.
    fn collecting_step(&self) -> Option<&Step> {
        self.steps.iter().find(|step| !step.is_row_wise())
    }

    /// The inputs of the document that only the reply shows, each with its slot.
    fn late_inputs(&self) -> impl Iterator<Item = (usize, &Stored)> {
        self.inputs.iter().filter_map(|input| match &input.source {
            Source::Stored(stored) if input.is_late() => Some((input.slot, stored)),
            _ => None,
        })
    }
}

impl Step {
    fn is_row_wise(&self) -> bool {
        matches!(self, Self::Apply { .. } | Self::Filter(_))
    }

    /// The slots that the step reads.
    fn slots_read(&self) -> Vec<usize> {
        match self {
            Self::Apply { expression, .. } | Self::Filter(expression) => expression.slots.clone(),
            Self::Arrange(arrange) => arrange.keys.iter().map(|key| key.slot).collect(),
            Self::Group(grouping) => grouping.slots_read(),
        }
    }
}

/// The error for a name that no row can have.
pub(crate) fn unknown_property(name: &[u8]) -> Error {
    Error::UnknownProperty(shown(name))
}
