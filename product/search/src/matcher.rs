//! Search without indexes: the slow reference implementation that defines the right reply.
//!
//! No client's search runs here. The crate's tests, the simulator and `kv/indexes/audit.rs` compare
//! the replies of indexes with [`reply_without_index`], byte for byte.
//!
//! The matcher tests each document on its own, and keeps every match until the page is cut. The
//! matcher shares the parsers, the scoring formulas and the encoding of replies with the index. The
//! matcher has no posting lists, no ids and no shards, and counts its own statistics.
//!
//! Floats must have the same bits as in the index. So each sum here has the order of
//! `index/scoring.rs`: terms in the order of the query, and fields in the order of the schema.

use std::collections::BTreeSet;

use crate::aggregate::{self, Match, Pipeline};
use crate::compat::Rules;
use crate::content::Content;
use crate::definition::{Definition, Schema};
use crate::document::Document;
use crate::error::Result;
use crate::info::{FailedField, Failure, Summary};
use crate::part::Row;
use crate::query::{Filter, Query, QueryVector, Term};
use crate::request::{Action, Format, Found, Hybrid, Listed, Order, Request, Search, reply_tags};
use crate::score::{Scorer, Statistics};
use crate::text::{self, Proximity};
use crate::value::Value;
use crate::work::Work;

/// Appends the reply that indexes of these keys must give, except for the sizes in `FT.INFO`.
pub fn reply_without_index(
    request: &Request,
    documents: &[(&[u8], Document<'_>)],
    resp3: bool,
    out: &mut Vec<u8>,
) -> Result<()> {
    parse_shapes(request)?;
    let mut candidates = Vec::new();
    // For each document that can't be indexed: its key, the error's text, and the position of the
    // field at fault.
    let mut failures = Vec::new();
    for &(key, document) in documents {
        let candidate = Candidate::new(request, key, document);
        let error = match &candidate {
            Ok(candidate) => candidate.as_ref().and_then(|it| it.content.skipped.as_ref()),
            Err(error) => Some(error),
        };
        failures.extend(error.map(|error| (key, error.to_string(), error.field_position())));
        candidates.extend(candidate.ok().flatten());
    }
    match &request.action {
        Action::Search(search) => {
            let statistics = statistics(&search.query, &candidates);
            let matching = candidates.iter().filter(|it| it.matches(&search.query));
            if let Some(pipeline) = &search.pipeline {
                let rows = matching.map(|it| it.pipeline_row(search, pipeline, &statistics));
                let mut rows = rows.collect::<Result<Vec<_>>>()?;
                // A pipeline takes its rows in the order of their keys.
                rows.sort_by(|a, b| a.key().cmp(&b.key()));
                let output = pipeline.run(rows, &mut Work::up_to(request.work_max()))?;
                search.reply_aggregated(pipeline, output, resp3, out);
            } else {
                let rows = matching.map(|it| it.row(search, &statistics));
                let rows = rows.collect::<Result<Vec<_>>>()?;
                search.reply(rows.len(), rows, resp3, out);
            }
        }
        Action::Hybrid(hybrid) => {
            let [text, vectors] = hybrid.lists.each_ref().map(|it| list(hybrid, it, &candidates));
            let work = &mut Work::up_to(request.work_max());
            let format = Format { is_resp3: resp3, elapsed_micros: 0 };
            hybrid.reply([text?, vectors?], work, format, out)?;
        }
        Action::TagValues { field } => {
            let tags = candidates.iter().flat_map(|it| &it.content.fields[*field].tags);
            reply_tags(&tags.map(Vec::as_slice).collect::<BTreeSet<_>>(), resp3, out);
        }
        Action::Info { name, cursors } => {
            let mut summary = Summary {
                documents: candidates.len() as u64,
                failures: failures.len() as u64,
                ..Summary::default()
            };
            // `FT.INFO` explains the failure with the least key, for the index and for each field.
            failures.sort();
            for (key, error, field) in &failures {
                let least = Failure { key, error: error.as_bytes() };
                summary.failure.get_or_insert(least);
                if let Some(field) = field {
                    let failed = summary.failed_fields.entry(*field as u64);
                    failed.or_insert(FailedField { count: 0, least }).count += 1;
                }
            }
            summary.reply(name, &request.definition.schema, *cursors, resp3, out);
        }
    }
    Ok(())
}

/// Whether the index would hold a document, and the request's query accepts that document.
///
/// `KNN` accepts every document with a vector, as if no other document existed.
pub fn matches(request: &Request, key: &[u8], document: Document<'_>) -> bool {
    let Ok(Some(candidate)) = Candidate::new(request, key, document) else { return false };
    if parse_shapes(request).is_err() {
        return false;
    }
    let searches = request.searches();
    searches.is_empty() || searches.iter().any(|search| candidate.matches(&search.query))
}

/// Whether an index with this definition holds a document.
pub fn is_indexed(definition: &Definition, key: &[u8], document: Document<'_>) -> bool {
    matches!(content_of(definition, key, document), Ok(Some(_)))
}

/// Returns `None` if the index does not cover the document, and an error if indexing fails.
fn content_of<'a>(
    definition: &Definition,
    key: &[u8],
    document: Document<'a>,
) -> Result<Option<Content<'a>>> {
    if !definition.covers(key) || document.key_type() != definition.key_type() {
        return Ok(None);
    }
    let work = &mut Work::of_indexing(Rules::Current, u64::MAX, usize::MAX);
    // No result depends on the seed.
    Content::of(&definition.schema, document, 0, work).map(Some)
}

