//! A view of one JSON value inside a compact text.
//!
//! A [`Json`] is only a slice and its offset. Nothing is parsed in advance: the first byte gives
//! the type, and each iteration scans the text again (`scan.rs`). So reaching an item costs the
//! bytes before it.
//!
//! In a compact text, each string and each number has one spelling, and the names in an object are
//! distinct (`document.rs`). The comparisons here rely on both.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;

use crate::{Budget, Error, Number, scan};

/// A value inside a document: its bytes, and their place.
#[derive(Clone, Copy, Debug)]
pub struct Json<'a> {
    text: &'a [u8],
    /// The offset of `text` in its document.
    start: usize,
}

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `null`.
    Null,
    /// `true` or `false`.
    Boolean,
    /// An integer or a double.
    Number,
    /// A string.
    String,
    /// An array.
    Array,
    /// An object.
    Object,
}

impl Kind {
    /// The name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Number => "number",
            Self::String => "string",
            Self::Array => "array",
            Self::Object => "object",
        }
    }
}

impl<'a> Json<'a> {
    /// The root of a compact text, such as that of a [`Document`](crate::Document). Does not check
    /// the text.
    pub const fn new(text: &'a [u8]) -> Self {
        Self { text, start: 0 }
    }

    /// A value that begins at this offset in its document.
    pub(crate) fn at(text: &'a [u8], start: usize) -> Self {
        Self { text, start }
    }

    /// The value's compact text. A string has its quotes and escapes.
    pub fn text(self) -> &'a [u8] {
        self.text
    }

    /// The place of the value in its document's text.
    pub fn range(self) -> Range<usize> {
        self.start..self.start + self.text.len()
    }

    /// The value's type.
    pub fn kind(self) -> Kind {
        match self.text.first() {
            Some(b'{') => Kind::Object,
            Some(b'[') => Kind::Array,
            Some(b'"') => Kind::String,
            Some(b't' | b'f') => Kind::Boolean,
            Some(b'n') | None => Kind::Null,
            Some(_) => Kind::Number,
        }
    }

    /// The value of a boolean.
    pub fn as_bool(self) -> Option<bool> {
        (self.kind() == Kind::Boolean).then(|| self.text == b"true")
    }

    /// The value of a number.
    pub fn as_number(self) -> Option<Number> {
        if self.kind() != Kind::Number {
            return None;
        }
        Number::parse(self.text)
    }

    /// The value of a number, as the nearest double.
    pub fn as_f64(self) -> Option<f64> {
        self.as_number().map(Number::to_f64)
    }

    /// The characters of a string, without quotes and escapes.
    pub fn as_str(self) -> Option<Cow<'a, str>> {
        if self.kind() != Kind::String {
            return None;
        }
        if self.text.contains(&b'\\') {
            return serde_json::from_slice(self.text).ok().map(Cow::Owned);
        }
        str::from_utf8(self.inside()).ok().map(Cow::Borrowed)
    }

    /// The elements of an array. Any other value has none.
    pub fn elements(self) -> Elements<'a> {
        self.items_of(Kind::Array)
    }

    /// The names and values of an object, in order. Any other value has none.
    pub fn members(self) -> Members<'a> {
        Members(self.items_of(Kind::Object))
    }

    /// The elements of an array, or the values of an object.
    pub fn children(self) -> impl Iterator<Item = Json<'a>> {
        self.elements().chain(self.members().map(|(_, value)| value))
    }

    /// The deepest nesting of arrays and objects; 0 for any other value.
    pub fn depth(self) -> usize {
        if self.is_container() { scan::container(self.text).depth } else { 0 }
    }

    /// Whether the value is an array or an object.
    pub fn is_container(self) -> bool {
        matches!(self.kind(), Kind::Array | Kind::Object)
    }

    /// Whether the values are equal but for the order of members. `1` differs from `1.0`. Fails
    /// only if the budget runs out.
    pub fn equals(self, other: Json<'_>, budget: &mut Budget) -> Result<bool, Error> {
        // Each string and number has one spelling, so equal values have texts of equal length.
        if self.text.len() != other.text.len() || self.kind() != other.kind() {
            return Ok(false);
        }
        budget.spend(self.text.len())?;
        // Only the order of members can make different texts equal.
        if self.text == other.text || !self.is_container() {
            return Ok(self.text == other.text);
        }
        // `zip` hides no further items: with equal lengths, a container can't have more after equal
        // ones.
        for (left, right) in self.sorted_items().zip(other.sorted_items()) {
            if !left.equals(right, budget)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Like [`Json::equals`], but `1` equals `1.0`.
    pub(crate) fn equals_by_value(
        self,
        other: Json<'_>,
        budget: &mut Budget,
    ) -> Result<bool, Error> {
        if self.kind() != other.kind() {
            return Ok(false);
        }
        budget.spend(self.text.len() + other.text.len())?;
        if let Some((left, right)) = self.as_number().zip(other.as_number()) {
            return Ok(left.compare(right) == Some(Ordering::Equal));
        }
        if !self.is_container() {
            return Ok(self.text == other.text);
        }
        let mut others = other.sorted_items();
        for left in self.sorted_items() {
            let Some(right) = others.next() else { return Ok(false) };
            if !left.equals_by_value(right, budget)? {
                return Ok(false);
            }
        }
        Ok(others.next().is_none())
    }

    /// The text between the quotes or brackets.
    pub(crate) fn inside(self) -> &'a [u8] {
        match self.text {
            [_, inside @ .., _] => inside,
            _ => &[],
        }
    }

    /// The elements of an array, or the names and values of an object in turns.
    pub(crate) fn items(self) -> Elements<'a> {
        self.items_of(if self.kind() == Kind::Object { Kind::Object } else { Kind::Array })
    }

    /// The elements, or the names and values in the order of the names.
    fn sorted_items(self) -> impl Iterator<Item = Self> {
        let mut members: Vec<_> = self.members().collect();
        members.sort_unstable_by_key(|(name, _)| name.text);
        self.elements().chain(members.into_iter().flat_map(<[_; 2]>::from))
    }

    /// The items between the brackets, or none if the value is not of this kind.
    fn items_of(self, kind: Kind) -> Elements<'a> {
        let rest = if self.kind() == kind { self.inside() } else { &[] };
        Elements { rest, start: self.start + 1 }
    }
}

/// The elements of an array.
#[derive(Clone, Debug)]
pub struct Elements<'a> {
    /// The items that are left, without the closing bracket.
    rest: &'a [u8],
    /// The offset of `rest` in its document.
    start: usize,
}

impl<'a> Iterator for Elements<'a> {
    type Item = Json<'a>;

    fn next(&mut self) -> Option<Json<'a>> {
        if self.rest.is_empty() {
            return None;
        }
        let len = scan::value_len(self.rest);
        let value = Json { text: &self.rest[..len], start: self.start };
        // A comma or a colon follows, except after the last value.
        self.rest = self.rest.get(len + 1..).unwrap_or_default();
        self.start += len + 1;
        Some(value)
    }
}

/// The members of an object: a name, which is a string, and a value.
#[derive(Clone, Debug)]
pub struct Members<'a>(Elements<'a>);

impl<'a> Iterator for Members<'a> {
    type Item = (Json<'a>, Json<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        Some((self.0.next()?, self.0.next()?))
    }
}
