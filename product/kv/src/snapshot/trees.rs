//! The trees of large collections in a snapshot.
//!
//! A tree is written and read entry by entry, in slices, so neither side holds it as one string.
//! [`super`] has the format of an entry. A body piece may end at any byte
//! (`values/slice_writer.rs`), since the snapshot's copy of the tree never changes. The reader
//! buffers an unfinished entry.
//!
//! The reader's bytes come from a disk or a peer, so damage gives [`Malformed`].

use flotilla_shard::Slot;
use smallvec::SmallVec;

use super::{BODY, BODY_HEADER, BODY_MIN, length};
use crate::args::{Malformed, Reader};
use crate::execute::charge;
use crate::hashing::KeyHasher;
use crate::keyspace::{OldItem, Written};
use crate::values::element::{Element, LONG, payload_len};
use crate::values::slice_writer::SliceWriter;
use crate::values::stream::row_width;
use crate::values::{Kind, Large};

/// The work of loading one entry, beside that of its bytes.
const ENTRY_WORK: u64 = 100;

/// Appends a body piece with as much of a tree's key and entries as fits before `out` reaches
/// `limit`; returns the new progress. The key counts as the first entry.
pub(super) fn write(
    out: &mut Vec<u8>,
    limit: usize,
    old: &OldItem<'_>,
    large: &Large,
    written: Written,
) -> Written {
    if out.len() + BODY_HEADER + BODY_MIN > limit {
        return written;
    }
    out.push(BODY);
    let length_at = out.len();
    // The body's length, which is known at the end.
    out.extend_from_slice(&[0; 4]);
    let start = out.len();
    let mut slice = SliceWriter::new(out, limit, written.bytes);
    let mut entries = written.entries;
    let mut continues = true;
    if entries == 0 {
        continues = slice.put(old.body);
        entries += usize::from(continues);
    }
    if continues {
        // The key has ended in this call. Otherwise `slice` continues a begun entry.
        if written.entries == 0 {
            slice.begin_entry();
        }
        let is_scored = has_scores(large.kind());
        large.visit(entries - 1, |word, entry| {
            let is_whole = (!is_scored || slice.put(&word.to_le_bytes()))
                && entry.iter().all(|element| put_element(&mut slice, *element));
            if is_whole {
                entries += 1;
                slice.begin_entry();
            }
            is_whole
        });
    }
    let bytes = slice.written();
    let body = length(out.len() - start).to_le_bytes();
    out[length_at..start].copy_from_slice(&body);
    Written { entries, bytes }
}

/// Writes as much of an element as fits; returns whether all is written.
fn put_element(slice: &mut SliceWriter<'_>, element: Element<'_>) -> bool {
    let mut buffer = [0; 8];
    let (code, payload) = element.encode(&mut buffer);
    slice.put(&[code])
        && (code != LONG || slice.put(&length(payload.len()).to_le_bytes()))
        && slice.put(payload)
}

/// A tree that is being read.
#[derive(Debug)]
pub(super) struct OpenTree {
    pub(super) slot: Slot,
    pub(super) expires_at_ms: Option<u64>,
    key_len: usize,
    /// The key, once it is complete.
    key: Option<Vec<u8>>,
    large: Large,
    /// The number of entries that the header has announced.
    entries: u64,
    /// Buffered bytes of an incomplete entry.
    rest: Vec<u8>,
}

impl OpenTree {
    /// Reads the header fields after the slot.
    pub(super) fn read(reader: &mut Reader<'_>, slot: Slot) -> Result<Self, Malformed> {
        let expires_at_ms = Some(reader.u64("expiry")?).filter(|&at| at != 0);
        let key_len = reader.u32("key length")? as usize;
        let kind = Kind::from_byte(reader.u8("kind of a collection")?);
        let kind = kind.ok_or(Malformed::new("kind of a collection"))?;
        let entries = reader.u64("number of entries")?;
        if entries == 0 {
            return Err(Malformed::new("snapshot: a collection without entries"));
        }
        let large = Large::new(kind);
        Ok(Self { slot, expires_at_ms, key_len, key: None, large, entries, rest: Vec::new() })
    }

