//! Turns the point in time that a user asks for into an id and a base, or refuses it.
//!
//! A restore from an archive loads a base, and replays later changes from segments. A change's id
//! begins with its tick. This file finds the first id to leave out, and tries the bases from the
//! newest to the oldest. `moment.rs` does the replay.
//!
//! A tick's id is its time of day in milliseconds, unless that would not exceed the previous id. So
//! ids and times can be compared until a clock is set back; from then on, the ids run ahead. A
//! *span* is a part of a chain that has a base and no missing segment
//! (`product/archive/src/catalog.rs`).
//!
//! # Invariants
//! - A restore ends at the last *moment* up to the wanted point: a state of the single order.
//! - No other point in time ever stands in: a [`Refusal`] names the nearest ones, and leaves the
//!   choice to the user.
//! - Other files may stand in for a damaged one, since they give the same keys. An unreachable
//!   store is an error, and never a reason to take other files.
//! - A refusal counts only after all segments were listed.

use std::ops::ControlFlow;

use anyhow::{bail, ensure};
use flotilla_archive::{BaseBackup, ChangeId, MomentSearch, Point, TICK_PAUSE_MS_MAX, TimeSearch};
use flotilla_cli::progress::Progress;
use flotilla_server::utc;

use super::catalog::{Archive, FIRST, LAST};
use super::flushes::only_flush;
use super::moment::{Goal, Rebuilt, rebuild_from};
use super::store::{Damaged, Store};

/// The first listing reaches this far beyond a time, to notice clocks that were set back over it.
const LISTED_BEYOND_MS: u64 = 2 * 3_600_000;
/// Two ticks of one millisecond make an id run ahead of its time, but by less than this.
const ID_LEAD_MS_MAX: u64 = 100;

/// The point in time that the user asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wanted {
    /// The archive's end.
    End,
    /// A time of day, in milliseconds since 1970.
    Time(u64),
    /// Right before the change with this id.
    Before(ChangeId),
    /// Before the last `FLUSHALL`, or `FLUSHDB` of this database or of any.
    BeforeFlush(Option<u8>),
    /// The end that an interrupted restore has chosen, with the tick of its base.
    Again { end: ChangeId, base: u64 },
}

/// The archive can't give the wanted point in time.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct Refusal {
    pub(crate) reason: String,
    /// Other points in time, each with its description. The best one is the first.
    pub(crate) offers: Vec<(String, Wanted)>,
}

/// Reads an archive up to the wanted point in time. Fails with a [`Refusal`] if the archive can't
/// give exactly that.
pub(crate) fn rebuild(
    store: &Store,
    wanted: Wanted,
    progress: &mut Progress,
) -> anyhow::Result<Rebuilt> {
    progress.begin("listing the archive");
    let mut archive = Archive::open(store)?;
    let mut has_listed_all = false;
    archive.list_around(wanted)?;
    loop {
        match archive.try_rebuild(wanted, progress) {
            Ok(mut rebuilt) => {
                rebuilt.moment.warnings.extend(archive.damage());
                return Ok(rebuilt);
            }
            // Each such error takes a file out of the catalog, so the attempts end.
            Err(error) if error.is::<Damaged>() => {}
            // The first listing may have missed a segment that is needed.
            Err(error) if error.is::<Refusal>() && !has_listed_all => {
                archive.list(FIRST..=LAST)?;
                has_listed_all = true;
            }
            Err(error) => return Err(error),
        }
    }
}

