//! Parses the arguments of the commands, with the errors of Redis.
//!
//! As in Redis, an option may stand anywhere, also among the labels, and unknown words are ignored.
//! Clients rely on that: redis-py sends `ON_DUPLICATE` behind `LABELS`.

mod ranges;
mod selections;
mod writes;

use flotilla_resp::parse_i64;

use crate::Error;

pub use ranges::{range, times, wants_latest};
pub(crate) use selections::{Grouping, Shown};
pub use selections::{Selection, Verb};
pub use writes::{Options, increment, increment_time, on_duplicate, rule, sample, timestamp};

/// Stands for Redis's error about the number of arguments, whose text names the command.
pub const WRONG_ARITY: Error = "ERR wrong number of arguments";

/// Some arguments of a command.
pub type Words<'a, 'b> = &'b [&'a [u8]];

/// The words behind the first occurrence of a keyword.
#[inline]
fn behind<'a, 'b>(words: Words<'a, 'b>, keyword: &str) -> Option<Words<'a, 'b>> {
    position(words, keyword).map(|at| &words[at + 1..])
}

#[inline]
fn position(words: Words<'_, '_>, keyword: &str) -> Option<usize> {
    words.iter().position(|word| is(word, keyword))
}

#[inline]
fn is(word: &[u8], keyword: &str) -> bool {
    word.eq_ignore_ascii_case(keyword.as_bytes())
}

fn integer_at(words: Words<'_, '_>, index: usize) -> Option<i64> {
    parse_i64(words.get(index)?)
}

fn unsigned(word: &[u8]) -> Option<u64> {
    parse_i64(word)?.try_into().ok()
}

/// A number, which may be infinite.
fn double(word: &[u8]) -> Option<f64> {
    str::from_utf8(word).ok()?.parse().ok().filter(|it: &f64| !it.is_nan())
}
