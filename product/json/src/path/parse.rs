//! Parses a JSON path into its steps, by recursive descent. Spaces may stand between tokens.
//!
//! The text comes from a client, so its length and the nesting of its filters are limited. Every
//! replica parses the path of a write, also from an old log. So whatever this parser accepts or
//! refuses is fixed for a feature level: `compat.rs` lists the differences of [`Rules`].
//!
//! A path is `$` and `steps`. A legacy path may lack the first dot as well as the `$`.
//!
//! ```text
//! steps    = { ".." selector | "." selector | bracket }
//! selector = name | "*" | bracket
//! bracket  = "[" ( "*" | strings | integers | slice | "?" any ) "]"
//! any      = all { "||" all }
//! all      = test { "&&" test }
//! test     = "(" any ")" | operand [ ( comparison | "=~" ) operand ]
//! operand  = ( "@" | "$" ) [ name | "*" ] steps | string | number | "true" | "false" | "null"
//! ```

use super::{Comparison, Filter, Operand, Step};
use crate::compat::Rules;
use crate::document::write_string;
use crate::{Error, FILTER_DEPTH_MAX, Number, PATH_BYTES_MAX};

/// The bytes that end a name without quotes.
const DELIMITERS: &[u8] = b" .[]()*,?'\"=!<>&|";

/// The expectation that the error for a wrong escape names.
const ESCAPES: &str =
    "a backslash only before the string's quote or a backslash: write other characters as they are";

/// The comparisons. A token precedes its prefixes, since the first match wins.
const COMPARISONS: [(&str, Comparison); 6] = [
    ("==", Comparison::Equal),
    ("!=", Comparison::NotEqual),
    ("<=", Comparison::LessOrEqual),
    (">=", Comparison::GreaterOrEqual),
    ("<", Comparison::Less),
    (">", Comparison::Greater),
];

/// Parses a whole path.
pub(super) fn steps(text: &[u8], is_legacy: bool, rules: Rules) -> Result<Vec<Step>, Error> {
    if text.len() > PATH_BYTES_MAX {
        return Err(Error::PathTooLarge);
    }
    // `JSON.SET` can make a name of the path a member's name, and a document must be UTF-8.
    if let Err(error) = str::from_utf8(text) {
        return Err(Error::PathSyntax { position: error.valid_up_to(), expected: "UTF-8" });
    }
    let mut steps = Vec::new();
    // The legacy spelling of the root.
    if text == b"." {
        return Ok(steps);
    }
    // The parser begins after the `$`, if there is one.
    let mut parser = Parser { text, at: usize::from(!is_legacy), depth: 0, rules };
    if is_legacy && !text.starts_with(b".") {
        steps.push(parser.selector()?);
    }
    steps.extend(parser.steps()?);
    match parser.peek() {
        None => Ok(steps),
        Some(_) => Err(parser.expected("'.' or '['")),
    }
}

struct Parser<'a> {
    text: &'a [u8],
    /// The offset of the first unread byte.
    at: usize,
    /// The filters and parentheses that are open.
    depth: usize,
    rules: Rules,
}

impl<'a> Parser<'a> {
    fn steps(&mut self) -> Result<Vec<Step>, Error> {
        let mut steps = Vec::new();
        loop {
            if self.eat("..") {
                steps.push(Step::Descendants);
            } else if !self.eat(".") && self.peek() != Some(b'[') {
                return Ok(steps);
            }
            steps.push(self.selector()?);
        }
    }

    fn selector(&mut self) -> Result<Step, Error> {
        if self.eat("*") {
            return Ok(Step::Children);
        }
        if self.eat("[") {
            let step = self.inside_brackets()?;
            return if self.eat("]") { Ok(step) } else { Err(self.expected("']'")) };
        }
        let rules = self.rules;
        match self.take_while(|byte| is_of_name(byte, rules)) {
            [] => Err(self.expected("a name, '*' or '['")),
            name => Ok(Step::Names(vec![quoted(name)])),
        }
    }

    fn inside_brackets(&mut self) -> Result<Step, Error> {
        if self.eat("*") {
            return Ok(Step::Children);
        }
        if self.eat("?") {
            return self.any().map(Step::Filter);
        }
        if matches!(self.peek(), Some(b'"' | b'\'')) {
            return self.list(",", Self::string).map(Step::Names);
        }
        // Only a colon after the first integer tells a slice from a list, which is then read again.
        let first = self.at;
        let start = self.integer_or(0)?;
        if self.eat(":") {
            return self.slice_from(start);
        }
        self.at = first;
        self.list(",", Self::integer).map(Step::Positions)
    }

    /// Reads the rest of a slice, after its first colon.
    fn slice_from(&mut self, start: i64) -> Result<Step, Error> {
        let end = self.integer_or(i64::MAX)?;
        let stride = if self.eat(":") { self.integer_or(1)? } else { 1 };
        match usize::try_from(stride) {
            Ok(stride @ 1..) => Ok(Step::Slice { start, end, stride }),
            _ => Err(self.expected("a positive step")),
        }
    }

    /// Reads alternatives. Each filter and each parenthesis passes here, so this limits the
    /// recursion.
    fn any(&mut self) -> Result<Filter, Error> {
        if self.depth == FILTER_DEPTH_MAX {
            return Err(Error::PathTooLarge);
        }
        self.depth += 1;
        let alternatives = self.list("||", Self::all)?;
        self.depth -= 1;
        Ok(Filter::Any(alternatives))
    }

