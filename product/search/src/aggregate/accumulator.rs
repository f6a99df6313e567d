//! The state of one reducer of `FT.AGGREGATE … GROUPBY`, such as `SUM`, in one group.
//!
//! Each shard adds its rows, and writes the states into its part. The origin merges the states of
//! all shards, and finishes each into a value (`group.rs`).
//!
//! Invariant: adding rows and merging states are commutative and associative, so a result depends
//! neither on the order of rows nor on their shards. Sums are exact for that reason. Where a
//! reducer must choose among rows, it goes by each row's position: the document's key, or the row's
//! index after an earlier sort or group. Positions are unique, and the same on any number of
//! shards.
//!
//! Each call must pass the reducer that made the accumulator. Each call counts its time and its new
//! memory in a [`Budget`]. After an error the aggregation fails, and the state is of no use.
//!
//! `part.rs` defines the items of this encoding:
//!
//! | accumulator | bytes in a part |
//! |---|---|
//! | count | a size |
//! | sum | the count of numbers as a size, then an exact sum |
//! | deviation | the same, then the exact sum of the squares |
//! | extreme, numbers | a size, then that many numbers |
//! | distinct | a size, then that many values |
//! | first | an optional value; with a value, the optional value after `BY`, and its position as a text |
//! | sample | a size, then that many positions as texts, each with its value |

use std::collections::{BTreeMap, BTreeSet};
use std::slice;

use xxhash_rust::xxh3::xxh3_64;

use super::exact_sum::{ExactSum, sample_deviation};
use super::reducer::{Kind, Reducer};
use super::{Budget, Slots};
use crate::error::Result;
use crate::part::{Reader, Writer};
use crate::value::Value;
use crate::work::{LOOKUP, STEP};

/// The work of adding a number to an accumulator, in the units of `work.rs`.
pub(super) const NUMBER_WORK: u64 = 3 * STEP;

/// All that a reducer must remember of its rows.
#[derive(Debug)]
pub(super) enum Accumulator {
    /// `COUNT`.
    Count(usize),
    /// `SUM` and `AVG`.
    Sum { count: usize, sum: ExactSum },
    /// `STDDEV`.
    Deviation { count: usize, sum: ExactSum, squares: Box<ExactSum> },
    /// `MIN` and `MAX`.
    Extreme(Option<f64>),
    /// `QUANTILE`: all numbers, in no order.
    Numbers(Vec<f64>),
    /// `COUNT_DISTINCT` and `TOLIST`.
    Distinct(BTreeSet<Value>),
    /// `FIRST_VALUE`.
    First(Option<Box<First>>),
    /// `RANDOM_SAMPLE`: the values of the rows whose positions have the least hashes. That is a
    /// uniform sample, and the same on any number of shards.
    Sample(BTreeMap<SampledRow, Value>),
}

/// The hash of a row's position, that position, and the row's earlier occurrences. A row occurs in
/// a group as often as its list has the group's value.
type SampledRow = (u64, Vec<u8>, usize);

/// The best row of `FIRST_VALUE` so far.
#[derive(Debug)]
pub(super) struct First {
    value: Value,
    /// The row's sort value: the value of the property after `BY`, unless that is missing or null.
    rank: Option<Value>,
    /// The row's position, which breaks ties.
    position: Vec<u8>,
}

impl Accumulator {
    /// The state without rows.
    pub(super) fn new(reducer: &Reducer) -> Self {
        let sum = ExactSum::default();
        match reducer.kind {
            Kind::Count => Self::Count(0),
            Kind::Sum | Kind::Average => Self::Sum { count: 0, sum },
            Kind::StandardDeviation => Self::Deviation { count: 0, sum, squares: Box::default() },
            Kind::Min | Kind::Max => Self::Extreme(None),
            Kind::Quantile(_) => Self::Numbers(Vec::new()),
            Kind::CountDistinct | Kind::ToList => Self::Distinct(BTreeSet::new()),
            Kind::FirstValue => Self::First(None),
            Kind::RandomSample(_) => Self::Sample(BTreeMap::new()),
        }
    }

