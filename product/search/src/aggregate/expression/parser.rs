//! Parses the expressions of `APPLY` and `FILTER` by precedence climbing, for `mod.rs` to evaluate.
//!
//! The precedences are those of Redis 8. Redis 7.4 gives `&&` that of `||`, and `^` that of `*`.
//!
//! The text comes from a client. Every recursion passes through `Parser::chain`, which limits the
//! depth, so neither the parser nor the evaluation can overflow the stack.

use std::cmp::Ordering;

use super::{Node, Operator, Reference, Syntax};
use crate::aggregate::function::{Function, check_arity};
use crate::error::{Result, shown};
use crate::query::Cursor;
use crate::value::Value;
use crate::words::number;

/// The precedence of comparisons. A `!` covers these: `!@a == 1` means `!(@a == 1)`.
const COMPARISON: u8 = 3;
/// The precedence of `^`, which associates to the right.
const POWER: u8 = 6;

/// The binary operators with their precedence, of which a higher one binds more tightly. No token
/// is a prefix of a later one, since the first match wins.
const OPERATORS: [(&str, u8, Operator); 14] = [
    ("||", 1, Operator::Or),
    ("&&", 2, Operator::And),
    ("==", COMPARISON, Operator::Equal),
    ("!=", COMPARISON, Operator::NotEqual),
    ("<=", COMPARISON, Operator::Order(Ordering::is_le)),
    (">=", COMPARISON, Operator::Order(Ordering::is_ge)),
    ("<", COMPARISON, Operator::Order(Ordering::is_lt)),
    (">", COMPARISON, Operator::Order(Ordering::is_gt)),
    ("+", 4, Operator::Arithmetic(|a, b| a + b)),
    ("-", 4, Operator::Arithmetic(|a, b| a - b)),
    ("*", 5, Operator::Arithmetic(|a, b| a * b)),
    ("/", 5, Operator::Arithmetic(|a, b| a / b)),
    ("%", 5, Operator::Arithmetic(libm::fmod)),
    ("^", POWER, Operator::Arithmetic(libm::pow)),
];

/// Parses the whole text.
pub(super) fn parse(text: &[u8]) -> Result<Syntax> {
    let mut parser = Parser { cursor: Cursor::new(text), references: Vec::new() };
    let root = parser.chain(0)?;
    if parser.cursor.peek().is_some() {
        return Err(parser.cursor.expected("an operator"));
    }
    Ok(Syntax { root: root.into(), references: parser.references })
}

struct Parser<'a> {
    cursor: Cursor<'a>,
    /// The values that the expression takes from its row. A node names one by its position here.
    references: Vec<Reference>,
}

