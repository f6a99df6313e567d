//! The archiver's task that reads the cluster's stream, cuts it into segments, and acknowledges the
//! progress.
//!
//! The task waits for neither the disk nor the store, since a node near its memory limit keeps only
//! moments of changes. Segments go into the queue `unspooled`, from which `spool.rs` syncs them to
//! the spool.
//!
//! An acknowledgement lets the cluster forget changes. `admission.rs` makes the checks that precede
//! the archive lease, such as whether the cluster is a clone.
//!
//! # Invariants
//! - A stream begins exactly at the head, or else begins a chain above all that the archive has.
//! - Only the holder of the archive lease begins a new chain.
//! - The task acknowledges nothing until the cluster has confirmed that it made the head's tick.
//! - Other tasks may move the head, and then raise the epoch. A stream of an older epoch is
//!   dropped.

use std::time::Duration;

use anyhow::{bail, ensure};
use flotilla_archive::{Ack, Cutter, Gone, Point, Start};
use flotilla_cli::progress::mib;
use flotilla_kv::changes::ArchiveState;
use flotilla_server::utc;

use super::{Continuity, IDLE, RETRY_EVERY, Shared, Task, admission};
use crate::archive::link::{Final, Link, NewChain, Outage, is_final};

/// The most changes that wait in memory for the spool's disk.
const UNSPOOLED_BYTES_MAX: usize = 64 << 20;
/// The length of a block has 32 bits, also after a compression that gains nothing.
const TICK_BYTES_MAX: usize = 3 << 30;

/// The state of the task.
#[derive(Default)]
pub(super) struct Recorder {
    stream: Option<Stream>,
    outage: Outage,
}

/// An open stream. Dropping it loses the ticks since the last cut, which the next stream repeats.
struct Stream {
    link: Link,
    cutter: Cutter,
    /// The archiver's epoch when the stream was opened.
    epoch: u64,
    /// Whether the log has the line about this stream's start.
    is_announced: bool,
}

impl Task for Recorder {
    fn step(&mut self, shared: &Shared) -> anyhow::Result<Duration> {
        let limit = shared.options.spool_bytes;
        // Before the admission, a full spool must not close the stream: the admission needs the
        // cluster's verdict on the head, and no upload begins without it.
        if shared.state().archiver.spooled_bytes() >= limit && shared.is_admitted() {
            self.stream = None;
            bail!(
                "the spool has reached its {}; the cluster keeps new changes while it has room",
                mib(limit)
            );
        }
        let had_stream = self.stream.is_some();
        let outcome = match self.stream.take() {
            Some(stream) => self.read(shared, stream),
            None => self.connect(shared),
        };
        match outcome {
            Err(error) if !is_final(&error) => {
                self.outage.note(&*shared.store.host, &error)?;
                // After a broken stream, the next node is tried almost at once.
                Ok(if had_stream { IDLE } else { RETRY_EVERY })
            }
            outcome => outcome,
        }
    }
}

impl Recorder {
    /// Opens a stream at the head, or ends the chain if the cluster can't continue there. Returns
    /// the pause until the next step.
    fn connect(&mut self, shared: &Shared) -> anyhow::Result<Duration> {
        let state = shared.state();
        let start = state.archiver.start();
        let epoch = state.epoch;
        let continuity = state.continuity;
        let new_chain = NewChain { place: shared.options.place, above: state.highest.tick };
        let is_broken = matches!(continuity, Continuity::Gone(_) | Continuity::Foreign);
        // A new start replaces the cluster's reader, which may be that of a rival or a successor.
        let holds_lease = state.lease_until.is_some_and(|until| shared.now() < until);
        let needs_lease = is_broken || matches!(start, Start::New);
        // The head lies behind the queued segments, so a new stream would repeat their ticks.
        if !state.unspooled.is_empty() || (needs_lease && !holds_lease) {
            return Ok(IDLE);
        }
        drop(state);
        if is_broken {
            return end_chain(shared, continuity).map(|()| Duration::ZERO);
        }
        let linked = shared.cluster.link(start, Some(new_chain));
        let mut state = shared.state();
        match linked {
            // The head has moved during the request, so the result is worthless.
            _ if state.epoch != epoch => {}
            Ok(link) => {
                let at = Point { chain: link.chain, tick: link.after };
                match state.archiver.head() {
                    Some(head) => ensure!(at == head, "the node continues at another tick"),
                    None => ensure!(
                        at.chain > state.highest.chain,
                        "the cluster's clock is behind the archive's last chain"
                    ),
                }
                state.highest = state.highest.max(at);
                let cutter = state.archiver.on_linked(at);
                self.stream = Some(Stream { link, cutter, epoch, is_announced: false });
            }
            // Any other error is an outage, and is tried again.
            Err(error) => state.continuity = Continuity::Gone(error.downcast::<Gone>()?),
        }
        Ok(Duration::ZERO)
    }

