//! Finds the dump and the append-only files in `dir`, and decides what a start makes of them.
//!
//! `first_import.rs` loads the [source](DataFiles::source) into a new data directory. A node with
//! data never loads a file, since that would delete acknowledged writes. Nor does the node ignore a
//! file that somebody has put back: the start fails, and the operator chooses.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use flotilla_server::{is_known, is_known_nearby};

use super::plan::Plan;

/// The first bytes of a dump, which hold the property with its server's version.
const HEAD_BYTES: u64 = 32;

/// The files that exist.
pub(super) struct DataFiles {
    dump: Option<PathBuf>,
    /// The manifest followed by the other files of its directory, or the single append-only file of
    /// a Redis before 7.
    logs: Vec<PathBuf>,
    is_append_only: bool,
}

impl DataFiles {
    pub(super) fn find(plan: &Plan) -> anyhow::Result<Self> {
        let name = plan.text("appendfilename").unwrap_or_else(|| "appendonly.aof".to_owned());
        let parts =
            plan.path("appenddirname").unwrap_or_else(|| plan.directory.join("appendonlydir"));
        let manifest = parts.join(format!("{name}.manifest"));
        let single = plan.directory.join(&name);
        let mut logs = Vec::new();
        if exists(&manifest) {
            let entries = fs::read_dir(parts).into_iter().flatten().flatten();
            // Servers with other names for their files may share the directory.
            let own = entries.filter(|it| it.file_name().to_string_lossy().starts_with(&name));
            logs.extend(own.map(|entry| entry.path()).filter(|path| *path != manifest));
            logs.sort();
            logs.insert(0, manifest);
        } else if exists(&single) && !single.metadata().is_ok_and(|it| it.len() == 0) {
            // An empty append-only file is a log without writes, but an empty RDB file is damaged.
            logs.push(single);
        }
        let dump = Some(plan.rdb_file()).filter(|dump| exists(dump));
        Ok(Self { dump, logs, is_append_only: plan.is_on("appendonly")? })
    }

    /// The file that Redis would load: with `appendonly yes` the append-only files, otherwise the
    /// dump. The other kind counts if that one is missing.
    pub(super) fn source(&self) -> Option<&Path> {
        let log = self.logs.first().map(PathBuf::as_path);
        let Some(dump) = self.dump.as_deref() else { return log };
        // A node writes dumps, but never continues the append-only files.
        let are_logs_stale =
            is_of_flotilla(dump) && self.logs.iter().all(|log| modified(log) <= modified(dump));
        if self.is_append_only && !are_logs_stale { log.or(Some(dump)) } else { Some(dump) }
    }

    pub(super) fn all(&self) -> Vec<PathBuf> {
        self.dump.iter().chain(&self.logs).cloned().collect()
    }

    /// Fails if a file was put here since the node with this data directory has last seen it.
    pub(super) fn check_known(&self, data: &Path) -> anyhow::Result<()> {
        let reads_logs = self.is_append_only || self.dump.is_none();
        let logs = if reads_logs { &self.logs[..] } else { &[] };
        let shown = data.display();
        for file in self.dump.iter().chain(logs) {
            let name = file.display();
            let is_own = is_known(data, file)
                .with_context(|| format!("can't compare {name} with {shown}"))?;
            let is_passed_over = !logs.contains(file) && self.source() != Some(file);
            let others = if is_passed_over { " and the append-only files" } else { "" };
            ensure!(
                is_own || is_known_nearby(file),
                "{name} has been replaced, and {shown} may have writes that the file lacks. To \
                 start from the file, move {shown}{others} away; in a cluster, use `flotilla \
                 import` instead. To keep the present data, move the file away"
            );
        }
        Ok(())
    }
}

/// A file that can't be examined must fail the import, and not count as missing.
fn exists(file: &Path) -> bool {
    file.try_exists().unwrap_or(true)
}

fn modified(file: &Path) -> Option<SystemTime> {
    file.metadata().and_then(|it| it.modified()).ok()
}

/// Whether a dump lacks the property `redis-ver` or `valkey-ver`, with which those servers begin.
fn is_of_flotilla(dump: &Path) -> bool {
    let mut head = Vec::new();
    let is_read =
        File::open(dump).and_then(|it| it.take(HEAD_BYTES).read_to_end(&mut head)).is_ok();
    let has = |name: &[u8]| head.windows(name.len()).any(|bytes| bytes == name);
    is_read && !has(b"redis-ver") && !has(b"valkey-ver")
}
