//! Parses the query of a search into a [`Query`], by recursive descent.
//!
//! This file has the operators and the attributes. `terms.rs`, `fields.rs` and `vectors.rs` add the
//! kinds of clauses.
//!
//! The node of the client and each shard parse the same text, and must get the same terms in the
//! same order, since they exchange statistics by the terms' positions. The text comes from a
//! client, so the parser limits its depth, its clauses, and its size with all parameters filled in.
//!
//! The dialects differ in precedence:
//!
//! | query | dialect 1 | dialects 2 to 4 |
//! |---|---|---|
//! | `(a) (b) \| (c)` | `a (b \| c)` | `(a b) \| c` |
//! | `-a b` | `-(a b)` | `(-a) b` |
//! | `@f:a b \| c` | `@f:((a b) \| c)` | `(@f:(a) b) \| c` |
//!
//! Parameters, and so vectors, need dialect 2.

use std::mem;
use std::sync::Arc;

use super::{Cursor, Filter, Options, Query};
use crate::definition::{Kind, Schema};
use crate::error::{Error, Result, shown};
use crate::limits::{CLAUSES_MAX, QUERY_BYTES_MAX};
use crate::text::is_word_byte;
use crate::words::{bad_arguments, count, keyword, magnitude};

/// A parsed clause. `None` stands for stop words, which the operators around them ignore.
pub(super) type Clause = Result<Option<Filter>>;

/// The state of the parser. The other files of this module add the kinds of clauses.
pub(super) struct Parser<'a> {
    pub(super) cursor: Cursor<'a>,
    pub(super) schema: &'a Schema,
    pub(super) options: &'a Options<'a>,
    /// The terms and the vectors so far. The filter is set at the end.
    pub(super) query: Query,
    /// The fields in which a word at the cursor is searched.
    pub(super) scope: Arc<[usize]>,
    /// The text fields that `INFIELDS` allows, in ascending order.
    pub(super) allowed: Arc<[usize]>,
    /// The size of the shapes that were used so far.
    pub(super) shape_bytes: usize,
    /// The number of clauses so far.
    clauses: usize,
    /// The size of the query with the parameters and synonyms that were used so far.
    bytes: usize,
}

impl Query {
    /// Parses the text of a query, and adds the filters among the command's options.
    pub(crate) fn parse(text: &[u8], schema: &Schema, options: &Options<'_>) -> Result<Self> {
        let is_text = |&field: &usize| matches!(schema.fields[field].kind, Kind::Text { .. });
        let text_fields: Arc<[usize]> = (0..schema.fields.len()).filter(is_text).collect();
        let mut parser = Parser {
            cursor: Cursor::new(text),
            schema,
            options,
            query: Self::default(),
            scope: text_fields.clone(),
            allowed: text_fields,
            shape_bytes: 0,
            clauses: 0,
            bytes: 0,
        };
        parser.count_bytes(text.len())?;
        if !options.in_fields.is_empty() {
            // As in Redis, `INFIELDS` may name fields that the index lacks, in every dialect.
            parser.allowed = parser.known_text_fields(options.in_fields)?;
            parser.scope = parser.allowed.clone();
        }
        let mut filters = vec![parser.whole()?];
        for (name, arguments) in &options.ranges {
            parser.count_clause()?;
            filters.push(parser.range(name, arguments)?);
        }
        if let Some(keys) = options.in_keys {
            filters.push(Filter::Keys(keys.iter().map(|key| key.to_vec()).collect()));
        }
        Ok(Self { filter: joined(filters, Filter::And).unwrap_or_default(), ..parser.query })
    }
}

impl<'a> Parser<'a> {
    /// Reads the whole text, with its `KNN`.
    fn whole(&mut self) -> Result<Filter> {
        if self.peek().is_none() {
            return Ok(Filter::Nothing);
        }
        let mut clause = self.expression()?;
        if self.cursor.take("=>") {
            self.nearest()?;
            // Stop words alone match nothing, but as in Redis they don't restrict the neighbours.
            clause.get_or_insert(Filter::All);
        }
        let mut filter = clause.unwrap_or_default();
        filter.require(self.options.proximity);
        if self.peek().is_some() {
            return Err(self.cursor.expected("the end of the query"));
        }
        Ok(filter)
    }

    /// Reads clauses with the operator that binds least: intersection in dialect 1, and `|` later.
    fn expression(&mut self) -> Clause {
        if self.is_dialect_1() { self.intersection(b"") } else { self.union() }
    }

