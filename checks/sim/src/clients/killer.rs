//! The operator who lowers `busy-reply-threshold` and kills scripts, at any node (P34).
//!
//! Each reply must fit the scripts that have really run since the kill was sent. The other clients'
//! checkers show that a killed script, or a command with the reply `BUSY`, has no effect.

use flotilla_node::PortKind;
use flotilla_resp::Value;

use super::poller::{Poller, Received};
use crate::causes::Cause;
use crate::clock::{MILLI, Micros};
use crate::cluster::Cluster;
use crate::features::Feature;
use crate::mixed::replies::code;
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
    pub(super) poller: Poller<Sent>,
}

/// A command that awaits its reply.
#[derive(Debug)]
pub(super) struct Sent {
    command: &'static str,
    at: Micros,
    /// The scripts that a client could kill at that moment.
    scripts: Vec<u64>,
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
            let command = *cluster.random.pick(&COMMANDS);
            let scripts =
                if cluster.is_upgraded() { cluster.running_scripts() } else { Vec::new() };
            let sent = Sent { command, at: cluster.now, scripts };
            self.poller.send(cluster, [(command.to_owned(), sent)]);
        }
    }

    /// Takes a reply, and now and then goes to another node.
    pub(super) fn receive(&mut self, cluster: &mut Cluster, id: u64, piece: Piece) {
        self.poller.receive(id, piece);
        let Some(Received::Reply(sent, reply)) = self.poller.take() else { return };
        cluster.counters.kills_checked += u64::from(sent.is_kill() && !sent.scripts.is_empty());
        if !sent.allows(cluster, &reply) {
            cluster.fail(format!("the operator gets {reply:?} for {sent:?}"));
        }
        if cluster.random.chance(20) {
            self.poller.hang_up(cluster);
        }
    }
}

impl Sent {
    fn is_kill(&self) -> bool {
        self.command.ends_with("KILL")
    }

    fn allows(&self, cluster: &Cluster, reply: &Value) -> bool {
        let is_calm = cluster.is_calm_at(self.at);
        match reply.as_error().map(code) {
            None if !self.is_kill() => true,
            // A kill is too late for as long as the leader repeats the script.
            Some("UNKILLABLE") if cluster.has_had_condition(Cause::PendingVerdict, self.at) => true,
            // These replies say that a script has run.
            None | Some("BUSY" | "UNKILLABLE") => {
                cluster.has_cause_anywhere(Cause::LongScript, self.at)
            }
            Some("NOTBUSY") => {
                let still_running = cluster.running_scripts();
                !is_calm || !self.scripts.iter().any(|script| still_running.contains(script))
            }
            Some("UNCERTAIN" | "CLUSTERDOWN" | "UNAVAILABLE" | "LOADING" | "MISCONF") => !is_calm,
            Some("NOAUTH") => cluster.config.features.has(Feature::Password),
            // An old program lacks functions.
            Some(_) => cluster.config.old_percent > 0,
        }
    }
}
