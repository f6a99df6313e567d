//! The rows of an aggregation, and their encoding between nodes.
//!
//! A row holds its properties in slots, whose numbers the pipeline has chosen (`resolve.rs`), so no
//! name travels with a row. Parts and the rows that a cursor holds use these encodings, whose items
//! `part.rs` defines:
//!
//! | item | bytes |
//! |---|---|
//! | slots | a size, then that many optional values |
//! | row | an optional key as a text value; a size, which is 0 or the part's index plus 1; with a part, the position as a size; the slots |

use crate::error::{Error, Result};
use crate::part::{Reader, Writer};
use crate::value::Value;

/// A document or a group on its way through a pipeline.
#[derive(Debug)]
pub(crate) struct Row {
    /// The document's key. A group has none.
    pub(super) key: Option<Vec<u8>>,
    /// The index of the shard whose part brought the row, and the row's position in that part. By
    /// these, the node of the client asks for values that the shard has left out.
    pub(super) source: Option<(usize, usize)>,
    pub(super) slots: Slots,
}

impl Row {
    /// The document's key. A group has none.
    pub(crate) fn key(&self) -> Option<&[u8]> {
        self.key.as_deref()
    }

    /// The index of the part that brought this document, and the row's position in that part.
    pub(crate) fn source(&self) -> Option<(usize, usize)> {
        self.source
    }

    /// The memory of the row.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.key().map_or(0, <[u8]>::len) + self.slots.bytes()
    }

    /// Appends the row, for [`Self::read`].
    pub(crate) fn write(&self, writer: &mut Writer) {
        writer.optional_value(self.key.clone().map(Value::Text).as_ref());
        match self.source {
            Some((part, position)) => {
                writer.size(part + 1);
                writer.size(position);
            }
            None => writer.size(0),
        }
        self.slots.write(writer);
    }

    /// Reads the bytes of [`Self::write`].
    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self> {
        let key = match reader.optional_value()? {
            Some(Value::Text(key)) => Some(key),
            Some(_) => return Err(Error::MalformedPart),
            None => None,
        };
        let source = match reader.size()?.checked_sub(1) {
            Some(part) => Some((part, reader.size()?)),
            None => None,
        };
        Ok(Self { key, source, slots: Slots::read(reader)? })
    }
}

/// The values of a row by their slots. An empty slot is a missing value, not null.
#[derive(Clone, Debug, Default)]
pub(crate) struct Slots(Vec<Option<Value>>);

impl Slots {
    /// Replaces the value of a slot.
    #[inline]
    pub(crate) fn set(&mut self, slot: usize, value: Option<Value>) {
        if slot >= self.0.len() {
            self.0.resize(slot + 1, None);
        }
        self.0[slot] = value;
    }

    /// Copies a value into a slot. A text reuses the memory of the slot's previous text.
    #[inline]
    pub(crate) fn copy(&mut self, slot: usize, value: &Value) {
        match (self.0.get_mut(slot), value) {
            (Some(Some(Value::Text(old))), Value::Text(new)) => old.clone_from(new),
            _ => self.set(slot, Some(value.clone())),
        }
    }

    /// Moves the value out of a slot.
    pub(super) fn take(&mut self, slot: usize) -> Option<Value> {
        self.0.get_mut(slot)?.take()
    }

    /// The value of a slot, unless that value is missing.
    #[inline]
    pub(super) fn get(&self, slot: usize) -> Option<&Value> {
        self.0.get(slot)?.as_ref()
    }

    /// The memory of the slots and their values.
    pub(super) fn bytes(&self) -> usize {
        let values = self.0.iter().flatten();
        size_of_val(self.0.as_slice()) + values.map(Value::heap_bytes).sum::<usize>()
    }

    /// Appends the slots, for [`Self::read`].
    pub(crate) fn write(&self, writer: &mut Writer) {
        writer.size(self.0.len());
        for value in &self.0 {
            writer.optional_value(value.as_ref());
        }
    }

    /// Reads the bytes of [`Self::write`].
    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self> {
        let count = reader.size()?;
        let values = (0..count).map(|_| reader.optional_value());
        Ok(Self(values.collect::<Result<_>>()?))
    }
}

impl FromIterator<Value> for Slots {
    fn from_iter<I: IntoIterator<Item = Value>>(values: I) -> Self {
        Self(values.into_iter().map(Some).collect())
    }
}
