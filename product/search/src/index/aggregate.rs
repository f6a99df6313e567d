//! A shard's side of `FT.AGGREGATE`: streams the matches into the collector, and writes the shard's
//! part of the reply.
//!
//! The collector (`aggregate/collector.rs`) runs the first steps, and keeps partial groups or the
//! top rows. Each row takes its inputs from its match (`aggregate/input.rs`). Numbers and
//! `SORTABLE` values come from the index. The shard reads the document only for other values, or
//! for the digits of a long number. Inputs that only later steps need are read last, and only for
//! the rows that the collector has kept.
//!
//! | path | serves |
//! |---|---|
//! | batches in the order of ids, with scores | `ADDSCORES` |
//! | a walk in the order of keys, which can stop early | a short page without a sort |
//! | `column_groups.rs`, without rows | a `GROUPBY` of values that the index has |
//! | one row after the other, in the order of ids | all that is left |
//!
//! Invariant: the collector gets each match at most once, and misses none that could change the
//! part. So the path changes only the counted work, not the result.

use std::borrow::Cow;
use std::ops::Bound;

use roaring::RoaringBitmap;

use super::Index;
use super::column_groups::GroupColumns;
use super::search::read;
use super::select::{QueryEvaluation, set_of};
use crate::aggregate::{
    Budget, Collector, Input, Memory, Need, Pipeline, Slots, Source, Stored, Window,
};
use crate::definition::Schema;
use crate::document::Documents;
use crate::error::Result;
use crate::part::Writer;
use crate::request::Search;
use crate::score::Statistics;
use crate::value::Value;
use crate::work::{BYTE, LOOKUP, STEP, Work};

/// The work of finding the entry of a match. Matches come in the order of the entries.
const MATCH_WORK: u64 = 2 * STEP;
/// The work of copying one sort value into a row.
const INPUT_WORK: u64 = 5 * STEP;
/// The work of finding a document in the keyspace.
const DOCUMENT_WORK: u64 = 4 * LOOKUP;
/// The work of one step through the keys in their order.
const KEY_STEP_WORK: u64 = 4 * STEP;
/// The usual work of a step for one row, for estimates.
const USUAL_STEP_WORK: u64 = LOOKUP;
/// A cursor's later page looks at all matches only if there are at most this many for each row.
const MATCHES_PER_ROW_MAX: u64 = 16;
/// The matches that are scored together, so that the scores of all need no memory.
const SCORED_IDS_MAX: usize = 1 << 14;

/// A shard's share of an aggregation.
#[derive(Clone, Copy)]
pub(super) struct Aggregation<'a> {
    pub(super) search: &'a Search,
    pub(super) pipeline: &'a Pipeline,
    /// The rows that this round asks for.
    pub(super) window: Window<'a>,
    /// The statistics by which the matches score. Without those, each score is 0.
    pub(super) statistics: Option<&'a Statistics>,
    pub(super) documents: &'a dyn Documents,
}

/// The state of the stream of matches.
struct Stream<'a> {
    collector: Collector<'a>,
    /// The inputs that the collector reads.
    inputs: Vec<&'a Input>,
    documents: &'a dyn Documents,
    memory: Memory,
    /// The row at hand. Each match reuses its memory.
    slots: Slots,
    /// The matches up to and including this key are collected, or lie before a cursor's page.
    passed: Option<&'a [u8]>,
}

