//! Remembers which request a replay is running, so that the run after a death can name it (P13).
//!
//! The data directories stay unchanged, so the note lies in the unfinished backup. The next run
//! reads that note before it clears the directory. So a run reports each death once, and the run
//! after that tries again.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use flotilla_node::crash_notes::{CrashNotes, Ending, Running, ShardNote};
use flotilla_node::skips::LoggedRequest;
use flotilla_shard::ShardId;

use crate::backup::folder::Folder;

/// The name of the note, as a temporary file of the backup.
const NAME: &str = "last-request";

/// Begins the backup in `to`, with the notes for its replay. Fails if the previous run has died in
/// a request that is not among the `skipped` ones.
pub(super) fn begin(
    to: &Path,
    skipped: &[LoggedRequest],
) -> anyhow::Result<(Folder, Arc<CrashNotes>)> {
    let previous = read(to);
    let folder = Folder::begin(to)?;
    if let Some((shard, Running { entry, request: Some(request) })) = previous {
        let id = LoggedRequest { shard, entry, key: request.key };
        let way_out = if request.may_skip {
            format!(", or add `--skip {id}` to leave this request out and keep all other writes")
        } else {
            String::new()
        };
        if !skipped.contains(&id) {
            bail!(
                "the previous run has ended in entry {entry} of shard {shard}, while running {}: \
                 run this again, perhaps with more memory{way_out}",
                request.text_with_keys
            );
        }
    }
    let file = folder.create(NAME)?;
    let store = move |shard, note: &ShardNote| {
        let mut line = serde_json::to_vec(&(shard, &note.running)).expect("a note has no map");
        line.push(b'\n');
        // The backup itself will report a disk that takes no writes.
        let _ = file.write_all_at(&line, 0);
    };
    Ok((folder, Arc::new(CrashNotes::new([].into(), Ending::Orderly, Box::new(store)))))
}

/// Removes the note after the last replay.
pub(super) fn end(folder: &Folder) -> anyhow::Result<()> {
    std::fs::remove_file(Folder::temporary(folder.path(), NAME)).context("can't remove a note")
}

/// The entry in which the previous run has ended, if there is one.
fn read(to: &Path) -> Option<(ShardId, Running)> {
    let text = std::fs::read_to_string(Folder::temporary(to, NAME)).ok()?;
    serde_json::from_str(text.lines().next()?).ok()
}
