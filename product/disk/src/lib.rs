//! The real files under the log of [`flotilla_storage`], on Unix.
//!
//! [`FileDisk`] implements the `Disk` trait for recovery, housekeeping and snapshots. [`LogFile`]
//! writes the log's frames, in the [`WriteMode`] that [`choose_write_mode`] has found.
//!
//! The module `system` has all calls that only Linux offers. Other systems get plain substitutes.
//! The crate serves Flotilla and `flotilla-raft-host`, and its API changes freely.

mod claim;
mod directory;
mod file_disk;
mod preallocation;
#[cfg_attr(all(target_os = "linux", not(feature = "portable")), path = "system/linux.rs")]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), path = "system/portable.rs")]
mod system;
mod write_mode;

pub use claim::is_claim_file;
pub use directory::{DirectoryLock, create_durably, lock_directory, overwrite_in_place};
pub use file_disk::{FileDisk, LogFile};
pub use write_mode::{PROBE_FILE, WriteMode, choose_write_mode};
