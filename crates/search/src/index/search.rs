//! A shard's answer to a request: filter, keep the nearest, rank, and load the best rows.

use roaring::RoaringBitmap;

use super::aggregate::Aggregation;
use super::rank::Hit;
use super::select::Selection;
use super::{Distances, Index};
use crate::aggregate::Window;
use crate::document::{Document, Documents};
use crate::error::{Error, Result, shown};
use crate::part::{Part, Row, Writer};
use crate::query::Query;
use crate::request::{Action, Found, Request, Search};
use crate::score::Statistics;
use crate::work::{BYTE, LOOKUP, Work};

/// The optional inputs of [`Index::search`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Inputs<'a> {
    /// The result of [`crate::merge_statistics`]. Without that, the shard uses its own statistics.
    pub statistics: Option<&'a [u8]>,
    /// The result of a scan. Distances only save work: outdated or foreign ones are ignored.
    pub distances: Option<&'a Distances>,
    /// The size of the part beyond which the search fails.
    pub bytes_max: Option<usize>,
}

impl Index {
    /// This shard's input of [`crate::merge_statistics`].
    pub fn statistics(&self, request: &Request) -> Result<Vec<u8>> {
        self.check_definition(request)?;
        let no_query = Query::default();
        let query = request.search().map_or(&no_query, |search| &search.query);
        let mut work = Work::up_to(request.work_max());
        Ok(Selection::new(self, query, &mut work)?.statistics()?.encode())
    }

    /// This shard's part of the reply, for the present state of the index and its `documents`.
    pub fn search(
        &self,
        request: &Request,
        documents: &dyn Documents,
        inputs: Inputs<'_>,
    ) -> Result<Part> {
        self.check_definition(request)?;
        let mut work = Work::up_to(request.work_max());
        let mut writer = Writer::default();
        match &request.action {
            Action::Search(search) => {
                let mut selection = Selection::new(self, &search.query, &mut work)?;
                let matches = selection.matches(inputs)?;
                let statistics = selection.statistics_for(search, inputs)?;
                let statistics = statistics.as_ref();
                let bytes_max = inputs.bytes_max;
                if let Some(pipeline) = request.streamed_pipeline() {
                    let window = Window::default();
                    let job = Aggregation { search, pipeline, window, statistics, documents };
                    selection.aggregate(job, &matches, bytes_max, &mut writer)?;
                } else {
                    search.check_total(matches.len() as usize)?;
                    writer.count(matches.len());
                    for hit in selection.best(search, matches, statistics, documents)? {
                        writer.row(&selection.row(search, hit, documents)?);
                        writer.check_size(bytes_max)?;
                    }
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

    /// A request names fields by their positions, which only its own definition explains.
    pub(super) fn check_definition(&self, request: &Request) -> Result<()> {
        if request.definition != self.definition {
            return Err(Error::Redefined);
        }
        Ok(())
    }
}

impl<'a> Selection<'a> {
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

    /// The statistics by which the matches score, if the reply depends on scores.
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
        if statistics.as_ref().is_some_and(|it| it.doc_freqs.len() != self.terms.len()) {
            return Err(Error::MalformedPart);
        }
        Ok(statistics)
    }

    fn row(&mut self, search: &Search, hit: Hit<'_>, documents: &dyn Documents) -> Result<Row> {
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

/// Reads an indexed document. A missing document is the caller's bug, and must not shorten a reply.
pub(super) fn read<T>(
    documents: &dyn Documents,
    key: &[u8],
    reader: &mut dyn FnMut(Document<'_>) -> Result<T>,
) -> Result<T> {
    let mut result = None;
    documents.read(key, &mut |document| result = Some(reader(document)));
    result.ok_or_else(|| Error::MissingKey(shown(key)))?
}
