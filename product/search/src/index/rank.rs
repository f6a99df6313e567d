//! Chooses a shard's best matches for `FT.SEARCH` and `FT.HYBRID`: by distance, score, a field or
//! the key.
//!
//! The origin cuts the page from the hits of all shards. So each shard needs its best
//! [`Search::rows_per_shard`] matches, and [`QueryEvaluation::best`] finds them in three steps:
//!
//! 1. In the order of keys, a walk through the sorted keys may meet enough matches early.
//! 2. A *shortlist* drops the matches that a cheap integer puts behind the page.
//! 3. [`Best`] keeps the best of the rest, by their full sort values. In the order of scores,
//!    `top_scores.rs` skips the matches that can't be among those.
//!
//! Invariant: the hits are exactly the first matches in the order of the reply, in which ties go by
//! key. The first two steps only save work. No step may break a tie by id, since ids depend on
//! history.

use std::borrow::Cow;
use std::cmp::Ordering;

use roaring::RoaringBitmap;

use super::Entry;
use super::column::sort_key;
use super::search::read;
use super::select::{CELL_WORK, QueryEvaluation, set_of};
use super::slab::Slab;
use crate::document::Documents;
use crate::error::Result;
use crate::request::{Order, Search};
use crate::score::{Scorer, Statistics};
use crate::value::Value;
use crate::work::{LOOKUP, STEP};

/// The work of ranking a match, without its score.
pub(super) const HIT_WORK: u64 = CELL_WORK;
/// Comparing bytes is much faster than parsing or copying them.
const COMPARED_BYTES_PER_UNIT: usize = 8;
/// The work of one step through the keys in their order.
const KEY_STEP_WORK: u64 = 4 * STEP;
/// Ranking a match by its key usually takes the time of this many steps, since the cache misses of
/// several matches overlap.
const KEY_STEPS_PER_HIT: u64 = 3;
/// A shortlist is made only if there are at least this many matches for each wanted row. With
/// fewer, it would keep more than half of them.
const SHORTLIST_FACTOR_MIN: u64 = 2;

/// A match with the value by which it is ordered.
pub(super) struct Hit<'a> {
    pub(super) id: u32,
    /// The score, or 0 if the reply does not depend on scores.
    pub(super) score: f64,
    /// The sort value: a score, a distance, a field's value, or null in the order of keys.
    pub(super) rank: Cow<'a, Value>,
}

impl Hit<'_> {
    /// A hit that ranks by its score.
    pub(super) fn scored(id: u32, score: f64) -> Self {
        Self { id, score, rank: Cow::Owned(Value::Number(score)) }
    }
}

/// Compares two hits by their documents' keys.
fn order_of_keys(entries: &Slab<Entry>, a: &Hit<'_>, b: &Hit<'_>) -> Ordering {
    entries[a.id].cmp_keys(&entries[b.id])
}

/// Keeps the best of the hits that it is offered, in constant time for each on average.
pub(super) struct Best<'a> {
    /// The number of hits to keep: at least one.
    pub(super) wanted: usize,
    descending: bool,
    entries: &'a Slab<Entry>,
    /// At most twice as many as are wanted.
    hits: Vec<Hit<'a>>,
    /// Whether `hits` has been cut. The hit at `wanted - 1` is then the worst that the last cut has
    /// kept, and a new hit must beat that one.
    is_cut: bool,
}

impl<'a> Best<'a> {
    /// Keeps a hit, unless enough better ones are known.
    pub(super) fn offer(&mut self, hit: Hit<'a>) {
        if self.is_cut && self.order()(&hit, &self.hits[self.wanted - 1]).is_gt() {
            return;
        }
        self.hits.push(hit);
        if self.hits.len() == 2 * self.wanted {
            self.cut();
        }
    }

    /// Returns the score of the worst of the wanted hits, or `None` while there are too few hits.
    pub(super) fn last_score(&mut self) -> Option<f64> {
        self.cut();
        self.hits.get(self.wanted - 1).map(|hit| hit.score)
    }

