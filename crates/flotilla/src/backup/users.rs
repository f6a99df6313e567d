//! The users of a backup. They stay in a snapshot of shard 0, so that the manifest, which `--json`
//! prints, has no password hashes.

use std::path::Path;

use anyhow::Context as _;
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

/// Adds the copy of shard 0 to the manifest, or removes its file if the shard has no users.
pub(super) fn keep_if_any(
    folder: &Folder,
    meta: ShardCopy,
    manifest: &mut Manifest,
) -> anyhow::Result<()> {
    let name = meta.file.clone();
    manifest.users = Some(meta);
    if read_users(folder.path(), manifest)?.is_empty() {
        manifest.users = None;
        folder.remove(&name)?;
    }
    Ok(())
}

/// Reads the users of the backup in `directory`.
pub(crate) fn read_users(directory: &Path, manifest: &Manifest) -> anyhow::Result<Vec<User>> {
    let Some(ShardCopy { file, .. }) = &manifest.users else { return Ok(Vec::new()) };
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
    Ok(users.map(|(name, rules)| User { name: name.to_vec(), rules: rules.to_vec() }).collect())
}
