//! Makes a page of `FT.AGGREGATE` from the shards' parts of one round, at the node of the client.
//!
//! Shards load late values (`aggregate/mod.rs`) only for the rows that `gatherer.rs` has asked for.
//! If a row of the page lacks them, this module returns the page's positions in each shard's part,
//! and another round follows.
//!
//! With `WITHCURSOR`, this module also decides how the cursor goes on (`cursor.rs`). A later page
//! is made from the cursor's portion. The *sequel* of a page is the change that it makes to the
//! cursor.
//!
//! `aggregate/collector.rs` writes the collector's part, and `part.rs` defines the items:
//!
//! | part for a fetch of | bytes |
//! |---|---|
//! | all | the part of the shard's collector |
//! | hits | that part as a text, whose rows lack their late values; then late values |
//! | keys | late values |
//! | late values | for each loaded row, its position in that part or among the keys as a size, and slots |

use std::collections::BTreeMap;
use std::ops::Range;

use super::Search;
use super::cursor::{Cursor, CursorUpdate, PageInput};
use super::fetch::Fetch;
use super::gatherer::{Format, Gatherer, Page, Reply};
use crate::aggregate::{Output, Pipeline, Row, Slots};
use crate::error::Result;
use crate::part::Reader;
use crate::work::{BYTE, Work};

/// The late values of rows, by their positions in a part or among the keys.
type LateValues = BTreeMap<usize, Slots>;

impl Gatherer {
    /// Looks for the page in the parts that the shards have sent for such a `fetch`.
    pub(super) fn aggregated_page(
        &self,
        search: &Search,
        pipeline: &Pipeline,
        fetch: &Fetch,
        parts: &[&[u8]],
        format: Format,
        work: &mut Work,
    ) -> Result<Page> {
        let reply = |output, sequel| {
            let mut bytes = Vec::new();
            search.reply_aggregated_page(pipeline, output, format.is_resp3, &mut bytes);
            Ok(Page::Complete(Reply { bytes, sequel }))
        };
        // The cursor holds the rows of this page, and the shards have only added their late values.
        if let (Some(portion), Fetch::Keys(_)) = (&self.portion, fetch) {
            return reply(held_page(portion, pipeline, parts, work)?, Some(portion.sequel()));
        }
        let (collected, mut late) = match fetch {
            Fetch::Hits(_) => split_parts(parts)?,
            _ => (parts.to_vec(), Vec::new()),
        };
        let page_len = self.page_len(search);
        let mut output = pipeline.merge(&collected, page_len, work)?;
        // Without a cursor, the page has all rows of the output.
        let rest = output.rows.split_off(page_len.unwrap_or(usize::MAX).min(output.rows.len()));

        // `late` is empty if the parts have complete rows. Otherwise it has an entry for each
        // shard.
        if !late.is_empty() && pipeline.has_late_loads() {
            let positions = positions(&output.rows, parts.len());
            for row in &mut output.rows {
                // A group has no document, and so no late values.
                let Some((shard, position)) = row.source() else { continue };
                let Some(values) = late[shard].remove(&position) else {
                    return Ok(Page::LiesAt(positions));
                };
                pipeline.complete(row, values);
            }
        }
        // A later page of a cursor that holds rows has returned above. So in the last two cases the
        // page is the first, and `rest` has the rows for a new cursor.
        let sequel = match page_len {
            None => None,
            Some(page_len) if pipeline.is_row_wise() => {
                Some(self.advance_position(&mut output, page_len))
            }
            Some(_) if rest.is_empty() => Some(CursorUpdate::Ends),
            Some(_) => Some(CursorUpdate::Opens(Cursor::of_rows(output.total, &rest, work)?)),
        };
        reply(output, sequel)
    }

    /// Returns the sequel for a cursor that remembers only its last key. A page that is not full is
    /// the last. Also sets the page's total: a later page repeats that of the first.
    fn advance_position(&self, page: &mut Output, page_len: usize) -> CursorUpdate {
        let is_full = page.rows.len() == page_len;
        let last_row = if is_full { page.rows.last() } else { None };
        let last_key = last_row.and_then(Row::key).map(<[u8]>::to_vec);
        match &self.portion {
            Some(portion) => page.total = portion.total,
            // The only page knows how many matches its filters have dropped.
            None if !is_full => page.total = page.rows.len(),
            None => {}
        }
        match last_key {
            None => CursorUpdate::Ends,
            Some(key) if self.portion.is_some() => CursorUpdate::Advances(key),
            Some(key) => CursorUpdate::Opens(Cursor::after(page.total, key)),
        }
    }
}

/// Returns the rows that a cursor has held, with their present late values. No shard sends late
/// values for a deleted document, so its row is left out.
fn held_page(
    portion: &PageInput,
    pipeline: &Pipeline,
    parts: &[&[u8]],
    work: &mut Work,
) -> Result<Output> {
    work.spend(portion.bytes(), BYTE)?;
    let held = portion.rows()?;
    if !pipeline.has_late_loads() {
        return Ok(Output { total: portion.total, rows: held });
    }
    let mut late = LateValues::new();
    for part in parts {
        late.extend(read_late_values(Reader(part))?);
    }
    let mut rows = Vec::new();
    for (position, mut row) in held.into_iter().enumerate() {
        if let Some(values) = late.remove(&position) {
            pipeline.complete(&mut row, values);
            rows.push(row);
        }
    }
    Ok(Output { total: portion.total, rows })
}

/// Splits each part of hits into the collector's part and the late values.
fn split_parts<'a>(parts: &[&'a [u8]]) -> Result<(Vec<&'a [u8]>, Vec<LateValues>)> {
    let split = |part: &&'a [u8]| {
        let mut reader = Reader(part);
        Ok((reader.text()?, read_late_values(reader)?))
    };
    parts.iter().map(split).collect()
}

fn read_late_values(mut reader: Reader<'_>) -> Result<LateValues> {
    let mut late = LateValues::new();
    while !reader.is_empty() {
        late.insert(reader.size()?, Slots::read(&mut reader)?);
    }
    Ok(late)
}

/// Returns, for each shard, the least range of its part that has all its rows of the page.
fn positions(page: &[Row], shards: usize) -> Vec<Range<usize>> {
    let mut positions = vec![0..0; shards];
    for (shard, position) in page.iter().filter_map(Row::source) {
        let range = &mut positions[shard];
        // An end of 0 marks a shard without a row so far.
        range.start = if range.end == 0 { position } else { position.min(range.start) };
        range.end = range.end.max(position + 1);
    }
    positions
}