    /// Consumes the next bytes; returns key and collection once the tree is complete.
    pub(super) fn take(
        &mut self,
        hasher: &KeyHasher,
        bytes: &[u8],
    ) -> Result<Option<(Vec<u8>, &Large)>, Malformed> {
        if self.rest.is_empty() {
            let taken = self.parse(hasher, bytes)?;
            self.rest.extend_from_slice(&bytes[taken..]);
        } else {
            self.rest.extend_from_slice(bytes);
            let rest = std::mem::take(&mut self.rest);
            let taken = self.parse(hasher, &rest)?;
            self.rest = rest;
            self.rest.drain(..taken);
        }
        if (self.large.len() as u64) < self.entries {
            return Ok(None);
        }
        if !self.rest.is_empty() {
            return Err(Malformed::new("snapshot: bytes after the last entry"));
        }
        Ok(self.key.take().map(|key| (key, &self.large)))
    }

    /// Consumes all complete entries at the front, and returns their length in bytes.
    fn parse(&mut self, hasher: &KeyHasher, bytes: &[u8]) -> Result<usize, Malformed> {
        let mut taken = 0;
        if self.key.is_none() {
            let Some(key) = bytes.get(..self.key_len) else { return Ok(0) };
            self.key = Some(key.to_vec());
            taken = self.key_len;
        }
        while (self.large.len() as u64) < self.entries {
            let mut reader = Reader::new(&bytes[taken..]);
            let Some((word, entry)) = read_entry(&mut reader, self.large.kind())? else { break };
            taken = bytes.len() - reader.left();
            let order = Malformed::new("snapshot: an entry out of order");
            self.large.push_loaded(hasher, word, &entry).ok_or(order)?;
            charge(ENTRY_WORK);
        }
        Ok(taken)
    }
}

/// Whether an 8-byte score precedes each entry.
fn has_scores(kind: Kind) -> bool {
    match kind {
        Kind::SortedSet | Kind::ExpiringHash | Kind::Stream | Kind::Module => true,
        Kind::Hash | Kind::List | Kind::Set | Kind::Json | Kind::LongString => false,
    }
}

/// An entry's score, or 0, and its elements.
type Entry<'a> = (u64, SmallVec<Element<'a>, 3>);

/// The next entry; `None` if its bytes are incomplete.
fn read_entry<'a>(reader: &mut Reader<'a>, kind: Kind) -> Result<Option<Entry<'a>>, Malformed> {
    let word = if has_scores(kind) { reader.u64("score").ok() } else { Some(0) };
    let Some(word) = word else { return Ok(None) };
    let mut width = match kind {
        Kind::Hash | Kind::Stream => 2,
        Kind::List | Kind::Set | Kind::SortedSet | Kind::Json | Kind::LongString | Kind::Module => {
            1
        }
        // An entry with the score 0 is a field with its value. Any other is a field with its expiry
        // as the score.
        Kind::ExpiringHash => 1 + usize::from(word == 0),
    };
    let mut entry = SmallVec::new();
    while entry.len() < width {
        let Ok(code) = reader.u8("element") else { return Ok(None) };
        // The codes above `LONG` stand for integers of 1 to 8 bytes.
        if code > LONG + 8 {
            return Err(Malformed::new("element"));
        }
        let len = match code {
            LONG => reader.u32("length of an element").map(|len| len as usize),
            _ => Ok(payload_len(code)),
        };
        let Ok(payload) = len.and_then(|len| reader.take(len, "element")) else { return Ok(None) };
        entry.push(Element::decode(code, payload));
        // The first element of a stream's entry tells its sort, and so its width.
        if kind == Kind::Stream && entry.len() == 1 {
            width = row_width(entry[0]);
        }
    }
    Ok(Some((word, entry)))
}
