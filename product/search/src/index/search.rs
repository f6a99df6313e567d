//! A shard's answer to one round of a request: filter, keep the nearest, rank, and load the best
//! rows.
//!
//! The origin asks each shard for a part of the reply, and a [`Fetch`] says which content that part
//! has (`request/gatherer.rs`). The replica calls [`Index::search`] on its event loop or in a job
//! (`kv/indexes/searching.rs`). A search changes nothing.
//!
//! The caller must first bring the index up to date, so that the index and the [`Documents`] show
//! the same state. The fetch and the statistics come from another node: if those don't fit the
//! request, the search fails with an error.
//!
//! | step | file |
//! |---|---|
//! | evaluate the filter, then `KNN` | `select.rs`, `nearest.rs` |
//! | choose the best matches of `FT.SEARCH` and `FT.HYBRID` | `rank.rs` |
//! | run the first steps of `FT.AGGREGATE` | `aggregate.rs` |
//! | load only some rows | `late.rs` |

use roaring::RoaringBitmap;

use super::aggregate::Aggregation;
use super::late::LateLoader;
use super::rank::Hit;
use super::select::QueryEvaluation;
use super::{Distances, Index};
use crate::aggregate::{Pipeline, Window};
use crate::document::{Document, Documents};
use crate::error::{Error, Result, shown};
use crate::part::{Part, Row, Writer};
use crate::request::{Action, Fetch, Found, Hybrid, Request, Search};
use crate::score::Statistics;
use crate::work::{BYTE, LOOKUP, Work};

/// The optional inputs of [`Index::search`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Inputs<'a> {
    /// The content of the part. The default is [`Fetch::All`].
    pub fetch: Option<&'a Fetch>,
    /// The result of [`crate::Gatherer::statistics`]. Without that, the shard uses its own.
    pub statistics: Option<&'a [u8]>,
    /// The result of a scan. Distances only save work: outdated or foreign ones are ignored.
    pub distances: Option<&'a Distances>,
    /// The size of the part beyond which the search fails.
    pub bytes_max: Option<usize>,
}

/// One search of a request, with all that a shard needs to answer that search.
#[derive(Clone, Copy)]
struct Question<'a> {
    search: &'a Search,
    fetch: &'a Fetch,
    documents: &'a dyn Documents,
    inputs: Inputs<'a>,
}

impl Index {
    /// Returns this shard's part of the reply, for the present state of the index and its
    /// `documents`. Fails at a limit rather than leave out a match.
    pub fn search(
        &self,
        request: &Request,
        documents: &dyn Documents,
        inputs: Inputs<'_>,
    ) -> Result<Part> {
        self.check_definition(request)?;
        if !matches!(request.action, Action::Info { .. }) {
            self.failures.check_completeness()?;
        }
        let mut work = Work::up_to(request.work_max());
        let mut writer = Writer::default();
        let fetch = inputs.fetch.unwrap_or(&Fetch::All);
        match &request.action {
            Action::Search(_) | Action::Hybrid(_) if *fetch == Fetch::Statistics => {
                let query = &request.search().expect("the request searches").query;
                writer.0 = QueryEvaluation::new(self, query, &mut work)?.statistics()?.encode();
            }
            Action::Search(search) => {
                let mut evaluation = QueryEvaluation::new(self, &search.query, &mut work)?;
                let question = Question { search, fetch, documents, inputs };
                match &search.pipeline {
                    Some(pipeline) => {
                        evaluation.write_aggregated(question, pipeline, &mut writer)?;
                    }
                    None => evaluation.write_found(question, &mut writer)?,
                }
            }
            Action::Hybrid(hybrid) => {
                for search in &hybrid.lists {
                    let mut evaluation = QueryEvaluation::new(self, &search.query, &mut work)?;
                    let question = Question { search, fetch, documents, inputs };
                    evaluation.write_list(question, hybrid, &mut writer)?;
                }
            }
            Action::TagValues { field } => {
                for tag in self.columns[*field].dictionary().texts() {
                    work.spend(1, LOOKUP + tag.len() as u64 * BYTE)?;
                    writer.text(tag);
                    writer.check_size(inputs.bytes_max)?;
                }
            }
            Action::Info { .. } => self.summary().write_detailed(&mut writer),
        }
        Ok(Part { bytes: writer.0, work: work.done() })
    }

    /// Refuses a request that was parsed under another definition. A request names fields by their
    /// positions, which only its own definition explains.
    pub(super) fn check_definition(&self, request: &Request) -> Result<()> {
        if request.definition != self.definition {
            return Err(Error::Redefined);
        }
        Ok(())
    }
}

impl<'a> QueryEvaluation<'a> {
    /// Appends the part of `FT.SEARCH`.
    fn write_found(&mut self, question: Question<'a>, writer: &mut Writer) -> Result<()> {
        let Question { search, fetch, documents, inputs } = question;
        let matches = self.matches(inputs)?;
        writer.count(matches.len());
        let statistics = self.statistics_for(search, inputs)?;
        let hits = self.best(search, matches, statistics.as_ref(), documents)?;
        match fetch {
            Fetch::All => hits.into_iter().try_for_each(|hit| {
                writer.row(&self.row(search, hit, documents)?);
                writer.check_size(inputs.bytes_max)
            }),
            Fetch::Page => self.write_page(search, hits, documents, inputs.bytes_max, writer),
            Fetch::Hits(asked) => {
                self.write_hits(search, hits, asked, documents, inputs.bytes_max, writer)
            }
            // `Index::search` answers for statistics, and only the cursor of an aggregation asks
            // for keys.
            Fetch::Statistics | Fetch::Keys(_) => Err(Error::MalformedPart),
        }
    }

