//! Deletes the files that `--keep` no longer needs, and the remains of unfinished bases.
//!
//! `bases.rs` calls [`Retention::apply`] after each check of the store. `admission.rs` calls it if
//! the store refuses the archive lease, since the store may be full.
//!
//! # Invariants
//! - Old files go only before a complete base that is itself older than `--keep`. So the only base
//!   and its changes always stay.
//! - One more old base stays, since a restore may be reading it, unless the store refuses writes.
//! - A base loses its manifest first, so an interrupted deletion leaves no base that looks
//!   complete.
//! - A leap of the clock into the future counts only after an hour.

use std::time::Duration;

use flotilla_archive::{BaseBackup, Point};
use flotilla_cli::progress::mib;
use flotilla_server::utc;

use super::Shared;
use crate::archive::catalog::{Archive, FIRST};
use crate::archive::store::Listed;
use crate::backup::MANIFEST;
use crate::print::count;

/// Clocks that leap ahead count only after this time, so a passing error deletes no history.
const LEAP_TRUSTED_AFTER: Duration = Duration::from_hours(1);
/// A smaller difference from the expected time is no leap.
const LEAP_MS_MIN: u64 = 60_000;

/// The state between two deletions.
#[derive(Default)]
pub(super) struct Retention {
    /// The last plausible time of day, and the time of the process back then.
    trusted: Option<(u64, Duration)>,
    /// All files before this point are deleted.
    deleted: Point,
    /// Whether the log has the advice on a full store.
    has_advised: bool,
}

impl Retention {
    /// Deletes all that may go now. No base must be on its way to the store, since such a base
    /// looks unfinished.
    pub(super) fn apply(
        &mut self,
        shared: &Shared,
        archive: &mut Archive<'_>,
    ) -> anyhow::Result<()> {
        let is_refusing = std::mem::take(&mut shared.state().is_store_refusing);
        delete_unfinished(shared, archive, is_refusing)?;
        if is_refusing
            && let [only] = archive.catalog.bases[..]
            && !std::mem::replace(&mut self.has_advised, true)
        {
            shared.say(&format!(
                "warning: the store refuses writes, and no --keep deletes the only base or its \
                 changes. If the store is full, give it room for another base of about {}",
                mib(only.bytes)
            ));
        }
        let Some(keep_ms) = shared.options.keep_ms else { return Ok(()) };
        let now_ms = self.now_ms(shared);
        let found = archive.catalog.restorable();
        // A full store needs the room of the spare base.
        let spare = usize::from(!is_refusing);
        // `kept` is the oldest base that must stay. Without one, nothing may go.
        let Some(kept) = found.oldest_kept(now_ms.saturating_sub(keep_ms), now_ms, spare) else {
            return Ok(());
        };
        if self.deleted < kept.start() {
            delete_before(shared, archive, *kept)?;
            self.deleted = kept.start();
        }
        Ok(())
    }

    /// The time of day by which files age. During a leap of the clock, returns the earlier of the
    /// clock's time and the expected time.
    fn now_ms(&mut self, shared: &Shared) -> u64 {
        let wall_ms = shared.store.host.wall_ms();
        // At the start, the archive's end is the only time to compare with. So after a long pause
        // of the archiver, the present counts as a leap too.
        let first = || (shared.state().found_ms.unwrap_or(wall_ms), shared.now());
        let (trusted_ms, trusted_at) = *self.trusted.get_or_insert_with(first);
        let elapsed = shared.now().saturating_sub(trusted_at);
        let expected_ms = trusted_ms + elapsed.as_millis() as u64;
        if wall_ms.abs_diff(expected_ms) >= LEAP_MS_MIN && elapsed < LEAP_TRUSTED_AFTER {
            return expected_ms.min(wall_ms);
        }
        self.trusted = Some((wall_ms, shared.now()));
        wall_ms
    }
}

/// Deletes the bases before `kept`, and the segments that a replay from `kept` does not need.
fn delete_before(
    shared: &Shared,
    archive: &mut Archive<'_>,
    kept: BaseBackup,
) -> anyhow::Result<()> {
    archive.list(FIRST..=kept.start())?;
    let bases = archive.base_files.range(..kept.start());
    let segments = archive.catalog.segments.iter().filter(|(it, _)| it.finish() <= kept.start());
    let what = format!(
        "{} and {} from before {}, as --keep says",
        count(bases.clone().count(), "base"),
        count(segments.clone().count(), "segment"),
        utc(kept.time_ms)
    );
    let mut files: Vec<Listed> = bases.flat_map(|(_, files)| files.clone()).collect();
    files.extend(segments.map(|(segment, bytes)| (segment.name(), *bytes)));
    delete(shared, files, &what)
}

/// Deletes bases without a manifest. Such a base stays until a later one is complete, unless the
/// store needs its room.
fn delete_unfinished(
    shared: &Shared,
    archive: &mut Archive<'_>,
    needs_room: bool,
) -> anyhow::Result<()> {
    let newest = archive.catalog.bases.last().map(BaseBackup::start);
    let unfinished = archive.base_files.extract_if(.., |start, files| {
        (needs_room || Some(*start) < newest) && !files.iter().any(|(it, _)| it.ends_with(MANIFEST))
    });
    for (start, files) in unfinished {
        delete(shared, files, &format!("the unfinished base {}", BaseBackup::folder_at(start)))?;
    }
    Ok(())
}

/// Deletes files, and logs them as `what`. The manifests go first, so that no base is ever listed
/// without its files.
fn delete(shared: &Shared, files: Vec<Listed>, what: &str) -> anyhow::Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    shared.say(&format!("deleting {what}: {}", mib(files.iter().map(|(_, bytes)| bytes).sum())));
    let names = files.into_iter().map(|(name, _)| name);
    let (manifests, others): (Vec<_>, Vec<_>) = names.partition(|name| name.ends_with(MANIFEST));
    shared.store.delete(&manifests)?;
    shared.store.delete(&others)
}
