//! The commands of time series. The crate `flotilla-series` has the values, the arguments and the
//! replies; this folder finds the keys, reserves work and memory, and follows the rules.
//!
//! A rule counts only while both of its ends agree: the source has the rule, and the destination
//! names that source. So deleting, renaming or copying a series needs no look at other keys.

mod reads;
mod rules;
pub(crate) mod selections;
pub(crate) mod table;
mod writes;

use flotilla_series::request::WRONG_ARITY;
use flotilla_series::{Error, Series};
use flotilla_shard::slot_of;
use smallvec::SmallVec;

use crate::args::Args;
use crate::command::{NEEDS_PARTNERS, Spec};
use crate::execute::{Failure, Lookup};
use crate::scope::Scope;

/// Decoding and encoding this many samples takes as long as the work on one element.
const SAMPLES_PER_ELEMENT: usize = 4;

const NO_KEY: Failure = Failure::Text(b"ERR TSDB: the key does not exist");
const WRONG_TYPE: Failure =
    Failure::Text(b"ERR WRONGTYPE Operation against a key holding the wrong kind of value");

/// The name and the arguments of a command.
type Words<'a> = SmallVec<&'a [u8], 16>;

fn words_of(args: Args<'_>) -> Words<'_> {
    args.iter().collect()
}

/// Turns an error of `flotilla-series` into the failure of a command.
fn failure(spec: &'static Spec) -> impl Fn(Error) -> Failure {
    move |error| {
        if error == WRONG_ARITY {
            Failure::WrongArity(spec)
        } else {
            Failure::Text(error.as_bytes())
        }
    }
}

/// The series at a named key, which must exist.
fn existing<'a>(call: &'a impl Lookup, key: &[u8]) -> Result<&'a Series, Failure> {
    call.module(key).map_err(|_| WRONG_TYPE)?.ok_or(NO_KEY)
}

/// The series at a key of any slot, such as a partner; `None` if the key has no series.
fn series_at<'a>(call: &'a impl Lookup, database: u8, key: &[u8]) -> Option<&'a Series> {
    call.keyspace().series(database, key, call.now_ms())
}

/// Whether the two ends of a rule agree.
fn has_rule(call: &impl Lookup, database: u8, source: &[u8], destination: &[u8]) -> bool {
    series_at(call, database, source).is_some_and(|it| it.rule(destination).is_some())
        && series_at(call, database, destination)
            .is_some_and(|it| it.source.as_deref() == Some(source))
}

/// Fails unless the command has all partners of a series at hand. A partner of another shard would
/// look absent here.
fn check_partners(scope: &Scope<'_>, series: &Series) -> Result<(), Failure> {
    if series.partners().all(|partner| scope.owned.has_key(slot_of(partner), partner)) {
        return Ok(());
    }
    // Without the leading `-` and the final CRLF.
    Err(Failure::Text(&NEEDS_PARTNERS[1..NEEDS_PARTNERS.len() - 2]))
}
