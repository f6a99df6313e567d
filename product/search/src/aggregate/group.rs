//! `GROUPBY` of an aggregation: a hash table of groups, each with an accumulator for each reducer.
//!
//! Each shard adds its rows, and writes its *partial* groups. The origin merges those of all
//! shards, and finishes each group into a row (`run.rs`). A later `GROUPBY` runs only on the
//! origin. Here a *key* is a property to group by.
//!
//! The encoding is the number of groups, and for each group the values of its keys and then its
//! accumulators (`accumulator.rs`).
//!
//! Invariant: no result depends on the order of rows or on the table's seed. Groups finish in the
//! order of their values, and among equal values the least spelling stands for the group
//! (`value.rs`).

use std::hash::{BuildHasher, Hash, Hasher};
use std::{mem, slice};

use foldhash::fast::FixedState;
use hashbrown::HashTable;
use smallvec::SmallVec;

use super::accumulator::{Accumulator, NUMBER_WORK};
use super::arrange::{spend_on_sort, too_many_rows};
use super::reducer::{Kind, Reducer};
use super::{Budget, Output, Row, Slots};
use crate::error::Result;
use crate::limits::ROWS_MAX;
use crate::part::{Reader, Writer};
use crate::value::Value;
use crate::work::{LOOKUP, STEP};

/// The work of hashing or comparing one value of a group, without its bytes.
const KEY_WORK: u64 = 3 * STEP;
/// A table with more groups than this misses the processor's cache, so each probe counts more work.
const CACHED_GROUPS_MAX: usize = 4096;

/// A `GROUPBY` step. Its rows have the values of the keys, and then the results of the reducers.
#[derive(Debug)]
pub(super) struct Grouping {
    /// The slots to group by.
    pub(super) keys: Vec<usize>,
    pub(super) reducers: Vec<Reducer>,
}

impl Grouping {
    /// The slots that the step reads.
    pub(super) fn slots_read(&self) -> Vec<usize> {
        let mut slots = self.keys.clone();
        for reducer in &self.reducers {
            slots.extend(reducer.input);
            slots.extend(reducer.by.map(|key| key.slot));
        }
        slots
    }
}

/// The groups of the rows so far.
#[derive(Debug)]
pub(crate) struct Groups<'a> {
    grouping: &'a Grouping,
    hasher: FixedState,
    /// The hash of each group's values, and the group's index in `all`. So the table grows without
    /// reading the groups.
    table: HashTable<(u64, usize)>,
    all: Vec<Group>,
    /// The accumulators of all groups, in the order of `all`: one for each reducer.
    accumulators: Vec<Accumulator>,
}

#[derive(Debug)]
struct Group {
    /// A single key lies inline, which spares each lookup and each comparison a cache miss.
    values: SmallVec<Value, 1>,
    /// The group's index in `all` before any sort, by which [`Groups::reducers_of`] finds it.
    index: usize,
}

/// One value for each key of a grouping.
type Combination<'a> = SmallVec<&'a Value, 4>;

impl<'a> Groups<'a> {
    /// No groups yet. `seed` seeds the hash table, and no result depends on it.
    pub(super) fn new(grouping: &'a Grouping, seed: u64) -> Self {
        let hasher = FixedState::with_seed(seed);
        Self {
            grouping,
            hasher,
            table: HashTable::new(),
            all: Vec::new(),
            accumulators: Vec::new(),
        }
    }

    /// Adds a row to its group, or to several if the value of a key is a list. A missing value
    /// groups as null.
    ///
    /// `position` orders the rows for `FIRST_VALUE` and `RANDOM_SAMPLE`: it must be unique, and the
    /// same on any number of shards.
    #[inline]
    pub(super) fn add(
        &mut self,
        position: &[u8],
        slots: &Slots,
        budget: &mut Budget<'_>,
    ) -> Result<()> {
        let grouping = self.grouping;
        let values: Combination<'_> =
            grouping.keys.iter().map(|&slot| slots.get(slot).unwrap_or(&Value::Null)).collect();
        let mut add_to_group = |values: &[&Value]| {
            let group = self.find_or_insert(values, budget)?;
            self.reducers_of(group)
                .try_for_each(|(it, reducer)| it.add(reducer, position, slots, budget))
        };
        if values.iter().any(|value| matches!(value, Value::List(_))) {
            return visit_combinations(&values, add_to_group);
        }
        add_to_group(&values)
    }

