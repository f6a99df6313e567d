//! The bytes that a shard sends to the origin of a search.
//!
//! | item | bytes |
//! |---|---|
//! | count | 8, little endian |
//! | number | the 8 bytes of an `f64` |
//! | text | a count, then that many bytes |
//! | value | 0 for null; 1 and a number; 2 and a text; or 3, a text and one of the former |
//! | row | key, score, distance, the value to sort by, a count, and that many names with values |
//! | part of a search or an aggregation | the count of matches, then rows |
//! | part of `FT.TAGVALS` | texts |
//! | part of `FT.INFO` | see `info/summary.rs` |
//! | statistics | counts: documents, words, and the documents with each term of the query |

use crate::error::{Error, Result};
use crate::value::{Properties, Value};

const NULL: u8 = 0;
const NUMBER: u8 = 1;
const TEXT: u8 = 2;
const STORED: u8 = 3;

/// One shard's share of a reply.
#[derive(Debug)]
pub struct Part {
    /// The input of [`crate::Request::merge`].
    pub bytes: Vec<u8>,
    /// The work that the shard did.
    pub work: u64,
}

/// A matching document.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) key: Vec<u8>,
    pub(crate) score: f64,
    /// The distance in the query's `KNN` clause, or 0.
    pub(crate) distance: f64,
    /// The value by which the request orders rows.
    pub(crate) rank: Value,
    pub(crate) properties: Properties,
}

#[derive(Debug, Default)]
pub(crate) struct Writer(pub(crate) Vec<u8>);

impl Writer {
    pub(crate) fn count(&mut self, count: u64) {
        self.0.extend(count.to_le_bytes());
    }

    pub(crate) fn number(&mut self, number: f64) {
        self.count(number.to_bits());
    }

    pub(crate) fn text(&mut self, text: &[u8]) {
        self.count(text.len() as u64);
        self.0.extend_from_slice(text);
    }

    pub(crate) fn row(&mut self, row: &Row) {
        self.text(&row.key);
        self.number(row.score);
        self.number(row.distance);
        self.value(&row.rank);
        self.count(row.properties.0.len() as u64);
        for (name, value) in &row.properties.0 {
            self.text(name);
            self.value(value);
        }
    }

    fn value(&mut self, value: &Value) {
        match value {
            Value::Null => self.0.push(NULL),
            Value::Number(number) => {
                self.0.push(NUMBER);
                self.number(*number);
            }
            Value::Text(text) => {
                self.0.push(TEXT);
                self.text(text);
            }
            Value::Stored { value, text } => {
                self.0.push(STORED);
                self.text(text);
                self.value(value);
            }
            Value::List(_) => unreachable!("only the origin's stages make lists"),
        }
    }

    pub(crate) fn check_size(&self, bytes_max: Option<usize>) -> Result<()> {
        match bytes_max {
            Some(max) if self.0.len() > max => Err(Error::ResultTooLarge(max)),
            _ => Ok(()),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn count(&mut self) -> Result<u64> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(Error::MalformedPart)?;
        self.0 = rest;
        Ok(u64::from_le_bytes(*bytes))
    }

    pub(crate) fn number(&mut self) -> Result<f64> {
        self.count().map(f64::from_bits)
    }

    pub(crate) fn text(&mut self) -> Result<&'a [u8]> {
        let length = self.count()? as usize;
        self.0.split_off(..length).ok_or(Error::MalformedPart)
    }

    pub(crate) fn row(&mut self) -> Result<Row> {
        let mut row = Row {
            key: self.text()?.to_vec(),
            score: self.number()?,
            distance: self.number()?,
            rank: self.value()?,
            properties: Properties::default(),
        };
        for _ in 0..self.count()? {
            row.properties.0.push((self.text()?.to_vec(), self.value()?));
        }
        Ok(row)
    }

    fn value(&mut self) -> Result<Value> {
        let Some(rest) = self.0.strip_prefix(&[STORED]) else { return self.plain_value() };
        self.0 = rest;
        Ok(Value::Stored { text: self.text()?.to_vec(), value: Box::new(self.plain_value()?) })
    }

    fn plain_value(&mut self) -> Result<Value> {
        match self.0.split_off_first().copied() {
            Some(NULL) => Ok(Value::Null),
            Some(NUMBER) => Ok(Value::Number(self.number()?)),
            Some(TEXT) => Ok(Value::Text(self.text()?.to_vec())),
            _ => Err(Error::MalformedPart),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
