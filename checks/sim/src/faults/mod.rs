//! Fault injection: each planned fault happens at its time, as a function of its own seed.
//!
//! Most faults are functions that change the cluster once and schedule their own end. Faults that
//! take several steps keep their state in [`Faults`].

mod clocks;
pub(crate) mod damage;
mod disks;
mod figure_8;
mod lost_commit;
mod membership;
mod memory;
pub(crate) mod mounts;
pub(crate) mod network;
mod processes;
mod repair;
mod rollbacks;
mod stops;
mod torn_transfer;
pub(crate) mod upgrades;

use std::collections::BTreeSet;

use crate::clients::Clients;
use crate::cluster::{BEGIN, Cluster};
use crate::event::FaultEvent;
use crate::fault::{Fault, Planned};
use crate::network::WireFault;
use crate::random::Random;
use figure_8::Figure8;
use rollbacks::Rollback;
use torn_transfer::TornTransfer;

/// The state of the faults that take several steps.
#[derive(Debug)]
pub(crate) struct Faults {
    figure_8: Option<Figure8>,
    torn_transfer: Option<TornTransfer>,
    /// By machine.
    rollbacks: Vec<Rollback>,
    /// The machines that were told to stop.
    stopping: BTreeSet<usize>,
    /// The machine and the boot of each process that has exited with its node's permission.
    stopped: BTreeSet<(usize, u64)>,
    /// The fault that waits for a node to pass a trigger.
    armed: Option<Planned>,
}

impl Faults {
    /// Schedules the first fault of the run's plan.
    pub(crate) fn start(cluster: &mut Cluster) -> Self {
        schedule_fault(cluster, 0);
        let rollbacks = cluster.machines.iter().map(|_| Rollback::default()).collect();
        Self {
            figure_8: None,
            torn_transfer: None,
            rollbacks,
            stopping: BTreeSet::new(),
            stopped: BTreeSet::new(),
            armed: None,
        }
    }

    pub(crate) fn handle(&mut self, cluster: &mut Cluster, clients: &Clients, event: FaultEvent) {
        match event {
            FaultEvent::Fault { number } => self.fault(cluster, clients, number),
            FaultEvent::Heal { partition } => network::heal_partition(cluster, partition),
            FaultEvent::Flap { at, times, every } => network::flap(cluster, at, times, every),
            FaultEvent::LinkRecovers { from, to } => network::link_recovers(cluster, from, to),
            FaultEvent::NodeRecovers { at } => cluster.machines[at].turn_micros = 0,
            FaultEvent::SpaceReturns { at } => cluster.machines[at].disk.set_capacity(None),
            FaultEvent::MemoryReturns { at } => drop(memory::measure_memory(cluster, at, false)),
            FaultEvent::ClockResumes { at } => cluster.machines[at].clocks.frozen_at = None,
            FaultEvent::LoseUnsyncedWrites { at } => self.lose_unsynced_writes(cluster, at),
            FaultEvent::Forget { at, word, tries } => lost_commit::forget(cluster, at, word, tries),
            FaultEvent::Mounted => mounts::mount(cluster),
            FaultEvent::Stop { at, boot, until } => {
                self.continue_stop(cluster, clients, (at, boot), until);
            }
            FaultEvent::DiskRecovers { at } => cluster.machines[at].disk_slowness = 1,
            FaultEvent::PowerOff { at, boot } => {
                let may = cluster.may_begin_fault();
                if may && cluster.machines[at].process_of(boot).is_some() {
                    cluster.power_off(at);
                }
            }
        }
    }

    /// Advances the staged faults after a node's turn.
    pub(crate) fn after_turn(&mut self, cluster: &mut Cluster) {
        self.advance_figure_8(cluster);
        self.advance_torn_transfer(cluster);
    }

    /// Injects a fault of the plan, and schedules the next one.
    fn fault(&mut self, cluster: &mut Cluster, clients: &Clients, number: usize) {
        let planned = cluster.config.plan[number];
        schedule_fault(cluster, number + 1);
        // A fault that has found no trigger fires in place of the next one.
        let due = if cluster.config.forcing.triggers.is_empty() {
            Some(planned)
        } else {
            self.armed.replace(planned)
        };
        if let Some(planned) = due.filter(|_| cluster.may_begin_fault()) {
            self.cause(cluster, clients, planned, cluster.config.victim);
        }
    }

    /// Hits the node that has just had its turn with the armed fault, if that turn passed a
    /// trigger.
    pub(crate) fn fire_if_triggered(
        &mut self,
        cluster: &mut Cluster,
        clients: &Clients,
        at: usize,
    ) {
        let is_due = crate::forcing::take_trigger() && cluster.may_begin_fault();
        if let Some(planned) = self.armed.take_if(|_| is_due) {
            self.cause(cluster, clients, planned, Some(at));
        }
    }

