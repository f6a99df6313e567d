//! The reducers of `GROUPBY`. All are exact.

use std::collections::BTreeSet;

use super::{SortKey, property, read};
use crate::error::{Error, Result};
use crate::value::{Properties, Value};
use crate::words::{Words, bad_arguments, keyword, number, unknown_argument};
use crate::work::{LOOKUP, Work};

#[derive(Debug)]
pub(crate) struct Reducer {
    /// The name of the result.
    pub(super) name: Vec<u8>,
    input: Option<Vec<u8>>,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Count,
    CountDistinct,
    ToList,
    FirstValue(Option<SortKey>),
    Quantile(f64),
    /// A function of at least one number. A group without numbers gives 0.
    Numeric(fn(&[f64]) -> f64),
}

impl Reducer {
    /// Reads the words after `REDUCE`.
    pub(super) fn parse(words: &mut Words<'_>) -> Result<Self> {
        let function = keyword(words.value("REDUCE")?);
        let list = words.list(&function)?;
        let mut arguments = Words(list);
        let input = arguments.next().map(|name| property(name).to_vec());
        let kind = Kind::parse(&function, &mut arguments)?;
        if input.is_none() != matches!(kind, Kind::Count) {
            return Err(bad_arguments(
                &function,
                "COUNT takes no property, other reducers take one",
            ));
        }
        if let Some(word) = arguments.next() {
            return Err(unknown_argument(word));
        }
        let name = if words.take("AS") {
            words.value("AS")?.to_vec()
        } else {
            let list = list.iter().map(|word| property(word)).collect::<Vec<_>>().join(&b',');
            [b"__generated_alias", function.as_bytes(), &list].concat().to_ascii_lowercase()
        };
        Ok(Self { name, input, kind })
    }

    pub(super) fn inputs(&self) -> Vec<&[u8]> {
        let mut inputs = Vec::from_iter(self.input.as_deref());
        if let Kind::FirstValue(Some(key)) = &self.kind {
            inputs.push(&key.name);
        }
        inputs
    }

    pub(super) fn reduce(&self, rows: &[Properties], work: &mut Work) -> Result<Value> {
        let values = match &self.input {
            Some(name) => column(rows, name, work)?,
            None => Vec::new(),
        };
        let mut numbers: Vec<f64> = values.iter().filter_map(|value| value.number()).collect();
        numbers.retain(|number| !number.is_nan());
        Ok(match &self.kind {
            Kind::Count => Value::Number(rows.len() as f64),
            Kind::CountDistinct => Value::Number(distinct(&values).len() as f64),
            Kind::ToList => Value::List(distinct(&values).into_iter().cloned().collect()),
            Kind::FirstValue(None) => values[0].clone(),
            Kind::FirstValue(Some(key)) => {
                let ranked = column(rows, &key.name, work)?.into_iter().zip(values);
                let first = ranked.min_by(|(a, _), (b, _)| a.order(b, key.descending));
                first.expect("a group has a row").1.clone()
            }
            Kind::Quantile(_) | Kind::Numeric(_) if numbers.is_empty() => Value::Number(0.0),
            Kind::Quantile(share) => {
                let rank = ((share * numbers.len() as f64).ceil() as usize).saturating_sub(1);
                Value::Number(*numbers.select_nth_unstable_by(rank, f64::total_cmp).1)
            }
            Kind::Numeric(function) => Value::Number(function(&numbers)),
        })
    }
}

impl Kind {
    fn parse(function: &str, arguments: &mut Words<'_>) -> Result<Self> {
        Ok(match function {
            "COUNT" => Self::Count,
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Self::CountDistinct,
            "TOLIST" => Self::ToList,
            "FIRST_VALUE" if arguments.take("BY") => {
                Self::FirstValue(Some(SortKey::parse(arguments)?))
            }
            "FIRST_VALUE" => Self::FirstValue(None),
            "QUANTILE" => match number(arguments.value(function)?) {
                Some(share @ 0.0..=1.0) => Self::Quantile(share),
                _ => return Err(bad_arguments(function, "the quantile must be from 0 to 1")),
            },
            "SUM" => Self::Numeric(|all| all.iter().sum()),
            // Not `f64::min` and `max`: their choice between 0 and -0 depends on the processor.
            "MIN" => Self::Numeric(|all| all.iter().copied().min_by(f64::total_cmp).unwrap_or(0.0)),
            "MAX" => Self::Numeric(|all| all.iter().copied().max_by(f64::total_cmp).unwrap_or(0.0)),
            "AVG" => Self::Numeric(mean),
            "STDDEV" => Self::Numeric(sample_deviation),
            _ => return Err(Error::unsupported(&format!("the reducer {function}"))),
        })
    }
}

fn column<'a>(rows: &'a [Properties], name: &[u8], work: &mut Work) -> Result<Vec<&'a Value>> {
    work.spend(rows.len(), LOOKUP)?;
    rows.iter().map(|row| read(row, name, work)).collect()
}

/// The distinct values, with the elements in place of each list. So lists never nest.
fn distinct<'a>(values: &[&'a Value]) -> BTreeSet<&'a Value> {
    let mut distinct = BTreeSet::new();
    for &value in values.iter().filter(|value| !value.is_null()) {
        match value {
            Value::List(elements) => distinct.extend(elements),
            _ => distinct.extend([value]),
        }
    }
    distinct
}

fn mean(numbers: &[f64]) -> f64 {
    numbers.iter().sum::<f64>() / numbers.len() as f64
}

fn sample_deviation(numbers: &[f64]) -> f64 {
    let mean = mean(numbers);
    let squares: f64 = numbers.iter().map(|number| (number - mean) * (number - mean)).sum();
    (squares / (numbers.len() - 1).max(1) as f64).sqrt()
}
