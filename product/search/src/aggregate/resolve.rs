//! Turns the stages of an aggregation into a pipeline: finds the source of each property, and gives
//! that source a slot of the row.
//!
//! The resolver walks the stages in their order, and keeps the meaning of each name at that place.
//! Each `APPLY` gets a new slot, so no value is ever overwritten. A `GROUPBY` forgets all names,
//! and begins the slots at 0 again.
//!
//! The node of the client and each shard resolve the same words, and exchange rows as bare slots.
//! So the slots must depend only on the words and the schema.
//!
//! The place of a `LOAD` matters, as in Redis. Before a `LOAD` of a `SORTABLE` field, stages see
//! the value by which the index sorts, which is in small letters unless the field is `UNF`. After
//! the `LOAD`, they see the document's value.

use std::sync::Arc;

use super::arrange::{Arrange, SortKey};
use super::expression::{Expression, Reference, Syntax};
use super::group::Grouping;
use super::input::{Input, Need, Source, Stored};
use super::reducer::{Reduce, Reducer};
use super::stages::{Loaded, SortBy, Stage, Stages};
use super::{Column, Pipeline, Step, unknown_property};
use crate::definition::{KeyType, Kind, Schema};
use crate::document;
use crate::error::{Error, Result, shown};
use crate::limits::FIELDS_MAX;
use crate::query::Query;

/// The name under which `ADDSCORES` shows the score.
pub(crate) const SCORE: &[u8] = b"__score";
/// The name of the document's key.
pub(crate) const KEY: &[u8] = b"__key";
/// The most names at one place: `FIELDS_MAX` from `LOAD`, and as many from the other stages.
const PROPERTIES_MAX: usize = 2 * FIELDS_MAX;

impl Stages<'_> {
    /// Makes the pipeline for the matches of `query`. `with_scores` stands for `ADDSCORES`.
    pub(crate) fn resolve(
        &self,
        schema: &Schema,
        query: &Query,
        dialect: usize,
        with_scores: bool,
    ) -> Result<Pipeline> {
        let mut resolver = Resolver::new(self, schema, dialect);
        for (probe, name) in query.probes.iter().map(|probe| &probe.name).enumerate() {
            if let Some(name) = name {
                resolver.bind(name, Binding::Loaded(Source::Distance(probe)))?;
            }
        }
        if with_scores {
            resolver.bind(SCORE, Binding::Loaded(Source::Score))?;
        }
        // `KNN` becomes the first step: each shard keeps its nearest rows, and the merge keeps the
        // nearest of those.
        if let Some(nearest) = query.nearest {
            let slot = resolver.input(Source::Distance(nearest.probe), Usage::Shown);
            resolver.steps.push(Step::Arrange(Arrange::nearest(slot, nearest.count)));
        }
        resolver.resolve()
    }

    /// Makes the pipeline of `FT.HYBRID`, for rows that the caller has ranked, and that have the
    /// scores `names`. Those rows also have a [`SCORE`], which the reply shows only if a stage
    /// names it.
    pub(crate) fn resolve_ranked(
        &self,
        schema: &Schema,
        dialect: usize,
        names: &[&[u8]],
    ) -> Result<Pipeline> {
        let mut resolver = Resolver { is_ranked: true, ..Resolver::new(self, schema, dialect) };
        for name in names {
            resolver.bind(name, Binding::Loaded(Source::Given(name.to_vec())))?;
        }
        Ok(Pipeline { is_in_key_order: false, ..resolver.resolve()? })
    }
}

/// The meaning of a name at one place in the pipeline.
#[derive(Clone, Debug)]
enum Binding {
    /// A `SORTABLE` field that no `LOAD` has named.
    Sortable(usize),
    /// Any other value of the match.
    Loaded(Source),
    /// The result of an `APPLY`, in this slot.
    Applied(usize),
    /// A key or a reducer of a group, in this slot.
    Grouped(usize),
}

/// The facts about a value that its reader needs. The index keeps the values of numeric and
/// `SORTABLE` fields, but not their spelling. So a reader that needs less may spare the read of the
/// document.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Usage {
    /// Only the number, if there is one.
    Number,
    /// The value, but not its spelling.
    Compared,
    /// All of the value, which may reach the reply.
    Shown,
}

