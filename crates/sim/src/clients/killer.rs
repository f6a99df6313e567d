//! The operator who lowers `busy-reply-threshold` and kills scripts, at any node (P34).
//!
//! The other clients' checkers show that a killed script, or a command with the reply `BUSY`, has
//! no effect.

use flotilla_node::PortKind;

use super::poller::{Poller, Received};
use crate::clock::{MILLI, Micros};
use crate::cluster::Cluster;
use crate::features::Feature;
use crate::network::{Party, Piece};

/// The usual time between two steps of the operator, and the longest time of a trial.
const PACE: Micros = 40 * MILLI;

const COMMANDS: [&str; 5] = [
    "SCRIPT KILL",
    "SCRIPT KILL",
    "FUNCTION KILL",
    "CONFIG SET busy-reply-threshold 1",
    "CONFIG SET lua-time-limit 20",
];

/// The operator.
#[derive(Debug)]
pub(crate) struct Killer {
    pub(super) poller: Poller<()>,
}

impl Killer {
    pub(super) fn start(cluster: &mut Cluster) -> Self {
        let poller = Poller::new(Party::Killer);
        if cluster.config.features.has(Feature::Kills) {
            poller.wake_after(cluster, PACE);
        }
        Self { poller }
    }

    /// Sends one command, and draws the time of the next trials.
    pub(super) fn poll(&mut self, cluster: &mut Cluster) {
        if !cluster.is_in_fault_phase() {
            return self.poller.hang_up(cluster);
        }
        self.poller.wake_after(cluster, PACE);
        cluster.trial_micros = cluster.random.below(PACE);
        let machine = cluster.random.position(cluster.machines.len());
        if self.poller.connect(cluster, machine, PortKind::Plain) {
            let command = (*cluster.random.pick(&COMMANDS)).to_owned();
            self.poller.send(cluster, [(command, ())]);
        }
    }

    /// Takes a reply, and now and then goes to another node.
    pub(super) fn receive(&mut self, cluster: &mut Cluster, id: u64, piece: Piece) {
        self.poller.receive(id, piece);
        if matches!(self.poller.take(), Some(Received::Reply(..))) && cluster.random.chance(20) {
            self.poller.hang_up(cluster);
        }
    }
}
