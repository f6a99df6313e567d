//! Starts processes, recovers their logs, and ends them.

use flotilla_node::crash_notes::Ending;
use flotilla_node::{Boot, BootError, Durability, Node, Options, Secrets, Serve};
use flotilla_node_cluster::founding::NodeState;
use flotilla_raft::{EntryKind, Payload};
use flotilla_shard::{ClusterMap, FEATURE_LEVEL, Layout, META, NodeId, OLDEST_SERVED_LEVEL, Site};
use flotilla_storage::{Disk as _, DyingDisk, FailingDisk, Log, MemoryDisk, RecoveredLane};

use super::{Cluster, DOWNTIME_MIN, Loss};
use crate::clock::Micros;
use crate::config::Mutant;
use crate::event::{ClusterEvent, FaultEvent};
use crate::family::LOST_SEED;
use crate::fault::Fault;
use crate::hosts::{EVEN_ZONES, ZONE_OF_MACHINE};
use crate::layout::CLUSTER_PORT;
use crate::machine::{DiskFault, Machine, Process};
use crate::marks::Mark;
use crate::network::{Party, Piece};
use crate::read_errors::ReadErrorDisk;
use crate::scenario::Scenario;

/// A recovery that loses power completes fewer disk operations than this.
const RECOVERY_OPERATIONS_MAX: u64 = 100;
/// A machine that must not boot yet tries again after this time.
const RETRY_BOOT_AFTER: Micros = 20_000;
/// The operator installs the latest program this long after an old one has refused the disk.
const INSTALLED_WITHIN: Micros = 50_000;
/// Blank seeds wait for members of an earlier cluster this long, milliseconds.
const FOUNDING_DELAY_MS: u64 = 100;
/// The same where a blank seed could found a second cluster: members call every second.
const LONG_FOUNDING_DELAY_MS: u64 = 2_500;

impl Cluster {
    /// Whether a machine's first boot must wait. Before the founding a disk may be replaced; until
    /// all running nodes have met the new disk, the late machine could agree to a founding record
    /// with the old one, and only an operator could repair that (P1).
    fn is_early(&self, at: usize) -> bool {
        self.machines[at].boots == 0
            && self.machines.iter().any(|machine| !machine.unmet_by.is_empty())
    }

    /// Starts the process of a machine, if none runs.
    pub(crate) fn power_on(&mut self, at: usize) {
        let machine = &self.machines[at];
        let stays_off =
            self.dead.contains(&at) || machine.refused.is_some() || self.hosts.spare.contains(&at);
        if machine.process.is_some() || stays_off || self.failure.is_some() {
            return;
        }
        if self.is_early(at) {
            return self.after(RETRY_BOOT_AFTER, ClusterEvent::PowerOn { at });
        }
        self.machines[at].boots += 1;
        self.machines[at].started = self.now;
        self.machines[at].paused_until = 0;
        if self.machines[at].disk_fault == Some(DiskFault::Hangs) {
            self.machines[at].disk_fault = None;
        }
        let Some((log, mut lane)) = self.recover(at) else { return };
        self.record_recovery(at, &lane);
        self.checkers.on_stateless(at, lane.lost_snapshots.keys().copied());
        self.apply_boot_mutant(&mut lane);
        self.trace_boot(at, &lane.shards);
        let lacks_frame = std::mem::take(&mut self.machines[at].lacks_frame);
        let one_frame = lacks_frame && !self.machines[at].misread;
        if let Err(broken) = self.checkers.on_boot(at, &lane, one_frame, &mut self.counters) {
            return self.fail(broken);
        }
        drop_payloads(&mut lane);
        let boot = self.boot_of(at, lane);
        self.start_node(at, boot, log);
    }

