//! The state machine that keeps its state in files of its own.
//!
//! `host/state.rs` calls the machine, and `host/records.rs` has the format of the records.

use std::fmt;
use std::io::{self, Read};

use crate::{Command, Snapshot};

/// The replicated state of a service, in files that outlive a restart.
///
/// Start such a machine with [`Replica::start_on_disk`](crate::Replica::start_on_disk). The replica
/// then applies only the commands that the files lack, and takes a snapshot only for a member that
/// needs one. The files must lie outside the replica's directory, and be deleted with it.
///
/// Each change of the state comes with a [`Record`], which the machine must store **atomically with
/// that change**. The records tell the replica where to resume, and have the replies for repeated
/// proposals. A crash may undo the last changes, back to the last [`DiskMachine::sync`], if it
/// undoes their records too.
///
/// All methods run on one thread, which may block. After an error of the kind
/// [`io::ErrorKind::StorageFull`], the replica reports a full disk and tries again. Any other error
/// stops this replica, while the others go on.
///
/// `examples/sqlite.rs` replicates an SQLite database.
pub trait DiskMachine: Send + 'static {
    /// Returns the bytes of all stored records, joined in their order. Without a record, the state
    /// must be the initial one, the same at every member.
    ///
    /// The replica calls this at each start, and again after a call has found the disk full.
    fn open(&mut self) -> io::Result<Vec<u8>>;

    /// Applies committed commands with [`Commands::run`], and stores the record that it returns.
    /// Must store all of these changes or none, also after an error or a crash. Needs no sync.
    ///
    /// Replicas cut the same commands into different calls, so the state and the replies must not
    /// depend on those cuts. A call may have no command, but always has a record.
    fn apply(&mut self, commands: Commands<'_>) -> io::Result<()>;

    /// Makes all changes so far survive a power failure. The log then drops their commands.
    fn sync(&mut self) -> io::Result<()>;

    /// Captures the present state for another member. No command is applied until this returns, so
    /// a large state should open a read transaction, and leave the rest to [`Snapshot::deferred`].
    /// The snapshot need not have the records.
    fn snapshot(&mut self) -> io::Result<Snapshot>;

    /// Replaces the whole state with a snapshot that some replica has taken, and all records with
    /// `record`. Must do all of this or nothing, also after an error or a crash.
    ///
    /// Return the reader's errors: the replica then fetches an intact snapshot.
    fn restore(&mut self, snapshot: &mut dyn Read, record: &Record) -> io::Result<()>;

    /// Like [`StateMachine::digest`](crate::StateMachine::digest). The records differ between
    /// replicas, so the digest must leave them out.
    fn digest(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }
}

/// The commands for one call of [`DiskMachine::apply`]: all that have committed since the last
/// call, up to a limit.
pub struct Commands<'a>(Box<Run<'a>>);

type Apply<'a> = dyn FnMut(Command<'_>) -> io::Result<Vec<u8>> + 'a;
type Run<'a> = dyn FnOnce(&mut Apply<'_>) -> io::Result<Record> + 'a;

impl<'a> Commands<'a> {
    /// Takes the body of [`Commands::run`]. The simulation wraps the host's commands in its own.
    pub(crate) fn new(run: impl FnOnce(&mut Apply<'_>) -> io::Result<Record> + 'a) -> Self {
        Self(Box::new(run))
    }

    /// Calls `apply` for each command in order, and returns the record to store with their changes.
    ///
    /// `apply` returns the reply, under the rules of
    /// [`StateMachine::try_apply`](crate::StateMachine::try_apply). Its first error ends the run,
    /// as does a stop of the replica. Undo the run's changes then, and return that error.
    pub fn run(
        self,
        mut apply: impl FnMut(Command<'_>) -> io::Result<Vec<u8>>,
    ) -> io::Result<Record> {
        (self.0)(&mut apply)
    }
}

impl fmt::Debug for Commands<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Commands").finish_non_exhaustive()
    }
}

/// The replica's note of its progress, which a [`DiskMachine`] stores with each change.
///
/// A record has about as many bytes as the replies of its commands. All stored records together
/// have at most about 64 KiB, plus twice the size of the replies that the group remembers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the machine must store the record together with its changes"]
#[non_exhaustive]
pub struct Record {
    /// The bytes to store after those of the earlier records.
    pub bytes: Vec<u8>,
    /// Whether this record replaces all earlier ones, which the machine must delete.
    pub replaces_earlier: bool,
}