impl<'a> QueryEvaluation<'a> {
    /// Appends the part for `matches`, and returns the ids of that part's rows, in their order.
    /// Without `matches`, finds those of a cursor's later page. Fails if the part or the
    /// collector's memory passes `bytes_max`.
    pub(super) fn aggregate<'s>(
        &mut self,
        aggregation: Aggregation<'s>,
        matches: Option<&RoaringBitmap>,
        bytes_max: Option<usize>,
        writer: &mut Writer,
    ) -> Result<Vec<u32>>
    where
        'a: 's,
    {
        let Aggregation { search, pipeline, window, statistics, documents } = aggregation;
        let (inputs, mut further_inputs): (Vec<_>, Vec<_>) =
            pipeline.inputs().iter().partition(|input| input.need == Need::Collector);
        further_inputs.retain(|input| !(window.loads_late && input.is_late()));
        // A later page repeats the total of the first.
        let total = matches.map_or(0, |matches| matches.len() as usize);
        let mut stream = Stream {
            collector: Collector::new(pipeline, total, window, self.index.seed),
            inputs,
            documents,
            memory: Memory::up_to(bytes_max),
            slots: Slots::default(),
            passed: window.after,
        };
        match (matches, statistics) {
            (None, _) => self.stream_in_runs(&mut stream, search, statistics)?,
            (Some(matches), Some(statistics)) => {
                self.stream_with_scores(&mut stream, matches, search, statistics)?;
            }
            (Some(matches), None) => {
                if !self.stream_by_key(&mut stream, matches)? {
                    let rest = self.group_by_columns(&mut stream, matches)?;
                    rest.iter().try_for_each(|id| self.offer(&mut stream, id, 0.0))?;
                }
            }
        }

        let Stream { collector, mut memory, .. } = stream;
        let budget = &mut Budget { work: self.work, memory: &mut memory };
        let rows = collector.finish(writer, budget)?;
        let mut ids = Vec::with_capacity(rows.len());
        for mut row in rows {
            // The score is always an input of the collector, so no further input reads this 0.
            self.fill(&further_inputs, row.id, 0.0, documents, &mut row.slots)?;
            self.work.spend(row.write(writer), BYTE)?;
            writer.check_size(bytes_max)?;
            ids.push(row.id);
        }
        writer.check_size(bytes_max)?;
        Ok(ids)
    }

    /// The matches for a cursor's later page, unless finding or scoring all would cost far more
    /// than the page.
    pub(super) fn matches_if_few(
        &mut self,
        search: &Search,
        window: Window<'_>,
    ) -> Result<Option<RoaringBitmap>> {
        self.query.parse_shapes(self.work)?;
        let matches_max = window.rows_max.unwrap_or(1) as u64 * MATCHES_PER_ROW_MAX;
        let mut trial = Work::up_to(matches_max * USUAL_STEP_WORK);
        let matches = QueryEvaluation::new(self.index, self.query, &mut trial)
            .and_then(|mut it| it.select(&it.query.filter, &it.index.live));
        self.work.spend(1, trial.done().min(matches_max * USUAL_STEP_WORK))?;
        Ok(matches.ok().filter(|matches| !search.is_scored() || matches.len() <= matches_max))
    }

    /// Tests the query on ever longer runs of keys, in their order, until the page is full.
    fn stream_in_runs<'s>(
        &mut self,
        stream: &mut Stream<'s>,
        search: &Search,
        statistics: Option<&Statistics>,
    ) -> Result<()>
    where
        'a: 's,
    {
        let Self { index, query, .. } = *self;
        let start = stream.passed.take().map_or(Bound::Unbounded, Bound::Excluded);
        let mut ids = index.ids.range::<[u8], _>((start, Bound::Unbounded)).map(|(_, id)| *id);
        let mut run_len = stream.collector.rows_wanted_by_key().unwrap_or(usize::MAX);
        while stream.collector.rows_wanted_by_key() != Some(0) {
            let run: Vec<u32> = ids.by_ref().take(run_len).collect();
            if run.is_empty() {
                break;
            }
            self.work.spend(run.len(), KEY_STEP_WORK)?;
            let matches = self.select(&query.filter, &set_of(run, &index.live))?;
            match statistics {
                Some(statistics) => {
                    self.stream_with_scores(stream, &matches, search, statistics)?;
                }
                None => matches.iter().try_for_each(|id| self.offer(stream, id, 0.0))?,
            }
            run_len = run_len.saturating_mul(2);
        }
        Ok(())
    }

    /// Walks the keys in their order while that promises to fill the page sooner than a visit to
    /// all matches. Returns whether the page is complete. If not, the caller must offer all
    /// matches, and `stream.passed` skips those that the walk has collected.
    fn stream_by_key<'s>(
        &mut self,
        stream: &mut Stream<'s>,
        matches: &RoaringBitmap,
    ) -> Result<bool>
    where
        'a: 's,
    {
        let Some(wanted) = stream.collector.rows_wanted_by_key() else { return Ok(false) };
        if wanted == 0 {
            return Ok(true);
        }
        // The walk pays if matches are frequent among the keys. In case they all have late keys,
        // the walk gives up once it has cost as much as a visit to all matches would.
        let steps_max = matches.len() * USUAL_STEP_WORK / KEY_STEP_WORK;
        let steps_per_match = self.index.len() as u64 / matches.len().max(1);
        if (wanted as u64).saturating_mul(steps_per_match) > steps_max {
            return Ok(false);
        }
        let start = stream.passed.map_or(Bound::Unbounded, Bound::Excluded);
        let mut keys = self.index.ids.range::<[u8], _>((start, Bound::Unbounded));
        // The walk begins after the passed key, so `offer` need not compare each key with that one.
        let mut last = stream.passed.take();
        for _ in 0..steps_max {
            let Some((key, &id)) = keys.next() else { return Ok(true) };
            self.work.spend(1, KEY_STEP_WORK)?;
            last = Some(key);
            if matches.contains(id) {
                self.work.spend(1, LOOKUP)?;
                self.offer(stream, id, 0.0)?;
                if stream.collector.rows_wanted_by_key() == Some(0) {
                    return Ok(true);
                }
            }
        }
        stream.passed = last;
        Ok(false)
    }

    /// Adds the matches that need no row straight to their groups, and returns the other matches.
    fn group_by_columns<'m>(
        &mut self,
        stream: &mut Stream<'_>,
        matches: &'m RoaringBitmap,
    ) -> Result<Cow<'m, RoaringBitmap>> {
        if let Some(groups) = stream.collector.groups_of_inputs()
            && let Some(columns) = GroupColumns::new(self.index, &stream.inputs, groups, matches)
        {
            let budget = &mut Budget { work: self.work, memory: &mut stream.memory };
            return columns.add(matches, groups, budget).map(Cow::Owned);
        }
        Ok(Cow::Borrowed(matches))
    }

    /// Hands all matches to the collector, each with its score.
    fn stream_with_scores<'s>(
        &mut self,
        stream: &mut Stream<'s>,
        matches: &RoaringBitmap,
        search: &Search,
        statistics: &Statistics,
    ) -> Result<()>
    where
        'a: 's,
    {
        let formula = self.formula(search.scorer, statistics);
        let mut rest = matches.iter().peekable();
        let mut scores = Vec::new();
        while rest.peek().is_some() {
            let batch: RoaringBitmap = rest.by_ref().take(SCORED_IDS_MAX).collect();
            self.visit_scores(&batch, &formula, |id, score| scores.push((id, score)))?;
            scores.drain(..).try_for_each(|(id, score)| self.offer(stream, id, score))?;
        }
        Ok(())
    }

    /// Hands one match to the collector, unless its key is already passed.
    #[inline]
    fn offer<'s>(&mut self, stream: &mut Stream<'s>, id: u32, score: f64) -> Result<()>
    where
        'a: 's,
    {
        self.work.spend(1, MATCH_WORK)?;
        let key = &*self.index.entries[id].key;
        if stream.passed.is_some_and(|passed| key <= passed) {
            return Ok(());
        }
        self.fill(&stream.inputs, id, score, stream.documents, &mut stream.slots)?;
        let budget = &mut Budget { work: self.work, memory: &mut stream.memory };
        stream.collector.collect(id, key, &mut stream.slots, budget)
    }

    /// Sets the slots of `inputs` for the document `id`, and reads that document at most once.
    #[inline]
    fn fill(
        &mut self,
        inputs: &[&Input],
        id: u32,
        score: f64,
        documents: &dyn Documents,
        slots: &mut Slots,
    ) -> Result<()> {
        let entry = &self.index.entries[id];
        let schema = &self.index.definition.schema;
        self.work.spend(inputs.len(), INPUT_WORK)?;
        let mut in_document = Vec::new();
        for input in inputs {
            match &input.source {
                Source::Stored(stored) => match self.index.copy_input(id, input, stored, slots) {
                    Some(bytes) => self.work.spend(bytes, 1)?,
                    None => in_document.push((input.slot, stored)),
                },
                Source::Key => {
                    self.work.spend(1, LOOKUP + entry.key.len() as u64 * BYTE)?;
                    slots.set(input.slot, Some(Value::Text(entry.key.to_vec())));
                }
                Source::Score => slots.set(input.slot, Some(Value::Number(score))),
                Source::Distance(probe) => {
                    slots.set(input.slot, self.distance(*probe, id)?.map(Value::Number));
                }
                // No match has these, so their slots stay empty.
                Source::Given(_) | Source::Nothing => {}
            }
        }
        if in_document.is_empty() {
            return Ok(());
        }
        self.work.spend(1, DOCUMENT_WORK)?;
        read(documents, &entry.key, &mut |document| {
            for (slot, stored) in &in_document {
                self.work.spend(1, LOOKUP)?;
                slots.set(*slot, stored.read(schema, self.query, document, self.work)?);
            }
            Ok(())
        })
    }
}

