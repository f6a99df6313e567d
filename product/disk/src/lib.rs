//! The real files under the log of [`flotilla_storage`], on Linux.
//!
//! [`FileDisk`] implements the `Disk` trait for recovery, housekeeping and snapshots. [`LogFile`]
//! writes the log's frames, in the [`WriteMode`] that [`choose_write_mode`] has found.

mod claim;
mod directory;
mod file_disk;
mod preallocation;
mod write_mode;

pub use claim::is_claim_file;
pub use directory::{DirectoryLock, create_durably, lock_directory, overwrite_in_place};
pub use file_disk::{FileDisk, LogFile};
pub use write_mode::{PROBE_FILE, WriteMode, choose_write_mode};
