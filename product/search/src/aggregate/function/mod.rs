//! The table of the functions in `APPLY` and `FILTER`, and their call.
//!
//! The parser looks a function up by [`Function::named`], which checks the number of arguments. So
//! each function may index its arguments without a further check.
//!
//! A function may run on a shard or on the node of the client, and must give the same bits on both.
//! So mathematics comes from `libm`, and times are in UTC.
//!
//! Each function treats an argument of the wrong type as Redis does. Differs: where Redis fails on
//! a null, the result is missing.

mod calendar;
mod parse_time;
mod text;
mod time_format;

use std::ops::RangeInclusive;

use calendar::DateTime;
use chrono::Datelike;

use super::Budget;
use crate::error::{Error, Result};
use crate::geo::GeoPoint;
use crate::value::Value;
use crate::words::bad_arguments;
use crate::work::{BYTE, LOOKUP};

/// A function whose arguments are all evaluated, and not missing.
#[derive(Clone, Copy, Debug)]
pub(super) enum Function {
    /// A function of one number. Any other argument gives NaN.
    Math(fn(f64) -> f64),
    /// A function of a Unix time from 1970 on. Any other argument gives null.
    Calendar(fn(DateTime) -> i64),
    /// A function that gives a missing result if an argument is null.
    Strict(General),
    /// A function that has its own rule for null.
    Lenient(General),
}

