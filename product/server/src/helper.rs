//! Helper threads for slow file operations: preparing and removing the log's segment files, and
//! writing, completing and reading snapshots.
//!
//! These never run on the lane. The lane queues a [`Job`], and later takes its [`JobOutcome`]. A
//! *chore* is a job that the log itself asks for. Each thread runs its jobs in order, and each
//! outcome wakes the lane.
//!
//! There are three threads, all with this code. A new segment must not wait behind a snapshot,
//! because the log may be waiting for it. Removals free space slowly, and must not delay the
//! snapshots that allow log compaction. All jobs on snapshots go to one thread, which has their
//! state.
//!
//! # Invariants
//! - A snapshot gets its final name only when it is complete and synced, and is reported as stored
//!   only when that name is durable.
//! - A full disk is never fatal here. Any other error of a write is fatal: [`JobOutcome::Failed`].

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_disk::FileDisk;
use flotilla_node::{ReadChunk, SnapshotChunk};
use flotilla_raft::Index;
use flotilla_shard::{ShardId, Slot};
use flotilla_storage::{
    Chore, Disk as _, DiskError, SnapshotFile, SnapshotReader, SnapshotWriter, StoredSnapshot,
};

use crate::config::ServerError;
use crate::read_ahead::ReadAhead;
use crate::worker::{Wake, Worker};

/// A job for a helper thread.
pub(crate) type Job = flotilla_storage::Job<SnapshotChunk>;

/// The result of a job.
#[derive(Debug)]
pub(crate) enum JobOutcome {
    /// The chore is done.
    ChoreDone(Chore),
    /// The chore failed without losing data.
    ChoreFailed(Chore, String),
    /// The result of [`Job::Create`]: the file exists, or the system's error for a full disk.
    Created(Result<(), String>),
    /// Replaces [`JobOutcome::Appended`] or [`JobOutcome::Stored`] on a full disk. The partial file
    /// has been removed.
    NoRoom {
        /// The snapshot's shard.
        shard: ShardId,
        /// The system's error.
        reason: String,
    },
    /// An incremental snapshot has begun and reuses these slots of the previous snapshot.
    Begun {
        /// The snapshot's shard.
        shard: ShardId,
        /// The log index of the new snapshot.
        index: Index,
        /// The reused slot ranges.
        kept: Vec<(Slot, Slot)>,
    },
    /// The chunk is in the file.
    Appended {
        /// The snapshot's shard.
        shard: ShardId,
    },
    /// The file is complete, durable and has its final name.
    Stored(StoredSnapshot),
    /// The result of reading a chunk: the chunk, `None` after the last one, or an error.
    Chunk {
        /// The snapshot's shard.
        shard: ShardId,
        /// The snapshot's log index.
        index: Index,
        /// The chunk's number.
        number: u32,
        /// The file.
        name: String,
        /// The outcome.
        result: Result<ReadChunk, String>,
    },
    /// A fatal disk error.
    Failed(String),
}

/// The lane's end of the helper thread.
pub(crate) type Helper = Worker<Job, JobOutcome>;

/// Starts one helper thread. `name` is the thread's name, which also appears in errors.
pub(crate) fn start(
    name: &'static str,
    disk: FileDisk,
    waker: Arc<dyn Wake>,
) -> Result<Helper, ServerError> {
    let snapshots = ReadAhead::new(disk.another());
    let mut work = Work { disk, snapshots, writers: BTreeMap::new(), readers: BTreeMap::new() };
    Worker::start(name, waker, move |job| {
        work.execute(job).unwrap_or_else(|error| Some(JobOutcome::Failed(error.to_string())))
    })
}

/// A snapshot file is synced each time it has grown by this many bytes. Log writes wait behind such
/// a sync: a millisecond on a disk of 1 GB/s, four times that for 4 MiB.
const SYNC_BYTES: u64 = 1 << 20;

/// The state of a helper thread.
#[derive(Debug)]
struct Work {
    disk: FileDisk,
    /// The disk for reading the chunks of snapshots.
    snapshots: ReadAhead,
    /// The snapshot that each shard is writing.
    writers: BTreeMap<ShardId, Unfinished>,
    /// Each shard's last read snapshot, kept open for its chunk index.
    readers: BTreeMap<ShardId, SnapshotReader>,
}

/// A snapshot file that is being written.
#[derive(Debug)]
struct Unfinished {
    writer: Box<SnapshotWriter>,
    /// The file's temporary name.
    name: String,
    /// The written length, bytes. The first write creates the file.
    length: u64,
    /// The synced length, bytes.
    synced: u64,
}

