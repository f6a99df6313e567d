//! The state machine that a user writes, and its snapshots.
//!
//! `host/state.rs` calls the machine. `host/snapshot_file.rs` stores a snapshot's bytes with
//! checksums, so the machine needs none of its own.

use std::fmt;
use std::io::{self, Read, Write};

/// The replicated state of a service.
///
/// The group keeps the state durable, so the machine needs no files of its own. Pass the empty
/// machine to every [`Replica::start`](crate::Replica::start): the replica restores its snapshot
/// and applies the later commands again. For state in files, see
/// [`DiskMachine`](crate::DiskMachine).
///
/// All methods and all queries run on one thread of the replica, one at a time. They may block:
/// that delays this replica's callers, but no heartbeat or vote.
pub trait StateMachine: Send + 'static {
    /// Applies a committed command, and returns the reply for its proposer.
    ///
    /// Every replica applies the same commands in the same order. The new state and the reply must
    /// depend only on the old state and the command: on no clock, random number or order of a
    /// `HashMap`. Answer a command that is invalid for every replica with a reply, since a panic
    /// would stop them all. But never answer a command that only this replica can't apply, or the
    /// replicas diverge: see [`StateMachine::try_apply`].
    fn apply(&mut self, command: &[u8]) -> Vec<u8>;

    /// Like [`StateMachine::apply`], with the command's position and version, and with a way to
    /// fail. The replica calls only this method, whose default calls `apply`.
    ///
    /// Return an error for a command that another replica might apply, such as one that this
    /// program does not know. This replica then stops, and tries the command again at its next
    /// start.
    fn try_apply(&mut self, command: Command<'_>) -> io::Result<Vec<u8>> {
        Ok(self.apply(command.bytes))
    }

    /// Captures the present state. No command is applied until this returns, so a large state
    /// should use [`Snapshot::deferred`].
    fn snapshot(&self) -> Snapshot;

    /// Replaces the whole state with a snapshot that some replica has taken.
    ///
    /// Return the reader's errors: the replica then fetches an intact snapshot, and calls this
    /// method again. It also calls again after [`io::ErrorKind::StorageFull`]. Any other error
    /// stops the replica.
    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()>;

    /// Returns a hash of the state, which must be equal for equal states. The default offers none.
    ///
    /// The replicas of one [version](crate::Config::version) compare their digests after the same
    /// command, once in each [`Config::digest_interval`](crate::Config::digest_interval).
    fn digest(&self) -> Option<u64> {
        None
    }
}

/// A committed command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Command<'a> {
    /// The bytes that were proposed.
    pub bytes: &'a [u8],
    /// The command's place in the group's history.
    pub position: Position,
    /// The [group's version](crate::Replica::group_version) at that place. A program that changes
    /// the meaning of a command must keep the old meaning below its new version.
    pub version: u32,
}

/// The place of a command in its group's history, the same at every replica and after every
/// restart. Later commands have greater positions, with gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// The index of the log's entry, as in [`Status`](crate::Status).
    pub index: u64,
    /// The number of the command within that entry, from 0.
    pub offset: u32,
}

type Encoder = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// The state of a [`StateMachine`] at one point in time: a `Vec<u8>`, or a function that writes it.
pub struct Snapshot(Encoder);

impl Snapshot {
    /// Creates a snapshot that `encode` writes on another thread, while the machine goes on.
    /// `encode` should own a cheap copy of the state, such as a clone of a persistent map.
    ///
    /// The writer is buffered, and fails once the replica stops. Return its errors. After
    /// [`io::ErrorKind::StorageFull`] the replica tries again later, and any other error stops it.
    pub fn deferred(
        encode: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
    ) -> Self {
        Self(Box::new(encode))
    }

    /// Writes the bytes that [`StateMachine::restore`] will read.
    pub fn write_to(self, out: &mut dyn Write) -> io::Result<()> {
        (self.0)(out)
    }
}

impl From<Vec<u8>> for Snapshot {
    fn from(bytes: Vec<u8>) -> Self {
        Self::deferred(move |out| out.write_all(&bytes))
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").finish_non_exhaustive()
    }
}
