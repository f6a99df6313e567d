//! Probes the data directory's disk: how to make writes durable, how long that takes, and whether
//! the data survives a power loss at all.
//!
//! `start.rs` probes once, before it opens the log. The verdict on durability rests on the type of
//! the file system, so it can't detect a disk that ignores syncs. The node reports the verdict, and
//! runs in any case. [`start_thread`] starts a second probe, which runs beside the node.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::Arc;

use flotilla_disk::{PROBE_FILE, WriteMode, choose_write_mode};
use flotilla_node::Durability;
use flotilla_storage::BLOCK;
use rustix::fs::{StatFs, fstatfs, major, minor, statfs};

use crate::config::ServerError;
use crate::worker::{Wake, Worker};

/// The type numbers of file systems, from `linux/magic.h`.
const TMPFS: u32 = 0x0102_1994;
const RAMFS: u32 = 0x8584_58f6;
const OVERLAY: u32 = 0x794c_7630;

/// The results of the probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Probe {
    /// How frames become durable.
    pub(crate) mode: WriteMode,
    /// The median time of a durable write of one block, microseconds.
    pub(crate) sync_micros: u64,
    /// Whether synced data survives a power loss.
    pub(crate) durability: Durability,
    /// The reason, if the data does not or may not survive.
    pub(crate) why: Option<&'static str>,
}

impl Probe {
    /// Probes a directory by writing to it.
    pub(crate) fn measure_disk(directory: &Path) -> io::Result<Self> {
        let (mode, sync_micros) = choose_write_mode(directory)?;
        let (durability, why) = durability(directory)?;
        Ok(Self { mode, sync_micros, durability, why })
    }
}

/// Starts the thread that syncs one block for each job, so that a node notices a slow or hung disk
/// while its log is idle. The block's file has no name, and so ends with the process.
pub(crate) fn start_thread(
    directory: &Path,
    waker: Arc<dyn Wake>,
) -> Result<Worker<(), ()>, ServerError> {
    let path = directory.join(PROBE_FILE);
    // Without the file, each job still gets its answer.
    let file = File::create(&path).and_then(|file| std::fs::remove_file(&path).map(|()| file));
    Worker::start("disk probe", waker, move |()| {
        // Only the time counts here: the log's own writes report a disk that is full or broken.
        if let Ok(file) = &file {
            let _ = file.write_all_at(&[0; BLOCK], 0).and_then(|()| file.sync_data());
        }
        Some(())
    })
}

/// Whether synced data survives a power loss on this file system, and if not, why.
fn durability(directory: &Path) -> io::Result<(Durability, Option<&'static str>)> {
    let handle = File::open(directory)?;
    let found = kind(&fstatfs(&handle)?);
    if found != OVERLAY {
        let why = in_memory(found);
        return Ok((if why.is_some() { Durability::No } else { Durability::Yes }, why));
    }
    // An overlay writes to its *upper* directory, whose file system decides.
    let device = handle.metadata()?.dev();
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let options = overlay_options(&mounts, major(device), minor(device));
    Ok(durability_of_overlay(options.as_deref().unwrap_or_default(), |upper| {
        statfs(upper).ok().map(|found| kind(&found))
    }))
}

/// Like `durability`, for an overlay with these mount options. `kind_of` returns the file system
/// type of a path, if the path is visible to this process.
fn durability_of_overlay(
    options: &[&str],
    kind_of: impl Fn(&str) -> Option<u32>,
) -> (Durability, Option<&'static str>) {
    if options.iter().any(|option| matches!(*option, "volatile" | "fsync=volatile")) {
        return (Durability::No, Some("an overlay that is mounted volatile skips all syncs"));
    }
    let upper = options.iter().find_map(|option| option.strip_prefix("upperdir="));
    match upper.and_then(kind_of) {
        Some(upper) if in_memory(upper).is_some() => (Durability::No, Some("an overlay on memory")),
        Some(_) => (Durability::Yes, None),
        // In a container the path belongs to the host.
        None => (
            Durability::Unknown,
            Some("the file system below this overlay is not visible: use a volume"),
        ),
    }
}

/// Returns the reason why a file system loses everything on a power loss, if it does.
fn in_memory(kind: u32) -> Option<&'static str> {
    match kind {
        TMPFS => Some("tmpfs keeps everything in memory"),
        RAMFS => Some("ramfs keeps everything in memory"),
        _ => None,
    }
}

/// Returns the file system's type number, which has 32 bits; the field is a signed machine word.
fn kind(found: &StatFs) -> u32 {
    found.f_type as u32
}

/// Returns the mount options of the overlay file system on this device.
fn overlay_options(mountinfo: &str, major: u32, minor: u32) -> Option<Vec<&str>> {
    let device = format!("{major}:{minor}");
    let mount = mountinfo.lines().find(|line| line.split(' ').nth(2) == Some(&device))?;
    // The file system's own options are the last field.
    Some(mount.rsplit(' ').next()?.split(',').collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_probe_measures_and_leaves_nothing_behind() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let probe = Probe::measure_disk(directory.path()).expect("a writable directory");
        assert!(probe.sync_micros < 10_000_000);
        assert_eq!(std::fs::read_dir(directory.path()).expect("the path exists").count(), 0);
    }

    #[test]
    fn memory_is_recognised() {
        if Path::new("/dev/shm").is_dir() {
            let found = durability(Path::new("/dev/shm")).expect("readable");
            assert_eq!(found, (Durability::No, in_memory(TMPFS)));
        }
    }

    #[test]
    fn an_overlay_is_as_durable_as_what_is_below_it() {
        let mountinfo = "\
            22 1 254:0 / / rw - ext4 /dev/vda rw\n\
            99 22 0:51 / /data rw,relatime - overlay overlay rw,lowerdir=/l,upperdir=/u,workdir=/w";
        assert_eq!(overlay_options(mountinfo, 0, 52), None);
        let options = overlay_options(mountinfo, 0, 51).expect("the mount is listed");
        let on = |kind| durability_of_overlay(&options, |upper| (upper == "/u").then_some(kind)?).0;
        assert_eq!(on(Some(0xef53)), Durability::Yes);
        assert_eq!(on(Some(TMPFS)), Durability::No);
        assert_eq!(on(None), Durability::Unknown, "the path is the host's");
        for volatile in ["volatile", "fsync=volatile"] {
            let options = [&options[..], &[volatile]].concat();
            let found = durability_of_overlay(&options, |_| Some(0xef53)).0;
            assert_eq!(found, Durability::No, "{volatile}");
        }
    }
}
