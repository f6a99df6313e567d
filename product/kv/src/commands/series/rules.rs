//! The rules of compaction: `TS.CREATERULE`, `TS.DELETERULE`, and the changes of destinations.
//!
//! A destination gets effects of its own, since a Redis forgets a rule when one of its ends arrives
//! by `RESTORE`. A receiver that has the rule writes the same values twice, which does no harm.

use flotilla_resp::encode;
use flotilla_series::reply::append_value;
use flotilla_series::{Change, Compaction, Rule, Series, request};
use flotilla_shard::slot_of;

use super::writes::text;
use super::{
    SAMPLES_PER_ELEMENT, check_partners, existing, failure, has_rule, series_at, words_of,
};
use crate::execute::memory::reserve_shared;
use crate::execute::{Failure, Lookup, WriteCall, check_work, reserve};
use crate::feed::Tag;

/// `TS.CREATERULE sourceKey destKey AGGREGATION aggregator bucketDuration [alignTimestamp]`
pub(super) fn create(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let words = words_of(call.args);
    let (source, destination) = (words[1], words[2]);
    let (aggregator, buckets) = request::rule(&words[3..]).map_err(failure(call.spec))?;
    if source == destination {
        return Err(Failure::Text(
            b"ERR TSDB: the source key and destination key should be different",
        ));
    }
    if has_source(call, source)? {
        return Err(Failure::Text(b"ERR TSDB: the source key already has a source rule"));
    }
    let has_source = has_source(call, destination)?;
    if !live_destinations(call, destination).is_empty() {
        return Err(Failure::Text(b"ERR TSDB: the destination key already has a dst rule"));
    }
    if has_source {
        return Err(Failure::Text(b"ERR TSDB: the destination key already has a src rule"));
    }
    reserve(size_of::<Rule>() + source.len() + destination.len())?;

    let live = live_destinations(call, source);
    call.edit_module(source, |series: &mut Series| {
        series.source = None;
        series.rules.retain(|rule| live.contains(&rule.destination));
        series.rules.push(Rule::new(destination, aggregator, buckets));
        Ok(())
    })?;
    call.edit_module(destination, |series: &mut Series| {
        series.source = Some(source.into());
        series.rules.clear();
        Ok(())
    })?;
    encode::ok(out);
    Ok(())
}

/// `TS.DELETERULE sourceKey destKey`
pub(super) fn delete(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let (source, destination) = (call.arg(1), call.arg(2));
    check_work(existing(call, source)?.rules.len())?;
    if !has_rule(call, call.args.database(), source, destination) {
        return Err(Failure::Text(b"ERR TSDB: compaction rule does not exist"));
    }
    call.edit_module(source, |series: &mut Series| {
        series.rules.retain(|rule| *rule.destination != *destination);
        Ok(())
    })?;
    call.edit_module(destination, |series: &mut Series| Ok(series.source.take()))?;
    encode::ok(out);
    Ok(())
}

/// Whether a rule leads into a series. Fails unless the series exists, and has its partners at
/// hand.
fn has_source(call: &mut WriteCall<'_>, key: &[u8]) -> Result<bool, Failure> {
    existing(call, key)?;
    open_partners(call, &[key])?;
    let source = existing(call, key)?.source.as_ref();
    Ok(source.is_some_and(|source| has_rule(call, call.args.database(), source, key)))
}

/// The destinations that still name a series as their source.
pub(super) fn live_destinations(call: &WriteCall<'_>, key: &[u8]) -> Vec<Box<[u8]>> {
    let database = call.args.database();
    let rules = series_at(call, database, key).into_iter().flat_map(|series| &series.rules);
    let names_key = |rule: &&Rule| {
        series_at(call, database, &rule.destination)
            .is_some_and(|it| it.source.as_deref() == Some(key))
    };
    rules.filter(names_key).map(|rule| rule.destination.clone()).collect()
}