fn parse_shapes(request: &Request) -> Result<()> {
    let work = &mut Work::up_to(u64::MAX);
    request.searches().iter().try_for_each(|search| search.query.parse_shapes(work))
}

/// A document that an index would hold.
struct Candidate<'a> {
    schema: &'a Schema,
    key: &'a [u8],
    document: Document<'a>,
    content: Content<'a>,
    /// For each text, the position of its field in the schema, and its words in their order.
    texts: Vec<(usize, Vec<Vec<u8>>)>,
}

impl<'a> Candidate<'a> {
    /// Returns `None` if the index does not cover the document, and an error if indexing fails.
    fn new(request: &'a Request, key: &'a [u8], document: Document<'a>) -> Result<Option<Self>> {
        let schema = &request.definition.schema;
        let Some(content) = content_of(&request.definition, key, document)? else {
            return Ok(None);
        };
        let mut texts = Vec::new();
        for (field, values) in content.fields.iter().enumerate() {
            for text in &values.texts {
                let mut words = Vec::new();
                text::split(text, &schema.stop_words, &mut |word| words.push(word.to_vec()));
                texts.push((field, words));
            }
        }
        Ok(Some(Self { schema, key, document, content, texts }))
    }

    /// Whether the document passes the filter, and has a distance if the query has `KNN`. The later
    /// steps choose the nearest among all such documents.
    fn matches(&self, query: &Query) -> bool {
        self.passes(&query.filter, query)
            && query.nearest.is_none_or(|it| self.distance(&query.probes[it.probe]).is_some())
    }

    fn passes(&self, filter: &Filter, query: &Query) -> bool {
        match filter {
            Filter::Nothing => false,
            Filter::All | Filter::Optional(_) => true,
            Filter::And(children) => children.iter().all(|child| self.passes(child, query)),
            Filter::Or(children) => children.iter().any(|child| self.passes(child, query)),
            Filter::Not(child) => !self.passes(child, query),
            Filter::Boost { operand, .. } => self.passes(operand, query),
            Filter::Term(term) => self.has(&query.terms[*term]),
            Filter::Near { groups, proximity } => self.has_near(groups, *proximity, query),
            Filter::Keys(keys) => keys.iter().any(|key| key == self.key),
            clause => {
                let field = clause.value_field(query).expect("all other clauses test values");
                let work = &mut Work::up_to(u64::MAX);
                self.content.fields[field].pass(clause, query, work).expect("the work has no limit")
            }
        }
    }

    /// Whether one of the term's fields has a word that the term matches.
    fn has(&self, term: &Term) -> bool {
        term.fields.iter().any(|&field| self.occurrences(term, field) > 0)
    }

    /// Whether one text has a word of each group of terms, with these words close enough.
    fn has_near(&self, groups: &[Vec<usize>], proximity: Proximity, query: &Query) -> bool {
        self.texts.iter().any(|(field, words)| {
            let positions = |group: &Vec<usize>| {
                let is_wanted =
                    |word| group.iter().any(|&it| self.term_finds(&query.terms[it], *field, word));
                (0..words.len()).filter(|&position| is_wanted(&words[position])).collect()
            };
            proximity.holds(&groups.iter().map(positions).collect::<Vec<_>>())
        })
    }

    fn occurrences(&self, term: &Term, field: usize) -> usize {
        let words = self.texts.iter().filter(|(it, _)| *it == field).flat_map(|(_, words)| words);
        words.filter(|word| self.term_finds(term, field, word)).count()
    }

