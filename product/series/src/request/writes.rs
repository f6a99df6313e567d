//! The arguments of the commands that create a series, add samples, or create a rule.

use std::ops::RangeInclusive;

use flotilla_resp::parse_i64;

use super::{WRONG_ARITY, Words, behind, double, integer_at, is, position, unsigned};
use crate::{Aggregator, Buckets, DuplicatePolicy, Error, Sample, Series, Settings};

const CHUNK_BYTES: RangeInclusive<u64> = 48..=1 << 20;

const INVALID_TIMESTAMP: Error = "ERR TSDB: invalid timestamp";

/// The options of `TS.CREATE` and `TS.ALTER`, as far as they are given.
#[derive(Debug)]
pub struct Options<'a, 'b> {
    labels: Option<Words<'a, 'b>>,
    retention_ms: Option<u64>,
    chunk_bytes: Option<u64>,
    is_compressed: bool,
    duplicate_policy: Option<DuplicatePolicy>,
    ignored: Option<(u64, f64)>,
}

impl<'a, 'b> Options<'a, 'b> {
    /// Parses the options among some words.
    pub fn parse(words: Words<'a, 'b>) -> Result<Self, Error> {
        Ok(Self {
            labels: behind(words, "labels").map(labels).transpose()?,
            retention_ms: behind(words, "retention").map(retention).transpose()?,
            chunk_bytes: behind(words, "chunk_size").map(chunk_bytes).transpose()?,
            is_compressed: is_compressed(words)?,
            duplicate_policy: behind(words, "duplicate_policy").map(policy).transpose()?,
            ignored: behind(words, "ignore").map(ignored).transpose()?,
        })
    }

    /// An empty series with these options.
    pub fn create(&self) -> Series {
        let mut settings = Settings { is_compressed: self.is_compressed, ..Settings::default() };
        self.change(&mut settings);
        Series::new(settings, self.labels.unwrap_or_default())
    }

    /// Changes the given options of a series, except its encoding.
    pub fn alter(&self, series: &mut Series) {
        self.change(&mut series.settings);
        if let Some(labels) = self.labels {
            series.set_labels(labels);
        }
    }

    fn change(&self, settings: &mut Settings) {
        settings.retention_ms = self.retention_ms.unwrap_or(settings.retention_ms);
        settings.chunk_bytes = self.chunk_bytes.unwrap_or(settings.chunk_bytes);
        settings.duplicate_policy = self.duplicate_policy.or(settings.duplicate_policy);
        settings.ignored = self.ignored.unwrap_or(settings.ignored);
    }
}

/// All remaining words in pairs. A value must not look like a list of a filter.
fn labels<'a, 'b>(words: Words<'a, 'b>) -> Result<Words<'a, 'b>, Error> {
    let (pairs, _) = words.as_chunks();
    let is_valid = |[name, value]: &[&[u8]; 2]| {
        !name.is_empty() && !value.is_empty() && !value.iter().any(|byte| b"(),".contains(byte))
    };
    if !pairs.iter().all(is_valid) {
        return Err("ERR TSDB: Couldn't parse LABELS");
    }
    Ok(pairs.as_flattened())
}

fn retention(words: Words<'_, '_>) -> Result<u64, Error> {
    let retention_ms = integer_at(words, 0).ok_or("ERR TSDB: Couldn't parse RETENTION")?;
    retention_ms.try_into().map_err(|_| "TSDB: Couldn't parse RETENTION")
}

fn chunk_bytes(words: Words<'_, '_>) -> Result<u64, Error> {
    let bytes = integer_at(words, 0).ok_or("ERR TSDB: Couldn't parse CHUNK_SIZE")? as u64;
    if !CHUNK_BYTES.contains(&bytes) || !bytes.is_multiple_of(8) {
        return Err(
            "ERR TSDB: CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]",
        );
    }
    Ok(bytes)
}

fn is_compressed(words: Words<'_, '_>) -> Result<bool, Error> {
    match behind(words, "encoding") {
        None => Ok(position(words, "uncompressed").is_none()),
        Some([]) => Err(WRONG_ARITY),
        Some([name, ..]) if is(name, "compressed") => Ok(true),
        Some([name, ..]) if is(name, "uncompressed") => Ok(false),
        Some(_) => Err("ERR TSDB: unknown ENCODING parameter"),
    }
}

