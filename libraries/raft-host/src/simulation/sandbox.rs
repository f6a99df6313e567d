//! The real directories of a simulation's machines on disk.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// A place among the system's temporary files, which is removed with this value. Nothing is
/// created there for a machine in memory.
pub(super) struct Sandbox(PathBuf);

impl Sandbox {
    pub(super) fn new() -> Self {
        let name = format!("flotilla-simulation-{:016x}", crate::driver::random());
        Self(std::env::temp_dir().join(name))
    }

    pub(super) fn directory(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // A leftover only wastes room.
        let _ = remove(&self.0);
    }
}

/// Removes a directory with its content, if it exists.
pub(super) fn remove(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Copies a directory with its content to a new one.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
