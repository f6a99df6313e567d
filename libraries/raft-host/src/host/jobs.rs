//! The slow work that a driver runs off the replica's task.
//!
//! The host emits a [`Job`], a thread calls [`Job::run`], and the host gets the [`Done`] in a later
//! iteration of its event loop. A job owns its inputs, and decides nothing. `snapshots.rs` and
//! `transfers.rs` emit the jobs for snapshots.
//!
//! The driver runs all jobs but the chores and the machine's in the order in which it gets them. So
//! an `Install` or a `Discard` of a file follows all its `Store`s.

use std::ops::Range;
use std::sync::atomic::AtomicBool;

use flotilla_raft::chunks::{ChunkNumber, Cutter, Outline, SnapshotName};
use flotilla_raft::{Payload, ReplicaId, SnapshotMeta};
use flotilla_storage::{
    Chore, Disk, DiskError, ReadFilter, SnapshotFile, SnapshotReader, StoredSnapshot,
};

use super::ledger::check_running;
use super::snapshot_file::{UnwrittenSnapshot, publish, write_part};
use super::state::{Outcome, State, Task};
use crate::Failure;

/// The size of the pieces in which a snapshot file travels.
const TRANSFER_CHUNK_BYTES: u32 = 256 << 10;

/// Work that may block.
pub(crate) enum Job<M> {
    /// Upkeep of the log, such as preparing a segment file.
    Chore(Chore),
    /// Write a snapshot of this replica's own state.
    Save(Box<UnwrittenSnapshot>),
    /// Run a task of the replicated state, which returns in the result.
    Machine(Box<State<M>>, Task<M>),
    /// Verify a snapshot file, and compute the checksums for its transfer.
    Outline(Box<SnapshotFile>),
    /// Read a chunk for the replica `to`.
    Read { to: ReplicaId, file: String, number: ChunkNumber, range: Range<u64> },
    /// Write a received chunk.
    Store { chunk: StoredChunk, offset: u64, bytes: Payload },
    /// Make a received file durable, and verify it.
    Install { temporary: String, meta: Box<SnapshotMeta> },
    /// Remove an unfinished file.
    Discard(String),
}

/// Names a received chunk.
pub(crate) struct StoredChunk {
    /// The file that takes the chunk. The host ignores the result if it has begun another file
    /// since.
    pub(super) temporary: String,
    pub(super) name: SnapshotName,
    pub(super) number: ChunkNumber,
}

/// The result of the [`Job`] of the same name.
pub(crate) enum Done<M> {
    Chore(Chore, Result<(), DiskError>),
    Save(Result<Box<StoredSnapshot>, Failure>),
    Machine(Box<State<M>>, Outcome),
    Outline {
        file: Box<SnapshotFile>,
        result: Result<Box<Outline>, String>,
    },
    /// The bytes are empty if the read has failed. The sender then finds a wrong checksum, and
    /// reports the file as damaged.
    Read {
        to: ReplicaId,
        file: String,
        number: ChunkNumber,
        bytes: Payload,
    },
    Store(StoredChunk, Result<(), DiskError>),
    Install(Result<Box<StoredSnapshot>, String>),
    Discard,
}

impl<M: Send + 'static> Job<M> {
    pub(crate) fn is_restore(&self) -> bool {
        matches!(self, Self::Machine(_, Task::Restore(_)))
    }

    /// Does the work. Once `is_stopping` is set, a long job ends early, with a useless result.
    pub(crate) fn run(self, disk: &mut dyn Disk, is_stopping: &AtomicBool) -> Done<M> {
        match self {
            Self::Chore(mut chore) => {
                let result = chore.run(disk);
                Done::Chore(chore, result)
            }
            Self::Save(draft) => Done::Save(draft.save(disk, is_stopping).map(Box::new)),
            Self::Machine(mut state, task) => {
                let outcome = state.run(task, disk, is_stopping);
                Done::Machine(state, outcome)
            }
            Self::Outline(file) => {
                let disk = &mut UntilStop { disk, is_stopping };
                let result = outline(disk, &file).map(Box::new).map_err(|error| error.to_string());
                Done::Outline { file, result }
            }
            Self::Read { to, file, number, range } => {
                let bytes = disk.read(&file, range.start, (range.end - range.start) as usize);
                Done::Read { to, file, number, bytes: Payload::new(bytes.unwrap_or_default()) }
            }
            Self::Store { chunk, offset, bytes } => {
                let result = write_part(disk, &chunk.temporary, offset, bytes.bytes());
                Done::Store(chunk, result)
            }
            Self::Install { temporary, meta } => {
                let name = temporary.strip_suffix(".tmp").expect("the log has named the file");
                let result = install(&mut UntilStop { disk, is_stopping }, &temporary, name, &meta);
                if result.is_err() {
                    // The next start removes the file if this fails too.
                    let _ = disk.remove(name);
                }
                Done::Install(result.map(Box::new).map_err(|error| error.to_string()))
            }
            Self::Discard(temporary) => {
                // The file may not exist yet, and the next start removes any that is left.
                let _ = disk.remove(&temporary);
                Done::Discard
            }
        }
    }
}

/// A disk whose reads fail once the replica stops, for jobs that read a whole snapshot.
struct UntilStop<'a> {
    disk: &'a mut dyn Disk,
    is_stopping: &'a AtomicBool,
}

impl ReadFilter for UntilStop<'_> {
    fn beneath(&mut self) -> &mut dyn Disk {
        self.disk
    }

    fn filtered_read(&mut self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError> {
        check_running(self.is_stopping).map_err(|error| DiskError::Failed(error.to_string()))?;
        self.disk.read(name, offset, len)
    }
}

type AnyError = Box<dyn std::error::Error>;

fn outline(disk: &mut dyn Disk, file: &SnapshotFile) -> Result<Outline, AnyError> {
    // The transfer's checksums would otherwise vouch for damage.
    SnapshotReader::open_file(disk, file)?.verify(disk)?;
    let mut cutter = Cutter::new(TRANSFER_CHUNK_BYTES);
    for offset in (0..file.bytes).step_by(TRANSFER_CHUNK_BYTES as usize) {
        let length = (file.bytes - offset).min(TRANSFER_CHUNK_BYTES.into());
        cutter.take(&disk.read(&file.name, offset, length as usize)?);
    }
    Ok(cutter.finish(file.meta.clone()))
}

/// Gives a received file its final name, durably, and checks that it is the offered snapshot and is
/// intact.
fn install(
    disk: &mut dyn Disk,
    temporary: &str,
    name: &str,
    offered: &SnapshotMeta,
) -> Result<StoredSnapshot, AnyError> {
    publish(disk, temporary, name)?;
    let (meta, reader) = SnapshotReader::open(disk, name)?;
    if meta != *offered {
        return Err(format!("{name} is not the snapshot that was offered").into());
    }
    // The core is about to discard its log for this file.
    reader.verify(disk)?;
    Ok(reader.stored().clone())
}