    /// Reads clauses with `|` between them.
    fn union(&mut self) -> Clause {
        let mut operands = Vec::new();
        loop {
            let operand = if self.is_dialect_1() { self.unary() } else { self.intersection(b"") };
            operands.extend(operand?);
            if self.peek() != Some(b'|') {
                return Ok(joined(operands, Filter::Or));
            }
            self.cursor.advance(1);
        }
    }

    /// Reads adjacent clauses, up to a `)`, a `|`, a `=>`, or a further clause that begins with a
    /// byte of `ends`.
    fn intersection(&mut self, ends: &[u8]) -> Clause {
        let mut operands = Vec::new();
        loop {
            operands.extend(if self.is_dialect_1() { self.union()? } else { self.unary()? });
            // `peek` skips every `=` but that of `=>`.
            if self.peek().is_none_or(|next| b")|=".contains(&next) || ends.contains(&next)) {
                return Ok(joined(operands, Filter::And));
            }
        }
    }

    /// Reads one clause with its attributes. Every recursion passes through this function.
    fn unary(&mut self) -> Clause {
        self.count_clause()?;
        self.cursor.descend()?;
        let first_term = self.query.terms.len();
        let mut clause = match self.peek() {
            Some(b'-') => {
                let operand = self.operand()?;
                // Negated words add nothing to a score.
                self.weigh(first_term, 0.0);
                operand.map(|filter| Filter::Not(Box::new(filter)))
            }
            Some(b'~') => self.operand()?.map(|filter| Filter::Optional(Box::new(filter))),
            Some(b'(') => {
                self.cursor.advance(1);
                let inner = self.expression()?;
                self.cursor.expect(")")?;
                inner
            }
            Some(b'@') => self.field_clause()?,
            _ if self.cursor.take("ismissing(") => Some(self.missing()?),
            _ => self.text()?,
        };
        let attributes = self.attributes()?;
        if let Some(filter) = &mut clause {
            self.apply(&attributes, filter, first_term)?;
        }
        self.cursor.ascend();
        Ok(clause)
    }

    /// Reads a `-` or a `~`, and returns its operand.
    fn operand(&mut self) -> Clause {
        // In dialect 1, the operand takes the following clauses that bind more tightly. That is all
        // up to the next `~` after a `~`, and up to the next `-`, `~` or phrase after a `-`.
        let ends: &[u8] = if self.cursor.rest().starts_with(b"~") { b"~" } else { b"-~\"" };
        self.cursor.advance(1);
        if self.is_dialect_1() { self.intersection(ends) } else { self.unary() }
    }

    /// Reads the clause after `@name:`, whose words are searched in `fields`.
    pub(super) fn scoped(&mut self, fields: Arc<[usize]>) -> Clause {
        let outer = mem::replace(&mut self.scope, fields);
        let clause = if self.is_dialect_1() { self.union() } else { self.unary() };
        self.scope = outer;
        clause
    }

    /// Reads `=>{$name: value; …}` if that follows, and returns each name in capitals with its
    /// value.
    pub(super) fn attributes(&mut self) -> Result<Vec<(String, &'a [u8])>> {
        let mut attributes = Vec::new();
        self.cursor.peek();
        // A `=>` may also begin `KNN`, and must then stay unread.
        let mut ahead = self.cursor;
        if !(ahead.take("=>") && ahead.take("{")) {
            return Ok(attributes);
        }
        self.cursor = ahead;
        while !self.cursor.take("}") {
            self.cursor.expect("$")?;
            let name = keyword(&self.cursor.word()?);
            self.cursor.expect(":")?;
            attributes.push((name, self.argument()?));
            self.cursor.take(";");
        }
        Ok(attributes)
    }

    /// Applies attributes to a clause, whose terms begin at `first_term`.
    pub(super) fn apply(
        &mut self,
        attributes: &[(String, &[u8])],
        filter: &mut Filter,
        first_term: usize,
    ) -> Result<()> {
        let mut proximity = self.options.proximity;
        let mut weight = None;
        for (name, value) in attributes {
            match (name.as_str(), &*filter) {
                ("WEIGHT", _) => weight = Some(magnitude(value, "$weight")?),
                // The value -1 sets no limit of its own, so that of the command applies.
                ("SLOP", _) if *value == b"-1" => proximity.slop = self.options.proximity.slop,
                ("SLOP", _) => proximity.slop = count(value, "$slop")?,
                // As in Redis, `$inorder: false` does not lift the command's `INORDER`.
                ("INORDER", _) => proximity.in_order |= boolean(value, "$inorder")?,
                ("PHONETIC", _) => {
                    let is_phonetic = boolean(value, "$phonetic")?;
                    // As in Redis, the words of a group don't inherit this attribute.
                    if let Filter::Term(term) = *filter {
                        self.choose_phonetics(term, is_phonetic)?;
                    }
                }
                (_, Filter::VectorRange(probe)) => self.vector_option(*probe, name, value)?,
                _ => return Err(Error::unsupported(&format!("the attribute ${name}"))),
            }
        }
        // The command's own limits are added at the end, to each intersection that has none yet.
        if proximity != self.options.proximity {
            filter.require_of_group(proximity);
        }
        if let Some(weight) = weight {
            self.weigh(first_term, weight);
            *filter = Filter::Boost { weight, operand: Box::new(mem::take(filter)) };
        }
        Ok(())
    }

