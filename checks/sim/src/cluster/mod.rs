//! The cluster: machines, their network, simulated time and the event queue.
//!
//! The cluster runs the real nodes and logs as the server's drivers would, and reports every step
//! to the checkers. Clients and faults act on the cluster, which knows neither of them.
//!
//! | file | job |
//! |---|---|
//! | `boot.rs` | starts and ends processes |
//! | `turn.rs` | runs one turn of a node and carries out its outputs |
//! | `work.rs` | says how long the work of turns and jobs takes |
//! | `disks.rs`, `maintenance.rs` | write the log; run background disk work |
//! | `links.rs` | dials, sends and delivers bytes |
//! | `meters.rs` | reports on links and idle disks, for the nodes' health |
//! | `crash_points.rs` | cuts the power at a chosen step of the storage |
//! | `fault_phase.rs` | says when faults may begin, and which of them last |
//! | `observe.rs`, `trace_lines.rs` | report to the checkers and to the trace |
//! | `acts.rs`, `conditions.rs` | record where and when features and faults act |
//! | `excuses.rs` | records when each node has a cause to refuse commands |
//! | `back_pressure.rs` | counts the back pressure beside locks |
//! | `operator.rs` | sends an operator's requests |
//! | `queries.rs`, `health.rs` | answer questions of the layers above |

mod acts;
mod back_pressure;
mod boot;
mod conditions;
mod crash_points;
mod disks;
mod excuses;
mod fault_phase;
mod health;
mod links;
mod maintenance;
mod memory;
mod meters;
mod observe;
mod operator;
mod queries;
mod trace_lines;
mod turn;
mod work;

use std::collections::BTreeSet;

use flotilla_shard::FEATURE_LEVEL;

use crate::acts::Acts;
use crate::check::shard_clock::ExpiringValue;
use crate::check::{Checkers, View};
use crate::clock::{Clocks, Micros};
use crate::config::{Config, Mutant};
use crate::counters::Counters;
use crate::event::{ClusterEvent, Event};
use crate::fault::Fault;
use crate::hosts::Hosts;
use crate::machine::{Incoming, Machine};
use crate::network::Network;
use crate::queue::Queue;
use crate::random::Random;
use crate::trace::{Listener, Trace};

pub(crate) use acts::{actors_of_group, keys_in};

/// The mutant `HastyClocks` sets all wall clocks ahead by this many milliseconds.
const HASTE_MS: i64 = 60_000;

/// The writes that are lost when a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// Any part of the unsynced writes: the power has failed.
    Unsynced,
    /// None yet: the machine keeps running.
    Nothing,
}

/// The minimum time for which a machine stays off.
pub(crate) const DOWNTIME_MIN: Micros = 5_000;

/// The start of simulated time, chosen so that no clock shows 0.
pub(crate) const BEGIN: Micros = 1_000_000;

/// The simulated machines and their surroundings. Clients and faults borrow the open fields side by
/// side, which methods would not allow.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) config: Config,
    pub(crate) now: Micros,
    /// The run's main generator. The order of its draws is part of a seed's meaning.
    pub(crate) random: Random,
    pub(crate) trace: Trace,
    pub(crate) machines: Vec<Machine>,
    pub(crate) hosts: Hosts,
    pub(crate) network: Network,
    pub(crate) checkers: Checkers,
    pub(crate) counters: Counters,
    /// The time that a job takes beyond the usual, if a client could kill its script.
    pub(crate) trial_micros: Micros,
    pub(crate) work_time: work::WorkTime,
    /// Numbers the partitions, so that a scheduled heal ends only its own.
    partition: u64,
    /// Machines that stay off.
    dead: BTreeSet<usize>,
    /// The moment from which a repaired cluster counts as one that never had a fault.
    pub(crate) calm_from: Micros,
    /// Whether the run is in its phase of faults.
    pub(crate) in_fault_phase: bool,
    /// No new fault begins before this time.
    faults_suspended_until: Micros,
    queue: Queue<Event>,
    armed_crashes: crash_points::ArmedCrashes,
    acts: Acts,
    lasting: Vec<conditions::Lasting>,
    move_watch: acts::MoveWatch,
    /// The highest feature level that a node has used.
    level: Option<u8>,
    /// Values whose time to live has ended in the current turn.
    expired: Vec<ExpiringValue>,
    failure: Option<String>,
}

