//! Starts a host from its disk, or rewrites a survivor's disk after the loss of a majority.
//!
//! Both run on a thread that may block, before any peer is contacted. [`flotilla_storage`] reads
//! the log in two steps: `Recovery::read` changes nothing, and `begin` opens the log for writing.
//! All checks lie between the two. A *lane* is the storage crate's word for the content of one log,
//! here a single Raft group and the replica's [`Identity`].
//!
//! A replica starts with damaged entries or a damaged snapshot, since other members can supply
//! those. The replica must not start if it may have forgotten a vote or an acknowledged entry.
//!
//! Invariant: a directory that is refused is left unchanged.

use flotilla_raft::chunks::Session;
use flotilla_raft::codec::Reader;
use flotilla_raft::{ForcedRecovery, Index, Input, SplitMix64, Term, Time, Write};
use flotilla_shard::ShardId;
use flotilla_storage::{
    Disk, DiskError, FrameWrite, Log, Options, RecoveredLane, Recovery, SnapshotReader, examine,
};

use super::identity::{DiskId, Identity};
use super::journal::{GROUP, Journal};
use super::network::OUTDATED;
use super::resume::{check_in_log, describe_start, restart_of_log, save_checkpoint};
use super::settings::fill_first_configuration;
use super::state::State;
use super::{
    AnyMachine, Applier, Changes, Compaction, Digests, Host, Leading, Peers, Phase, Proposals,
    Reads, Settings, Timers, Transfers,
};
use crate::{Config, Counters, Failure, Survivor};

impl<M: Send + 'static> Host<M> {
    /// Creates a host from the files on `disk`, at time zero. `seed` must be random.
    pub(crate) fn recover(
        config: &Config,
        options: Options,
        disk: &mut dyn Disk,
        machine: AnyMachine<M>,
        seed: u64,
    ) -> Result<Self, Failure> {
        let mut random = SplitMix64::new(seed);
        let settings = Settings::new(config);
        let read = |disk: &mut dyn Disk, seed| {
            Recovery::read_without_payloads(disk, options.clone(), seed)
                .map_err(Failure::of_recovery)
        };
        let (mut recovery, mut lane) = read(disk, random.draw())?;
        let stored = stored_identity(&lane)?;
        check_intact(&lane, stored.as_ref())?;
        if let Some(identity) = &stored {
            check_own(identity, &config.address, &settings.founders)?;
        }
        let is_new = stored.is_none();
        let identity = stored.unwrap_or_else(|| Identity {
            address: config.address.clone(),
            disk: DiskId(random.draw()),
            is_outdated: false,
            group: None,
        });

        let mut state = State::open(machine, identity.disk, settings.versions)?;
        if let Some(recovered) = lane.shards.get(&GROUP)
            && let Some(write) = restart_of_log(&state.ledger, recovered, &identity)
        {
            let mut log = recovery.begin(disk).map_err(Failure::of_recovery)?;
            let meta = write.snapshot.as_ref().expect("the write begins the log anew");
            save_checkpoint(&mut state, meta, &mut log, disk)?;
            write_now(&mut log, disk, &identity, &[(GROUP, write)]).map_err(Failure::of_disk)?;
            (recovery, lane) = read(disk, random.draw())?;
        }
        let recovered = lane.shards.remove(&GROUP).unwrap_or_default();
        let start = recovered.snapshot.clone();
        let (newest, unusable) = describe_start(disk, &lane, start.index);
        let resumes = state.ledger.index >= start.index;
        if resumes {
            check_in_log(&state.ledger, &recovered)?;
        }
        let mut raft = settings.core(&identity, recovered, random.draw(), Time(0));
        raft.resume_after(state.ledger.index.max(start.index));
        let lost_state = unusable.filter(|_| !resumes);
        let is_state_lost = lost_state.is_some();
        let damage = lost_state.or_else(|| (raft.damaged() > 0).then(|| describe_damage(&lane)));
        if let Some(damage) = damage {
            // No other member could supply a copy.
            if raft.configuration().members() == [raft.id()] {
                return Err(Failure::Damaged(damage));
            }
            log::warn!("{}: repairing from other members: {damage}", identity.address);
        }

        let mut log = recovery.begin(disk).map_err(Failure::of_recovery)?;
        if is_new {
            // No peer may learn of a disk id that a crash could take back.
            write_now(&mut log, disk, &identity, &[]).map_err(Failure::of_disk)?;
        }
        let mut host = Self {
            now: Time(0),
            phase: Phase::Running,
            is_starting: false,
            timers: Timers::default(),
            run: random.draw(),
            recovered_frame: lane.durable_through,
            last_id: 0,
            heard_commit: Index(0),
            removed_at: Index(0),
            counters: Counters::default(),
            is_report_due: false,
            identity,
            effects: Vec::new(),
            peers: Peers::default(),
            compaction: Compaction::new(state.is_on_disk(), newest, log.live_bytes()),
            applier: Applier::new(state, raft.commit_index()),
            raft,
            digests: Digests::default(),
            // The session must exceed all of earlier runs, and rises with each file that the
            // receiver begins. Each start raises the log's sequence by more than that.
            transfers: Transfers::new(Session(log.sequence())),
            journal: Journal::new(log),
            proposals: Proposals::new(random.draw(), settings.request_micros),
            reads: Reads::new(settings.request_micros),
            changes: Changes::default(),
            leading: Leading::default(),
            outputs: Vec::new(),
            settings,
            random,
        };
        if is_state_lost {
            // The core must fetch another snapshot.
            host.step(Input::StateLost);
        } else if !resumes {
            host.is_starting = true;
            host.restore(&start);
        }
        // A sole founder waits for no peer.
        host.found_if_ready();
        Ok(host)
    }
}