impl Index {
    /// Sets the slot of an input from the index, and returns the number of bytes copied. Returns
    /// `None` if only the document has the value.
    #[inline]
    fn copy_input(
        &self,
        id: u32,
        input: &Input,
        stored: &Stored,
        slots: &mut Slots,
    ) -> Option<usize> {
        let field = input.field_in_index(&self.definition.schema)?;
        match self.sort_values[field].get(id) {
            Some(value) if input.needs_spelling_of(&value) => None,
            Some(value) => {
                slots.copy(input.slot, &value);
                Some(value.heap_bytes())
            }
            // The slot must be emptied, since it may hold the value of the previous match.
            None if matches!(stored, Stored::SortValue { .. }) => {
                slots.set(input.slot, None);
                Some(0)
            }
            // A field without a number may still have a JSON null, or a text.
            None => None,
        }
    }
}

/// Guesses the work for this many matches, if reading a value of a document takes `read_work`.
pub(super) fn aggregation_work(
    schema: &Schema,
    pipeline: &Pipeline,
    matches: u64,
    read_work: u64,
) -> u64 {
    let rows = matches.min(pipeline.rows_per_shard().map_or(u64::MAX, |rows| rows as u64));
    let mut work = matches * USUAL_STEP_WORK;
    for input in pipeline.inputs() {
        let is_in_document =
            matches!(input.source, Source::Stored(_)) && input.field_in_index(schema).is_none();
        let each = if is_in_document { read_work } else { INPUT_WORK };
        let readers = if input.need == Need::Collector { matches } else { rows };
        work = work.saturating_add(readers.saturating_mul(each));
    }
    work
}
