//! Parses the `REDUCE` clauses of `GROUPBY` in an aggregation.
//!
//! A [`Reduce`] names its properties. `resolve.rs` turns it into a [`Reducer`], which has their
//! slots. `accumulator.rs` computes the results, and relies on the checks here: each reducer but
//! `COUNT` has a property, a quantile is from 0 to 1, and a sample is small.

use super::arrange::SortKey;
use super::stages::{SortBy, parse_direction, property};
use crate::error::{Error, Result};
use crate::words::{Words, bad_arguments, count, keyword, number, unknown_argument};

/// Redis's limit on the size of a sample, and on the resolution of a quantile.
const SAMPLE_MAX: usize = 1_000;

/// A `REDUCE` clause as the client wrote it.
#[derive(Debug)]
pub(super) struct Reduce<'a> {
    pub(super) kind: Kind,
    /// The name of the result.
    pub(super) name: Vec<u8>,
    /// The property to reduce. Only `COUNT` has none.
    pub(super) input: Option<&'a [u8]>,
    /// The order in which `FIRST_VALUE` chooses.
    pub(super) by: Option<SortBy<'a>>,
}

/// A reducer whose properties are resolved.
#[derive(Debug)]
pub(super) struct Reducer {
    pub(super) kind: Kind,
    /// The slot to reduce. Only `COUNT` has none.
    pub(super) input: Option<usize>,
    /// The order in which `FIRST_VALUE` chooses.
    pub(super) by: Option<SortKey>,
    /// Whether `TOLIST`, `STDDEV` and `QUANTILE` take a list's elements in place of the list. In
    /// Redis they do so for the list of an earlier reducer, but not for that of an `APPLY`.
    pub(super) opens_lists: bool,
}

/// The function of a reducer. All are exact.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    Count,
    /// Also `COUNT_DISTINCTISH`, which Redis only estimates.
    CountDistinct,
    ToList,
    FirstValue,
    /// A sample of at most this many values.
    RandomSample(usize),
    Sum,
    Average,
    StandardDeviation,
    Min,
    Max,
    /// The least number that at least this share of all numbers does not exceed.
    Quantile(f64),
}

impl<'a> Reduce<'a> {
    /// Reads the words after `REDUCE`.
    pub(super) fn parse(words: &mut Words<'a>) -> Result<Self> {
        let function = keyword(words.value("REDUCE")?);
        let list = words.list(&function)?;
        let mut arguments = Words(list);
        let input = arguments.next().map(property);
        let kind = Kind::parse(&function, &mut arguments)?;
        if input.is_none() != (kind == Kind::Count) {
            let cause = "COUNT takes no property, other reducers take one";
            return Err(bad_arguments(&function, cause));
        }
        let mut by = None;
        if kind == Kind::FirstValue && arguments.take("BY") {
            let name = property(arguments.value("BY")?);
            by = Some(SortBy { name, descending: parse_direction(&mut arguments) });
        }
        // Redis ignores further arguments of the other reducers.
        if let Kind::FirstValue | Kind::Quantile(_) = kind
            && let Some(word) = arguments.next()
        {
            return Err(unknown_argument(word));
        }
        let name = if words.take("AS") {
            words.value("AS")?.to_vec()
        } else {
            generated_alias(&function, list)
        };
        Ok(Self { kind, name, input, by })
    }
}

impl Reducer {
    /// A reducer that reads nothing yet.
    pub(super) fn new(kind: Kind) -> Self {
        Self { kind, input: None, by: None, opens_lists: false }
    }
}

impl Kind {
    /// Finds the reducer of this name, and reads the arguments after its property.
    fn parse(function: &str, arguments: &mut Words<'_>) -> Result<Self> {
        Ok(match function {
            "COUNT" => Self::Count,
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Self::CountDistinct,
            "TOLIST" => Self::ToList,
            "FIRST_VALUE" => Self::FirstValue,
            "RANDOM_SAMPLE" => match arguments.count(function)? {
                size @ ..=SAMPLE_MAX => Self::RandomSample(size),
                _ => return Err(Error::too_many("values in a sample", SAMPLE_MAX)),
            },
            "SUM" => Self::Sum,
            "AVG" => Self::Average,
            "STDDEV" => Self::StandardDeviation,
            "MIN" => Self::Min,
            "MAX" => Self::Max,
            "QUANTILE" => Self::Quantile(parse_quantile(arguments)?),
            _ => return Err(Error::unsupported(&format!("the reducer {function}"))),
        })
    }

    /// Whether the reducer reads only numbers.
    pub(super) fn is_numeric(self) -> bool {
        use Kind::{Average, Max, Min, Quantile, StandardDeviation, Sum};
        matches!(self, Sum | Average | StandardDeviation | Min | Max | Quantile(_))
    }
}

/// Reads the share, and skips the resolution, which an exact quantile does not need.
fn parse_quantile(arguments: &mut Words<'_>) -> Result<f64> {
    let Some(share @ 0.0..=1.0) = number(arguments.value("QUANTILE")?) else {
        return Err(bad_arguments("QUANTILE", "the quantile must be from 0 to 1"));
    };
    if let Some(word) = arguments.next()
        && !(1..=SAMPLE_MAX).contains(&count(word, "QUANTILE")?)
    {
        return Err(bad_arguments("QUANTILE", "the resolution must be from 1 to 1000"));
    }
    Ok(share)
}

/// Makes Redis's name for a reducer without `AS`, such as `__generated_aliassumprice`.
fn generated_alias(function: &str, arguments: &[&[u8]]) -> Vec<u8> {
    let arguments: Vec<&[u8]> = arguments.iter().map(|word| property(word)).collect();
    let arguments = arguments.join(&b',');
    [b"__generated_alias", function.as_bytes(), &arguments].concat().to_ascii_lowercase()
}
