//! The functions in expressions. Mathematics comes from `libm`, so all processors agree.

use std::borrow::Cow;

use crate::error::{Error, Result, shown};
use crate::geo::Place;
use crate::value::Value;
use crate::words::bad_arguments;
use crate::work::Work;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Function {
    Not,
    Exists,
    Math(fn(f64) -> f64),
    OfText(fn(&str) -> Value),
    OfTexts(fn(&str, &str) -> Value),
    Substring,
    GeoDistance,
}

impl Function {
    pub(super) fn named(name: &[u8], arguments: usize) -> Result<Self> {
        let name = shown(name).to_ascii_lowercase();
        let function = match name.as_str() {
            "exists" => Self::Exists,
            "abs" => Self::Math(f64::abs),
            "ceil" => Self::Math(f64::ceil),
            "floor" => Self::Math(f64::floor),
            "sqrt" => Self::Math(f64::sqrt),
            "exp" => Self::Math(libm::exp),
            "log" => Self::Math(libm::log),
            "log2" => Self::Math(libm::log2),
            "minute" => Self::Math(|seconds| (seconds / 60.0).floor() * 60.0),
            "hour" => Self::Math(|seconds| (seconds / 3600.0).floor() * 3600.0),
            "day" => Self::Math(|seconds| (seconds / 86_400.0).floor() * 86_400.0),
            "to_number" => Self::Math(|number| number),
            "to_str" => Self::OfText(|text| Value::Text(text.into())),
            "lower" => Self::OfText(|text| Value::Text(text.to_lowercase().into())),
            "upper" => Self::OfText(|text| Value::Text(text.to_uppercase().into())),
            "strlen" => Self::OfText(|text| Value::Number(text.len() as f64)),
            "startswith" => Self::OfTexts(|text, start| Value::boolean(text.starts_with(start))),
            "contains" => {
                Self::OfTexts(|text, part| Value::Number(text.matches(part).count() as f64))
            }
            "substr" => Self::Substring,
            "geodistance" => Self::GeoDistance,
            _ => return Err(Error::unsupported(&format!("the function {name}"))),
        };
        let arity = match function {
            Self::OfTexts(_) => 2..=2,
            Self::Substring => 3..=3,
            Self::GeoDistance => 2..=4,
            _ => 1..=1,
        };
        if !arity.contains(&arguments) {
            return Err(bad_arguments(&name, "wrong number of arguments"));
        }
        Ok(function)
    }

    pub(super) fn call(self, arguments: &[Value], work: &mut Work) -> Result<Value> {
        // A function converts its arguments, and then computes.
        work.spend(2, arguments.iter().map(Value::work).sum())?;
        let first = &arguments[0];
        Ok(match self {
            Self::Not => Value::boolean(!first.is_true()),
            Self::Exists => Value::boolean(!first.is_null()),
            _ if arguments.iter().any(Value::is_null) => Value::Null,
            Self::Math(function) => Value::Number(function(numeric(first)?)),
            Self::OfText(function) => function(&string(first)?),
            Self::OfTexts(function) => function(&string(first)?, &string(&arguments[1])?),
            Self::Substring => {
                substring(&text(first)?, numeric(&arguments[1])?, numeric(&arguments[2])?)
            }
            Self::GeoDistance => geo_distance(arguments)?,
        })
    }
}

pub(super) fn numeric(value: &Value) -> Result<f64> {
    match value.number() {
        Some(number) => Ok(number),
        None => Err(Error::NotNumber(shown(&text(value)?))),
    }
}

fn text(value: &Value) -> Result<Cow<'_, [u8]>> {
    value.text().ok_or(Error::UnexpectedList)
}

fn string(value: &Value) -> Result<String> {
    Ok(String::from_utf8_lossy(&text(value)?).into_owned())
}

/// A negative offset counts from the end, and a negative length leaves out the last bytes.
fn substring(text: &[u8], offset: f64, length: f64) -> Value {
    let position = |text: &[u8], at: f64| {
        let from_start = if at < 0.0 { text.len() as f64 + at } else { at };
        text.len().min(from_start as usize)
    };
    let rest = &text[position(text, offset)..];
    Value::Text(rest[..position(rest, length)].to_vec())
}

/// The meters between two places, each a text or two numbers, rounded to centimeters.
fn geo_distance(arguments: &[Value]) -> Result<Value> {
    let all = arguments.iter().map(string).collect::<Result<Vec<_>>>()?.join(",");
    let degrees: Vec<_> = all.split([',', ' ']).filter(|it| !it.is_empty()).take(5).collect();
    let (from, to) = degrees.split_at(degrees.len() / 2);
    let place = |degrees: &[&str]| Place::parse(degrees.join(",").as_bytes());
    Ok(Value::Number((place(from)?.meters_to(place(to)?) * 100.0).round() / 100.0))
}
