//! A shard's side of *late loading*: the parts in which the shard loads only some of its hits.
//!
//! Most hits of several shards lie outside the page, and reading their documents would be wasted.
//! So a shard sends the key and the sort value of each hit, but rows only for the positions that
//! the origin has asked for. If those rows are too large, the shard sends none. The origin then
//! finds the page, and asks again (`request/gatherer.rs`).
//!
//! A position counts in the shard's own order of hits. The origin computes positions, so both must
//! use the same order: by sort value, and then by key.
//!
//! `request/found_page.rs` and `request/aggregated_page.rs` describe and read these bytes.

use std::ops::Range;

use super::Index;
use super::rank::Hit;
use super::search::read;
use super::select::QueryEvaluation;
use crate::aggregate::Pipeline;
use crate::document::Documents;
use crate::error::Result;
use crate::part::Writer;
use crate::query::Query;
use crate::request::{Hits, Search, clamped, select_range};
use crate::work::{BYTE, LOOKUP, Work};

/// A row counts with this size beside its document, so that tiny documents have a limit too.
const ROW_BYTES: usize = 64;

impl QueryEvaluation<'_> {
    /// Appends the page of `FT.SEARCH` if this shard is the only one: the number of hits before the
    /// page, and then the page's hits with their rows.
    pub(super) fn write_page(
        &mut self,
        search: &Search,
        mut hits: Vec<Hit<'_>>,
        documents: &dyn Documents,
        bytes_max: Option<usize>,
        writer: &mut Writer,
    ) -> Result<()> {
        let page = self.select_hits(search, &mut hits, &search.page())?;
        writer.size(page.start);
        for hit in hits.drain(page) {
            self.write_hit(search, hit, Some(documents), writer)?;
            writer.check_size(bytes_max)?;
        }
        Ok(())
    }

    /// Appends all hits of `FT.SEARCH`, with the rows of those that the origin has `asked` for.
    pub(super) fn write_hits(
        &mut self,
        search: &Search,
        mut hits: Vec<Hit<'_>>,
        asked: &Hits,
        documents: &dyn Documents,
        bytes_max: Option<usize>,
        writer: &mut Writer,
    ) -> Result<()> {
        let loaded = self.select_hits(search, &mut hits, &asked.loaded)?;
        let ids = hits[loaded.clone()].iter().map(|hit| hit.id);
        let may_load = self.index.fit(ids, search.loads.reads_documents(), asked);
        // The number of skipped hits. With several shards, only the origin knows which hits lie
        // before the page.
        writer.size(0);
        for (position, hit) in hits.into_iter().enumerate() {
            let is_loaded = may_load && loaded.contains(&position);
            self.write_hit(search, hit, is_loaded.then_some(documents), writer)?;
            writer.check_size(bytes_max)?;
        }
        Ok(())
    }

    /// Moves the hits that lie at `range` of the shard's order to these positions, unsorted.
    /// Returns the part of `range` that exists.
    fn select_hits(
        &mut self,
        search: &Search,
        hits: &mut [Hit<'_>],
        range: &Range<usize>,
    ) -> Result<Range<usize>> {
        let range = clamped(range, hits.len());
        let entries = &self.index.entries;
        self.work.spend(hits.len(), LOOKUP)?;
        select_range(hits, &range, |a, b| {
            let by_rank = a.rank.order(&b.rank, search.descending);
            by_rank.then_with(|| entries[a.id].cmp_keys(&entries[b.id]))
        });
        Ok(range)
    }

    /// Appends a hit, with its row if `documents` are given.
    fn write_hit(
        &mut self,
        search: &Search,
        hit: Hit<'_>,
        documents: Option<&dyn Documents>,
        writer: &mut Writer,
    ) -> Result<()> {
        let key = &self.index.entries[hit.id].key;
        self.work.spend(1, hit.rank.work() + key.len() as u64 * BYTE)?;
        writer.text(key);
        if let Some(nearest) = search.query.nearest {
            writer.number(self.distance(nearest.probe, hit.id)?.unwrap_or_default());
        }
        writer.value(&hit.rank);
        let mut row = Writer::default();
        if let Some(documents) = documents {
            row.row(&self.row(search, hit, documents)?);
        }
        // An empty text tells the origin that the row is not loaded.
        writer.text(&row.0);
        Ok(())
    }
}

/// Appends the late values of an aggregation's rows.
pub(super) struct LateLoader<'a> {
    pub(super) index: &'a Index,
    pub(super) query: &'a Query,
    pub(super) pipeline: &'a Pipeline,
    pub(super) documents: &'a dyn Documents,
    pub(super) bytes_max: Option<usize>,
}

impl LateLoader<'_> {
    /// Loads the rows that the origin has `asked` for, or none if they are too large. `ids` are the
    /// documents of all rows in the shard's part, in their order.
    pub(super) fn write_asked(
        &self,
        ids: &[u32],
        asked: &Hits,
        work: &mut Work,
        writer: &mut Writer,
    ) -> Result<()> {
        let loaded = clamped(&asked.loaded, ids.len());
        let reads_documents = true;
        let fits = self.index.fit(ids[loaded.clone()].iter().copied(), reads_documents, asked);
        if !fits || !self.pipeline.has_late_loads() {
            return Ok(());
        }
        for position in loaded {
            self.write(position, &self.index.entries[ids[position]].key, work, writer)?;
        }
        Ok(())
    }

    /// Loads the rows that a cursor holds, by their `keys`. Skips a key that lies on another shard,
    /// or is no longer indexed.
    pub(super) fn write_keys(
        &self,
        keys: &[Vec<u8>],
        work: &mut Work,
        writer: &mut Writer,
    ) -> Result<()> {
        work.spend(keys.len(), super::KEY_WORK)?;
        for (position, key) in keys.iter().enumerate() {
            let id = self.index.ids.get(key.as_slice());
            if id.is_some_and(|id| self.index.live.contains(*id)) {
                self.write(position, key, work, writer)?;
            }
        }
        Ok(())
    }

    /// Appends the position of a row, and its late values.
    fn write(
        &self,
        position: usize,
        key: &[u8],
        work: &mut Work,
        writer: &mut Writer,
    ) -> Result<()> {
        let schema = &self.index.definition.schema;
        let values = read(self.documents, key, &mut |document| {
            self.pipeline.load_late(schema, self.query, document, work)
        })?;
        writer.size(position);
        values.write(writer);
        writer.check_size(self.bytes_max)
    }
}

impl Index {
    /// Whether the rows with these ids together are within the size that the origin has `asked`
    /// for. The size of a row is estimated from its whole document, unless the row needs no
    /// document.
    fn fit(&self, mut ids: impl Iterator<Item = u32>, reads_documents: bool, asked: &Hits) -> bool {
        let bytes_left = ids.try_fold(asked.document_bytes_max, |left, id| {
            let document_bytes = if reads_documents { self.entries[id].document_bytes } else { 0 };
            left.checked_sub(ROW_BYTES + document_bytes as usize)
        });
        bytes_left.is_some()
    }
}
