//! The archiver's task that checks the store, takes base backups, and deletes old files.
//!
//! The task works only while the archiver holds the archive lease. Every ten intervals, the task
//! lists the store, and tells the archiver what can be restored. The task then takes a base if
//!
//! - the archive's end can't be restored, as in a new chain or after a lost file;
//! - the last base is a day old, or older than `--keep`;
//! - or the changes since the last base exceed both that base's size and 1 GiB.
//!
//! An *interval* is the archiver's `--interval`, the time between two uploads. A [`Point`] is a
//! position in a chain, and names the folder of the base that begins there.
//!
//! # Invariants
//! - No two uploads of a base use the same folder.
//! - Retention runs on this task, so it never meets a base that is being uploaded.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::Context as _;
use flotilla_archive::{BaseBackup, Point, Segment};
use flotilla_cli::progress::{Progress, mib};
use flotilla_server::utc;

use super::retention::Retention;
use super::{Continuity, Duty, IDLE, Shared, Task, lease};
use crate::archive::catalog::{Archive, LAST, Manifests, base_of};

/// The pause while no base is due, or none may begin.
const NO_BASE_PAUSE: Duration = IDLE.saturating_mul(4);
const DAY_MS: u64 = 86_400_000;
/// A base is due once the changes since the last one exceed both its size and this.
const CHANGED_BYTES_MIN: u64 = 1 << 30;
/// The time between two checks is so many intervals, up to a limit.
const CHECK_INTERVALS: u32 = 10;
const CHECK_EVERY_MAX: Duration = Duration::from_mins(10);
/// One request lists so many segments. A longer listing is left out of some checks, so that each
/// check costs about one such request.
const LISTED_PER_REQUEST: usize = 1_000;
/// The number and the bytes of the segments that one check reads. A base that is due waits for
/// these reads.
const READ_MAX: usize = 128;
const READ_BYTES_MAX: u64 = 4 << 20;
/// The pause after a failed base doubles between these limits, since a base may cost much.
const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_mins(2);
/// A base counts as failing once the next one is due, but not before this time.
const BASE_TIME_MIN: Duration = Duration::from_mins(10);

/// The state of the task. Times count from the start of the process.
#[derive(Default)]
pub(super) struct Bases {
    manifests: Manifests,
    retention: Retention,
    /// The time of the next check.
    check_at: Duration,
    /// The checks that may still pass without a listing of the segments.
    quick_checks: usize,
    newest: Option<Newest>,
    /// The highest point at which a base was begun. A late write of that attempt would damage a
    /// second base in the same folder.
    begun: Option<Point>,
    /// No base begins before this time.
    retry_at: Duration,
    backoff: Duration,
}

/// The last base, and the time and the number of changed bytes at which the next one is due.
struct Newest {
    base: BaseBackup,
    due_at: Duration,
    /// A value of the archiver's count `changed_bytes`.
    due_bytes: u64,
}

impl Task for Bases {
    fn step(&mut self, shared: &Shared) -> anyhow::Result<Duration> {
        if !shared.holds_lease() {
            return Ok(IDLE);
        }
        if self.check_at <= shared.now() {
            self.check_and_delete(shared)?;
        }
        if !self.needs_base(shared) {
            // An earlier failure no longer matters to the cluster's health.
            return shared.note_duty(Duty::Base, Ok(())).map(|()| NO_BASE_PAUSE);
        }
        let Some(start) = self.next_start(shared) else { return Ok(NO_BASE_PAUSE) };
        let time_max = Duration::from_millis(base_every_ms(shared)).max(BASE_TIME_MIN);
        shared.state().duties.begin_base(&*shared.store.host, time_max);
        let taken = self.take(shared, start);
        self.backoff = match taken {
            Ok(()) => Duration::ZERO,
            Err(_) => (2 * self.backoff).clamp(BACKOFF_MIN, BACKOFF_MAX),
        };
        self.retry_at = shared.now() + self.backoff;
        // Only a check makes the new base count.
        self.check_at = Duration::ZERO;
        shared.note_duty(Duty::Base, taken.context("the base has failed"))?;
        Ok(Duration::ZERO)
    }
}

impl Bases {
    fn check_and_delete(&mut self, shared: &Shared) -> anyhow::Result<()> {
        let checked = self.check(shared).context("can't check the archive");
        let mut archive = shared.note_duty(Duty::Check, checked)?;
        let deleted = self.retention.apply(shared, &mut archive);
        shared.note_duty(Duty::Deletion, deleted.context("can't delete old files"))
    }