/// Returns the identity on the disk; `None` if no start has got as far as writing one.
fn stored_identity(lane: &RecoveredLane) -> Result<Option<Identity>, Failure> {
    let foreign = || Failure::ForeignDirectory("has the log of another program".to_owned());
    match &lane.node_state {
        Some(bytes) => Identity::decode(&mut Reader::new(bytes)).map(Some).map_err(|_| foreign()),
        // The identity may have been in the lost frames.
        None if lane.incomplete => Err(Failure::Damaged(describe_damage(lane))),
        None if lane.shards.is_empty() && lane.lost.is_empty() => Ok(None),
        None => Err(foreign()),
    }
}

/// Fails if the replica may have forgotten a vote or an acknowledged entry. The storage crate lists
/// such a group as `lost`, and calls a log `incomplete` if it can't tell what lost frames held.
fn check_intact(lane: &RecoveredLane, identity: Option<&Identity>) -> Result<(), Failure> {
    if lane.incomplete || !lane.lost.is_empty() {
        return Err(Failure::Damaged(describe_damage(lane)));
    }
    if identity.is_some_and(|identity| identity.is_outdated) {
        return Err(Failure::Damaged(OUTDATED.to_owned()));
    }
    Ok(())
}

/// Fails if the directory belongs to another address, or to a group with other founders. A replica
/// that joins names no founders, and accepts any group.
fn check_own(identity: &Identity, address: &str, founders: &[String]) -> Result<(), Failure> {
    if identity.address != address {
        return Err(Failure::ForeignDirectory(format!("belongs to {}", identity.address)));
    }
    if let Some(group) = &identity.group
        && !founders.is_empty()
        && !group.founders().eq(founders)
    {
        let founders: Vec<&str> = group.founders().map(String::as_str).collect();
        let founders = founders.join(", ");
        return Err(Failure::ForeignDirectory(format!("has the group founded by {founders}")));
    }
    Ok(())
}

/// Describes the first damaged frame, for the operator.
fn describe_damage(lane: &RecoveredLane) -> String {
    match lane.report.damage.first() {
        Some(frame) => format!("{} can't be read at offset {}", frame.file, frame.offset),
        None => "a part of the log was lost before the last start".to_owned(),
    }
}

