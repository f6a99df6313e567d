//! The keys and functions to restore: those of a backup, or of a moment in an archive.

use anyhow::{bail, ensure};
use flotilla_cli::progress::Progress;
use flotilla_kv::{KeySums, SnapshotItem};
use flotilla_server::utc;

use super::pipe::Pipe;
use crate::archive::is_archive;
use crate::archive::moment::{Moment, Wanted, rebuild};
use crate::archive::store::{Fetched, Store};
use crate::arguments::Restore;
use crate::backup::{Manifest, check, read_through, warnings};

/// A verified backup, and perhaps the later changes.
pub(super) struct Contents {
    pub(super) backup: Fetched,
    pub(super) manifest: Manifest,
    pub(super) moment: Option<Moment>,
}

impl Contents {
    pub(super) fn read(restore: &Restore, progress: &mut Progress) -> anyhow::Result<Self> {
        let store = Store::open(&restore.from)?;
        let flush = restore.before_flush.then_some(Wanted::BeforeFlush(restore.db));
        let wanted =
            restore.time.map(Wanted::Time).or(restore.before.map(Wanted::Before)).or(flush);
        if is_archive(&store)? {
            let (backup, manifest, moment) =
                rebuild(&store, wanted.unwrap_or(Wanted::End), progress)?;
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

    /// Tells these contents from all others.
    pub(super) fn id(&self) -> String {
        let end = self.moment.as_ref().map(|moment| format!("+{}", moment.end));
        self.manifest.id.clone() + &end.unwrap_or_default()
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

    /// Reads the keys. Returns the sums of those that a partial move has superseded.
    pub(super) fn each_key(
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

    /// The moment up to which every acknowledged write is included.
    pub(super) fn reached(&self) -> String {
        self.moment.as_ref().map_or_else(|| self.manifest.began.clone(), |it| utc(it.reached_ms))
    }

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
        moment.warnings.iter().fold(reached, |text, line| text + "warning: " + line + "\n")
    }
}