    fn all(&mut self) -> Result<Filter, Error> {
        self.list("&&", Self::test).map(Filter::All)
    }

    fn test(&mut self) -> Result<Filter, Error> {
        if self.eat("(") {
            let filter = self.any()?;
            return if self.eat(")") { Ok(filter) } else { Err(self.expected("')'")) };
        }
        let left = self.operand()?;
        if self.eat("=~") {
            if self.rules == Rules::Level4 {
                return Err(Error::RegularExpression);
            }
            return Ok(Filter::Match(left, self.operand()?));
        }
        match COMPARISONS.iter().find(|(token, _)| self.eat(token)) {
            Some(&(_, comparison)) => Ok(Filter::Compare(left, comparison, self.operand()?)),
            None => Ok(Filter::Exists(left)),
        }
    }

    fn operand(&mut self) -> Result<Operand, Error> {
        if self.eat("@") {
            return self.steps_of_operand().map(Operand::Relative);
        }
        if self.eat("$") {
            // No other operand of the path begins at this offset, so the offset can key the
            // operand's cached value.
            return Ok(Operand::Absolute { position: self.at, steps: self.steps_of_operand()? });
        }
        if matches!(self.peek(), Some(b'"' | b'\'')) {
            return self.string().map(Operand::Literal);
        }
        // The error names the start of the word, so it is made before the word is read.
        let error = self.expected("'@', '$', a string, a number, true, false or null");
        let word = self.take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
        let word = word.to_ascii_lowercase();
        if matches!(&word[..], b"true" | b"false" | b"null") {
            return Ok(Operand::Literal(word));
        }
        // The number gets the one spelling that it would have in a document.
        Ok(Operand::Literal(Number::parse(&word).ok_or(error)?.to_string().into_bytes()))
    }

    /// Reads the steps after `@` or `$`. From feature level 5 on, the first one may lack its dot.
    fn steps_of_operand(&mut self) -> Result<Vec<Step>, Error> {
        let mut steps = Vec::new();
        let lacks_dot = self.peek().is_some_and(|it| it == b'*' || is_of_name(it, self.rules));
        if lacks_dot && self.rules == Rules::Latest {
            steps.push(self.selector()?);
        }
        steps.extend(self.steps()?);
        Ok(steps)
    }

    /// Returns the string's compact text. A backslash escapes only the string's quote and itself.
    fn string(&mut self) -> Result<Vec<u8>, Error> {
        let Some(quote @ (b'"' | b'\'')) = self.peek() else {
            return Err(self.expected("a string in quotes"));
        };
        let mut string = Vec::new();
        loop {
            self.at += 1;
            match self.text[self.at..] {
                [] => return Err(self.expected("a closing quote")),
                // Otherwise `\u00e9` or `\n` would name another member than the client means.
                [b'\\', escaped, ..]
                    if self.rules == Rules::Latest && escaped != quote && escaped != b'\\' =>
                {
                    return Err(self.expected(ESCAPES));
                }
                [b'\\', escaped @ (b'\\' | b'"' | b'\''), ..] => {
                    string.push(escaped);
                    self.at += 1;
                }
                [byte, ..] if byte == quote => break,
                [byte, ..] => string.push(byte),
            }
        }
        self.at += 1;
        Ok(quoted(&string))
    }

    /// Reads an integer of a slice, or returns `default` if that integer is left out.
    fn integer_or(&mut self, default: i64) -> Result<i64, Error> {
        if matches!(self.peek(), Some(b':' | b']')) { Ok(default) } else { self.integer() }
    }

    fn integer(&mut self) -> Result<i64, Error> {
        self.skip_spaces();
        let error = self.expected("an integer of 64 bits");
        match Number::parse(self.take_while(|byte| matches!(byte, b'-' | b'+' | b'0'..=b'9'))) {
            Some(Number::Integer(integer)) => Ok(integer),
            _ => Err(error),
        }
    }

    /// Reads one item or more, with `separator` between them.
    fn list<T>(
        &mut self,
        separator: &str,
        item: fn(&mut Self) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        let mut items = vec![item(self)?];
        while self.eat(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Skips spaces, and then the token if it is next. Returns whether it was.
    fn eat(&mut self, token: &str) -> bool {
        self.skip_spaces();
        let is_next = self.text[self.at..].starts_with(token.as_bytes());
        if is_next {
            self.at += token.len();
        }
        is_next
    }

    fn peek(&mut self) -> Option<u8> {
        self.skip_spaces();
        self.text.get(self.at).copied()
    }

    fn skip_spaces(&mut self) {
        self.take_while(|byte| byte == b' ');
    }

    fn take_while(&mut self, belongs: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = &self.text[self.at..];
        let len = rest.iter().take_while(|&&byte| belongs(byte)).count();
        self.at += len;
        &rest[..len]
    }

    fn expected(&self, expected: &'static str) -> Error {
        Error::PathSyntax { position: self.at, expected }
    }
}

/// Whether a name without quotes may have this byte.
fn is_of_name(byte: u8, rules: Rules) -> bool {
    if DELIMITERS.contains(&byte) {
        return false;
    }
    rules == Rules::Level4 || (byte != b'\\' && !byte.is_ascii_control())
}

/// Returns a string as a document spells it, so that names can be compared by their bytes.
fn quoted(string: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(string.len() + 2);
    write_string(string, &mut text);
    text
}