    /// Finds or creates the group with these values, and returns its index for
    /// [`Self::add_numbers`]. A list is not split into its elements.
    pub(crate) fn position_of<'v>(
        &mut self,
        values: impl Iterator<Item = &'v Value>,
        budget: &mut Budget<'_>,
    ) -> Result<usize> {
        self.find_or_insert(&values.collect::<Combination<'_>>(), budget)
    }

    /// Adds a row to the group with this index. The row has a number for each of
    /// [`Self::number_slots`], and `COUNT` ignores its number.
    ///
    /// The caller must have got `Some` from `number_slots`: any other reducer would panic.
    #[inline]
    pub(crate) fn add_numbers(
        &mut self,
        group: usize,
        numbers: &[f64],
        budget: &mut Budget<'_>,
    ) -> Result<()> {
        budget.work.spend(numbers.len(), NUMBER_WORK)?;
        for ((accumulator, reducer), &number) in self.reducers_of(group).zip(numbers) {
            accumulator.add_number(reducer, number, budget)?;
        }
        Ok(())
    }

    /// The slots to group by.
    pub(crate) fn key_slots(&self) -> &[usize] {
        &self.grouping.keys
    }

    /// Returns the slot that each reducer reads, which `COUNT` lacks. Returns `None` if a reducer
    /// needs more than a number.
    pub(crate) fn number_slots(&self) -> Option<Vec<Option<usize>>> {
        let slot =
            |it: &Reducer| (it.kind == Kind::Count || it.kind.is_numeric()).then_some(it.input);
        self.grouping.reducers.iter().map(slot).collect()
    }

    /// Adds the partial groups that [`Self::write`] wrote.
    pub(super) fn merge(&mut self, reader: &mut Reader<'_>, budget: &mut Budget<'_>) -> Result<()> {
        let grouping = self.grouping;
        let count = reader.size()?;
        // The count comes from another node, but each group takes a byte of the part.
        let lacking = count.min(reader.0.len()).min(ROWS_MAX).saturating_sub(self.all.len());
        self.all.reserve(lacking);
        // Each accumulator takes a byte too.
        self.accumulators.reserve((lacking * grouping.reducers.len()).min(reader.0.len()));
        self.table.reserve(lacking, |(hash, _)| *hash);
        let mut values = Vec::with_capacity(grouping.keys.len());
        for _ in 0..count {
            values.clear();
            for _ in &grouping.keys {
                values.push(reader.value()?);
            }
            budget.work.spend(1 + values.len() + grouping.reducers.len(), LOOKUP)?;
            let position = self.position_of(values.iter(), budget)?;
            for (accumulator, reducer) in self.reducers_of(position) {
                accumulator.merge(reducer, reader, budget)?;
            }
        }
        Ok(())
    }

    /// Appends the number of groups, and then each partial group.
    pub(super) fn write(mut self, writer: &mut Writer, budget: &mut Budget<'_>) -> Result<()> {
        writer.size(self.all.len());
        for group in mem::take(&mut self.all) {
            budget.work.spend(1 + self.grouping.reducers.len(), LOOKUP)?;
            for value in &group.values {
                writer.value(value);
            }
            for (accumulator, _) in self.take_reducers_of(group.index) {
                accumulator.write(writer);
            }
        }
        Ok(())
    }

    /// Returns a row for each of the first `rows_max` groups, in the order of the groups' values.
    pub(super) fn finish(mut self, rows_max: usize, budget: &mut Budget<'_>) -> Result<Output> {
        let total = self.all.len();
        let values = self.all.iter().flat_map(|group| &group.values);
        let bytes = values.map(Value::heap_bytes).sum();
        spend_on_sort(self.all.len(), self.grouping.keys.len(), bytes, budget)?;
        let by_values = |a: &Group, b: &Group| a.values.cmp(&b.values);
        if rows_max < total {
            self.all.select_nth_unstable_by(rows_max, by_values);
            self.all.truncate(rows_max);
        }
        self.all.sort_unstable_by(by_values);

        let mut rows = Vec::with_capacity(self.all.len());
        for group in mem::take(&mut self.all) {
            budget.work.spend(1 + self.grouping.reducers.len(), LOOKUP)?;
            let results =
                self.take_reducers_of(group.index).map(|(it, reducer)| it.finish(reducer));
            let slots = group.values.into_iter().chain(results).collect();
            rows.push(Row { key: None, source: None, slots });
        }
        Ok(Output { total, rows })
    }

    /// The accumulators of the group with this index, each with its reducer.
    #[inline]
    fn reducers_of(&mut self, group: usize) -> impl Iterator<Item = (&mut Accumulator, &Reducer)> {
        let reducers = &self.grouping.reducers;
        self.accumulators[group * reducers.len()..].iter_mut().zip(reducers)
    }

    /// Like [`Self::reducers_of`], for a group that gets no further row.
    fn take_reducers_of(&mut self, group: usize) -> impl Iterator<Item = (Accumulator, &Reducer)> {
        let take = |it| mem::replace(it, Accumulator::Count(0));
        self.reducers_of(group).map(move |(it, reducer)| (take(it), reducer))
    }

    /// Finds or creates the group with these values, and returns its index in `all`.
    #[inline]
    fn find_or_insert(&mut self, values: &[&Value], budget: &mut Budget<'_>) -> Result<usize> {
        let mut hasher = self.hasher.build_hasher();
        let mut bytes = 0;
        for value in values {
            value.hash(&mut hasher);
            bytes += value.heap_bytes();
        }
        let hash = hasher.finish();

        // Each comparison counts as work, so values that collide on purpose only reach the limit
        // sooner.
        let mut probes = 1;
        let found = self.table.find(hash, |&(known, index)| {
            probes += 1;
            known == hash && self.all[index].values.iter().eq(values.iter().copied())
        });
        let found = found.map(|(_, index)| *index);
        let miss_work = if self.all.len() > CACHED_GROUPS_MAX { LOOKUP } else { 0 };
        budget.work.spend(probes, miss_work + values.len() as u64 * KEY_WORK + bytes as u64 / 4)?;

        let Some(index) = found else { return self.insert(hash, values, bytes, budget) };
        // The least spelling stands for the group, whichever row came first.
        for (known, value) in self.all[index].values.iter_mut().zip(values) {
            if value.is_spelled_before(known) {
                budget.release(known.heap_bytes());
                budget.allocate(value.heap_bytes())?;
                *known = value.without_negative_zero();
            }
        }
        Ok(index)
    }

    /// Creates a group without rows, and returns its index. `heap_bytes` is the size of `values`.
    #[cold]
    fn insert(
        &mut self,
        hash: u64,
        values: &[&Value],
        heap_bytes: usize,
        budget: &mut Budget<'_>,
    ) -> Result<usize> {
        let index = self.all.len();
        if index == ROWS_MAX {
            return Err(too_many_rows());
        }
        let reducers = &self.grouping.reducers;
        let value_bytes = values.len() * size_of::<Value>() + heap_bytes;
        let accumulator_bytes = reducers.len() * size_of::<Accumulator>();
        budget.allocate(size_of::<(u64, Group)>() + value_bytes + accumulator_bytes)?;
        self.all.push(Group {
            values: values.iter().map(|value| value.without_negative_zero()).collect(),
            index,
        });
        self.accumulators.extend(reducers.iter().map(Accumulator::new));
        self.table.insert_unique(hash, (hash, index), |(hash, _)| *hash);
        Ok(index)
    }
}

