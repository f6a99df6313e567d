//! Tools for the directory of a stopped replica, after a group has lost its majority.
//!
//! All tools lock the directory, and so fail while the replica runs. `host/recovery.rs` does the
//! work.

use std::path::Path;

use crate::config::check_addresses;
use crate::driver::{Directory, log_options, random};
use crate::{Failure, host};

/// The content of a stopped replica's directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Survivor {
    /// The replica's address.
    pub address: String,
    /// The term and the index of the last entry that [`force_recovery`] keeps. Of several
    /// survivors, the one with the greatest pair has the most recent log.
    pub last_entry: (u64, u64),
    /// The number of entries that [`force_recovery`] drops, because the first of them is damaged.
    pub dropped_entries: u64,
}

/// Reads the directory of a stopped replica, and changes nothing. Blocks.
///
/// Fails if [`force_recovery`] could not use the directory.
pub fn inspect(directory: impl AsRef<Path>) -> Result<Survivor, Failure> {
    let mut directory = Directory::open_existing(directory.as_ref())?;
    host::inspect(&mut directory.disk)
}

/// Makes a stopped replica the only member of a new group that continues its log. Blocks.
///
/// **This can lose acknowledged proposals**, and can commit others that had failed with an unknown
/// outcome. Use it only when a majority of the voters' disks is gone for good:
///
/// 1. Stop all survivors, and [`inspect`] their directories.
/// 2. Call this function for the one with the greatest [`Survivor::last_entry`], and start it.
/// 3. Start the others on empty directories with [`Config::joining`](crate::Config::joining),
///    and add them with [`Replica::add_voter`](crate::Replica::add_voter).
///
/// The new group ignores the members of the old one, and refuses its tickets.
pub fn force_recovery(directory: impl AsRef<Path>) -> Result<Survivor, Failure> {
    let mut directory = Directory::open_existing(directory.as_ref())?;
    host::force_recovery(&mut directory.disk, log_options(), None, random())
}

/// Like [`force_recovery`], and gives the survivor another address. Blocks.
///
/// This also moves the only member of a group, which loses no proposal by that. Start the survivor
/// with [`Config::joining`](crate::Config::joining) and its new address.
pub fn force_recovery_as(directory: impl AsRef<Path>, address: &str) -> Result<Survivor, Failure> {
    check_addresses([&address.to_owned()]).map_err(Failure::Config)?;
    let mut directory = Directory::open_existing(directory.as_ref())?;
    host::force_recovery(&mut directory.disk, log_options(), Some(address), random())
}
