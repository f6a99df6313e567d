//! The stages of `FT.AGGREGATE`.
//!
//! The origin runs all stages, on rows in the order of their keys. Sorting is stable, and groups
//! come in the order of their values. So even a sum of floats is the same on any number of shards.

mod expression;
mod function;
mod reducer;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use expression::Expression;
use reducer::Reducer;

use crate::definition::Schema;
use crate::error::{Error, Result, shown};
use crate::limits::FIELDS_MAX;
use crate::request::{Load, Loads};
use crate::value::{Properties, Value};
use crate::words::Words;
use crate::work::{LOOKUP, STEP, Work};

#[derive(Debug)]
pub(crate) enum Stage {
    Apply { expression: Expression, name: Vec<u8> },
    Filter(Expression),
    Group { by: Vec<Vec<u8>>, reducers: Vec<Reducer> },
    Sort { by: Vec<SortKey>, rows_max: Option<usize> },
    Limit { offset: usize, count: usize },
}

#[derive(Debug)]
pub(crate) struct SortKey {
    name: Vec<u8>,
    descending: bool,
}

impl SortKey {
    fn parse(words: &mut Words<'_>) -> Result<Self> {
        let name = property(words.value("SORTBY")?).to_vec();
        Ok(Self { name, descending: !words.take("ASC") && words.take("DESC") })
    }
}

impl Stage {
    /// Reads the arguments of `option`, if that is a stage.
    pub(crate) fn parse(option: &str, words: &mut Words<'_>) -> Result<Option<Self>> {
        Ok(Some(match option {
            "APPLY" => {
                let text = words.value(option)?;
                let name = if words.take("AS") { words.value("AS")? } else { text };
                Self::Apply { expression: Expression::parse(text)?, name: name.to_vec() }
            }
            "FILTER" => Self::Filter(Expression::parse(words.value(option)?)?),
            "GROUPBY" => {
                let by = words.list(option)?.iter().map(|name| property(name).to_vec()).collect();
                let mut reducers = Vec::new();
                while words.take("REDUCE") {
                    reducers.push(Reducer::parse(words)?);
                }
                Self::Group { by, reducers }
            }
            "SORTBY" => {
                let mut list = Words(words.list(option)?);
                let mut by = Vec::new();
                while !list.is_empty() {
                    by.push(SortKey::parse(&mut list)?);
                }
                let rows_max = if words.take("MAX") { words.count("MAX")? } else { 0 };
                Self::Sort { by, rows_max: (rows_max > 0).then_some(rows_max) }
            }
            "LIMIT" => Self::Limit { offset: words.count(option)?, count: words.count(option)? },
            _ => return Ok(None),
        }))
    }

    /// The properties that the stage reads.
    fn inputs(&self) -> Vec<&[u8]> {
        match self {
            Self::Apply { expression, .. } | Self::Filter(expression) => expression.inputs(),
            Self::Group { by, reducers } => by
                .iter()
                .map(Vec::as_slice)
                .chain(reducers.iter().flat_map(Reducer::inputs))
                .collect(),
            Self::Sort { by, .. } => by.iter().map(|key| key.name.as_slice()).collect(),
            Self::Limit { .. } => Vec::new(),
        }
    }
}

/// Checks that each stage can find its properties, and loads the fields that the stages read.
pub(crate) fn resolve(stages: &[Stage], schema: &Schema, loads: &mut Loads) -> Result<()> {
    let mut known: BTreeSet<Vec<u8>> = loads.named.iter().map(|(name, _)| name.clone()).collect();
    let mut is_grouped = false;
    for stage in stages {
        for name in stage.inputs() {
            if !known.insert(name.to_vec()) {
                continue;
            }
            if known.len() > FIELDS_MAX {
                return Err(Error::too_many("properties in the aggregation", FIELDS_MAX));
            }
            match schema.position(name) {
                _ if is_grouped => return Err(unknown_property(name)),
                Some(field) => loads.named.push((name.to_vec(), Load::Field(field))),
                None if name == b"__key" => loads.named.push((name.to_vec(), Load::Key)),
                None if loads.all => {}
                None => return Err(unknown_property(name)),
            }
        }
        if let Stage::Apply { name, .. } = stage {
            known.insert(name.clone());
        }
        if let Stage::Group { by, reducers } = stage {
            known = by.iter().chain(reducers.iter().map(|it| &it.name)).cloned().collect();
            is_grouped = true;
        }
    }
    Ok(())
}

