//! The rounds of one request, as its origin sees them.
//!
//! In each round, the caller (`node-clients/search`) sends [`Gatherer::fetch`] to every shard, and
//! passes the shards' parts to [`Gatherer::gather`]. The result is the reply, or the state for
//! another round. A gatherer is not changed by a round, so the caller can repeat one. Shards keep
//! no state between rounds.
//!
//! | round | each shard sends | needed |
//! |---|---|---|
//! | statistics | its document frequencies | to score on several shards |
//! | hits | the keys and sort values of its best matches, and their rows if those are small | always |
//! | rows | the same from its present state, with the rows at given positions | while a row of the page is missing |
//!
//! A row has the values that the reply shows. A round of hits tells which positions of each shard's
//! order lie on the page, and the next round asks for the rows at those positions.
//!
//! # Invariants
//!
//! - The matches and rows of a reply come from the parts of one round alone, and so from one state
//!   of each shard.
//! - The rounds end. Writes may move the page between two rounds, so each further round adds a
//!   wider margin of positions, until the margin covers all hits.

use std::ops::Range;
use std::sync::Arc;

use super::cursor::{CursorCounts, CursorOptions, CursorUpdate, PageInput};
use super::fetch::{Fetch, Hits};
use super::{Action, Request, Search};
use crate::aggregate::Pipeline;
use crate::error::{Error, Result};
use crate::score::merge_statistics;
use crate::work::Work;

/// The factor by which the margin grows in each round. A shard has at most a million hits, so a few
/// rounds cover them all.
const MARGIN_GROWTH: usize = 16;
/// Another round would repeat a scan of vectors, so such a search loads this many times as much at
/// once.
const VECTOR_EAGERNESS: usize = 32;

/// Tells what to fetch from each shard, and turns the parts into a reply or into the next round.
#[derive(Clone, Debug)]
pub struct Gatherer {
    pub(super) request: Request,
    shard_count: usize,
    /// A shard loads all its hits in the first round if their documents have at most this size.
    eager_bytes: usize,
    /// The sum of all shards' statistics.
    statistics: Option<Vec<u8>>,
    /// The positions whose rows each shard must load. Empty until a round has lacked a row.
    loaded: Vec<Range<usize>>,
    /// The positions that are added on both sides of the page, if a row of this round is missing.
    margin: usize,
    /// The cursor's portion from which a later page is made (`cursor.rs`). `None` for a first page,
    /// and without a cursor.
    pub(super) portion: Option<Arc<PageInput>>,
}

/// The outcome of a round.
#[derive(Debug)]
pub enum Gathered {
    /// The client's reply.
    Reply(Reply),
    /// The state for another round.
    Again(Box<Gatherer>),
}

/// The reply to a request.
#[derive(Debug)]
pub struct Reply {
    /// The encoded reply. If `sequel` is set, the bytes lack their last element: the caller must
    /// append the cursor's id as an integer, which is 0 after the last page.
    pub bytes: Vec<u8>,
    /// The change to the request's cursor, if the request pages with one.
    pub sequel: Option<CursorUpdate>,
}

/// The facts about the client that a reply shows.
#[derive(Clone, Copy, Debug, Default)]
pub struct Format {
    /// Selects the reply's shape. Nulls are those of RESP3 in both shapes.
    pub is_resp3: bool,
    /// The time since the command began, which `FT.HYBRID` reports.
    pub elapsed_micros: u64,
}

/// The result of looking for the page in the parts of a round.
pub(super) enum Page {
    Complete(Reply),
    /// A row is not loaded. The page lies at these positions of each shard's order.
    LiesAt(Vec<Range<usize>>),
}

impl Gatherer {
    /// The state before the first round.
    ///
    /// A shard loads all its hits at once if their documents have at most `eager_bytes` together.
    pub fn new(request: Request, shard_count: usize, eager_bytes: usize) -> Self {
        Self {
            request,
            shard_count,
            eager_bytes,
            statistics: None,
            loaded: Vec::new(),
            margin: 0,
            portion: None,
        }
    }

