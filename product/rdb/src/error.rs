//! The reasons why a file or a payload can't be read.
//!
//! The tools show these texts to an operator, so each says what to do, where something can be done.
//! `RESTORE` maps a [`Problem`] to an error of Redis instead.

use std::{fmt, io};

/// A problem, and its location in a file.
#[derive(Debug)]
pub struct Error {
    /// The number of bytes that were read before the problem showed.
    pub offset: u64,
    /// The key that was being read, if any.
    pub key: Option<Vec<u8>>,
    /// The cause.
    pub problem: Problem,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at offset {}", self.offset)?;
        if let Some(key) = &self.key {
            write!(f, ", in the key {}", shown(key))?;
        }
        write!(f, ": {}", self.problem)
    }
}

impl std::error::Error for Error {}

/// The cause of an [`Error`].
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    /// The input is of another format.
    #[error("this is neither an RDB file nor an append-only file of Redis or Valkey")]
    Foreign,
    /// The input ends within a record.
    #[error("the file ends too early; copy it again")]
    Cut,
    /// The named structure is malformed.
    #[error("the file is damaged (invalid {0}); copy or save it again")]
    Damaged(&'static str),
    /// The checksum differs from the contents.
    #[error("the file is damaged (its checksum is wrong); copy or save it again")]
    Checksum,
    /// A type or opcode is unknown, so the length of its record is unknown too.
    #[error("the file is damaged (type {0} is unknown); copy or save it again")]
    Type(u8),
    /// The same in a file of a version that this crate does not know.
    #[error(
        "type {code} is from a newer server (RDB version {version}), and can't be skipped: delete \
         such keys from the source, or use a newer Flotilla"
    )]
    Newer {
        /// The type or opcode.
        code: u8,
        /// The version in the file's header.
        version: u16,
    },
    /// The snapshot is mixed with commands.
    #[error("the file is a replica's copy of a forkless sync; run SAVE, and use that file")]
    InlineCommands,
    /// A key, a command or a whole payload exceeds its limit.
    #[error("a key or command is too long")]
    TooLong,
    /// The snapshot has a part of some slots.
    #[error("the server was importing slots; save the file again when the migration has ended")]
    SlotImport,
    /// The source of the bytes failed.
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// Quotes a key for a message, and truncates a long key.
pub fn shown(key: &[u8]) -> String {
    const MOST: usize = 100;
    let dots = if key.len() > MOST { "…" } else { "" };
    format!("'{}{dots}'", key[..key.len().min(MOST)].escape_ascii())
}
