//! The users of a backup, its settings of eviction and its groups. They stay in a snapshot of shard
//! 0, so that the manifest, which `--json` prints, has no password hashes.

use std::path::Path;

use anyhow::Context as _;
use flotilla_kv::cache_settings::CacheSettings;
use flotilla_kv::{DocumentKind, Restorer};
use flotilla_shard::sharding::{Sharding, from_json};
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

/// The parts of shard 0 that a restore sets.
#[derive(Default)]
pub(crate) struct Documents {
    pub(crate) users: Vec<User>,
    pub(crate) cache: CacheSettings,
    /// The placement of keys, if it has groups, forbidden prefixes or its own `split-after`.
    pub(crate) sharding: Option<Sharding>,
}

/// Adds the copy of shard 0 to the manifest, or removes its file if a restore needs none of it.
pub(super) fn keep_if_any(
    folder: &Folder,
    meta: ShardCopy,
    manifest: &mut Manifest,
) -> anyhow::Result<()> {
    let name = meta.file.clone();
    manifest.users = Some(meta);
    let Documents { users, cache, sharding } = read_documents(folder.path(), manifest)?;
    if users.is_empty() && !cache.evicts() && sharding.is_none() {
        manifest.users = None;
        folder.remove(&name)?;
    }
    Ok(())
}

/// Reads the documents of the backup in `directory`.
pub(crate) fn read_documents(directory: &Path, manifest: &Manifest) -> anyhow::Result<Documents> {
    let Some(ShardCopy { file, .. }) = &manifest.users else { return Ok(Documents::default()) };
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
    let cache = meta.documents().map(CacheSettings::of).unwrap_or_default();
    let sharding = meta.documents().and_then(|it| it.sharding().1);
    let sharding = sharding.map(|bytes| from_json(bytes).with_context(damaged)).transpose()?;
    Ok(Documents { users: users.collect(), cache, sharding: sharding.filter(has_choices) })
}

fn has_choices(sharding: &Sharding) -> bool {
    !sharding.groups.is_empty()
        || !sharding.forbidden.is_empty()
        || sharding.leader_zone.is_some()
        || sharding.has_read_leases
        || sharding.sentinel_name.is_some()
        || sharding.split_after_ms != Sharding::founded(sharding.map.clone()).split_after_ms
}
