//! Verifies a backup: a manifest, and a snapshot file for each shard.
//!
//! Checksums cover every byte, and the hash that the state machine computed covers each shard as a
//! whole. The manifest's entry for a shard must equal what the file gives, so no file of another
//! backup passes. A backup verifies each file as it arrives, and a restore calls [`check`] before
//! it writes a key. [`read_through`] is also how restores and exports read a backup's keys.

use std::path::Path;

use anyhow::{Context as _, bail};
use flotilla_cli::progress::Progress;
use flotilla_kv::snapshot::MisplacedKeys;
use flotilla_kv::{Audit, Audited, SnapshotItem};
use flotilla_rdb::shown;
use flotilla_shard::SLOTS;
use flotilla_storage::{SnapshotFile, SnapshotReader};

use super::manifest::{Manifest, ShardCopy};
use crate::read_only::ReadOnly;

/// A shard snapshot that has passed verification.
pub(crate) struct Verified {
    pub(super) file: SnapshotFile,
    /// The snapshot's index, clock, slots and sums of keys.
    pub(super) audited: Audited,
    /// The keys that an old version has stored under another key's slot, where no client finds
    /// them.
    misplaced: MisplacedKeys,
}

impl Verified {
    /// Describes the snapshot, which came from `node`.
    pub(crate) fn copy(&self, node: &str) -> ShardCopy {
        ShardCopy::new(&self.file, &self.audited, node)
    }

    /// A line for each key that a restore leaves out.
    pub(super) fn warnings(&self) -> Vec<String> {
        let shard = self.file.shard;
        let line = |(database, key): &(u8, Vec<u8>)| {
            format!(
                "shard {shard}: the key {} of database {database} is LEFT OUT: before feature \
                 level 4, SORT, GEORADIUS or COPY has stored it where no client can read it; \
                 repeat that command if you need its result",
                shown(key)
            )
        };
        let mut lines: Vec<String> = self.misplaced.named.iter().map(line).collect();
        let unnamed = self.misplaced.count - lines.len() as u64;
        if unnamed > 0 {
            lines.push(format!("shard {shard}: {unnamed} more such keys are LEFT OUT"));
        }
        lines
    }
}

/// Reads a whole shard snapshot and passes each key to `on_key`. After each chunk, calls `on_chunk`
/// with the number of chunks read and the total. The file counts as verified only at the end, so
/// `on_key` may see keys of a damaged file.
///
/// # Errors
/// The file is damaged, in which case the error names the file, or `on_key` failed.
pub(crate) fn read_through(
    directory: &Path,
    name: &str,
    on_chunk: &mut dyn FnMut(u32, u32),
    on_key: &mut dyn FnMut(&SnapshotItem<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<Verified> {
    let mut disk = ReadOnly::new(directory);
    let (_, reader) = SnapshotReader::open(&mut disk, name)
        .with_context(|| directory.join(name).display().to_string())?;
    let mut audit = Audit::new();
    let mut number = 0;
    while let Some(chunk) = reader.read(&mut disk, number)? {
        // The audit's callback can't fail, so the first error waits here until the chunk ends.
        let mut outcome = Ok(());
        audit
            .read(&chunk, &mut |item| {
                if outcome.is_ok() {
                    outcome = on_key(item);
                }
            })
            .with_context(|| format!("{name} is damaged in chunk {number}"))?;
        outcome?;
        number += 1;
        on_chunk(number, reader.chunks());
    }
    let misplaced = audit.misplaced_keys().clone();
    let audited = audit.finish().with_context(|| format!("{name} is damaged"))?;
    if audited.applied_index != reader.index().0 {
        bail!("{name} is damaged: unexpected log index {}", audited.applied_index);
    }
    Ok(Verified { file: reader.file(), audited, misplaced })
}

/// Reads and verifies a whole backup. Each error names the file.
pub(crate) fn check(directory: &Path, progress: &mut Progress) -> anyhow::Result<Manifest> {
    let manifest = Manifest::read(directory)?;
    for shard in manifest.copies() {
        let name = &shard.file;
        let mut on_chunk = |read, all| {
            progress.show(|| format!("{name}: verified chunk {read} of {all}"));
        };
        let found = read_through(directory, name, &mut on_chunk, &mut |_| Ok(()))?;
        if found.copy(&shard.node) != *shard || found.audited.hash_seed != manifest.seed()? {
            bail!("{name} is intact but does not match the backup's manifest");
        }
    }
    check_slots(&manifest)?;
    Ok(manifest)
}

/// Checks that every slot belongs to exactly one shard. A backup from data directories may end in
/// the middle of a move; its field `owners` then decides about each key.
pub(crate) fn check_slots(manifest: &Manifest) -> anyhow::Result<()> {
    if manifest.owners.is_some() {
        return Ok(());
    }
    let mut owners = vec![0_u32; usize::from(SLOTS)];
    for shard in &manifest.shards {
        for slot in shard.slots()? {
            let owners = owners.get_mut(usize::from(slot));
            *owners.context("a shard of the backup has a slot out of range")? += 1;
        }
    }
    match owners.iter().position(|&owners| owners != 1) {
        None => Ok(()),
        Some(slot) => bail!("slot {slot} is in {} shards of the backup", owners[slot]),
    }
}
