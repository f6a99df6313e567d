//! Finds the page of `FT.SEARCH` among the hits of all shards, and decodes only that page's rows.
//!
//! This runs at the origin, on the parts of one round, one from each shard (`index/late.rs` writes
//! them). Each hit has its key and its sort value, but only some hits have their rows. If a row of
//! the page is missing, the result names the page's positions in each shard's order, and
//! `gatherer.rs` asks again.
//!
//! Invariant: shards and this module order hits alike, by sort value and then by key. Otherwise the
//! next round would load other rows. `part.rs` defines the items of the encoding:
//!
//! | item | bytes |
//! |---|---|
//! | part | the count of matches; a size, the hits that the shard has skipped; then hits in any order |
//! | hit | key; with `KNN`, the distance; the value to sort by; the row as a text, which is empty unless loaded |

use std::cmp::Ordering;
use std::ops::Range;

use super::Search;
use super::fetch::{clamped, select_range};
use super::gatherer::{Format, Page, Reply};
use crate::error::{Error, Result};
use crate::part::Reader;
use crate::value::Value;

/// A match that may lie on the page, or before the page.
struct Hit<'a> {
    key: &'a [u8],
    /// The distance in `KNN`, or 0.
    distance: f64,
    /// The sort value.
    rank: Value,
    /// The encoded row, or nothing if the shard has not loaded it.
    row: &'a [u8],
    /// The position of the hit's part.
    shard: usize,
}

impl Search {
    /// The positions of the page among all matches.
    pub(crate) fn page(&self) -> Range<usize> {
        self.offset..self.offset + self.count
    }

    /// Looks for the page in the parts of [`super::Fetch::Hits`] or [`super::Fetch::Page`].
    pub(super) fn page_of_hits(&self, parts: &[&[u8]], format: Format) -> Result<Page> {
        let mut total: usize = 0;
        let mut offset = self.offset;
        let mut hits = Vec::new();
        for (shard, part) in parts.iter().enumerate() {
            let mut reader = Reader(part);
            total = total.saturating_add(reader.count()? as usize);
            // A shard that is the only one knows which hits lie before the page, and sends only
            // their number. With several shards, that number is 0.
            offset = offset.checked_sub(reader.size()?).ok_or(Error::MalformedPart)?;
            while !reader.is_empty() {
                hits.push(self.read_hit(&mut reader, shard)?);
            }
        }
        // Only the nearest of all shards are matches of `KNN`. The others move to the end, but
        // stay: `positions` must count them, since they have places in their shards' orders.
        let mut kept = hits.len();
        if let Some(nearest) = self.query.nearest {
            total = total.min(nearest.count);
            kept = kept.min(nearest.count);
            select_range(&mut hits, &(0..kept), |a, b| {
                a.distance.total_cmp(&b.distance).then_with(|| a.key.cmp(b.key))
            });
        }
        let range = clamped(&(offset..offset + self.count), kept);
        select_range(&mut hits[..kept], &range, |a, b| self.compare(a, b));
        hits[range.clone()].sort_unstable_by(|a, b| self.compare(a, b));

        let page = &hits[range];
        if page.iter().any(|hit| hit.row.is_empty()) {
            return Ok(Page::LiesAt(self.positions(page, &hits, parts.len())));
        }
        let rows = page.iter().map(|hit| Reader(hit.row).row()).collect::<Result<Vec<_>>>()?;
        let mut bytes = Vec::new();
        self.reply_page(total, &rows, format.is_resp3, &mut bytes);
        Ok(Page::Complete(Reply { bytes, sequel: None }))
    }

    fn read_hit<'a>(&self, reader: &mut Reader<'a>, shard: usize) -> Result<Hit<'a>> {
        Ok(Hit {
            key: reader.text()?,
            distance: if self.query.nearest.is_some() { reader.number()? } else { 0.0 },
            rank: reader.value()?,
            row: reader.text()?,
            shard,
        })
    }

    /// Returns, for each shard, the positions of its order from the first to the last hit of
    /// `page`. `page` must be sorted.
    fn positions(&self, page: &[Hit<'_>], hits: &[Hit<'_>], shards: usize) -> Vec<Range<usize>> {
        let first = page.first().expect("a page that lacks a row has a hit");
        let last = page.last().expect("a page that lacks a row has a hit");
        let mut positions = vec![0..0; shards];
        // A range starts after the shard's hits that precede the page, and ends after those that
        // are not behind the page.
        for hit in hits {
            positions[hit.shard].start += usize::from(self.compare(hit, first).is_lt());
            positions[hit.shard].end += usize::from(self.compare(hit, last).is_le());
        }
        positions
    }

    fn compare(&self, a: &Hit<'_>, b: &Hit<'_>) -> Ordering {
        a.rank.order(&b.rank, self.descending).then_with(|| a.key.cmp(b.key))
    }
}
