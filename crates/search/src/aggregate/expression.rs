//! The expressions of `APPLY` and `FILTER`.
//!
//! A missing property is null. Arithmetic on null gives null, and null is neither less nor greater
//! than a value. Differs: Redis ends the result at the first row with a missing property.

use std::cmp::Ordering;

use super::function::{Function, numeric};
use super::read;
use crate::error::Result;
use crate::query::Cursor;
use crate::text::unescaped;
use crate::value::{Properties, Value};
use crate::words::number;
use crate::work::{LOOKUP, Work};

/// The binary operators with their precedence. No token is a prefix of a later one.
const OPERATORS: [(&str, u8, Operator); 14] = [
    ("||", 1, Operator::Or),
    ("&&", 2, Operator::And),
    ("==", 3, Operator::Equality(Ordering::is_eq)),
    ("!=", 3, Operator::Equality(Ordering::is_ne)),
    ("<=", 3, Operator::Order(Ordering::is_le)),
    (">=", 3, Operator::Order(Ordering::is_ge)),
    ("<", 3, Operator::Order(Ordering::is_lt)),
    (">", 3, Operator::Order(Ordering::is_gt)),
    ("+", 4, Operator::Arithmetic(|a, b| a + b)),
    ("-", 4, Operator::Arithmetic(|a, b| a - b)),
    ("*", 5, Operator::Arithmetic(|a, b| a * b)),
    ("/", 5, Operator::Arithmetic(|a, b| a / b)),
    ("%", 5, Operator::Arithmetic(libm::fmod)),
    ("^", POWER, Operator::Arithmetic(libm::pow)),
];

/// The precedence of `^`, which associates to the right.
const POWER: u8 = 6;