impl Cluster {
    /// Creates the machines and schedules their first boot.
    pub(crate) fn new(seed: u64, mut config: Config, listener: Option<Listener>) -> Self {
        let mut random = Random::new(seed);
        config.forcing.begin(seed);
        let work_time = work::WorkTime::draw(seed, &mut config, BEGIN);
        let nodes = config.layout.nodes.len() + config.joiners;
        let machines = (0..nodes).map(|_| Machine::new(clocks(&config, &mut random))).collect();
        let mut cluster = Self {
            now: BEGIN,
            queue: Queue::new(),
            trace: Trace::new(listener),
            machines,
            hosts: Hosts::new(&config.layout, config.joiners),
            network: Network::default(),
            checkers: Checkers::new(&config),
            counters: Counters::default(),
            trial_micros: 0,
            work_time,
            partition: 0,
            armed_crashes: Default::default(),
            acts: Acts::default(),
            lasting: Vec::new(),
            move_watch: acts::MoveWatch::default(),
            dead: BTreeSet::new(),
            in_fault_phase: true,
            calm_from: Micros::MAX,
            faults_suspended_until: 0,
            level: None,
            expired: Vec::new(),
            failure: None,
            random,
            config,
        };
        cluster.install_programs(seed);
        cluster.network.delayed.extend(cluster.config.detours.iter().copied());
        for at in 0..nodes {
            let mut delay = cluster.random.below(cluster.config.tempo.powered_on_by);
            if at + 1 == nodes {
                delay += cluster.config.last_boot_delay;
            }
            cluster.after(delay, ClusterEvent::PowerOn { at });
        }
        cluster
    }

    /// Advances the time to the next event and returns the event. Returns `None` if the event is
    /// later than `until`, or if the run has failed.
    pub(crate) fn next_event(&mut self, until: Micros) -> Option<Event> {
        if self.failure.is_some() {
            return None;
        }
        let (at, event) = self.queue.pop_until(until)?;
        self.now = at;
        crate::forcing::set_age(at - BEGIN);
        self.trace.mix(at);
        self.counters.events += 1;
        self.follow_conditions();
        Some(event)
    }

