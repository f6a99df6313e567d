//! The directory a backup is written into.
//!
//! The directory holds the note `UNFINISHED` during the whole backup, and the manifest is written
//! last. An interrupted backup therefore never looks complete, and the next attempt may delete its
//! files. Each snapshot passes four steps: [`Folder::create`], [`settle`], the caller's
//! verification, and [`Folder::keep`].
//!
//! # Invariants
//! - A snapshot or a manifest gets its final name only after it is synced.
//! - Files are deleted only in a directory with the note, and only if all names there are of a
//!   backup.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use rustix::fs::{Advice, FlockOperation, fadvise, flock};

use super::manifest;

/// The file that shows a backup to be unfinished.
const NOTE: &str = "UNFINISHED";
const NOTE_TEXT: &str = "The backup in this directory is incomplete. `flotilla backup --to` this \
                         directory starts it again.\n";
/// The suffix of incomplete files.
const PART: &str = ".part";
/// The suffix of shard snapshots.
const SNAPSHOT: &str = ".snap";

/// A backup directory, locked against other backups.
#[derive(Debug)]
pub(crate) struct Folder {
    path: PathBuf,
    /// The open handle, which holds the lock.
    directory: File,
}

impl Folder {
    /// Begins a backup.
    ///
    /// # Errors
    /// The directory contains other files or a complete backup, or another process is writing a
    /// backup there.
    pub(crate) fn begin(path: &Path) -> anyhow::Result<Self> {
        let shown = path.display();
        std::fs::create_dir_all(path).with_context(|| format!("can't create {shown}"))?;
        let directory = File::open(path).with_context(|| shown.to_string())?;
        flock(&directory, FlockOperation::NonBlockingLockExclusive)
            .with_context(|| format!("another process is writing a backup to {shown}"))?;
        let folder = Self { path: path.to_owned(), directory };
        folder.clear()?;
        folder.write(NOTE, NOTE_TEXT.as_bytes())?;
        // The directory may be new, and its own name must be durable too.
        if let Some(parent) = std::path::absolute(path)?.parent() {
            File::open(parent)?.sync_all()?;
        }
        Ok(folder)
    }

    /// The directory's path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The path of a temporary file of the backup in `directory`.
    pub(crate) fn temporary(directory: &Path, name: &str) -> PathBuf {
        directory.join(part(name))
    }

    /// Creates a temporary file, which `keep` later adds to the backup.
    pub(crate) fn create(&self, name: &str) -> anyhow::Result<File> {
        let path = Self::temporary(&self.path, name);
        File::create(&path).with_context(|| format!("can't create {}", path.display()))
    }

    /// Renames a verified temporary file to its final name.
    pub(crate) fn keep(&self, name: &str) -> anyhow::Result<()> {
        let from = self.path.join(part(name));
        let to = self.path.join(name);
        std::fs::rename(&from, &to).with_context(|| format!("can't rename {}", from.display()))?;
        self.sync()
    }

    /// Removes a file that `keep` has added.
    pub(crate) fn remove(&self, name: &str) -> anyhow::Result<()> {
        std::fs::remove_file(self.path.join(name)).with_context(|| format!("can't remove {name}"))
    }

    /// Completes the backup: writes the manifest, and removes the note.
    pub(crate) fn finish(self, manifest: &str) -> anyhow::Result<()> {
        self.write(&part(manifest::FILE), manifest.as_bytes())?;
        self.keep(manifest::FILE)?;
        std::fs::remove_file(self.path.join(NOTE)).context("can't remove the file UNFINISHED")?;
        self.sync()
    }

    /// Removes the files of an unfinished backup. Fails, and removes nothing, if the directory has
    /// anything else.
    fn clear(&self) -> anyhow::Result<()> {
        let shown = self.path.display();
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.path).with_context(|| shown.to_string())? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        if names.iter().any(|name| name == manifest::FILE) {
            bail!("{shown} holds a complete backup: remove it or choose another directory");
        }
        let is_unfinished = names.is_empty() || names.iter().any(|name| name == NOTE);
        let ours = |name: &String| name == NOTE || name.ends_with(SNAPSHOT) || name.ends_with(PART);
        if let Some(stranger) = names.iter().find(|name| !is_unfinished || !ours(name)) {
            bail!("{shown} contains other files ({stranger}): choose a new or empty directory");
        }
        // The note stays, so that an interruption here leaves an unfinished backup too.
        for name in names.iter().filter(|name| *name != NOTE) {
            std::fs::remove_file(self.path.join(name))
                .with_context(|| format!("can't remove {name} from {shown}"))?;
        }
        Ok(())
    }

    /// Writes a small file, and syncs it and the directory.
    fn write(&self, name: &str, content: &[u8]) -> anyhow::Result<()> {
        let path = self.path.join(name);
        let write = || {
            let mut file =
                OpenOptions::new().write(true).create(true).truncate(true).open(&path)?;
            file.write_all(content)?;
            file.sync_all()
        };
        write().with_context(|| format!("can't write {}", path.display()))?;
        self.sync()
    }

    fn sync(&self) -> anyhow::Result<()> {
        self.directory.sync_all().with_context(|| format!("can't sync {}", self.path.display()))
    }
}

/// Syncs a temporary file and evicts it from the page cache, so that the next read comes from the
/// disk. Returns the file's temporary name.
pub(crate) fn settle(name: &str, file: File) -> anyhow::Result<String> {
    file.sync_all().with_context(|| format!("can't sync {name}"))?;
    // Ignore errors: some file systems have no cache, or allow no control over it.
    let _ = fadvise(&file, 0, None, Advice::DontNeed);
    Ok(part(name))
}

/// The temporary name of a file.
pub(super) fn part(name: &str) -> String {
    format!("{name}{PART}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unfinished_backup_is_begun_anew() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let path = directory.path().join("new");
        let folder = Folder::begin(&path).expect("it can be created");
        let locked = Folder::begin(&path).expect_err("it is in use").to_string();
        assert!(locked.contains("another process"), "{locked}");
        let mut file = folder.create("shard-1.snap").expect("room");
        file.write_all(b"half").expect("room");
        let name = settle("shard-1.snap", file).expect("it syncs");
        assert_eq!(std::fs::read(path.join(name)).expect("it is there"), b"half");
        drop(folder);

        let folder = Folder::begin(&path).expect("it was not finished");
        let names: Vec<_> = std::fs::read_dir(&path).expect("readable").collect();
        assert_eq!(names.len(), 1, "the note alone: {names:?}");
        folder.create("shard-1.snap").expect("room");
        folder.keep("shard-1.snap").expect("it was begun");
        folder.finish("{}").expect("room");
        let whole = Folder::begin(&path).expect_err("it is whole").to_string();
        assert!(whole.contains("complete backup"), "{whole}");
    }

    #[test]
    fn nothing_of_others_is_touched() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        for (note, file) in [(false, "letters.part"), (false, "a.snap"), (true, "letters.txt")] {
            let path = directory.path().join(file);
            std::fs::create_dir(&path).expect("room");
            std::fs::write(path.join(file), "mine").expect("room");
            if note {
                std::fs::write(path.join(NOTE), "").expect("room");
            }
            let error = Folder::begin(&path).expect_err("it is another's").to_string();
            assert!(error.contains(file), "{error}");
            assert_eq!(std::fs::read(path.join(file)).expect("it is there"), b"mine");
        }
    }
}
