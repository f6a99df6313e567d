//! Snapshot files: chunks that are written as a stream and read by number.
//!
//! A chunk is an opaque piece of a shard's state, usually the keys of a range of hash slots. A file
//! is a header, its chunks, a footer that lists all chunks, and a trailer. The bytes are in
//! `docs/internals/storage-format.md`. This module has the types and names that the writer and the
//! reader share.
//!
//! The driver writes a file under a `.tmp` name, syncs it, renames it and syncs the directory. Only
//! then may anything refer to the file, which is immutable from then on. A name contains a random
//! id, so names are never reused.
//!
//! Snapshots are incremental. A chunk whose slots have not changed since the previous snapshot is
//! *kept* in its old file, and the new file only refers to the chunk (module `keep`). The older
//! files are the snapshot's bases. A reference always names the file that stores the chunk, so
//! there are no chains to follow. [`SnapshotReader`] hides the difference from its callers.

mod copy;
mod index;
mod keep;
mod reader;
mod writer;

pub use copy::SnapshotCopy;
pub use reader::SnapshotReader;
pub use writer::SnapshotWriter;

pub(crate) use index::Chunk;

use std::sync::Arc;

use flotilla_raft::{Index, SnapshotMeta};
use flotilla_shard::ShardId;
use thiserror::Error;

use crate::disk::DiskError;
use crate::format::{FORMAT_VERSION, Put, checksum};

/// The maximum size of a chunk in bytes.
pub const MAX_CHUNK_BYTES: usize = 64 << 20;

const MAGIC: [u8; 8] = *b"FLOTSNAP";
const END_MAGIC: [u8; 8] = *b"FLOTSEND";
/// The size of the header's fixed part in bytes. The snapshot's metadata follows.
const HEAD: usize = 32;
/// The size of the trailer in bytes.
const TRAILER: usize = 36;
/// The bytes before a chunk's content: its two lengths and its checksum.
const CHUNK_HEAD: usize = 12;

/// The suffix of snapshot file names.
const FINAL_SUFFIX: &str = ".snap";
/// The additional suffix of an unfinished file.
pub(crate) const UNFINISHED_SUFFIX: &str = ".tmp";

/// A complete snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// The shard whose state the file holds.
    pub shard: ShardId,
    /// The snapshot's last index, term and configuration.
    pub meta: SnapshotMeta,
    /// The final file name.
    pub name: String,
    /// The file size in bytes.
    pub bytes: u64,
    /// CRC-64/NVMe of the header and the chunk list, which includes each chunk's CRC.
    pub digest: u64,
    /// Older files of the same shard that store some of the snapshot's chunks.
    pub bases: Vec<Base>,
}

/// A snapshot file whose chunks a later snapshot reuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Base {
    /// The last log index that the base covers.
    pub index: Index,
    /// The file's id.
    pub id: u64,
    /// The file size in bytes.
    pub bytes: u64,
    /// The total size of the chunks stored in the file, in bytes.
    pub chunk_bytes: u64,
}

/// A complete snapshot file with its chunk list, which the next snapshot needs to reuse chunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredSnapshot {
    /// The file.
    pub file: SnapshotFile,
    /// The random id in the file's name, header and trailer.
    pub(crate) id: u64,
    pub(crate) chunks: Arc<[Chunk]>,
}

impl SnapshotFile {
    /// The file's name until the file is complete and synced.
    pub fn temporary_name(&self) -> String {
        format!("{}{UNFINISHED_SUFFIX}", self.name)
    }

    /// The names of all files that the snapshot needs, its own file first.
    pub fn names(&self) -> impl Iterator<Item = String> + '_ {
        let bases = self.bases.iter().map(|base| name_of(self.shard, base.index, base.id));
        std::iter::once(self.name.clone()).chain(bases)
    }
}

/// The reason why a snapshot file can't be used.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum SnapshotError {
    /// The disk failed, or the file is not there.
    #[error("{name}: {error}")]
    Disk {
        /// The file.
        name: String,
        /// The disk's error.
        error: DiskError,
    },
    /// The file has another format version.
    #[error("{name} has format version {found}, this program knows version {FORMAT_VERSION}")]
    Version {
        /// The file.
        name: String,
        /// The file's format version.
        found: u32,
    },
    /// The content is corrupt.
    #[error("{name} is damaged at offset {offset}: {detail}")]
    Damaged {
        /// The file.
        name: String,
        /// The byte offset in the file.
        offset: u64,
        /// A description of the damage.
        detail: String,
    },
}

fn name_of(shard: ShardId, index: Index, id: u64) -> String {
    format!("shard-{}-{:020}-{id:016x}{FINAL_SUFFIX}", shard.0, index.0)
}

/// Whether `name` is the name of a complete snapshot. The log leaves foreign files alone.
pub(crate) fn is_snapshot(name: &str) -> bool {
    let named = || {
        let mut parts = name.strip_prefix("shard-")?.strip_suffix(FINAL_SUFFIX)?.split('-');
        let shard = parts.next()?.parse().ok()?;
        let index = parts.next()?.parse().ok()?;
        let id = u64::from_str_radix(parts.next()?, 16).ok()?;
        Some(name_of(ShardId(shard), Index(index), id))
    };
    // Parsing accepts other spellings of the numbers, and recovery may remove a snapshot's file.
    named().is_some_and(|same| same == name)
}

fn crc64() -> crc_fast::Digest {
    crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc64Nvme)
}

/// The checksum in a chunk's head. Covering the file's id and the chunk's number exposes an intact
/// chunk in the wrong place. `lengths` are the uncompressed and the stored length.
fn chunk_checksum(id: u64, number: u32, lengths: (u32, u32), stored: &[u8]) -> u32 {
    let mut head = Vec::with_capacity(24);
    head.put_u64(id);
    head.put_u32(number);
    head.put_u32(lengths.0);
    head.put_u32(lengths.1);
    head.put_u32(checksum(stored));
    checksum(&head)
}