    /// Appends the part of `FT.AGGREGATE`.
    fn write_aggregated(
        &mut self,
        question: Question<'a>,
        pipeline: &'a Pipeline,
        writer: &mut Writer,
    ) -> Result<()> {
        let Question { search, fetch, documents, inputs } = question;
        let bytes_max = inputs.bytes_max;
        let query = &search.query;
        let loader = LateLoader { index: self.index, query, pipeline, documents, bytes_max };
        let window = match fetch {
            Fetch::All => Window::default(),
            Fetch::Hits(asked) if pipeline.is_row_wise() => {
                Window { after: asked.after.as_deref(), rows_max: asked.rows_max, loads_late: true }
            }
            Fetch::Hits(_) => Window { loads_late: true, ..Window::default() },
            Fetch::Keys(keys) => return loader.write_keys(keys, self.work, writer),
            Fetch::Statistics | Fetch::Page => return Err(Error::MalformedPart),
        };
        let matches = if search.is_later_page(fetch) {
            self.matches_if_few(search, window)?
        } else {
            Some(self.matches(inputs)?)
        };
        let statistics = self.statistics_for(search, inputs)?;
        let statistics = statistics.as_ref();
        let aggregation = Aggregation { search, pipeline, window, statistics, documents };
        let ids = self.aggregate(aggregation, matches.as_ref(), bytes_max, writer)?;
        if let Fetch::Hits(asked) = fetch {
            // The collector's part gets a length in front, so that the origin finds the late values
            // after it.
            let collected = std::mem::take(&mut writer.0);
            writer.text(&collected);
            loader.write_asked(&ids, asked, self.work, writer)?;
        }
        Ok(())
    }

    /// Appends one of the two lists of `FT.HYBRID`: the best rows, each with its score or distance.
    fn write_list(
        &mut self,
        question: Question<'a>,
        hybrid: &Hybrid,
        writer: &mut Writer,
    ) -> Result<()> {
        let Question { search, documents, inputs, .. } = question;
        let matches = self.matches(inputs)?;
        let statistics = self.statistics_for(search, inputs)?;
        let hits = self.best(search, matches, statistics.as_ref(), documents)?;
        let index = self.index;
        let schema = &index.definition.schema;
        let reads_documents = hybrid.pipeline.reads_documents();
        writer.size(hits.len());
        for hit in hits {
            let key = &index.entries[hit.id].key;
            let row_of = &mut |document: Document<'_>| hybrid.row(schema, key, document, self.work);
            let row = if reads_documents {
                read(documents, key, row_of)?
            } else {
                // The row takes no value from its document, so an empty one serves.
                row_of(Document::Hash(&[]))?
            };
            // The hit's sort value is its score or its distance. If no match can score, that value
            // is null, and counts as 0.
            writer.number(hit.rank.number().unwrap_or_default());
            row.write(writer);
            writer.check_size(inputs.bytes_max)?;
        }
        Ok(())
    }

    /// The documents that pass the filter, or the nearest of those.
    fn matches(&mut self, inputs: Inputs<'a>) -> Result<RoaringBitmap> {
        if let Some(distances) = inputs.distances {
            self.reuse(distances);
        }
        let matches = self.filtered()?;
        match self.query.nearest {
            Some(nearest) => self.nearest(nearest, &matches),
            None => Ok(matches),
        }
    }

    /// Returns the statistics by which the matches score: the origin's sum over all shards, or else
    /// this shard's own. Returns `None` if the reply does not depend on scores.
    fn statistics_for(
        &mut self,
        search: &Search,
        inputs: Inputs<'_>,
    ) -> Result<Option<Statistics>> {
        let statistics = match inputs.statistics {
            _ if !search.is_scored() => None,
            Some(merged) => Some(Statistics::decode(merged)?),
            None => Some(self.statistics()?),
        };
        // The scorers index the document frequencies by term.
        if statistics.as_ref().is_some_and(|it| it.doc_freqs.len() != self.terms.len()) {
            return Err(Error::MalformedPart);
        }
        Ok(statistics)
    }

    /// Makes the row of a hit, and reads its document only if the search returns content.
    pub(super) fn row(
        &mut self,
        search: &Search,
        hit: Hit<'_>,
        documents: &dyn Documents,
    ) -> Result<Row> {
        let index = self.index;
        let distances = (0..search.query.probes.len()).map(|probe| self.distance(probe, hit.id));
        let found = Found {
            key: &index.entries[hit.id].key,
            score: hit.score,
            distances: distances.collect::<Result<_>>()?,
            rank: hit.rank.into_owned(),
        };
        let schema = &index.definition.schema;
        if !search.loads.reads_documents() {
            return search.row(schema, &found, Document::Hash(&[]), self.work);
        }
        read(documents, found.key, &mut |document| search.row(schema, &found, document, self.work))
    }
}

/// Calls `reader` with an indexed document. A missing document is a bug of the crate's caller, and
/// fails the search, since skipping it would shorten the reply in silence.
pub(super) fn read<T>(
    documents: &dyn Documents,
    key: &[u8],
    reader: &mut dyn FnMut(Document<'_>) -> Result<T>,
) -> Result<T> {
    let mut result = None;
    documents.read(key, &mut |document| result = Some(reader(document)));
    result.ok_or_else(|| Error::MissingKey(shown(key)))?
}
