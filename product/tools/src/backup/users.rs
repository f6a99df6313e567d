//! The metadata of a backup: its users, caches and quotas, groups of keys and search indexes.
//!
//! The metadata stays in a snapshot of the meta shard, so that the manifest, which `--json` prints,
//! has no password hashes. The manifest names that file in its field `users`. Restores and exports
//! read the file with [`read_metadata`].

use std::path::Path;

use anyhow::Context as _;
use flotilla_kv::cache_settings::CacheSettings;
use flotilla_kv::{ArgsBuf, Machine, MetadataKind, Restorer, WHOLE_SHARD};
use flotilla_resp::parse_value;
use flotilla_shard::sharding::{Sharding, from_json};
use flotilla_storage::SnapshotReader;

use super::folder::Folder;
use super::{Manifest, ShardCopy, functions};
use crate::indexes::Indexes;
use crate::read_only::ReadOnly;

/// A user that `ACL SETUSER` has created or changed.
pub(crate) struct User {
    pub(crate) name: Vec<u8>,
    /// The rules as in `ACL LIST`, with hashes for passwords.
    pub(crate) rules: Vec<u8>,
}

/// The parts of the meta shard that a restore sets.
#[derive(Default)]
pub(crate) struct RestoredMetadata {
    pub(crate) users: Vec<User>,
    pub(crate) cache: CacheSettings,
    /// The placement of keys, if it has groups, forbidden prefixes or its own `split-after`.
    pub(crate) sharding: Option<Sharding>,
    pub(crate) indexes: Indexes,
}

/// Removes the manifest's copy of the meta shard, with its file, if a restore needs none of it.
pub(super) fn keep_if_any(folder: &Folder, manifest: &mut Manifest) -> anyhow::Result<()> {
    let Some(name) = manifest.users.as_ref().map(|meta| meta.file.clone()) else { return Ok(()) };
    let RestoredMetadata { users, cache, sharding, indexes } =
        read_metadata(folder.path(), manifest, &[])?;
    let has_settings = cache != CacheSettings::default();
    if users.is_empty() && !has_settings && sharding.is_none() && indexes.is_empty() {
        manifest.users = None;
        folder.remove(&name)?;
    }
    Ok(())
}

/// Reads the metadata of the backup in `directory`. Each of an archive's `later` items replaces one
/// whole part, such as all users.
pub(crate) fn read_metadata(
    directory: &Path,
    manifest: &Manifest,
    later: &[ArgsBuf],
) -> anyhow::Result<RestoredMetadata> {
    let mut metadata = read_meta(directory, manifest)?.unwrap_or_default();
    for item in later {
        metadata.replace(item.as_args()).map_err(anyhow::Error::msg)?;
    }
    let users = metadata.iter(MetadataKind::Users);
    let users = users.map(|(name, rules)| User { name: name.to_vec(), rules: rules.to_vec() });
    let sharding = metadata.sharding().1.map(|it| from_json(it).context("the groups are damaged"));
    Ok(RestoredMetadata {
        users: users.collect(),
        cache: CacheSettings::of(&metadata),
        sharding: sharding.transpose()?.filter(has_choices),
        indexes: Indexes::of(&metadata),
    })
}

/// Loads the snapshot of the meta shard; `None` if the backup has none, or one without metadata.
pub(crate) fn read_meta(
    directory: &Path,
    manifest: &Manifest,
) -> anyhow::Result<Option<flotilla_kv::Metadata>> {
    let Some(ShardCopy { file, .. }) = &manifest.users else { return Ok(None) };
    Ok(load(directory, file, manifest.seed()?)?.metadata().cloned())
}

/// Loads a snapshot of the meta shard.
pub(super) fn load(directory: &Path, file: &str, hash_seed: u64) -> anyhow::Result<Machine> {
    let damaged = || format!("{file} is damaged");
    let mut disk = ReadOnly::new(directory);
    let (_, reader) = SnapshotReader::open(&mut disk, file)?;
    let mut restorer = Restorer::new(hash_seed);
    for number in 0..reader.chunks() {
        let chunk = reader.read(&mut disk, number)?.with_context(damaged)?;
        restorer.chunk(&chunk).with_context(damaged)?;
    }
    restorer.finish().with_context(damaged)
}

/// Puts the function libraries of the meta shard into the manifest.
pub(super) fn add_functions(meta: &Machine, manifest: &mut Manifest) -> anyhow::Result<()> {
    let mut read = |words: &[&[u8]]| {
        let mut reply = Vec::new();
        meta.read(ArgsBuf::from_slices(words).as_args(), WHOLE_SHARD, 0, 0, &mut reply);
        Ok(parse_value(&reply)?.context("shard 0 gave no reply")?.0)
    };
    if meta.metadata().is_some()
        && let Some(payload) = functions(&mut read)?
    {
        manifest.set_functions(&payload);
    }
    Ok(())
}

/// Whether the placement of keys has anything that a restore passes on.
fn has_choices(sharding: &Sharding) -> bool {
    !sharding.groups.is_empty()
        || !sharding.forbidden.is_empty()
        || !crate::settings::chosen_in(sharding).is_empty()
}
