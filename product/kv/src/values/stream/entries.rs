//! The entries of a stream, and the metadata that outlives removed entries.
//!
//! The entries are in a tree (`summed.rs`), in the order of their ids. Each entry's fields are
//! stored as one record (`record.rs`).
//!
//! # Invariants
//! - Each shape counts the records that use it, so each removal must release its records' shapes.
//! - `measured` is only a cache, and is reset by each removal.

use super::StreamId;
use super::id::{Numbers, read, write};
use super::record::{Fields, SHAPE_NUMBERS, Shapes};
use super::summed::{Summed, text};
use crate::values::Sums;
use crate::values::element::Element;
use crate::values::rows::Rows;
use crate::values::tree::{EntryAddress, Tree};

/// The entries of a stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct Entries {
    /// The sort word is the id's time part, the key is its sequence part, and the value is a
    /// record.
    pub(in crate::values) records: Summed,
    pub(super) shapes: Shapes,
    pub(super) head: Head,
    /// Not replicated state: the measure only saves time in the next approximate trim
    /// (`commands/stream/trimming.rs`).
    pub(super) measured: Measured,
}

/// The first entries of a stream that are known to fit into one block of Redis. As in Redis, a trim
/// with `~` removes only whole blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Measured {
    /// The number of these entries.
    pub(crate) entries: u16,
    /// The size of their block; the largest size once the block is full.
    pub(crate) bytes: u16,
}

/// The metadata of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Head {
    /// The id of the last entry that was added; the next id must be higher.
    pub(crate) last_id: StreamId,
    /// The highest id that was deleted explicitly, rather than trimmed.
    pub(crate) max_deleted_id: StreamId,
    /// The number of entries that were ever added.
    pub(crate) entries_added: u64,
}

impl Head {
    /// Encodes the metadata for a snapshot and for the digest.
    pub(super) fn write(self) -> Numbers {
        let Self { last_id, max_deleted_id, entries_added } = self;
        write([last_id.ms, last_id.seq, max_deleted_id.ms, max_deleted_id.seq, entries_added])
    }

    /// Decodes the metadata; `None` if the bytes are malformed.
    pub(super) fn read(text: &[u8]) -> Option<Self> {
        let [last_ms, last_seq, deleted_ms, deleted_seq, entries_added] = read(text)?;
        let last_id = StreamId { ms: last_ms, seq: last_seq };
        let max_deleted_id = StreamId { ms: deleted_ms, seq: deleted_seq };
        Some(Self { last_id, max_deleted_id, entries_added })
    }
}

impl Entries {
    /// The stream's metadata.
    pub(crate) fn head(&self) -> Head {
        self.head
    }

    /// The first entries, as far as trims have measured them.
    pub(crate) fn measured(&self) -> Measured {
        self.measured
    }

    /// Number of entries.
    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// The id of the first existing entry.
    pub(crate) fn first_id(&self) -> Option<StreamId> {
        self.from(0).next().map(|(id, _)| id)
    }

    /// The id of the last existing entry.
    pub(crate) fn top_id(&self) -> Option<StreamId> {
        self.from(self.len().checked_sub(1)?).next().map(|(id, _)| id)
    }

    /// Returns the number of entries with a lower id.
    pub(crate) fn position(&self, id: StreamId) -> usize {
        self.records.position(id.ms, &write([id.seq]))
    }

    /// Returns the number of entries with this id or a lower one.
    pub(crate) fn position_after(&self, id: StreamId) -> usize {
        id.next().map_or(self.len(), |next| self.position(next))
    }

