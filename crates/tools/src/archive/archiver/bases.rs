//! Checks that the store can restore the archive's end, and takes a base if it can't or one is due.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::Context as _;
use flotilla_archive::{BaseBackup, Point, Segment};
use flotilla_cli::progress::{Progress, mib};
use flotilla_server::utc;

use super::retention::Retention;
use super::{Continuity, Duty, IDLE, Shared, Task, lease};
use crate::archive::catalog::{Archive, LAST, Manifests, base_of};

const DAY_MS: u64 = 86_400_000;
/// A base is due once the changes since the last one exceed both its size and this.
const CHANGED_BYTES_MIN: u64 = 1 << 30;
/// The time between two checks is so many intervals, up to a limit.
const CHECK_INTERVALS: u32 = 10;
const CHECK_EVERY_MAX: Duration = Duration::from_mins(10);
/// A request lists so many segments. Their listing is left out of some checks, to cost one each.
const LISTED_PER_REQUEST: usize = 1_000;
/// The segments that one check reads. A base that is due waits for them.
const READ_MAX: usize = 128;
const READ_BYTES_MAX: u64 = 4 << 20;
/// The pause after a failed base doubles between these limits, since a base may cost much.
const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_mins(2);
/// A base may take until the next one is due, and at least this long.
const BASE_TIME_MIN: Duration = Duration::from_mins(10);

#[derive(Default)]
pub(super) struct Bases {
    manifests: Manifests,
    retention: Retention,
    check_at: Duration,
    /// The checks that may still pass without a listing of the segments.
    quick_checks: usize,
    newest: Option<Newest>,
    /// The highest place at which a base was begun. A late write of that attempt would damage a
    /// second base in the same folder.
    begun: Option<Point>,
    retry_at: Duration,
    backoff: Duration,
}

/// The last base, and the time and the number of changed bytes at which the next one is due.
struct Newest {
    base: BaseBackup,
    due_at: Duration,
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
            return shared.note_duty(Duty::Base, Ok(())).map(|()| 4 * IDLE);
        }
        let Some(start) = self.next_start(shared) else { return Ok(4 * IDLE) };
        let time_max = Duration::from_millis(base_every_ms(shared)).max(BASE_TIME_MIN);
        shared.state().duties.begin_base(&*shared.store.host, time_max);
        let taken = self.take(shared, start);
        self.backoff = match taken {
            Ok(()) => Duration::ZERO,
            Err(_) => (2 * self.backoff).clamp(BACKOFF_MIN, BACKOFF_MAX),
        };
        self.retry_at = shared.now() + self.backoff;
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

    fn check<'a>(&mut self, shared: &'a Shared) -> anyhow::Result<Archive<'a>> {
        let stored = shared.state().archiver.stored().map(Segment::finish).unwrap_or_default();
        let mut archive = Archive::look(&shared.store, &mut self.manifests)?;
        lease::check(shared, archive.record.as_ref())?;
        archive.catalog.evidence = archive.catalog.evidence.max(stored);
        self.begun = self.begun.max(archive.base_files.keys().next_back().copied());
        let base = archive.catalog.bases.last().copied();
        let is_same = base == self.newest.as_ref().map(|newest| newest.base);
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

    /// The place of the next base, if one may begin now.
    fn next_start(&self, shared: &Shared) -> Option<Point> {
        let state = shared.state();
        // A base of another history would spoil the head's chain.
        if state.continuity != Continuity::Proven {
            return None;
        }
        let start = state.archiver.base_start();
        let may_begin = self.retry_at <= shared.now() && self.begun < start;
        if may_begin { start } else { None }
    }

    fn take(&mut self, shared: &Shared, start: Point) -> anyhow::Result<()> {
        let directory = shared.spool.base_directory();
        let clear = || match std::fs::remove_dir_all(&directory) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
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
    unread.sort_by_key(|segment| !state.verified.contains_key(segment));
    drop(state);
    unread.truncate(READ_MAX);
    let mut bytes = 0;
    unread.retain(|segment| {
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