impl Work {
    /// Runs a job. Returns `None` if the job has no outcome: an abort, or the start of a snapshot
    /// that is not incremental. An error is fatal.
    fn execute(&mut self, job: Job) -> Result<Option<JobOutcome>, DiskError> {
        // A transfer to another node that was given up leaves its file open for read-ahead. The new
        // snapshot replaces that file, whose space would then stay in use.
        if matches!(job, Job::Finish { .. }) {
            self.snapshots.stop();
        }
        match job {
            Job::Chore(mut chore) => match chore.run(&mut self.disk) {
                Ok(()) => Ok(Some(JobOutcome::ChoreDone(chore))),
                // Not fatal: space may become free later, and a file to remove holds no needed
                // data.
                Err(error) if error.is_no_room() || matches!(chore, Chore::Remove { .. }) => {
                    Ok(Some(JobOutcome::ChoreFailed(chore, error.to_string())))
                }
                Err(error) => Err(error),
            },
            Job::Create { name, bytes } => match self.disk.create_unfilled(&name, bytes) {
                Err(error) if !error.is_no_room() => Err(error),
                made => Ok(Some(JobOutcome::Created(made.map_err(|error| error.to_string())))),
            },
            Job::Begin { shard, mut writer, name, upon } => {
                // A shard writes one snapshot at a time.
                self.abort(shard)?;
                let begun = upon.map(|upon| {
                    let index = upon.index;
                    let kept = upon.build(&mut writer);
                    JobOutcome::Begun { shard, index, kept }
                });
                self.writers.insert(shard, Unfinished { writer, name, length: 0, synced: 0 });
                Ok(begun)
            }
            Job::Append { shard, chunk } => self.append(shard, &chunk).map(Some),
            Job::Finish { shard } => self.finish(shard).map(Some),
            Job::Abort { shard } => self.abort(shard).map(|()| None),
            Job::Read { file, number } => {
                let result = self.read(&file, number);
                let shard = file.shard;
                let index = file.meta.index;
                let name = file.name;
                Ok(Some(JobOutcome::Chunk { shard, index, number, name, result }))
            }
        }
    }

    /// Appends a chunk to the shard's unfinished snapshot.
    fn append(&mut self, shard: ShardId, chunk: &SnapshotChunk) -> Result<JobOutcome, DiskError> {
        let Some(unfinished) = self.writers.get_mut(&shard) else { return Ok(dropped(shard)) };
        let bytes = unfinished.writer.chunk(&chunk.content, chunk.slots);
        match unfinished.append(&mut self.disk, &bytes) {
            Ok(()) => Ok(JobOutcome::Appended { shard }),
            Err(error) => {
                let Unfinished { name, .. } = self.writers.remove(&shard).expect("found above");
                self.give_up(shard, &name, error)
            }
        }
    }

    /// Completes the shard's unfinished snapshot.
    fn finish(&mut self, shard: ShardId) -> Result<JobOutcome, DiskError> {
        let Some(unfinished) = self.writers.remove(&shard) else { return Ok(dropped(shard)) };
        let name = unfinished.name.clone();
        match unfinished.finish(&mut self.disk) {
            Ok(stored) => Ok(JobOutcome::Stored(stored)),
            Err(error) => self.give_up(shard, &name, error),
        }
    }

    /// Drops a snapshot that does not fit; the log and the previous snapshot still hold the data.
    /// Any other error is fatal.
    fn give_up(
        &mut self,
        shard: ShardId,
        name: &str,
        error: DiskError,
    ) -> Result<JobOutcome, DiskError> {
        if !error.is_no_room() {
            return Err(error);
        }
        self.disk.remove(name)?;
        Ok(JobOutcome::NoRoom { shard, reason: error.to_string() })
    }

    /// Drops the shard's unfinished snapshot, if any, with its file.
    fn abort(&mut self, shard: ShardId) -> Result<(), DiskError> {
        match self.writers.remove(&shard) {
            // Only the first write creates the file.
            Some(unfinished) if unfinished.length > 0 => self.disk.remove(&unfinished.name),
            _ => Ok(()),
        }
    }

    /// Reads a chunk. A read error is not fatal here: the node decides how to handle it.
    fn read(&mut self, file: &SnapshotFile, number: u32) -> Result<ReadChunk, String> {
        let shard = file.shard;
        let known = self.readers.get(&shard).is_some_and(|known| known.stored().file == *file);
        if !known {
            let reader = SnapshotReader::open_file(&mut self.disk, file);
            self.readers.insert(shard, reader.map_err(|error| error.to_string())?);
        }
        let reader = &self.readers[&shard];
        let content = reader.read(&mut self.snapshots, number);
        // After the last chunk or an error, nobody needs the buffers of the read-ahead.
        if !matches!(content, Ok(Some(_))) {
            self.snapshots.stop();
        }
        let content = content.map_err(|error| error.to_string())?;
        let slots = reader.slots(number);
        let chunk = content.map(|content| SnapshotChunk { slots, content });
        Ok(ReadChunk { digest: reader.digest(), chunks: reader.chunks(), chunk })
    }
}

/// The outcome of a job for a snapshot that was already dropped. The lane may have queued more jobs
/// before it heard of the full disk.
fn dropped(shard: ShardId) -> JobOutcome {
    JobOutcome::NoRoom { shard, reason: format!("the snapshot of shard {shard} was aborted") }
}

impl Unfinished {
    /// Writes the footer, and gives the file its final name.
    fn finish(self, disk: &mut FileDisk) -> Result<StoredSnapshot, DiskError> {
        let Self { writer, name, length, .. } = self;
        let (footer, stored) = writer.finish();
        disk.write(&name, length, &footer)?;
        // The sync precedes the rename, so that no crash leaves an incomplete file under a final
        // name.
        disk.sync(&name)?;
        disk.rename(&name, &stored.file.name)?;
        disk.sync_directory()?;
        Ok(stored)
    }

    fn append(&mut self, disk: &mut FileDisk, bytes: &[u8]) -> Result<(), DiskError> {
        disk.write(&self.name, self.length, bytes)?;
        self.length += bytes.len() as u64;
        if self.length - self.synced >= SYNC_BYTES {
            disk.sync(&self.name)?;
            self.synced = self.length;
        }
        Ok(())
    }
}