/// Makes an identity and these writes durable, and then attests their frame with an empty one.
/// Recovery would take damage in an unattested last frame for a torn write.
fn write_now(
    log: &mut Log,
    disk: &mut dyn Disk,
    identity: &Identity,
    writes: &[(ShardId, Write)],
) -> Result<(), DiskError> {
    let mut next = Some(log.append(Some(&identity.to_bytes()), writes));
    while let Some(FrameWrite { sequence, file, offset, data, create }) = next {
        if let Some(bytes) = create {
            disk.create(&file, bytes)?;
        }
        disk.write(&file, offset, &data)?;
        disk.sync(&file)?;
        log.written(sequence);
        next = log.seal();
    }
    Ok(())
}

/// Describes the result that [`force_recovery`] would have.
pub(crate) fn inspect(disk: &mut dyn Disk) -> Result<Survivor, Failure> {
    let lane = examine(disk).map_err(Failure::of_recovery)?;
    plan_forced_recovery(disk, &lane).map(|(survivor, ..)| survivor)
}

/// Makes the replica on `disk` the only voter of a new group, at `new_address` if there is one.
/// `seed` must be random.
pub(crate) fn force_recovery(
    disk: &mut dyn Disk,
    options: Options,
    new_address: Option<&str>,
    seed: u64,
) -> Result<Survivor, Failure> {
    let mut random = SplitMix64::new(seed);
    let (recovery, lane) =
        Recovery::read(disk, options, random.draw()).map_err(Failure::of_recovery)?;
    let (mut survivor, mut identity, forced) = plan_forced_recovery(disk, &lane)?;
    // The other survivors ignore a group with another id. So the new term need not be above theirs.
    identity.group.as_mut().expect("the plan has found a group").id = random.draw();
    identity.is_outdated = false;
    if let Some(address) = new_address {
        identity.move_to(address);
        address.clone_into(&mut survivor.address);
    }
    let mut log = recovery.begin(disk).map_err(Failure::of_recovery)?;
    // A forced recovery may also use an old copy, or a log that has lost writes. The operator has
    // accepted the loss.
    if lane.lost.contains_key(&GROUP) {
        log.renew_shard(GROUP);
    }
    write_now(&mut log, disk, &identity, &[(GROUP, forced.write)]).map_err(Failure::of_disk)?;
    Ok(survivor)
}

/// Computes a forced recovery without a write: the report, the stored identity, and the core's new
/// entry. Fails if the snapshot is damaged, since no member is left to replace it.
fn plan_forced_recovery(
    disk: &mut dyn Disk,
    lane: &RecoveredLane,
) -> Result<(Survivor, Identity, ForcedRecovery), Failure> {
    let no_member = || Failure::ForeignDirectory("has no member of a group".to_owned());
    let identity = stored_identity(lane)?.ok_or_else(no_member)?;
    let group = identity.group.as_ref().ok_or_else(no_member)?;
    let damaged = |error: &dyn ToString| Failure::Damaged(error.to_string());
    if let Some(error) = lane.lost_snapshots.get(&GROUP) {
        return Err(damaged(error));
    }
    if let Some(file) = lane.snapshots.get(&GROUP) {
        let reader = SnapshotReader::open_file(disk, file).map_err(|error| damaged(&error))?;
        reader.verify(disk).map_err(|error| damaged(&error))?;
    }
    let mut recovered =
        lane.shards.get(&GROUP).or(lane.lost.get(&GROUP)).cloned().unwrap_or_default();
    fill_first_configuration(&mut recovered, &identity);
    // The ids that the new group binds must be above all that the roster has.
    let seen: Term = group.last_binding_term().max(recovered.last().0);
    let forced = recovered.force_sole_voter(group.own, seen);
    // The report describes the log without the entry that the recovery appends.
    let mut kept = forced.recovered.clone();
    kept.entries.pop();
    let (term, index) = kept.last();
    let address = identity.address.clone();
    let survivor =
        Survivor { address, last_entry: (term.0, index.0), dropped_entries: forced.dropped };
    Ok((survivor, identity, forced))
}
