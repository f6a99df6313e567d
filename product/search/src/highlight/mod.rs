//! `HIGHLIGHT` and `SUMMARIZE` of `FT.SEARCH`: marks the query's words in the texts of a returned
//! row.
//!
//! A shard calls [`Highlights::apply`] for each row that it loads (`request/load.rs`). The shard
//! tokenizes the document's texts again, so the index stores no offsets, and the result depends
//! only on the document and the query. The steps are:
//!
//! 1. `clauses.rs` chooses the query's terms by which the document matches.
//! 2. [`Finder`] finds the words of these terms in each returned text.
//! 3. `fragments.rs` writes the text with tags around these words, or only the fragments around
//!    them.

mod clauses;
mod fragments;

use clauses::Clauses;
use fragments::{Match, Summary, Tags};

use crate::definition::Schema;
use crate::document::Document;
use crate::error::{Error, Result, shown};
use crate::limits::FIELDS_MAX;
use crate::query::Query;
use crate::text;
use crate::value::{Properties, Value};
use crate::words::Words;
use crate::work::{INDEXED_BYTE, LOOKUP, STEP, Work};

/// The `HIGHLIGHT` and `SUMMARIZE` options of a search.
#[derive(Debug, Default)]
pub(crate) struct Highlights {
    /// The style from the options without `FIELDS`.
    default: Style,
    /// The position in the schema and the style of each field that `FIELDS` names, in the order of
    /// the command.
    fields: Vec<(usize, Style)>,
}

/// The changes to the text of one field.
#[derive(Clone, Debug, Default)]
struct Style {
    /// The options of `HIGHLIGHT`, if that applies.
    tags: Option<Tags>,
    /// The options of `SUMMARIZE`, if that applies.
    summary: Option<Summary>,
}

impl Highlights {
    /// Reads the arguments of `HIGHLIGHT`.
    pub(crate) fn parse_highlight(&mut self, schema: &Schema, words: &mut Words<'_>) -> Result<()> {
        const OPTION: &str = "HIGHLIGHT";
        let fields = parse_fields(OPTION, schema, words)?;
        let mut tags = Tags::default();
        while words.take("TAGS") {
            tags = Tags::new(words.value(OPTION)?, words.value(OPTION)?);
        }
        self.restyle(&fields, &|style| style.tags = Some(tags.clone()));
        Ok(())
    }

    /// Reads the arguments of `SUMMARIZE`.
    pub(crate) fn parse_summarize(&mut self, schema: &Schema, words: &mut Words<'_>) -> Result<()> {
        const OPTION: &str = "SUMMARIZE";
        let fields = parse_fields(OPTION, schema, words)?;
        let mut summary = Summary::default();
        loop {
            if words.take("FRAGS") {
                summary.fragments_max = words.count(OPTION)?;
            } else if words.take("LEN") {
                summary.context_words = words.count(OPTION)?;
            } else if words.take("SEPARATOR") {
                summary.separator = words.value(OPTION)?.into();
            } else {
                break;
            }
        }
        self.restyle(&fields, &|style| style.summary = Some(summary.clone()));
        Ok(())
    }

    /// Changes the styles of these fields, or the default style if there are none.
    fn restyle(&mut self, fields: &[usize], change: &dyn Fn(&mut Style)) {
        if fields.is_empty() {
            change(&mut self.default);
        }
        for &field in fields {
            let known = self.fields.iter().position(|(known, _)| *known == field);
            let position = known.unwrap_or(self.fields.len());
            if known.is_none() {
                self.fields.push((field, Style::default()));
            }
            change(&mut self.fields[position].1);
        }
    }

    /// The fields that `FIELDS` names.
    pub(crate) fn fields(&self) -> impl Iterator<Item = usize> {
        self.fields.iter().map(|(field, _)| *field)
    }

    /// Rewrites the texts among the `properties` of a document that matches the query.
    /// `returns_all` tells that the search has no `RETURN`.
    pub(crate) fn apply(
        &self,
        schema: &Schema,
        query: &Query,
        document: Document<'_>,
        returns_all: bool,
        properties: &mut Properties,
        work: &mut Work,
    ) -> Result<()> {
        if self.fields.is_empty() && self.default.is_plain() {
            return Ok(());
        }
        // The first pass looks for all terms in the whole document. Only those by which the
        // document matches are then marked.
        let mut finder = Finder { schema, query, terms: (0..query.terms.len()).collect() };
        finder.terms = Clauses::of(&finder, document, work)?.matching_terms(work)?;
        for (name, value) in &mut properties.0 {
            work.spend(schema.fields.len(), STEP)?;
            let field = schema.position(name);
            let style = self.style(field, returns_all);
            // `$` is a whole JSON document, which a cut would make invalid.
            let is_kept = style.is_plain() || name == b"$";
            if let (Value::Text(text), false) = (value, is_kept) {
                let matches = match field {
                    Some(field) => finder.matches(field, text, work)?,
                    None => Vec::new(),
                };
                *text = style.rewrite(text, &matches, work)?;
            }
        }
        Ok(())
    }