    /// Traces and counts the damage that a recovery has found.
    fn record_recovery(&mut self, at: usize, lane: &RecoveredLane) {
        for damage in &lane.report.damage {
            self.trace_line(|| format!("node {}: {damage}", at + 1));
        }
        if let Some(cut) = &lane.report.cut {
            self.trace_line(|| format!("node {} cuts its log: {cut:?}", at + 1));
            self.counters.marks.reach(Mark::CutTail);
        }
        if lane.shards.values().any(|found| !found.damaged.is_empty()) {
            self.counters.marks.reach(Mark::CameUpDamaged);
        }
        if !lane.lost.is_empty() {
            self.counters.marks.reach(Mark::CameUpLost);
        }
        if !lane.lost_snapshots.is_empty() {
            self.counters.marks.reach(Mark::CameUpStateless);
        }
    }

    /// The input of a node that starts from this recovered log.
    fn boot_of(&mut self, at: usize, lane: RecoveredLane) -> Boot {
        let mut storage_id = [0; 16];
        storage_id[..8].copy_from_slice(&self.random.word().to_le_bytes());
        storage_id[8..].copy_from_slice(&self.random.word().to_le_bytes());
        let known_level = self.machines[at].known_level;
        let (layout, me, mut options) =
            self.command_line(at, Options { known_level, ..self.config.node.clone() });
        // The clients are on other machines, and most runs have no password.
        options.startup.settings.entry("protected-mode".to_owned()).or_insert("no".to_owned());
        self.hosts.seeds.extend(options.serve.as_ref().map(|serve| (at, serve.seeds.clone())));
        Boot {
            layout,
            me,
            node_state: lane.node_state.map(|it| state_at_boot(&self.machines[at], it)),
            shards: lane.shards,
            lost: lane.lost,
            incomplete: lane.incomplete,
            durable_through: lane.durable_through,
            stateless: lane.lost_snapshots.into_keys().collect(),
            storage_id,
            nonce: self.random.word(),
            secrets: Secrets::new([0; 32]),
            seed: self.random.word(),
            cluster_port: CLUSTER_PORT,
            http_port: 0,
            durable: Durability::Yes,
            crash_notes: self.machines[at].crash_file.open(lane.fresh),
            options,
        }
    }

    fn start_node(&mut self, at: usize, boot: Boot, log: Log) {
        let now = self.machines[at].clocks.read(self.now);
        let started = Node::new(boot, now);
        if matches!(started, Err(BootError::Left(_))) {
            return self.wipe_after_leave(at);
        }
        match started.map_err(|error| error.to_string()) {
            Ok(node) => {
                self.counters.boots += 1;
                let boots = self.machines[at].boots;
                self.trace_line(|| format!("node {} is up for the {boots}. time", at + 1));
                self.machines[at].process = Some(Process::new(node, log));
                self.reset_half_open(at);
                self.schedule_turn(at);
                self.crash_again(at);
            }
            Err(reason) if self.is_of_later_level(at, &reason) => self.install_latest(at, &reason),
            Err(reason) if self.machines[at].misread && self.in_fault_phase => {
                // No peer can repair the only replica of a shard, so the node retries later.
                self.trace_line(|| format!("node {} can't start: {reason}", at + 1));
                let delay = self.fault_duration();
                self.after(delay, ClusterEvent::PowerOn { at });
            }
            Err(reason) if self.machines[at].damaged => self.refuse(at, reason),
            Err(reason) => self.fail(format!("node {} does not start: {reason}", at + 1)),
        }
    }