    fn cause(
        &mut self,
        cluster: &mut Cluster,
        clients: &Clients,
        planned: Planned,
        victim: Option<usize>,
    ) {
        let Planned { fault, word, .. } = planned;
        let mut random = Random::new(word);
        cluster.trace.mix(fault as u64);
        let any = random.position(cluster.machines.len());
        let any = victim.unwrap_or(any);
        cluster.trace_line(|| format!("fault {fault}"));
        let random = &mut random;
        let hit_before = cluster.machines_under(fault);
        let fired = match fault {
            Fault::Crash
            | Fault::CrashLeader
            | Fault::CrashWriter
            | Fault::CrashAtMoment
            | Fault::CrashLoop
            | Fault::CrashInRecovery
            | Fault::PowerLoss
            | Fault::Kill
            | Fault::Pause
            | Fault::LongPause
            | Fault::SlowNode => processes::inject(cluster, fault, any, random),
            Fault::Halves
            | Fault::Isolate
            | Fault::IsolateLeader
            | Fault::PairOff
            | Fault::Bridge
            | Fault::Ring
            | Fault::OneWay
            | Fault::Flapping => network::inject_partition(cluster, fault, any, random),
            Fault::Figure8 => self.begin_figure_8(cluster, random),
            Fault::TornTransfer => self.begin_torn_transfer(cluster, random),
            Fault::Reset | Fault::ClientReset => network::reset(cluster, fault, random),
            Fault::SlowReader => clients.basic.slow_reader(cluster, random),
            Fault::SlowLink if cluster.config.delays_leaders && random.chance(50) => {
                network::delay_links(cluster, any, random)
            }
            Fault::Clog | Fault::SlowLink | Fault::PacketLoss => {
                network::inject_link_fault(cluster, fault, any, random)
            }
            Fault::WireFlip => network::arm_wire_fault(cluster, any, WireFault::Flip, random),
            Fault::Duplicate => network::arm_wire_fault(cluster, any, WireFault::Twice, random),
            Fault::Overtake => {
                let spoil = *random.pick(&[WireFault::Overtaken, WireFault::RequestsOvertaken]);
                network::arm_wire_fault(cluster, any, spoil, random)
            }
            Fault::Vanish => network::arm_loss(cluster, any),
            Fault::SlowDisk
            | Fault::DiskStall
            | Fault::DiskHang
            | Fault::RepeatedWrite
            | Fault::NoSpace
            | Fault::WriteError
            | Fault::SyncError
            | Fault::ReadError => disks::inject(cluster, fault, any, random),
            Fault::LostWrite if cluster.machines.len() == 3 && random.chance(60) => {
                lost_commit::begin(cluster, any, random)
            }
            Fault::Rot | Fault::LostWrite | Fault::MisdirectedWrite | Fault::WipedDisk => {
                damage::damage_disk(cluster, fault, any, random)
            }
            Fault::OlderDisk => self.restore_image(cluster, any, random),
            Fault::LyingSync => self.begin_to_lie(cluster, any, random),
            Fault::MemoryFull => memory::fill_memory(cluster, any, random),
            Fault::Unmounted => mounts::unmount(cluster, random),
            Fault::ClockJump | Fault::FrozenClock => clocks::inject(cluster, fault, any, random),
            Fault::ClocksAhead => clocks::put_clocks_ahead(cluster, any, random),
            Fault::Upgrade | Fault::Downgrade | Fault::FinishUpgrade => {
                upgrades::inject(cluster, fault, any, random)
            }
            Fault::Migration => upgrades::begin_migration(cluster, random),
            Fault::NewAddress | Fault::Stop | Fault::Join | Fault::Leave | Fault::ChangeSetting => {
                membership::change_membership(cluster, fault, any, random)
            }
        };
        if fired {
            let hit = cluster.machines_under(fault).without(hit_before);
            let hit = match fault {
                // These change the cluster map or the feature level of every node.
                Fault::Join | Fault::Leave | Fault::ChangeSetting | Fault::FinishUpgrade => {
                    (0..cluster.machines.len()).collect()
                }
                // A fault that leaves no new condition has hit the machine that was drawn.
                _ if hit.is_empty() => [any].into_iter().collect(),
                _ => hit,
            };
            cluster.fired_since(cluster.now, fault, hit);
        }
        cluster.note_unhealthy();
    }
}

/// Schedules the plan's fault with this number, if there is one.
fn schedule_fault(cluster: &mut Cluster, number: usize) {
    if let Some(planned) = cluster.config.plan.get(number) {
        let at = BEGIN + planned.at;
        cluster.schedule(at.max(cluster.now), FaultEvent::Fault { number });
    }
}
