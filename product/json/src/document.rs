//! Turns a client's JSON into compact text.
//!
//! The compact text has no white space, one spelling for each string and number, and distinct names
//! in each object. All other modules rely on that, and compare values by their bytes.
//!
//! Replicas parse the same text independently, and must store the same bytes. So `serde_json` only
//! parses, and this module prints each value as it arrives: no tree is built, and no library's
//! version decides the spelling. `number.rs` has the spelling of numbers.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Write;
use std::ops::Range;

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::{BYTES_MAX, DEPTH_MAX, Error, Json, Number};

/// An owned compact text within the limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document(Vec<u8>);

impl Document {
    /// Parses JSON. A repeated name keeps its first place and its last value.
    pub fn parse(text: &[u8]) -> Result<Self, Error> {
        Self::parse_within(text, BYTES_MAX)
    }

    /// Like [`Document::parse`], with a lower limit on the compact text.
    pub fn parse_within(text: &[u8], bytes_max: usize) -> Result<Self, Error> {
        let out = Vec::with_capacity(text.len().min(bytes_max));
        let mut printer = Printer { out, names: Vec::new(), bytes_max };
        let mut parser = serde_json::Deserializer::from_slice(text);
        match printer.deserialize(&mut parser).and_then(|()| parser.end()) {
            Ok(()) => Ok(Self(printer.out)),
            // `serde_json` hides the cause of an error in its message, so the limits are checked
            // again. Its own limit on nesting is `DEPTH_MAX`.
            Err(_) if printer.out.len() > bytes_max => Err(Error::TooLong(bytes_max)),
            Err(_) if Json::new(text.trim_ascii_start()).depth() > DEPTH_MAX => Err(Error::TooDeep),
            Err(error) => Err(Error::Syntax(error.to_string())),
        }
    }

    /// Checks the limits of a text that is made of compact values. The caller vouches for the
    /// syntax.
    pub(crate) fn checked(text: Vec<u8>, bytes_max: usize) -> Result<Self, Error> {
        if text.len() > bytes_max {
            return Err(Error::TooLong(bytes_max));
        }
        if Json::new(&text).depth() > DEPTH_MAX {
            return Err(Error::TooDeep);
        }
        Ok(Self(text))
    }

    /// The outermost value.
    pub fn root(&self) -> Json<'_> {
        Json::new(&self.0)
    }

    /// The compact text.
    pub fn text(&self) -> &[u8] {
        &self.0
    }
}

/// Appends a string in its one spelling: only quotes, backslashes and control bytes are escaped.
pub fn write_string(string: &[u8], out: &mut Vec<u8>) {
    let needs_escape = |byte: &u8| matches!(byte, b'"' | b'\\' | ..b' ');
    let mut rest = string;
    out.push(b'"');
    while let Some(at) = rest.iter().position(needs_escape) {
        out.extend_from_slice(&rest[..at]);
        out.push(b'\\');
        match rest[at] {
            0x08 => out.push(b'b'),
            0x0c => out.push(b'f'),
            b'\n' => out.push(b'n'),
            b'\r' => out.push(b'r'),
            b'\t' => out.push(b't'),
            byte @ (b'"' | b'\\') => out.push(byte),
            byte => write!(out, "u{byte:04x}").expect("a vector takes all bytes"),
        }
        rest = &rest[at + 1..];
    }
    out.extend_from_slice(rest);
    out.push(b'"');
}

/// Appends an array of compact texts.
pub fn write_array(elements: impl Iterator<Item = impl AsRef<[u8]>>, out: &mut Vec<u8>) {
    out.push(b'[');
    for element in elements {
        out.extend_from_slice(element.as_ref());
        out.push(b',');
    }
    close(b']', out);
}

/// Ends an array or object in which a comma follows each item: the bracket replaces the last comma.
pub(crate) fn close(bracket: u8, out: &mut Vec<u8>) {
    out.pop_if(|last| *last == b',');
    out.push(bracket);
}

