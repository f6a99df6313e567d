//! The [acts](crate::acts) that last as long as a condition of some machines: all faults, full
//! memory, and an earlier feature level.
//!
//! A fault acts on the machines that it has hit: while its condition holds on one of them, and for
//! two more election timeouts, in which the nodes notice the fault and elect a leader.

use flotilla_shard::FEATURE_LEVEL;

use super::Cluster;
use crate::acts::{Act, NumberSet, Scope};
use crate::clock::{MILLI, Micros};
use crate::fault::Fault;
use crate::features::Feature;
use crate::network::Party;
use crate::pairs::{Actor, Actors};

/// The time between two looks at a condition.
const LOOK_EVERY: Micros = MILLI;
/// The inline driver pauses its process during each write, but not for this long.
const WRITE_PAUSE_MAX: Micros = 20 * MILLI;

/// An act whose end is not known yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lasting {
    actor: Actor,
    machines: NumberSet,
    from: Micros,
    /// The last moment at which the condition held.
    held_at: Micros,
    looked_at: Micros,
}

impl Cluster {
    /// Counts a fault that has just hit these machines.
    pub(crate) fn fired(&mut self, fault: Fault, machines: impl IntoIterator<Item = usize>) {
        self.fired_since(self.now, fault, machines.into_iter().collect());
    }

    /// Counts a fault that has just hit a connection, and so the machines at its ends.
    pub(crate) fn fired_on_connection(&mut self, fault: Fault, id: u64) {
        let parties = self.network.connection(id).map(|connection| connection.parties);
        self.fired(fault, parties.into_iter().flatten().filter_map(Party::machine));
    }

    /// Counts a fault whose first step was at that time.
    pub(crate) fn fired_since(&mut self, from: Micros, fault: Fault, machines: NumberSet) {
        self.counters.fired(fault);
        self.begin_lasting(fault.into(), machines, from);
        if fault == Fault::MemoryFull {
            self.begin_lasting(Feature::Memory.into(), machines, from);
        }
    }

    /// Records that the cluster was founded at an earlier feature level.
    pub(super) fn record_earlier_level(&mut self) {
        let machines = (0..self.machines.len()).collect();
        self.begin_lasting(Feature::Upgrades.into(), machines, self.now);
    }

    /// Ends the acts whose conditions are over.
    pub(super) fn follow_conditions(&mut self) {
        let mut all = std::mem::take(&mut self.lasting);
        all.retain_mut(|lasting| {
            if self.now < lasting.looked_at + LOOK_EVERY {
                return true;
            }
            lasting.looked_at = self.now;
            let mut hit = (0..self.machines.len()).filter(|at| lasting.machines.has(*at));
            if hit.any(|at| self.has_condition(lasting.actor, at)) {
                lasting.held_at = self.now;
            }
            let act = self.act_of(lasting);
            let goes_on = self.now <= act.until;
            if !goes_on {
                self.acts.record(act);
            }
            goes_on
        });
        self.lasting = all;
    }

    /// The machines that have the condition of a fault.
    pub(crate) fn machines_under(&self, fault: Fault) -> NumberSet {
        (0..self.machines.len()).filter(|at| self.is_under(fault, *at)).collect()
    }

    pub(super) fn unfinished_acts(&self) -> Vec<Act> {
        self.lasting.iter().map(|lasting| self.act_of(lasting)).collect()
    }

    fn begin_lasting(&mut self, actor: Actor, machines: NumberSet, from: Micros) {
        self.lasting.push(Lasting {
            actor,
            machines,
            from,
            held_at: self.now,
            looked_at: self.now,
        });
    }

    fn act_of(&self, lasting: &Lasting) -> Act {
        let recovery = match lasting.actor {
            Actor::Fault(_) => 2 * self.config.node.election_timeout_ms * MILLI,
            Actor::Feature(_) => 0,
        };
        Act {
            actors: Actors::of(lasting.actor),
            scope: Scope::Machines,
            shards: NumberSet::default(),
            machines: lasting.machines,
            from: lasting.from,
            until: lasting.held_at + recovery,
        }
    }

    fn has_condition(&self, actor: Actor, at: usize) -> bool {
        match actor {
            Actor::Fault(fault) => self.is_under(fault, at),
            Actor::Feature(Feature::Memory) => self.is_under(Fault::MemoryFull, at),
            Actor::Feature(Feature::Upgrades) => self.level() < Some(FEATURE_LEVEL),
            Actor::Feature(feature) => unreachable!("the acts of {feature:?} have a known end"),
        }
    }

    fn is_under(&self, fault: Fault, at: usize) -> bool {
        use Fault as F;
        let machine = &self.machines[at];
        let process = machine.process.as_ref();
        let is_end = |link: &(usize, usize)| link.0 == at || link.1 == at;
        match fault {
            F::Crash
            | F::CrashLeader
            | F::CrashWriter
            | F::CrashAtMoment
            | F::CrashLoop
            | F::CrashInRecovery
            | F::PowerLoss
            | F::Kill
            | F::WriteError
            | F::SyncError
            | F::ReadError
            | F::Upgrade
            | F::Downgrade
            | F::Migration
            | F::NewAddress
            | F::Stop => process.is_none(),
            F::Rot
            | F::LostWrite
            | F::MisdirectedWrite
            | F::WipedDisk
            | F::OlderDisk
            | F::LyingSync => !machine.serves() || machine.unsettled || self.lacks_payloads(at),
            F::Halves
            | F::Isolate
            | F::IsolateLeader
            | F::PairOff
            | F::Bridge
            | F::Ring
            | F::OneWay
            | F::Flapping
            | F::TornTransfer => self.network.cut.iter().any(is_end),
            F::Clog => self.network.clogged.iter().any(is_end),
            F::SlowLink => self.network.slow.keys().chain(self.network.late.keys()).any(is_end),
            F::Pause | F::LongPause => machine.paused_until > self.now + WRITE_PAUSE_MAX,
            F::SlowNode => machine.turn_micros > 0,
            F::SlowDisk => machine.disk_slowness > 1,
            F::DiskStall => machine.disk_stalled_until > self.now,
            F::DiskHang | F::RepeatedWrite => machine.disk_fault.is_some(),
            F::NoSpace => machine.disk.is_limited(),
            F::Unmounted => machine.away.is_some() || process.is_none(),
            F::FrozenClock => machine.clocks.frozen_at.is_some(),
            F::ClocksAhead => machine.clocks.has_jumped(self.now),
            F::MemoryFull => process.is_some_and(|it| it.memory_full_since.is_some()),
            F::Join => process.is_some() && (!machine.founded || machine.unsettled),
            // These faults count at their last step, or have only one.
            F::Figure8
            | F::Reset
            | F::ClientReset
            | F::SlowReader
            | F::PacketLoss
            | F::WireFlip
            | F::Duplicate
            | F::Overtake
            | F::Vanish
            | F::ClockJump
            | F::FinishUpgrade
            | F::Leave
            | F::ChangeSetting => false,
        }
    }
}
