//! The errors of requests, and the failures of a replica.
//!
//! An [`Error`] ends one request, and the replica goes on. A [`Failure`] ends the replica, or keeps
//! it from starting. The texts are for operators, and say what to do where there is a remedy.

use std::any::Any;
use std::io;

use flotilla_storage::{DiskError, RecoverError};
use thiserror::Error;

use crate::COMMAND_BYTES_MAX;

/// The error of one request. The variant tells whether the request may have taken effect.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Error {
    /// This call has had no effect, and will have none. Reads fail only in this way.
    #[error("not applied: {0}")]
    NotApplied(Cause),
    /// This call may have taken effect, or may do so later, at most once. To find out, repeat a
    /// change of members, or a proposal that has a [`Ticket`](crate::Ticket).
    #[error("outcome unknown: {0}")]
    Unknown(Cause),
}

impl Error {
    /// Returns the error for a request that has failed, and may or may not have reached a log.
    pub(crate) fn new(may_take_effect: bool, cause: Cause) -> Self {
        if may_take_effect { Self::Unknown(cause) } else { Self::NotApplied(cause) }
    }

    /// The reason why the request failed.
    pub fn cause(&self) -> &Cause {
        match self {
            Self::NotApplied(cause) | Self::Unknown(cause) => cause,
        }
    }
}

/// The reason why a request failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// The replica could reach no leader.
    #[error("no leader is reachable: check that a majority of the voters runs")]
    NoLeader,
    /// A leader is known, but the request took too long.
    #[error("the request timed out")]
    Timeout,
    /// Too many requests wait, at this replica or at the leader.
    #[error("too many requests are waiting: retry later")]
    Overloaded,
    /// The disk of this replica, of the leader or of too many voters is full.
    #[error(
        "the disk of this replica, of the leader or of too many voters is full: free some space"
    )]
    DiskFull,
    /// The group is not founded yet, or this replica is not one of its members.
    #[error(
        "this replica is in no group: it was removed, or waits for the other founders, \
         or for add_voter at a member"
    )]
    NotMember,
    /// The replica has found a damaged file, and waits for a copy from another member.
    #[error("this replica is repairing a damaged file: ask another replica")]
    Repairing,
    /// The replica has stopped or is stopping.
    #[error("this replica has stopped")]
    Stopped,
    /// The command is longer than [`COMMAND_BYTES_MAX`].
    #[error("the command has {bytes} bytes, and the limit is {COMMAND_BYTES_MAX}: split it")]
    TooLarge {
        /// The length of the command.
        bytes: usize,
    },
    /// The group no longer knows whether it has applied the proposal, and will not apply it now.
    #[error("the group has forgotten this ticket: read the state, and take a new ticket")]
    TicketExpired,
    /// A future voter or leader does not keep up with the log. New members remain learners.
    #[error("a future voter or leader does not keep up with the log: repeat the call")]
    Lagging,
    /// The request can't be carried out as it stands. The text says why.
    #[error("{0}")]
    Invalid(String),
}

/// The reason why a replica can't start, or has stopped.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    /// A setting is invalid.
    #[error("invalid configuration: {0}")]
    Config(String),
    /// The replica can't listen on its address.
    #[error("can't listen on {0}")]
    Listen(String),
    /// Another replica is using the directory.
    #[error("another replica is using the directory: stop that replica, or choose another")]
    Locked,
    /// The directory holds something other than this replica's data, and was left unchanged.
    #[error("the directory {0}: choose this replica's own directory, or an empty one")]
    ForeignDirectory(String),
    /// The directory has lost data that other members can't supply.
    #[error(
        "the directory is damaged: {0}. Start on an empty directory and call add_voter at \
         another member; without other members, see force_recovery"
    )]
    Damaged(String),
    /// The disk has no room for a start.
    #[error("the disk is full: {0}")]
    DiskFull(String),
    /// A disk operation has failed. A restart finds everything that was acknowledged.
    #[error("the disk has failed: {0}")]
    Disk(String),
    /// The state machine has returned an error, or its files don't fit the directory.
    #[error("the state machine has failed: {0}")]
    StateMachine(String),
    /// The group's version is above [`Config::version`](crate::Config::version).
    #[error("this replica {0}: upgrade its program")]
    Version(String),
    /// A majority of the voters has agreed on another digest than this replica's.
    #[error(
        "the state after entry {index} differs from that of the majority: correct the state \
         machine, and treat this replica's disk as lost"
    )]
    Diverged {
        /// The entry at which the replicas have compared their digests.
        index: u64,
    },
    /// The state machine or the replica has panicked, or its runtime has shut down.
    #[error("the replica was aborted: {0}")]
    Aborted(String),
}

impl Failure {
    /// Converts an error of the disk that the replica can't wait out.
    pub(crate) fn of_disk(error: DiskError) -> Self {
        match error {
            DiskError::NoRoom(text) => Self::DiskFull(text),
            DiskError::Failed(text) => Self::Disk(text),
        }
    }

    /// Converts an error of the state machine. `action` says what has failed.
    pub(crate) fn of_machine(action: &str, error: &io::Error) -> Self {
        let text = format!("{action}: {error}");
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::DiskFull(text),
            _ => Self::StateMachine(text),
        }
    }

    /// Converts an error of the log's recovery. Any error but a disk's or a version's means damage.
    pub(crate) fn of_recovery(error: RecoverError) -> Self {
        match error {
            RecoverError::Disk(error) => Self::of_disk(error),
            RecoverError::Version { .. } => {
                Self::ForeignDirectory(format!("is of another version ({error})"))
            }
            _ => Self::Damaged(error.to_string()),
        }
    }
}

/// Describes the payload of a panic.
pub(crate) fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("panicked: {}", text.unwrap_or("no message"))
}
