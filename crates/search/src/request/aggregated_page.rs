//! Finds the page of `FT.AGGREGATE`, and adds the *late values*: those that only the reply shows.
//!
//! | part of | bytes |
//! |---|---|
//! | all | the part of the shard's collector |
//! | hits | that part as a text, whose rows lack their late values; then late values |
//! | keys | late values |
//! | late values | for each loaded row, its position in that part or among the keys as a size, and slots |

use std::collections::BTreeMap;
use std::ops::Range;

use super::Search;
use super::cursor::{Cursor, Portion, Sequel};
use super::fetch::Fetch;
use super::gatherer::{Format, Gatherer, Page, Reply};
use crate::aggregate::{Output, Pipeline, Row, Slots};
use crate::error::Result;
use crate::part::Reader;
use crate::work::{BYTE, Work};

/// The late values of rows, by their positions.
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
        if let (Some(portion), Fetch::Keys(_)) = (&self.portion, fetch) {
            return reply(held_page(portion, pipeline, parts, work)?, Some(portion.sequel()));
        }
        let (collected, mut late) = match fetch {
            Fetch::Hits(_) => split_parts(parts)?,
            _ => (parts.to_vec(), Vec::new()),
        };
        let mut output = pipeline.merge(&collected, work)?;
        let page_len = self.page_len(search);
        let rest = output.rows.split_off(page_len.unwrap_or(usize::MAX).min(output.rows.len()));

        if !late.is_empty() && pipeline.has_late_loads() {
            let positions = positions(&output.rows, parts.len());
            for row in &mut output.rows {
                let Some((shard, position)) = row.source() else { continue };
                let Some(values) = late[shard].remove(&position) else {
                    return Ok(Page::LiesAt(positions));
                };
                pipeline.complete(row, values);
            }
        }
        let sequel = match page_len {
            None => None,
            Some(page_len) if pipeline.is_row_wise() => Some(self.pass(&mut output, page_len)),
            Some(_) if rest.is_empty() => Some(Sequel::Ends),
            Some(_) => Some(Sequel::Opens(Cursor::of_rows(output.total, &rest, work)?)),
        };
        reply(output, sequel)
    }

    /// Moves a position past its page, and gives that page the total of the first.
    fn pass(&self, page: &mut Output, page_len: usize) -> Sequel {
        let is_full = page.rows.len() == page_len;
        let last_key = page.rows.last().and_then(Row::key).filter(|_| is_full).map(<[u8]>::to_vec);
        match &self.portion {
            Some(portion) => page.total = portion.total,
            // The only page knows how many matches its filters have dropped.
            None if !is_full => page.total = page.rows.len(),
            None => {}
        }
        match last_key {
            None => Sequel::Ends,
            Some(key) if self.portion.is_some() => Sequel::Advances(key),
            Some(key) => Sequel::Opens(Cursor::after(page.total, key)),
        }
    }
}

/// The rows that a cursor has held, with their present late values. A deleted document has none.
fn held_page(
    portion: &Portion,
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

/// For each shard, the range of its part that holds its rows of the page.
fn positions(page: &[Row], shards: usize) -> Vec<Range<usize>> {
    let mut positions = vec![0..0; shards];
    for (shard, position) in page.iter().filter_map(Row::source) {
        let range = &mut positions[shard];
        range.start = if range.end == 0 { position } else { position.min(range.start) };
        range.end = range.end.max(position + 1);
    }
    positions
}
