//! Encodes a snapshot file: the header, each chunk as it comes, and then the list of all chunks.
//!
//! The writer does no IO. A helper thread calls it, and appends the returned bytes to the file. The
//! list of chunks also names those that the snapshot reuses from its bases (`keep.rs`). The writer
//! merges those into the list in slot order, so a reader can't tell them from new ones.

use flotilla_raft::SnapshotMeta;
use flotilla_shard::{ShardId, Slot};

use super::index::{Chunk, Footer};
use super::keep::Kept;
use super::{MAGIC, MAX_CHUNK_BYTES, SnapshotFile, StoredSnapshot, chunk_checksum, crc64, name_of};
use crate::format::{FORMAT_VERSION, Put, checksum, put_meta};

/// Encodes one snapshot file, piece by piece. The driver appends each piece to the file.
#[derive(Debug)]
pub struct SnapshotWriter {
    shard: ShardId,
    meta: SnapshotMeta,
    id: u64,
    name: String,
    header: Vec<u8>,
    /// Reused chunks of the previous snapshot that are not in `chunks` yet, in reverse order.
    waiting: Kept,
    /// The chunk list so far, new and reused.
    chunks: Vec<Chunk>,
    /// The number of chunks stored in this file.
    own: u32,
    /// The bytes returned so far.
    bytes: u64,
}

impl SnapshotWriter {
    /// Begins a file, and also returns its temporary name. `id` must never have been used in this
    /// directory. [`crate::Log::snapshot_writer`] chooses the id.
    pub fn new(shard: ShardId, meta: SnapshotMeta, id: u64) -> (Self, String) {
        let name = name_of(shard, meta.index, id);
        let temporary = format!("{name}.tmp");
        let header = header(shard, &meta, id);
        let waiting = Kept::default();
        let chunks = Vec::new();
        let writer = Self { shard, meta, id, name, header, waiting, chunks, own: 0, bytes: 0 };
        (writer, temporary)
    }

    /// Reuses chunks of the shard's previous snapshot. Must be called before the first chunk.
    ///
    /// `unchanged` lists the slots that have not changed since, as ascending inclusive ranges.
    /// Returns the ranges of slots that the caller must not write.
    pub fn build_on(
        &mut self,
        former: &StoredSnapshot,
        unchanged: &[(Slot, Slot)],
    ) -> Vec<(Slot, Slot)> {
        assert!(self.chunks.is_empty(), "reused chunks are chosen before the first new one");
        assert_eq!(self.shard, former.file.shard, "a snapshot builds on one of its own shard");
        self.waiting = Kept::choose(former, unchanged);
        let kept = self.waiting.slots();
        self.waiting.chunks.reverse();
        kept
    }

    /// Encodes the next chunk, of at most [`MAX_CHUNK_BYTES`] of content, and returns the bytes to
    /// append.
    ///
    /// `slots` is the slot range of the chunk's keys, if any. Chunks with keys must come in slot
    /// order, and none may span a reused slot. One chunk without keys follows them.
    pub fn chunk(&mut self, content: &[u8], slots: Option<(Slot, Slot)>) -> Vec<u8> {
        assert!(content.len() <= MAX_CHUNK_BYTES, "a chunk is bounded");
        if let Some((first, _)) = slots {
            self.place_kept_below(first);
        }
        let mut out = self.header_if_first();
        let packed = lz4_flex::block::compress(content);
        // The reader takes equal lengths for an uncompressed chunk, so only a shorter result is
        // used.
        let stored = if packed.len() < content.len() { &packed[..] } else { content };
        let lengths = (content.len() as u32, stored.len() as u32);
        let number = self.own;
        let offset = self.bytes + out.len() as u64;
        out.put_u32(lengths.0);
        out.put_u32(lengths.1);
        out.put_u32(chunk_checksum(self.id, number, lengths, stored));
        out.put(stored);
        let mut crc = crc64();
        crc.update(stored);
        let crc = crc.finalize();
        self.chunks.push(Chunk { file: 0, slots, number, offset, lengths, crc });
        self.own = number.checked_add(1).expect("a file has fewer than 2^32 chunks");
        self.bytes += out.len() as u64;
        out
    }

    /// Returns the last bytes to append, and the description of the finished file.
    pub fn finish(mut self) -> (Vec<u8>, StoredSnapshot) {
        let mut out = self.header_if_first();
        self.place_all_kept();
        self.bytes += out.len() as u64;
        let bases = std::mem::take(&mut self.waiting.bases);
        let (footer, digest) = Footer::encode(&self.header, self.id, &bases, &self.chunks);
        let bytes = self.bytes + footer.len() as u64;
        out.put(&footer);
        let Self { shard, meta, id, name, chunks, .. } = self;
        let file = SnapshotFile { shard, meta, name, bytes, digest, bases };
        (out, StoredSnapshot { file, id, chunks: chunks.into() })
    }

    /// Bytes in the file so far.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Moves the reused chunks that end before `slot` into the list.
    fn place_kept_below(&mut self, slot: Slot) {
        let lies_below = |chunk: &mut Chunk| chunk.slots.is_some_and(|(_, last)| last < slot);
        while let Some(chunk) = self.waiting.chunks.pop_if(lies_below) {
            self.chunks.push(chunk);
        }
    }

    /// Inserts the remaining reused chunks between the last chunk with keys and the final chunk.
    fn place_all_kept(&mut self) {
        let behind = self.chunks.pop_if(|chunk| chunk.slots.is_none());
        self.chunks.extend(self.waiting.chunks.drain(..).rev());
        self.chunks.extend(behind);
    }

    /// The start of the next piece: the header if nothing was returned yet, or else nothing.
    fn header_if_first(&self) -> Vec<u8> {
        if self.bytes == 0 { self.header.clone() } else { Vec::new() }
    }
}

/// Encodes the header of a snapshot file.
pub(super) fn header(shard: ShardId, meta: &SnapshotMeta, id: u64) -> Vec<u8> {
    let mut rest = Vec::new();
    put_meta(&mut rest, meta);
    let mut covered = Vec::new();
    covered.put_u32(FORMAT_VERSION);
    covered.put_u64(id);
    covered.put_u32(shard.0);
    covered.put_u32(u32::try_from(rest.len()).expect("a configuration is small"));
    covered.put(&rest);
    let mut out = Vec::new();
    out.put(&MAGIC);
    out.put_u32(FORMAT_VERSION);
    out.put_u32(checksum(&covered));
    // The version stands before the checksum, and is not repeated.
    out.put(&covered[4..]);
    out
}
