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
    #[error("{}", unknown_type(*.0))]
    Type(u8),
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

/// Describes a type or opcode without a reader. Hash templates have the types 29 to 32 and the
/// opcode 242 (redis#15364).
fn unknown_type(code: u8) -> String {
    if matches!(code, 29..=32 | 242) {
        return format!(
            "type {code} belongs to the hash templates of Redis 8.10, which are not supported: \
             copy such hashes with HGETALL and HSET, and delete them from the source"
        );
    }
    format!("type {code} is unknown: the file is damaged, or is from a newer or another server")
}

/// Quotes a key for a message, and truncates a long key.
pub fn shown(key: &[u8]) -> String {
    const MOST: usize = 100;
    let dots = if key.len() > MOST { "…" } else { "" };
    format!("'{}{dots}'", key[..key.len().min(MOST)].escape_ascii())
}