    /// Multiplies the weights of the terms from `first_term` on.
    fn weigh(&mut self, first_term: usize, factor: f64) {
        for term in &mut self.query.terms[first_term..] {
            // An infinite weight would become NaN under a negation.
            term.weight = (term.weight * factor).min(f64::MAX);
        }
    }

    /// Reads a parameter, or a literal such as a number.
    pub(super) fn argument(&mut self) -> Result<&'a [u8]> {
        if self.cursor.peek() == Some(b'$') {
            return self.parameter();
        }
        match self.cursor.run(&|byte| is_word_byte(byte) || b"+-.".contains(&byte)) {
            [] => Err(self.cursor.expected("a value")),
            literal => Ok(literal),
        }
    }

    /// Reads `$name`, and returns the parameter's value, which is never parsed as a query.
    pub(super) fn parameter(&mut self) -> Result<&'a [u8]> {
        let value = self.uncounted_parameter()?;
        self.count_bytes(value.len())?;
        Ok(value)
    }

    /// Like [`Self::parameter`], but the caller must limit the size of the value.
    pub(super) fn uncounted_parameter(&mut self) -> Result<&'a [u8]> {
        if self.is_dialect_1() {
            return Err(self.cursor.expected("DIALECT 2, which parameters need"));
        }
        self.cursor.expect("$")?;
        let name = self.cursor.word()?;
        let value = self.options.parameters.get(name.as_slice()).copied();
        value.ok_or_else(|| Error::UnknownParameter(shown(&name)))
    }

    /// Counts bytes that the query takes from elsewhere, and may take many times.
    pub(super) fn count_bytes(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        if self.bytes > QUERY_BYTES_MAX {
            return Err(Error::too_many("bytes in the query with its parameters", QUERY_BYTES_MAX));
        }
        Ok(())
    }

    /// Fails beyond [`CLAUSES_MAX`].
    pub(super) fn count_clause(&mut self) -> Result<()> {
        self.clauses += 1;
        if self.clauses > CLAUSES_MAX {
            return Err(Error::too_many("clauses in the query", CLAUSES_MAX));
        }
        Ok(())
    }

    /// Skips the punctuation that has no meaning between clauses, and returns the next byte.
    pub(super) fn peek(&mut self) -> Option<u8> {
        loop {
            let next = self.cursor.peek()?;
            let after = &self.cursor.rest()[1..];
            let is_skipped = match next {
                // Only `=>` has a meaning.
                b'=' => !after.starts_with(b">"),
                // The sign of a number is no negation.
                b'-' => after.first().is_some_and(u8::is_ascii_digit),
                // An apostrophe opens a phrase only from dialect 2 on, not inside a word, and only
                // if another one follows.
                b'\'' => {
                    self.is_dialect_1() || self.cursor.is_after_word() || !after.contains(&next)
                }
                // As in Redis, other punctuation only separates words.
                _ => next.is_ascii_control() || b"!#&+,./<>?^`".contains(&next),
            };
            if !is_skipped {
                return Some(next);
            }
            self.cursor.advance(1);
        }
    }

    /// Whether the first grammar applies, with its own precedence and without parameters.
    pub(super) fn is_dialect_1(&self) -> bool {
        self.options.dialect == 1
    }
}

/// Applies `operator` to several operands. Returns a single operand as it is, and `None` for none.
pub(super) fn joined(
    mut operands: Vec<Filter>,
    operator: fn(Vec<Filter>) -> Filter,
) -> Option<Filter> {
    if operands.len() > 1 { Some(operator(operands)) } else { operands.pop() }
}

/// Parses the value of an attribute.
fn boolean(word: &[u8], attribute: &str) -> Result<bool> {
    match keyword(word).as_str() {
        "TRUE" | "1" => Ok(true),
        "FALSE" | "0" => Ok(false),
        _ => Err(bad_arguments(attribute, "use true or false")),
    }
}
