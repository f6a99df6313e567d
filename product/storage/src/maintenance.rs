//! Chores: the log's slow file work, which a helper thread does so that the event loop never waits.
//!
//! The log issues each chore once ([`crate::Log::housekeeping`], [`crate::Log::scrub`],
//! [`crate::Log::read_entries`]). A chore owns its inputs and carries its result back, so the
//! thread shares no state with the log. The driver must return every chore: until then, the log
//! counts on the file that a chore prepares, and protects the data that a chore loads or scrubs.

use crate::disk::{Disk, DiskError};
use crate::load::{EntryLoad, RelocationLoad};
use crate::scrub::Scrub;

/// A task that runs off the event loop: call [`Chore::run`], then [`crate::Log::chore_done`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Chore {
    /// Create a blank segment file.
    Prepare {
        /// The file name.
        name: String,
        /// The file size in bytes.
        bytes: u64,
    },
    /// Remove a file that is no longer needed.
    Remove {
        /// The file name.
        name: String,
    },
    /// Read the live entries of an old segment, which the log then writes again to free that
    /// segment.
    Load(RelocationLoad),
    /// Read entries that have left memory. The result also goes to [`crate::Log::finish_read`].
    Read(EntryLoad),
    /// Read cold data to detect corruption.
    Scrub(Scrub),
}

impl Chore {
    /// Runs the chore.
    ///
    /// The driver reports a full disk in [`Chore::Prepare`], and any error in [`Chore::Remove`], to
    /// [`crate::Log::chore_failed`]. Other errors are fatal. Read-only chores never fail:
    /// [`crate::Log::chore_done`] treats unreadable data as damage.
    pub fn run(&mut self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        match self {
            Self::Prepare { name, bytes } => disk.create(name, *bytes),
            Self::Remove { name } => disk.remove(name),
            Self::Load(load) => {
                load.run(disk);
                Ok(())
            }
            Self::Read(load) => {
                load.read.iter_mut().for_each(|read| read.run(disk));
                Ok(())
            }
            Self::Scrub(scrub) => {
                scrub.run(disk);
                Ok(())
            }
        }
    }
}