/// Visits each combination of the elements of `values`: a row with lists joins all these groups.
/// The visitor's count of work bounds their number.
fn visit_combinations(
    values: &[&Value],
    mut visit: impl FnMut(&[&Value]) -> Result<()>,
) -> Result<()> {
    let choices: Vec<&[Value]> = values.iter().map(|value| elements(value)).collect();
    let mut chosen = vec![0; choices.len()];
    loop {
        let combination = choices.iter().zip(&chosen).map(|(list, &index)| &list[index]);
        visit(&combination.collect::<Combination<'_>>())?;
        // Counts like an odometer.
        let has_next = |&key: &usize| chosen[key] + 1 < choices[key].len();
        let Some(key) = (0..chosen.len()).find(has_next) else { return Ok(()) };
        chosen[key] += 1;
        chosen[..key].fill(0);
    }
}

/// The values of a key that each make a group. An empty list counts as null.
fn elements(value: &Value) -> &[Value] {
    match value {
        Value::List(list) if list.is_empty() => &[Value::Null],
        Value::List(list) => list,
        _ => slice::from_ref(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aggregate::Memory;
    use crate::work::Work;

    /// The counted memory after rows with these spellings of one number. The number is both the
    /// key of the group and the input of `TOLIST`.
    fn bytes_after(spellings: &[&str]) -> usize {
        let list = Reducer { kind: Kind::ToList, input: Some(0), by: None, opens_lists: false };
        let grouping = Grouping { keys: vec![0], reducers: vec![list] };
        let mut groups = Groups::new(&grouping, 0);
        let mut work = Work::up_to(u64::MAX);
        let budget = &mut Budget { work: &mut work, memory: &mut Memory::up_to(None) };
        for spelling in spellings {
            let mut slots = Slots::default();
            slots.set(0, Some(Value::Number(1.0).shown_as(spelling.as_bytes().to_vec())));
            groups.add(spelling.as_bytes(), &slots, budget).expect("the rows are small");
        }
        budget.bytes()
    }

    #[test]
    fn replaced_spelling_counts_no_memory() {
        assert_eq!(bytes_after(&["[1,30]", "[1,2]"]), bytes_after(&["[1,2]"]));
    }
}
