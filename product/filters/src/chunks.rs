//! The chunks of `SCANDUMP` and `LOADCHUNK`.
//!
//! The first chunk is a filter's header, and has the *cursor* 1. The bytes of all tables follow, as
//! if they were one string. The cursor of such a chunk is the offset of its end, plus 1. No chunk
//! spans two tables.

use std::ops::Range;

use flotilla_module::{Array, Invalid, Pieces};

use crate::Filter;

/// The length of a full chunk, as in Redis.
pub const CHUNK_BYTES: usize = 16 << 20;

/// The length of a chunk in the commands that copy a filter. A short request delays others less.
const COPIED_BYTES: usize = 1 << 20;

/// A part of a table.
#[derive(Debug)]
pub struct Chunk<'a> {
    /// The cursor of this chunk, at which the next one begins.
    pub cursor: u64,
    pieces: &'a Pieces,
    table: Array,
    range: Range<usize>,
}

impl Chunk<'_> {
    /// The chunk's length, which is never 0.
    pub fn byte_len(&self) -> usize {
        self.range.len()
    }

    /// Appends the chunk's bytes.
    pub fn write_to(&self, out: &mut Vec<u8>) {
        for part in self.table.parts(self.pieces, self.range.clone()) {
            out.extend_from_slice(part);
        }
    }
}

/// The reason why a chunk does not fit into a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChunkError {
    /// The chunk begins outside the tables.
    #[error("no table has the chunk's start")]
    NoTable,
    /// The chunk ends behind its table.
    #[error("the chunk is too long for its table")]
    TooLong,
}

/// The chunk of at most `bytes_max` that follows a cursor; `None` at the end.
pub fn chunk_at(filter: &dyn Filter, cursor: u64, bytes_max: usize) -> Option<Chunk<'_>> {
    let (table, start) = locate(filter, cursor)?;
    let range = start..table.len().min(start + bytes_max);
    Some(Chunk { cursor: cursor + range.len() as u64, pieces: filter.pieces(), table, range })
}

/// Overwrites the part of a table from which a chunk with this cursor came.
pub fn load_chunk(filter: &mut dyn Filter, cursor: u64, bytes: &[u8]) -> Result<(), ChunkError> {
    let cursor_before = cursor.saturating_sub(bytes.len() as u64);
    let (table, start) = locate(filter, cursor_before).ok_or(ChunkError::NoTable)?;
    if start + bytes.len() > table.len() {
        return Err(ChunkError::TooLong);
    }
    table.write(filter.pieces_mut(), start, bytes);
    Ok(())
}

/// Emits the commands with this name that load the filter's chunks into a new key.
pub(crate) fn emit_chunks(
    filter: &dyn Filter,
    command: &[u8],
    key: &[u8],
    emit: &mut dyn FnMut(&[&[u8]]),
) {
    emit(&[command, key, b"1", &filter.header_chunk()]);
    let mut cursor = 1;
    let mut bytes = Vec::new();
    while let Some(chunk) = chunk_at(filter, cursor, COPIED_BYTES) {
        cursor = chunk.cursor;
        bytes.clear();
        chunk.write_to(&mut bytes);
        emit(&[command, key, cursor.to_string().as_bytes(), &bytes]);
    }
}

/// The table with the byte that follows a cursor, and that byte's offset.
fn locate(filter: &dyn Filter, cursor: u64) -> Option<(Array, usize)> {
    let mut offset = cursor.checked_sub(1)?;
    for table in filter.tables() {
        if offset < table.len() as u64 {
            return Some((table, offset as usize));
        }
        offset -= table.len() as u64;
    }
    None
}

/// Reads the next field of a header chunk.
pub(crate) fn field<const LEN: usize>(header: &mut &[u8]) -> Result<[u8; LEN], Invalid> {
    let (field, rest) = header.split_first_chunk().ok_or(Invalid)?;
    *header = rest;
    Ok(*field)
}
