//! The operator who rotates the secret of the links, by the manual's three steps (P20).
//!
//! A step changes the files of all machines. A node reads its file at a start, and otherwise at
//! some later moment. The other clients' checkers show that the nodes keep finding each other.

use crate::clock::{MILLI, Micros};
use crate::cluster::Cluster;
use crate::event::ClientEvent;
use crate::features::{Feature, secrets_after};

/// The longest time between two readings of the file, at any nodes.
const PACE: Micros = 60 * MILLI;

/// The operator.
#[derive(Debug, Default)]
pub(super) struct SecretOperator {
    /// The number of steps so far.
    step: u64,
    /// The machines whose nodes may lack the last step.
    behind: Vec<usize>,
}

impl SecretOperator {
    pub(super) fn start(cluster: &mut Cluster) -> Self {
        // An old program reads its file only at its start.
        if cluster.config.features.has(Feature::Secrets) && cluster.config.old_percent == 0 {
            cluster.after(PACE, ClientEvent::RotateSecret);
        }
        Self::default()
    }

    /// Lets one node read its file. Takes the next step once all nodes have the last one.
    pub(super) fn advance(&mut self, cluster: &mut Cluster) {
        if self.behind.is_empty() {
            if !cluster.is_in_fault_phase() {
                return;
            }
            self.step += 1;
            self.behind = (0..cluster.machines.len()).collect();
            cluster.config.node.link_secrets = secrets_after(self.step);
        }
        let position = cluster.random.position(self.behind.len());
        if offer(cluster, self.behind[position]) {
            self.behind.swap_remove(position);
        }
        let pause = cluster.random.between(MILLI, PACE);
        cluster.after(pause, ClientEvent::RotateSecret);
    }

    /// Describes what is still amiss.
    pub(super) fn audit(&self) -> Option<String> {
        self.behind.first().map(|at| format!("node {} does not take the changed secret", at + 1))
    }
}

/// Offers the file to a machine's node. Returns whether its next links will use that file.
fn offer(cluster: &mut Cluster, at: usize) -> bool {
    let machine = &mut cluster.machines[at];
    let Some(process) = &mut machine.process else { return true };
    if machine.paused_until > cluster.now {
        return false;
    }
    let result = process.node.offer_secrets(Some(&cluster.config.node.link_secrets));
    cluster.trace_line(|| format!("node {} reads its secret file: {result:?}", at + 1));
    cluster.counters.secrets_taken += u64::from(result.is_ok());
    cluster.schedule_turn(at);
    result.is_ok()
}