fn policy(words: Words<'_, '_>) -> Result<DuplicatePolicy, Error> {
    let name = words.first().ok_or("ERR TSDB: Couldn't parse DUPLICATE_POLICY")?;
    let mut all = DuplicatePolicy::ALL.into_iter();
    all.find(|it| is(name, it.name())).ok_or("ERR TSDB: Unknown DUPLICATE_POLICY")
}

fn ignored(words: Words<'_, '_>) -> Result<(u64, f64), Error> {
    let both = integer_at(words, 0).zip(words.get(1).and_then(|word| double(word)));
    let (time_ms, value) = both.ok_or("ERR TSDB: Couldn't parse IGNORE")?;
    if time_ms < 0 || value < 0.0 {
        return Err("ERR TSDB: IGNORE arguments cannot be negative");
    }
    Ok((time_ms as u64, value))
}

/// The policy behind `ON_DUPLICATE`, if the option is given.
#[inline]
pub fn on_duplicate(words: Words<'_, '_>) -> Result<Option<DuplicatePolicy>, Error> {
    behind(words, "on_duplicate").map(policy).transpose()
}

/// The sample of `TS.ADD` or `TS.MADD`.
#[inline]
pub fn sample(time: &[u8], value: &[u8], now_ms: u64) -> Result<Sample, Error> {
    let value = finite(value).ok_or("ERR TSDB: invalid value")?;
    Ok(Sample { timestamp: timestamp(time, now_ms)?, value })
}

/// The timestamp of a new sample; `*` stands for the present time.
#[inline]
pub fn timestamp(word: &[u8], now_ms: u64) -> Result<u64, Error> {
    if word == b"*" {
        return Ok(now_ms);
    }
    let timestamp = parse_i64(word).ok_or(INVALID_TIMESTAMP)?;
    timestamp.try_into().map_err(|_| "ERR TSDB: invalid timestamp, must be a nonnegative integer")
}

/// A finite number in the syntax of JSON.
#[inline]
fn finite(word: &[u8]) -> Option<f64> {
    let magnitude = word.strip_prefix(b"-").unwrap_or(word);
    let digits = magnitude.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let has_leading_zero = digits > 1 && magnitude[0] == b'0';
    let lacks_fraction = matches!(&magnitude[digits..], [b'.'] | [b'.', b'e' | b'E', ..]);
    if digits == 0 || has_leading_zero || lacks_fraction {
        return None;
    }
    double(word).filter(|value| value.is_finite())
}

/// The operand of `TS.INCRBY` or `TS.DECRBY`.
pub fn increment(word: &[u8]) -> Result<f64, Error> {
    double(word).ok_or("ERR TSDB: invalid increase/decrease value")
}

/// The time of an increment: the one behind `TIMESTAMP`, or else the present time.
pub fn increment_time(options: Words<'_, '_>, now_ms: u64) -> Result<u64, Error> {
    match behind(options, "timestamp") {
        None => Ok(now_ms),
        Some([]) => Err(INVALID_TIMESTAMP),
        Some([word, ..]) => timestamp(word, now_ms),
    }
}

/// `AGGREGATION aggregator bucketDuration [alignTimestamp]` of `TS.CREATERULE`.
pub fn rule(words: Words<'_, '_>) -> Result<(Aggregator, Buckets), Error> {
    let operands = behind(words, "aggregation").filter(|_| words.len() <= 4).ok_or(WRONG_ARITY)?;
    let (aggregator, duration_ms) = aggregation(operands)?;
    let alignment = operands.get(2).map_or(Some(0), |word| unsigned(word));
    let alignment = alignment.ok_or("ERR TSDB: Couldn't parse alignTimestamp")?;
    Ok((aggregator, Buckets { duration_ms, alignment }))
}

/// The operands of `AGGREGATION`: an aggregator and the duration of a bucket.
pub(super) fn aggregation(words: Words<'_, '_>) -> Result<(Aggregator, u64), Error> {
    let duration_ms = integer_at(words, 1).ok_or("ERR TSDB: Couldn't parse AGGREGATION")?;
    let aggregator = Aggregator::named(words[0]).ok_or("ERR TSDB: Unknown aggregation type")?;
    if duration_ms <= 0 {
        return Err("ERR TSDB: bucketDuration must be greater than zero");
    }
    Ok((aggregator, duration_ms as u64))
}
