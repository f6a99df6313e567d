//! Encodes the replies of `FT.SEARCH`, `FT.AGGREGATE` and `FT.TAGVALS`, at the node of the client.
//!
//! A row's *properties* are its named values, which RESP3 calls `extra_attributes`. The shapes are
//! those of RediSearch 2.10, and differ between the protocols:
//!
//! | reply | RESP2 | RESP3 |
//! |---|---|---|
//! | whole | an array: the total, then the rows | a map: `attributes`, `total_results`, `format`, `results`, `warning` |
//! | row of a search | key, score, sort key and properties, each an element of that array | a map: `id`, `score`, `sortkey`, `extra_attributes`, `values` |
//! | row of an aggregation | an array of names and values | a map: `extra_attributes`, `values` |
//! | `FT.TAGVALS` | an array of the tags | a set of the tags |
//!
//! With `WITHCURSOR`, the reply is an array of the page and the cursor's id. Each header must
//! announce exactly the elements that follow, or the client would lose its place among the replies.
//!
//! `resp3` selects only the shape. A null is that of RESP3 in both shapes, and the connection of a
//! RESP2 client converts it (`node-clients/connection/replies.rs`). The golden scripts in
//! `tests/scripts/replies` show whole replies.

use std::collections::BTreeSet;

use flotilla_resp::encode;

use super::{Search, clamped};
use crate::aggregate::{Output, Pipeline};
use crate::part::Row;
use crate::value::{Properties, Value};

impl Search {
    /// Appends the reply to `FT.SEARCH` for `total` matches. `rows` has the best rows of all
    /// shards, in any order, and this function cuts the page.
    ///
    /// The page is right only if each shard has sent its first [`Self::rows_per_shard`] rows, in
    /// the order that this function uses (`index/rank.rs`). Ties go by key, so the page is the same
    /// on any number of shards.
    pub(crate) fn reply(
        &self,
        mut total: usize,
        mut rows: Vec<Row>,
        resp3: bool,
        out: &mut Vec<u8>,
    ) {
        // `KNN` matches only the k nearest documents of the whole index. Each shard has sent some
        // of its own k nearest, so the rows beyond the first k by distance are no matches.
        if let Some(nearest) = self.query.nearest {
            rows.sort_by(|a, b| a.distance.total_cmp(&b.distance).then_with(|| a.key.cmp(&b.key)));
            rows.truncate(nearest.count);
            total = total.min(nearest.count);
        }
        // `rank` is a row's sort value: a field's value, a score, a distance, or null in the order
        // of keys.
        rows.sort_by(|a, b| a.rank.order(&b.rank, self.descending).then_with(|| a.key.cmp(&b.key)));
        self.reply_page(total, &rows[clamped(&self.page(), rows.len())], resp3, out);
    }

    /// Appends the reply for `total` matches, of which the `page` has these rows.
    pub(super) fn reply_page(&self, total: usize, page: &[Row], resp3: bool, out: &mut Vec<u8>) {
        // In RESP3 a row is one map. In RESP2 each item of a row is an element of the reply itself.
        let elements = if resp3 { page.len() } else { page.len() * self.items_per_row() };
        append_head(total, elements, resp3, out);
        for row in page {
            self.append_found_row(row, resp3, out);
        }
        append_tail(resp3, out);
    }

    /// Appends the complete reply for the whole result of an aggregation. With `WITHCURSOR`, that
    /// result is the only page.
    pub(crate) fn reply_aggregated(
        &self,
        pipeline: &Pipeline,
        output: Output,
        resp3: bool,
        out: &mut Vec<u8>,
    ) {
        self.reply_aggregated_page(pipeline, output, resp3, out);
        if self.cursor.is_some() {
            // The cursor id 0 tells the client that no page follows.
            encode::integer(out, 0);
        }
    }

    /// Appends the reply for a page of an aggregation.
    ///
    /// With `WITHCURSOR` the reply is not complete: the header announces the page and the cursor's
    /// id, and the caller must append that id as an integer. Only the node that holds the cursor
    /// knows the id.
    pub(super) fn reply_aggregated_page(
        &self,
        pipeline: &Pipeline,
        page: Output,
        resp3: bool,
        out: &mut Vec<u8>,
    ) {
        if self.cursor.is_some() {
            encode::array_header(out, 2);
        }
        append_head(page.total, page.rows.len(), resp3, out);
        for row in page.rows {
            append_aggregated_row(&pipeline.properties(row), resp3, out);
        }
        append_tail(resp3, out);
    }

