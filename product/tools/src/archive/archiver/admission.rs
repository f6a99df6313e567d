//! Decides whether an archiver may write to an archive, and then takes the archive lease.
//!
//! The task of `lease.rs` calls [`Admission::step`] until the archiver holds that lease. Each step
//! reads the store anew. A danger from the table ends the archiver with a [`Final`] error.
//! `--take-over` overrides the signs of a clone and of another name, but never a running archiver.
//!
//! Each archiver is a reader under its `--name`. The cluster's record of that reader has a hash of
//! the archive's URL, in the field `place`.
//!
//! Until all checks have passed, an archiver changes nothing in the store. If the store then
//! refuses the lease, and no rival has taken it, retention may delete old files without that lease.
//!
//! | danger | sign |
//! |---|---|
//! | another cluster | its id |
//! | a clone of the cluster | the archive has ticks that the cluster lacks, or no address is the same |
//! | a second archiver of this URL | the lease is being renewed, or is under another name |
//! | a second URL under this name | the cluster's reader belongs to another archive |
//!
//! The archive lease is in `archive.json`. A *clone* is a cluster that was started from copies of
//! another cluster's disks. A clone has the same id but makes other ticks, so its changes would
//! corrupt the original's archive.

use std::time::Duration;

use anyhow::{bail, ensure};
use flotilla_archive::{Point, Segment};

use super::retention::Retention;
use super::{Continuity, IDLE, Shared, lease};
use crate::archive::catalog::{Archive, Manifests};
use crate::archive::link::Final;
use crate::archive::record::{Record, Writer};
use crate::backup::MANIFEST;

/// The time between two looks at a lease or a reader that may be in use.
const WATCH_EVERY: Duration = Duration::from_secs(1);
/// Clocks of two machines differ by less, and a cluster hears of its reader's progress sooner.
const SLACK_MS: u64 = 60_000;

/// The state between two attempts at admission.
#[derive(Default)]
pub(super) struct Admission {
    /// Spares the next step from reading the bases' manifests again.
    manifests: Manifests,
    retention: Retention,
    /// Whether the store was read, and the recorder has yet to hear from the cluster.
    awaits_cluster: bool,
    /// Another archiver's lease, and the time at which it was first seen.
    watched: Option<(Writer, Duration)>,
    /// The start of the wait for a sign of an archiver that writes to a copy of this archive.
    reader_watched_at: Option<Duration>,
}

impl Admission {
    /// Runs all checks, and tries to take the lease if they pass. Returns the pause until the next
    /// step.
    pub(super) fn step(&mut self, shared: &Shared) -> anyhow::Result<Duration> {
        if self.awaits_cluster && shared.state().continuity == Continuity::Unknown {
            return Ok(IDLE);
        }
        let mut archive = Archive::look(&shared.store, &mut self.manifests)?;
        check_cluster(shared, &archive)?;
        let last = archive.last_segment()?;
        if !shared.options.takes_over {
            if let Some(record) = &archive.record {
                check_record(shared, record)?;
            }
            check_name(shared, &archive, last)?;
        }
        // Both waits begin before the wait for the cluster, so that all three overlap.
        let is_free = self.is_lease_free(shared, archive.record.as_ref())?;
        let is_unused = self.is_reader_unused(shared)?;
        shared.state().highest = archive.catalog.restorable().end;
        // An archive with a chain may go on only once the cluster has judged the chain's last tick.
        if let Some(last) = last {
            let continuity = continue_after(shared, last);
            self.awaits_cluster = continuity == Continuity::Unknown;
            if self.awaits_cluster {
                return Ok(IDLE);
            }
            check_history(shared, continuity, last)?;
        }
        if !is_free || !is_unused {
            return Ok(WATCH_EVERY);
        }
        let acquired =
            lease::acquire(shared, archive.record_file.as_ref(), archive.record.as_ref());
        if acquired.is_err() && may_delete_without_lease(shared, &archive) {
            // A full store takes not even the lease until a shorter `--keep` has made room.
            self.retention.apply(shared, &mut archive)?;
        }
        acquired.map(|()| WATCH_EVERY)
    }

