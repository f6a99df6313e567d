//! Chooses the terms that `HIGHLIGHT` and `SUMMARIZE` mark: those by which a document matches its
//! query.
//!
//! The index only tells that the document passes the whole query. So this module evaluates the
//! clauses again on the document itself, and must agree with `matcher.rs`, which defines them.
//!
//! A term under a negation is not marked. Neither is a term of an alternative that the document
//! fails, whether by a missing word, by the positions of its words, or by a value.

use super::Finder;
use crate::content::Values;
use crate::definition::{Kind, Schema};
use crate::document::{Document, Item};
use crate::error::Result;
use crate::query::{Filter, Query};
use crate::text::Proximity;
use crate::work::{LOOKUP, STEP, Work};

/// The clauses of a query on one document that matches the query.
pub(super) struct Clauses<'a> {
    schema: &'a Schema,
    query: &'a Query,
    document: Document<'a>,
    /// For each term, its occurrences in ascending order: the number of the text among all texts of
    /// the document, and the word's position in that text.
    places: Vec<Vec<(usize, usize)>>,
}

impl<'a> Clauses<'a> {
    /// Finds the terms of `finder` in all texts of a document.
    pub(super) fn of(finder: &Finder<'a>, document: Document<'a>, work: &mut Work) -> Result<Self> {
        let Finder { schema, query, .. } = *finder;
        let mut places = vec![Vec::new(); query.terms.len()];
        let mut text_number = 0;
        for (position, field) in schema.fields.iter().enumerate() {
            if !matches!(field.kind, Kind::Text { .. }) {
                continue;
            }
            let items = field.source.select(document, work)?;
            for text in items.into_iter().flat_map(Item::scalars).filter_map(Item::text) {
                for found in finder.matches(position, &text, work)? {
                    places[found.term].push((text_number, found.position));
                }
                text_number += 1;
            }
        }
        Ok(Self { schema, query, document, places })
    }

    /// The terms by which the document matches.
    pub(super) fn matching_terms(&self, work: &mut Work) -> Result<Vec<usize>> {
        let mut terms = Vec::new();
        self.collect(&self.query.filter, &mut terms, work)?;
        Ok(terms)
    }

    /// Appends the terms by which the document passes a filter, given that the document does.
    fn collect(&self, filter: &Filter, terms: &mut Vec<usize>, work: &mut Work) -> Result<()> {
        work.spend(1, LOOKUP)?;
        match filter {
            Filter::Term(term) => terms.push(*term),
            Filter::Boost { operand, .. } => self.collect(operand, terms, work)?,
            Filter::Optional(operand) if self.passes(operand, work)? => {
                self.collect(operand, terms, work)?;
            }
            Filter::And(children) => {
                for child in children {
                    self.collect(child, terms, work)?;
                }
            }
            Filter::Or(children) => {
                for child in children {
                    if self.passes(child, work)? {
                        self.collect(child, terms, work)?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether the document passes a clause.
    fn passes(&self, filter: &Filter, work: &mut Work) -> Result<bool> {
        work.spend(1, 4 * STEP)?;
        if let Some(field) = filter.value_field(self.query) {
            let values = Values::of(&self.schema.fields[field], self.document, work)?;
            return values.pass(filter, self.query, work);
        }
        Ok(match filter {
            Filter::Nothing => false,
            Filter::Term(term) => !self.places[*term].is_empty(),
            Filter::Near { groups, proximity } => self.has_near(groups, *proximity, work)?,
            Filter::Boost { operand, .. } => self.passes(operand, work)?,
            Filter::Not(operand) => !self.passes(operand, work)?,
            // An intersection passes unless an operand fails.
            Filter::And(children) => !self.any_gives(false, children, work)?,
            Filter::Or(children) => self.any_gives(true, children, work)?,
            // `*` and `~` pass all documents, and `INKEYS` stands only at the top of a query.
            _ => true,
        })
    }

    /// Whether [`Self::passes`] gives this result for one of the filters.
    fn any_gives(&self, result: bool, filters: &[Filter], work: &mut Work) -> Result<bool> {
        for filter in filters {
            if self.passes(filter, work)? == result {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether one text has a word of each group of terms, with these words close enough.
    fn has_near(
        &self,
        groups: &[Vec<usize>],
        proximity: Proximity,
        work: &mut Work,
    ) -> Result<bool> {
        let mut words = Vec::new();
        for (group, terms) in groups.iter().enumerate() {
            for &term in terms {
                work.spend(1 + self.places[term].len(), LOOKUP + groups.len() as u64 * 4 * STEP)?;
                words.extend(self.places[term].iter().map(|&(text, at)| (text, at, group)));
            }
        }
        // Each entry is a text's number, a position in that text, and a group. The order is by text
        // and then by position, so the positions of each group ascend.
        words.sort_unstable();
        Ok(words.chunk_by(|a, b| a.0 == b.0).any(|words_of_text| {
            let mut positions = vec![Vec::new(); groups.len()];
            for &(_, position, group) in words_of_text {
                positions[group].push(position);
            }
            proximity.holds(&positions)
        }))
    }
}
