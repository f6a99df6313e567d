//! The phase of faults: when a fault may begin, and which faults last.

use super::Cluster;
use crate::clock::Micros;

impl Cluster {
    /// Ends the phase of faults for the rest of the run.
    pub(crate) fn end_fault_phase(&mut self) {
        self.in_fault_phase = false;
        crate::forcing::relax();
    }

    /// Lets no new fault begin for this long.
    pub(crate) fn suspend_faults(&mut self, duration: Micros) {
        self.faults_suspended_until = self.now + duration;
    }

    /// Returns the number of a new state of the network. Scheduled heals of earlier partitions
    /// become void.
    pub(crate) fn next_partition(&mut self) -> u64 {
        self.partition += 1;
        self.partition
    }

    /// Cuts a machine's power until [`Self::allow_all_boots`].
    pub(crate) fn keep_off(&mut self, at: usize) {
        self.dead.insert(at);
        self.power_off(at);
    }

    /// Lets the machines boot that were kept off.
    pub(crate) fn allow_all_boots(&mut self) {
        self.dead.clear();
    }

    /// The number of the latest partition.
    pub(crate) fn partition(&self) -> u64 {
        self.partition
    }

    /// Whether the run is in its phase of faults.
    pub(crate) fn is_in_fault_phase(&self) -> bool {
        self.in_fault_phase
    }

    /// Whether new faults are suspended.
    pub(crate) fn are_faults_suspended(&self) -> bool {
        self.now < self.faults_suspended_until
    }

    /// Whether a new fault may begin now.
    pub(crate) fn may_begin_fault(&self) -> bool {
        self.in_fault_phase && !self.are_faults_suspended()
    }
}
