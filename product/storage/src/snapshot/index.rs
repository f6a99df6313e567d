//! A snapshot's chunk list: the location and checksum of each chunk.
//!
//! ```text
//! header │ the file's own chunks │ footer: bases, chunk list │ trailer
//! ```
//!
//! A chunk lies in the snapshot's own file or in a base. The trailer has a fixed size, so the
//! reader (`reader.rs`) begins there. The *digest* covers the header and the footer, and through
//! the chunks' CRCs all content. `docs/internals/storage-format.md` has the bytes. The decoders
//! return `None` for damage, and never panic.

use flotilla_raft::Index;
use flotilla_shard::Slot;

use super::{Base, CHUNK_HEAD, END_MAGIC, MAX_CHUNK_BYTES, TRAILER, crc64};
use crate::format::{Put, Take, checksum};

/// The value stored as first slot for a chunk without keys. The last slot is then 0.
const NO_SLOTS: u16 = u16::MAX;
/// The offset of the digest in the trailer, after the two counts.
const DIGEST_AT: usize = 8;
/// The offset of the checksum in the trailer. The checksum covers the footer and the fields before.
const CHECKSUM_AT: usize = 24;

/// A chunk of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    /// The file that stores the chunk: 0 for the snapshot's own file, else the base's number, from
    /// 1.
    pub(super) file: u16,
    /// The first and the last slot of the chunk's keys, if the chunk has keys.
    pub(super) slots: Option<(Slot, Slot)>,
    /// The chunk's number within that file, from 0.
    pub(super) number: u32,
    /// The byte offset in that file.
    pub(super) offset: u64,
    /// The uncompressed length and the stored length, in bytes.
    pub(super) lengths: (u32, u32),
    /// CRC-64/NVMe of the stored bytes.
    pub(super) crc: u64,
}

impl Chunk {
    /// The size of a chunk's entry in the footer, in bytes.
    pub(super) const ENTRY_BYTES: u64 = 34;

    /// The chunk's size in its file, including its header, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        CHUNK_HEAD as u64 + u64::from(self.lengths.1)
    }

    fn put(&self, out: &mut Vec<u8>) {
        let (first, last) = self.slots.map_or((NO_SLOTS, 0), |(first, last)| (first.0, last.0));
        for field in [self.file, first, last] {
            out.put_u16(field);
        }
        out.put_u32(self.number);
        out.put_u64(self.offset);
        out.put_u32(self.lengths.0);
        out.put_u32(self.lengths.1);
        out.put_u64(self.crc);
    }

    fn take(take: &mut Take<'_>) -> Option<Self> {
        let file = take.u16()?;
        let first = take.u16()?;
        let last = take.u16()?;
        // `NO_SLOTS` is above the 0 that is stored with it.
        let slots = (first <= last).then_some((Slot(first), Slot(last)));
        let number = take.u32()?;
        let offset = take.u64()?;
        let lengths = (take.u32()?, take.u32()?);
        Some(Self { file, slots, number, offset, lengths, crc: take.u64()? })
    }
}

impl Base {
    /// The length of the output of [`Base::put`].
    pub(crate) const BYTES: usize = 32;

    /// Encodes the base in [`Base::BYTES`] bytes.
    pub(crate) fn put(&self, out: &mut impl Put) {
        out.put_u64(self.index.0);
        out.put_u64(self.id);
        out.put_u64(self.bytes);
        out.put_u64(self.chunk_bytes);
    }

    /// Decodes the output of [`Base::put`].
    pub(crate) fn take(take: &mut Take<'_>) -> Option<Self> {
        let index = Index(take.u64()?);
        let id = take.u64()?;
        Some(Self { index, id, bytes: take.u64()?, chunk_bytes: take.u64()? })
    }
}

/// The lists that follow the chunks in a file.
pub(super) struct Footer {
    pub(super) bases: Vec<Base>,
    pub(super) chunks: Vec<Chunk>,
    pub(super) digest: u64,
}