/// A function of any values. The caller counts work and memory in proportion to the arguments and
/// the result. The function counts whatever it needs beyond that.
type General = fn(&[&Value], &mut Budget<'_>) -> Result<Value>;

impl Function {
    /// Finds the function of this name in small letters. Fails unless it takes this many arguments.
    pub(super) fn named(name: &str, arguments: usize) -> Result<Self> {
        let (function, arity) = match name {
            "abs" => (Self::Math(f64::abs), 1..=1),
            "ceil" => (Self::Math(f64::ceil), 1..=1),
            "floor" => (Self::Math(f64::floor), 1..=1),
            "sqrt" => (Self::Math(f64::sqrt), 1..=1),
            "exp" => (Self::Math(libm::exp), 1..=1),
            "log" => (Self::Math(libm::log), 1..=1),
            "log2" => (Self::Math(libm::log2), 1..=1),

            "minute" => (Self::Calendar(DateTime::start_of_minute), 1..=1),
            "hour" => (Self::Calendar(DateTime::start_of_hour), 1..=1),
            "day" => (Self::Calendar(DateTime::start_of_day), 1..=1),
            "month" => (Self::Calendar(DateTime::start_of_month), 1..=1),
            "year" => (Self::Calendar(DateTime::year), 1..=1),
            "monthofyear" => (Self::Calendar(|moment| moment.date.month0().into()), 1..=1),
            "dayofyear" => (Self::Calendar(|moment| moment.date.ordinal0().into()), 1..=1),
            "dayofmonth" => (Self::Calendar(|moment| moment.date.day().into()), 1..=1),
            "dayofweek" => (Self::Calendar(DateTime::days_since_sunday), 1..=1),
            "timefmt" => (Self::Lenient(time_format::timefmt), 1..=2),
            "parsetime" => (Self::Strict(parse_time::parsetime), 2..=2),

            "lower" => (Self::Lenient(text::lower), 1..=1),
            "upper" => (Self::Lenient(text::upper), 1..=1),
            "strlen" => (Self::Strict(text::strlen), 1..=1),
            "startswith" => (Self::Strict(text::startswith), 2..=2),
            "contains" => (Self::Strict(text::contains), 2..=2),
            "substr" => (Self::Strict(text::substr), 3..=3),
            "split" => (Self::Strict(text::split), 1..=3),
            "format" => (Self::Lenient(text::format), 1..=usize::MAX),
            "to_str" => (Self::Lenient(text::to_str), 1..=1),

            "to_number" => (Self::Strict(to_number), 1..=1),
            "geodistance" => (Self::Lenient(geodistance), 2..=4),
            "matched_terms" => (Self::Lenient(matched_terms), 0..=1),
            _ => return Err(Error::UnknownFunction(name.to_owned())),
        };
        check_arity(name, arguments, arity)?;
        Ok(function)
    }

    /// Returns the result, or `None` if that result is missing. The arguments must be
    /// [plain](Value::plain).
    pub(super) fn call(
        self,
        arguments: &[&Value],
        budget: &mut Budget<'_>,
    ) -> Result<Option<Value>> {
        let bytes = arguments.iter().map(|argument| argument.heap_bytes()).sum();
        budget.work.spend(bytes, BYTE)?;
        budget.work.spend(1, LOOKUP / 2)?;
        Ok(match self {
            Self::Math(function) => {
                Some(Value::Number(arguments[0].number().map_or(f64::NAN, function)))
            }
            Self::Calendar(function) => {
                let seconds = arguments[0].number().filter(|seconds| *seconds >= 0.0);
                let moment = seconds.and_then(DateTime::at);
                Some(moment.map_or(Value::Null, |moment| Value::Number(function(moment) as f64)))
            }
            Self::Strict(_) if arguments.iter().any(|argument| argument.is_null()) => None,
            Self::Strict(function) | Self::Lenient(function) => {
                budget.work.spend(arguments.len(), LOOKUP)?;
                let value = function(arguments, budget)?;
                budget.allocate(value.heap_bytes())?;
                Some(value)
            }
        })
    }
}

/// Refuses a call with the wrong number of arguments.
pub(super) fn check_arity(name: &str, count: usize, arity: RangeInclusive<usize>) -> Result<()> {
    if !arity.contains(&count) {
        return Err(bad_arguments(name, "wrong number of arguments"));
    }
    Ok(())
}

/// `to_number(value)`.
fn to_number(arguments: &[&Value], _: &mut Budget<'_>) -> Result<Value> {
    let number = arguments[0].number().ok_or(Error::NotNumber("the argument of to_number"))?;
    Ok(Value::Number(number))
}

/// `matched_terms([count])`: the first terms of the list that the parser passes as a hidden first
/// argument. A count below 1 sets no limit.
fn matched_terms(arguments: &[&Value], budget: &mut Budget<'_>) -> Result<Value> {
    let Value::List(terms) = arguments[0] else { return Ok(Value::Null) };
    let wanted = arguments.get(1).and_then(|wanted| wanted.number());
    let wanted = wanted.filter(|wanted| *wanted >= 1.0).map_or(usize::MAX, |n| n as usize);
    budget.work.spend(terms.len().min(wanted), LOOKUP)?;
    Ok(Value::List(terms.iter().take(wanted).cloned().collect()))
}

/// `geodistance(from, to)`: the meters between two points, each a text or two numbers, rounded to
/// centimeters. Gives NaN for other arguments.
fn geodistance(mut arguments: &[&Value], _: &mut Budget<'_>) -> Result<Value> {
    let from = take_point(&mut arguments)?;
    let to = take_point(&mut arguments)?;
    let (Some(from), Some(to)) = (from, to) else { return Ok(Value::Number(f64::NAN)) };
    Ok(Value::Number((from.meters_to(to) * 100.0).round() / 100.0))
}

/// Reads a point from the first arguments. Gives `None` if those are no text and no two numbers.
fn take_point(arguments: &mut &[&Value]) -> Result<Option<GeoPoint>> {
    let Some(first) = arguments.split_off_first() else { return Ok(None) };
    if let Some(longitude) = first.number() {
        let latitude = arguments.split_off_first().and_then(|second| second.number());
        return Ok(latitude.map(|latitude| GeoPoint { longitude, latitude }));
    }
    let Value::Text(text) = first else { return Ok(None) };
    match GeoPoint::parse(text) {
        Ok(point) => Ok(Some(point)),
        Err(_) => Err(bad_arguments("geodistance", "Invalid geo string; use longitude,latitude")),
    }
}
