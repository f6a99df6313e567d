//! Takes an archive's bases, and deletes the files that are older than `--keep`.

use std::io::ErrorKind;

use anyhow::ensure;
use flotilla_archive::{Base, Head, Segment};
use flotilla_cli::login::Login;
use flotilla_cli::progress::{Progress, mib};
use flotilla_server::{utc, wall_ms};

use super::archiver::say;
use super::catalog::{base_file, base_of};
use super::link::Source;
use super::spool::Spool;
use super::store::Store;
use crate::arguments::Backup;
use crate::backup::{self, MANIFEST};

const DAY_MS: u64 = 86_400_000;
/// A base is due once the changes since the last one exceed both its size and this.
const CHANGED_BYTES_MIN: u64 = 1 << 30;

/// The state of the thread that takes bases.
pub(super) struct Bases {
    store: Store,
    at: String,
    login: Login,
    cluster: String,
    keep_ms: Option<u64>,
    mib_per_second: u64,
    /// The chain's last base, and the value of [`Head::bytes`] at which the next one is due.
    last: Option<(Base, u64)>,
}

impl Bases {
    pub(super) fn new(backup: &Backup, store: Store, source: &Source) -> Self {
        if let Some(warning) = backup.keep.warning(backup.yes) {
            say(&warning);
        }
        Self {
            store,
            at: source.addresses.join(","),
            login: source.login.clone(),
            cluster: source.cluster.clone(),
            keep_ms: backup.keep.ms(backup.yes),
            mib_per_second: backup.mib_per_second,
            last: None,
        }
    }

    /// Takes a base if one is due.
    pub(super) fn keep_up(&mut self, spool: &Spool) -> anyhow::Result<()> {
        let Some(head) = spool.archiver().head() else { return Ok(()) };
        if self.last.as_ref().is_none_or(|(base, _)| base.chain != head.chain) {
            self.last = self.find_last(head)?;
        }
        let is_due = self.last.as_ref().is_none_or(|(base, due_bytes)| {
            head.bytes > *due_bytes
                || head.end >= base.after + self.keep_ms.unwrap_or(DAY_MS).min(DAY_MS)
        });
        if is_due {
            let base = self.take(spool, head)?;
            let due_bytes = head.bytes + base.bytes.max(CHANGED_BYTES_MIN);
            self.last = Some((base, due_bytes));
        }
        spool.archiver().on_base(head.chain);
        if is_due { self.delete_old() } else { Ok(()) }
    }

    /// The last base of a chain, unless a gap has followed it.
    fn find_last(&self, head: Head) -> anyhow::Result<Option<(Base, u64)>> {
        Ok(self.store.catalog()?.last_base(head.chain).map(|(base, changed)| {
            (base.clone(), base.bytes.max(CHANGED_BYTES_MIN).saturating_sub(changed))
        }))
    }

    /// Every change up to the head was committed before the backup begins, so the backup has it.
    fn take(&mut self, spool: &Spool, head: Head) -> anyhow::Result<Base> {
        let directory = spool.base_directory();
        let clear = || match std::fs::remove_dir_all(&directory) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
        clear()?;
        self.at = crate::restore::addresses(&self.at, &self.login)?.join(",");
        let cluster = (&self.at[..], self.login.clone());
        let manifest =
            backup::take(cluster, &directory, self.mib_per_second, &mut Progress::new())?;
        ensure!(manifest.cluster == self.cluster, "{} belongs to another cluster", self.at);
        let base = base_of(head.chain, head.end, &manifest);
        self.store.put_backup(&directory, &base.folder())?;
        clear()?;
        let (size, time) = (mib(base.bytes), utc(base.time_ms));
        say(&format!("stored a base of {size}: every moment from {time} on can be restored"));
        Ok(base)
    }

    /// Deletes the manifests first, so that no base is ever listed without its files.
    fn delete_old(&self) -> anyhow::Result<()> {
        let Some(keep_ms) = self.keep_ms else { return Ok(()) };
        let catalog = self.store.catalog()?;
        let Some(kept) = catalog.oldest_kept(wall_ms().saturating_sub(keep_ms)) else {
            return Ok(());
        };
        let start_of = |name: &str| {
            let of_base = base_file(name).map(|(chain, after, _)| (chain, after));
            of_base.or(Segment::of_name(name).map(|it| (it.chain, it.after)))
        };
        let names = self.store.files("")?.into_iter().map(|(name, _)| name);
        let old =
            names.filter(|name| start_of(name).is_some_and(|it| it < (kept.chain, kept.after)));
        let (manifests, others): (Vec<_>, Vec<_>) = old.partition(|name| name.ends_with(MANIFEST));
        let files = manifests.len() + others.len();
        if files > 0 {
            say(&format!("--keep: deleting {files} files from before {}", utc(kept.time_ms)));
        }
        self.store.delete(manifests).and_then(|()| self.store.delete(others))
    }
}
