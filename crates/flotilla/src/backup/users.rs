//! The users of a backup, and its settings of eviction. They stay in a snapshot of shard 0, so that
//! the manifest, which `--json` prints, has no password hashes.

use std::path::Path;

use anyhow::Context as _;
use flotilla_kv::cache_settings::CacheSettings;
use flotilla_kv::{DocumentKind, Restorer};
use flotilla_storage::SnapshotReader;

use super::folder::Folder;
use super::{Manifest, ShardCopy};
use crate::read_only::ReadOnly;

/// A user that `ACL SETUSER` has created or changed.
pub(crate) struct User {
    pub(crate) name: Vec<u8>,
    /// The rules as in `ACL LIST`, with hashes for passwords.
    pub(crate) rules: Vec<u8>,
}

/// Adds the copy of shard 0 to the manifest, or removes its file if the shard has neither.
pub(super) fn keep_if_any(
    folder: &Folder,
    meta: ShardCopy,
    manifest: &mut Manifest,
) -> anyhow::Result<()> {
    let name = meta.file.clone();
    manifest.users = Some(meta);
    let (users, cache) = read_documents(folder.path(), manifest)?;
    if users.is_empty() && !cache.evicts() {
        manifest.users = None;
        folder.remove(&name)?;
    }
    Ok(())
}

/// Reads the users and the settings of eviction of the backup in `directory`.
pub(crate) fn read_documents(
    directory: &Path,
    manifest: &Manifest,
) -> anyhow::Result<(Vec<User>, CacheSettings)> {
    let Some(ShardCopy { file, .. }) = &manifest.users else { return Ok(Default::default()) };
    let damaged = || format!("{file} is damaged");
    let mut disk = ReadOnly::new(directory);
    let (_, reader) = SnapshotReader::open(&mut disk, file)?;
    let mut restorer = Restorer::new(manifest.seed()?);
    for number in 0..reader.chunks() {
        let chunk = reader.read(&mut disk, number)?.with_context(damaged)?;
        restorer.chunk(&chunk).with_context(damaged)?;
    }
    let meta = restorer.finish().with_context(damaged)?;
    let users = meta.documents().into_iter().flat_map(|it| it.iter(DocumentKind::Users));
    let users = users.map(|(name, rules)| User { name: name.to_vec(), rules: rules.to_vec() });
    Ok((users.collect(), meta.documents().map(CacheSettings::of).unwrap_or_default()))
}
