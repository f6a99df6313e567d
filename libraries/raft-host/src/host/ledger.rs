//! The library's part of the replicated state, and the application of entries to both parts.
//!
//! The *ledger* has the last applied entry, the group's versions and the table of [`Sessions`]. It
//! travels in each snapshot (`snapshot_file.rs`), and a machine on disk stores it in its records
//! (`records.rs`).
//!
//! | field | encoding |
//! |---|---|
//! | the table of sessions | as in `sessions.rs` |
//! | protocol, version of the commands | numbers; left out while both are 0, as in 0.5.0 |
//!
//! Invariant: the ledger is a function of the applied entries.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use flotilla_raft::codec::{DecodeError, Reader};
use flotilla_raft::{Entry, EntryKind, Index, Payload, Term};

use super::batch::{BatchId, Header, items, put_item};
use super::control::{Control, Versions};
use super::records::Recorder;
use super::sessions::{Eviction, Sessions};
use crate::{Command, Position, Record};

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    /// The last applied entry.
    pub(super) index: Index,
    pub(super) term: Term,
    pub(super) versions: Versions,
    pub(super) sessions: Sessions,
}

impl Ledger {
    /// Passes the batch at `index` to the table of sessions, under the rule of the group's
    /// protocol. See [`Sessions::apply`].
    pub(super) fn apply_batch<E>(
        &mut self,
        index: Index,
        header: Header,
        apply: impl FnOnce() -> Result<Payload, E>,
    ) -> Result<Option<Payload>, E> {
        let eviction = match self.versions.protocol {
            0 => Eviction::WholeSessions,
            _ => Eviction::LongReplies,
        };
        self.sessions.apply(index, header, eviction, apply)
    }

    /// Encodes all but the last applied entry, which the surrounding file or record names.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.sessions.encode(out);
        if self.versions != Versions::default() {
            self.versions.encode(out);
        }
    }

    pub(super) fn decode(index: Index, term: Term, bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader: Reader<'_> = Reader::new(bytes);
        let sessions = Sessions::decode(&mut reader)?;
        let versions =
            if reader.is_empty() { Versions::default() } else { Versions::decode(&mut reader)? };
        reader.finish()?;
        Ok(Self { index, term, versions, sessions })
    }
}

/// The results of an [`Application`].
#[derive(Default)]
pub(super) struct Progress {
    /// The replies to each batch; `None` if the group can't tell whether it has applied the batch.
    pub(super) replies: Vec<(BatchId, Option<Payload>)>,
    /// The entry whose commands are running, or have failed.
    pub(super) running: Option<Index>,
    /// Whether all entries were applied.
    pub(super) is_complete: bool,
}

/// Some entries on their way into the ledger and a machine. After an error, the ledger is invalid.
pub(crate) struct Application<'a> {
    /// The entries that follow the ledger's last one.
    pub(super) entries: &'a [Entry],
    pub(super) ledger: &'a mut Ledger,
    /// `None` for a machine in memory.
    pub(super) recorder: Option<&'a mut Recorder>,
    pub(super) progress: &'a mut Progress,
    pub(super) is_stopping: &'a AtomicBool,
}

impl Application<'_> {
    /// Applies all entries, and passes the commands of each new batch to `apply`.
    pub(super) fn run(
        &mut self,
        mut apply: impl FnMut(Command<'_>) -> io::Result<Vec<u8>>,
    ) -> io::Result<()> {
        for entry in self.entries {
            assert_eq!(entry.index, self.ledger.index.next(), "entries are applied in order");
            self.progress.running = Some(entry.index);
            // The core's own entries, no-ops and configurations, only advance the index.
            if let Some(Control::Versions(versions)) = Control::of(entry) {
                self.ledger.versions = self.ledger.versions.highest(versions);
            } else if entry.kind == EntryKind::Normal
                && let Some((header, commands)) = Header::split(entry.payload.bytes())
            {
                self.run_batch(entry.index, header, commands, &mut apply)?;
            }
            self.ledger.index = entry.index;
            self.ledger.term = entry.term;
        }
        self.progress.running = None;
        self.progress.is_complete = true;
        Ok(())
    }

    /// Like [`Application::run`], for a machine on disk.
    pub(crate) fn run_with_record(
        mut self,
        apply: impl FnMut(Command<'_>) -> io::Result<Vec<u8>>,
    ) -> io::Result<Record> {
        self.run(apply)?;
        Ok(self.recorder.expect("a machine on disk has a recorder").next_record(self.ledger))
    }

    fn run_batch(
        &mut self,
        index: Index,
        header: Header,
        commands: &[u8],
        apply: &mut impl FnMut(Command<'_>) -> io::Result<Vec<u8>>,
    ) -> io::Result<()> {
        let version = self.ledger.versions.commands;
        let replies = self.ledger.apply_batch(index, header, || {
            let mut replies = Vec::new();
            for (offset, bytes) in (0..).zip(items(commands)) {
                check_running(self.is_stopping)?;
                let position = Position { index: index.0, offset };
                put_item(&mut replies, &apply(Command { bytes, position, version })?);
            }
            // The table of sessions keeps the replies, and counts only their length.
            replies.shrink_to_fit();
            io::Result::Ok(Payload::new(replies))
        })?;
        if let Some(recorder) = &mut self.recorder {
            recorder.on_batch(index, header, replies.as_ref());
        }
        self.progress.replies.push((header.id, replies));
        Ok(())
    }
}

/// Fails once the replica stops, so that long work ends early.
#[inline]
pub(super) fn check_running(is_stopping: &AtomicBool) -> io::Result<()> {
    if is_stopping.load(Ordering::Relaxed) {
        return Err(io::Error::other("the replica is stopping"));
    }
    Ok(())
}
