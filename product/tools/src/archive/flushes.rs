//! Finds the flush that `flotilla restore --before-flush` means.
//!
//! One mistake often has several flushes: a cluster client sends one to each primary, and people
//! repeat a command. The state before the last one then lacks keys. So `choice.rs` gets a flush
//! only if
//!
//! - no other flush lies within the hour before it,
//! - the archive reaches the present, and so can't lack a later flush,
//! - and no hole in the archive can hide a related earlier flush.
//!
//! Otherwise the result is a [`Refusal`] that offers each flush, and the user must choose. The
//! search reads the segments backwards from the archive's end.
//!
//! A tick's id is a time in milliseconds, and runs ahead only after a clock was set back.
//! `choice.rs` explains spans.

use std::ops::ControlFlow;
use std::time::Duration;

use anyhow::bail;
use flotilla_archive::{ChangeId, Segment};
use flotilla_cli::progress::Progress;
use flotilla_kv::Args;
use flotilla_server::utc;

use super::catalog::{Archive, FIRST, LAST};
use super::choice::{Refusal, Wanted};
use super::store::REQUESTS_MAX;
use crate::migrate::replay::is_among;

/// Flushes with less than this time between them may belong to one mistake.
const RELATED_WITHIN_MS: u64 = 3_600_000;
/// The search ends with so many flushes, which is one for each shard of the largest cluster.
const FLUSHES_MAX: usize = flotilla_shard::MAX_SHARDS;
/// Besides its interval, a running archiver mostly stores a change within this time.
const STORED_WITHIN_MS: u64 = 3_000;
/// A running archiver stores some segment within this time, also if the cluster is idle or the
/// store is slow.
const IDLE_SEGMENT_MS_MAX: u64 = 15_000;
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// A `FLUSHALL` or `FLUSHDB` in the archive.
struct Flush {
    id: ChangeId,
    time_ms: u64,
    /// The command and its time, for messages.
    text: String,
}

/// Returns the id of the last flush, if no other one is near it and none can be hidden. With a
/// `database`, a `FLUSHDB` of another one does not count.
pub(super) fn only_flush(
    archive: &mut Archive<'_>,
    database: Option<u8>,
    progress: &mut Progress,
) -> anyhow::Result<ChangeId> {
    let asked_ms = archive.opened_ms;
    // The user may have flushed just now.
    await_segment(archive, STORED_WITHIN_MS, progress)?;
    let mut flushes = last_flushes(archive, database, progress)?;
    // Before an old flush is taken, a new one gets all the time that it may need.
    if flushes.last().is_none_or(|last| last.time_ms + RELATED_WITHIN_MS < asked_ms)
        && await_segment(archive, IDLE_SEGMENT_MS_MAX, progress)?
    {
        flushes = last_flushes(archive, database, progress)?;
    }
    let reason = match &flushes[..] {
        [] => bail!(
            "the archive has no such flush; `flotilla changes --from` shows what it has, and {}",
            archive.describe()
        ),
        [only] => {
            let Some(doubt) = doubt(archive, only) else {
                progress.say(&format!("the last flush is the change {}: {}", only.id, only.text));
                return Ok(only.id);
            };
            doubt
        }
        several => format!(
            "the archive has {} flushes in a row, and each moment after the first one lacks the \
             keys that were flushed by then",
            several.len()
        ),
    };
    let offer = |it: &Flush| (format!("the moment before {}", it.text), Wanted::Before(it.id));
    bail!(Refusal { reason, offers: flushes.iter().map(offer).collect() })
}

/// Waits until the archive has a segment from after the restore's start, for at most `within_ms`
/// and one interval since that start. Returns whether segments have come.
fn await_segment(
    archive: &mut Archive<'_>,
    within_ms: u64,
    progress: &mut Progress,
) -> anyhow::Result<bool> {
    progress.begin("waiting for the newest changes");
    let known = archive.catalog.segments.len();
    let until = archive.opened_at + Duration::from_millis(within_ms + archive.interval_ms());
    while archive.store.host.now() < until
        && archive.last_segment()?.is_none_or(|last| last.time_ms < archive.opened_ms)
    {
        archive.store.pause(LOOK_EVERY);
    }
    Ok(archive.catalog.segments.len() > known)
}