    /// Makes this the request for a later page, from a [`super::Cursor::portion`]. Fails if the
    /// request has no `WITHCURSOR`.
    pub fn resume(&mut self, portion: &[u8]) -> Result<()> {
        self.cursor_options().ok_or(Error::MalformedPart)?;
        self.portion = Some(PageInput::decode(portion)?.into());
        Ok(())
    }

    /// Lets the reply show the origin's cursors, if the request is `FT.INFO`.
    pub fn show_cursors(&mut self, count: impl FnOnce() -> CursorCounts) {
        if let Action::Info { cursors, .. } = &mut self.request.action {
            *cursors = count();
        }
    }

    /// The request.
    pub fn request(&self) -> &Request {
        &self.request
    }

    /// The options of `WITHCURSOR`, if the request has those.
    pub fn cursor_options(&self) -> Option<CursorOptions> {
        self.request.search()?.cursor
    }

    /// The statistics of all shards, for [`crate::Inputs::statistics`].
    pub fn statistics(&self) -> Option<&[u8]> {
        self.statistics.as_deref()
    }

    /// Makes the next round fetch the statistics again.
    pub fn forget_statistics(&mut self) {
        self.statistics = None;
    }

    /// Whether the next round fetches only statistics. A single shard scores by its own, and the
    /// rows that a cursor holds have their scores already.
    pub fn needs_statistics(&self) -> bool {
        let is_scored = self.request.search().is_some_and(Search::is_scored);
        let ranks_matches = self.held_keys().is_none();
        is_scored && ranks_matches && self.shard_count > 1 && self.statistics.is_none()
    }

    /// Whether the next round must ask the shards. A cursor may hold all values of its page: the
    /// caller then gathers no parts.
    pub fn needs_shards(&self) -> bool {
        let pipeline = self.request.search().and_then(|search| search.pipeline.as_ref());
        self.held_keys().is_none() || pipeline.is_some_and(Pipeline::has_late_loads)
    }

    /// The size of the rows that the next merge reads beside the parts.
    pub fn held_bytes(&self) -> usize {
        self.portion.as_ref().map_or(0, |portion| portion.bytes())
    }

    /// The content of the next round for the shard at this position among all shards.
    pub fn fetch(&self, shard: usize) -> Fetch {
        if self.needs_statistics() {
            return Fetch::Statistics;
        }
        if let Some(keys) = self.held_keys() {
            return Fetch::Keys(keys.to_vec());
        }
        match &self.request.action {
            Action::Search(search) => match &search.pipeline {
                Some(pipeline) => self.fetch_aggregated(search, pipeline, shard),
                None => self.fetch_found(search, shard),
            },
            // The other commands load all rows at once.
            _ => Fetch::All,
        }
    }

    /// Merges the parts of a round, which come in the order of the shards. Fails beyond `work_max`,
    /// in units of about a nanosecond.
    pub fn gather(&self, parts: &[&[u8]], format: Format, work_max: u64) -> Result<Gathered> {
        if self.needs_statistics() {
            let statistics = Some(merge_statistics(parts)?);
            return Ok(Gathered::Again(Box::new(Self { statistics, ..self.clone() })));
        }
        // All shards got the same kind of fetch, and only the kind decides the format of a part.
        Ok(match self.page(&self.fetch(0), parts, format, work_max)? {
            Page::Complete(reply) => Gathered::Reply(reply),
            Page::LiesAt(positions) => Gathered::Again(Box::new(self.loading(positions))),
        })
    }

    /// Returns the reply in RESP2 as if the shard of this part were the only one, for the
    /// simulator's check of each part. `None` if the part alone can't give all rows of that reply.
    pub fn audit(request: &Request, fetch: &Fetch, part: &[u8]) -> Result<Option<Vec<u8>>> {
        let gatherer = Self::new(request.clone(), 1, 0);
        if !fetch.evaluates_query() || gatherer.cursor_options().is_some() {
            return Ok(None);
        }
        Ok(match gatherer.page(fetch, &[part], Format::default(), u64::MAX)? {
            Page::Complete(reply) => Some(reply.bytes),
            Page::LiesAt(_) => None,
        })
    }

