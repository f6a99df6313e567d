//! The reads that select series by their labels: `TS.QUERYINDEX`, `TS.MGET`, `TS.MRANGE` and
//! `TS.MREVRANGE`.
//!
//! Each shard replies with its [`Part`] as a bulk string, and `Merge::Series` makes the client's
//! reply of these.

use flotilla_resp::encode;
use flotilla_series::parts::Part;
use flotilla_series::request::{Selection, Verb};

use super::reads::{exhausted, latest, within_budget};
use super::{failure, words_of};
use crate::args::{Args, ArgsBuf};
use crate::command::{Role, Spec};
use crate::execute::event_loop::limit;
use crate::execute::{Failure, ReadCall, check_work, reply_max, reserve, reserve_work};

/// The work of finding a series, and of sorting its name in the merge.
const SERIES_ELEMENTS: usize = 8;
/// Comparing this many labels takes as long as the work on one element.
const LABELS_PER_ELEMENT: usize = 16;

/// Any of the four commands. The role of its row tells which one.
pub(super) fn select(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let words = words_of(call.args);
    let selection =
        Selection::parse(verb_of(call.spec), &words[1..]).map_err(failure(call.spec))?;
    let filter = &selection.filter;
    // The candidates differ between replicas, so only the event loop counts them.
    let Some(candidates) = call.keyspace.candidates(filter, limit()) else {
        return Err(Failure::TooMuchWork);
    };
    reserve_work(candidates.len() * SERIES_ELEMENTS)?;
    let mut part = Part::new(&selection, call.args.is_resp2(), reply_max());
    within_budget(|budget| {
        for id in candidates {
            let found = call.keyspace.candidate(id, call.args.database(), call.scope.now_ms);
            let Some((name, series)) = found else { continue };
            reserve_work(filter.work(series.labels()) / LABELS_PER_ELEMENT)?;
            if filter.matches(series.labels()) {
                check_work(1)?;
                let latest =
                    if selection.wants_latest { latest(call, name, series)? } else { None };
                part.add(name, series, latest, budget).map_err(exhausted)?;
            }
        }
        Ok(())
    })?;
    reserve(part.bytes().len())?;
    encode::bulk(out, part.bytes());
    Ok(())
}

/// The `TS.QUERYINDEX` that lists the series of a selection; `None` if its arguments are invalid.
pub(crate) fn names_query(spec: &Spec, args: Args<'_>) -> Option<ArgsBuf> {
    let words = words_of(args);
    let selection = Selection::parse(verb_of(spec), &words[1..]).ok()?;
    let query = [&[&b"TS.QUERYINDEX"[..]], selection.conditions].concat();
    Some(ArgsBuf::from_slices(&query).with_context_of(args))
}

fn verb_of(spec: &Spec) -> Verb {
    let Role::SelectSeries(verb) = spec.role else {
        unreachable!("the row of a selection has its verb")
    };
    verb
}