    /// Drops all but the wanted hits, and moves the worst of those to the end.
    fn cut(&mut self) {
        // The first cut needs `wanted` hits, and a later one needs a new hit.
        if self.hits.len() >= self.wanted + usize::from(self.is_cut) {
            let order = self.order();
            self.hits.select_nth_unstable_by(self.wanted - 1, order);
            self.hits.truncate(self.wanted);
            self.is_cut = true;
        }
    }

    /// The order of a reply. Ties go by key, since ids depend on history.
    fn order(&self) -> impl Fn(&Hit<'a>, &Hit<'a>) -> Ordering + use<'a> {
        let entries = self.entries;
        let descending = self.descending;
        move |a, b| {
            let by_rank = a.rank.order(&b.rank, descending);
            by_rank.then_with(|| order_of_keys(entries, a, b))
        }
    }
}

impl<'a> QueryEvaluation<'a> {
    /// Returns the matches that may be among the shard's rows. In the order of keys, these are the
    /// first matches of a walk through the keys, if that walk is cheaper than ranking. Otherwise
    /// all matches stay.
    pub(super) fn contenders(
        &mut self,
        search: &Search,
        matches: RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let wanted = search.rows_per_shard();
        if wanted == 0 {
            return Ok(RoaringBitmap::new());
        }
        // A walk through the keys finds the best matches only in the order of keys.
        if search.order != Order::Key {
            return Ok(matches);
        }
        // All matches are rows, so a walk would drop none.
        if matches.len() <= wanted as u64 {
            return Ok(matches);
        }
        // The walk fills the page after about this many steps, if the matches are spread evenly
        // among the keys. With rare matches, ranking them all is cheaper.
        let expected_steps = wanted as u64 * self.index.len() as u64 / matches.len().max(1);
        if expected_steps > matches.len() * KEY_STEPS_PER_HIT {
            return Ok(matches);
        }
        // All matches may have late keys, so the walk gives up once it has cost as much as ranking.
        let steps_max = matches.len() * HIT_WORK / KEY_STEP_WORK;
        let mut first = Vec::new();
        for &id in self.index.ids.values().take(steps_max as usize) {
            self.work.spend(1, KEY_STEP_WORK)?;
            if matches.contains(id) {
                first.push(id);
            }
            if first.len() == wanted {
                return Ok(set_of(first, &matches));
            }
        }
        Ok(matches)
    }

