//! The lane's side of slow file operations: hands them to the helper threads (`helper.rs`), and
//! turns the threads' answers into calls of the log and events for the node.
//!
//! The log's chores prepare a segment, remove a file, read entries, or scrub cold data.
//!
//! Invariants: all operations on snapshots run on one thread, so the node gets their answers in the
//! order of its outputs. The log hears of a durable snapshot before the node does. The log keeps a
//! snapshot's file while a read of that file is under way.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_node::{Event, Unchanged};
use flotilla_raft::{Index, SnapshotMeta};
use flotilla_shard::ShardId;
use flotilla_storage::{BuildOn, Chore, Log};

use crate::config::ServerError;
use crate::frames::Frames;
use crate::helper::{Helper, Job, JobOutcome};
use crate::space::Space;
use crate::text_log::{Level, log_line};

/// The interval between scrubs, which check that a part of the cold data is still readable.
const SCRUB_EVERY: Duration = Duration::from_secs(1);
/// The approximate size of one scrub, bytes: a gigabyte in a quarter of an hour.
const SCRUB_BYTES: u64 = 1 << 20;
/// The delay before retrying a failed chore.
const CHORE_RETRY: Duration = Duration::from_secs(5);

/// The helper threads, and the chores that wait for them.
#[derive(Debug)]
pub(super) struct Files {
    /// The thread for snapshots and for all reads.
    helper: Helper,
    /// The thread that creates segment files, for which the log may be waiting.
    file_maker: Helper,
    /// The thread that removes files, which frees their space slowly.
    remover: Helper,
    space: Space,
    /// The chores that have failed or had to wait, each with the time at which the log learns that.
    failed_chores: Vec<(Instant, Chore)>,
    /// Files to be removed.
    removals: VecDeque<Chore>,
    /// Whether a file is being removed.
    removing: bool,
    /// The time of the last scrub.
    scrubbed: Instant,
}

impl Files {
    pub(super) fn new(helper: Helper, file_maker: Helper, remover: Helper, space: Space) -> Self {
        Self {
            helper,
            file_maker,
            remover,
            space,
            failed_chores: Vec::new(),
            removals: VecDeque::new(),
            removing: false,
            scrubbed: Instant::now(),
        }
    }

    /// Queues a read, or an operation on a snapshot that has begun.
    pub(super) fn enqueue(&self, job: Job) -> Result<(), ServerError> {
        self.helper.enqueue(job)
    }

    /// Begins to create a segment file for which a frame waits.
    pub(super) fn create_segment(&self, name: Arc<str>, bytes: u64) -> Result<(), ServerError> {
        self.file_maker.enqueue(Job::Create { name, bytes })
    }

    /// Begins a snapshot's file. An incremental snapshot reuses the slots that `upon` names.
    pub(super) fn begin_snapshot(
        &mut self,
        log: &mut Log,
        shard: ShardId,
        meta: SnapshotMeta,
        upon: Option<Unchanged>,
    ) -> Result<(), ServerError> {
        let upon = upon.map(|Unchanged { since, slots }| {
            let former = log.snapshot_to_build_on(shard, since).cloned();
            BuildOn { index: meta.index, former, unchanged: slots }
        });
        let (writer, name) = log.snapshot_writer(shard, meta);
        self.space.begin(shard, name.clone());
        self.helper.enqueue(Job::Begin { shard, writer: Box::new(writer), name, upon })
    }