    /// The number of items in a row of a search: the key, and those that the options add.
    fn items_per_row(&self) -> usize {
        let optional = [self.with_scores, self.with_sort_keys, !self.no_content];
        1 + optional.into_iter().map(usize::from).sum::<usize>()
    }

    /// Appends a row of `FT.SEARCH`, which must have exactly [`Self::items_per_row`] items.
    fn append_found_row(&self, row: &Row, resp3: bool, out: &mut Vec<u8>) {
        if resp3 {
            // The further entry is `values`.
            encode::map_header(out, self.items_per_row() + 1);
        }
        label("id", resp3, out);
        encode::bulk(out, &row.key);
        if self.with_scores {
            label("score", resp3, out);
            let double = if resp3 { encode::double } else { encode::double_bulk };
            double(out, row.score);
        }
        if self.with_sort_keys {
            label("sortkey", resp3, out);
            // Redis marks a number with `#`, and a text with `$`. Without `SORTBY`, a number is a
            // score or a distance, which is no sort key. Only `SORTBY` gives a text, so a text
            // needs no such guard.
            match &row.rank {
                Value::Number(number) if self.has_sort_by => {
                    encode::bulk(out, format!("#{number}"));
                }
                Value::Text(text) => encode::bulk(out, [b"$", text.as_slice()].concat()),
                _ => encode::null(out),
            }
        }
        if !self.no_content {
            append_properties(&row.properties, resp3, out);
        }
        empty_entry("values", resp3, out);
    }
}

/// Appends the reply to `FT.TAGVALS`.
pub(crate) fn reply_tags(tags: &BTreeSet<&[u8]>, resp3: bool, out: &mut Vec<u8>) {
    let header = if resp3 { encode::set_header } else { encode::array_header };
    header(out, tags.len());
    for tag in tags {
        encode::bulk(out, tag);
    }
}

/// Appends the start of a reply, up to its rows, which take this many `elements`. The caller
/// appends the rows, and then calls [`append_tail`].
fn append_head(total: usize, elements: usize, resp3: bool, out: &mut Vec<u8>) {
    if !resp3 {
        encode::array_header(out, 1 + elements);
        encode::integer(out, total as i64);
        return;
    }
    // The fifth entry, `warning`, follows the rows.
    encode::map_header(out, 5);
    empty_entry("attributes", resp3, out);
    encode::simple(out, "total_results");
    encode::integer(out, total as i64);
    encode::simple(out, "format");
    encode::simple(out, "STRING");
    encode::simple(out, "results");
    encode::array_header(out, elements);
}

/// Appends the end of a reply, after its rows. A search fails at a limit, and never returns a
/// partial result, so there is nothing to warn of.
fn append_tail(resp3: bool, out: &mut Vec<u8>) {
    empty_entry("warning", resp3, out);
}

/// Appends a row of `FT.AGGREGATE`, which is one element in both protocols.
fn append_aggregated_row(properties: &Properties, resp3: bool, out: &mut Vec<u8>) {
    if resp3 {
        encode::map_header(out, 2);
    }
    append_properties(properties, resp3, out);
    empty_entry("values", resp3, out);
}

/// Appends the properties of a row, in RESP3 with their label.
fn append_properties(properties: &Properties, resp3: bool, out: &mut Vec<u8>) {
    label("extra_attributes", resp3, out);
    named_values(properties, resp3, out);
}

/// Appends properties as a map, or in RESP2 as a flat array.
pub(super) fn named_values(properties: &Properties, resp3: bool, out: &mut Vec<u8>) {
    if resp3 {
        encode::map_header(out, properties.0.len());
    } else {
        encode::array_header(out, 2 * properties.0.len());
    }
    for (name, value) in &properties.0 {
        encode::bulk(out, name);
        value.reply(out);
    }
}

/// Appends the key of an entry, which only RESP3 has.
fn label(name: &str, resp3: bool, out: &mut Vec<u8>) {
    if resp3 {
        encode::simple(out, name);
    }
}

/// Appends an empty list that clients expect in RESP3.
fn empty_entry(name: &str, resp3: bool, out: &mut Vec<u8>) {
    if resp3 {
        encode::simple(out, name);
        encode::array_header(out, 0);
    }
}