    /// Whether the lease may be taken now. Another archiver's lease is free once this process has
    /// seen it unchanged for its whole duration. Fails if that archiver renews the lease.
    fn is_lease_free(&mut self, shared: &Shared, record: Option<&Record>) -> anyhow::Result<bool> {
        let Some(Record { writer: Some(writer), interval_ms, .. }) = record else {
            return Ok(true);
        };
        let duration = lease::duration(Duration::from_millis(*interval_ms));
        let age_ms = shared.store.host.wall_ms().saturating_sub(writer.renewed_ms);
        // This process holds the lock of the writer's spool, so that writer has ended. And a lease
        // that is old even with skewed clocks needs no watching.
        if writer.lock == shared.spool.lock || age_ms > duration.as_millis() as u64 + SLACK_MS {
            return Ok(true);
        }
        let (first, since) = self.watched.get_or_insert_with(|| {
            let seconds = duration.as_secs();
            shared.say(&format!("waiting {seconds} s for the lease of {} to end", writer.process));
            (writer.clone(), shared.now())
        });
        ensure!(
            first == writer,
            Final(format!(
                "another archiver ({}) is writing to {}: stop that one first, or choose another \
                 --to and --name",
                writer.process, shared.store.shown
            ))
        );
        Ok(*since + duration <= shared.now())
    }

    /// Whether no archiver at another URL uses the cluster's reader. An archive may move to another
    /// URL, but its archiver must not go on at the old one. Fails if that archiver makes progress.
    fn is_reader_unused(&mut self, shared: &Shared) -> anyhow::Result<bool> {
        let Some(first) = &shared.at_start.reader else { return Ok(true) };
        if first.place.is_none_or(|place| place == shared.options.place) {
            return Ok(true);
        }
        let reader = shared.cluster.look()?.reader;
        ensure!(reader.is_none_or(|it| it.stored_ms == first.stored_ms), name_in_use(shared));
        let duration = lease::duration(Duration::from_millis(first.interval_ms));
        let since = *self.reader_watched_at.get_or_insert_with(|| {
            let seconds = duration.as_secs();
            shared.say(&format!("waiting {seconds} s for signs of an archiver at the former URL"));
            shared.now()
        });
        Ok(since + duration <= shared.now())
    }
}

/// Whether the store has refused the lease, and no rival has taken the lease since `archive` was
/// read. The files of a base that a rival is uploading would pass for those of an unfinished base.
fn may_delete_without_lease(shared: &Shared, archive: &Archive<'_>) -> bool {
    if !shared.state().is_store_refusing {
        return false;
    }
    let Ok((present, _)) = Record::read(&shared.store) else { return false };
    present.as_ref().map(|file| &file.bytes) == archive.record_file.as_ref().map(|file| &file.bytes)
}

/// Fails if the store has an archive of another cluster, or a single backup.
fn check_cluster(shared: &Shared, archive: &Archive<'_>) -> anyhow::Result<()> {
    let refusal = match &archive.cluster {
        Some(owner) if *owner != shared.at_start.id => {
            format!("is the archive of another cluster, {owner}")
        }
        None if shared.store.get(MANIFEST)?.is_some() => "holds a single backup".to_owned(),
        _ => return Ok(()),
    };
    bail!(Final(format!("{} {refusal}: choose another path", shared.store.shown)))
}

/// Fails if `archive.json` names another archiver, or the nodes of what seems to be the original of
/// this cluster.
fn check_record(shared: &Shared, record: &Record) -> anyhow::Result<()> {
    // Format 1 has neither a name nor addresses.
    let Some(name) = &record.name else { return Ok(()) };
    ensure!(
        *name == shared.options.name,
        Final(format!(
            "{} belongs to the archiver '{name}': pass --name {name}, or choose another --to. To \
             rename the archiver, pass --take-over once",
            shared.store.shown
        ))
    );
    // A clone has the same node numbers at other addresses. Nodes that have replaced others have
    // higher numbers.
    let members = &shared.at_start;
    if members.last_node <= record.last_node && members.addresses.is_disjoint(&record.addresses) {
        let addresses = record.addresses.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        bail!(copied_cluster(shared, &format!("is the archive of the nodes at {addresses}")));
    }
    Ok(())
}

