//! The state machine that a user writes, and its snapshots.
//!
//! `host/applier.rs` calls `apply`. `host/snapshot_file.rs` stores a snapshot's bytes with
//! checksums, so the machine needs none of its own.

use std::fmt;
use std::io::{self, Read, Write};

/// The replicated state of a service.
///
/// The group keeps the state durable, so the machine needs no files of its own. Pass the empty
/// machine to every [`Replica::start`](crate::Replica::start): the replica restores its snapshot
/// and applies the later commands again.
pub trait StateMachine: Send + 'static {
    /// Applies a committed command, and returns the reply for its proposer.
    ///
    /// Every replica applies the same commands in the same order. The new state and the reply must
    /// depend only on the old state and the command: on no clock, random number or order of a
    /// `HashMap`. Answer an invalid command with a reply, since a panic would stop every replica.
    ///
    /// Runs in the replica's task, so it must not block for long.
    fn apply(&mut self, command: &[u8]) -> Vec<u8>;

    /// Captures the present state. Runs in the replica's task, so a large state should use
    /// [`Snapshot::deferred`].
    fn snapshot(&self) -> Snapshot;

    /// Replaces the whole state with a snapshot that some replica has taken. Runs on a thread that
    /// may block.
    ///
    /// Return the reader's errors: the replica then fetches an intact snapshot, and calls this
    /// method again. Any other error stops the replica.
    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()>;
}

type Encoder = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// The state of a [`StateMachine`] at one point in time: a `Vec<u8>`, or a function that writes it.
pub struct Snapshot(Encoder);

impl Snapshot {
    /// Creates a snapshot that `encode` writes on another thread, while the machine goes on.
    /// `encode` should own a cheap copy of the state, such as a clone of a persistent map.
    ///
    /// The writer is buffered. Return its errors; any other error stops the replica.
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
