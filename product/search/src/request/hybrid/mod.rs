//! `FT.HYBRID`: ranks the documents by a text query and by a vector query, and fuses both lists.
//!
//! Each shard sends its best rows of each list in one part (`index/search.rs`). The origin merges
//! each list, cuts it to its window, and only then gives each row its rank. So the fused scores are
//! the same on any number of shards. Ties go by key. The fused rows then pass the stages of an
//! aggregation (`aggregate/`), all on the origin.
//!
//! `arguments.rs` has the parser, and `part.rs` defines the items of this encoding:
//!
//! | item | bytes |
//! |---|---|
//! | part | the list of the text query, then that of the vector query |
//! | list | a size; then that many times a score or a distance, and a row of the pipeline |

mod arguments;

use std::collections::BTreeMap;

use flotilla_resp::encode;

use super::Search;
use super::gatherer::Format;
use super::reply::named_values;
use crate::aggregate::{Match, Pipeline, Row, SCORE};
use crate::definition::Schema;
use crate::document::Document;
use crate::error::{Error, Result};
use crate::part::Reader;
use crate::value::Value;
use crate::vector::Metric;
use crate::work::{BYTE, LOOKUP, Work};

/// The work of sorting a row into its list, of finding its twin, and of sorting the fused row.
const FUSED_ROW_WORK: u64 = 10 * LOOKUP;
/// The position of the text query's list. The other list is that of the vector query.
const TEXT_LIST: usize = 0;

/// A parsed `FT.HYBRID`.
#[derive(Debug)]
pub(crate) struct Hybrid {
    /// The search for the best scores, and the search for the nearest vectors. The `count` of each
    /// is the length of its list.
    pub(crate) lists: [Search; 2],
    /// The properties that show a row's score in each list.
    list_names: [Option<Vec<u8>>; 2],
    /// A further name of the fused score.
    fused_name: Option<Vec<u8>>,
    /// The metric of the vector field, which turns a distance into a score.
    metric: Metric,
    fusion: Fusion,
    pub(crate) pipeline: Pipeline,
}

/// The share of the fused score that a row gets from each list that has the row.
#[derive(Clone, Copy, Debug)]
enum Fusion {
    /// 1 / (constant + rank), where the best row has the rank 1 [Cormack et al., SIGIR 2009].
    ReciprocalRank { constant: f64 },
    /// The list's weight times the row's score in that list.
    Linear { weights: [f64; 2] },
}

/// A row of one list.
#[derive(Debug)]
pub(crate) struct Listed {
    /// The score in the first list, and the distance in the second.
    pub(crate) value: f64,
    pub(crate) row: Row,
}

/// A document of either list.
struct Fused {
    score: f64,
    row: Row,
}

impl Hybrid {
    /// Reads the values that the pipeline needs of a document, on its shard. The scores are set
    /// later, when the lists are fused.
    pub(crate) fn row(
        &self,
        schema: &Schema,
        key: &[u8],
        document: Document<'_>,
        work: &mut Work,
    ) -> Result<Row> {
        work.spend(1, LOOKUP + key.len() as u64 * BYTE)?;
        work.spend(self.pipeline.inputs().len(), LOOKUP)?;
        let found = Match { key, score: 0.0, distances: &[] };
        self.pipeline.row_of_document(schema, &self.lists[TEXT_LIST].query, found, document, work)
    }

    /// Appends the reply for the parts of all shards.
    pub(super) fn merge(
        &self,
        parts: &[&[u8]],
        work: &mut Work,
        format: Format,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let mut lists = [Vec::new(), Vec::new()];
        for part in parts {
            let mut reader = Reader(part);
            for list in &mut lists {
                for _ in 0..reader.size()? {
                    list.push(Listed { value: reader.number()?, row: Row::read(&mut reader)? });
                }
            }
        }
        self.reply(lists, work, format, out)
    }

    /// Appends the reply. Each of `lists` includes its best rows, in any order.
    pub(crate) fn reply(
        &self,
        lists: [Vec<Listed>; 2],
        work: &mut Work,
        format: Format,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        work.spend(lists.iter().map(Vec::len).sum(), FUSED_ROW_WORK)?;
        let output = self.pipeline.run(self.fuse(lists)?, work)?;
        if format.is_resp3 {
            // Four entries, which RESP2 has as a flat array.
            encode::map_header(out, 4);
        } else {
            encode::array_header(out, 8);
        }
        encode::simple(out, "total_results");
        encode::integer(out, output.total as i64);
        encode::simple(out, "results");
        encode::array_header(out, output.rows.len());
        for row in output.rows {
            named_values(&self.pipeline.properties(row), format.is_resp3, out);
        }
        encode::simple(out, "warnings");
        encode::array_header(out, 0);
        encode::simple(out, "execution_time");
        let double = if format.is_resp3 { encode::double } else { encode::double_bulk };
        double(out, format.elapsed_micros as f64 / 1_000.0);
        Ok(())
    }

    /// Returns one row for each document among the best of either list, by descending fused score.
    fn fuse(&self, lists: [Vec<Listed>; 2]) -> Result<Vec<Row>> {
        let mut by_key: BTreeMap<Vec<u8>, Fused> = BTreeMap::new();
        for (list, mut rows) in lists.into_iter().enumerate() {
            let search = &self.lists[list];
            rows.sort_unstable_by(|a, b| {
                let by_value = compare(a.value, b.value, search.descending);
                by_value.then_with(|| a.row.key().cmp(&b.row.key()))
            });
            // A row beyond the window adds nothing, although its shard has sent it.
            rows.truncate(search.count);
            for (position, Listed { value, row }) in rows.into_iter().enumerate() {
                let score = if list == TEXT_LIST { value } else { similarity(self.metric, value) };
                let key = row.key().ok_or(Error::MalformedPart)?.to_vec();
                let fused = by_key.entry(key).or_insert(Fused { score: 0.0, row });
                fused.score += match self.fusion {
                    Fusion::ReciprocalRank { constant } => 1.0 / (constant + (position + 1) as f64),
                    Fusion::Linear { weights } => weights[list] * score,
                };
                if let Some(name) = &self.list_names[list] {
                    self.pipeline.give(&mut fused.row, name, score);
                }
            }
        }
        // The sort is stable, so ties stay in the order of their keys.
        let mut all: Vec<Fused> = by_key.into_values().collect();
        let descending = true;
        all.sort_by(|a, b| compare(a.score, b.score, descending));
        for Fused { score, row } in &mut all {
            for name in [SCORE].into_iter().chain(self.fused_name.as_deref()) {
                self.pipeline.give(row, name, *score);
            }
        }
        Ok(all.into_iter().map(|fused| fused.row).collect())
    }
}

/// Returns a score that falls as the distance grows, and is 1 for equal vectors of unit length.
/// Differs: Redis's score for `IP` falls with the dot product.
fn similarity(metric: Metric, distance: f64) -> f64 {
    match metric {
        Metric::L2 => 1.0 / (1.0 + distance),
        Metric::InnerProduct | Metric::Cosine => 1.0 - distance / 2.0,
    }
}

/// Compares in the order in which shards choose their best rows, which is the same on every
/// processor, also for NaN.
fn compare(a: f64, b: f64, descending: bool) -> std::cmp::Ordering {
    Value::Number(a).order(&Value::Number(b), descending)
}