/// Fails if the cluster's reader of this name belongs to another archive. A new chain would replace
/// that reader, and so tear a hole into the other archive. `last` is this archive's last segment.
fn check_name(shared: &Shared, archive: &Archive<'_>, last: Option<Segment>) -> anyhow::Result<()> {
    let Some(reader) = &shared.at_start.reader else { return Ok(()) };
    let is_own = match reader.place {
        // The reader continues this archive's own chain, whatever URL it has stored.
        _ if last.is_some_and(|last| last.chain == reader.chain) => true,
        // Two stores may have the same URL, so an empty one proves nothing.
        Some(place) => place == shared.options.place && archive.cluster.is_some(),
        // A reader from before feature level 4 has no hash of the URL.
        None => archive.cluster.is_some(),
    };
    ensure!(is_own, name_in_use(shared));
    Ok(())
}

/// Lets the stream continue after the store's last segment, and drops a spool that does not fit
/// that segment. Returns what the cluster has said so far about the stream's start.
fn continue_after(shared: &Shared, last: Segment) -> Continuity {
    let mut state = shared.state();
    state.found_ms = Some(last.time_ms);
    // A spooled segment that begins before the store's end, and ends after it.
    let is_around = |it: &Segment| it.start() < last.finish() && last.finish() < it.finish();
    let around = state.archiver.waiting().find(is_around);
    // Such a segment must have the store's last tick too. If the read finds that tick missing, the
    // spool is damaged or is of a clone, and is dropped.
    let is_foreign = around.is_some_and(|segment| {
        segment.read(&shared.spool.read(segment), last.end, &mut |_| ()).is_err()
    });
    if state.archiver.continue_after(last) || is_foreign {
        shared.spool.remove(&state.archiver.rewind());
        state.restart_stream();
    }
    state.continuity
}

/// Fails if the archive has changes that this cluster has never made, unless `--take-over` is set.
fn check_history(shared: &Shared, continuity: Continuity, last: Segment) -> anyhow::Result<()> {
    // A cluster that has dropped the changes still knows how far its reader had come. A segment
    // that begins well beyond that point can't have come from this cluster. A tick's id is a time
    // in milliseconds, so the slack can be added to it.
    let is_beyond_reader = shared.at_start.reader.as_ref().is_some_and(|reader| {
        Point { chain: reader.chain, tick: reader.received + SLACK_MS } < last.start()
    });
    let is_foreign = match continuity {
        Continuity::Foreign => true,
        Continuity::Gone(_) => is_beyond_reader,
        Continuity::Unknown | Continuity::Proven => false,
    };
    ensure!(!is_foreign || shared.options.takes_over, foreign_history(shared));
    Ok(())
}

/// The error for an archive with a tick that the cluster lacks.
pub(super) fn foreign_history(shared: &Shared) -> Final {
    copied_cluster(shared, "has changes that this cluster has never made")
}

/// The error for a `--name` that another archive has.
pub(super) fn name_in_use(shared: &Shared) -> Final {
    let name = &shared.options.name;
    Final(format!(
        "the cluster's reader '{name}' belongs to another archive than {}: give this archiver its \
         own --name. If the other archive is retired, run `flotilla changes --drop {name}` first",
        shared.store.shown
    ))
}

/// The error for a cluster that seems to be a clone. `sign` says why.
fn copied_cluster(shared: &Shared, sign: &str) -> Final {
    Final(format!(
        "{} {sign}, so this cluster seems to be a clone, started from copies of disks: choose \
         another --to and --name. If this cluster replaces the original, pass --take-over once",
        shared.store.shown
    ))
}
