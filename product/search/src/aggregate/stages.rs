//! Parses the stages of `FT.AGGREGATE` and `FT.HYBRID`: `LOAD`, `APPLY`, `FILTER`, `GROUPBY`,
//! `SORTBY` and `LIMIT`.
//!
//! A stage here still names its properties as the client did. `resolve.rs` then checks these names
//! against the schema, and turns the stages into a pipeline. That step relies on one check here: no
//! `LOAD` follows a `GROUPBY`.

use super::expression::Syntax;
use super::reducer::Reduce;
use crate::error::{Error, Result};
use crate::limits::FIELDS_MAX;
use crate::words::{Words, bad_arguments};

/// The stages of a command, in their order, with properties by name.
#[derive(Debug, Default)]
pub(crate) struct Stages<'a>(pub(super) Vec<Stage<'a>>);

/// One stage as the client wrote it.
#[derive(Debug)]
pub(super) enum Stage<'a> {
    /// `LOAD` with a list.
    Load(Vec<Loaded<'a>>),
    /// `LOAD *`.
    LoadAll,
    /// `APPLY`, whose result has this name.
    Apply { syntax: Syntax, name: &'a [u8] },
    /// `FILTER`.
    Filter(Syntax),
    /// `GROUPBY` with its `REDUCE` clauses.
    Group { by: Vec<&'a [u8]>, reducers: Vec<Reduce<'a>> },
    /// `SORTBY`, whose `MAX` is `rows_max`.
    Sort { by: Vec<SortBy<'a>>, rows_max: Option<usize> },
    /// `LIMIT`.
    Limit { offset: usize, count: usize },
}

/// An entry of `LOAD`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Loaded<'a> {
    /// A field of the schema, a field of the hash, or a JSON path.
    pub(super) identifier: &'a [u8],
    /// The name of the property.
    pub(super) name: &'a [u8],
}

/// A property to sort by.
#[derive(Clone, Copy, Debug)]
pub(super) struct SortBy<'a> {
    pub(super) name: &'a [u8],
    pub(super) descending: bool,
}

impl<'a> Stages<'a> {
    /// Reads the arguments of `option`, which is in capitals, and appends its stage. Returns false,
    /// and reads nothing, if that option is no stage.
    pub(crate) fn parse(&mut self, option: &str, words: &mut Words<'a>) -> Result<bool> {
        let stage = match option {
            "LOAD" if self.0.iter().any(Stage::is_group) => {
                return Err(Error::LoadAfterGroup);
            }
            "LOAD" if words.take("*") => Stage::LoadAll,
            "LOAD" => parse_load(words)?,
            "APPLY" => parse_apply(words)?,
            "FILTER" => Stage::Filter(Syntax::parse(words.value(option)?)?),
            "GROUPBY" => parse_group(words)?,
            "SORTBY" => parse_sort(words)?,
            "LIMIT" => {
                let offset = words.count(option)?;
                let count = words.count(option)?;
                Stage::Limit { offset, count }
            }
            _ => return Ok(false),
        };
        if self.0.len() == FIELDS_MAX {
            return Err(Error::too_many("stages", FIELDS_MAX));
        }
        self.0.push(stage);
        Ok(true)
    }

    /// Adds a first stage that loads these properties, unless the client has given a `LOAD`.
    pub(crate) fn load_by_default(&mut self, names: &[&'a [u8]]) {
        if !self.0.iter().any(|stage| matches!(stage, Stage::Load(_) | Stage::LoadAll)) {
            let loaded = names.iter().map(|&name| Loaded { identifier: name, name });
            self.0.insert(0, Stage::Load(loaded.collect()));
        }
    }

    /// Adds a last stage that keeps `count` rows, unless a `LIMIT` or `MAX` follows the last
    /// `GROUPBY`.
    pub(crate) fn limit_by_default(&mut self, count: usize) {
        let mut last_stages = self.0.iter().rev().take_while(|stage| !stage.is_group());
        let is_limited = last_stages.any(|stage| {
            matches!(stage, Stage::Limit { .. } | Stage::Sort { rows_max: Some(_), .. })
        });
        if !is_limited {
            self.0.push(Stage::Limit { offset: 0, count });
        }
    }

    /// The entries of all `LOAD` stages.
    pub(super) fn loaded(&self) -> impl Iterator<Item = Loaded<'a>> {
        let lists = self.0.iter().filter_map(|stage| match stage {
            Stage::Load(list) => Some(list),
            _ => None,
        });
        lists.flatten().copied()
    }

    /// Whether a stage is `LOAD *`.
    pub(super) fn loads_all(&self) -> bool {
        self.0.iter().any(|stage| matches!(stage, Stage::LoadAll))
    }
}

impl Stage<'_> {
    pub(super) fn is_group(&self) -> bool {
        matches!(self, Self::Group { .. })
    }
}

/// The name of a property, whose `@` is optional.
pub(crate) fn property(word: &[u8]) -> &[u8] {
    word.strip_prefix(b"@").unwrap_or(word)
}

fn parse_load<'a>(words: &mut Words<'a>) -> Result<Stage<'a>> {
    let mut list = Words(words.list("LOAD")?);
    let mut loaded = Vec::new();
    while let Some(word) = list.next() {
        let identifier = property(word);
        let name = if list.take("AS") { list.value("AS")? } else { identifier };
        if name.eq_ignore_ascii_case(b"AS") && name != identifier {
            return Err(bad_arguments("LOAD", "an alias can't be `AS`"));
        }
        loaded.push(Loaded { identifier, name: property(name) });
    }
    Ok(Stage::Load(loaded))
}

fn parse_apply<'a>(words: &mut Words<'a>) -> Result<Stage<'a>> {
    let text = words.value("APPLY")?;
    // Without `AS`, the expression's text is the property's name.
    let name = if words.take("AS") { words.value("AS")? } else { text };
    Ok(Stage::Apply { syntax: Syntax::parse(text)?, name })
}

fn parse_group<'a>(words: &mut Words<'a>) -> Result<Stage<'a>> {
    let by = words.list("GROUPBY")?.iter().map(|word| property(word)).collect();
    let mut reducers = Vec::new();
    while words.take("REDUCE") {
        reducers.push(Reduce::parse(words)?);
    }
    Ok(Stage::Group { by, reducers })
}

fn parse_sort<'a>(words: &mut Words<'a>) -> Result<Stage<'a>> {
    let mut list = Words(words.list("SORTBY")?);
    let mut by = Vec::new();
    while let Some(word) = list.next() {
        let descending = parse_direction(&mut list);
        by.push(SortBy { name: property(word), descending });
    }
    let rows_max = if words.take("MAX") { words.count("MAX")? } else { 0 };
    // `MAX 0` sets no limit.
    Ok(Stage::Sort { by, rows_max: (rows_max > 0).then_some(rows_max) })
}

/// Reads any number of `ASC` and `DESC`, and returns whether the last is `DESC`.
pub(super) fn parse_direction(words: &mut Words<'_>) -> bool {
    let mut descending = false;
    loop {
        if words.take("ASC") {
            descending = false;
        } else if words.take("DESC") {
            descending = true;
        } else {
            return descending;
        }
    }
}
