//! Group commit: turns the core's writes into frames of the log, with one frame in flight.
//!
//! A *frame* is one durable write to the log of [`flotilla_storage`], and holds all of the core's
//! writes since the last frame. A later frame *attests* an earlier one, so that recovery can tell
//! damage from a torn write. A *seal* is an empty frame for that purpose. *Chores* are the log's
//! upkeep on another thread, such as preparing segment files. The host calls [`Journal::flush`] at
//! the end of each turn. The *identity* has the replica's address and the ids of the group's
//! members (`identity.rs`).
//!
//! Invariants: the core hears of a write only once its frame is durable; a changed identity is
//! durable no later than the writes that follow it.

use flotilla_raft::{Time, Write, WriteSeq};
use flotilla_shard::ShardId;
use flotilla_storage::{Chore, DiskError, FrameWrite, Log};

use super::identity::Identity;
use super::{Job, Output};

/// The log can hold many groups. A replica's log has this one.
pub(super) const GROUP: ShardId = ShardId(1);
/// After this long without a write, an empty frame attests the last one, as the log demands.
const SEAL_AFTER_MICROS: u64 = 12_000;
/// The search for damage reads this much of the files in each second.
const SCRUB_BYTES: u64 = 1 << 20;

/// The result of an [`Output::Write`].
pub(crate) enum FrameOutcome {
    Durable,
    /// The frame's file could not be created, and nothing was written.
    NoRoom,
    Failed(DiskError),
}

/// The log, and the writes that wait for it.
pub(super) struct Journal {
    pub(super) log: Log,
    /// The core's writes for the next frame.
    writes: Vec<(ShardId, Write)>,
    /// The encoded identity for the next frame, if it has changed.
    identity: Option<Vec<u8>>,
    /// Whether a frame is in flight, or waits for room.
    is_writing: bool,
    /// The last of the core's writes in the frame in flight.
    last_write: Option<WriteSeq>,
    /// The time at which the last frame became durable.
    written_at: Time,
    /// The frame that has found the disk full, until its next attempt.
    stalled: Option<FrameWrite>,
    /// Whether the last attempt has found the disk full. Stays set during the next attempt.
    is_stalled: bool,
    /// The chores to repeat in the next second.
    failed_chores: Vec<Chore>,
}

impl Journal {
    pub(super) fn new(log: Log) -> Self {
        Self {
            log,
            writes: Vec::new(),
            identity: None,
            is_writing: false,
            last_write: None,
            written_at: Time(0),
            stalled: None,
            is_stalled: false,
            failed_chores: Vec::new(),
        }
    }

    /// Queues a write of the core for the next frame.
    pub(super) fn write(&mut self, write: Write) {
        self.writes.push((GROUP, write));
    }

    /// Queues the identity for the next frame, which also holds all writes that wait.
    pub(super) fn write_identity(&mut self, identity: &Identity) {
        self.identity = Some(identity.to_bytes());
    }

    /// Starts the next frame, if one is due, and the log's chores. A replica that `is_closing`
    /// seals its log at once.
    pub(super) fn flush<M>(&mut self, now: Time, is_closing: bool, outputs: &mut Vec<Output<M>>) {
        // The writes that arrive meanwhile share the next frame.
        if self.is_writing {
            return;
        }
        let frame = if !self.writes.is_empty() || self.identity.is_some() || self.log.needs_frame()
        {
            self.last_write = self.writes.last().map(|(_, write)| write.seq);
            let frame = self.log.append(self.identity.take().as_deref(), &self.writes);
            self.writes.clear();
            Some(frame)
        } else if is_closing || now >= self.deadline() {
            self.log.seal()
        } else {
            None
        };
        self.is_writing = frame.is_some();
        outputs.extend(frame.map(Output::Write));
        outputs.extend(self.log.housekeeping().into_iter().map(Job::Chore).map(Output::Run));
    }

    /// Takes the result of the frame in flight, and returns the last of the core's writes in that
    /// frame. Returns `None` if the frame has none of them, or waits for room. An error is fatal: a
    /// second sync might succeed without the data.
    pub(super) fn on_written(
        &mut self,
        frame: FrameWrite,
        outcome: FrameOutcome,
        now: Time,
    ) -> Result<Option<WriteSeq>, DiskError> {
        self.is_stalled = matches!(outcome, FrameOutcome::NoRoom);
        match outcome {
            FrameOutcome::Durable => {
                self.log.written(frame.sequence);
                self.log.reuse(frame.data);
                self.is_writing = false;
                self.written_at = now;
                Ok(self.last_write.take())
            }
            FrameOutcome::NoRoom => {
                // The log frees the files that it only keeps for reuse.
                self.log.give_back();
                self.stalled = Some(frame);
                Ok(None)
            }
            FrameOutcome::Failed(error) => Err(error),
        }
    }

    /// Takes the result of a chore. An error is fatal.
    pub(super) fn on_chore(
        &mut self,
        chore: Chore,
        result: Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        match result {
            Ok(()) => self.log.chore_done(&chore),
            // A full disk may get room again, and a file that stays only wastes room.
            Err(error) if error.is_no_room() || matches!(chore, Chore::Remove { .. }) => {
                // The log learns of the failure at once, but repeats the chore only after
                // `on_second`.
                self.log.note_chore_failure(&chore);
                self.failed_chores.push(chore);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Repeats the work that has found the disk full, and checks a part of the files for damage.
    pub(super) fn on_second<M>(&mut self, outputs: &mut Vec<Output<M>>) {
        for chore in self.failed_chores.drain(..) {
            self.log.chore_failed(&chore);
        }
        let chores = self.log.housekeeping().into_iter().chain(self.log.scrub(SCRUB_BYTES));
        outputs.extend(chores.map(Job::Chore).map(Output::Run));
        outputs.extend(self.stalled.take().map(Output::Write));
    }

    /// The time of the next seal.
    pub(super) fn deadline(&self) -> Time {
        if self.log.needs_seal() { self.written_at + SEAL_AFTER_MICROS } else { Time::NEVER }
    }

    /// Whether a leader must refuse proposals.
    pub(super) fn is_full(&self) -> bool {
        self.is_stalled || self.log.lacks_room()
    }

    /// Whether even a follower must refuse commands, to keep room for votes and compactions.
    pub(super) fn is_exhausted(&self) -> bool {
        self.is_stalled || self.log.is_exhausted()
    }

    /// Whether no frame is being written. A stopping replica asks right after [`Journal::flush`].
    /// Then all writes are durable, unless the disk is full, for which that replica does not wait.
    pub(super) fn is_idle(&self) -> bool {
        !self.is_writing || self.stalled.is_some()
    }
}