    /// Begins to read a chunk of a snapshot. Returns the node's event if the snapshot is gone.
    pub(super) fn read_snapshot(
        &self,
        log: &mut Log,
        shard: ShardId,
        index: Index,
        number: u32,
    ) -> Result<Option<Event<'static>>, ServerError> {
        let Some(file) = log.snapshot_at(shard, index).cloned() else {
            let reason = format!("the snapshot of shard {shard} at index {index} no longer exists");
            return Ok(Some(Event::SnapshotChunk { shard, index, number, result: Err(reason) }));
        };
        // A newer snapshot must not remove the file during the read.
        log.hold_snapshot(&file.name);
        self.helper.enqueue(Job::Read { file: Box::new(file), number })?;
        Ok(None)
    }

    /// Handles the threads' answers up to the next one that concerns the node, and returns that
    /// event. Fails after a disk error from which the node can't recover.
    #[inline]
    pub(super) fn next_event(
        &mut self,
        frames: &mut Frames,
    ) -> Result<Option<Event<'static>>, ServerError> {
        while let Some(answer) = self.next_answer()? {
            // The next removal may begin, whether or not this one has succeeded.
            if let JobOutcome::ChoreDone(Chore::Remove { name })
            | JobOutcome::ChoreFailed(Chore::Remove { name }, _) = &answer
            {
                self.removing = false;
                self.space.removed(name);
            }
            let event = match answer {
                JobOutcome::ChoreDone(chore) => {
                    frames.log().chore_done(&chore);
                    let Chore::Read(read) = chore else { continue };
                    let shard = read.shard;
                    let from = read.from;
                    // `None` means that the log will repeat the read, so the node keeps waiting.
                    let Some(entries) = frames.log().finish_read(read) else { continue };
                    Event::EntriesRead { shard, from, entries }
                }
                JobOutcome::ChoreFailed(chore, reason) => {
                    frames.log().note_chore_failure(&chore);
                    log_line(Level::Warning, format_args!("{reason}; will retry"));
                    self.failed_chores.push((Instant::now() + CHORE_RETRY, chore));
                    continue;
                }
                JobOutcome::Created(made) => {
                    frames.on_file(made)?;
                    continue;
                }
                JobOutcome::NoRoom { shard, reason } => {
                    self.space.end(shard, true);
                    // The snapshot's file is gone, and the log frees its spare segments for the
                    // next attempt.
                    frames.log().give_back();
                    log_line(Level::Warning, format_args!("{reason}; will retry"));
                    Event::SnapshotFailed { shard }
                }
                JobOutcome::Begun { shard, index, kept } => {
                    Event::SnapshotReused { shard, index, slots: kept }
                }
                JobOutcome::Appended { shard } => Event::SnapshotAppended { shard },
                JobOutcome::Stored(stored) => {
                    let shard = stored.file.shard;
                    let index = stored.file.meta.index;
                    self.space.end(shard, false);
                    frames.log().snapshot_durable(stored);
                    Event::SnapshotStored { shard, index }
                }
                JobOutcome::Chunk { shard, index, number, name, result } => {
                    if result.is_err() {
                        frames.log().snapshot_unreadable(&name);
                    }
                    frames.log().release_snapshot(&name);
                    Event::SnapshotChunk { shard, index, number, result }
                }
                JobOutcome::Failed(reason) => return Err(ServerError::Disk(reason)),
            };
            return Ok(Some(event));
        }
        Ok(None)
    }

    /// Returns the chores that are due, after telling the log of the failed ones to retry.
    pub(super) fn due_chores(&mut self, log: &mut Log, now: Instant) -> Vec<Chore> {
        self.failed_chores.retain(|(retry_at, chore)| {
            let due = *retry_at <= now;
            if due {
                log.chore_failed(chore);
            }
            !due
        });
        let mut chores = log.housekeeping();
        if now.duration_since(self.scrubbed) >= SCRUB_EVERY {
            self.scrubbed = now;
            chores.extend(log.scrub(SCRUB_BYTES));
        }
        chores
    }

    /// Hands each chore to its thread. `lacks_file` says that a frame waits for a new segment which
    /// did not fit on the disk.
    pub(super) fn begin_chores(
        &mut self,
        chores: Vec<Chore>,
        lacks_file: bool,
        now: Instant,
    ) -> Result<(), ServerError> {
        for chore in chores {
            if let Chore::Remove { name } = &chore {
                self.space.queue_removal(name);
                self.removals.push_back(chore);
            } else if matches!(chore, Chore::Prepare { .. }) {
                if lacks_file {
                    // The disk may have space for only one file, and a frame waits for its own.
                    self.failed_chores.push((now + CHORE_RETRY, chore));
                } else {
                    self.file_maker.enqueue(Job::Chore(chore))?;
                }
            } else {
                self.helper.enqueue(Job::Chore(chore))?;
            }
        }
        self.remove_next()
    }

    /// Starts the removal of the next file, one at a time.
    pub(super) fn remove_next(&mut self) -> Result<(), ServerError> {
        if !self.removing
            && let Some(chore) = self.removals.pop_front()
        {
            self.removing = true;
            self.remover.enqueue(Job::Chore(chore))?;
        }
        Ok(())
    }

    /// The tracker of free disk space, which knows the files that are written or removed here.
    pub(super) fn space(&mut self) -> &mut Space {
        &mut self.space
    }

    /// Returns the next result of any helper thread.
    fn next_answer(&self) -> Result<Option<JobOutcome>, ServerError> {
        for thread in [&self.file_maker, &self.remover, &self.helper] {
            if let Some(answer) = thread.take()? {
                return Ok(Some(answer));
            }
        }
        Ok(None)
    }
}
