//! The simulated helper thread of a node, which runs file jobs one after the other.

use std::collections::{BTreeMap, VecDeque};

use flotilla_node::{ReadChunk, SnapshotChunk};
use flotilla_raft::Index;
use flotilla_shard::{ShardId, Slot};
use flotilla_storage::{Chore, Disk, DiskError, SnapshotReader, SnapshotWriter, StoredSnapshot};

/// A job for the helper.
pub(crate) type Job = flotilla_storage::Job<SnapshotChunk>;

/// The result of a job.
#[derive(Debug)]
pub(crate) enum Done {
    /// The job has no result that the node awaits.
    Nothing,
    /// The chore is done.
    Chore(Chore),
    /// The chore has failed, and can be retried.
    ChoreFailed(Chore),
    /// A snapshot has begun, and reuses these slot ranges of the previous one.
    Begun { shard: ShardId, index: Index, kept: Vec<(Slot, Slot)> },
    /// The chunk is in the file.
    Appended(ShardId),
    /// The file is complete, durable and has its final name.
    Stored(StoredSnapshot),
    /// The disk is full, and the unfinished file is removed.
    NoRoom(ShardId),
    /// A chunk was read, or the read has failed.
    Chunk {
        /// The shard.
        shard: ShardId,
        /// The snapshot's index.
        index: Index,
        /// The chunk's number.
        number: u32,
        /// The file.
        name: String,
        /// The outcome.
        result: Result<ReadChunk, String>,
    },
}

/// One step of completing a file.
type Step<'a> = &'a dyn Fn(&mut dyn Disk) -> Result<(), DiskError>;

/// The helper of one process.
#[derive(Debug, Default)]
pub(crate) struct Helper {
    jobs: VecDeque<Job>,
    writers: BTreeMap<ShardId, Unfinished>,
}

#[derive(Debug)]
struct Unfinished {
    writer: Box<SnapshotWriter>,
    name: String,
    length: u64,
}

impl Helper {
    /// Queues a job. Returns whether the helper was idle.
    pub(crate) fn give(&mut self, job: Job) -> bool {
        self.jobs.push_back(job);
        self.jobs.len() == 1
    }

    /// Whether there is a job.
    pub(crate) fn is_busy(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Does the oldest job.
    pub(crate) fn work(&mut self, disk: &mut dyn Disk) -> Result<Done, DiskError> {
        let Some(job) = self.jobs.pop_front() else { return Ok(Done::Nothing) };
        match job {
            Job::Chore(mut chore) => match chore.run(disk) {
                Ok(()) => Ok(Done::Chore(chore)),
                // As in the server: there may be room later, and a leftover file does no harm.
                Err(error) if error.is_no_room() || matches!(chore, Chore::Remove { .. }) => {
                    Ok(Done::ChoreFailed(chore))
                }
                Err(error) => Err(error),
            },
            Job::Create { name, bytes } => disk.create(&name, bytes).map(|()| Done::Nothing),
            Job::Begin { shard, mut writer, name, upon } => {
                self.abort(shard, disk)?;
                let begun = upon.map_or(Done::Nothing, |upon| {
                    let (index, kept) = (upon.index, upon.build(&mut writer));
                    Done::Begun { shard, index, kept }
                });
                self.writers.insert(shard, Unfinished { writer, name, length: 0 });
                Ok(begun)
            }
            Job::Append { shard, chunk } => {
                let Some(unfinished) = self.writers.get_mut(&shard) else {
                    return Ok(Done::NoRoom(shard));
                };
                let bytes = unfinished.writer.chunk(&chunk.content, chunk.slots);
                match disk.write(&unfinished.name, unfinished.length, &bytes) {
                    Err(error) if error.is_no_room() => {
                        self.abort(shard, disk)?;
                        Ok(Done::NoRoom(shard))
                    }
                    written => {
                        unfinished.length += bytes.len() as u64;
                        written.map(|()| Done::Appended(shard))
                    }
                }
            }
            Job::Finish { shard } => {
                let Some(unfinished) = self.writers.remove(&shard) else {
                    return Ok(Done::NoRoom(shard));
                };
                let name = unfinished.name.clone();
                match finish(unfinished, disk, usize::MAX) {
                    Err(error) if error.is_no_room() => {
                        disk.remove(&name)?;
                        Ok(Done::NoRoom(shard))
                    }
                    finished => finished.map(Done::Stored),
                }
            }
            Job::Abort { shard } => self.abort(shard, disk).map(|()| Done::Nothing),
            Job::Read { file, number } => {
                let read = SnapshotReader::open_file(disk, &file).and_then(|reader| {
                    let (slots, digest) = (reader.slots(number), reader.digest());
                    let chunks = reader.chunks();
                    let chunk = reader.read(disk, number)?;
                    let chunk = chunk.map(|content| SnapshotChunk { slots, content });
                    Ok(ReadChunk { digest, chunks, chunk })
                });
                let result = read.map_err(|error| error.to_string());
                let (shard, index, name) = (file.shard, file.meta.index, file.name);
                Ok(Done::Chunk { shard, index, number, name, result })
            }
        }
    }

    /// Runs only the first `steps` steps of the oldest job, as before a power loss. Returns whether
    /// there was a job to tear.
    pub(crate) fn tear(&mut self, disk: &mut dyn Disk, steps: usize) -> bool {
        let torn = match self.jobs.pop_front() {
            Some(Job::Finish { shard }) => {
                let unfinished = self.writers.remove(&shard);
                unfinished.is_some_and(|unfinished| finish(unfinished, disk, steps).is_ok())
            }
            Some(Job::Append { shard, chunk }) => {
                self.writers.get_mut(&shard).is_some_and(|unfinished| {
                    let bytes = unfinished.writer.chunk(&chunk.content, chunk.slots);
                    let part = bytes.len() * steps.min(4) / 4;
                    disk.write(&unfinished.name, unfinished.length, &bytes[..part]).is_ok()
                })
            }
            // A new file may exist without its full length.
            Some(Job::Chore(Chore::Prepare { name, bytes })) if steps == 1 => {
                disk.create(&name, bytes / 2).is_ok()
            }
            Some(Job::Chore(mut chore)) if steps > 1 => chore.run(disk).is_ok(),
            _ => false,
        };
        self.jobs.clear();
        torn
    }

    fn abort(&mut self, shard: ShardId, disk: &mut dyn Disk) -> Result<(), DiskError> {
        match self.writers.remove(&shard) {
            Some(unfinished) if unfinished.length > 0 => disk.remove(&unfinished.name),
            _ => Ok(()),
        }
    }
}

/// The first `steps` steps of completing a file.
fn finish(
    unfinished: Unfinished,
    disk: &mut dyn Disk,
    steps: usize,
) -> Result<StoredSnapshot, DiskError> {
    let Unfinished { writer, name, length } = unfinished;
    let (footer, stored) = writer.finish();
    let work: [Step<'_>; 4] = [
        &|disk| disk.write(&name, length, &footer),
        &|disk| disk.sync(&name),
        &|disk| disk.rename(&name, &stored.file.name),
        &|disk| disk.sync_directory(),
    ];
    work.iter().take(steps).try_for_each(|step| step(disk))?;
    Ok(stored)
}
