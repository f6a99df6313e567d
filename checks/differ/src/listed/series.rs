//! The listed differences of time series.

use flotilla_resp::Value;

use super::{Exchange, Rule};
use crate::reply::{entry_mut, number, visit_both};

/// The rounding stays below this share of the value, or of 1.
const ROUNDING_MAX: f64 = 1e-9;

pub(super) const RULES: &[Rule] = &[
    Rule::adjusting(
        "chunks",
        "`memoryUsage` and `chunkCount` of `TS.INFO` describe Flotilla's own chunks.",
        chunks,
    ),
    Rule::adjusting(
        "last sample of a destination",
        "If a late sample fills a bucket behind the last one of a destination, `TS.GET`, `TS.MGET` \
         and `TS.INFO` report that bucket. Redis goes on reporting the earlier one.",
        last_sample,
    ),
    Rule::adjusting(
        "rounding",
        "A time-weighted average, or the value of a group, may differ in its last digits.",
        rounding,
    ),
    Rule::excusing(
        "twa with filters",
        "`twa` interpolates only between samples that pass `FILTER_BY_TS` and `FILTER_BY_VALUE`. \
         At the ends of the range, Redis also uses the others.",
        |Exchange { command, .. }| {
            command.has("twa") && (command.has("FILTER_BY_TS") || command.has("FILTER_BY_VALUE"))
        },
    ),
    Rule::adjusting(
        "reverse ranges with LATEST",
        "A reverse range with `LATEST` has the samples of the forward one. Beside an aggregation \
         or a filter, Redis sometimes returns none.",
        reverse_latest,
    ),
];

fn chunks(exchange: &mut Exchange<'_>) {
    for reply in exchange.both() {
        for name in ["memoryUsage", "chunkCount"] {
            if let Some(size) = entry_mut(reply, name) {
                *size = Value::Null;
            }
        }
    }
}

fn last_sample(exchange: &mut Exchange<'_>) {
    let Exchange { command, earlier, ours, theirs, .. } = exchange;
    let is_destination = |key: &[u8]| {
        earlier.iter().any(|it| it.is("TS.CREATERULE") && it.text(2).as_bytes() == key)
    };
    if command.is("TS.MGET") {
        for ((key, ours), (_, theirs)) in last_samples(ours).zip(last_samples(theirs)) {
            if is_destination(&key) {
                accept_later(ours, theirs);
            }
        }
        return;
    }
    if !is_destination(command.text(1).as_bytes()) {
        return;
    }
    if command.is("TS.GET") {
        accept_later(ours, theirs);
    } else if let [Some(ours), Some(theirs)] =
        [ours, theirs].map(|it| entry_mut(it, "lastTimestamp"))
    {
        accept_later(ours, theirs);
    }
}

/// The keys and the samples in a reply to `TS.MGET`.
fn last_samples(reply: &mut Value) -> impl Iterator<Item = (Vec<u8>, &mut Value)> {
    let name = |key: &Value| key.as_bytes().unwrap_or_default().to_vec();
    let entries: Vec<(Vec<u8>, &mut Value)> = match reply {
        Value::Map(pairs) => pairs.iter_mut().map(|(key, entry)| (name(key), entry)).collect(),
        Value::Array(rows) => rows.iter_mut().map(|row| (name(first(row)), row)).collect(),
        _ => Vec::new(),
    };
    entries.into_iter().filter_map(|(key, entry)| match entry {
        Value::Array(parts) => Some((key, parts.last_mut()?)),
        _ => None,
    })
}

/// Takes our sample or timestamp for theirs, if ours is later.
fn accept_later(ours: &Value, theirs: &mut Value) {
    let time = |value: &Value| number(first(value));
    if time(ours) > time(theirs) && time(theirs).is_some() {
        *theirs = ours.clone();
    }
}

/// The first element of an array, or else the value itself.
fn first(value: &Value) -> &Value {
    if let Value::Array(items) = value { items.first().unwrap_or(value) } else { value }
}

fn reverse_latest(exchange: &mut Exchange<'_>) {
    let Exchange { command, ours, theirs, .. } = exchange;
    let options = ["AGGREGATION", "FILTER_BY_TS", "FILTER_BY_VALUE"];
    let has_options = command.has("LATEST") && options.iter().any(|it| command.has(it));
    if !command.name().contains("REV") || !has_options {
        return;
    }
    visit_both("", ours, theirs, &mut |_, ours, theirs| {
        if matches!((&*ours, &*theirs), (Value::Array(_), Value::Array(none)) if none.is_empty()) {
            *theirs = ours.clone();
        }
    });
}

fn rounding(exchange: &mut Exchange<'_>) {
    let Exchange { command, earlier, ours, theirs, .. } = exchange;
    let has_weighted_rule = earlier.iter().any(|it| it.is("TS.CREATERULE") && it.has("twa"));
    if !command.has("twa") && !command.has("GROUPBY") && !has_weighted_rule {
        return;
    }
    visit_both("", ours, theirs, &mut |_, ours, theirs| {
        if let (Some(our), Some(their)) = (number(ours), number(theirs))
            && (our - their).abs() <= ROUNDING_MAX * our.abs().max(1.0)
        {
            *theirs = ours.clone();
        }
    });
}
