//! `flotilla backup --from-data`: makes a backup from the data directories of stopped nodes.
//!
//! [`Salvage`] chooses the replicas and ends their transactions (P26). This module reads the
//! directories, and writes each resulting table as a snapshot file.
//!
//! This is the way out after a majority is lost for good. The result is an ordinary backup, but the
//! logs may lack acknowledged writes. So every doubt becomes a warning in the manifest
//! (`warnings.rs`). Only one shard's table is in memory at a time.

mod directories;
mod last_request;
mod warnings;

use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use flotilla_cli::progress::Progress;
use flotilla_kv::Machine;
use flotilla_node::salvage::Salvage;
use flotilla_server::{utc, wall_ms};
use flotilla_shard::{META, ShardId};
use flotilla_storage::SnapshotWriter;

use self::directories::Directories;
use super::folder::Folder;
use super::owners::Owners;
use super::{Manifest, check, random_id, read_back, users};
use crate::arguments::Backup;

/// The bytes of a table that are serialized at a time.
const STEP_BYTES: usize = 64 << 10;

/// Writes the files of a backup to `to`, and returns the manifest that is still to be written.
pub(super) fn copy(
    backup: &Backup,
    to: &Path,
    progress: &mut Progress,
) -> anyhow::Result<(Folder, Manifest)> {
    let began_ms = wall_ms();
    let (mut directories, logs) = Directories::read(&backup.from_data, progress)?;
    directories.check_outside(to)?;
    let (folder, notes) = last_request::begin(to, &backup.skip)?;
    progress.say("replaying the logs");
    let may_cut_back = !backup.keep_all_writes;
    let mut salvage = Salvage::new(&logs, &mut directories, may_cut_back, &backup.skip, notes)?;
    // The logs' memory is needed for the tables.
    drop(logs);
    for request in &backup.skip {
        ensure!(
            salvage.shards().get(&request.shard).is_some_and(|it| it.skipped.contains(request)),
            "the replay has met no request {request} that it can skip: check the id, and leave out \
             the directories whose snapshots include that entry"
        );
    }
    let cluster = salvage.record().cluster_id().to_string();
    let seed = salvage.record().hash_seed;
    let mut manifest = Manifest::new(&cluster, &random_id()?, seed, began_ms);
    manifest.settings = salvage.settings();
    let shards: Vec<ShardId> = salvage.shards().keys().copied().collect();
    let mut owners = Owners::default();
    // From the highest shard down, so each copy and its warnings go to the front of the manifest.
    for shard in shards.into_iter().rev() {
        progress.show(|| format!("shard {shard}: writing its snapshot"));
        let table = salvage.table(shard, &mut directories);
        let (end, mut table) = table.map_err(|reason| anyhow!("shard {shard}: {reason}"))?;
        // No reader of changes continues from a backup, so the effects that the shard kept can go.
        table.drop_longest_feed(usize::MAX);
        let (writer, _) = SnapshotWriter::new(shard, end, began_ms);
        let source = salvage.shards()[&shard].directory.map(|it| directories.name(it));
        let name = format!("shard-{shard}.snap");
        let file = write_table(&folder, &name, &mut table, writer)?;
        // No other replica can supply the file, so damage is fatal too.
        let verified = read_back(&folder, &name, file, progress)??;
        folder.keep(&name)?;
        let copy = verified.copy(&source.unwrap_or_default());
        // A shard without slots still owns the keys under prefixes that are pinned to it.
        let has_pins =
            table.last_move().is_some_and(|it| it.next.shards_with_pins().contains(&shard));
        let owns_keys = has_pins || !copy.slots.is_empty();
        let lines = warnings::of_shard(&salvage.shards()[&shard], &copy, owns_keys);
        manifest.warnings.splice(..0, lines.into_iter().chain(verified.warnings()));
        if shard != META {
            owners.add(shard, table.last_move());
            manifest.shards.insert(0, copy);
            continue;
        }
        manifest.users = Some(copy);
        users::keep_if_any(&folder, &mut manifest)?;
        users::add_functions(&table, &mut manifest)?;
    }
    last_request::end(&folder)?;
    // The logs may end on different sides of a move of keys. Only then does a restore need the
    // owners.
    let outdated = owners.outdated(manifest.shards.iter().map(|copy| copy.shard));
    manifest.warnings.extend(outdated.iter().copied().map(warnings::of_outdated));
    manifest.owners = (!outdated.is_empty()).then_some(owners);
    check::check_slots(&manifest)?;
    ensure!(
        manifest.shards.iter().any(|copy| copy.index > 0),
        "no shard with keys has a usable replica here: name other directories\n  {}",
        manifest.warnings.join("\n  ")
    );
    manifest.warnings.extend(warnings::of_transactions(salvage.partial_transactions()));
    manifest.ended = utc(wall_ms());
    Ok((folder, manifest))
}

/// Writes a table as a snapshot to the temporary file of `name`.
fn write_table(
    folder: &Folder,
    name: &str,
    table: &mut Machine,
    mut writer: SnapshotWriter,
) -> anyhow::Result<std::fs::File> {
    let mut file = folder.create(name)?;
    let mut content = Vec::new();
    let mut append = |bytes: Vec<u8>| file.write_all(&bytes).context(format!("can't write {name}"));
    table.start_snapshot();
    while table.is_writing_snapshot() {
        if let Some(part) = table.walk_snapshot(STEP_BYTES, &mut content).part {
            append(writer.chunk(&content, part.slots))?;
            content.clear();
        }
    }
    append(writer.finish().0)?;
    Ok(file)
}
