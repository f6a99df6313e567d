//! `GROUPBY`: a hash table of groups, each with an accumulator for each reducer.
//!
//! A partial group in a part is the values of its keys, and then its accumulators.

use std::hash::{BuildHasher, Hash, Hasher};
use std::slice;

use foldhash::fast::FixedState;
use hashbrown::HashTable;
use smallvec::SmallVec;

use super::accumulator::Accumulator;
use super::arrange::{spend_on_sort, too_many_rows};
use super::reducer::Reducer;
use super::{Budget, Output, Row, Slots};
use crate::error::Result;
use crate::limits::ROWS_MAX;
use crate::part::{Reader, Writer};
use crate::value::Value;
use crate::work::{LOOKUP, STEP};

/// The work of hashing or comparing one value of a group, without its bytes.
const KEY_WORK: u64 = 3 * STEP;
/// A table with more groups than this misses the processor's cache.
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
pub(super) struct Groups<'a> {
    grouping: &'a Grouping,
    hasher: FixedState,
    /// The position of each group in `all`.
    table: HashTable<usize>,
    all: Vec<Group>,
}

#[derive(Debug)]
struct Group {
    hash: u64,
    values: Vec<Value>,
    accumulators: Vec<Accumulator>,
}

/// One value for each key of a grouping.
type Combination<'a> = SmallVec<[&'a Value; 4]>;

impl<'a> Groups<'a> {
    /// No result depends on `seed`.
    pub(super) fn new(grouping: &'a Grouping, seed: u64) -> Self {
        let hasher = FixedState::with_seed(seed);
        Self { grouping, hasher, table: HashTable::new(), all: Vec::new() }
    }

    /// Adds a row to its groups. `position` orders the rows, and no two rows have the same.
    #[inline]
    pub(super) fn add(
        &mut self,
        position: &[u8],
        slots: &Slots,
        budget: &mut Budget<'_>,
    ) -> Result<()> {
        let keys = self.grouping.keys.iter();
        let values: Combination<'_> =
            keys.map(|&slot| slots.get(slot).unwrap_or(&Value::Null)).collect();
        if values.iter().any(|value| matches!(value, Value::List(_))) {
            return self.add_to_all_combinations(&values, position, slots, budget);
        }
        self.add_to_group(&values, position, slots, budget)
    }