    /// Lists the store, and returns the archive as it was found. Fails if another archiver has
    /// taken the archive over.
    fn check<'a>(&mut self, shared: &'a Shared) -> anyhow::Result<Archive<'a>> {
        // The store must have these segments. A later upload might be missing from the listing
        // without being lost, so this comes first.
        let stored = shared.state().archiver.stored().map_or_default(Segment::finish);
        let mut archive = Archive::look(&shared.store, &mut self.manifests)?;
        lease::check(shared, archive.record.as_ref())?;
        archive.catalog.evidence = archive.catalog.evidence.max(stored);
        // An earlier process may have begun a base too, whose folder must not be used again.
        self.begun = self.begun.max(archive.base_files.keys().next_back().copied());
        let base = archive.catalog.bases.last().copied();
        let is_same = base == self.newest.as_ref().map(|newest| newest.base);
        // A new base counts only after a listing of its segments, so only a check that finds the
        // same base may skip that listing.
        if is_same && self.quick_checks > 0 {
            self.quick_checks -= 1;
        } else {
            check_segments(shared, &mut archive)?;
            self.quick_checks = archive.catalog.segments.len() / LISTED_PER_REQUEST;
        }
        if !is_same {
            self.newest = base.map(|base| Newest::of(shared, &archive, base));
        }
        self.check_at =
            shared.now() + CHECK_EVERY_MAX.min(CHECK_INTERVALS * shared.options.interval);
        Ok(archive)
    }

    fn needs_base(&self, shared: &Shared) -> bool {
        let state = shared.state();
        let is_old = self.newest.as_ref().is_none_or(|newest| {
            newest.due_at <= shared.now() || newest.due_bytes < state.changed_bytes
        });
        is_old || !state.archiver.is_whole()
    }

    /// The point from which the next base is replayed; `None` if no base may begin now.
    fn next_start(&self, shared: &Shared) -> Option<Point> {
        let state = shared.state();
        // Until the cluster has confirmed the chain's last tick, the cluster may be a clone. Its
        // base would spoil the chain.
        if state.continuity != Continuity::Proven {
            return None;
        }
        let start = state.archiver.base_start();
        // After a failed upload, the next base waits for a new segment, and so gets a new folder.
        let may_begin = self.retry_at <= shared.now() && self.begun < start;
        if may_begin { start } else { None }
    }

    /// Writes a backup into the spool's directory, and uploads that backup as the base at `start`.
    fn take(&mut self, shared: &Shared, start: Point) -> anyhow::Result<()> {
        let directory = shared.spool.base_directory();
        let clear = || match std::fs::remove_dir_all(&directory) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
        // The directory may name an upload that an earlier attempt has left open.
        if let Err(error) = shared.store.abort_upload(&directory) {
            shared.say(&format!("warning: {error:#}; the store keeps its parts"));
        }
        clear()?;
        let base = base_of(start, &shared.cluster.back_up(&directory)?);
        self.begun = Some(start);
        shared.note_write(shared.store.put_backup(&directory, &base.folder()))?;
        clear()?;
        shared.say(&format!(
            "stored a base of {}: every moment from {} on can be restored",
            mib(base.bytes),
            utc(base.time_ms)
        ));
        Ok(())
    }
}

impl Newest {
    /// Computes when the base after `base` is due. The segments in the store count against both
    /// limits, so a restart of the archiver postpones no base.
    fn of(shared: &Shared, archive: &Archive<'_>, base: BaseBackup) -> Self {
        let path = archive.catalog.segments_after(base.start());
        let bytes: u64 = path.iter().map(|segment| archive.catalog.segments[segment]).sum();
        let age_ms = path.last().map_or(0, |last| last.time_ms.saturating_sub(base.time_ms));
        let every_ms = base_every_ms(shared);
        let allowed_bytes = base.bytes.max(CHANGED_BYTES_MIN).saturating_sub(bytes);
        Self {
            base,
            due_at: shared.now() + Duration::from_millis(every_ms.saturating_sub(age_ms)),
            due_bytes: shared.state().changed_bytes + allowed_bytes,
        }
    }
}

/// The longest time between two bases. Retention deletes only before a base, so a short `--keep`
/// needs them more often.
fn base_every_ms(shared: &Shared) -> u64 {
    shared.options.keep_ms.unwrap_or(DAY_MS).min(DAY_MS)
}

/// Lists the segments since the newest base, reads some that are new or have changed their size,
/// and tells the archiver what can be restored.
fn check_segments(shared: &Shared, archive: &mut Archive<'_>) -> anyhow::Result<()> {
    let start = archive.catalog.bases.last().map_or(LAST, BaseBackup::start);
    archive.list(start..=LAST)?;
    let mut unread = archive.catalog.segments_after(start);
    let mut state = shared.state();
    state.verified.retain(|segment, _| segment.finish() > start);
    unread.retain(|segment| state.verified.get(segment) != archive.catalog.segments.get(segment));
    // A segment whose size has changed is probably damaged, and goes first.
    unread.sort_by_key(|segment| !state.verified.contains_key(segment));
    drop(state);
    unread.truncate(READ_MAX);
    let mut bytes = 0;
    unread.retain(|segment| {
        // The segment that crosses the limit is still read, so a large one is never skipped for
        // ever.
        let has_room = bytes < READ_BYTES_MAX;
        bytes += archive.catalog.segments[segment];
        has_room
    });
    unread.sort_unstable();
    archive.verify(&unread, &mut Progress::new())?;
    let mut found = archive.catalog.restorable();
    let mut state = shared.state();
    state
        .verified
        .extend(unread.iter().filter_map(|it| archive.catalog.segments.get_key_value(it)));
    // The warning is for an archive that has worked before, also under an earlier process. A new
    // archive lacks a base as a matter of course.
    let is_continued =
        shared.at_start.reader.as_ref().is_some_and(|it| it.chain == found.end.chain);
    let is_first_check = state.archiver.restorable_ms().is_none();
    let was_whole = state.archiver.is_whole() || (is_continued && is_first_check);
    state.archiver.on_checked(&found);
    drop(state);
    if was_whole && found.whole().is_none() {
        // The segments before the base were not listed.
        found.gaps.retain(|gap| gap.finish() > start);
        let cause = archive.faults(&found).pop().unwrap_or_else(|| "it has no base".to_owned());
        shared.say(&format!("warning: the archive needs a new base: {cause}"));
    }
    Ok(())
}
