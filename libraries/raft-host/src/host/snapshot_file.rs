//! Writes and reads the content of a snapshot, in the files of [`flotilla_storage`].
//!
//! | bytes | field |
//! |---|---|
//! | 8 | the length of the next field, little-endian |
//! | that many | the [`Ledger`] |
//! | the rest | the state machine's own bytes |
//!
//! A checkpoint (`compaction.rs`) has only the first field, with all bits set. No replica sends
//! one.
//!
//! This code runs in jobs, off the replica's task. The file consists of *chunks*, each with a
//! checksum; the user's code sees one stream.
//!
//! Invariants: a file has its final name only once it is complete and synced; the state machine
//! reads no byte before its chunk is verified; an error of the disk is reported even if the state
//! machine swallows it.

use std::io::{self, Cursor, Read, Write};
use std::sync::atomic::AtomicBool;

use flotilla_storage::{
    Disk, DiskError, SnapshotError, SnapshotFile, SnapshotReader, SnapshotWriter, StoredSnapshot,
};

use super::ledger::{Ledger, check_running};
use crate::{Failure, Snapshot};

/// The content of one chunk. The writer and the reader each keep one chunk in memory.
const CHUNK_BYTES: usize = 256 << 10;
/// The file is synced in steps of this size, since the log's writes would wait behind a long sync.
const SYNC_BYTES: u64 = 4 << 20;
/// The whole content of a checkpoint.
const CHECKPOINT: [u8; 8] = [0xFF; 8];

/// The content of a file at which the log may begin.
pub(crate) enum Content {
    /// The encoded ledger and the machine's state, as of the same entry.
    Snapshot {
        ledger: Vec<u8>,
        state: Snapshot,
    },
    Checkpoint,
}

impl Content {
    fn write_to(self, out: &mut dyn Write) -> io::Result<()> {
        let Self::Snapshot { ledger, state } = self else { return out.write_all(&CHECKPOINT) };
        out.write_all(&(ledger.len() as u64).to_le_bytes())?;
        out.write_all(&ledger)?;
        state.write_to(out)
    }
}

/// A snapshot that was taken, but is not written yet.
pub(crate) struct UnwrittenSnapshot {
    pub(super) writer: SnapshotWriter,
    /// The file's name until it is complete.
    pub(super) temporary: String,
    pub(super) content: Content,
}

impl UnwrittenSnapshot {
    /// Makes the snapshot durable under its final name, or leaves no file.
    pub(super) fn save(
        self,
        disk: &mut dyn Disk,
        is_stopping: &AtomicBool,
    ) -> Result<StoredSnapshot, Failure> {
        let temporary = self.temporary.clone();
        self.write(disk, is_stopping).inspect_err(|_| {
            // The next start removes the file if this fails too.
            let _ = disk.remove(&temporary);
        })
    }

    fn write(
        self,
        disk: &mut dyn Disk,
        is_stopping: &AtomicBool,
    ) -> Result<StoredSnapshot, Failure> {
        let Self { writer, temporary, content } = self;
        let name = &temporary;
        let mut out =
            ChunkWriter { disk, name, writer, chunk: Vec::new(), error: None, is_stopping };
        let written = content.write_to(&mut out);
        // The state machine may have ignored an error of the disk.
        if let Some(error) = out.error {
            return Err(Failure::of_disk(error));
        }
        let written = written.and_then(|()| check_running(is_stopping));
        written.map_err(|error| Failure::of_machine("no snapshot", &error))?;
        out.finish().map_err(Failure::of_disk)
    }
}

/// Gives a complete file its final name, durably.
pub(super) fn publish(disk: &mut dyn Disk, temporary: &str, name: &str) -> Result<(), DiskError> {
    disk.sync(temporary)?;
    disk.rename(temporary, name)?;
    disk.sync_directory()
}

/// Writes a part of a file, and syncs the file whenever it has grown by [`SYNC_BYTES`].
pub(super) fn write_part(
    disk: &mut dyn Disk,
    name: &str,
    offset: u64,
    bytes: &[u8],
) -> Result<(), DiskError> {
    disk.write(name, offset, bytes)?;
    let end = offset + bytes.len() as u64;
    if end / SYNC_BYTES > offset / SYNC_BYTES { disk.sync(name) } else { Ok(()) }
}

/// The reason why a snapshot was not restored. The machine may then be in any state.
pub(crate) enum RestoreError {
    /// Another snapshot would help. The text describes the damage.
    Damaged(String),
    /// The bytes are intact, but can't be used. Every copy would fail alike.
    Failed(Failure),
}