    /// Acknowledges, receives once, and queues the segments that are complete. The stream stays
    /// open only if this function puts it back. Returns the pause until the next step.
    fn read(&mut self, shared: &Shared, mut stream: Stream) -> anyhow::Result<Duration> {
        let has_room = stream.has_room(shared);
        let failure = shared.state().duties.lasting_failure(shared.now());
        // Also without room, so that the cluster keeps hearing from its reader.
        stream.link.wire.acknowledge(stream.ack(shared), failure.as_deref())?;
        if has_room {
            stream.link.receive()?;
        }
        let mut cut = Vec::new();
        while let Some(tick) = stream.link.incoming.next_tick()? {
            let is_short = tick.bytes.len() <= TICK_BYTES_MAX;
            ensure!(is_short, Final("one tick has more than 3 GiB of changes".to_owned()));
            cut.extend(stream.cutter.push(&tick));
        }
        let mut state = shared.state();
        if state.epoch != stream.epoch {
            return Ok(Duration::ZERO);
        }
        // The node says whether its cluster has made the tick after which the stream begins. If
        // not, the cluster is a clone, and `cut` must not reach the spool.
        match stream.link.incoming.is_start_known() {
            Some(false) => {
                state.continuity = Continuity::Foreign;
                return Ok(Duration::ZERO);
            }
            Some(true) => state.continuity = Continuity::Proven,
            None => {}
        }
        state.unspooled.extend(cut);
        let is_proven = state.continuity == Continuity::Proven;
        // The admission may still refuse to continue the archive that it has found.
        let is_in_admission = state.found_ms.is_some() && state.lease_until.is_none();
        drop(state);
        if is_proven {
            self.outage.end(&*shared.store.host);
        }
        if is_proven && !is_in_admission && !stream.is_announced {
            stream.is_announced = true;
            shared.say(&format!("archiving the changes after {}", utc(stream.link.after)));
        }
        self.stream = Some(stream);
        Ok(if has_room { Duration::ZERO } else { IDLE })
    }
}

impl Stream {
    /// Whether the queue and the spool can take more changes.
    fn has_room(&self, shared: &Shared) -> bool {
        let state = shared.state();
        let unspooled: usize = state.unspooled.iter().map(|(_, ticks)| ticks.len()).sum();
        // The admission needs the cluster's verdict on the start, and only then can the spool
        // shrink.
        let is_full = state.archiver.spooled_bytes() >= shared.options.spool_bytes
            && self.link.incoming.is_start_known().is_some();
        unspooled < UNSPOOLED_BYTES_MAX && !is_full
    }

    /// The progress to report. The default acknowledges nothing.
    fn ack(&self, shared: &Shared) -> Ack {
        let state = shared.state();
        // The ids of this archive mean nothing to a clone of its cluster, and the head of a later
        // epoch nothing to this stream.
        if state.epoch != self.epoch || self.link.incoming.is_start_known() != Some(true) {
            return Ack::default();
        }
        let archive = state.archiver.restorable_ms().map(|restorable_ms| ArchiveState {
            place: shared.options.place,
            interval_ms: shared.options.interval.as_millis() as u64,
            restorable_ms,
        });
        Ack { archive, ..state.archiver.ack() }
    }
}

/// Gives up the head, so that the next stream begins a new chain. Fails if the cluster is a clone,
/// or if the new chain would replace another archive's reader.
fn end_chain(shared: &Shared, continuity: Continuity) -> anyhow::Result<()> {
    let cause = match continuity {
        Continuity::Gone(gone) => gone.to_string(),
        _ if shared.options.takes_over => "the archive has changes of another history".to_owned(),
        _ => bail!(admission::foreign_history(shared)),
    };
    let members = shared.cluster.look()?;
    let head = shared.state().archiver.head().unwrap_or_default();
    // A new chain replaces the cluster's reader of this name. That is right for the reader of the
    // head's chain, for the one that the admission has seen, and for one with this archive's URL.
    // Any other reader belongs to another archive.
    let chains = [Some(head.chain), shared.at_start.reader.as_ref().map(|reader| reader.chain)];
    if let Some(reader) = members.reader
        && !chains.contains(&Some(reader.chain))
        && reader.place != Some(shared.options.place)
    {
        bail!(admission::name_in_use(shared));
    }
    let mut state = shared.state();
    state.highest = state.highest.max(head);
    state.archiver.end_chain();
    state.restart_stream();
    drop(state);
    let end = utc(head.tick);
    shared
        .say(&format!("warning: {cause}. The time from {end} to the next base can't be restored"));
    Ok(())
}
