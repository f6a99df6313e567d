//! Chooses a shard's best matches: by distance, score, a field or the key.

use std::borrow::Cow;

use roaring::RoaringBitmap;

use super::Entry;
use super::search::read;
use super::select::{CELL_WORK, Selection, set_of};
use crate::document::Documents;
use crate::error::Result;
use crate::request::{Order, Search};
use crate::score::{Scorer, Statistics};
use crate::value::Value;
use crate::work::STEP;

/// The work of ranking a match, without its score.
pub(super) const HIT_WORK: u64 = CELL_WORK;
/// Comparing bytes is much faster than parsing or copying them.
const COMPARED_BYTES_PER_UNIT: usize = 8;
/// The work of one step through the keys in their order.
const KEY_STEP_WORK: u64 = 4 * STEP;

pub(super) struct Hit<'a> {
    pub(super) id: u32,
    pub(super) score: f64,
    pub(super) rank: Cow<'a, Value>,
}

impl<'a> Selection<'a> {
    /// The statistics of this shard alone.
    pub(super) fn statistics(&mut self) -> Result<Statistics> {
        let mut frequencies = Vec::new();
        for (position, term) in self.query.terms.iter().enumerate() {
            frequencies.push(match self.term_postings(position).as_slice() {
                _ if term.weight == 0.0 => 0,
                [only] => only.len(),
                several => self.union(several, &self.index.live)?.len(),
            });
        }
        Ok(Statistics { documents: self.index.live.len(), words: self.index.words, frequencies })
    }

    /// Drops the matches that can't be among the shard's rows, if that is cheaper than ranking.
    pub(super) fn contenders(
        &mut self,
        search: &Search,
        matches: RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let wanted = search.rows_per_shard();
        if wanted == 0 {
            return Ok(RoaringBitmap::new());
        }
        let is_dense = self.index.len() as u64 * KEY_STEP_WORK < matches.len() * HIT_WORK;
        if search.order != Order::Key || !is_dense || matches.len() <= wanted as u64 {
            return Ok(matches);
        }
        let mut first = Vec::new();
        for &id in self.index.ids.values() {
            if first.len() == wanted {
                break;
            }
            self.work.spend(1, KEY_STEP_WORK)?;
            if matches.contains(id) {
                first.push(id);
            }
        }
        Ok(set_of(first, &matches))
    }

    /// The matches that the shard must send, in no order.
    pub(super) fn best(
        &mut self,
        search: &Search,
        matches: RoaringBitmap,
        statistics: Option<&Statistics>,
        documents: &dyn Documents,
    ) -> Result<Vec<Hit<'a>>> {
        let entries = &self.index.entries;
        let ids = self.contenders(search, matches)?;
        self.work.spend(ids.len() as usize, HIT_WORK)?;
        let unranked = |id| Hit { id, score: 0.0, rank: Cow::Owned(Value::Null) };
        let mut hits: Vec<_> = ids.iter().map(unranked).collect();
        if let Some(statistics) = statistics {
            self.score(&mut hits, &ids, search.scorer, statistics)?;
        }
        for hit in &mut hits {
            hit.rank = match search.order {
                Order::Key => break,
                Order::Score => Cow::Owned(Value::Number(hit.score)),
                Order::Field(field) => self.rank(&entries[hit.id], field, documents)?,
                Order::Distance(probe) => {
                    Cow::Owned(self.distance(probe, hit.id)?.map_or(Value::Null, Value::Number))
                }
            };
        }
        let wanted = search.rows_per_shard();
        if hits.len() > wanted {
            hits.select_nth_unstable_by(wanted, |a, b| {
                let by_rank = a.rank.order(&b.rank, search.descending);
                by_rank.then_with(|| entries[a.id].key.cmp(&entries[b.id].key))
            });
            hits.truncate(wanted);
        }
        Ok(hits)
    }

    /// Scores one term at a time, so that a term costs nothing for a document without that term.
    fn score(
        &mut self,
        hits: &mut [Hit<'_>],
        ids: &RoaringBitmap,
        scorer: Scorer,
        statistics: &Statistics,
    ) -> Result<()> {
        let entries = &self.index.entries;
        for (position, term) in self.query.terms.iter().enumerate() {
            if term.weight == 0.0 {
                continue;
            }
            for id in self.union(&self.term_postings(position), ids)? {
                let entry = &entries[id];
                self.work.spend(1, CELL_WORK)?;
                let occurrences = self.occurrences(position, entry)?;
                let score = statistics.score(scorer, position, occurrences, entry.words as usize);
                hits[hits.partition_point(|hit| hit.id < id)].score += term.weight * score;
            }
        }
        for hit in hits {
            hit.score *= entries[hit.id].score;
        }
        Ok(())
    }

    fn occurrences(&mut self, term: usize, entry: &Entry) -> Result<f64> {
        let fields = &self.index.definition.schema.fields;
        let mut weighted = 0.0;
        self.work.spend(self.terms[term].len(), 4 * STEP)?;
        for expansion in &self.terms[term] {
            let text = entry.cell(expansion.field).words();
            self.work.spend(text.len(), expansion.lookup_work())?;
            let count = text.iter().filter(|&&word| expansion.contains(word)).count();
            weighted += count as f64 * fields[expansion.field].weight();
        }
        Ok(weighted)
    }

    fn rank(
        &mut self,
        entry: &'a Entry,
        position: usize,
        documents: &dyn Documents,
    ) -> Result<Cow<'a, Value>> {
        if let Some(&number) = entry.cell(position).numbers().first() {
            return Ok(Cow::Owned(Value::Number(number)));
        }
        let field = &self.index.definition.schema.fields[position];
        if field.keeps_rank() {
            let Ok(found) = entry.ranks.binary_search_by_key(&position, |(field, _)| *field) else {
                return Ok(Cow::Owned(Value::Null));
            };
            let (_, rank) = &entry.ranks[found];
            // Comparisons may read the whole text.
            if let Value::Text(text) = rank {
                self.work.spend(text.len() / COMPARED_BYTES_PER_UNIT, 1)?;
            }
            return Ok(Cow::Borrowed(rank));
        }
        let rank = read(documents, &entry.key, &mut |document| {
            Ok(field.rank(&field.source.select(document, self.work)?))
        })?;
        self.work.spend(1, rank.work())?;
        Ok(Cow::Owned(rank))
    }
}
