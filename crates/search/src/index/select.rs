//! Evaluates a filter to a set of ids.
//!
//! Each filter is evaluated *within* the candidates that are left, and an intersection begins with
//! its most selective operand. So the cost follows that operand, not the size of the index.

use std::ops::RangeInclusive;

use roaring::RoaringBitmap;

use super::column::Cell;
use super::nearest::Probing;
use super::postings::Postings;
use super::{Entry, Index, KEY_WORK};
use crate::error::Result;
use crate::pattern::Pattern;
use crate::query::{Filter, Query};
use crate::text::Proximity;
use crate::work::{LOOKUP, STEP, Work};

/// A range with this many values counts as unselective, since a B-tree can't count faster.
const COUNTED_MAX: usize = 256;
/// The work of reading an id from a tree or a list, and of sorting that id into a set.
const ID_WORK: u64 = 8 * STEP;
/// The work of finding a document's cell.
pub(super) const CELL_WORK: u64 = 3 * LOOKUP;

/// The words of one field that a term matches: at least one, in ascending order.
pub(super) struct Expansion {
    pub(super) field: usize,
    pub(super) words: Vec<u32>,
}

impl Expansion {
    pub(super) fn contains(&self, word: u32) -> bool {
        self.words.binary_search(&word).is_ok()
    }

    /// The work of [`Self::contains`].
    pub(super) fn lookup_work(&self) -> u64 {
        const HALVING: u64 = 2;
        HALVING * u64::from(self.words.len().ilog2() + 1)
    }
}

/// The evaluation of one query on one index.
pub(super) struct Selection<'a> {
    pub(super) index: &'a Index,
    pub(super) query: &'a Query,
    pub(super) work: &'a mut Work,
    /// The expansions of each term, in the order of their fields.
    pub(super) terms: Vec<Vec<Expansion>>,
    /// The distances that are known so far.
    pub(super) probing: Probing<'a>,
    /// Only while planning: each vector clause notes its probe and candidates, and passes them all.
    pub(super) planned: Option<Vec<(usize, RoaringBitmap)>>,
}

impl<'a> Selection<'a> {
    pub(super) fn new(index: &'a Index, query: &'a Query, work: &'a mut Work) -> Result<Self> {
        let mut terms = Vec::new();
        for term in &query.terms {
            let mut expansions = Vec::new();
            for &field in term.fields.iter() {
                let dictionary = index.columns[field].dictionary();
                let words = dictionary.expand(&term.pattern, term.stem.as_deref(), work)?;
                if !words.is_empty() {
                    expansions.push(Expansion { field, words });
                }
            }
            terms.push(expansions);
        }
        Ok(Self { index, query, work, terms, probing: Probing::default(), planned: None })
    }

    /// The documents that pass the query's filter.
    pub(super) fn filtered(&mut self) -> Result<RoaringBitmap> {
        self.select(&self.query.filter, &self.index.live)
    }

    pub(super) fn select(
        &mut self,
        filter: &Filter,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let index = self.index;
        let selected = match filter {
            _ if within.is_empty() => RoaringBitmap::new(),
            Filter::Nothing => RoaringBitmap::new(),
            Filter::All => within.clone(),
            Filter::And(children) => self.intersection(children, within)?,
            Filter::Or(children) => {
                let mut union = RoaringBitmap::new();
                for child in children {
                    union |= self.select(child, within)?;
                    self.work.spend(1, set_work(&union))?;
                }
                union
            }
            Filter::Not(child) => self.complement(child, within)?,
            Filter::Term(term) => self.union(&self.term_postings(*term), within)?,
            Filter::Near { groups, proximity } => self.near(groups, *proximity, within)?,
            Filter::Tags { field, patterns } => {
                let postings = self.tag_postings(*field, patterns)?;
                self.union(&postings, within)?
            }
            Filter::Numbers { field, range } => {
                match self.between(*field, range.clone(), within)? {
                    Some(ids) => ids,
                    None => self.with_cell(*field, within, &|cell| {
                        cell.numbers().iter().any(|number| range.contains(number))
                    })?,
                }
            }
            Filter::Places { field, circle } => {
                let band = self.between(*field, circle.latitudes(), within)?;
                self.with_cell(*field, band.as_ref().unwrap_or(within), &|cell| {
                    cell.places().iter().any(|&place| circle.contains(place))
                })?
            }
            Filter::VectorRange(probe) => self.in_radius(*probe, within)?,
            Filter::Missing { field } => within & &index.missing[field],
            Filter::Keys(keys) => {
                self.work.spend(keys.len(), KEY_WORK)?;
                let ids = keys.iter().filter_map(|key| index.ids.get(key.as_slice()));
                set_of(ids.copied().collect(), within)
            }
        };
        self.work.spend(1, set_work(&selected))?;
        Ok(selected)
    }

