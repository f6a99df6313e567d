//! The writes of one series: creating and altering it, adding and deleting samples.
//!
//! A write of samples records its own effects, since `*` must become a time.

use std::collections::BTreeMap;

use flotilla_resp::encode;
use flotilla_series::request::{self, Options};
use flotilla_series::{Compaction, DuplicatePolicy, Error, Sample, Series};

use super::rules::{compact, live_destinations, open_partners, record};
use super::{SAMPLES_PER_ELEMENT, WRONG_TYPE, existing, failure, words_of};
use crate::execute::memory::reserve_shared;
use crate::execute::{
    Failure, Lookup, WriteCall, check_work, reserve, reserve_reply, reserve_work,
};

const NO_SERIES: Error = "ERR TSDB: the key is not a TSDB key";

/// The longest reply for one sample of `TS.MADD`.
const RESULT_BYTES_MAX: usize = 100;
/// The most bytes by which a sample lengthens its chunk.
const SAMPLE_BYTES_MAX: usize = 24;
/// The memory of a label beyond its text, with its part of the index.
const LABEL_BYTES: usize = 32;

/// `TS.CREATE key [option ...]`
pub(super) fn create(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let words = words_of(call.args);
    let series = new_series(call, &words[2..])?;
    if call.entry(words[1]).is_some() {
        return Err(Failure::Text(b"ERR TSDB: key already exists"));
    }
    call.set_module(words[1], Box::new(series));
    encode::ok(out);
    Ok(())
}

/// `TS.ALTER key [option ...]`
pub(super) fn alter(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let words = words_of(call.args);
    let options = Options::parse(&words[2..]).map_err(failure(call.spec))?;
    existing(call, words[1])?;
    reserve_labels(call)?;
    call.edit_module(words[1], |series: &mut Series| {
        options.alter(series);
        Ok(())
    })?;
    // The index learns of new values by itself, but not of edits.
    call.state.keyspace.index_labels(words[1], &options.create());
    encode::ok(out);
    Ok(())
}

/// `TS.ADD key timestamp value [option ...]`
pub(super) fn add(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let words = words_of(call.args);
    let (key, options) = (words[1], &words[4..]);
    let sample = request::sample(words[2], words[3], wall_ms(call)).map_err(failure(call.spec))?;
    let timestamp =
        match call.module::<Series>(key).map_err(|_| Failure::Text(NO_SERIES.as_bytes()))? {
            None => create_with(call, key, options, sample)?,
            Some(series) => {
                let policy = request::on_duplicate(options).map_err(failure(call.spec))?;
                let compacts = prepare(series, sample.timestamp)?;
                add_to(call, key, sample, policy, compacts)?
            }
        };
    encode::integer(out, timestamp as i64);
    Ok(())
}

/// `TS.INCRBY key addend [TIMESTAMP timestamp] [option ...]`
pub(super) fn increase(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    change_last(call, |last, operand| last + operand, out)
}

/// `TS.DECRBY key subtrahend [TIMESTAMP timestamp] [option ...]`
pub(super) fn decrease(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    change_last(call, |last, operand| last - operand, out)
}

fn change_last(
    call: &mut WriteCall<'_>,
    apply: fn(f64, f64) -> f64,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let words = words_of(call.args);
    let (key, options) = (words[1], &words[3..]);
    let series = call.module::<Series>(key).map_err(|_| WRONG_TYPE)?;
    let operand = request::increment(words[2]).map_err(failure(call.spec))?;
    let time = request::increment_time(options, wall_ms(call)).map_err(failure(call.spec))?;
    let last = series.and_then(Series::last).unwrap_or_default();
    if time < last.timestamp {
        return Err(Failure::Text(
            b"TSDB: timestamp must be equal to or higher than the maximum existing timestamp",
        ));
    }
    let sample = Sample::new(time, apply(last.value, operand));
    let timestamp = match series {
        None => create_with(call, key, options, sample)?,
        Some(series) => {
            let compacts = prepare(series, time)?;
            add_to(call, key, sample, Some(DuplicatePolicy::Last), compacts)?
        }
    };
    encode::integer(out, timestamp as i64);
    Ok(())
}

