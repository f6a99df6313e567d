//! The encoding of a shard's part of a reply.
//!
//! The origin is the node of the client, and merges the parts of all shards (`request/`). This
//! module has the items of which all parts consist. Nodes of different versions exchange parts, so
//! an encoding must not change without a new feature level. A part is never stored.
//!
//! | item | bytes |
//! |---|---|
//! | count | 8, little endian |
//! | size | 7 bits in each, the lowest first; the top bit says that another byte follows |
//! | number | the 8 bytes of an `f64` |
//! | text | a count, then that many bytes |
//! | value | 0 for null; 1 and a number; 2 and a text; 3, a text and one of the former; or 4, a size and that many values |
//! | optional value | 5 for none, or a value |
//! | row | key, score, distance, the value to sort by, a count, and that many names with values |
//! | part of a search | the count of matches, then rows |
//! | part of an aggregation | see `aggregate/collector.rs` |
//! | part with rows of only some hits | see `request/found_page.rs` and `request/aggregated_page.rs` |
//! | part of `FT.HYBRID` | see `request/hybrid` |
//! | part of `FT.TAGVALS` | texts |
//! | part of `FT.INFO` | see `info/summary.rs` |
//! | statistics | counts: documents, words, and the documents with each term of the query |

use crate::error::{Error, Result};
use crate::limits::FIELDS_MAX;
use crate::value::{Properties, Value};

const NULL: u8 = 0;
const NUMBER: u8 = 1;
const TEXT: u8 = 2;
const STORED: u8 = 3;
const LIST: u8 = 4;
const NO_VALUE: u8 = 5;

/// Marks each byte of a size but the last.
const CONTINUES: u8 = 0x80;
/// Bounds the reader's recursion. An aggregation has at most `FIELDS_MAX` stages, each of which can
/// put lists into a list, and a loaded value can be a list too.
const LIST_DEPTH_MAX: usize = FIELDS_MAX + 1;

/// One shard's share of a reply.
#[derive(Debug)]
pub struct Part {
    /// The input of [`crate::Gatherer::gather`] or [`crate::Request::merge`].
    pub bytes: Vec<u8>,
    /// The work that the shard did, in units of about a nanosecond.
    pub work: u64,
}

/// A matching document with its loaded values.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) key: Vec<u8>,
    pub(crate) score: f64,
    /// The distance in the query's `KNN` clause, or 0.
    pub(crate) distance: f64,
    /// The sort value, by which the request orders rows.
    pub(crate) rank: Value,
    pub(crate) properties: Properties,
}

/// Appends the items of the table above. Each method is named after its item.
#[derive(Debug, Default)]
pub(crate) struct Writer(pub(crate) Vec<u8>);

impl Writer {
    pub(crate) fn count(&mut self, count: u64) {
        self.0.extend(count.to_le_bytes());
    }

    pub(crate) fn size(&mut self, mut size: usize) {
        while size >= usize::from(CONTINUES) {
            self.0.push(size as u8 | CONTINUES);
            size >>= 7;
        }
        self.0.push(size as u8);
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

    pub(crate) fn optional_value(&mut self, value: Option<&Value>) {
        match value {
            Some(value) => self.value(value),
            None => self.0.push(NO_VALUE),
        }
    }

    pub(crate) fn value(&mut self, value: &Value) {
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
            Value::List(list) => {
                self.0.push(LIST);
                self.size(list.len());
                for element in list {
                    self.value(element);
                }
            }
        }
    }

    /// Fails once the part is longer than `bytes_max`.
    pub(crate) fn check_size(&self, bytes_max: Option<usize>) -> Result<()> {
        match bytes_max {
            Some(max) if self.0.len() > max => Err(Error::ResultTooLarge(max)),
            _ => Ok(()),
        }
    }
}

/// Reads the items that a [`Writer`] wrote. Bytes from another node never cause a panic: they fail
/// with [`Error::MalformedPart`]. No method allocates by a declared length.
#[derive(Debug)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

/// An error that is built for each item would have to be dropped for each, too.
#[cold]
fn malformed() -> Error {
    Error::MalformedPart
}

impl<'a> Reader<'a> {
    pub(crate) fn count(&mut self) -> Result<u64> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or_else(malformed)?;
        self.0 = rest;
        Ok(u64::from_le_bytes(*bytes))
    }

    pub(crate) fn size(&mut self) -> Result<usize> {
        let mut size = 0;
        for shift in (0..usize::BITS).step_by(7) {
            let byte = *self.0.split_off_first().ok_or_else(malformed)?;
            size |= usize::from(byte & !CONTINUES) << shift;
            if byte & CONTINUES == 0 {
                return Ok(size);
            }
        }
        Err(Error::MalformedPart)
    }

    pub(crate) fn number(&mut self) -> Result<f64> {
        self.count().map(f64::from_bits)
    }

    pub(crate) fn text(&mut self) -> Result<&'a [u8]> {
        let length = self.count()? as usize;
        self.0.split_off(..length).ok_or_else(malformed)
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

    pub(crate) fn optional_value(&mut self) -> Result<Option<Value>> {
        if self.take(NO_VALUE) { Ok(None) } else { self.value().map(Some) }
    }

    pub(crate) fn value(&mut self) -> Result<Value> {
        self.nested_value(0)
    }

    /// Reads a value that lies in `depth` lists.
    fn nested_value(&mut self, depth: usize) -> Result<Value> {
        if self.take(STORED) {
            let text = self.text()?.to_vec();
            return Ok(Value::Stored { text, value: Box::new(self.plain_value()?) });
        }
        // `plain_value` refuses the tag of a list that lies too deep.
        if depth == LIST_DEPTH_MAX || !self.take(LIST) {
            return self.plain_value();
        }
        let mut list = Vec::new();
        for _ in 0..self.size()? {
            list.push(self.nested_value(depth + 1)?);
        }
        Ok(Value::List(list))
    }

    /// Skips the next byte if that is `tag`, and returns whether it was.
    fn take(&mut self, tag: u8) -> bool {
        let Some(rest) = self.0.strip_prefix(&[tag]) else { return false };
        self.0 = rest;
        true
    }

    /// Reads null, a number or a text.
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
