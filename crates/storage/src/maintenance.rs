//! Background work for a helper thread: preparing and removing files, reading entries to relocate,
//! and scrubbing cold data.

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
    /// Read live entries of an old segment, to be relocated.
    Load(RelocationLoad),
    /// Read entries that have left memory.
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