/// `TS.MADD key timestamp value [key timestamp value ...]`
pub(super) fn add_many(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let words = words_of(call.args);
    let (triples, _) = words[1..].as_chunks();
    let now_ms = wall_ms(call);
    let samples: Vec<_> = triples
        .iter()
        .map(|[key, time, value]| (*key, request::sample(time, value, now_ms)))
        .collect();
    reserve_reply(samples.len() * RESULT_BYTES_MAX)?;
    let sources = prepare_many(call, &samples)?;
    open_partners(call, &sources)?;

    encode::array_header(out, samples.len());
    let mut compactions: BTreeMap<&[u8], _> =
        sources.iter().map(|key| (*key, Vec::new())).collect();
    let mut none = Vec::new();
    for ((key, sample), [_, _, value]) in samples.into_iter().zip(triples) {
        let added = sample.and_then(|sample| {
            let compactions = compactions.get_mut(key).unwrap_or(&mut none);
            let added = call
                .edit_module(key, |series: &mut Series| Ok(series.add(sample, None, compactions)));
            let timestamp = added.ok().flatten().ok_or(NO_SERIES)??;
            record(call, key, || {
                vec![b"TS.MADD".to_vec(), key.to_vec(), text(sample.timestamp), value.to_vec()]
            });
            Ok(timestamp)
        });
        match added {
            Ok(timestamp) => encode::integer(out, timestamp as i64),
            Err(error) => encode::error(out, error),
        }
    }
    assert!(none.is_empty(), "only a series with open partners compacts");
    compactions.into_iter().try_for_each(|(key, compactions)| compact(call, key, compactions))
}

/// `TS.DEL key fromTimestamp toTimestamp`
pub(super) fn delete(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let (from, to) = request::times(call.arg(2), call.arg(3)).map_err(failure(call.spec))?;
    let series = existing(call, key)?;
    check_work(series.samples_to_delete(from, to) / SAMPLES_PER_ELEMENT)?;
    let has_rules = !series.rules.is_empty();
    if has_rules {
        open_partners(call, &[key])?;
        let live = live_destinations(call, key);
        existing(call, key)?.check_deletion(from, &live).map_err(failure(call.spec))?;
    }
    let mut compactions = Vec::new();
    let delete = |series: &mut Series| Ok(series.delete(from, to, &mut compactions));
    encode::integer(out, call.edit_module(key, delete)?.unwrap_or_default() as i64);
    let args = call.args;
    record(call, key, || args.iter().map(<[u8]>::to_vec).collect());
    if has_rules { compact(call, key, compactions) } else { Ok(()) }
}

/// Whether `TS.ADD`, or a triple of `TS.MADD`, may change a destination.
pub(super) fn add_needs_partners(series: &Series, words: &[&[u8]], now_ms: u64) -> bool {
    request::timestamp(words[0], now_ms).is_ok_and(|time| series.may_compact(time))
}

/// Whether `TS.INCRBY` or `TS.DECRBY` may change a destination.
pub(super) fn increment_needs_partners(series: &Series, words: &[&[u8]], now_ms: u64) -> bool {
    request::increment_time(&words[1..], now_ms).is_ok_and(|time| series.may_compact(time))
}

fn new_series(call: &WriteCall<'_>, options: &[&[u8]]) -> Result<Series, Failure> {
    let options = Options::parse(options).map_err(failure(call.spec))?;
    reserve_labels(call)?;
    Ok(options.create())
}

fn reserve_labels(call: &WriteCall<'_>) -> Result<(), Failure> {
    reserve(call.args.bytes().len() + call.args.len() * LABEL_BYTES)
}

/// Creates a series with its first sample, and returns that sample's timestamp.
fn create_with(
    call: &mut WriteCall<'_>,
    key: &[u8],
    options: &[&[u8]],
    sample: Sample,
) -> Result<u64, Failure> {
    let mut series = new_series(call, options)?;
    let timestamp = series.add(sample, None, &mut Vec::new()).map_err(failure(call.spec))?;
    call.set_module(key, Box::new(series));
    record_with_time(call, key, timestamp);
    Ok(timestamp)
}

