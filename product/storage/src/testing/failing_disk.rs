//! An in-memory disk on which one change fails and all others succeed. Tests use this disk to check
//! that the caller stops after the failure.

use super::MemoryDisk;
use crate::disk::{Disk, DiskError};

/// Fails one change (a creation, write, sync or rename) after a given number of successful ones.
///
/// The next crash loses the data of a failed sync, even if later syncs succeed
/// [Rebello et al., ATC'20]. Removals never fail here, since nothing depends on them.
#[derive(Debug)]
pub struct FailingDisk<'a> {
    disk: &'a mut MemoryDisk,
    /// The number of changes that succeed before one fails. With `None`, no change fails.
    left: &'a mut Option<u64>,
    has_failed: bool,
}

impl<'a> FailingDisk<'a> {
    /// Wraps `disk` so that the change after the next `left` changes fails. `left` counts down, and
    /// becomes `None` at the failure.
    pub fn new(disk: &'a mut MemoryDisk, left: &'a mut Option<u64>) -> Self {
        Self { disk, left, has_failed: false }
    }

    /// Whether a change has failed.
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Counts one change of the file `name`, and fails if its turn has come.
    fn change(&mut self, name: &str) -> Result<(), DiskError> {
        match self.left {
            None => Ok(()),
            Some(0) => {
                *self.left = None;
                self.has_failed = true;
                Err(DiskError::Failed(format!("{name}: input/output error")))
            }
            Some(left) => {
                *left -= 1;
                Ok(())
            }
        }
    }
}

impl Disk for FailingDisk<'_> {
    fn list(&mut self) -> Result<Vec<String>, DiskError> {
        self.disk.list()
    }

    fn size(&mut self, name: &str) -> Result<u64, DiskError> {
        self.disk.size(name)
    }

    fn read(&mut self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError> {
        self.disk.read(name, offset, len)
    }

    fn create(&mut self, name: &str, bytes: u64) -> Result<(), DiskError> {
        self.change(name)?;
        self.disk.create(name, bytes)
    }

    fn write(&mut self, name: &str, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.change(name)?;
        self.disk.write(name, offset, data)
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        if let Err(error) = self.change(name) {
            self.disk.drop_unsynced(name);
            return Err(error);
        }
        self.disk.sync(name)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.change(from)?;
        self.disk.rename(from, to)
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.disk.remove(name)
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        self.change("the directory")?;
        self.disk.sync_directory()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next sync succeeds, but the data is still lost.
    #[test]
    fn what_a_failed_sync_has_dropped_does_not_outlive_a_crash() {
        let (mut disk, mut left) = (MemoryDisk::new(), Some(1));
        disk.create("a", 512).expect("there is room");
        let mut failing = FailingDisk::new(&mut disk, &mut left);
        failing.write("a", 0, &[7; 512]).expect("the first change succeeds");
        assert!(failing.sync("a").is_err() && failing.has_failed());
        failing.sync("a").expect("the next one succeeds");
        assert_eq!(disk.read("a", 0, 1), Ok(vec![7]), "reads see it until then");
        disk.crash(1);
        assert_eq!(disk.read("a", 0, 1), Ok(vec![0]));
    }
}
