//! The arguments of the commands that select series by their labels.

use super::{WRONG_ARITY, Words, behind, is, position, range, wants_latest};
use crate::{Aggregator, Error, Filter, Range};

/// The most names behind `SELECTED_LABELS`.
const SELECTED_LABELS_MAX: usize = 50;

/// The keywords that end the names behind `SELECTED_LABELS`.
const KEYWORDS: [&str; 9] = [
    "withlabels",
    "aggregation",
    "limit",
    "groupby",
    "reduce",
    "filter",
    "filter_by_value",
    "filter_by_ts",
    "count",
];

/// A command that selects series by their labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// `TS.QUERYINDEX`.
    Names,
    /// `TS.MGET`.
    Last,
    /// `TS.MRANGE`.
    Range,
    /// `TS.MREVRANGE`.
    ReverseRange,
}

/// The arguments of such a command.
#[derive(Debug)]
pub struct Selection<'a, 'b> {
    pub(crate) verb: Verb,
    pub(crate) words: Words<'a, 'b>,
    /// The words behind `FILTER`.
    pub conditions: Words<'a, 'b>,
    /// Those conditions on the labels.
    pub filter: Filter<'a>,
    /// Whether a destination also shows the open bucket of its source.
    pub wants_latest: bool,
    pub(crate) shown: Shown<'a, 'b>,
    pub(crate) range: Option<Range>,
    pub(crate) grouping: Option<Grouping<'a>>,
}

/// The labels in a reply.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shown<'a, 'b> {
    All,
    Named(Words<'a, 'b>),
}

/// `GROUPBY label REDUCE reducer`
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grouping<'a> {
    pub(crate) label: &'a [u8],
    pub(crate) reducer: Aggregator,
    /// The order and the most samples of a group.
    pub(crate) is_reverse: bool,
    pub(crate) count: usize,
}

impl<'a, 'b> Selection<'a, 'b> {
    /// Parses the words behind the command's name.
    pub fn parse(verb: Verb, words: Words<'a, 'b>) -> Result<Self, Error> {
        match verb {
            Verb::Names => Self::of_filter(verb, words, &[], words),
            Verb::Last => {
                let at = position(words, "filter").ok_or(WRONG_ARITY)?;
                Self::of_filter(verb, words, &words[..at], &words[at + 1..])
            }
            Verb::Range | Verb::ReverseRange => Self::of_range(verb, words),
        }
    }

    fn of_filter(
        verb: Verb,
        words: Words<'a, 'b>,
        options: Words<'a, 'b>,
        conditions: Words<'a, 'b>,
    ) -> Result<Self, Error> {
        Ok(Self {
            verb,
            words,
            conditions,
            shown: shown(options)?,
            filter: Filter::parse(conditions)?,
            wants_latest: wants_latest(options),
            range: None,
            grouping: None,
        })
    }

    fn of_range(verb: Verb, words: Words<'a, 'b>) -> Result<Self, Error> {
        let filter_at = position(words, "filter");
        let options = words.get(..filter_at.unwrap_or(words.len()).max(2)).ok_or(WRONG_ARITY)?;
        let mut range = range(options, verb == Verb::ReverseRange)?;
        let rest = &words[filter_at.ok_or("ERR TSDB: missing FILTER argument")? + 1..];
        if position(options, "groupby").is_some() {
            return Err("ERR TSDB: GROUPBY should always come after filter");
        }
        let conditions = &rest[..position(rest, "groupby").unwrap_or(rest.len())];
        if conditions.is_empty() {
            return Err("ERR TSDB: missing labels for filter argument");
        }
        let selection = Self::of_filter(verb, words, options, conditions)?;
        let grouping = behind(rest, "groupby").map(|it| grouping(it, &range)).transpose()?;
        // As in Redis, the series of a group are aggregated forwards.
        if grouping.is_some() && range.is_reverse && range.aggregation.is_some() {
            range = Range { is_reverse: false, count: usize::MAX, ..range };
        }
        Ok(Self { range: Some(range), grouping, ..selection })
    }
}

fn shown<'a, 'b>(options: Words<'a, 'b>) -> Result<Shown<'a, 'b>, Error> {
    let shows_all = position(options, "withlabels").is_some();
    let Some(rest) = behind(options, "selected_labels") else {
        return Ok(if shows_all { Shown::All } else { Shown::Named(&[]) });
    };
    if shows_all {
        return Err("ERR TSDB: cannot accept WITHLABELS and SELECT_LABELS together");
    }
    let is_name = |word: &&&[u8]| !KEYWORDS.iter().any(|keyword| is(word, keyword));
    match rest.iter().take_while(is_name).count() {
        0 => Err("ERR TSDB: SELECT_LABELS should have at least 1 parameter"),
        len if len > SELECTED_LABELS_MAX => Err("ERR TSDB: reached max size for SELECT_LABELS"),
        len => Ok(Shown::Named(&rest[..len])),
    }
}

fn grouping<'a>(words: Words<'a, '_>, range: &Range) -> Result<Grouping<'a>, Error> {
    let [label, keyword, reducer] = words else { return Err(WRONG_ARITY) };
    if !is(keyword, "reduce") {
        return Err(WRONG_ARITY);
    }
    // The series of a group have no order.
    let needs_order =
        |it: &Aggregator| matches!(it, Aggregator::First | Aggregator::Last | Aggregator::Twa);
    let reducer = Aggregator::named(reducer).filter(|it| !needs_order(it));
    let reducer = reducer.ok_or("ERR TSDB: Invalid reducer type")?;
    Ok(Grouping { label, reducer, is_reverse: range.is_reverse, count: range.count })
}
