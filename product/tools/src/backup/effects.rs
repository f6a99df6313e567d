//! The effects that a shard's snapshot keeps for readers (P38).
//!
//! A restore needs none of them, so a backup strips them from a file in which they take much room.
//! The index of the last entry with effects stays in the file. A restore from an archive reads that
//! index, to learn how far into the stream of changes its base backup reaches.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use anyhow::Context as _;
use flotilla_kv::changes::Indexes;
use flotilla_kv::snapshot::EffectFilter;
use flotilla_storage::{SnapshotReader, SnapshotWriter};

use super::Manifest;
use super::folder::{Folder, part};
use crate::read_only::ReadOnly;

/// Effects are worth a rewrite if they make up more than one in so many bytes of the file.
const STRIPPED_PART: u64 = 20;

/// Rewrites the temporary file of `name` without its effects, and returns the resulting file. While
/// a reader is away, they can be many times the size of the keys.
pub(super) fn strip(folder: &Folder, name: &str, file: File) -> anyhow::Result<File> {
    let part = part(name);
    // The verification that follows reports a damaged file.
    let bytes = survey(folder.path(), &part).map_or(0, |(bytes, _)| bytes);
    if bytes <= file.metadata()?.len() / STRIPPED_PART {
        return Ok(file);
    }
    let mut disk = ReadOnly::new(folder.path());
    let (meta, reader) = SnapshotReader::open(&mut disk, &part)?;
    let (mut writer, _) = SnapshotWriter::new(reader.shard(), meta, reader.digest());
    let mut stripped = tempfile::Builder::new().suffix(&part).tempfile_in(folder.path())?;
    let mut filter = EffectFilter::default();
    let failed = || format!("can't write {name}");
    for number in 0..reader.chunks() {
        // A damaged file stays as it is, for the verification to reject.
        let Ok(Some(chunk)) = reader.read(&mut disk, number) else { return Ok(file) };
        let kept = filter.strip(&chunk)?;
        if !kept.is_empty() {
            stripped.write_all(&writer.chunk(&kept, reader.slots(number))).with_context(failed)?;
        }
    }
    stripped.write_all(&writer.finish().0).with_context(failed)?;
    stripped.persist(folder.path().join(&part)).with_context(failed)
}

/// The last entry with effects of each shard in a backup. A shard that keeps no effects is left
/// out.
pub(crate) fn last_effects(directory: &Path, manifest: &Manifest) -> anyhow::Result<Indexes> {
    let mut indexes = Indexes::new();
    for copy in manifest.copies() {
        let (_, last) = survey(directory, &copy.file)?;
        indexes.extend(last.map(|index| (copy.shard, index)));
    }
    Ok(indexes)
}

/// Returns the bytes of a snapshot's effects, and its last entry with any. The effects lie before
/// the keys, so this reads only the file's start.
fn survey(directory: &Path, name: &str) -> anyhow::Result<(u64, Option<u64>)> {
    let mut disk = ReadOnly::new(directory);
    let (_, reader) = SnapshotReader::open(&mut disk, name)?;
    let mut filter = EffectFilter::default();
    let mut bytes = 0;
    let mut number = 0;
    while !filter.is_done()
        && let Some(chunk) = reader.read(&mut disk, number)?
    {
        bytes += chunk.len() - filter.strip(&chunk)?.len();
        number += 1;
    }
    Ok((bytes as u64, filter.last_effect()))
}
