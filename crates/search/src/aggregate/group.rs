//! `GROUPBY`: a hash table of groups, each with an accumulator for each reducer.
//!
//! A partial group in a part is the values of its keys, and then its accumulators.

use std::hash::{BuildHasher, Hash, Hasher};
use std::slice;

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
pub(crate) struct Groups<'a> {
    grouping: &'a Grouping,
    hasher: FixedState,
    /// The position of each group in `all`.
    table: HashTable<usize>,
    all: Vec<Group>,
}

#[derive(Debug)]
struct Group {
    hash: u64,
    /// A single key lies inline, which spares each lookup and each comparison a cache miss.
    values: SmallVec<[Value; 1]>,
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
        let grouping = self.grouping;
        let values: Combination<'_> =
            grouping.keys.iter().map(|&slot| slots.get(slot).unwrap_or(&Value::Null)).collect();
        let mut add_to_group = |values: &[&Value]| {
            let group = self.position(values, budget)?;
            let mut reducers = self.all[group].accumulators.iter_mut().zip(&grouping.reducers);
            reducers.try_for_each(|(it, reducer)| it.add(reducer, position, slots, budget))
        };
        if values.iter().any(|value| matches!(value, Value::List(_))) {
            return visit_combinations(&values, add_to_group);
        }
        add_to_group(&values)
    }

    /// Finds or creates the group with these values, of which none is a list.
    pub(crate) fn position_of<'v>(
        &mut self,
        values: impl Iterator<Item = &'v Value>,
        budget: &mut Budget<'_>,
    ) -> Result<usize> {
        self.position(&values.collect::<Combination<'_>>(), budget)
    }

    /// Adds a row to the group at a position. The row has a number for each of
    /// [`Self::number_slots`], and `COUNT` ignores its number.
    #[inline]
    pub(crate) fn add_numbers(
        &mut self,
        group: usize,
        numbers: &[f64],
        budget: &mut Budget<'_>,
    ) -> Result<()> {
        budget.work.spend(numbers.len(), NUMBER_WORK)?;
        let reducers = self.all[group].accumulators.iter_mut().zip(&self.grouping.reducers);
        for ((accumulator, reducer), &number) in reducers.zip(numbers) {
            accumulator.add_number(reducer, number, budget)?;
        }
        Ok(())
    }

    /// The slots to group by.
    pub(crate) fn key_slots(&self) -> &[usize] {
        &self.grouping.keys
    }

    /// The input of each reducer, if all reducers count or read only numbers.
    pub(crate) fn number_slots(&self) -> Option<Vec<Option<usize>>> {
        let slot =
            |it: &Reducer| (it.kind == Kind::Count || it.kind.is_numeric()).then_some(it.input);
        self.grouping.reducers.iter().map(slot).collect()
    }

    /// Adds the partial groups that [`Self::write`] wrote.
    pub(super) fn merge(&mut self, reader: &mut Reader<'_>, budget: &mut Budget<'_>) -> Result<()> {
        let grouping = self.grouping;
        for _ in 0..reader.size()? {
            let values = grouping.keys.iter().map(|_| reader.value());
            let values = values.collect::<Result<Vec<_>>>()?;
            budget.work.spend(1 + values.len() + grouping.reducers.len(), LOOKUP)?;
            let position = self.position_of(values.iter(), budget)?;
            let group = &mut self.all[position];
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

    /// Finds or creates the group with these values, and returns its position in `all`.
    #[inline]
    fn position(&mut self, values: &[&Value], budget: &mut Budget<'_>) -> Result<usize> {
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
        for (known, value) in self.all[index].values.iter_mut().zip(values) {
            if value.is_spelled_before(known) {
                budget.allocate(value.heap_bytes())?;
                *known = value.without_negative_zero();
            }
        }
        Ok(index)
    }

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
        budget.allocate(size_of::<Group>() + value_bytes + accumulator_bytes)?;
        self.all.push(Group {
            hash,
            values: values.iter().map(|value| value.without_negative_zero()).collect(),
            accumulators: reducers.iter().map(Accumulator::new).collect(),
        });
        self.table.insert_unique(hash, index, |&index| self.all[index].hash);
        Ok(index)
    }
}

/// A row with lists joins a group for each combination of their elements.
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