/// The numbers of chunks and bases, as recorded in the trailer.
pub(super) struct Counts {
    pub(super) chunks: u32,
    pub(super) bases: u32,
}

impl Counts {
    /// Size of the footer, bytes.
    pub(super) fn footer_bytes(&self) -> u64 {
        u64::from(self.bases) * Base::BYTES as u64 + u64::from(self.chunks) * Chunk::ENTRY_BYTES
    }

    /// Reads the trailer; the second value is the file's id.
    pub(super) fn take(trailer: &[u8]) -> Option<(Self, u64)> {
        let mut take = Take(trailer);
        let counts = Self { chunks: take.u32()?, bases: take.u32()? };
        // `Footer::decode` verifies the digest and the checksum.
        let _digest = take.u64()?;
        let id = take.u64()?;
        let _checksum = take.u32()?;
        (take.bytes(8)? == END_MAGIC).then_some((counts, id))
    }
}

impl Footer {
    /// Encodes the footer and trailer of a file with this header. Also returns the digest.
    pub(super) fn encode(
        header: &[u8],
        id: u64,
        bases: &[Base],
        chunks: &[Chunk],
    ) -> (Vec<u8>, u64) {
        let mut out = Vec::with_capacity(chunks.len() * Chunk::ENTRY_BYTES as usize + TRAILER);
        for base in bases {
            base.put(&mut out);
        }
        for chunk in chunks {
            chunk.put(&mut out);
        }
        let digest = digest_of(header, &out);
        out.put_u32(u32::try_from(chunks.len()).expect("a snapshot has fewer than 2^32 chunks"));
        out.put_u32(u32::try_from(bases.len()).expect("a snapshot has few bases"));
        out.put_u64(digest);
        out.put_u64(id);
        let crc = checksum(&out);
        out.put_u32(crc);
        out.put(&END_MAGIC);
        (out, digest)
    }

    /// Decodes the footer and trailer, and verifies their checksum and digest.
    pub(super) fn decode(header: &[u8], counts: &Counts, bytes: &[u8]) -> Option<Self> {
        let (footer, trailer) = bytes.split_at_checked(bytes.len().checked_sub(TRAILER)?)?;
        let covered = footer.len() + CHECKSUM_AT;
        let digest = Take(&trailer[DIGEST_AT..]).u64()?;
        let crc = Take(&trailer[CHECKSUM_AT..]).u32()?;
        if crc != checksum(&bytes[..covered]) || digest != digest_of(header, footer) {
            return None;
        }
        let mut take = Take(footer);
        let bases = (0..counts.bases).map(|_| Base::take(&mut take)).collect::<Option<Vec<_>>>()?;
        let chunks =
            (0..counts.chunks).map(|_| Chunk::take(&mut take)).collect::<Option<Vec<_>>>()?;
        take.is_empty().then_some(Self { bases, chunks, digest })
    }

    /// Whether all chunk locations and lengths are plausible. The file's own chunks must be
    /// contiguous from the end of the header to the footer. The reader indexes and allocates by
    /// these values.
    pub(super) fn is_possible(&self, header_end: u64, footer_at: u64) -> bool {
        let mut at = header_end;
        let mut number = 0;
        for chunk in &self.chunks {
            // The writer stores a chunk uncompressed unless compression makes it shorter.
            if chunk.lengths.1 > chunk.lengths.0 || chunk.lengths.0 > MAX_CHUNK_BYTES as u32 {
                return false;
            }
            if chunk.file > 0 {
                let base = self.bases.get(usize::from(chunk.file) - 1);
                let end = chunk.offset.checked_add(chunk.bytes());
                if end.is_none_or(|end| base.is_none_or(|base| end > base.bytes)) {
                    return false;
                }
                continue;
            }
            if (chunk.offset, chunk.number) != (at, number) {
                return false;
            }
            at += chunk.bytes();
            number += 1;
        }
        at == footer_at
    }
}

fn digest_of(header: &[u8], list: &[u8]) -> u64 {
    let mut digest = crc64();
    digest.update(header);
    digest.update(list);
    digest.finalize()
}