    /// Whether `term` finds a word of `field`.
    fn term_finds(&self, term: &Term, field: usize, word: &[u8]) -> bool {
        if !term.fields.contains(&field) {
            return false;
        }
        let forms = self.schema.analyzer(field).analyze(word);
        term.matches(&forms, &mut Work::up_to(u64::MAX)).expect("the work has no limit")
    }

    fn distance(&self, probe: &QueryVector) -> Option<f64> {
        self.content.fields[probe.field].distance(probe)
    }

    /// The document's length: the words of all its texts, without stop words.
    fn words(&self) -> usize {
        self.texts.iter().map(|(_, words)| words.len()).sum()
    }

    /// The term frequency: the occurrences in each field, times the weight of that field.
    fn term_freq(&self, term: &Term) -> f64 {
        let mut term_freq = 0.0;
        for &field in term.fields.iter() {
            term_freq += self.occurrences(term, field) as f64 * self.schema.fields[field].weight();
        }
        term_freq
    }

    fn score(&self, search: &Search, statistics: &Statistics) -> f64 {
        let query = &search.query;
        if search.scorer == Scorer::DisMax {
            return self.dis_max(&query.filter, query);
        }
        let mut score = 0.0;
        for (position, term) in query.terms.iter().enumerate() {
            let scorer = statistics.term_scorer(search.scorer, query, position);
            score += scorer.score(self.term_freq(term), self.words() as u32);
        }
        score * self.content.score
    }

    /// The DisMax score of a clause, which is 0 if the document fails that clause.
    fn dis_max(&self, filter: &Filter, query: &Query) -> f64 {
        let score = |operand| self.dis_max(operand, query);
        match filter {
            _ if !self.passes(filter, query) => 0.0,
            Filter::And(children) => children.iter().map(score).fold(0.0, |sum, it| sum + it),
            Filter::Or(children) => children.iter().map(score).fold(0.0, f64::max),
            Filter::Optional(operand) => score(operand),
            Filter::Boost { weight, operand } => weight * score(operand),
            Filter::Term(term) => self.term_freq(&query.terms[*term]),
            leaf => leaf.constant_score(),
        }
    }

    /// Makes the document's row for `FT.AGGREGATE`.
    fn pipeline_row(
        &self,
        search: &Search,
        pipeline: &Pipeline,
        statistics: &Statistics,
    ) -> Result<aggregate::Row> {
        let work = &mut Work::up_to(u64::MAX);
        let distances: Vec<_> = search.query.probes.iter().map(|it| self.distance(it)).collect();
        let score = self.score(search, statistics);
        let found = Match { key: self.key, score, distances: &distances };
        pipeline.row_of_document(self.schema, &search.query, found, self.document, work)
    }

    /// Makes the document's row for `FT.SEARCH`.
    fn row(&self, search: &Search, statistics: &Statistics) -> Result<Row> {
        let work = &mut Work::up_to(u64::MAX);
        let distances: Vec<_> = search.query.probes.iter().map(|it| self.distance(it)).collect();
        let score = self.score(search, statistics);
        let rank = match search.order {
            Order::Key => Value::Null,
            Order::Score => Value::Number(score),
            Order::Distance(probe) => distances[probe].map_or(Value::Null, Value::Number),
            Order::Field(field) => {
                let field = &self.schema.fields[field];
                field.rank(&field.source.select(self.document, work)?)
            }
        };
        let found = Found { key: self.key, score, rank, distances };
        search.row(self.schema, &found, self.document, work)
    }
}

/// Returns all matches of one of the two searches of `FT.HYBRID`, each with its score or distance.
fn list(hybrid: &Hybrid, search: &Search, candidates: &[Candidate<'_>]) -> Result<Vec<Listed>> {
    let statistics = statistics(&search.query, candidates);
    let listed = |it: &Candidate<'_>| {
        let value = it.row(search, &statistics)?.rank.number().unwrap_or_default();
        let row = hybrid.row(it.schema, it.key, it.document, &mut Work::up_to(u64::MAX))?;
        Ok(Listed { value, row })
    };
    candidates.iter().filter(|it| it.matches(&search.query)).map(listed).collect()
}

/// Counts the collection statistics over all indexed documents, whether those match or not.
fn statistics(query: &Query, candidates: &[Candidate<'_>]) -> Statistics {
    let doc_freq = |term| candidates.iter().filter(|it| it.has(term)).count() as u64;
    Statistics {
        documents: candidates.len() as u64,
        words: candidates.iter().map(|it| it.words() as u64).sum(),
        doc_freqs: query.terms.iter().map(doc_freq).collect(),
    }
}
