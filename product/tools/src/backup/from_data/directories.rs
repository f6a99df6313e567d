//! Finds, locks and reads the data directories of stopped nodes, for `flotilla backup --from-data`.
//!
//! The directories may be the last copy of the data, so nothing here writes to them: the logs are
//! read as in a recovery, but through [`ReadOnly`]. A lock keeps nodes from starting there
//! meanwhile. The logs go to `flotilla_node::salvage`, which names a directory by its position, and
//! asks for snapshots through [`SnapshotFiles`].

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail, ensure};
use flotilla_cli::progress::Progress;
use flotilla_node::salvage::{DataDirectory, SnapshotFiles};
use flotilla_shard::ShardId;
use flotilla_storage::{SnapshotError, SnapshotFile, SnapshotReader, examine, is_own_file};

use crate::read_only::{ReadOnly, lock_out_nodes};

/// Data directories in which no node can start meanwhile.
pub(super) struct Directories {
    all: Vec<Directory>,
    /// The snapshot that is being read.
    reader: Option<SnapshotReader>,
}

struct Directory {
    path: PathBuf,
    disk: ReadOnly,
    /// Each shard's snapshot, or the reason why it is unusable.
    snapshots: BTreeMap<ShardId, Result<SnapshotFile, SnapshotError>>,
    _lock: File,
}

impl Directories {
    /// Reads the logs of these directories. A directory without a log stands for the data
    /// directories in it, such as those of `up` or of several lanes. Both results have the same
    /// order.
    pub(super) fn read(
        named: &[PathBuf],
        progress: &mut Progress,
    ) -> anyhow::Result<(Self, Vec<DataDirectory>)> {
        let mut paths = BTreeMap::new();
        for path in named {
            for found in data_directories(path)? {
                // A directory that is named twice is read once.
                paths.entry(found.canonicalize()?).or_insert(found);
            }
        }
        let read = paths.into_values().map(|path| Directory::read(path, progress));
        let (all, logs) = read.collect::<anyhow::Result<_>>()?;
        Ok((Self { all, reader: None }, logs))
    }

    /// Fails if `path` lies in one of the directories.
    pub(super) fn check_outside(&self, path: &Path) -> anyhow::Result<()> {
        let absolute = std::path::absolute(path)?;
        // `path` may not exist yet, so its nearest existing ancestor resolves the symbolic links.
        let existing = absolute.ancestors().find_map(|it| it.canonicalize().ok());
        for Directory { path: data, .. } in &self.all {
            ensure!(
                !existing.as_deref().unwrap_or(&absolute).starts_with(data.canonicalize()?),
                "{} is inside the data directory {}: write the backup elsewhere",
                path.display(),
                data.display()
            );
        }
        Ok(())
    }

    /// The path of the directory at a position.
    pub(super) fn name(&self, position: usize) -> String {
        self.all[position].path.display().to_string()
    }
}

impl SnapshotFiles for Directories {
    fn chunk(
        &mut self,
        directory: usize,
        shard: ShardId,
        number: u32,
    ) -> Result<Option<Vec<u8>>, String> {
        let Directory { path, disk, snapshots, .. } = &mut self.all[directory];
        let failed = |error: &SnapshotError| format!("{}: {error}", path.display());
        if number == 0 {
            let file = snapshots.get(&shard).ok_or("the log names no file")?;
            let opened = SnapshotReader::open_file(disk, file.as_ref().map_err(failed)?);
            self.reader = Some(opened.map_err(|error| failed(&error))?);
        }
        let reader = self.reader.as_ref().expect("chunks are read in order, from 0");
        reader.read(disk, number).map_err(|error| failed(&error))
    }
}

impl Directory {
    /// Locks one directory, reads its log, and prints any damage.
    fn read(path: PathBuf, progress: &mut Progress) -> anyhow::Result<(Self, DataDirectory)> {
        let name = path.display().to_string();
        let Some(lock) = lock_out_nodes(&path)? else {
            bail!(
                "a running node uses {name}: stop the node first or, if the cluster has its \
                 majority, back it up with --at"
            );
        };
        let mut disk = ReadOnly::new(&path);
        let lane = examine(&mut disk)
            .map_err(|error| anyhow!("{name} can't be used: {error}; leave this directory out"))?;
        progress.say(&format!("{name}: logs of {} shards", lane.shards.len() + lane.lost.len()));
        for frame in &lane.report.damage {
            progress.say(&format!("{name}: {frame}"));
        }
        if let Some(cut) = &lane.report.cut {
            let torn = format!("{} at offset {}", cut.file, cut.offset);
            progress.say(&format!("{name}: skipping an unacknowledged log tail: {torn}"));
        }
        let kept = lane.snapshots.into_iter().map(|(shard, file)| (shard, Ok(file)));
        let lost = lane.lost_snapshots.into_iter().map(|(shard, error)| (shard, Err(error)));
        let logs = DataDirectory {
            name,
            node_state: lane.node_state,
            shards: lane.shards,
            lost: lane.lost,
        };
        Ok((Self { path, disk, snapshots: kept.chain(lost).collect(), _lock: lock }, logs))
    }
}

/// The data directories that a path stands for.
fn data_directories(path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let list = |path: &Path| -> std::io::Result<Vec<PathBuf>> {
        std::fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect()
    };
    let has_log = |files: &[PathBuf]| {
        let mut names = files.iter().filter_map(|file| file.file_name()?.to_str());
        // A backup has snapshots too, so only a log segment counts.
        names.any(|name| is_own_file(name) && !name.starts_with("shard-"))
    };
    let mut inside = list(path).with_context(|| format!("can't read {}", path.display()))?;
    if has_log(&inside) {
        return Ok(vec![path.to_owned()]);
    }
    inside.retain(|it| list(it).is_ok_and(|files| has_log(&files)));
    ensure!(
        !inside.is_empty(),
        "{} has no log: name the directory that a node was given as --data",
        path.display()
    );
    Ok(inside)
}