/// Lets the command change the partners of these series, and reserves for that.
pub(super) fn open_partners(call: &mut WriteCall<'_>, keys: &[&[u8]]) -> Result<(), Failure> {
    if keys.is_empty() {
        return Ok(());
    }
    let database = call.args.database();
    let mut partners = Vec::new();
    for series in keys.iter().filter_map(|key| series_at(call, database, key)) {
        check_partners(call.scope, series)?;
        // A revised bucket encodes a chunk of its destination again, and a deletion does so thrice.
        let chunks = series.partners().filter_map(|partner| series_at(call, database, partner));
        let decoded: usize = chunks.map(Series::samples_to_revise).sum();
        check_work(decoded / SAMPLES_PER_ELEMENT + series.rules.len().pow(2))?;
        reserve_shared(series.rules.len() * Series::GROWTH_BYTES_MAX)?;
        partners.extend(series.partners().map(<[u8]>::to_vec));
    }
    // The receiver of a move could not replay the command, since it may lack some of these keys.
    for key in keys.iter().copied().chain(partners.iter().map(Vec::as_slice)) {
        let at = call.state.keyspace.table(slot_of(key), database);
        if let Some(feeds) = call.state.keyspace.feeds_mut() {
            feeds.resend(at, key);
        }
    }
    call.allow_partners(partners);
    Ok(())
}

/// Applies the changes that the rules of a series have made, and drops the rules that have lost
/// their destinations. The command has opened the partners of that series.
pub(super) fn compact(
    call: &mut WriteCall<'_>,
    key: &[u8],
    mut compactions: Vec<Compaction>,
) -> Result<(), Failure> {
    let live = live_destinations(call, key);
    call.edit_module(key, |series: &mut Series| {
        series.rules.retain(|rule| live.contains(&rule.destination));
        Ok(())
    })?;
    compactions.retain(|it| live.contains(&it.destination));
    for Compaction { destination, change } in &compactions {
        call.edit_module(destination, |series: &mut Series| {
            series.apply(change);
            Ok(())
        })?;
        if matches!(change, Change::Close(_)) && !call.args.is_quiet() {
            let at = call.table_of(destination);
            call.state.keyspace.emit_event(at, destination, "ts.add:dest");
        }
    }
    for Compaction { destination, change } in &compactions {
        record_change(call, destination, change);
    }
    Ok(())
}

/// Records the change of a destination, once that has all changes of the command.
fn record_change(call: &mut WriteCall<'_>, key: &[u8], change: &Change) {
    let oldest = series_at(call, call.args.database(), key).map_or(0, Series::oldest);
    match *change {
        Change::Remove(from, to) => {
            record(call, key, || vec!["TS.DEL".into(), key.into(), text(from), text(to)]);
        }
        // `TS.ADD` would refuse such a sample.
        Change::Close(sample) | Change::Revise(sample)
            if sample.timestamp < oldest || !sample.value.is_finite() => {}
        Change::Close(sample) | Change::Revise(sample) => record(call, key, || {
            let mut value = Vec::new();
            append_value(&mut value, sample.value);
            let time = text(sample.timestamp);
            vec!["TS.ADD".into(), key.into(), time, value, "ON_DUPLICATE".into(), "LAST".into()]
        }),
    }
}

/// Records an effect on a key, if the shard has readers. A key that another shard has lent gets its
/// effects in that shard.
#[inline]
pub(super) fn record(call: &mut WriteCall<'_>, key: &[u8], words: impl FnOnce() -> Vec<Vec<u8>>) {
    let database = call.args.database();
    let keyspace = &mut call.state.keyspace;
    if !keyspace.has_readers() {
        return;
    }
    let at = keyspace.table(slot_of(key), database);
    if let Some(feeds) = keyspace.feeds_mut().filter(|feeds| feeds.owns(at, key)) {
        feeds.push_words(Tag::Command, database, words().iter().map(Vec::as_slice));
    }
}
