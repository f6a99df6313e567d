//! Turns the moment that a user asks for into an id and a base, or refuses it. No other moment ever
//! stands in: a refusal names the nearest one, and leaves the choice to the user.

use std::ops::ControlFlow;

use anyhow::{bail, ensure};
use flotilla_archive::{BaseBackup, ChangeId, Point, TICK_PAUSE_MS_MAX, TimeSearch};
use flotilla_cli::progress::Progress;
use flotilla_server::utc;

use super::catalog::{Archive, FIRST, LAST};
use super::flushes::only_flush;
use super::moment::{Goal, Rebuilt, rebuild_from};
use super::store::{Damaged, Store};

/// The first listing reaches this far beyond a time, to notice clocks that were set back over it.
const LISTED_BEYOND_MS: u64 = 2 * 3_600_000;

/// The moment that the user asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wanted {
    End,
    Time(u64),
    Before(ChangeId),
    /// Before the last `FLUSHALL`, or `FLUSHDB` of this database or of any.
    BeforeFlush(Option<u8>),
    /// The moment that an interrupted restore has chosen, with the tick of its base.
    Again {
        end: ChangeId,
        base: u64,
    },
}

/// The archive can't give the moment.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct Refusal {
    pub(crate) reason: String,
    /// Other moments, each with its description. The best one is the first.
    pub(crate) offers: Vec<(String, Wanted)>,
}

/// Reads an archive up to a moment.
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
            Err(error) if error.is::<Refusal>() && !has_listed_all => {
                archive.list(FIRST..=LAST)?;
                has_listed_all = true;
            }
            Err(error) => return Err(error),
        }
    }
}

impl Archive<'_> {
    /// Lists only the segments that a sound archive needs for a moment.
    fn list_around(&mut self, wanted: Wanted) -> anyhow::Result<()> {
        let tick = match wanted {
            Wanted::End | Wanted::BeforeFlush(_) => u64::MAX,
            Wanted::Time(ms) => ms,
            Wanted::Before(end) | Wanted::Again { end, .. } => end.tick,
        };
        let base = self.catalog.bases.iter().rfind(|base| base.time_ms <= tick);
        let first = base.map_or(FIRST, BaseBackup::start);
        let Some(tick) = tick.checked_add(LISTED_BEYOND_MS) else { return self.list(first..=LAST) };
        self.list(first..=Point { tick, ..first })?;
        self.last_segment()?;
        if self.has_clock_steps() { self.list(FIRST..=LAST) } else { Ok(()) }
    }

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
            let Some(rebuilt) = rebuild_from(self, goal, progress)? else { continue };
            if let Wanted::Time(ms) = wanted {
                check_reach(ms, &rebuilt)?;
            }
            return Ok(rebuilt);
        }
        let is_flush = matches!(wanted, Wanted::BeforeFlush(_));
        bail!(self.refusal(if is_flush { Wanted::Before(end) } else { wanted }))
    }

    /// The ways to a moment, the best one first.
    fn goals(&self, wanted: Wanted, end: ChangeId) -> Vec<Goal> {
        let found = self.catalog.restorable();
        let goal = |&base: &BaseBackup| {
            let may_exceed = match wanted {
                // Two chains have the same ids only if a clock was set back between them.
                Wanted::End if base.chain != found.end.chain => return None,
                Wanted::Again { base: after, .. } if after != base.after => return None,
                Wanted::End | Wanted::Again { .. } => true,
                // A base whose time precedes its own start has met a step of the clock.
                Wanted::Time(ms) => base.time_ms == ms || (base.after..ms).contains(&base.time_ms),
                Wanted::Before(_) | Wanted::BeforeFlush(_) => false,
            };
            Some(Goal { base, end, may_exceed })
        };
        found.bases_for(end).filter_map(goal).collect()
    }

    /// The first id after the one moment that a time names.
    fn find_time(&mut self, ms: u64, progress: &mut Progress) -> anyhow::Result<ChangeId> {
        // A base is a moment even without any segment.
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

    /// Says what the archive has, and offers the nearest moments before and after the wanted one.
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

    /// Two ticks of one millisecond also make an id run ahead, but only a little.
    fn has_clock_steps(&self) -> bool {
        self.catalog.segments.keys().any(|segment| segment.time_ms + 100 < segment.end)
    }
}

/// Fails if a shard was silent for so long that the moment may lack much of what was asked for.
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
