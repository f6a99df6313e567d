//! The keys, functions and metadata to restore: those of a single backup, or of a point in time in
//! an archive.
//!
//! The other modules of a restore see both kinds through [`Contents`]. For an archive, the backup
//! is a base, and a [`PointInTime`] has the result of the later changes (`archive/moment.rs`). The
//! files are verified before a `Contents` exists, and are read anew for each pass over the keys.
//!
//! [`Contents::each_key`] gives each key once. It skips the base's version of a key that was
//! replayed, and the stale copy of a key that two shards have after a partial move
//! (`backup/owners.rs`).

use anyhow::{bail, ensure};
use flotilla_cli::progress::Progress;
use flotilla_kv::{KeySums, SnapshotItem};
use flotilla_server::utc;

use super::pipe::Pipe;
use crate::archive::choice::{Wanted, rebuild};
use crate::archive::is_archive;
use crate::archive::moment::{PointInTime, Rebuilt};
use crate::archive::store::{Fetched, Store};
use crate::backup::{Manifest, RestoredMetadata, check, read_metadata, read_through, warnings};
use crate::indexes::Indexes;

/// A verified backup, and perhaps the later changes.
pub(crate) struct Contents {
    pub(super) backup: Fetched,
    pub(super) manifest: Manifest,
    /// `None` for a single backup.
    pub(crate) moment: Option<PointInTime>,
}

impl Contents {
    /// Fetches and verifies the backup or archive in a store. Without `wanted`, an archive gives
    /// its end.
    pub(crate) fn read(
        store: &Store,
        wanted: Option<Wanted>,
        progress: &mut Progress,
    ) -> anyhow::Result<Self> {
        if is_archive(store)? {
            let Rebuilt { backup, manifest, moment } =
                rebuild(store, wanted.unwrap_or(Wanted::End), progress)?;
            return Ok(Self { backup, manifest, moment: Some(moment) });
        }
        let backup = store.fetch_backup("", progress)?;
        let manifest = check(&backup.directory, progress)?;
        ensure!(
            wanted.is_none(),
            "{} is a single backup, begun {}. Other moments need an archive of `flotilla backup \
             --follow`",
            store.shown,
            manifest.began
        );
        Ok(Self { backup, manifest, moment: None })
    }

    /// Tells these contents from all others: the backup's id, and for an archive `+END+BASE`. The
    /// restore's marker key has this id.
    pub(super) fn id(&self) -> String {
        let end = self.moment.as_ref().map(|it| format!("+{}+{}", it.end, it.base.after));
        self.manifest.id.clone() + &end.unwrap_or_default()
    }

    /// The point in time and the base in an id of [`Contents::id`]; `None` for a single backup.
    pub(super) fn point_in_time_of(id: &str) -> Option<Wanted> {
        let [_, end, base] = id.split('+').collect::<Vec<_>>()[..] else { return None };
        Some(Wanted::Again { end: end.parse().ok()?, base: base.parse().ok()? })
    }

    /// The users, the indexes, and the settings of caches and groups. Adds a warning if they may be
    /// outdated.
    pub(crate) fn metadata(&mut self) -> anyhow::Result<RestoredMetadata> {
        if let Some(moment) = self.moment.as_mut().filter(|moment| moment.lacks_settings) {
            moment.warnings.insert(format!(
                "users, passwords and settings are those of the base of {}: an archive of format \
                 1, of a cluster below feature level 4, or of a user without +acl|list, lacks \
                 their later changes. Check ACL LIST and `flotilla set`",
                self.manifest.began
            ));
        }
        self.read_metadata()
    }

    /// The search indexes and their aliases.
    pub(super) fn indexes(&self) -> anyhow::Result<Indexes> {
        Ok(self.read_metadata()?.indexes)
    }

    fn read_metadata(&self) -> anyhow::Result<RestoredMetadata> {
        let later = self.moment.as_ref().map_or(&[][..], |moment| &moment.metadata);
        let mut metadata = read_metadata(&self.backup.directory, &self.manifest, later)?;
        // These versions from just before a flush add and change indexes, but drop none: a drop may
        // be the flush's own.
        for item in self.moment.iter().flat_map(|moment| &moment.late_indexes) {
            let mut late = flotilla_kv::Metadata::default();
            late.replace(item.as_args()).map_err(anyhow::Error::msg)?;
            metadata.indexes.extend(Indexes::of(&late));
        }
        Ok(metadata)
    }

    /// The sums over all keys, also those that `each_key` leaves out as superseded.
    pub(super) fn totals(&self) -> anyhow::Result<KeySums> {
        if self.moment.is_none() {
            return self.manifest.totals();
        }
        let mut sums = KeySums::default();
        self.each_key(&mut |item| {
            sums.add_item(item);
            Ok(())
        })?;
        Ok(sums)
    }

    /// Passes each key to `visit`, also those that have expired. Returns the sums of the keys that
    /// were skipped because a partial move has superseded them.
    pub(crate) fn each_key(
        &self,
        visit: &mut dyn FnMut(&SnapshotItem<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<KeySums> {
        let mut superseded = KeySums::default();
        let owners = self.manifest.owners.as_ref();
        for shard in &self.manifest.shards {
            read_through(&self.backup.directory, &shard.file, &mut |_, _| (), &mut |item| {
                if owners.is_some_and(|it| it.is_superseded(shard.shard, item.key())) {
                    superseded.add_item(item);
                } else if self.moment.as_ref().is_none_or(|it| !it.touched.contains(item.key())) {
                    visit(item)?;
                }
                Ok(())
            })?;
        }
        self.moment.iter().try_for_each(|moment| moment.each_key(visit))?;
        Ok(superseded)
    }

    /// Loads the function libraries, in place of those of the same names.
    pub(super) fn restore_functions(&self, pipe: &mut Pipe) -> anyhow::Result<()> {
        let mut ask = |words: &[&[u8]]| match pipe.ask(words)?.as_error() {
            Some(error) => bail!("the functions can't be restored: {error}"),
            None => Ok(()),
        };
        if let Some(libraries) = self.moment.as_ref().and_then(|it| it.functions.as_ref()) {
            return libraries
                .iter()
                .try_for_each(|it| ask(&[b"FUNCTION", b"LOAD", b"REPLACE", it]));
        }
        let dump = self.manifest.functions()?;
        dump.map_or(Ok(()), |dump| ask(&[b"FUNCTION", b"RESTORE", &dump, b"REPLACE"]))
    }

    /// The time up to which every acknowledged write is included.
    pub(super) fn reached(&self) -> String {
        self.moment.as_ref().map_or_else(|| self.manifest.began.clone(), |it| utc(it.reached_ms))
    }

    /// The warnings of the backup, and of the replay.
    pub(super) fn warnings(&self) -> Vec<&String> {
        self.manifest
            .warnings
            .iter()
            .chain(self.moment.iter().flat_map(|it| &it.warnings))
            .collect()
    }

    /// The lines that follow the summary of a restore.
    pub(super) fn remarks(&self) -> String {
        let Some(moment) = &self.moment else { return warnings(&self.manifest) };
        let reached = format!(
            "reached {}, with every write that was acknowledged by then: the base of {}, and {} \
             later changes\n",
            self.reached(),
            self.manifest.began,
            moment.changes
        );
        self.warnings().into_iter().fold(reached, |text, line| text + "warning: " + line + "\n")
    }
}