    /// The layout, id and options of a machine's process: those of `run`, or of `serve` if machines
    /// can join.
    fn command_line(&self, at: usize, options: Options) -> (Layout, NodeId, Options) {
        if let Some(given) = self.hosts.command_lines.get(&at) {
            return given.clone();
        }
        // The simulator's caches hold a few keys.
        let options = Options { cache_bytes_min: 0, ..options };
        let (founders, own) = (self.config.layout.nodes.len(), &self.hosts.addresses[at]);
        let seeds = self.hosts.addresses[..founders].to_vec();
        let layout = Layout { nodes: seeds.clone(), ..self.config.layout.clone() };
        if self.config.joiners == 0 {
            return (layout, NodeId::at(at), options);
        }
        let is_seed = at < founders;
        let may_found = is_seed && !self.hosts.have_left.contains(&at);
        let is_lost = self.config.family == LOST_SEED;
        let founding_delay_ms = if is_lost { LONG_FOUNDING_DELAY_MS } else { FOUNDING_DELAY_MS };
        let serve = Serve { seeds, may_found, founding_delay_ms, replicas: Some(3) };
        let process = if self.config.scenario == Some(Scenario::SharedProcesses) {
            at % founders
        } else {
            at
        };
        let zone = match self.config.scenario {
            Some(Scenario::LostZones) => ZONE_OF_MACHINE[at],
            Some(Scenario::Growth) => EVEN_ZONES[at % EVEN_ZONES.len()],
            _ => "",
        };
        let site = Site {
            process: format!("machine {process}"),
            zone: zone.to_owned(),
            ..Site::default()
        };
        let options = Options { serve: Some(serve), accepts_remote_joins: true, site, ..options };
        let alone =
            || Layout::local(std::slice::from_ref(own), 1, 1).expect("one node is a layout");
        if is_seed { (layout, NodeId::at(at), options) } else { (alone(), NodeId(1), options) }
    }

    /// Handles a node that refuses its damaged disk, as it must. The node stays down (P4).
    pub(super) fn refuse(&mut self, at: usize, reason: String) {
        self.trace_line(|| format!("node {} refuses its disk: {reason}", at + 1));
        if self.machines[at].was_wiped {
            return self.fail(format!("node {} refuses a disk that was blank: {reason}", at + 1));
        }
        self.counters.disks_refused += 1;
        self.machines[at].refused = Some(reason);
        // Peers with a half-open connection learn that the node is gone.
        self.reset_half_open(at);
    }

    /// Whether a node fails to start because its program is too old for its disk.
    fn is_of_later_level(&self, at: usize, reason: &str) -> bool {
        self.machines[at].known_level < FEATURE_LEVEL && reason.contains("install a later one")
    }

    /// Installs the latest program, as the node's error message asks.
    fn install_latest(&mut self, at: usize, reason: &str) {
        self.trace_line(|| format!("node {} does not start: {reason}", at + 1));
        self.counters.marks.reach(Mark::RefusedLevel);
        self.machines[at].known_level = FEATURE_LEVEL;
        self.after(INSTALLED_WITHIN, ClusterEvent::PowerOn { at });
    }

    /// `serve` empties the directory of a node that has left.
    fn wipe_after_leave(&mut self, at: usize) {
        self.trace_line(|| format!("machine {} has left, and restarts with a blank disk", at + 1));
        let machine = &mut self.machines[at];
        (machine.disk, machine.founded, machine.damaged) = (MemoryDisk::new(), false, false);
        machine.files.clear();
        machine.recent.clear();
        self.hosts.have_left.insert(at);
        self.checkers.forget_disk(at);
        self.after(DOWNTIME_MIN, ClusterEvent::PowerOn { at });
    }