/// Passes a file's ledger and the machine's bytes to `restore_machine`, and returns that ledger.
pub(super) fn restore(
    disk: &mut dyn Disk,
    file: &SnapshotFile,
    is_stopping: &AtomicBool,
    restore_machine: impl FnOnce(&Ledger, &mut dyn Read) -> Result<(), Failure>,
) -> Result<Ledger, RestoreError> {
    let damaged = |error: SnapshotError| RestoreError::Damaged(error.to_string());
    let reader = SnapshotReader::open_file(disk, file).map_err(damaged)?;
    let chunk = Cursor::default();
    let mut content = ChunkReader { disk, reader, next: 0, chunk, error: None, is_stopping };
    let restored = read_ledger(file, &mut content)
        .map_err(|error| Failure::of_machine(&format!("can't restore {}", file.name), &error))
        .and_then(|ledger| restore_machine(&ledger, &mut content).map(|()| ledger));
    // The state machine may have taken the error for the end of the snapshot.
    if let Some(error) = content.error {
        return Err(damaged(error));
    }
    restored.map_err(RestoreError::Failed)
}

/// Whether a file is a snapshot, and not a checkpoint. Reads only the first chunk.
pub(super) fn has_state(disk: &mut dyn Disk, file: &SnapshotFile) -> Result<bool, SnapshotError> {
    let first = SnapshotReader::open_file(disk, file)?.read(disk, 0)?;
    Ok(first.is_none_or(|chunk| chunk != CHECKPOINT))
}

fn read_ledger(file: &SnapshotFile, content: &mut impl Read) -> io::Result<Ledger> {
    let mut length = [0; 8];
    content.read_exact(&mut length)?;
    let mut bytes = Vec::new();
    // The buffer grows only with bytes that exist, whatever the length claims.
    content.take(u64::from_le_bytes(length)).read_to_end(&mut bytes)?;
    Ledger::decode(file.meta.index, file.meta.term, &bytes).map_err(io::Error::other)
}

/// Cuts a stream into the chunks of a file.
struct ChunkWriter<'a> {
    disk: &'a mut dyn Disk,
    name: &'a str,
    writer: SnapshotWriter,
    /// The bytes for the next chunk.
    chunk: Vec<u8>,
    /// The disk's last error.
    error: Option<DiskError>,
    is_stopping: &'a AtomicBool,
}

impl ChunkWriter<'_> {
    fn write_chunk(&mut self) -> Result<(), DiskError> {
        let offset = self.writer.bytes();
        // `None`: a chunk of this crate has no keys, and so no range of hash slots.
        let bytes = self.writer.chunk(&self.chunk, None);
        self.chunk.clear();
        write_part(self.disk, self.name, offset, &bytes)
    }

    /// Writes the last chunk and the footer, and publishes the file.
    fn finish(mut self) -> Result<StoredSnapshot, DiskError> {
        self.write_chunk()?;
        let offset = self.writer.bytes();
        let (footer, stored) = self.writer.finish();
        self.disk.write(self.name, offset, &footer)?;
        publish(self.disk, self.name, &stored.file.name)?;
        Ok(stored)
    }
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        check_running(self.is_stopping)?;
        if self.chunk.len() == CHUNK_BYTES
            && let Err(error) = self.write_chunk()
        {
            return Err(io::Error::other(self.error.insert(error).clone()));
        }
        let count = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    /// Nothing reads the file before its end, so a short chunk would only cost room.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Joins the chunks of a file into a stream, and verifies each before its first byte is read.
struct ChunkReader<'a> {
    disk: &'a mut dyn Disk,
    reader: SnapshotReader,
    /// The number of the next chunk to read.
    next: u32,
    chunk: Cursor<Vec<u8>>,
    /// The last error of the file.
    error: Option<SnapshotError>,
    is_stopping: &'a AtomicBool,
}

impl Read for ChunkReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        check_running(self.is_stopping)?;
        while self.chunk.position() == self.chunk.get_ref().len() as u64 {
            match self.reader.read(self.disk, self.next) {
                Ok(Some(chunk)) => self.chunk = Cursor::new(chunk),
                Ok(None) => return Ok(0),
                Err(error) => return Err(io::Error::other(self.error.insert(error).clone())),
            }
            self.next += 1;
        }
        self.chunk.read(buffer)
    }
}