/// Runs the stages, and returns the number of rows after the last filter or grouping.
pub(crate) fn run(stages: &[Stage], rows: &mut Vec<Properties>, work: &mut Work) -> Result<usize> {
    let mut total = rows.len();
    for stage in stages {
        work.spend(rows.len(), STEP)?;
        match stage {
            Stage::Apply { expression, name } => {
                for row in rows.iter_mut() {
                    let value = expression.evaluate(row, work)?;
                    write(row, name, value, work)?;
                }
            }
            Stage::Filter(expression) => {
                for row in mem::take(rows) {
                    if expression.evaluate(&row, work)?.is_true() {
                        rows.push(row);
                    }
                }
                total = rows.len();
            }
            Stage::Group { by, reducers } => {
                *rows = grouped(mem::take(rows), by, reducers, work)?;
                total = rows.len();
            }
            Stage::Sort { by, rows_max } => {
                *rows = sorted(mem::take(rows), by, work)?;
                rows.truncate(rows_max.unwrap_or(usize::MAX));
            }
            Stage::Limit { offset, count } => {
                rows.drain(..rows.len().min(*offset));
                rows.truncate(*count);
            }
        }
    }
    Ok(total)
}

fn grouped(
    rows: Vec<Properties>,
    by: &[Vec<u8>],
    reducers: &[Reducer],
    work: &mut Work,
) -> Result<Vec<Properties>> {
    let mut groups: BTreeMap<Vec<Value>, Vec<Properties>> = BTreeMap::new();
    for row in rows {
        work.spend(1, LOOKUP)?;
        let values =
            by.iter().map(|name| read(&row, name, work).cloned()).collect::<Result<_>>()?;
        groups.entry(values).or_default().push(row);
    }
    let mut rows = Vec::new();
    for (values, members) in groups {
        let mut row = Properties::default();
        for (name, value) in by.iter().zip(values) {
            write(&mut row, name, value, work)?;
        }
        for reducer in reducers {
            write(&mut row, &reducer.name, reducer.reduce(&members, work)?, work)?;
        }
        rows.push(row);
    }
    Ok(rows)
}

fn sorted(rows: Vec<Properties>, by: &[SortKey], work: &mut Work) -> Result<Vec<Properties>> {
    work.spend(rows.len(), 3 * LOOKUP)?;
    let mut ranked = Vec::new();
    for row in rows {
        let values = by.iter().map(|key| read(&row, &key.name, work).cloned());
        ranked.push((values.collect::<Result<Vec<_>>>()?, row));
    }
    ranked.sort_by(|(a, _), (b, _)| {
        let mut orders = a.iter().zip(b).zip(by).map(|((a, b), key)| a.order(b, key.descending));
        orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    });
    Ok(ranked.into_iter().map(|(_, row)| row).collect())
}

/// Finds a property, and counts the work of finding and copying the value.
fn read<'a>(row: &'a Properties, name: &[u8], work: &mut Work) -> Result<&'a Value> {
    let value = row.value(name);
    work.spend(1, value.work() + row.0.len() as u64 * STEP)?;
    Ok(value)
}

fn write(row: &mut Properties, name: &[u8], value: Value, work: &mut Work) -> Result<()> {
    row.set(name, value);
    work.spend(1, LOOKUP + (row.0.len() + name.len()) as u64 * STEP)
}

/// The name of a property, whose `@` is optional.
pub(crate) fn property(word: &[u8]) -> &[u8] {
    word.strip_prefix(b"@").unwrap_or(word)
}

pub(crate) fn unknown_property(name: &[u8]) -> Error {
    Error::UnknownProperty(shown(name))
}
