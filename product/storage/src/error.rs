//! Recovery errors and descriptions of damaged frames.
//!
//! A [`DamagedFrame`] is only a report, and the node goes on. A [`RecoverError`] prevents the
//! start. Operators read both texts.

use std::fmt;

use flotilla_shard::ShardId;
use thiserror::Error;

use crate::disk::DiskError;
use crate::format::FORMAT_VERSION;

/// Frames that were acknowledged and can't be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedFrame {
    /// The segment's file.
    pub file: String,
    /// The byte offset in the file.
    pub offset: u64,
    /// The sequence of the first damaged frame.
    pub sequence: u64,
    /// The shards that had records in the frame. `None` if no copy of the table is readable: any
    /// shard of the lane may then be affected.
    pub shards: Option<Vec<ShardId>>,
    /// A description of the damage, and of the entries that the frame holds for each shard.
    pub detail: String,
}

impl fmt::Display for DamagedFrame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, offset, sequence, shards, detail } = self;
        write!(f, "{file} is damaged at offset {offset} (frame {sequence}), ")?;
        match shards {
            None => write!(f, "which may concern every shard of this lane: {detail}"),
            Some(shards) if shards.is_empty() => write!(f, "which concerns no shard: {detail}"),
            Some(shards) => {
                let names: Vec<_> = shards.iter().map(|shard| shard.0.to_string()).collect();
                write!(f, "which concerns shard {}: {detail}", names.join(", "))
            }
        }
    }
}

/// The reason why recovery rejected a whole log.
///
/// The node must not start, because it may have forgotten votes or acknowledged entries. Partial
/// damage is not an error: [`crate::RecoveredLane`] reports the losses.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum RecoverError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A log existed, but no part is readable.
    #[error("nothing is left of the log: {0}")]
    Unreadable(String),
    /// There are snapshots but no log that names them.
    #[error("the log is missing: there are snapshots ({snapshot}) but no segment that names them")]
    MissingLog {
        /// The file name of one of the snapshots.
        snapshot: String,
    },
    /// A segment or a snapshot was written by another version of this program.
    #[error("{file} has format version {found}, this program knows version {FORMAT_VERSION}")]
    Version {
        /// The file.
        file: String,
        /// The file's format version.
        found: u32,
    },
    /// The checksums are valid but the content is inconsistent.
    #[error("{file} contradicts itself at offset {offset}: {detail}")]
    Inconsistent {
        /// The segment's file.
        file: String,
        /// The byte offset in the file.
        offset: u64,
        /// A description of the inconsistency.
        detail: String,
    },
}
