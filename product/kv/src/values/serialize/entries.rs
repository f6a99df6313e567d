//! Serializes the entries of a value, in slices that may end anywhere.
//!
//! [`Serializer::begin`] has written the value's type and length. An *entry* is an element, a
//! member or a field here, a piece of a string or of a JSON document, or a part of a module's
//! value. The position of an entry follows from the value's contents, so any replica's copy of the
//! value can continue a [`Remainder`].

use flotilla_json::Stored;
use flotilla_rdb::write;

use super::{OPENS, Serializer, Server};
use crate::values::json::json_of;
use crate::values::slice_writer::SliceWriter;
use crate::values::stream::stream_of;
use crate::values::{Element, Hash, Kind, Set, SortedSet, StringView, Value, list, module_of};

/// The part of a value that is not serialized yet.
#[derive(Debug, Default)]
pub(crate) struct Remainder {
    /// The position of the next entry.
    pub(super) position: usize,
    /// The bytes of that entry that are written.
    pub(super) written: usize,
    /// The bytes that follow the last entry.
    pub(crate) tail: Vec<u8>,
}

impl Serializer<'_> {
    /// Appends more of a value, until `out` has `limit` bytes. Returns whether the value is
    /// complete. Only a node of a stream, and the tail, may take `out` beyond the limit.
    pub(crate) fn resume(
        &self,
        key: &[u8],
        value: Value<'_>,
        remainder: &mut Remainder,
        limit: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        let is_complete = if let Some(stream) = stream_of(value) {
            self.resume_nodes(stream, &mut remainder.position, limit, out)
        } else {
            let slice = SliceWriter::new(out, limit, remainder.written);
            let mut writer =
                EntryWriter { slice, position: remainder.position, buffer: Vec::new() };
            let is_complete = self.entries(key, value, &mut writer);
            remainder.position = writer.position;
            remainder.written = writer.slice.written();
            is_complete
        };
        if is_complete {
            out.append(&mut remainder.tail);
        }
        is_complete
    }

    /// Writes the entries from the writer's position on; returns whether all have fitted.
    fn entries(&self, key: &[u8], value: Value<'_>, writer: &mut EntryWriter<'_>) -> bool {
        let position = writer.position;
        match value.kind() {
            None | Some(Kind::LongString) => match StringView::of(value).expect(OPENS) {
                StringView::Flat(text) => writer.bytes(text),
                StringView::Pieces(string) => {
                    writer.each(string.pieces_from(position), EntryWriter::bytes)
                }
            },
            Some(Kind::Json) => match json_of(value).expect(OPENS) {
                Stored::Flat(text) => writer.bytes(text),
                Stored::Pieces(pieces) => {
                    writer.each(pieces.texts_from(position), EntryWriter::bytes)
                }
            },
            Some(Kind::Module) => {
                let value = module_of(value).expect(OPENS);
                writer.each(position..value.saved_parts(), |writer, part| {
                    writer.buffer.clear();
                    write::module_part(value, part, key, &mut writer.buffer);
                    writer.slice.put(&writer.buffer)
                })
            }
            Some(Kind::List) => {
                let elements = list::rows_of(value).expect(OPENS).elements(position);
                writer.each(elements, EntryWriter::element)
            }
            Some(Kind::Set) => {
                let members = Set::of(self.hasher, value).expect(OPENS).rows().elements(position);
                writer.each(members, EntryWriter::element)
            }
            Some(Kind::SortedSet) => {
                let set = SortedSet::of(self.hasher, value).expect(OPENS);
                writer.each(set.entries(position), |writer, (score, member)| {
                    writer.text(member) && writer.bytes(&score.to_le_bytes())
                })
            }
            Some(Kind::Hash | Kind::ExpiringHash) => {
                self.fields(Hash::of(self.hasher, value, self.now_ms).expect(OPENS), writer)
            }
            Some(Kind::Stream) => unreachable!("a stream is written in nodes"),
        }
    }

    /// Writes the fields of a hash, in the type that [`Serializer::begin`] has chosen.
    fn fields(&self, hash: Hash<'_>, writer: &mut EntryWriter<'_>) -> bool {
        let first_ms = hash.first_expiry_ms();
        let expiry = |field: Element<'_>| hash.expires_at_ms(field.text(&mut [0; 20]));
        writer.each(hash.stored_entries(writer.position), |writer, entry| {
            // An expired field has a position, but no bytes.
            let Some([field, value]) = entry else { return true };
            match (first_ms, self.server) {
                (None, _) | (_, Server::Redis7) => writer.element(field) && writer.element(value),
                (Some(first_ms), Server::Redis74 | Server::Redis8 | Server::Redis88) => {
                    // Redis stores a time relative to the earliest one, plus 1, since 0 means no
                    // expiry.
                    let offset_ms = expiry(field).map_or(0, |at_ms| at_ms - first_ms + 1);
                    writer.length(offset_ms) && writer.element(field) && writer.element(value)
                }
                (Some(_), Server::Valkey90 | Server::Valkey9) => {
                    // Valkey stores -1 for no expiry.
                    let at_ms = expiry(field).map_or(u64::MAX, self.wall_ms);
                    writer.element(field)
                        && writer.element(value)
                        && writer.bytes(&at_ms.to_le_bytes())
                }
            }
        })
    }
}

/// Writes entries into one slice. Each method returns whether all its bytes have fitted.
struct EntryWriter<'a> {
    slice: SliceWriter<'a>,
    /// The position of the present entry.
    position: usize,
    /// A buffer for an encoded length, or a part of a module's value.
    buffer: Vec<u8>,
}

impl EntryWriter<'_> {
    fn each<E>(
        &mut self,
        mut entries: impl Iterator<Item = E>,
        write: impl Fn(&mut Self, E) -> bool,
    ) -> bool {
        entries.all(|entry| {
            let is_whole = write(self, entry);
            if is_whole {
                self.position += 1;
                self.slice.begin_entry();
            }
            is_whole
        })
    }

    fn element(&mut self, element: Element<'_>) -> bool {
        self.text(element.text(&mut [0; 20]))
    }

    fn text(&mut self, text: &[u8]) -> bool {
        self.length(text.len() as u64) && self.bytes(text)
    }

    fn length(&mut self, length: u64) -> bool {
        self.buffer.clear();
        write::length(length, &mut self.buffer);
        self.slice.put(&self.buffer)
    }

    fn bytes(&mut self, bytes: &[u8]) -> bool {
        self.slice.put(bytes)
    }
}
