//! Tells the files that a node has imported or written from those that somebody has put back.
//!
//! Redis loads its dump at each start, so operators restore a backup by replacing that file. A node
//! starts from its log, and must notice such a file. The *record*, a JSON file in the data
//! directory, has a *stamp* of each file that the node knows: its size, its checksum and its times.
//!
//! The same dump may come back after later writes, and then only its times differ. But a copy of
//! the whole directory changes the times too, and so does `chown -R`. So a time counts only if that
//! time of [`LAST_SAVE`], which nobody puts back, is still the recorded one.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

/// An empty file in the data directory, with the modification time of the node's last dump.
pub(crate) const LAST_SAVE: &str = "last-save";
const RECORD: &str = "known-files.json";

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The times of [`LAST_SAVE`].
    last_save: Option<Times>,
    files: Vec<Stamp>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Stamp {
    /// The name without the directory, which may move.
    name: String,
    bytes: u64,
    /// The last bytes, which in an RDB file are the checksum; `None` if they can't be read.
    tail: Option<[u8; 8]>,
    /// `None` for a dump that is about to get its name.
    times: Option<Times>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Times {
    /// The last write, in seconds and nanoseconds.
    modified: [i64; 2],
    /// The last change of the inode, which even `cp -p` can't set.
    changed: [i64; 2],
    /// The mode, owner, group and number of links. A change of these explains a later `changed`.
    attributes: [u64; 4],
}

/// Whether the node with this data directory has imported or written a file, as that file is now.
pub fn is_known(data: &Path, file: &Path) -> io::Result<bool> {
    let Some(record) = Record::read(data)? else {
        // Releases up to 0.5.0 keep no record.
        return Ok(is_own_dump(file, data) || modified(file) <= created(data));
    };
    let present = Stamp::of(file)?;
    let last_save = Times::of(&data.join(LAST_SAVE));
    let is_same = |stamp: &Stamp| {
        if (&stamp.name, stamp.bytes, stamp.tail) != (&present.name, present.bytes, present.tail) {
            return false;
        }
        let (Some(old), Some(new)) = (stamp.times, present.times) else { return true };
        let (Some(old_save), Some(new_save)) = (record.last_save, last_save) else { return true };
        let is_written = old.modified != new.modified && old_save.modified == new_save.modified;
        let is_replaced = old.changed != new.changed
            && old.attributes == new.attributes
            && old_save.changed == new_save.changed;
        !is_written && !is_replaced
    };
    // Such a release may also have saved since the record was written.
    let is_saved_since = record.last_save.map(|it| it.modified) != last_save.map(|it| it.modified)
        && is_own_dump(file, data);
    Ok(is_saved_since || record.files.iter().any(is_same))
}

/// Whether a node with its data in a subdirectory of the file's directory knows the file, with all
/// its times. Servers that share a directory also share their dump.
pub fn is_known_nearby(file: &Path) -> bool {
    let Ok(present) = Stamp::of(file) else { return false };
    let entries = fs::read_dir(file.with_file_name(".")).into_iter().flatten().flatten();
    let mut records = entries.filter_map(|entry| Record::read(&entry.path()).ok()?);
    records.any(|record| record.files.contains(&present))
}

/// Records that the node knows these files as they are now, and no others.
pub fn record_files(data: &Path, files: &[PathBuf]) -> io::Result<()> {
    crate::create_durably(data)?;
    File::options().append(true).create(true).open(data.join(LAST_SAVE))?;
    let files = files.iter().filter_map(|file| Stamp::of(file).ok()).collect();
    let record = Record { last_save: Times::of(&data.join(LAST_SAVE)), files };
    // A second start of a running server must not overwrite the record of a save.
    if Record::read(data)?.as_ref() == Some(&record) { Ok(()) } else { record.write(data) }
}

/// Adds the complete file `partial` to the record, before that file is renamed to `path`.
pub(crate) fn announce_dump(data: &Path, partial: &Path, path: &Path) -> io::Result<()> {
    let mut record = Record::read(data)?.unwrap_or_default();
    // The stamp of an earlier rename is obsolete if that rename has failed.
    let present = Stamp::of(path).ok().map(|stamp| Stamp { times: None, ..stamp });
    record.files.retain(|stamp| stamp.times.is_some() || Some(stamp) == present.as_ref());
    record.files.push(Stamp { name: name_of(path), times: None, ..Stamp::of(partial)? });
    record.write(data)
}

/// Records the dump after its rename, in place of the earlier ones.
pub(crate) fn confirm_dump(data: &Path, path: &Path) -> io::Result<()> {
    let mut record = Record::read(data)?.unwrap_or_default();
    let stamp = Stamp::of(path)?;
    record.files.retain(|other| other.name != stamp.name);
    record.files.push(stamp);
    record.last_save = Times::of(&data.join(LAST_SAVE));
    record.write(data)
}

/// Whether a file has the modification time of the last dump of the node with this data directory.
pub(crate) fn is_own_dump(path: &Path, data: &Path) -> bool {
    modified(path).is_some_and(|time| modified(&data.join(LAST_SAVE)) == Some(time))
}

impl Record {
    fn read(data: &Path) -> io::Result<Option<Self>> {
        match fs::read(data.join(RECORD)) {
            Ok(json) => Ok(Some(serde_json::from_slice(&json)?)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Replaces the record, atomically and durably.
    fn write(&self, data: &Path) -> io::Result<()> {
        let path = data.join(RECORD);
        let partial = path.with_added_extension("new");
        let mut file = File::create(&partial)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.sync_all()?;
        fs::rename(partial, path)?;
        File::open(data)?.sync_all()
    }
}

impl Stamp {
    fn of(path: &Path) -> io::Result<Self> {
        let metadata = path.metadata()?;
        let bytes = metadata.len();
        let mut tail = [0; 8];
        let start = bytes.saturating_sub(tail.len() as u64);
        let is_read = File::open(path).and_then(|file| file.read_at(&mut tail, start)).is_ok();
        let times = Some(Times::from(&metadata));
        Ok(Self { name: name_of(path), bytes, tail: is_read.then_some(tail), times })
    }
}

impl Times {
    fn of(path: &Path) -> Option<Self> {
        path.metadata().ok().as_ref().map(Self::from)
    }
}

impl From<&Metadata> for Times {
    fn from(file: &Metadata) -> Self {
        Self {
            modified: [file.mtime(), file.mtime_nsec()],
            changed: [file.ctime(), file.ctime_nsec()],
            attributes: [file.mode().into(), file.uid().into(), file.gid().into(), file.nlink()],
        }
    }
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn modified(file: &Path) -> Option<SystemTime> {
    file.metadata().and_then(|it| it.modified()).ok()
}

/// The creation of a data directory. Where the file system lacks that time, the oldest file stands
/// in.
fn created(data: &Path) -> Option<SystemTime> {
    let entries = fs::read_dir(data).into_iter().flatten().flatten();
    let born = data.metadata().and_then(|it| it.created()).ok();
    born.or_else(|| entries.filter_map(|entry| modified(&entry.path())).min())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dump_is_known_after_a_crash_on_either_side_of_its_rename() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let [data, partial, dump] = ["data", "temp", "dump"].map(|it| directory.path().join(it));
        fs::write(&dump, "old")?;
        record_files(&data, std::slice::from_ref(&dump))?;
        fs::write(&partial, "new")?;
        announce_dump(&data, &partial, &dump)?;
        assert!(is_known(&data, &dump)?);
        fs::rename(&partial, &dump)?;
        assert!(is_known(&data, &dump)?);
        confirm_dump(&data, &dump)?;
        assert!(is_known(&data, &dump)?);
        fs::write(&dump, "old")?;
        assert!(!is_known(&data, &dump)?);
        Ok(())
    }
}
