//! The reads of one series: `TS.GET`, `TS.RANGE`, `TS.REVRANGE` and `TS.INFO`.

use flotilla_series::reply::{Reply, SAMPLE_BYTES_MIN};
use flotilla_series::{Budget, Exhausted, Sample, Series, request};

use super::{
    SAMPLES_PER_ELEMENT, check_partners, existing, failure, has_rule, series_at, words_of,
};
use crate::execute::{Failure, ReadCall, check_work, record_work, reply_max, work_max};

/// `TS.GET key [LATEST]`
pub(super) fn get(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if call.args.len() > 3 {
        return Err(Failure::WrongArity(call.spec));
    }
    let key = call.arg(1);
    let series = existing(call, key)?;
    let latest = match call.args.get(2) {
        None => None,
        Some(word) if request::wants_latest(&[word]) => latest(call, key, series)?,
        Some(_) => return Err(Failure::Text(b"ERR TSDB: wrong 3rd argument")),
    };
    reply(call, out, |reply| reply.sample(latest.or(series.last())))
}

/// `TS.RANGE key fromTimestamp toTimestamp [option ...]`
pub(super) fn range(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let is_reverse = false;
    read_range(call, is_reverse, out)
}

/// `TS.REVRANGE key fromTimestamp toTimestamp [option ...]`
pub(super) fn reverse_range(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let is_reverse = true;
    read_range(call, is_reverse, out)
}

fn read_range(call: &ReadCall<'_>, is_reverse: bool, out: &mut Vec<u8>) -> Result<(), Failure> {
    let words = words_of(call.args);
    let series = existing(call, words[1])?;
    let range = request::range(&words[2..], is_reverse).map_err(failure(call.spec))?;
    let latest = if range.wants_latest { latest(call, words[1], series)? } else { None };
    let samples =
        within_budget(|budget| range.evaluate(series, latest, budget).map_err(exhausted))?;
    reply(call, out, |reply| reply.samples(&samples))
}

/// `TS.INFO key [DEBUG]`
pub(super) fn info(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if call.args.len() > 3 {
        return Err(Failure::WrongArity(call.spec));
    }
    let key = call.arg(1);
    let series = existing(call, key)?;
    check_partners(call.scope, series)?;
    check_work(series.samples_to_describe() / SAMPLES_PER_ELEMENT + series.rules.len().pow(2))?;
    let database = call.args.database();
    let has_partner = |partner: &[u8]| {
        has_rule(call, database, key, partner) || has_rule(call, database, partner, key)
    };
    let is_debug = call.args.get(2).is_some_and(|word| word.eq_ignore_ascii_case(b"debug"));
    reply(call, out, |reply| reply.info(series, &has_partner, is_debug.then_some(key)))
}

/// The open bucket of the rule into a series.
pub(super) fn latest(
    call: &ReadCall<'_>,
    key: &[u8],
    series: &Series,
) -> Result<Option<Sample>, Failure> {
    let Some(source) = &series.source else { return Ok(None) };
    check_partners(call.scope, series)?;
    Ok(series_at(call, call.args.database(), source).and_then(|source| source.rule(key)?.latest()))
}

/// Runs a read within the limits on work and on the reply, and counts its work.
pub(super) fn within_budget<T>(
    read: impl FnOnce(&mut Budget) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let decoded = work_max().saturating_mul(SAMPLES_PER_ELEMENT);
    let returned = (reply_max() / SAMPLE_BYTES_MIN).min(work_max());
    let mut budget = Budget { decoded, returned };
    let result = read(&mut budget);
    record_work((decoded - budget.decoded) / SAMPLES_PER_ELEMENT + returned - budget.returned);
    result
}

pub(super) fn exhausted(exhausted: Exhausted) -> Failure {
    match exhausted {
        Exhausted::Decoded => Failure::TooMuchWork,
        Exhausted::Returned => Failure::ReplyTooLong,
    }
}

/// Writes a reply, and fails if that is too long.
fn reply(
    call: &ReadCall<'_>,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Reply<'_>),
) -> Result<(), Failure> {
    let end = out.len().saturating_add(reply_max());
    write(&mut Reply { out, is_resp2: call.args.is_resp2(), end });
    if out.len() > end { Err(Failure::ReplyTooLong) } else { Ok(()) }
}