/// The last flush and those related to it, in their order.
fn last_flushes(
    archive: &mut Archive<'_>,
    database: Option<u8>,
    progress: &mut Progress,
) -> anyhow::Result<Vec<Flush>> {
    let mut flushes: Vec<Flush> = Vec::new();
    // Clocks may have been set back or forward, so the ids and the times must both show the
    // distance from the earliest flush so far.
    let is_unrelated = |flushes: &[Flush], tick: u64, time_ms: u64| {
        flushes.first().is_some_and(|first| {
            tick + RELATED_WITHIN_MS < first.id.tick
                && time_ms.abs_diff(first.time_ms) > RELATED_WITHIN_MS
        })
    };
    // The segments from `searched` on are read, and those from `listed` on are known to be listed.
    let mut searched = Segment::start_of(u64::MAX);
    let mut listed = LAST;
    while flushes.len() < FLUSHES_MAX {
        let earlier = archive.catalog.segments.range(..searched).rev().take(REQUESTS_MAX);
        let mut batch: Vec<Segment> = earlier.map(|(segment, _)| *segment).collect();
        batch.retain(|segment| !is_unrelated(&flushes, segment.end, segment.time_ms));
        batch.reverse();
        let Some(&first) = batch.first() else {
            // The catalog has no more candidates. List the hour before the earliest flush, or all
            // of the archive if there is no flush yet.
            let tick = flushes.first().map_or(0, |it| it.id.tick.saturating_sub(RELATED_WITHIN_MS));
            let needed = archive.point_of_tick(tick);
            if listed <= needed {
                break;
            }
            archive.list(needed..=LAST)?;
            listed = needed;
            continue;
        };
        for flush in flushes_in(archive, &batch, database, progress)?.into_iter().rev() {
            // Overlapping segments repeat a flush.
            let is_new = flushes.first().is_none_or(|known| flush.id < known.id);
            if is_new && !is_unrelated(&flushes, flush.id.tick, flush.time_ms) {
                flushes.insert(0, flush);
            }
        }
        searched = first;
    }
    Ok(flushes)
}

/// Reads segments, and returns their flushes in order.
fn flushes_in(
    archive: &mut Archive<'_>,
    segments: &[Segment],
    database: Option<u8>,
    progress: &mut Progress,
) -> anyhow::Result<Vec<Flush>> {
    let mut flushes = Vec::new();
    archive.visit(FIRST, segments, progress, &mut |tick| {
        let time_ms = tick.head.time_ms();
        for change in tick.changes() {
            if let Some(command) = change.flush(database) {
                let text = format!("{} at {}", name_of(command), utc(time_ms));
                flushes.push(Flush { id: change.id, time_ms, text });
            }
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(flushes)
}

/// The reason why the archive may lack a later flush, or a related earlier one; `None` if it can't.
fn doubt(archive: &Archive<'_>, flush: &Flush) -> Option<String> {
    let found = archive.catalog.restorable();
    // The unbroken segments from the flush on must reach the archive's end, and that end must be
    // recent.
    let place = archive.point_of_tick(flush.id.tick - 1);
    let last = archive.catalog.segments_after(place).pop()?;
    let fresh_until_ms = last.time_ms + IDLE_SEGMENT_MS_MAX + archive.interval_ms();
    if last.finish() < found.end || fresh_until_ms < archive.opened_ms {
        let end = utc(last.time_ms);
        return Some(format!(
            "the archive lacks changes after {end}, and so perhaps a later flush"
        ));
    }
    // Only an archive with several restorable spans has a hole.
    let [.., _, span] = &found.spans[..] else { return None };
    // The last span has the flush, and begins with its first base. Earlier holes lie further back.
    let hole_end = span.bases[0].after;
    (flush.id.tick < hole_end + RELATED_WITHIN_MS).then(|| {
        format!(
            "the archive lacks changes before {}, and so perhaps an earlier flush",
            utc(hole_end)
        )
    })
}

fn name_of(flush: Args<'_>) -> String {
    if is_among(flush, &[b"flushall"]) {
        "FLUSHALL".to_owned()
    } else {
        format!("FLUSHDB of database {}", flush.database())
    }
}