    /// Returns the hits that the shard must send, in no order. Without `statistics`, all scores
    /// are 0.
    pub(super) fn best(
        &mut self,
        search: &Search,
        matches: RoaringBitmap,
        statistics: Option<&Statistics>,
        documents: &dyn Documents,
    ) -> Result<Vec<Hit<'a>>> {
        let ids = self.contenders(search, matches)?;
        // This also covers a page of no rows. From here on, at least one hit is wanted.
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let ids = self.shortlist(search, ids)?;
        let mut best = Best {
            wanted: search.rows_per_shard().min(ids.len() as usize),
            descending: search.descending,
            entries: &self.index.entries,
            hits: Vec::new(),
            is_cut: false,
        };
        if let (Order::Score, Some(statistics)) = (search.order, statistics) {
            assert!(search.descending, "the highest scores come first");
            self.offer_top_scores(ids, &self.formula(search.scorer, statistics), &mut best)?;
            best.cut();
            return Ok(best.hits);
        }
        self.work.spend(ids.len() as usize, HIT_WORK)?;
        for id in &ids {
            let rank = match search.order {
                Order::Key => Cow::Owned(Value::Null),
                // Without statistics, all matches tie.
                Order::Score => Cow::Owned(Value::Number(0.0)),
                Order::Field(field) => self.rank(id, field, documents)?,
                Order::Distance(probe) => {
                    Cow::Owned(self.distance(probe, id)?.map_or(Value::Null, Value::Number))
                }
            };
            best.offer(Hit { id, score: 0.0, rank });
        }
        best.cut();
        let mut hits = best.hits;
        // The scores have no say in this order, so only the rows need theirs.
        if let Some(statistics) = statistics {
            hits.sort_unstable_by_key(|hit| hit.id);
            let ids = hits.iter().map(|hit| hit.id).collect();
            self.score(&mut hits, &ids, search.scorer, statistics)?;
        }
        Ok(hits)
    }

    /// Drops the matches that are behind the page by the first bytes of their keys, or by their
    /// numbers. All matches that tie with the page's last one stay, for their whole keys to decide.
    fn shortlist(&mut self, search: &Search, ids: RoaringBitmap) -> Result<RoaringBitmap> {
        let index = self.index;
        let wanted = search.rows_per_shard();
        if ids.len() / SHORTLIST_FACTOR_MIN < wanted as u64 {
            return Ok(ids);
        }
        match search.order {
            Order::Key => {
                self.work.spend(ids.len() as usize, LOOKUP / 2)?;
                Ok(least(&ids, wanted, |id| index.entries[id].key_head))
            }
            Order::Field(field) => {
                let Some(numbers) = index.sort_values[field].numbers() else { return Ok(ids) };
                self.work.spend(ids.len() as usize, STEP + index.sort_value_work(&ids))?;
                let sign = if search.descending { -1 } else { 1 };
                // A document without a number is last in both directions.
                let order = |id| numbers.firsts.get(id).map_or(i64::MAX, |it| sign * sort_key(it));
                Ok(least(&ids, wanted, order))
            }
            Order::Score | Order::Distance(_) => Ok(ids),
        }
    }

    /// Sets the scores of `hits`, which are those of `ids` in ascending order.
    pub(super) fn score(
        &mut self,
        hits: &mut [Hit<'_>],
        ids: &RoaringBitmap,
        scorer: Scorer,
        statistics: &Statistics,
    ) -> Result<()> {
        let mut hits = hits.iter_mut();
        self.visit_scores(ids, &self.formula(scorer, statistics), |id, score| {
            let hit = hits.next().expect("each id has a hit");
            assert_eq!(hit.id, id, "hits have the order of their ids");
            hit.score = score;
        })
    }

    /// Returns the sort value of a document in the field at `position`. Reads the document unless
    /// the index keeps that field's sort values.
    fn rank(
        &mut self,
        id: u32,
        position: usize,
        documents: &dyn Documents,
    ) -> Result<Cow<'a, Value>> {
        let index = self.index;
        let field = &index.definition.schema.fields[position];
        if field.keeps_sort_values() {
            let rank = index.sort_values[position].get(id).unwrap_or(Cow::Owned(Value::Null));
            // Comparisons may read the whole text.
            self.work.spend(rank.heap_bytes() / COMPARED_BYTES_PER_UNIT, 1)?;
            return Ok(rank);
        }
        let rank = read(documents, &index.entries[id].key, &mut |document| {
            Ok(field.rank(&field.source.select(document, self.work)?))
        })?;
        self.work.spend(1, rank.work())?;
        Ok(Cow::Owned(rank))
    }
}

/// Returns the `wanted` ids that are least in `order`, and all that tie with those. `ids` must have
/// at least `wanted` members, and `wanted` must be above 0.
fn least<T: Copy + Ord>(
    ids: &RoaringBitmap,
    wanted: usize,
    order: impl Fn(u32) -> T,
) -> RoaringBitmap {
    assert!(wanted > 0 && ids.len() >= wanted as u64, "a shortlist has more matches than rows");
    let cut = |kept: &mut Vec<(T, u32)>| {
        let (_, nth, _) = kept.select_nth_unstable(wanted - 1);
        let (last, _) = *nth;
        kept.retain(|(value, _)| *value <= last);
        last
    };
    let mut kept = Vec::new();
    let mut kept_max = 2 * wanted;
    let mut last = None;
    for id in ids {
        let value = order(id);
        if last.is_some_and(|last| value > last) {
            continue;
        }
        kept.push((value, id));
        if kept.len() == kept_max {
            last = Some(cut(&mut kept));
            // Ties may keep far more than are wanted. Doubling keeps the time for each id constant.
            kept_max = 2 * kept.len();
        }
    }
    cut(&mut kept);
    set_of(kept.into_iter().map(|(_, id)| id).collect(), ids)
}