    /// The fields of an entry, if it exists.
    pub(crate) fn get(&self, id: StreamId) -> Option<Fields<'_>> {
        self.records.get(id.ms, &write([id.seq])).map(|record| self.shapes.fields(record))
    }

    /// The entries from a position on.
    pub(crate) fn from(&self, position: usize) -> impl Iterator<Item = (StreamId, Fields<'_>)> {
        self.records.rows().entries(position).map(|entry| self.entry_of(entry))
    }

    /// The entries before a position, the last one first.
    pub(crate) fn back(&self, position: usize) -> impl Iterator<Item = (StreamId, Fields<'_>)> {
        self.records.rows().entries_back(position).map(|entry| self.entry_of(entry))
    }

    /// Decodes an entry of the tree.
    fn entry_of<'a>(
        &'a self,
        (ms, [seq, record]): (u64, [Element<'a>; 2]),
    ) -> (StreamId, Fields<'a>) {
        let [seq] = read(text(seq)).expect("the key of an entry is a number");
        (StreamId { ms, seq }, self.shapes.fields(text(record)))
    }

    /// Adds an entry. The caller has checked that the id is above all others.
    pub(super) fn append<'a>(
        &mut self,
        id: StreamId,
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone,
    ) {
        let record = self.shapes.record(fields);
        self.records.push(id.ms, &write([id.seq]), &record);
        self.head.last_id = id;
        self.head.entries_added = self.head.entries_added.wrapping_add(1);
    }

    /// Removes an entry; returns whether it existed. The caller updates `max_deleted_id`.
    pub(super) fn remove(&mut self, id: StreamId) -> bool {
        self.remove_at(EntryAddress::Key(id.ms, Element::Text(&write([id.seq]))))
    }

    fn remove_at(&mut self, place: EntryAddress<'_>) -> bool {
        let shape = self.records.remove(place, |record| record[0]);
        if let Some(shape) = shape {
            self.shapes.release(shape.into(), 1);
            self.measured = Measured::default();
        }
        shape.is_some()
    }

    /// Removes the first `count` entries, and returns the part to free, if it is more than one
    /// entry. Scans the smaller part.
    pub(super) fn remove_front(&mut self, count: usize) -> Option<Self> {
        // Removing a single entry is cheaper than splitting a leaf.
        if count <= 1 {
            if count == 1 {
                self.remove_at(EntryAddress::At(0));
            }
            return None;
        }
        self.measured = Measured::default();
        let gone = self.records.take_front(count);
        // The shapes' counts follow from either part: that of the rest, or that of the removed
        // entries.
        let is_rest_smaller = self.records.len() < gone.len();
        let counted = if is_rest_smaller { &self.records } else { &gone };
        let mut uses = [0; SHAPE_NUMBERS];
        for (_, [_, record]) in counted.rows().entries(0) {
            uses[usize::from(text(record)[0])] += 1;
        }
        if is_rest_smaller {
            self.shapes.keep(&uses);
        } else {
            uses.into_iter().enumerate().for_each(|(shape, uses)| self.shapes.release(shape, uses));
        }
        Some(Self { records: gone, ..Self::default() })
    }

    /// Appends an entry from a snapshot; `None` if the entry is invalid or out of order.
    pub(super) fn push_loaded(&mut self, ms: u64, seq: &[u8], record: &[u8]) -> Option<()> {
        read::<1>(seq)?;
        self.shapes.note_loaded(record)?;
        self.records.push_loaded(ms, seq, record)
    }

    /// The entries as rows of a snapshot.
    pub(super) fn rows(&self) -> Rows<'_, 2> {
        self.records.rows()
    }

    /// The totals over entries, shapes and head.
    pub(super) fn sums(&self) -> Sums {
        let head = Sums::of(0, &[Element::Text(&self.head.write())]);
        let shapes = self.shapes.sums();
        self.records.sums().changed(Sums::default(), shapes).changed(Sums::default(), head)
    }

    pub(super) fn tree_mut(&mut self) -> &mut Tree<2> {
        self.records.tree_mut()
    }

    /// Frees one leaf; returns whether the rest may be dropped at once.
    pub(super) fn free_step(&mut self) -> bool {
        self.records.free_step()
    }
}