/// Reserves the work and the memory for one sample. Returns whether the sample may compact.
#[inline]
fn prepare(series: &Series, timestamp: u64) -> Result<bool, Failure> {
    let is_late = series.last().is_some_and(|last| timestamp <= last.timestamp);
    let decoded = if is_late { series.samples_to_insert(timestamp) } else { 0 };
    check_work(decoded / SAMPLES_PER_ELEMENT + series.rules.len())?;
    reserve_shared(Series::GROWTH_BYTES_MAX)?;
    Ok(series.may_compact(timestamp))
}

/// Reserves for the samples of `TS.MADD`. Returns the keys whose samples may compact.
fn prepare_many<'a>(
    call: &WriteCall<'_>,
    samples: &[(&'a [u8], Result<Sample, Error>)],
) -> Result<Vec<&'a [u8]>, Failure> {
    /// A sample is parsed, and its key is looked up twice.
    const FURTHER_ELEMENTS_PER_SAMPLE: usize = 3;
    reserve_work(samples.len() * FURTHER_ELEMENTS_PER_SAMPLE)?;
    // For each key, the latest time so far, and the number of its samples in this command.
    let mut seen: BTreeMap<&[u8], (Option<u64>, usize)> = BTreeMap::new();
    let mut sources = Vec::new();
    for &(key, sample) in samples {
        let (Ok(Sample { timestamp, .. }), Ok(Some(series))) = (sample, call.module::<Series>(key))
        else {
            continue;
        };
        let (latest, count) = seen.entry(key).or_insert((series.last().map(|it| it.timestamp), 0));
        let copies = 1 + series.rules.len();
        let is_late = Some(timestamp) <= *latest;
        let decoded =
            if is_late { series.samples_to_insert(timestamp) + *count * copies } else { 0 };
        check_work(decoded / SAMPLES_PER_ELEMENT + copies)?;
        let may_split = is_late || *count == 0;
        reserve_shared(if may_split {
            Series::GROWTH_BYTES_MAX
        } else {
            copies * SAMPLE_BYTES_MAX
        })?;
        *latest = Some(timestamp).max(*latest);
        *count += 1;
        if series.may_compact(timestamp) {
            sources.push(key);
        }
    }
    sources.sort_unstable();
    sources.dedup();
    Ok(sources)
}

/// Adds a sample to a series that exists, and returns the timestamp of the reply.
#[inline]
fn add_to(
    call: &mut WriteCall<'_>,
    key: &[u8],
    sample: Sample,
    policy: Option<DuplicatePolicy>,
    compacts: bool,
) -> Result<u64, Failure> {
    if compacts {
        open_partners(call, &[key])?;
    }
    let mut compactions: Vec<Compaction> = Vec::new();
    let on_error = failure(call.spec);
    let add = |series: &mut Series| series.add(sample, policy, &mut compactions).map_err(on_error);
    let timestamp = call.edit_module(key, add)?.expect("the series was just found");
    record_with_time(call, key, sample.timestamp);
    if compacts {
        compact(call, key, compactions)?;
    }
    Ok(timestamp)
}

/// Records `TS.ADD`, `TS.INCRBY` or `TS.DECRBY` as its own effect, with the time that it has used.
#[inline]
fn record_with_time(call: &mut WriteCall<'_>, key: &[u8], timestamp: u64) {
    let (args, spec) = (call.args, call.spec);
    record(call, key, || {
        let mut words: Vec<Vec<u8>> = args.iter().map(<[u8]>::to_vec).collect();
        // Only `TS.ADD` needs four words, and has its time among them. Of two options, the first
        // one counts.
        if spec.arity_allows(3) {
            words.splice(3..3, [b"TIMESTAMP".to_vec(), text(timestamp)]);
        } else {
            words[2] = text(timestamp);
        }
        words
    });
}

pub(super) fn text(timestamp: u64) -> Vec<u8> {
    timestamp.to_string().into_bytes()
}

/// The time of day, for `*`. It is not the time by which the command finds its keys, which stands
/// still during an import.
fn wall_ms(call: &WriteCall<'_>) -> u64 {
    call.scope.ttl_clock_ms.saturating_sub(call.state.keyspace.ahead_ms)
}