    /// Advances the time past the last event. Returns the run's failure, if there is one.
    pub(crate) fn advance_to(&mut self, until: Micros) -> Result<(), String> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        self.now = until;
        self.counters.micros = until - BEGIN;
        Ok(())
    }

    pub(crate) fn handle(&mut self, event: ClusterEvent) {
        match event {
            ClusterEvent::PowerOn { at } => self.power_on(at),
            ClusterEvent::Wake { at, boot, due } => self.wake(at, boot, due),
            ClusterEvent::FrameDone { at, boot, frame } => self.frame_done(at, boot, frame),
            ClusterEvent::Seal { at, boot } => self.seal(at, boot),
            ClusterEvent::MakeFiles { at, boot } => self.make_files(at, boot),
            ClusterEvent::HelperDone { at, boot } => self.helper_done(at, boot),
            ClusterEvent::JobDone { at, boot, job } => {
                self.notify_node(at, boot, Incoming::Job(job));
            }
            ClusterEvent::DiskProbed { at, boot } => {
                self.notify_node(at, boot, Incoming::DiskProbed);
            }
            ClusterEvent::Dialed { dial } => self.dialed(dial),
            ClusterEvent::RaiseLevel { at, times } => self.raise_level(at, times),
        }
    }

    /// Removes and returns the values that have expired since the last call.
    pub(crate) fn take_expired(&mut self) -> Vec<ExpiringValue> {
        std::mem::take(&mut self.expired)
    }

    /// The state that checkers may read.
    pub(crate) fn view(&self) -> View<'_> {
        let Self { config, machines, hosts, network, .. } = self;
        View { config, now: self.now, machines, hosts, network }
    }

    /// The highest feature level that a node has used.
    pub(crate) fn level(&self) -> Option<u8> {
        self.level
    }

    /// The most by which two times of day for one moment have differed so far, milliseconds.
    pub(crate) fn time_error_ms(&self) -> u64 {
        let drifted_ms = self.now / 1_000 * self.config.drift_ppm / 1_000_000;
        match self.counters.fault(Fault::ClocksAhead) {
            0 => 4 * (self.config.wall_error_ms() + drifted_ms) + 10,
            _ => u64::MAX,
        }
    }

    /// A client's pause of about `usual`, at the run's tempo.
    pub(crate) fn rest(&self, usual: Micros) -> Micros {
        let tempo = self.config.tempo;
        let haste = if self.in_fault_phase { tempo.haste } else { 1 };
        (BEGIN + tempo.clients_from).saturating_sub(self.now) + usual / haste
    }

    /// Schedules an event at an absolute time.
    pub(crate) fn schedule(&mut self, at: Micros, event: impl Into<Event>) {
        self.queue.push(at, event.into());
    }

    pub(crate) fn after(&mut self, delay: Micros, event: impl Into<Event>) {
        self.schedule(self.now + delay, event);
    }

    /// Draws a delay around `usual`. The distribution has a long tail only in the phase of faults.
    fn delay(&mut self, usual: Micros) -> Micros {
        if self.in_fault_phase {
            self.random.heavy_tailed(usual)
        } else {
            self.random.between(usual / 2, usual * 3 / 2)
        }
    }

    /// Fails the run. The first reason is kept.
    pub(crate) fn fail(&mut self, reason: String) {
        self.trace_line(|| format!("FAILED: {reason}"));
        self.failure.get_or_insert(reason);
    }

    pub(crate) fn trace_line(&mut self, line: impl FnOnce() -> String) {
        let now = self.now;
        self.trace.trace_line(|| {
            let (seconds, micros) = (now / 1_000_000, now % 1_000_000);
            format!("{seconds:>3}.{micros:06} {}", line())
        });
    }

    pub(crate) fn is_mutant(&self, mutant: Mutant) -> bool {
        self.config.mutant == Some(mutant)
    }

    pub(crate) fn fault_duration_from(&self, random: &mut Random) -> Micros {
        random.between(DOWNTIME_MIN, self.config.fault_duration_max.max(DOWNTIME_MIN))
    }

    pub(crate) fn fault_duration(&mut self) -> Micros {
        self.random.between(DOWNTIME_MIN, self.config.fault_duration_max.max(DOWNTIME_MIN))
    }

    /// Gives some machines a program that does not know the latest feature level.
    fn install_programs(&mut self, seed: u64) {
        // A generator apart from the cluster's.
        let mut random = Random::new(seed ^ 0x01d_ba5e);
        for machine in &mut self.machines {
            let is_old = self.config.old_percent > 0 && random.chance(self.config.old_percent);
            machine.known_level =
                if is_old { flotilla_shard::OLDEST_SERVED_LEVEL } else { FEATURE_LEVEL };
        }
    }
}

fn clocks(config: &Config, random: &mut Random) -> Clocks {
    let most = config.drift_ppm;
    let drift = random.between(0, 2 * most) as i64 - most as i64;
    let skew = config.skew_ms;
    let hasty = if config.mutant == Some(Mutant::HastyClocks) { HASTE_MS } else { 0 };
    Clocks::new(drift, random.between(0, 2 * skew) as i64 - skew as i64 + hasty)
}