    fn intersection(
        &mut self,
        children: &[Filter],
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let mut by_size = Vec::new();
        for (position, child) in children.iter().enumerate() {
            by_size.push((self.size(child)?, position));
        }
        by_size.sort_unstable();
        let mut left = None;
        for (_, position) in by_size {
            left = Some(self.select(&children[position], left.as_ref().unwrap_or(within))?);
        }
        Ok(left.expect("an intersection has operands"))
    }

    fn complement(&mut self, child: &Filter, within: &RoaringBitmap) -> Result<RoaringBitmap> {
        let scans = self.planned.as_ref().map(Vec::len);
        let excluded = self.select(child, within)?;
        // A plan knows no distances, so a vector clause must exclude nothing.
        let is_unknown = scans != self.planned.as_ref().map(Vec::len);
        Ok(if is_unknown { within.clone() } else { within - excluded })
    }

    /// A guess of the number of matches. Filters that test every candidate come last.
    fn size(&mut self, filter: &Filter) -> Result<u64> {
        self.work.spend(1, LOOKUP)?;
        let all = self.index.len() as u64;
        Ok(match filter {
            Filter::Nothing => 0,
            Filter::All => all,
            Filter::Not(child) => self.size(child)?.max(all),
            Filter::And(children) => self.sizes(children)?.into_iter().fold(u64::MAX, u64::min),
            Filter::Or(children) => self.sizes(children)?.into_iter().fold(0, u64::saturating_add),
            Filter::Term(term) => self.postings_size(&self.term_postings(*term))?,
            Filter::Tags { field, patterns } => {
                let postings = self.tag_postings(*field, patterns)?;
                self.postings_size(&postings)?
            }
            Filter::Numbers { field, range } => self.range_size(*field, range.clone())?,
            Filter::Places { field, circle } => self.range_size(*field, circle.latitudes())?,
            Filter::Missing { field } => self.index.missing[field].len(),
            Filter::Keys(keys) => keys.len() as u64,
            Filter::Near { .. } | Filter::VectorRange(_) => u64::MAX,
        })
    }

    fn sizes(&mut self, filters: &[Filter]) -> Result<Vec<u64>> {
        filters.iter().map(|filter| self.size(filter)).collect()
    }

    fn postings_size(&mut self, postings: &[&Postings]) -> Result<u64> {
        self.work.spend(postings.len(), LOOKUP)?;
        Ok(postings.iter().map(|ids| ids.len()).sum())
    }

    fn range_size(&mut self, field: usize, range: RangeInclusive<f64>) -> Result<u64> {
        let count = self.index.columns[field].between(range).take(COUNTED_MAX).count();
        self.work.spend(count, STEP)?;
        Ok(if count < COUNTED_MAX { count } else { self.index.len() } as u64)
    }