    /// Recovers the log. If the fault `CrashInRecovery` is armed, the power fails during or after
    /// the recovery, and the recovery runs again.
    fn recover(&mut self, at: usize) -> Option<(Log, RecoveredLane)> {
        let options = self.config.storage.clone();
        let (first, second, crash) = (self.random.word(), self.random.word(), self.random.word());
        let machine = &mut self.machines[at];
        let twice = std::mem::take(&mut machine.crashes_in_recovery);
        let amid = twice && crash % 2 == 0;
        if amid {
            let mut dying = DyingDisk::new(&mut machine.disk, crash / 2 % RECOVERY_OPERATIONS_MAX);
            drop(Log::recover(&mut dying, options.clone(), second));
            machine.disk.crash(crash);
        }
        let mut beneath = FailingDisk::new(&mut machine.disk, &mut machine.fails_change);
        let mut disk = ReadErrorDisk { disk: &mut beneath, reads_left: None };
        if let Some(DiskFault::FailsRead(after)) = machine.disk_fault {
            disk.reads_left = Some(after);
            machine.disk_fault = None;
        }
        let mut recovered = Log::recover(&mut disk, options.clone(), first);
        let failed_read = disk.reads_left == Some(0);
        let failed_change = beneath.has_failed();
        if failed_change {
            self.fired(Fault::SyncError, [at]);
            // After a failed sync the cache may differ from the medium; a restart reads the medium.
            self.machines[at].disk.crash(crash);
            if recovered.is_ok() {
                self.fail(format!("node {} starts although a file operation failed", at + 1));
                return None;
            }
        }
        let machine = &mut self.machines[at];
        machine.ever_misread |= failed_read;
        if let (true, Ok((_, lane))) = (twice && !amid, &recovered) {
            let before = (lane.node_state.clone(), lane.shards.clone());
            machine.disk.crash(crash);
            recovered = Log::recover(&mut machine.disk, options, second);
            if let Ok((_, lane)) = &recovered
                && (&lane.node_state, &lane.shards) != (&before.0, &before.1)
            {
                self.fail(format!("node {}: a repeated recovery gives a different log", at + 1));
                return None;
            }
        }
        machine.misread = failed_read;
        if failed_read {
            self.fired(Fault::ReadError, [at]);
        }
        let machine = &self.machines[at];
        let error = match recovered.map_err(|error| error.to_string()) {
            Ok((log, lane)) => {
                let keeps_promises = lane.lost.is_empty() && !lane.incomplete;
                if let Err(damage) = lane.check_whole()
                    && !(machine.ever_damaged || machine.ever_misread && keeps_promises)
                {
                    let node = at + 1;
                    self.fail(format!("node {node} came up with another log: damaged: {damage}"));
                    return None;
                }
                return Some((log, lane));
            }
            Err(error) => error,
        };
        let transient = failed_read || failed_change || machine.disk.is_limited();
        let damaged = machine.damaged;
        if transient && self.in_fault_phase {
            self.trace_line(|| format!("node {} can't start: {error}", at + 1));
            let delay = self.fault_duration();
            self.after(delay, ClusterEvent::PowerOn { at });
        } else if damaged {
            self.counters.marks.reach(Mark::RefusedDisk);
            self.refuse(at, error);
        } else {
            self.fail(format!("node {} can't recover its log: {error}", at + 1));
        }
        None
    }

    fn apply_boot_mutant(&self, lane: &mut RecoveredLane) {
        for recovered in lane.shards.values_mut() {
            if self.is_mutant(Mutant::ForgetsLog) {
                recovered.entries.clear();
            }
            if self.is_mutant(Mutant::ForgetsLastEntry) {
                recovered.entries.pop();
            }
            if self.is_mutant(Mutant::ForgetsVotes) {
                recovered.hard_state.voted_for = None;
            }
        }
    }

    /// Schedules another crash for a process that has just started, if one is armed.
    fn crash_again(&mut self, at: usize) {
        let Some(soon) = self.machines[at].crashes_after.take() else { return };
        let boot = self.machines[at].boots;
        self.after(soon, FaultEvent::PowerOff { at, boot });
        self.after(soon + DOWNTIME_MIN, ClusterEvent::PowerOn { at });
    }

    /// Tells a machine's node to stop. Its process goes on until the caller ends it.
    pub(crate) fn begin_stop(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let now = machine.clocks.read(self.now);
        if let Some(process) = &mut machine.process {
            process.node.begin_stop(now);
        }
        self.schedule_turn(at);
    }