    /// Returns the style of a property, which may be a field of the schema. A field's own options
    /// go before the default ones.
    fn style(&self, field: Option<usize>, returns_all: bool) -> Style {
        match self.fields.iter().find(|(known, _)| Some(*known) == field) {
            Some((_, own)) => Style {
                tags: own.tags.clone().or_else(|| self.default.tags.clone()),
                summary: own.summary.clone().or_else(|| self.default.summary.clone()),
            },
            // As in Redis, once the command names fields, only named fields change.
            None if returns_all && !self.fields.is_empty() => Style::default(),
            None => self.default.clone(),
        }
    }
}

impl Style {
    fn is_plain(&self) -> bool {
        self.tags.is_none() && self.summary.is_none()
    }

    /// Returns a text in this style.
    fn rewrite(&self, text: &[u8], matches: &[Match], work: &mut Work) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        work.spend(text.len(), STEP)?;
        match (&self.summary, &self.tags) {
            (Some(summary), None) if matches.is_empty() => summary.write_head(text, &mut out),
            (Some(summary), tags) if !matches.is_empty() => {
                let no_tags = Tags::new(b"", b"");
                summary.write(text, matches, tags.as_ref().unwrap_or(&no_tags), &mut out, work)?;
            }
            // With both options, a text without matches stays whole.
            (_, Some(tags)) => tags.write(text, 0..text.len(), matches, &mut out, work)?,
            (_, None) => out.extend_from_slice(text),
        }
        Ok(out)
    }
}

/// Finds some terms of a query in texts.
struct Finder<'a> {
    schema: &'a Schema,
    query: &'a Query,
    /// The positions of the terms in the query.
    terms: Vec<usize>,
}

impl Finder<'_> {
    /// The words of a field's text that the terms find, in their order. A word comes once for each
    /// of its terms.
    fn matches(&self, field: usize, text: &[u8], work: &mut Work) -> Result<Vec<Match>> {
        work.spend(self.terms.len(), 2 * STEP)?;
        let is_searched =
            |term: &usize| self.query.terms[*term].fields.binary_search(&field).is_ok();
        let terms: Vec<usize> = self.terms.iter().copied().filter(is_searched).collect();
        let mut matches = Vec::new();
        // No query finds the words of a `NOINDEX` field.
        if terms.is_empty() || self.schema.fields[field].flags.no_index {
            return Ok(matches);
        }
        work.spend(text.len(), INDEXED_BYTE)?;
        // The tokenizer's visitor can't fail, so the words are matched in a second loop.
        let mut spans = Vec::new();
        text::tokenize(text, &self.schema.stop_words, |_, span| spans.push(span));
        let analyzer = self.schema.analyzer(field);
        for (position, span) in spans.into_iter().enumerate() {
            work.spend(1, LOOKUP + analyzer.work() + terms.len() as u64 * 4 * STEP)?;
            let word = text::folded(&text::unescaped(&text[span.clone()]));
            let forms = analyzer.analyze(&word);
            for &term in &terms {
                if self.query.terms[term].matches(&forms, work)? {
                    work.spend(1, LOOKUP)?;
                    matches.push(Match { span: span.clone(), position, term });
                }
            }
        }
        Ok(matches)
    }
}

/// Reads the optional list `FIELDS count name…`, and returns the positions of these fields in the
/// schema. Also refuses an index with `NOHL`.
fn parse_fields(option: &str, schema: &Schema, words: &mut Words<'_>) -> Result<Vec<usize>> {
    if schema.hints.iter().any(|hint| hint == "NOHL") {
        return Err(Error::HighlightsDisabled);
    }
    let names = if words.take("FIELDS") { words.list(option)? } else { &[] };
    if names.len() > FIELDS_MAX {
        return Err(Error::too_many("fields to highlight", FIELDS_MAX));
    }
    let position = |name| schema.position(name).ok_or_else(|| Error::NoSuchProperty(shown(name)));
    names.iter().copied().map(position).collect()
}