/// Prints the values that a parser finds.
struct Printer {
    out: Vec<u8>,
    /// The places in `out` of the names in the objects that are still open, the innermost last.
    names: Vec<Range<usize>>,
    bytes_max: usize,
}

impl Printer {
    fn print<E: de::Error>(&mut self, scalar: impl fmt::Display) -> Result<(), E> {
        write!(self.out, "{scalar}").map_err(E::custom)
    }

    /// Forgets the names from `first` on; returns whether two of them were equal.
    fn pop_names(&mut self, first: usize) -> bool {
        let name = |range: &Range<usize>| &self.out[range.clone()];
        let names = &mut self.names[first..];
        // Any order brings equal names together, and most names differ in length.
        names.sort_unstable_by_key(|range| (range.len(), name(range)));
        let has_repeats = names.windows(2).any(|pair| name(&pair[0]) == name(&pair[1]));
        self.names.truncate(first);
        has_repeats
    }

    /// Prints the last object again, which begins at `start`. Each name comes once, at its first
    /// place and with its last value.
    fn remove_repeats(&mut self, start: usize) {
        let object = self.out.split_off(start);
        let members = Json::new(&object).members().map(|(name, value)| (name.text(), value.text()));
        let mut last_values = BTreeMap::new();
        last_values.extend(members.clone());
        self.out.push(b'{');
        for (name, _) in members {
            if let Some(value) = last_values.remove(name) {
                self.out.extend([name, b":", value, b","].concat());
            }
        }
        close(b'}', &mut self.out);
    }
}

impl<'de> DeserializeSeed<'de> for &mut Printer {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(&mut *self)?;
        // The check after each value stops a huge text early.
        if self.out.len() > self.bytes_max {
            return Err(de::Error::custom(Error::TooLong(self.bytes_max)));
        }
        Ok(())
    }
}

impl<'de> Visitor<'de> for &mut Printer {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        self.print("null")
    }

    fn visit_bool<E: de::Error>(self, boolean: bool) -> Result<(), E> {
        self.print(boolean)
    }

    fn visit_i64<E: de::Error>(self, integer: i64) -> Result<(), E> {
        self.out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
        Ok(())
    }

    fn visit_u64<E: de::Error>(self, integer: u64) -> Result<(), E> {
        self.out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
        Ok(())
    }

    fn visit_f64<E: de::Error>(self, double: f64) -> Result<(), E> {
        self.print(Number::finite(double).ok_or_else(|| E::custom("number out of range"))?)
    }

    fn visit_str<E: de::Error>(self, string: &str) -> Result<(), E> {
        // Escapes could make a huge string six times as long before the limit is checked. A string
        // that is cut here still exceeds the limit with its quotes, so it is never stored.
        write_string(&string.as_bytes()[..string.len().min(self.bytes_max)], &mut self.out);
        Ok(())
    }

    /// The parser lends only a string without escapes, which needs none here either.
    fn visit_borrowed_str<E: de::Error>(self, string: &'de str) -> Result<(), E> {
        self.out.push(b'"');
        self.out.extend_from_slice(&string.as_bytes()[..string.len().min(self.bytes_max)]);
        self.out.push(b'"');
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        self.out.push(b'[');
        while array.next_element_seed(&mut *self)?.is_some() {
            self.out.push(b',');
        }
        close(b']', &mut self.out);
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let start = self.out.len();
        let first_name = self.names.len();
        self.out.push(b'{');
        let mut name_start = self.out.len();
        while object.next_key_seed(&mut *self)?.is_some() {
            self.names.push(name_start..self.out.len());
            self.out.push(b':');
            object.next_value_seed(&mut *self)?;
            self.out.push(b',');
            name_start = self.out.len();
        }
        close(b'}', &mut self.out);
        if self.pop_names(first_name) {
            self.remove_repeats(start);
        }
        Ok(())
    }
}
