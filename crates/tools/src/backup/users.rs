//! The users of a backup, its settings of eviction, its groups and its search indexes. They stay in
//! a snapshot of shard 0, so that the manifest, which `--json` prints, has no password hashes.

use std::path::Path;

use anyhow::Context as _;
use flotilla_kv::cache_settings::CacheSettings;
use flotilla_kv::{ArgsBuf, DocumentKind, Restorer};
use flotilla_shard::sharding::{Sharding, from_json};
use flotilla_storage::SnapshotReader;

use super::folder::Folder;
use super::{Manifest, ShardCopy};
use crate::indexes::Indexes;
use crate::read_only::ReadOnly;

/// A user that `ACL SETUSER` has created or changed.
pub(crate) struct User {
    pub(crate) name: Vec<u8>,
    /// The rules as in `ACL LIST`, with hashes for passwords.
    pub(crate) rules: Vec<u8>,
}

/// The parts of shard 0 that a restore sets.
#[derive(Default)]
pub(crate) struct Documents {
    pub(crate) users: Vec<User>,
    pub(crate) cache: CacheSettings,
    /// The placement of keys, if it has groups, forbidden prefixes or its own `split-after`.
    pub(crate) sharding: Option<Sharding>,
    pub(crate) indexes: Indexes,
}

/// Adds the copy of shard 0 to the manifest, or removes its file if a restore needs none of it.
pub(super) fn keep_if_any(
    folder: &Folder,
    meta: ShardCopy,
    manifest: &mut Manifest,
) -> anyhow::Result<()> {
    let name = meta.file.clone();
    manifest.users = Some(meta);
    let Documents { users, cache, sharding, indexes } =
        read_documents(folder.path(), manifest, &[])?;
    if users.is_empty() && !cache.evicts() && sharding.is_none() && indexes.is_empty() {
        manifest.users = None;
        folder.remove(&name)?;
    }
    Ok(())
}

/// Reads the documents of the backup in `directory`. An archive's `later` items replace them.
pub(crate) fn read_documents(
    directory: &Path,
    manifest: &Manifest,
    later: &[ArgsBuf],
) -> anyhow::Result<Documents> {
    let mut documents = read_meta(directory, manifest)?.unwrap_or_default();
    for item in later {
        documents.replace(item.as_args()).map_err(anyhow::Error::msg)?;
    }
    let users = documents.iter(DocumentKind::Users);
    let users = users.map(|(name, rules)| User { name: name.to_vec(), rules: rules.to_vec() });
    let sharding = documents.sharding().1.map(|it| from_json(it).context("the groups are damaged"));
    Ok(Documents {
        users: users.collect(),
        cache: CacheSettings::of(&documents),
        sharding: sharding.transpose()?.filter(has_choices),
        indexes: Indexes::of(&documents),
    })
}

fn read_meta(
    directory: &Path,
    manifest: &Manifest,
) -> anyhow::Result<Option<flotilla_kv::Documents>> {
    let Some(ShardCopy { file, .. }) = &manifest.users else { return Ok(None) };
    let damaged = || format!("{file} is damaged");
    let mut disk = ReadOnly::new(directory);
    let (_, reader) = SnapshotReader::open(&mut disk, file)?;
    let mut restorer = Restorer::new(manifest.seed()?);
    for number in 0..reader.chunks() {
        let chunk = reader.read(&mut disk, number)?.with_context(damaged)?;
        restorer.chunk(&chunk).with_context(damaged)?;
    }
    Ok(restorer.finish().with_context(damaged)?.documents().cloned())
}

fn has_choices(sharding: &Sharding) -> bool {
    !sharding.groups.is_empty()
        || !sharding.forbidden.is_empty()
        || !crate::settings::chosen_in(sharding).is_empty()
}