    /// Looks for the page in the parts that the shards have sent for such a `fetch`.
    fn page(&self, fetch: &Fetch, parts: &[&[u8]], format: Format, work_max: u64) -> Result<Page> {
        let request = self.request.limited_to(work_max);
        if let Action::Search(search) = &request.action {
            if let Some(pipeline) = &search.pipeline {
                let work = &mut Work::up_to(request.work_max());
                return self.aggregated_page(search, pipeline, fetch, parts, format, work);
            }
            if *fetch != Fetch::All {
                return search.page_of_hits(parts, format);
            }
        }
        let mut bytes = Vec::new();
        request.merge_as(parts, format, &mut bytes)?;
        Ok(Page::Complete(Reply { bytes, sequel: None }))
    }

    /// Returns the state that asks for the rows at these positions, and for a margin around them.
    /// The first such round has no margin, since the page seldom moves.
    fn loading(&self, positions: Vec<Range<usize>>) -> Self {
        let widened = |range: Range<usize>| {
            range.start.saturating_sub(self.margin)..range.end.saturating_add(self.margin)
        };
        Self {
            loaded: positions.into_iter().map(widened).collect(),
            margin: self.margin.max(1).saturating_mul(MARGIN_GROWTH),
            ..self.clone()
        }
    }

    /// Chooses the fetch of `FT.SEARCH`.
    fn fetch_found(&self, search: &Search, shard: usize) -> Fetch {
        let is_alone = self.shard_count == 1;
        let has_small_rows = !search.loads.reads_documents();
        // Loading all hits wastes little if there are none, if they are the page, or if their rows
        // need no documents.
        if search.count == 0 || (search.offset == 0 && (is_alone || has_small_rows)) {
            Fetch::All
        } else if is_alone {
            Fetch::Page
        } else {
            Fetch::Hits(self.hits(search, 0..usize::MAX, shard))
        }
    }

    /// Chooses the fetch of `FT.AGGREGATE`.
    fn fetch_aggregated(&self, search: &Search, pipeline: &Pipeline, shard: usize) -> Fetch {
        let page_len = self.page_len(search);
        // The cursor is a position in the order of keys, so shards must learn its page.
        let is_by_key = page_len.is_some() && pipeline.is_row_wise();
        let has_page = page_len.is_some() || pipeline.rows_per_shard().is_some();
        let loads_late = has_page && pipeline.has_late_loads();
        if !is_by_key && !loads_late {
            return Fetch::All;
        }
        // With several shards, the rows before the page may all lie on the others.
        let offset = pipeline.offset();
        let start = if self.shard_count == 1 { offset } else { 0 };
        let end = offset.saturating_add(page_len.unwrap_or(usize::MAX));
        Fetch::Hits(Hits {
            rows_max: if is_by_key { page_len } else { None },
            after: self.portion.as_ref().and_then(|it| it.last_key()).map(<[u8]>::to_vec),
            ..self.hits(search, start..end, shard)
        })
    }

    /// Asks for the rows that an earlier round has found on the page, or else for the `likely`
    /// ones.
    fn hits(&self, search: &Search, likely: Range<usize>, shard: usize) -> Hits {
        let known = self.loaded.get(shard).cloned();
        // Rows that are known to be needed have no limit, or the rounds would never end.
        let document_bytes_max = if known.is_some() || self.shard_count == 1 {
            usize::MAX
        } else if search.query.probes.is_empty() {
            self.eager_bytes
        } else {
            self.eager_bytes.saturating_mul(VECTOR_EAGERNESS)
        };
        Hits { loaded: known.unwrap_or(likely), document_bytes_max, rows_max: None, after: None }
    }

    /// The most rows on this page of a cursor, or `None` without `WITHCURSOR`.
    pub(super) fn page_len(&self, search: &Search) -> Option<usize> {
        let options = search.cursor?;
        Some(self.portion.as_ref().map_or(options.count, |portion| portion.count))
    }

    /// The keys of the page, if a cursor has held its rows.
    fn held_keys(&self) -> Option<&[Vec<u8>]> {
        self.portion.as_ref()?.keys()
    }
}
