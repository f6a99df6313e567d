//! A fast path of `GROUPBY` on a shard: straight from the index, without a row for each match.
//!
//! This path serves a first step that groups by [sort values](super::sort_values), and whose
//! reducers count or read numeric fields. An integer code stands for each value to group by. A
//! small cache finds a group by the codes alone.
//!
//! A match that lacks one of these values is returned to `aggregate.rs`, and takes the path of
//! rows. So is a match whose key is a number with more digits than a reply shows. Both paths fill
//! the same groups, and the order of matches changes no result.

use roaring::RoaringBitmap;
use smallvec::SmallVec;

use super::Index;
use super::by_id::ById;
use super::sort_values::SortValues;
use crate::aggregate::{Budget, Groups, Input};
use crate::error::Result;
use crate::work::LOOKUP;

/// The most groups that are found by their codes alone. Their memory fits a processor's cache.
const RECENT_GROUPS_MAX: u64 = 1024;
/// 2⁶⁴ divided by the golden ratio, for Fibonacci hashing.
const HASH_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

/// The sort values that a `GROUPBY` reads.
pub(super) struct GroupColumns<'a> {
    /// The input and the sort values of each key.
    keys: Vec<(&'a Input, &'a SortValues)>,
    /// The numbers of each reducer. `COUNT` has none.
    reduced: Vec<Option<&'a ById<f64>>>,
    /// The work of reading one sort value, in the units of `work.rs`.
    value_work: u64,
}

impl<'a> GroupColumns<'a> {
    /// Finds the sort values of the `inputs` that `groups` read. Returns `None` if the groups need
    /// rows.
    pub(super) fn new(
        index: &'a Index,
        inputs: &[&'a Input],
        groups: &Groups<'_>,
        matches: &RoaringBitmap,
    ) -> Option<Self> {
        let column = |slot: usize| {
            let input = *inputs.iter().find(|input| input.slot == slot)?;
            Some((input, &index.sort_values[input.field_in_index(&index.definition.schema)?]))
        };
        let keys = groups.key_slots().iter().map(|&slot| column(slot)).collect::<Option<_>>()?;
        let mut reduced = Vec::new();
        for slot in groups.number_slots()? {
            reduced.push(match slot {
                Some(slot) => Some(&column(slot)?.1.numbers()?.firsts),
                None => None,
            });
        }
        Some(Self { keys, reduced, value_work: index.sort_value_work(matches) })
    }

    /// Adds matches to their groups, and returns those that need a row.
    pub(super) fn add(
        &self,
        matches: &RoaringBitmap,
        groups: &mut Groups<'_>,
        budget: &mut Budget<'_>,
    ) -> Result<RoaringBitmap> {
        let columns = self.keys.len() + self.reduced.iter().flatten().count();
        let mut recent = RecentGroups::new(self.keys.len(), matches.len());
        let mut codes = vec![0; self.keys.len()];
        let mut numbers = vec![0.0; self.reduced.len()];
        let mut rest = RoaringBitmap::new();
        for id in matches {
            budget.work.spend(1 + columns, self.value_work)?;
            let has_all_values = self.read(id, &mut codes, &mut numbers);
            // `None` means that the match needs a row: a value is missing, or only the document has
            // a key's digits.
            let group = if has_all_values {
                recent.get_or_find(&codes, || self.group(id, groups, budget))?
            } else {
                None
            };
            match group {
                Some(group) => groups.add_numbers(group, &numbers, budget)?,
                None => _ = rest.insert(id),
            }
        }
        Ok(rest)
    }

    /// Reads the codes of a match's keys and the numbers of its reducers. Returns false if the
    /// match lacks one of them.
    #[inline]
    fn read(&self, id: u32, codes: &mut [u64], numbers: &mut [f64]) -> bool {
        for (code, (_, column)) in codes.iter_mut().zip(&self.keys) {
            let Some(found) = column.code(id) else { return false };
            *code = found;
        }
        for (number, column) in numbers.iter_mut().zip(&self.reduced) {
            if let Some(column) = column {
                let Some(found) = column.get(id) else { return false };
                *number = found;
            }
        }
        true
    }

    /// Finds or creates the group of a match, and returns its position. Returns `None` if a key has
    /// digits that only the document knows.
    fn group(
        &self,
        id: u32,
        groups: &mut Groups<'_>,
        budget: &mut Budget<'_>,
    ) -> Result<Option<usize>> {
        budget.work.spend(1 + self.keys.len(), LOOKUP / 2)?;
        let mut values = SmallVec::<_, 4>::new();
        for (input, column) in &self.keys {
            let value = column.get(id).expect("the match has a code for each key");
            if input.needs_spelling_of(&value) {
                return Ok(None);
            }
            values.push(value);
        }
        groups.position_of(values.iter().map(AsRef::as_ref), budget).map(Some)
    }
}

/// A direct-mapped cache from the codes of keys to the positions of groups. A hit compares all
/// codes, so a collision only costs a lookup by the values.
struct RecentGroups {
    /// The codes of each line, one line after the other.
    codes: Vec<u64>,
    /// The group of each line. The number of lines is a power of 2.
    groups: Vec<Option<usize>>,
}

impl RecentGroups {
    fn new(keys: usize, matches: u64) -> Self {
        let lines = matches.min(RECENT_GROUPS_MAX).next_power_of_two() as usize;
        Self { codes: vec![0; lines * keys], groups: vec![None; lines] }
    }

    /// Returns the cached group of these codes, or else caches and returns the result of `find`. A
    /// `None` is looked up again each time.
    #[inline]
    fn get_or_find(
        &mut self,
        codes: &[u64],
        find: impl FnOnce() -> Result<Option<usize>>,
    ) -> Result<Option<usize>> {
        let hash = codes.iter().fold(0, |hash: u64, code| (hash ^ code).wrapping_mul(HASH_FACTOR));
        // Only the highest bits of a product depend on all bits of its factors.
        let line = (hash >> (u64::BITS - RECENT_GROUPS_MAX.ilog2())) as usize;
        let line = line & (self.groups.len() - 1);
        let known = &mut self.codes[line * codes.len()..][..codes.len()];
        if self.groups[line].is_none() || !known.iter().eq(codes) {
            known.copy_from_slice(codes);
            self.groups[line] = find()?;
        }
        Ok(self.groups[line])
    }
}