    /// Adds the partial groups that [`Self::write`] wrote.
    pub(super) fn merge(&mut self, reader: &mut Reader<'_>, budget: &mut Budget<'_>) -> Result<()> {
        let grouping = self.grouping;
        for _ in 0..reader.size()? {
            let values = grouping.keys.iter().map(|_| reader.value());
            let values = values.collect::<Result<Vec<_>>>()?;
            budget.work.spend(1 + values.len() + grouping.reducers.len(), LOOKUP)?;
            let group = self.group(&values.iter().collect::<Combination<'_>>(), budget)?;
            for (accumulator, reducer) in group.accumulators.iter_mut().zip(&grouping.reducers) {
                accumulator.merge(reducer, reader, budget)?;
            }
        }
        Ok(())
    }

    /// Appends the number of groups, and then each partial group.
    pub(super) fn write(self, writer: &mut Writer, budget: &mut Budget<'_>) -> Result<()> {
        writer.size(self.all.len());
        for group in self.all {
            budget.work.spend(1 + group.accumulators.len(), LOOKUP)?;
            for value in &group.values {
                writer.value(value);
            }
            for accumulator in &group.accumulators {
                accumulator.write(writer);
            }
        }
        Ok(())
    }

    /// A row for each group, in the order of the groups' values.
    pub(super) fn finish(mut self, budget: &mut Budget<'_>) -> Result<Output> {
        let values = self.all.iter().flat_map(|group| &group.values);
        let bytes = values.map(Value::heap_bytes).sum();
        spend_on_sort(self.all.len(), self.grouping.keys.len(), bytes, budget)?;
        self.all.sort_unstable_by(|a, b| a.values.cmp(&b.values));

        let mut rows = Vec::with_capacity(self.all.len());
        for group in self.all {
            budget.work.spend(1 + group.accumulators.len(), LOOKUP)?;
            let reducers = group.accumulators.into_iter().zip(&self.grouping.reducers);
            let results = reducers.map(|(accumulator, reducer)| accumulator.finish(reducer));
            let slots = group.values.into_iter().chain(results).collect();
            rows.push(Row { key: None, source: None, slots });
        }
        Ok(Output { total: rows.len(), rows })
    }

    /// A row with lists joins a group for each combination of their elements.
    fn add_to_all_combinations(
        &mut self,
        values: &[&Value],
        position: &[u8],
        slots: &Slots,
        budget: &mut Budget<'_>,
    ) -> Result<()> {
        let choices: Vec<&[Value]> = values.iter().map(|value| elements(value)).collect();
        let mut chosen = vec![0; choices.len()];
        loop {
            let combination = choices.iter().zip(&chosen).map(|(list, &index)| &list[index]);
            self.add_to_group(&combination.collect::<Combination<'_>>(), position, slots, budget)?;
            // Counts like an odometer.
            let has_next = |&key: &usize| chosen[key] + 1 < choices[key].len();
            let Some(key) = (0..chosen.len()).find(has_next) else { return Ok(()) };
            chosen[key] += 1;
            chosen[..key].fill(0);
        }
    }

    #[inline]
    fn add_to_group(
        &mut self,
        values: &[&Value],
        position: &[u8],
        slots: &Slots,
        budget: &mut Budget<'_>,
    ) -> Result<()> {
        let grouping = self.grouping;
        let group = self.group(values, budget)?;
        for (accumulator, reducer) in group.accumulators.iter_mut().zip(&grouping.reducers) {
            accumulator.add(reducer, position, slots, budget)?;
        }
        Ok(())
    }

    /// Finds or creates the group with these values.
    #[inline]
    fn group(&mut self, values: &[&Value], budget: &mut Budget<'_>) -> Result<&mut Group> {
        let mut hasher = self.hasher.build_hasher();
        let mut bytes = 0;
        for value in values {
            value.hash(&mut hasher);
            bytes += value.heap_bytes();
        }
        let hash = hasher.finish();

        let mut probes = 1;
        let found = self.table.find(hash, |&index| {
            probes += 1;
            self.all[index].values.iter().eq(values.iter().copied())
        });
        let found = found.copied();
        let miss_work = if self.all.len() > CACHED_GROUPS_MAX { LOOKUP } else { 0 };
        budget.work.spend(probes, miss_work + values.len() as u64 * KEY_WORK + bytes as u64 / 4)?;

        let Some(index) = found else { return self.insert(hash, values, bytes, budget) };
        let group = &mut self.all[index];
        for (known, value) in group.values.iter_mut().zip(values) {
            if value.is_spelled_before(known) {
                budget.allocate(value.heap_bytes())?;
                *known = value.without_negative_zero();
            }
        }
        Ok(group)
    }

    #[cold]
    fn insert(
        &mut self,
        hash: u64,
        values: &[&Value],
        heap_bytes: usize,
        budget: &mut Budget<'_>,
    ) -> Result<&mut Group> {
        let index = self.all.len();
        if index == ROWS_MAX {
            return Err(too_many_rows());
        }
        let reducers = &self.grouping.reducers;
        let value_bytes = values.len() * size_of::<Value>() + heap_bytes;
        let accumulator_bytes = reducers.len() * size_of::<Accumulator>();
        budget.allocate(size_of::<Group>() + value_bytes + accumulator_bytes)?;
        self.all.push(Group {
            hash,
            values: values.iter().map(|value| value.without_negative_zero()).collect(),
            accumulators: reducers.iter().map(Accumulator::new).collect(),
        });
        self.table.insert_unique(hash, index, |&index| self.all[index].hash);
        Ok(&mut self.all[index])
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
