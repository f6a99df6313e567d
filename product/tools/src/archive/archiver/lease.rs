//! The archive lease, which makes an archiver its archive's only writer.
//!
//! The lease is the field `writer` of `archive.json` (`record.rs`). A holder is known by the lock
//! on its spool, the local directory of its segments. The holder rewrites the file every few
//! seconds, on the condition that nobody else has. So the file also outlasts a bucket's rule that
//! deletes old objects. A successor waits until the file has stayed the same for [`duration`]
//! (`admission.rs`).
//!
//! # Invariants
//! - The tasks for uploads and for bases begin a step only before `lease_until`. That time
//!   advances only after a read that shows no other writer. So a holder that can't reach the store
//!   stops.
//! - A holder that finds another writer ends, with a [`Final`] error.
//! - The end that the file records never moves back.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};

use super::admission::Admission;
use super::{Duty, Shared, Task};
use crate::archive::link::{Final, is_final};
use crate::archive::record::{self, Record, Writer};
use crate::archive::store::Versioned;

/// The time between two renewals, unless `--interval` is longer.
const RENEW_EVERY_MIN: Duration = Duration::from_secs(5);
/// The time that a renewal's requests may take.
const RENEWED_WITHIN: Duration = Duration::from_secs(2);
/// A late write of an earlier renewal may void an attempt to release the lease.
const RELEASE_ATTEMPTS: usize = 3;

/// The task that gets and renews the lease.
#[derive(Default)]
pub(super) struct ArchiveLease {
    admission: Admission,
}

impl Task for ArchiveLease {
    fn step(&mut self, shared: &Shared) -> anyhow::Result<Duration> {
        if !shared.is_admitted() {
            return self.admission.step(shared).map_err(|error| {
                // With a stream or a spool, there is useful work while the store is down. Otherwise
                // the archiver ends, so that the operator sees the error.
                let has_work = shared.state().archiver.head().is_some();
                if has_work || is_final(&error) {
                    error
                } else {
                    Final(format!("{error:#}")).into()
                }
            });
        }
        // The time of the requests counts as a part of the pause.
        let due_at = shared.now() + renew_every(shared.options.interval);
        shared.note_duty(Duty::Lease, renew(shared).context("can't renew the lease"))?;
        Ok(due_at.saturating_sub(shared.now()))
    }
}

/// The time after which a lease that was not renewed is free. One renewal may fail.
pub(super) fn duration(interval: Duration) -> Duration {
    2 * renew_every(interval) + RENEWED_WITHIN
}

/// Takes the lease, unless `archive.json` has changed since it was read as `file`, with the content
/// `old`. Also returns `Ok` if a rival has won: the caller then is not admitted.
pub(super) fn acquire(
    shared: &Shared,
    file: Option<&Versioned>,
    old: Option<&Record>,
) -> anyhow::Result<()> {
    write(shared, file, old, Some(own(shared)))?;
    // The store's reply proves little: it may be lost, and some stores ignore conditions.
    let (present, record) = Record::read(&shared.store)?;
    let writer = record.and_then(|record| record.writer);
    if writer.is_some_and(|writer| writer.lock == shared.spool.lock) {
        extend(shared);
        return Ok(());
    }
    // The admission's next step names a rival that has been faster.
    ensure!(
        present.map(|it| it.bytes).as_ref() != file.map(|it| &it.bytes),
        "the store does not keep the lease: {} is unchanged after a write; use a store whose \
         reads show its writes, without a cache in between",
        shared.store.display_name(record::FILE)
    );
    Ok(())
}

/// Records the archive's end, and lets the next archiver begin without a wait.
pub(super) fn release(shared: &Shared) -> anyhow::Result<()> {
    for _ in 0..RELEASE_ATTEMPTS {
        let (file, record) = read_own(shared)?;
        // This process stops relying on the lease before it frees the lease in the store, since a
        // successor may begin as soon as the write arrives.
        shared.state().lease_until = Some(Duration::ZERO);
        if write(shared, file.as_ref(), record.as_ref(), None)? {
            return Ok(());
        }
    }
    bail!("{} keeps changing", shared.store.display_name(record::FILE))
}

/// Fails, and ends the lease, if another archiver has written the record. A record without a writer
/// is of an archiver that has taken over and stopped.
pub(super) fn check(shared: &Shared, record: Option<&Record>) -> anyhow::Result<()> {
    // A missing or damaged file shows no rival. The next renewal writes the file anew.
    let Some(record) = record else { return Ok(()) };
    let rival = match &record.writer {
        Some(writer) if writer.lock == shared.spool.lock => return Ok(()),
        Some(writer) => format!(" ({})", writer.process),
        None => String::new(),
    };
    shared.state().lease_until = Some(Duration::ZERO);
    bail!(Final(format!(
        "another archiver{rival} has taken over {}: run only one for each archive",
        shared.store.shown
    )))
}

fn renew(shared: &Shared) -> anyhow::Result<()> {
    let (file, record) = read_own(shared)?;
    // The read alone extends the lease: a full store refuses the write, and retention needs the
    // lease in order to make room. A rival may then take the unchanged lease for free, and delete
    // an unfinished base of this process. That base never counts, even with its manifest: the
    // catalog compares each manifest with the files in the store.
    extend(shared);
    let is_written = write(shared, file.as_ref(), record.as_ref(), Some(own(shared)))?;
    ensure!(is_written, "{} has changed meanwhile", shared.store.display_name(record::FILE));
    extend(shared);
    Ok(())
}

/// Reads `archive.json`, and fails if another archiver has written it.
fn read_own(shared: &Shared) -> anyhow::Result<(Option<Versioned>, Option<Record>)> {
    let (file, record) = Record::read(&shared.store)?;
    check(shared, record.as_ref())?;
    Ok((file, record))
}

/// Lets this process rely on the lease for its whole duration from now on.
fn extend(shared: &Shared) {
    shared.state().lease_until = Some(shared.now() + duration(shared.options.interval));
}

/// Replaces `archive.json`, which was read as `file` with the content `old`. Without a `writer`,
/// the lease is free. Returns false if the file has changed since the read.
fn write(
    shared: &Shared,
    file: Option<&Versioned>,
    old: Option<&Record>,
    writer: Option<Writer>,
) -> anyhow::Result<bool> {
    let state = shared.state();
    let stored = state.archiver.stored().map(flotilla_archive::Segment::finish);
    // The recorded end never moves back, or the loss of the newest segments would be forgotten.
    let end = stored.max(old.map(Record::end)).unwrap_or_default();
    let record = Record {
        format: record::FORMAT,
        cluster: state.members.id.clone(),
        name: Some(shared.options.name.clone()),
        addresses: state.members.addresses.clone(),
        last_node: state.members.last_node,
        interval_ms: shared.options.interval.as_millis() as u64,
        chain: end.chain,
        tick: end.tick,
        writer,
    };
    drop(state);
    shared.note_write(shared.store.replace(record::FILE, file, serde_json::to_vec(&record)?))
}

/// This process as the lease's holder. The time differs in each renewal, so a rival sees a change.
fn own(shared: &Shared) -> Writer {
    let system = rustix::system::uname();
    Writer {
        lock: shared.spool.lock.clone(),
        process: format!(
            "process {} on {}",
            std::process::id(),
            system.nodename().to_string_lossy()
        ),
        renewed_ms: shared.store.host.wall_ms(),
    }
}

fn renew_every(interval: Duration) -> Duration {
    interval.max(RENEW_EVERY_MIN)
}