impl Parser<'_> {
    /// Reads operands with the operators of at least this precedence between them.
    fn chain(&mut self, precedence_min: u8) -> Result<Node> {
        self.cursor.descend()?;
        let first = self.operand()?;
        let mut rest = Vec::new();
        while let Some((precedence, operator)) = self.operator(precedence_min) {
            // The right operand takes only operators that bind more tightly, but after `^` a
            // further `^` too.
            rest.push((operator, self.chain(POWER.min(precedence + 1))?));
        }
        self.cursor.ascend();
        Ok(if rest.is_empty() { first } else { Node::Chain(Box::new(first), rest) })
    }

    /// Reads an operator of at least this precedence, if one follows.
    fn operator(&mut self, precedence_min: u8) -> Option<(u8, Operator)> {
        for (token, precedence, operator) in OPERATORS {
            if precedence >= precedence_min && self.cursor.take(token) {
                return Some((precedence, operator));
            }
        }
        None
    }

    /// Reads a literal, a property, a call, an expression in parentheses, or an operand after `!`
    /// or a sign.
    fn operand(&mut self) -> Result<Node> {
        match self.cursor.peek() {
            Some(quote @ (b'"' | b'\'')) => {
                let text = self.cursor.quoted(quote)?;
                Ok(Node::Literal(Value::Text(unescaped_literal(text))))
            }
            Some(b'0'..=b'9' | b'.') => self.number(),
            _ if self.cursor.take("!") => Ok(Node::Not(Box::new(self.chain(COMPARISON)?))),
            _ if self.cursor.take("-") => self.signed(-1.0),
            _ if self.cursor.take("+") => self.signed(1.0),
            _ if self.cursor.take("@") => {
                let name = self.cursor.word()?;
                Ok(self.reference(Reference::Property(name)))
            }
            _ if self.cursor.take("NULL") => Ok(Node::Literal(Value::Null)),
            _ if self.cursor.take("inf") => Ok(Node::Literal(Value::Number(f64::INFINITY))),
            _ if self.cursor.take("(") => {
                let inner = self.chain(0)?;
                self.cursor.expect(")")?;
                Ok(inner)
            }
            _ => self.call(),
        }
    }

    /// Reads the operand after a sign, which binds more tightly than `^`.
    fn signed(&mut self, sign: f64) -> Result<Node> {
        Ok(match self.chain(POWER + 1)? {
            Node::Literal(Value::Number(number)) => Node::Literal(Value::Number(sign * number)),
            operand => {
                let times_sign = (Operator::Arithmetic(|a, b| a * b), operand);
                Node::Chain(Box::new(Node::Literal(Value::Number(sign))), vec![times_sign])
            }
        })
    }

    /// Reads a decimal number with an optional exponent.
    fn number(&mut self) -> Result<Node> {
        let start = self.cursor.rest();
        self.cursor.run(&|byte| byte.is_ascii_digit() || byte == b'.');
        if ["e-", "e+", "e"].iter().any(|token| self.cursor.take_adjacent(token)) {
            self.cursor.run(&|byte| byte.is_ascii_digit());
        }
        let digits = &start[..start.len() - self.cursor.rest().len()];
        match number(digits) {
            Some(number) => Ok(Node::Literal(Value::Number(number))),
            None => Err(self.cursor.expected("a number")),
        }
    }

    /// Reads `name(arguments)`. `exists` and `case` get nodes of their own, since they accept
    /// missing arguments.
    fn call(&mut self) -> Result<Node> {
        let name = shown(&self.cursor.word()?).to_ascii_lowercase();
        self.cursor.expect("(")?;
        let mut arguments = Vec::new();
        while !self.cursor.take(")") {
            if !arguments.is_empty() {
                self.cursor.expect(",")?;
            }
            arguments.push(self.chain(0)?);
        }
        match name.as_str() {
            "exists" => {
                check_arity(&name, arguments.len(), 1..=1)?;
                Ok(Node::Exists(Box::new(arguments.remove(0))))
            }
            "case" => {
                check_arity(&name, arguments.len(), 3..=3)?;
                Ok(Node::Case(arguments.try_into().expect("the call has three arguments")))
            }
            _ => {
                let function = Function::named(&name, arguments.len())?;
                // The row brings the list of terms, as a hidden first argument.
                if name == "matched_terms" {
                    arguments.insert(0, self.reference(Reference::MatchedTerms));
                }
                Ok(Node::Call(function, arguments))
            }
        }
    }

    fn reference(&mut self, reference: Reference) -> Node {
        self.references.push(reference);
        Node::Reference(self.references.len() - 1)
    }
}

/// The text of a literal. A backslash escapes only punctuation and white space.
fn unescaped_literal(text: &[u8]) -> Vec<u8> {
    let is_escapable = |byte: &u8| byte.is_ascii_punctuation() || byte.is_ascii_whitespace();
    let mut plain = Vec::with_capacity(text.len());
    let mut bytes = text.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        let escaped = if byte == b'\\' { bytes.next_if(is_escapable) } else { None };
        plain.push(escaped.unwrap_or(byte));
    }
    plain
}