impl Archive<'_> {
    /// Lists only the segments that a sound archive needs for `wanted`.
    fn list_around(&mut self, wanted: Wanted) -> anyhow::Result<()> {
        let tick = match wanted {
            Wanted::End | Wanted::BeforeFlush(_) => u64::MAX,
            Wanted::Time(ms) => ms,
            Wanted::Before(end) | Wanted::Again { end, .. } => end.tick,
        };
        let base = self.catalog.bases.iter().rfind(|base| base.time_ms <= tick);
        let first = base.map_or(FIRST, BaseBackup::start);
        // The sum overflows for the archive's end.
        let Some(tick) = tick.checked_add(LISTED_BEYOND_MS) else { return self.list(first..=LAST) };
        self.list(first..=Point { tick, ..first })?;
        // The newest segments show whether ids run ahead of the clocks. A time may then be
        // anywhere.
        self.last_segment()?;
        if self.has_clock_steps() { self.list(FIRST..=LAST) } else { Ok(()) }
    }

    /// Makes one attempt with the files that the catalog has now.
    fn try_rebuild(&mut self, wanted: Wanted, progress: &mut Progress) -> anyhow::Result<Rebuilt> {
        let end = match wanted {
            Wanted::End => match self.catalog.restorable().whole() {
                Some(span) => ChangeId::after(span.end.tick),
                None => bail!(self.refusal(wanted)),
            },
            Wanted::Time(ms) => self.find_time(ms, progress)?,
            Wanted::Before(end) | Wanted::Again { end, .. } => end,
            Wanted::BeforeFlush(database) => only_flush(self, database, progress)?,
        };
        for goal in self.goals(wanted, end) {
            let goal = Goal { end: self.last_moment(goal, progress)?, ..goal };
            // A base that has later changes is no use, but an older one may be.
            let Some(rebuilt) = rebuild_from(self, goal, progress)? else { continue };
            if let Wanted::Time(ms) = wanted {
                check_reach(ms, &rebuilt)?;
            }
            return Ok(rebuilt);
        }
        // The flush was found, so the refusal names its id, and offers the points next to it.
        let is_flush = matches!(wanted, Wanted::BeforeFlush(_));
        bail!(self.refusal(if is_flush { Wanted::Before(end) } else { wanted }))
    }

    /// The first id after the last moment up to a goal's end. A base is a moment too.
    fn last_moment(&mut self, goal: Goal, progress: &mut Progress) -> anyhow::Result<ChangeId> {
        let Goal { base, end, .. } = goal;
        let mut segments = self.catalog.segments_after(base.start());
        segments.retain(|segment| segment.after < end.tick);
        // Nearly each tick is a cut, unless a shard was down.
        let mut count = 2;
        loop {
            let last = &segments[segments.len().saturating_sub(count)..];
            let mut search = MomentSearch::new(end);
            self.visit(base.start(), last, progress, &mut |tick| {
                search.read(tick);
                Ok(ControlFlow::Continue(()))
            })?;
            if search.found.is_some() || last.len() == segments.len() {
                return Ok(search.found.unwrap_or(ChangeId::after(base.after).min(end)));
            }
            count *= 4;
        }
    }

    /// The bases from which a replay can reach `end`, the newest first.
    fn goals(&self, wanted: Wanted, end: ChangeId) -> Vec<Goal> {
        let found = self.catalog.restorable();
        let goal = |&base: &BaseBackup| {
            let may_exceed = match wanted {
                // Two chains have the same ids only if a clock was set back between them.
                Wanted::End if base.chain != found.end.chain => return None,
                // A base may have more than the changes before `end`, so another one could give
                // other keys than the first run has written.
                Wanted::Again { base: after, .. } if after != base.after => return None,
                Wanted::End | Wanted::Again { .. } => true,
                // `true` spares the proof that the base has no later change: the base has nothing
                // later than the wanted time. But a base whose time precedes its own start has met
                // a step of the clock, so its time proves nothing.
                Wanted::Time(ms) => base.time_ms == ms || (base.after..ms).contains(&base.time_ms),
                Wanted::Before(_) | Wanted::BeforeFlush(_) => false,
            };
            Some(Goal { base, end, may_exceed })
        };
        found.bases_for(end).filter_map(goal).collect()
    }

    /// The first id after the time `ms`. Fails with a [`Refusal`] unless the archive has that time
    /// exactly once.
    fn find_time(&mut self, ms: u64, progress: &mut Progress) -> anyhow::Result<ChangeId> {
        // A base can be restored by its own time, even if no segment reaches that time.
        if let Some(base) = self.catalog.bases.iter().rfind(|base| base.time_ms == ms) {
            let path = self.catalog.segments_after(base.start());
            if path.last().is_none_or(|last| last.end < ms) {
                return Ok(ChangeId::after(path.last().map_or(base.after, |last| last.end)));
            }
        }
        let mut search = TimeSearch::new(ms);
        for (segment, start_ms) in search.candidates(&self.catalog) {
            search.enter(segment, start_ms);
            self.visit(FIRST, &[segment], progress, &mut |tick| {
                search.read(tick);
                Ok(ControlFlow::Continue(()))
            })?;
        }
        // The search has found the time once, never, only within a leap of the clocks, or several
        // times.
        let (cause, offers) = match (&search.found[..], search.before_leap) {
            ([end], _) => return Ok(*end),
            ([], None) => match self.catalog.bases.iter().rfind(|base| base.time_ms == ms) {
                Some(base) => return Ok(ChangeId::after(base.after)),
                None => bail!(self.refusal(Wanted::Time(ms))),
            },
            ([], Some(end)) => (
                "the cluster was down at that time, or its clocks have skipped it",
                vec![("the last moment before that".to_owned(), Wanted::Before(end))],
            ),
            (all, _) => {
                let offer = |(number, end): (u32, &ChangeId)| {
                    (
                        format!("moment {number} of {} with that time", all.len()),
                        Wanted::Before(*end),
                    )
                };
                let cause = "the clocks were set back, and have shown that time more than once";
                (cause, (1..).zip(all).map(offer).collect())
            }
        };
        let reason = format!("{} can't be restored: {cause}; {}", utc(ms), self.describe());
        bail!(Refusal { reason, offers })
    }

    /// Says what the archive has, and offers the nearest points before and after the wanted one.
    fn refusal(&self, wanted: Wanted) -> Refusal {
        let (name, ms) = match wanted {
            Wanted::Time(ms) => (utc(ms), ms),
            Wanted::Before(end) | Wanted::Again { end, .. } => {
                (format!("the moment before {end}"), end.tick)
            }
            Wanted::End | Wanted::BeforeFlush(_) => ("the archive's end".to_owned(), u64::MAX),
        };
        let spans = self.catalog.restorable().spans;
        let mut offers = Vec::new();
        if let Some(span) = spans.iter().rfind(|span| span.last_ms < ms) {
            // After a step of the clocks, a time may be ambiguous, and an id never is.
            let wanted = if self.has_clock_steps() && span.last_ms != span.first_ms {
                Wanted::Before(ChangeId::after(span.end.tick))
            } else {
                Wanted::Time(span.last_ms)
            };
            offers.push(("the nearest earlier moment".to_owned(), wanted));
        }
        if let Some(span) = spans.iter().find(|span| span.first_ms > ms) {
            offers.push(("the nearest later moment".to_owned(), Wanted::Time(span.first_ms)));
        }
        Refusal { reason: format!("{name} can't be restored; {}", self.describe()), offers }
    }

    /// Whether a listed segment shows that the clocks were set back.
    fn has_clock_steps(&self) -> bool {
        self.catalog.segments.keys().any(|segment| segment.time_ms + ID_LEAD_MS_MAX < segment.end)
    }
}

/// Fails if a shard was silent for so long that the result may lack many of the wanted writes.
fn check_reach(wanted_ms: u64, rebuilt: &Rebuilt) -> anyhow::Result<()> {
    let moment = &rebuilt.moment;
    // A base reports its start, however long it has taken.
    let reached_ms = moment.reached_ms.max(moment.base.time_ms);
    ensure!(
        wanted_ms <= reached_ms + TICK_PAUSE_MS_MAX,
        Refusal {
            reason: format!(
                "{} can't be restored for certain: a shard was unavailable, so its writes after {} \
                 may be missing",
                utc(wanted_ms),
                utc(moment.reached_ms)
            ),
            offers: vec![("that moment all the same".to_owned(), Wanted::Before(moment.end))],
        }
    );
    Ok(())
}