/// The state of the pipeline after some of its stages.
struct Resolver<'a> {
    stages: &'a Stages<'a>,
    schema: &'a Schema,
    /// From dialect 3 on, a path gives the JSON array of its matches.
    as_arrays: bool,
    /// The properties that rows have here, in the order of the reply.
    names: Vec<(Vec<u8>, Binding)>,
    inputs: Vec<Input>,
    steps: Vec<Step>,
    /// The number of slots that rows use here. A `GROUPBY` starts again at 0.
    slots: usize,
    /// Whether a `LOAD *` came before this place.
    has_loaded_all: bool,
    /// Whether a `GROUPBY` came before this place. Rows then have no document.
    is_grouped: bool,
    /// Whether the caller gives each row a score.
    is_ranked: bool,
}

impl<'a> Resolver<'a> {
    fn new(stages: &'a Stages<'a>, schema: &'a Schema, dialect: usize) -> Self {
        Self {
            stages,
            schema,
            as_arrays: dialect >= 3 && schema.key_type == KeyType::Json,
            names: Vec::new(),
            inputs: Vec::new(),
            steps: Vec::new(),
            slots: 0,
            has_loaded_all: false,
            is_grouped: false,
            is_ranked: false,
        }
    }

    fn resolve(mut self) -> Result<Pipeline> {
        let stages = self.stages.0.as_slice();
        // An earlier step has taken in each `SORTBY` and `LIMIT` before this position.
        let mut arranged_end = 0;
        for (position, stage) in stages.iter().enumerate() {
            match stage {
                Stage::Load(list) => list.iter().try_for_each(|loaded| self.load(*loaded))?,
                Stage::LoadAll => self.load_all()?,
                Stage::Apply { syntax, name } => self.apply(syntax, name)?,
                Stage::Filter(syntax) => {
                    let expression = self.expression(syntax, Usage::Compared)?;
                    self.steps.push(Step::Filter(expression));
                }
                Stage::Group { by, reducers } => self.group(by, reducers)?,
                Stage::Sort { .. } | Stage::Limit { .. } if position < arranged_end => {}
                Stage::Sort { .. } | Stage::Limit { .. } => {
                    arranged_end = position + self.arrange(&stages[position..])?;
                }
            }
        }
        self.finish()
    }

    /// Binds the name of one entry of `LOAD`.
    fn load(&mut self, Loaded { identifier, name }: Loaded<'_>) -> Result<()> {
        // A `LOAD` replaces no property, except for the sort value of a field.
        if !matches!(self.binding(name), None | Some(Binding::Sortable(_))) {
            return Ok(());
        }
        let source = match self.schema.position(identifier) {
            Some(field) => Source::Stored(self.loaded_field(field)),
            None if identifier == KEY => Source::Key,
            None => match self.binding(identifier) {
                // A distance or a given score can be loaded under a further name.
                Some(Binding::Loaded(source @ (Source::Distance(_) | Source::Given(_)))) => {
                    source.clone()
                }
                _ => self.outside_schema(identifier)?,
            },
        };
        self.bind(name, Binding::Loaded(source))
    }

    /// Resolves `LOAD *`. The other fields of a hash get no names: `finish` adds them as one list.
    fn load_all(&mut self) -> Result<()> {
        self.has_loaded_all = true;
        if self.schema.key_type == KeyType::Json {
            let whole = Stored::Json { as_array: self.as_arrays };
            return self.bind(b"$", Binding::Loaded(Source::Stored(whole)));
        }
        // The hash's fields replace the properties of their names, unless those are computed.
        for position in 0..self.names.len() {
            let (name, binding) = &self.names[position];
            if let Binding::Sortable(_) | Binding::Loaded(Source::Stored(_)) = binding
                && let Some(field) = self.schema.position(name)
                && self.schema.fields[field].source.identifier == *name
            {
                self.names[position].1 = Binding::Loaded(Source::Stored(self.loaded_field(field)));
            }
        }
        Ok(())
    }

