//! Fits a recovered log to the state with which the machine starts.
//!
//! A machine *resumes* if its own files reach the beginning of the log. Any other machine needs the
//! snapshot there, or one from another member. `recovery.rs` calls these functions at each start.
//!
//! Invariant: a machine resumes only after an entry that the log has, or at which the log begins.

use std::sync::atomic::AtomicBool;

use flotilla_raft::{Configuration, EntryKind, Index, Recovered, SnapshotMeta, Write, WriteSeq};
use flotilla_storage::{Disk, Log, RecoveredLane};

use super::compaction::{Capture, Newest};
use super::identity::Identity;
use super::journal::GROUP;
use super::ledger::Ledger;
use super::snapshot_file::{UnwrittenSnapshot, has_state};
use super::state::State;
use crate::Failure;

/// Describes the file at which the log begins. Also returns the reason why a machine could not get
/// its state from that file, if one is known without reading it all.
pub(super) fn describe_start(
    disk: &mut dyn Disk,
    lane: &RecoveredLane,
    index: Index,
) -> (Newest, Option<String>) {
    let damaged = Newest { index, is_damaged: true, ..Newest::default() };
    if let Some(error) = lane.lost_snapshots.get(&GROUP) {
        return (damaged, Some(error.to_string()));
    }
    let Some(file) = lane.snapshots.get(&GROUP) else { return (Newest::default(), None) };
    match has_state(disk, file) {
        Ok(has_state) => {
            let lacks = || format!("the state machine's own files lack the entries up to {index}");
            let newest = Newest { index, bytes: file.bytes, has_state, is_damaged: false };
            (newest, (!has_state).then(lacks))
        }
        Err(error) => (damaged, Some(error.to_string())),
    }
}

/// Fails unless the log has the last entry that a machine on disk has applied. The machine would
/// otherwise skip other entries with those indexes.
pub(super) fn check_in_log(ledger: &Ledger, recovered: &Recovered) -> Result<(), Failure> {
    let Ledger { index, term, .. } = *ledger;
    let is_start = (recovered.snapshot.index, recovered.snapshot.term) == (index, term);
    if is_start || recovered.entries.iter().any(|it| (it.index, it.term) == (index, term)) {
        return Ok(());
    }
    Err(Failure::Damaged(format!("it lacks entry {index}, which the state machine has applied")))
}

/// Returns the write that begins the log anew after the machine's last entry, if a forced recovery
/// has dropped that entry. The machine's files are then the only copy of those commands.
pub(super) fn restart_of_log(
    ledger: &Ledger,
    recovered: &Recovered,
    identity: &Identity,
) -> Option<Write> {
    if ledger.index < recovered.snapshot.index || check_in_log(ledger, recovered).is_ok() {
        return None;
    }
    // A forced recovery ends the log with a configuration of one voter, in a new term.
    let last = recovered.entries.last()?;
    if last.kind != EntryKind::Configuration || last.term <= ledger.term {
        return None;
    }
    let configuration = Configuration::decode(last.payload.bytes())?;
    if configuration.members() != [identity.group.as_ref()?.own] {
        return None;
    }
    let meta = SnapshotMeta { index: ledger.index, term: ledger.term, configuration };
    // No core waits for this write, so its number has no meaning.
    Some(Write {
        seq: WriteSeq(1),
        hard_state: recovered.hard_state,
        snapshot: Some(Box::new(meta)),
        entries: Vec::new(),
    })
}

/// Syncs the machine, and makes a checkpoint at `meta` durable and known to the log.
pub(super) fn save_checkpoint<M>(
    state: &mut State<M>,
    meta: &SnapshotMeta,
    log: &mut Log,
    disk: &mut dyn Disk,
) -> Result<(), Failure> {
    let (_, content) = state.capture(Capture::Checkpoint(meta.index))?;
    let (writer, temporary) = log.snapshot_writer(GROUP, meta.clone());
    let draft = UnwrittenSnapshot { writer, temporary, content };
    log.snapshot_durable(draft.save(disk, &AtomicBool::new(false))?);
    Ok(())
}
