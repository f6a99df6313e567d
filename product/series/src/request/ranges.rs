//! The arguments of `TS.RANGE` and its relatives.

use std::ops::RangeInclusive;

use super::writes::aggregation;
use super::{WRONG_ARITY, Words, behind, double, integer_at, is, position, unsigned};
use crate::range::Aggregation;
use crate::samples::Times;
use crate::{Buckets, Error, Range, TIMESTAMP_MAX};

/// `FILTER_BY_TS` ignores further timestamps, as in Redis.
const TIMESTAMPS_MAX: usize = 128;

/// Parses `fromTimestamp toTimestamp [option ...]`. There must be two words at least.
pub fn range(words: Words<'_, '_>, is_reverse: bool) -> Result<Range, Error> {
    let (from, to) = times(words[0], words[1])?;
    let times = from..=to;
    let options = &words[2..];
    let count = behind(options, "count").filter(|_| !is_aggregator(options));
    let count =
        count.or_else(|| behind(behind(options, "count")?, "count")).map(count_of).transpose()?;
    let mut aggregation =
        behind(options, "aggregation").map(|it| aggregation_of(it, options)).transpose()?;
    if let Some(operands) = behind(options, "align") {
        let alignment = alignment(operands, &times)?;
        let aggregation = aggregation.as_mut();
        let aggregation =
            aggregation.ok_or("ERR TSDB: ALIGN parameter can only be used with AGGREGATION")?;
        check_explicit(operands[0], words)?;
        aggregation.buckets.alignment = alignment;
    }
    Ok(Range {
        times,
        is_reverse,
        wants_latest: wants_latest(options),
        values: behind(options, "filter_by_value").map(values).transpose()?,
        timestamps: behind(options, "filter_by_ts").map(timestamps).transpose()?,
        count: count.unwrap_or(usize::MAX),
        aggregation,
    })
}

/// Whether `LATEST` is among the options.
pub fn wants_latest(options: Words<'_, '_>) -> bool {
    position(options, "latest").is_some()
}

/// The first and the last time of a range, where `-` and `+` stand for the extremes.
pub fn times(from: &[u8], to: &[u8]) -> Result<(u64, u64), Error> {
    let from = if from == b"-" { Some(0) } else { unsigned(from) };
    let to = if to == b"+" { Some(TIMESTAMP_MAX) } else { unsigned(to) };
    Ok((from.ok_or("ERR TSDB: wrong fromTimestamp")?, to.ok_or("ERR TSDB: wrong toTimestamp")?))
}

/// Whether the first `COUNT` names an aggregator.
fn is_aggregator(options: Words<'_, '_>) -> bool {
    position(options, "count") == position(options, "aggregation").map(|at| at + 1)
}

fn count_of(words: Words<'_, '_>) -> Result<usize, Error> {
    if words.is_empty() {
        return Err("ERR TSDB: COUNT argument is missing");
    }
    let count = integer_at(words, 0).ok_or("ERR TSDB: Couldn't parse COUNT")?;
    usize::try_from(count).ok().filter(|it| *it > 0).ok_or("ERR TSDB: Invalid COUNT value")
}

fn aggregation_of(operands: Words<'_, '_>, options: Words<'_, '_>) -> Result<Aggregation, Error> {
    let (aggregator, duration_ms) = aggregation(operands)?;
    // The distance of a keyword from `AGGREGATION`.
    let distance = |keyword| {
        position(options, keyword).map(|at| (at + 1 + operands.len()).wrapping_sub(options.len()))
    };
    if distance("empty").is_some_and(|it| it != 3 && it != 5) {
        return Err("ERR TSDB: EMPTY flag should be the 3rd or 5th flag after AGGREGATION flag");
    }
    if distance("buckettimestamp").is_some_and(|it| it != 3 && it != 4) {
        return Err(
            "ERR TSDB: BUCKETTIMESTAMP flag should be the 3rd or 4th flag after AGGREGATION flag",
        );
    }
    let offset_ms = match behind(options, "buckettimestamp") {
        None => 0,
        Some([]) => return Err(WRONG_ARITY),
        Some([word, ..]) if is_start(word) => 0,
        Some([word, ..]) if is(word, "mid") || is(word, "~") => duration_ms / 2,
        Some([word, ..]) if is_end(word) => duration_ms,
        Some(_) => return Err("ERR TSDB: unknown BUCKETTIMESTAMP parameter"),
    };
    let buckets = Buckets { duration_ms, alignment: 0 };
    Ok(Aggregation { aggregator, buckets, offset_ms, has_empty: distance("empty").is_some() })
}

fn alignment(operands: Words<'_, '_>, times: &Times) -> Result<u64, Error> {
    match operands {
        [] => Err(WRONG_ARITY),
        [word, ..] if is_start(word) => Ok(*times.start()),
        [word, ..] if is_end(word) => Ok(*times.end()),
        [word, ..] => unsigned(word).ok_or("ERR TSDB: unknown ALIGN parameter"),
    }
}

/// Fails if buckets are aligned to an end of the range that is `-` or `+`.
fn check_explicit(alignment: &[u8], words: Words<'_, '_>) -> Result<(), Error> {
    if is_start(alignment) && words[0] == b"-" {
        return Err("ERR TSDB: start alignment can only be used with explicit start timestamp");
    }
    if is_end(alignment) && words[1] == b"+" {
        return Err("ERR TSDB: end alignment can only be used with explicit end timestamp");
    }
    Ok(())
}

fn is_start(word: &[u8]) -> bool {
    is(word, "start") || word == b"-"
}

fn is_end(word: &[u8]) -> bool {
    is(word, "end") || word == b"+"
}

fn values(words: Words<'_, '_>) -> Result<RangeInclusive<f64>, Error> {
    let [min, max, ..] = words else {
        return Err("ERR TSDB: FILTER_BY_VALUE one or more arguments are missing");
    };
    let min = double(min).ok_or("ERR TSDB: Couldn't parse MIN")?;
    Ok(min..=double(max).ok_or("ERR TSDB: Couldn't parse MAX")?)
}

fn timestamps(words: Words<'_, '_>) -> Result<Vec<u64>, Error> {
    let mut timestamps: Vec<u64> =
        words.iter().take(TIMESTAMPS_MAX).map_while(|word| unsigned(word)).collect();
    if timestamps.is_empty() {
        return Err("ERR TSDB: FILTER_BY_TS one or more arguments are missing");
    }
    timestamps.sort_unstable();
    Ok(timestamps)
}