    pub(super) fn term_postings(&self, term: usize) -> Vec<&'a Postings> {
        let mut postings = Vec::new();
        for Expansion { field, words } in &self.terms[term] {
            let dictionary = self.index.columns[*field].dictionary();
            postings.extend(words.iter().map(|&word| dictionary.postings(word)));
        }
        postings
    }

    fn tag_postings(&mut self, field: usize, patterns: &[Pattern]) -> Result<Vec<&'a Postings>> {
        let dictionary = self.index.columns[field].dictionary();
        let mut postings = Vec::new();
        for pattern in patterns {
            let tags = dictionary.expand(pattern, None, self.work)?;
            postings.extend(tags.into_iter().map(|tag| dictionary.postings(tag)));
        }
        Ok(postings)
    }

    pub(super) fn union(
        &mut self,
        postings: &[&Postings],
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let mut listed = Vec::new();
        let mut union = RoaringBitmap::new();
        let candidates = within.len();
        self.work.spend(postings.len(), LOOKUP)?;
        for ids in postings {
            match ids {
                Postings::Few { ids, .. } if candidates * LOOKUP < ids.len() as u64 * ID_WORK => {
                    self.work.spend(candidates as usize, LOOKUP)?;
                    listed.extend(within.iter().filter(|id| ids.binary_search(id).is_ok()));
                }
                Postings::Few { ids, .. } => {
                    self.work.spend(ids.len(), ID_WORK)?;
                    listed.extend_from_slice(ids);
                }
                // An intersection of two sparse sets would read both in full.
                Postings::Many(ids) if candidates * ID_WORK < ids.len().min(set_work(ids)) => {
                    self.work.spend(candidates as usize, ID_WORK)?;
                    listed.extend(within.iter().filter(|&id| ids.contains(id)));
                }
                Postings::Many(ids) => {
                    union |= ids & within;
                    self.work.spend(1, set_work(ids) + set_work(&union))?;
                }
            }
        }
        Ok(union | set_of(listed, within))
    }

    /// The candidates with a value in `range`, or `None` if testing each candidate is cheaper.
    fn between(
        &mut self,
        field: usize,
        range: RangeInclusive<f64>,
        within: &RoaringBitmap,
    ) -> Result<Option<RoaringBitmap>> {
        let ids_max = (within.len() * CELL_WORK / ID_WORK) as usize;
        let mut ids = Vec::new();
        for id in self.index.columns[field].between(range) {
            if ids.len() == ids_max {
                return Ok(None);
            }
            self.work.spend(1, ID_WORK)?;
            ids.push(id);
        }
        Ok(Some(set_of(ids, within)))
    }

    fn with_cell(
        &mut self,
        field: usize,
        within: &RoaringBitmap,
        passes: &dyn Fn(&Cell) -> bool,
    ) -> Result<RoaringBitmap> {
        self.those(within, &|this, id| {
            let cell = this.index.entries[id].cell(field);
            this.work.spend(1, CELL_WORK + cell.numbers().len() as u64)?;
            this.work.spend(cell.places().len(), LOOKUP)?;
            Ok(passes(cell))
        })
    }

    fn those(
        &mut self,
        within: &RoaringBitmap,
        passes: &dyn Fn(&mut Self, u32) -> Result<bool>,
    ) -> Result<RoaringBitmap> {
        let mut ids = RoaringBitmap::new();
        for id in within {
            if passes(self, id)? {
                ids.insert(id);
            }
        }
        Ok(ids)
    }

    fn near(
        &mut self,
        groups: &[Vec<usize>],
        proximity: Proximity,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let entries = &self.index.entries;
        self.those(within, &|this, id| this.has_near(&entries[id], groups, proximity))
    }

    fn has_near(
        &mut self,
        entry: &Entry,
        groups: &[Vec<usize>],
        proximity: Proximity,
    ) -> Result<bool> {
        self.work.spend(1, CELL_WORK + entry.cells.len() as u64)?;
        for (field, cell) in &entry.cells {
            self.work.spend(cell.words().len(), 1)?;
            for text in cell.texts() {
                let positions = groups.iter().map(|group| self.positions(group, *field, text));
                let positions = positions.collect::<Result<Vec<_>>>()?;
                let starts: usize = positions.iter().map(Vec::len).sum();
                self.work.spend(starts * groups.len(), STEP)?;
                if proximity.holds(&positions) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// The positions at which a text of `field` has one of `terms`.
    fn positions(&mut self, terms: &[usize], field: usize, text: &[u32]) -> Result<Vec<usize>> {
        self.work.spend(terms.len(), LOOKUP)?;
        let mut expansions = Vec::new();
        for &term in terms {
            let of_term = &self.terms[term];
            if let Ok(found) = of_term.binary_search_by_key(&field, |it| it.field) {
                self.work.spend(text.len(), STEP + of_term[found].lookup_work())?;
                expansions.push(&of_term[found]);
            }
        }
        if expansions.is_empty() {
            return Ok(Vec::new());
        }
        let is_wanted = |word| expansions.iter().any(|it| it.contains(word));
        Ok((0..text.len()).filter(|&position| is_wanted(text[position])).collect())
    }
}

/// The set of the `ids` that are candidates.
pub(super) fn set_of(mut ids: Vec<u32>, within: &RoaringBitmap) -> RoaringBitmap {
    ids.retain(|&id| within.contains(id));
    ids.sort_unstable();
    ids.into_iter().collect()
}

/// The work of one operation on a whole set.
fn set_work(ids: &RoaringBitmap) -> u64 {
    LOOKUP + ids.serialized_size() as u64 / 2
}