    /// Adds the step of an `APPLY`, whose result takes over `name` in a new slot.
    fn apply(&mut self, syntax: &Syntax, name: &[u8]) -> Result<()> {
        let usage = if syntax.may_return_a_property() { Usage::Shown } else { Usage::Compared };
        let expression = self.expression(syntax, usage)?;
        let slot = self.new_slot();
        self.steps.push(Step::Apply { expression, slot });
        self.bind(name, Binding::Applied(slot))
    }

    /// Finds the slot of each property that an expression reads.
    fn expression(&mut self, syntax: &Syntax, usage: Usage) -> Result<Expression> {
        let mut slots = Vec::new();
        for reference in syntax.references() {
            slots.push(match reference {
                Reference::Property(name) => self.read(name, usage)?,
                // A group has no terms, so the slot stays empty.
                Reference::MatchedTerms if self.is_grouped => self.new_slot(),
                Reference::MatchedTerms => {
                    self.input(Source::Stored(Stored::MatchedTerms), Usage::Shown)
                }
            });
        }
        Ok(syntax.bound_to(slots))
    }

    /// Adds the step of a `GROUPBY`. Afterwards rows have only its keys and its reducers, in that
    /// order, which is the order in which `group.rs` fills the slots.
    fn group(&mut self, by: &[&[u8]], reducers: &[Reduce<'_>]) -> Result<()> {
        // The step reads the old names, so this comes before they are forgotten.
        let keys = by.iter().map(|name| self.read(name, Usage::Shown)).collect::<Result<_>>()?;
        let resolved = reducers.iter().map(|reduce| self.reducer(reduce));
        let resolved = resolved.collect::<Result<_>>()?;
        self.steps.push(Step::Group(Grouping { keys, reducers: resolved }));

        self.is_grouped = true;
        self.names.clear();
        self.slots = 0;
        let aliases = reducers.iter().map(|reduce| reduce.name.as_slice());
        for name in by.iter().copied().chain(aliases) {
            if self.binding(name).is_some() {
                return Err(Error::DuplicateProperty(shown(name)));
            }
            let slot = self.new_slot();
            self.bind(name, Binding::Grouped(slot))?;
        }
        Ok(())
    }

    /// Finds the slots that a reducer reads.
    fn reducer(&mut self, reduce: &Reduce<'_>) -> Result<Reducer> {
        let mut reducer = Reducer::new(reduce.kind);
        if let Some(name) = reduce.input {
            let usage = if reduce.kind.is_numeric() { Usage::Number } else { Usage::Shown };
            reducer.input = Some(self.read(name, usage)?);
            reducer.opens_lists = matches!(self.binding(name), Some(Binding::Grouped(_)));
        }
        if let Some(by) = reduce.by {
            reducer.by = Some(self.sort_key(by)?);
        }
        Ok(reducer)
    }

    /// Adds the step for the first of `stages`, and returns the number of stages that it spans.
    ///
    /// As in Redis, all `SORTBY` and `LIMIT` up to the next `GROUPBY` form one step at the place of
    /// the first, and the last count wins. Redis refuses a second `SORTBY`, and one whose property
    /// comes later than that place. Each of these begins another step here.
    fn arrange(&mut self, stages: &[Stage<'_>]) -> Result<usize> {
        let mut arrange = Arrange::default();
        let mut span = 0;
        for stage in stages {
            match stage {
                Stage::Group { .. } => break,
                Stage::Sort { by, rows_max } => {
                    // Whether all its properties exist at the place of the first stage.
                    let is_ready = by.iter().all(|key| self.can_read(key.name));
                    // The first stage always joins the step. A later `SORTBY` joins only a step
                    // that has no sort yet, and only if its properties exist at the step's place.
                    if span > 0 && !(is_ready && arrange.keys.is_empty()) {
                        break;
                    }
                    let keys = by.iter().map(|key| self.sort_key(*key));
                    arrange.keys = keys.collect::<Result<_>>()?;
                    if let Some(rows_max) = rows_max {
                        arrange.set_count(*rows_max);
                    }
                }
                Stage::Limit { offset, count } => {
                    arrange.offset = *offset;
                    arrange.set_count(*count);
                }
                _ => {}
            }
            span += 1;
        }
        // A `LIMIT` alone goes before the `APPLY` steps ahead of it, which then see fewer rows. An
        // `APPLY` drops no row, so the page is the same.
        let mut place = self.steps.len();
        while arrange.keys.is_empty() && matches!(self.steps[..place], [.., Step::Apply { .. }]) {
            place -= 1;
        }
        self.steps.insert(place, Step::Arrange(arrange));
        Ok(span)
    }

    fn sort_key(&mut self, by: SortBy<'_>) -> Result<SortKey> {
        Ok(SortKey { slot: self.read(by.name, Usage::Compared)?, descending: by.descending })
    }

    /// Makes a column of the reply from each name that is left.
    fn finish(mut self) -> Result<Pipeline> {
        let mut columns = Vec::new();
        for (name, binding) in self.names.clone() {
            // As in Redis, the reply never shows the index's `SCORE_FIELD`.
            if self.schema.score_field.as_ref().is_some_and(|field| field.identifier == name) {
                continue;
            }
            let slot = self.read(&name, Usage::Shown)?;
            let shows_missing = matches!(binding, Binding::Applied(_));
            columns.push(Column { name, slot, shows_missing });
        }
        let mut whole_hash = None;
        if self.has_loaded_all && !self.is_grouped && self.schema.key_type == KeyType::Hash {
            whole_hash = Some(self.input(Source::Stored(Stored::Hash), Usage::Shown));
        }
        note_needs(&mut self.inputs, &self.steps);
        let Self { inputs, steps, .. } = self;
        Ok(Pipeline { inputs, steps, columns, whole_hash, is_in_key_order: true })
    }

    /// Returns the slot in which a step finds a property. As in Redis, a field that a step reads
    /// without a `LOAD` also becomes a column of the reply.
    fn read(&mut self, name: &[u8], usage: Usage) -> Result<usize> {
        if self.binding(name).is_none() {
            let binding = self.implicit_binding(name)?;
            self.bind(name, binding)?;
        }
        Ok(match self.binding(name).expect("the name is bound").clone() {
            Binding::Sortable(field) => {
                let stored = Stored::SortValue { field, as_array: self.as_arrays };
                self.input(Source::Stored(stored), usage)
            }
            Binding::Loaded(source) => self.input(source, usage),
            Binding::Applied(slot) | Binding::Grouped(slot) => slot,
        })
    }

    /// Whether a step at this place has the property: an earlier stage has named it, or the schema
    /// does.
    fn can_read(&self, name: &[u8]) -> bool {
        self.binding(name).is_some() || (!self.is_grouped && self.schema.position(name).is_some())
    }

    /// Finds the source of a property that no earlier stage has named: a field of the schema, the
    /// entry of a later `LOAD`, the key, a given score, or any name if some stage is `LOAD *`.
    fn implicit_binding(&self, name: &[u8]) -> Result<Binding> {
        if self.is_grouped {
            return Err(unknown_property(name));
        }
        // `identifier` is the field or the path from which the value is loaded. Only a later `LOAD`
        // with `AS` makes it differ from the name.
        let mut identifier = name;
        if let Some(field) = self.schema.position(name) {
            let definition = &self.schema.fields[field];
            // `LOAD *` loads the hash's fields under their own names, and so covers no field with
            // an alias.
            let is_loaded = self.has_loaded_all && definition.source.identifier == name;
            if definition.flags.sortable && !is_loaded {
                return Ok(Binding::Sortable(field));
            }
        } else if let Some(later) = self.stages.loaded().find(|later| later.name == name) {
            identifier = later.identifier;
        } else if name != KEY && !self.is_given_score(name) && !self.stages.loads_all() {
            return Err(unknown_property(name));
        }
        Ok(Binding::Loaded(match self.schema.position(identifier) {
            Some(field) => Source::Stored(self.loaded_field(field)),
            None if identifier == KEY => Source::Key,
            None => self.outside_schema(identifier)?,
        }))
    }

    /// The value that a `LOAD` of a field of the schema gives.
    fn loaded_field(&self, field: usize) -> Stored {
        let definition = &self.schema.fields[field];
        let as_array = self.as_arrays;
        let is_hash = self.schema.key_type == KeyType::Hash;
        let is_in_whole_hash =
            is_hash && self.has_loaded_all && definition.source.identifier == definition.name;
        // Before dialect 3, a JSON array is shown as text, and the sort value is its first element.
        let equals_sort_value = definition.flags.unnormalized && (is_hash || as_array);
        if is_in_whole_hash && definition.kind == Kind::Numeric {
            Stored::Digits(field)
        } else if definition.flags.sortable && equals_sort_value {
            Stored::SortValue { field, as_array }
        } else {
            Stored::Field { field, as_array }
        }
    }

    /// Whether the name is that of the fused score, which `FT.HYBRID` gives to each row.
    fn is_given_score(&self, name: &[u8]) -> bool {
        self.is_ranked && name == SCORE
    }

    /// Finds the source of a name that the schema lacks: a given score, a hash's field, or a JSON
    /// path.
    fn outside_schema(&self, identifier: &[u8]) -> Result<Source> {
        if self.is_given_score(identifier) {
            return Ok(Source::Given(SCORE.to_vec()));
        }
        // Libraries ask for names such as `id` that no JSON document has.
        if self.schema.key_type == KeyType::Json && !identifier.starts_with(b"$") {
            return Ok(Source::Nothing);
        }
        let path = Arc::new(document::Source::parse(identifier, self.schema.key_type)?);
        Ok(Source::Stored(Stored::Path { path, as_array: self.as_arrays }))
    }

    /// Returns the slot of an input, and adds the input if it is new. Readers that need the same
    /// facts share one input.
    fn input(&mut self, source: Source, usage: Usage) -> usize {
        // The usage only matters for a value that the index has too.
        let mut source = source;
        let mut is_shown = true;
        if let Source::Stored(stored) = &mut source
            && let Some(field) = stored.field_in_index(self.schema)
        {
            is_shown = usage == Usage::Shown;
            // A document without a number has no sort value, and a reducer of numbers skips a
            // missing value. So no document need be read.
            if usage == Usage::Number {
                *stored = Stored::SortValue { field, as_array: self.as_arrays };
            }
        }
        let is_equal = |input: &&Input| input.source == source && input.is_shown == is_shown;
        if let Some(known) = self.inputs.iter().find(is_equal) {
            return known.slot;
        }
        assert!(!self.is_grouped, "a group has no document");
        let slot = self.new_slot();
        // A shard scores its matches in batches, before the collector sees them. For other inputs,
        // `note_needs` finds the first reader.
        let need = if source == Source::Score { Need::Collector } else { Need::Reply };
        self.inputs.push(Input { slot, source, is_shown, need });
        slot
    }

    fn new_slot(&mut self) -> usize {
        self.slots += 1;
        self.slots - 1
    }

    /// Gives a name a meaning. A known name keeps its place in the reply.
    fn bind(&mut self, name: &[u8], binding: Binding) -> Result<()> {
        if let Some((_, old)) = self.names.iter_mut().find(|(known, _)| known == name) {
            *old = binding;
            return Ok(());
        }
        if self.names.len() == PROPERTIES_MAX {
            return Err(Error::too_many("properties in the aggregation", PROPERTIES_MAX));
        }
        self.names.push((name.to_vec(), binding));
        Ok(())
    }

    fn binding(&self, name: &[u8]) -> Option<&Binding> {
        self.names.iter().find(|(known, _)| known == name).map(|(_, binding)| binding)
    }
}

/// Notes for each input the first section of the pipeline that reads it.
fn note_needs(inputs: &mut [Input], steps: &[Step]) {
    let mut need = Need::Collector;
    for step in steps {
        for slot in step.slots_read() {
            // Inputs get their slots in ascending order.
            if let Ok(position) = inputs.binary_search_by_key(&slot, |input| input.slot) {
                inputs[position].need = need.min(inputs[position].need);
            }
        }
        match step {
            // The slots of later steps are those of groups, not of inputs.
            Step::Group(_) => return,
            Step::Arrange(_) => need = Need::Tail,
            Step::Apply { .. } | Step::Filter(_) => {}
        }
    }
}