#[derive(Debug)]
pub(crate) enum Expression {
    Literal(Value),
    Property(Vec<u8>),
    Call(Function, Vec<Expression>),
    /// Operations from left to right. A list, so that a long sum is no deep tree.
    Chain(Box<Expression>, Vec<(Operator, Expression)>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operator {
    Or,
    And,
    Equality(fn(Ordering) -> bool),
    Order(fn(Ordering) -> bool),
    Arithmetic(fn(f64, f64) -> f64),
}

impl Expression {
    pub(super) fn parse(text: &[u8]) -> Result<Self> {
        let mut cursor = Cursor::new(text);
        let expression = chain(&mut cursor, 0)?;
        if cursor.peek().is_some() { Err(cursor.expected("an operator")) } else { Ok(expression) }
    }

    pub(super) fn inputs(&self) -> Vec<&[u8]> {
        let mut inputs = Vec::new();
        self.append_inputs(&mut inputs);
        inputs
    }

    fn append_inputs<'a>(&'a self, inputs: &mut Vec<&'a [u8]>) {
        match self {
            Self::Literal(_) => {}
            Self::Property(name) => inputs.push(name),
            Self::Call(_, arguments) => {
                for argument in arguments {
                    argument.append_inputs(inputs);
                }
            }
            Self::Chain(first, rest) => {
                first.append_inputs(inputs);
                for (_, operand) in rest {
                    operand.append_inputs(inputs);
                }
            }
        }
    }

    pub(super) fn evaluate(&self, row: &Properties, work: &mut Work) -> Result<Value> {
        match self {
            Self::Literal(value) => work.spend(1, value.work()).map(|()| value.clone()),
            Self::Property(name) => read(row, name, work).cloned(),
            Self::Call(function, arguments) => {
                let values = arguments.iter().map(|argument| argument.evaluate(row, work));
                function.call(&values.collect::<Result<Vec<_>>>()?, work)
            }
            Self::Chain(first, rest) => {
                work.spend(rest.len(), LOOKUP / 4)?;
                let mut value = first.evaluate(row, work)?;
                for (operator, operand) in rest {
                    value = match operator {
                        Operator::Or if value.is_true() => Value::boolean(true),
                        Operator::And if !value.is_true() => Value::boolean(false),
                        _ => operator.apply(&value, &operand.evaluate(row, work)?)?,
                    };
                }
                Ok(value)
            }
        }
    }
}

impl Operator {
    fn apply(self, a: &Value, b: &Value) -> Result<Value> {
        let has_null = a.is_null() || b.is_null();
        Ok(match self {
            Self::Or => Value::boolean(a.is_true() || b.is_true()),
            Self::And => Value::boolean(a.is_true() && b.is_true()),
            Self::Equality(holds) => Value::boolean(holds(compare(a, b))),
            Self::Order(holds) => Value::boolean(!has_null && holds(compare(a, b))),
            Self::Arithmetic(_) if has_null => Value::Null,
            Self::Arithmetic(function) => Value::Number(function(numeric(a)?, numeric(b)?)),
        })
    }
}

/// Compares a number with the number in a text, and other values by their order.
fn compare(a: &Value, b: &Value) -> Ordering {
    let has_number = [a, b].iter().any(|value| matches!(value.plain(), Value::Number(_)));
    match (a.number(), b.number()) {
        (Some(a), Some(b)) if has_number => Value::Number(a).cmp(&Value::Number(b)),
        _ => a.cmp(b),
    }
}

/// Reads operands with the operators of at least this precedence between them.
fn chain(cursor: &mut Cursor<'_>, precedence_min: u8) -> Result<Expression> {
    cursor.descend()?;
    let first = operand(cursor)?;
    let mut rest = Vec::new();
    while let Some((precedence, operator)) = next_operator(cursor, precedence_min) {
        rest.push((operator, chain(cursor, POWER.min(precedence + 1))?));
    }
    cursor.ascend();
    Ok(if rest.is_empty() { first } else { Expression::Chain(Box::new(first), rest) })
}

/// Reads an operator of at least this precedence, if one follows.
fn next_operator(cursor: &mut Cursor<'_>, precedence_min: u8) -> Option<(u8, Operator)> {
    for (token, precedence, operator) in OPERATORS {
        if precedence >= precedence_min && cursor.take(token) {
            return Some((precedence, operator));
        }
    }
    None
}

fn operand(cursor: &mut Cursor<'_>) -> Result<Expression> {
    let prefixes =
        [("!", Function::Not), ("-", Function::Math(|x| -x)), ("+", Function::Math(|x| x))];
    if let Some((_, function)) = prefixes.into_iter().find(|(token, _)| cursor.take(token)) {
        return Ok(Expression::Call(function, vec![chain(cursor, POWER + 1)?]));
    }
    match cursor.peek() {
        Some(quote @ (b'"' | b'\'')) => {
            Ok(Expression::Literal(Value::Text(unescaped(cursor.quoted(quote)?))))
        }
        Some(b'0'..=b'9' | b'.') => literal_number(cursor),
        _ if cursor.take("@") => cursor.word().map(Expression::Property),
        _ if cursor.take("NULL") => Ok(Expression::Literal(Value::Null)),
        _ if cursor.take("inf") => Ok(Expression::Literal(Value::Number(f64::INFINITY))),
        _ if cursor.take("(") => {
            let inner = chain(cursor, 0)?;
            cursor.expect(")")?;
            Ok(inner)
        }
        _ => call(cursor),
    }
}

fn literal_number(cursor: &mut Cursor<'_>) -> Result<Expression> {
    let start = cursor.rest();
    cursor.run(&|byte| byte.is_ascii_digit() || byte == b'.');
    if ["e-", "e+", "e"].iter().any(|token| cursor.take_adjacent(token)) {
        cursor.run(&|byte| byte.is_ascii_digit());
    }
    let number = number(&start[..start.len() - cursor.rest().len()]);
    Ok(Expression::Literal(Value::Number(number.ok_or_else(|| cursor.expected("a number"))?)))
}

fn call(cursor: &mut Cursor<'_>) -> Result<Expression> {
    let name = cursor.word()?;
    cursor.expect("(")?;
    let mut arguments = Vec::new();
    while !cursor.take(")") {
        if !arguments.is_empty() {
            cursor.expect(",")?;
        }
        arguments.push(chain(cursor, 0)?);
    }
    Ok(Expression::Call(Function::named(&name, arguments.len())?, arguments))
}
