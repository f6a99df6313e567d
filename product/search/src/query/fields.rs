//! Parses the clauses of a query that name a field: tags, ranges, comparisons, circles, shapes and
//! `ismissing`.
//!
//! These are methods of the parser in `parser.rs`. Each checks that its field has the clause's
//! type, and the index relies on that check. As in Redis, dialect 1 is lenient: a wrong field for
//! words, tags, numbers or geo points is no error there, and its clause matches nothing.

use std::sync::Arc;

use super::Filter;
use super::parser::{Clause, Parser};
use crate::definition::Kind;
use crate::error::{Error, Result, shown};
use crate::geo::Circle;
use crate::limits::{FIELDS_MAX, POLYGON_BYTES_MAX};
use crate::pattern::Pattern;
use crate::shape::{Relation, ShapeFilter};
use crate::text::{folded, unescaped, unescaped_parameter};
use crate::words::{bad_arguments, number};

impl Parser<'_> {
    /// Reads a clause that begins with `@`. Only words can be searched in several fields, as
    /// `@a|b:word`.
    pub(super) fn field_clause(&mut self) -> Clause {
        let mut names = vec![self.field_name()?];
        while self.cursor.take("|") {
            self.count_clause()?;
            names.push(self.cursor.word()?);
        }
        let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
        let has_colon = self.cursor.take(":");
        match names[..] {
            [name] if !has_colon => self.comparison(name).map(Some),
            [name] if self.cursor.take("{") => self.tags(name).map(Some),
            [name] if self.cursor.take("[") => self.brackets(name).map(Some),
            _ if has_colon => self.scoped(self.text_fields(&names)?),
            _ => Err(self.cursor.expected("`:`")),
        }
    }

    /// Reads `@name`.
    pub(super) fn field_name(&mut self) -> Result<Vec<u8>> {
        self.cursor.expect("@")?;
        self.cursor.word()
    }

    /// Reads the rest of `ismissing(@name)`.
    pub(super) fn missing(&mut self) -> Result<Filter> {
        let name = self.field_name()?;
        self.cursor.expect(")")?;
        match self.schema.position(&name) {
            Some(field) if self.schema.fields[field].flags.index_missing => {
                Ok(Filter::Missing { field })
            }
            _ => Err(Error::MissingNotIndexed(shown(&name))),
        }
    }

    /// Reads the rest of `@name:{tag | …}`.
    fn tags(&mut self, name: &[u8]) -> Result<Filter> {
        let field = self.field(name, "TAG")?;
        let keeps_case = field.is_some_and(|it| self.schema.fields[it].flags.case_sensitive);
        // The index has normalized the tags of documents in the same way.
        let normalized = if keeps_case { <[u8]>::to_vec } else { folded };
        let mut patterns = vec![self.tag(normalized)?];
        while self.cursor.take("|") {
            patterns.push(self.tag(normalized)?);
        }
        self.cursor.expect("}")?;
        let Some(field) = field else { return Ok(Filter::Nothing) };
        for pattern in &patterns {
            self.check_empty(pattern, &[field])?;
        }
        if !keeps_case {
            patterns = patterns.into_iter().map(|it| self.options.folding(it)).collect();
        }
        Ok(Filter::Tags { field, patterns })
    }

    /// Reads one tag or pattern of a list: a parameter or a quoted text with an optional `*` on
    /// either side, `w'…'`, or a bare text in which each `*` is a wildcard.
    fn tag(&mut self, normalized: fn(&[u8]) -> Vec<u8>) -> Result<Pattern> {
        self.cursor.peek();
        let start = self.cursor;
        let open_start = self.cursor.take_adjacent("*");
        let text = match self.cursor.rest() {
            [b'$', ..] => unescaped_parameter(self.parameter()?),
            [quote @ (b'"' | b'\''), ..] => unescaped(self.cursor.quoted(*quote)?),
            [b'w', b'\'', ..] if !open_start => {
                return Ok(Pattern::glob(&normalized(&self.wildcard()?), b"*?"));
            }
            _ => {
                self.cursor = start;
                return Ok(Pattern::glob(&normalized(&self.bare_tag()?), b"*"));
            }
        };
        Ok(Pattern::affix(normalized(&text), open_start, self.cursor.take_adjacent("*")))
    }

    /// Reads the words of a tag without quotes, and joins them with single spaces.
    fn bare_tag(&mut self) -> Result<Vec<u8>> {
        let is_inside = |byte: u8| !byte.is_ascii_whitespace() && !b"|{}".contains(&byte);
        let mut words = Vec::new();
        while self.cursor.peek().is_some_and(is_inside) {
            words.push(self.cursor.run(&is_inside));
        }
        if words.is_empty() { Err(self.cursor.expected("a tag")) } else { Ok(words.join(&b' ')) }
    }

    /// Reads the rest of `@name:[…]`: a range of vectors, a relation of shapes, a numeric range or
    /// a circle.
    fn brackets(&mut self, name: &[u8]) -> Result<Filter> {
        if self.cursor.take("VECTOR_RANGE") {
            return self.vector_range(name);
        }
        if let Some((_, relation)) = Relation::ALL.iter().find(|(word, _)| self.cursor.take(word)) {
            return self.shapes(name, *relation);
        }
        let mut arguments = Vec::new();
        while !self.cursor.take("]") {
            let mut argument = Vec::new();
            // A `(` excludes the bound. `range` parses it, since the option `FILTER` has it too.
            if self.cursor.take("(") {
                argument.push(b'(');
            }
            argument.extend(self.signed_argument()?);
            arguments.push(argument);
            self.cursor.take(",");
        }
        self.range(name, &arguments.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }

    /// Reads the rest of `@name:[RELATION $shape]`.
    fn shapes(&mut self, name: &[u8], relation: Relation) -> Result<Filter> {
        let text = self.uncounted_parameter()?;
        // Each clause copies its shape.
        self.shape_bytes += text.len();
        if self.shape_bytes > POLYGON_BYTES_MAX {
            return Err(Error::too_many("bytes in the polygons", POLYGON_BYTES_MAX));
        }
        self.cursor.expect("]")?;
        let field = self.schema.position(name).ok_or_else(|| unknown_field(name, "GEOSHAPE"))?;
        let Kind::Shape { surface } = self.schema.fields[field].kind else {
            return Err(unknown_field(name, "GEOSHAPE"));
        };
        let filter = Arc::new(ShapeFilter::new(relation, text, surface));
        self.query.shapes.push(filter.clone());
        Ok(Filter::Shapes { field, filter })
    }

    /// Reads an argument that may be a parameter with a sign, such as `-$low`.
    fn signed_argument(&mut self) -> Result<Vec<u8>> {
        self.cursor.take("+");
        if !self.cursor.take("-") {
            return Ok(self.argument()?.to_vec());
        }
        // The parameter's value may have a sign of its own.
        Ok(match self.argument()? {
            [b'-', digits @ ..] => digits.to_vec(),
            [b'+', digits @ ..] | digits => [b"-", digits].concat(),
        })
    }

    /// Reads the rest of `@name >= value`, or of another comparison.
    fn comparison(&mut self, name: &[u8]) -> Result<Filter> {
        // No operator is a prefix of a later one, since the first match wins.
        let operators = ["==", "!=", "<=", ">=", "<", ">"];
        let Some(operator) = operators.into_iter().find(|it| self.cursor.take(it)) else {
            return Err(self.cursor.expected("`:` or a comparison"));
        };
        let value = self.signed_argument()?;
        let exclusive = [b"(", value.as_slice()].concat();
        match operator {
            "==" => self.range(name, &[&value]),
            "!=" => Ok(Filter::Not(Box::new(self.range(name, &[&value])?))),
            "<=" => self.range(name, &[b"-inf", &value]),
            ">=" => self.range(name, &[&value, b"inf"]),
            "<" => self.range(name, &[b"-inf", &exclusive]),
            _ => self.range(name, &[&exclusive, b"inf"]),
        }
    }

    /// Makes the filter for one number, two bounds, or the four arguments of a circle.
    pub(super) fn range(&self, name: &[u8], arguments: &[&[u8]]) -> Result<Filter> {
        let filter = match *arguments {
            [value] => return self.range(name, &[value, value]),
            [low, high] => {
                let low = bound(low, f64::next_up)?;
                let high = bound(high, f64::next_down)?;
                match (self.field(name, "NUMERIC")?, low, high) {
                    (Some(field), Some(low), Some(high)) => {
                        Some(Filter::Numbers { field, range: low..=high })
                    }
                    _ => None,
                }
            }
            [longitude, latitude, radius, unit] => {
                let circle = Circle::parse([longitude, latitude, radius, unit])?;
                self.field(name, "GEO")?.map(|field| Filter::Circle { field, circle })
            }
            _ => return Err(self.cursor.expected("[min max] or [longitude latitude radius unit]")),
        };
        // A wrong field of dialect 1, or a bound beyond all numbers, matches nothing.
        Ok(filter.unwrap_or_default())
    }

    /// Like [`Self::known_text_fields`], but from dialect 2 on each name must be a text field.
    fn text_fields(&self, names: &[&[u8]]) -> Result<Arc<[usize]>> {
        let fields = self.known_text_fields(names)?;
        for name in names {
            self.field(name, "TEXT")?;
        }
        Ok(fields)
    }

    /// Returns the ascending positions of the text fields with these names that `INFIELDS` allows.
    /// Ignores all other names.
    pub(super) fn known_text_fields(&self, names: &[&[u8]]) -> Result<Arc<[usize]>> {
        if names.len() > FIELDS_MAX {
            return Err(Error::too_many("fields to search", FIELDS_MAX));
        }
        let mut fields: Vec<_> = names.iter().filter_map(|it| self.schema.position(it)).collect();
        fields.retain(|field| self.allowed.binary_search(field).is_ok());
        fields.sort_unstable();
        fields.dedup();
        Ok(fields.into())
    }

    /// Finds a field of the type `kind`. A wrong field gives `None` in dialect 1, and an error
    /// later.
    fn field(&self, name: &[u8], kind: &str) -> Result<Option<usize>> {
        match self.schema.position(name) {
            Some(field) if self.schema.fields[field].kind.name() == kind => Ok(Some(field)),
            _ if self.is_dialect_1() => Ok(None),
            _ => Err(unknown_field(name, kind)),
        }
    }
}

/// The error for a field that the index lacks in this type.
pub(super) fn unknown_field(name: &[u8], kind: &str) -> Error {
    Error::UnknownField { name: shown(name), kind: kind.to_owned() }
}

/// Parses a bound into an inclusive one: an exclusive bound becomes the next number `inward`.
/// Returns `None` if there is none, as for a range that begins at `(inf`.
fn bound(text: &[u8], inward: fn(f64) -> f64) -> Result<Option<f64>> {
    let invalid = || bad_arguments("a range", &format!("`{}` is not a number", shown(text)));
    let Some(digits) = text.strip_prefix(b"(") else {
        return number(text).map(Some).ok_or_else(invalid);
    };
    let excluded = number(digits).ok_or_else(invalid)?;
    let next = inward(excluded);
    if excluded.is_infinite() && next.is_infinite() { Ok(None) } else { Ok(Some(next)) }
}