    /// Adds the row that has this `position` and the values `slots`.
    #[inline]
    pub(super) fn add(
        &mut self,
        reducer: &Reducer,
        position: &[u8],
        slots: &Slots,
        budget: &mut Budget<'_>,
    ) -> Result<()> {
        budget.work.spend(1, STEP)?;
        let value = reducer.input.and_then(|slot| slots.get(slot));
        match (&mut *self, value) {
            (Self::Count(count), _) => *count += 1,
            // Without `BY`, the first row counts even if its value is missing.
            (Self::First(first), None) if reducer.by.is_none() => {
                offer_first(first, reducer, &Value::Null, None, position, budget)?;
            }
            // In all other cases, a row without the reducer's property adds nothing.
            (_, None) => {}
            (Self::First(first), Some(value)) => {
                let rank = reducer.by.and_then(|key| slots.get(key.slot));
                offer_first(first, reducer, value, rank, position, budget)?;
            }
            (Self::Sample(sample), Some(value)) => {
                offer_sample(sample, reducer, value, position, budget)?;
            }
            // `COUNT_DISTINCT` does not count null, while `TOLIST` lists it.
            (Self::Distinct(_), Some(Value::Null)) if reducer.kind == Kind::CountDistinct => {}
            (Self::Distinct(distinct), Some(value)) => {
                for element in elements(reducer, value) {
                    insert_distinct(distinct, element, budget)?;
                }
            }
            // The reducers of numbers are left. Those skip a value that is no number.
            (_, Some(value)) => {
                for element in elements(reducer, value) {
                    budget.work.spend(1, NUMBER_WORK + element.heap_bytes() as u64)?;
                    if let Some(number) = element.number() {
                        self.add_number(reducer, number, budget)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds the state that [`Self::write`] wrote for the same reducer.
    pub(super) fn merge(
        &mut self,
        reducer: &Reducer,
        reader: &mut Reader<'_>,
        budget: &mut Budget<'_>,
    ) -> Result<()> {
        // The counts come from another node, so their sums saturate. Merging an exact sum returns
        // the bytes by which that sum has grown.
        match self {
            Self::Count(count) => *count = count.saturating_add(reader.size()?),
            Self::Sum { count, sum } => {
                *count = count.saturating_add(reader.size()?);
                budget.allocate(sum.merge(reader)?)?;
            }
            Self::Deviation { count, sum, squares } => {
                *count = count.saturating_add(reader.size()?);
                budget.allocate(sum.merge(reader)?)?;
                budget.allocate(squares.merge(reader)?)?;
            }
            Self::Extreme(_) | Self::Numbers(_) => {
                for _ in 0..reader.size()? {
                    self.add_number(reducer, reader.number()?, budget)?;
                }
            }
            Self::Distinct(distinct) => {
                for _ in 0..reader.size()? {
                    insert_distinct(distinct, &reader.value()?, budget)?;
                }
            }
            Self::First(first) => {
                if let Some(value) = reader.optional_value()? {
                    let rank = reader.optional_value()?;
                    offer_first(first, reducer, &value, rank.as_ref(), reader.text()?, budget)?;
                }
            }
            Self::Sample(sample) => {
                for _ in 0..reader.size()? {
                    let position = reader.text()?;
                    offer_sample(sample, reducer, &reader.value()?, position, budget)?;
                }
            }
        }
        Ok(())
    }

    /// Appends the state, for [`Self::merge`].
    pub(super) fn write(&self, writer: &mut Writer) {
        match self {
            Self::Count(count) => writer.size(*count),
            Self::Sum { count, sum } => {
                writer.size(*count);
                sum.write(writer);
            }
            Self::Deviation { count, sum, squares } => {
                writer.size(*count);
                sum.write(writer);
                squares.write(writer);
            }
            Self::Extreme(extreme) => write_numbers(extreme.as_slice(), writer),
            Self::Numbers(numbers) => write_numbers(numbers, writer),
            Self::Distinct(distinct) => {
                writer.size(distinct.len());
                for value in distinct {
                    writer.value(value);
                }
            }
            Self::First(None) => writer.optional_value(None),
            Self::First(Some(first)) => {
                writer.optional_value(Some(&first.value));
                writer.optional_value(first.rank.as_ref());
                writer.text(&first.position);
            }
            Self::Sample(sample) => {
                writer.size(sample.len());
                for ((_, position, _), value) in sample {
                    writer.text(position);
                    writer.value(value);
                }
            }
        }
    }

    /// Returns the result of the reducer. As in Redis, a function of numbers gives 0 without
    /// numbers.
    pub(super) fn finish(self, reducer: &Reducer) -> Value {
        match (self, reducer.kind) {
            (Self::Count(count), _) => Value::Number(count as f64),
            (Self::Sum { count, sum }, Kind::Average) => {
                Value::Number(sum.rounded() / count.max(1) as f64)
            }
            (Self::Sum { sum, .. }, _) => Value::Number(sum.rounded()),
            (Self::Deviation { count, sum, squares }, _) => {
                Value::Number(sample_deviation(count, &sum, &squares))
            }
            (Self::Extreme(extreme), _) => Value::Number(extreme.unwrap_or(0.0)),
            (Self::Numbers(numbers), Kind::Quantile(share)) => {
                Value::Number(quantile(numbers, share))
            }
            (Self::Numbers(_), _) => unreachable!("only a quantile keeps numbers"),
            (Self::Distinct(distinct), Kind::ToList) => Value::List(distinct.into_iter().collect()),
            (Self::Distinct(distinct), _) => Value::Number(distinct.len() as f64),
            (Self::First(first), _) => first.map_or(Value::Null, |first| first.value),
            (Self::Sample(sample), _) => {
                let mut sample: Vec<_> = sample.into_iter().collect();
                // The list has the order of the rows, not that of their hashes.
                sample.sort_unstable_by(|((_, a, _), _), ((_, b, _), _)| a.cmp(b));
                Value::List(sample.into_iter().map(|(_, value)| value).collect())
            }
        }
    }

    /// Adds a row that has this number, for a reducer that counts or reads only numbers. Counts new
    /// memory, but the caller counts [`NUMBER_WORK`].
    #[inline]
    pub(super) fn add_number(
        &mut self,
        reducer: &Reducer,
        number: f64,
        budget: &mut Budget<'_>,
    ) -> Result<()> {
        let mut new_bytes = 0;
        match self {
            Self::Count(count) => *count += 1,
            Self::Sum { count, sum } => {
                *count += 1;
                new_bytes = sum.add(number);
            }
            Self::Deviation { count, sum, squares } => {
                *count += 1;
                new_bytes = sum.add(number) + squares.add_square(number);
            }
            // NaN has no place in the order of numbers. A sum does become NaN.
            Self::Extreme(_) | Self::Numbers(_) if number.is_nan() => {}
            Self::Extreme(extreme) => {
                // Not `f64::min` and `max`: their choice between 0 and -0 depends on the processor.
                let is_better = |known: f64| match reducer.kind {
                    Kind::Min => number.total_cmp(&known).is_lt(),
                    _ => number.total_cmp(&known).is_gt(),
                };
                if extreme.is_none_or(is_better) {
                    *extreme = Some(number);
                }
            }
            Self::Numbers(numbers) => {
                numbers.push(number);
                new_bytes = size_of::<f64>();
            }
            _ => unreachable!("the reducer reads numbers"),
        }
        if new_bytes > 0 { budget.allocate(new_bytes) } else { Ok(()) }
    }
}

/// The values that a reducer takes from one row: the elements of a list that the reducer
/// [opens](Reducer::opens_lists), or else the value itself.
#[inline]
fn elements<'a>(reducer: &Reducer, value: &'a Value) -> &'a [Value] {
    match (value, reducer.kind) {
        (Value::List(list), Kind::ToList | Kind::StandardDeviation | Kind::Quantile(_))
            if reducer.opens_lists =>
        {
            list
        }
        _ => slice::from_ref(value),
    }
}

/// Adds a value to a set.
fn insert_distinct(
    distinct: &mut BTreeSet<Value>,
    value: &Value,
    budget: &mut Budget<'_>,
) -> Result<()> {
    let comparisons = distinct.len().max(1).ilog2() as usize + 1;
    budget.work.spend(comparisons, 4 * STEP + value.heap_bytes() as u64 / 16)?;
    // Equal values may be spelled differently, as `1` and `[1]` in dialect 3. The set keeps the
    // least spelling, so that the order of rows can't decide.
    if distinct.get(value).is_none_or(|known| value.is_spelled_before(known)) {
        // A node of the tree is about two thirds full.
        let node_bytes = size_of::<Value>() * 3 / 2;
        if let Some(replaced) = distinct.replace(value.without_negative_zero()) {
            budget.release(node_bytes + replaced.heap_bytes());
        }
        budget.allocate(node_bytes + value.heap_bytes())?;
    }
    Ok(())
}

/// Keeps the row if it comes before the best so far: by `rank`, the value after `BY`, and then by
/// position. Rows without such a value come last.
fn offer_first(
    first: &mut Option<Box<First>>,
    reducer: &Reducer,
    value: &Value,
    rank: Option<&Value>,
    position: &[u8],
    budget: &mut Budget<'_>,
) -> Result<()> {
    let rank = rank.filter(|rank| !rank.is_null());
    budget.work.spend(1, NUMBER_WORK + rank.map_or(0, Value::heap_bytes) as u64)?;
    if let Some(known) = first {
        let by_position = position.cmp(&known.position);
        let order = match reducer.by {
            Some(key) => key.compare(rank, known.rank.as_ref()).then(by_position),
            None => by_position,
        };
        if order.is_ge() {
            return Ok(());
        }
        budget.release(known.bytes());
    }
    let new = First { value: value.clone(), rank: rank.cloned(), position: position.to_vec() };
    budget.allocate(new.bytes())?;
    *first = Some(Box::new(new));
    Ok(())
}

impl First {
    fn bytes(&self) -> usize {
        let rank_bytes = self.rank.as_ref().map_or(0, Value::heap_bytes);
        size_of::<Self>() + self.value.heap_bytes() + rank_bytes + self.position.len()
    }
}

/// Keeps the row if its hash is among the least so far.
fn offer_sample(
    sample: &mut BTreeMap<SampledRow, Value>,
    reducer: &Reducer,
    value: &Value,
    position: &[u8],
    budget: &mut Budget<'_>,
) -> Result<()> {
    let Kind::RandomSample(size) = reducer.kind else { unreachable!("only a sample keeps rows") };
    let bytes = |position: &[u8], value: &Value| {
        size_of::<(SampledRow, Value)>() + position.len() + value.heap_bytes()
    };
    budget.work.spend(1, LOOKUP / 2)?;
    let hash = xxh3_64(position);
    let is_full = sample.len() == size;
    // A sample of the size 0 is full without a last row.
    if is_full && sample.last_key_value().is_none_or(|((last, ..), _)| *last < hash) {
        return Ok(());
    }
    budget.allocate(bytes(position, value))?;
    let mut row = (hash, position.to_vec(), usize::MAX);
    let earlier = sample.range(..&row).next_back().filter(|((_, other, _), _)| other == position);
    row.2 = earlier.map_or(0, |((.., occurrences), _)| occurrences + 1);
    sample.insert(row, value.clone());
    if sample.len() > size
        && let Some(((_, position, _), value)) = sample.pop_last()
    {
        budget.release(bytes(&position, &value));
    }
    Ok(())
}

fn write_numbers(numbers: &[f64], writer: &mut Writer) {
    writer.size(numbers.len());
    for number in numbers {
        writer.number(*number);
    }
}

/// Returns the quantile by the nearest-rank method, or 0 without numbers.
fn quantile(mut numbers: Vec<f64>, share: f64) -> f64 {
    assert!((0.0..=1.0).contains(&share), "the parser refuses other quantiles");
    if numbers.is_empty() {
        return 0.0;
    }
    let rank = (share * numbers.len() as f64).ceil() as usize;
    let (_, nth, _) = numbers.select_nth_unstable_by(rank.saturating_sub(1), f64::total_cmp);
    *nth
}