    /// Cuts a machine's power: the process ends, and any part of its unsynced writes is lost.
    /// Returns whether the process was running.
    pub(crate) fn power_off(&mut self, at: usize) -> bool {
        self.process_ends(at, Loss::Unsynced)
    }

    /// Ends a machine's process, with the given loss of writes. Returns whether the process was
    /// running.
    pub(crate) fn process_ends(&mut self, at: usize, loss: Loss) -> bool {
        // A disk that skips syncs loses data only in `lose_unsynced_writes`.
        self.sync_lying_disk(at);
        let Some(mut process) = self.machines[at].process.take() else { return false };
        self.checkers.steadiness.mark_unhealthy(at, self.now);
        let boot = self.machines[at].boots;
        let killed = loss == Loss::Nothing;
        self.machines[at].crash_file.ending = if killed { Ending::Killed } else { Ending::Unknown };
        self.counters.power_cuts += u64::from(!killed);
        if !self.machines[at].founded {
            self.counters.marks.reach(Mark::CrashBeforeFounding);
        }
        if !process.loading.is_empty() {
            self.counters.marks.reach(Mark::CrashWhileLoading);
        }
        let leads = process.node.inspect().any(|replica| replica.leads);
        self.counters.leaders_lost += u64::from(leads);
        let how = if killed { "is killed" } else { "loses its power" };
        self.trace_line(|| format!("node {} {how}, leading: {leads}", at + 1));
        self.checkers.on_end(at);
        self.tear_disk(at, &mut process, loss);
        // The kernel closes the connections of a killed process.
        let silent = !killed && self.random.chance(50);
        let mine = |party: Party| match party {
            Party::Node { at: a, boot: b, .. } => (a, b) == (at, boot),
            _ => false,
        };
        for id in self.network.select(|connection| connection.parties.iter().any(|p| mine(*p))) {
            let Some(connection) = self.network.connection(id) else { continue };
            let side = usize::from(mine(connection.parties[1]));
            if !connection.open[side] {
                continue;
            }
            self.checkers.deadlines.on_close(id, self.now);
            let under_way = self.network.under_way(id, side) as u64;
            let kept = self.random.between(0, under_way) as usize;
            self.network.lose(id, side, kept);
            if silent {
                // The peer notices only when the machine is back.
                self.machines[at].half_open.push((id, side));
            } else {
                self.send_piece(id, side, Piece::End);
            }
            self.network.leave(id, side);
        }
        true
    }

    /// Carries out the syncs that a lying disk has skipped.
    pub(crate) fn sync_lying_disk(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        if std::mem::take(&mut machine.lying) {
            let disk = &mut machine.disk;
            for name in disk.list().expect("a disk in memory lists") {
                disk.sync(&name).expect("it was listed");
            }
        }
    }

    pub(crate) fn reset_half_open(&mut self, at: usize) {
        for (id, side) in std::mem::take(&mut self.machines[at].half_open) {
            self.send_reset(id, side);
        }
    }
}

/// Leaves the payloads on disk, as the server's recovery does. The checkers have needed them.
fn drop_payloads(lane: &mut RecoveredLane) {
    let data = lane.shards.iter_mut().chain(&mut lane.lost).filter(|(shard, _)| **shard != META);
    let entries = data.flat_map(|(_, recovered)| &mut recovered.entries);
    entries
        .filter(|it| it.kind == EntryKind::Normal)
        .for_each(|it| it.payload = Payload::default());
}

/// The node state with which a machine starts, given the one on its disk.
fn state_at_boot(machine: &Machine, stored: Vec<u8>) -> Vec<u8> {
    if machine.outdated_state.as_ref() != Some(&stored) {
        return stored;
    }
    let mut state = NodeState::decode(&stored, FEATURE_LEVEL).expect("the node has written it");
    let map = state.cluster_map().expect("the cluster is founded");
    state.least_level = OLDEST_SERVED_LEVEL - 1;
    state.map = Some(ClusterMap { level: state.least_level, ..map });
    state.encode()
}
