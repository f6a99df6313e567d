//! Listeners: the connections of one host to the Sentinel port of every machine (P29).
//!
//! - A sentinel that names another master also sends `+switch-master`.
//! - No healthy sentinel switches away from a healthy master, or keeps naming a dead one.
//! - After the faults, all sentinels name the same running node.

use flotilla_node::PortKind;
use flotilla_resp::Value;

use super::poller::{Poller, Received};
use crate::clock::{MILLI, Micros};
use crate::cluster::Cluster;
use crate::features::Feature;
use crate::network::{Party, Piece};

/// The usual time between two questions of a listener.
const PACE: Micros = 150 * MILLI;
/// Sentinels agree within this many election timeouts that a node has failed, and on its successor.
const AGREED_TIMEOUTS: u64 = 5;

/// The listener of each machine.
#[derive(Debug)]
pub(crate) struct Listeners(Vec<Listener>);

#[derive(Debug)]
struct Listener {
    poller: Poller<()>,
    /// The address in the last answer.
    answer: Option<String>,
    /// The master by the first answer and the events since, and the time of its last change.
    master: Option<(String, Micros)>,
    /// Since when the sentinel has been healthy, and has named a machine without a process.
    misled_since: Option<Micros>,
}

impl Listeners {
    pub(super) fn start(cluster: &mut Cluster) -> Self {
        let is_wanted = cluster.config.features.has(Feature::Sentinel);
        let count = if is_wanted { cluster.machines.len() } else { 0 };
        let start = |at| {
            let poller = Poller::new(Party::Listener { at });
            poller.wake_after(cluster, PACE);
            Listener { poller, answer: None, master: None, misled_since: None }
        };
        Self((0..count).map(start).collect())
    }

    pub(super) fn poll(&mut self, cluster: &mut Cluster, at: usize) {
        let poller = &mut self.0[at].poller;
        poller.wake_after(cluster, PACE);
        if poller.connect(cluster, at, PortKind::Sentinel) {
            poller.send(cluster, [("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster".to_owned(), ())]);
        }
    }

    pub(super) fn on_dialed(&mut self, cluster: &mut Cluster, at: usize, id: Option<u64>) {
        let listener = &mut self.0[at];
        (listener.answer, listener.master, listener.misled_since) = (None, None, None);
        listener.poller.on_dialed(id);
        let greeting = ["HELLO 3", "SUBSCRIBE +switch-master"];
        listener.poller.send(cluster, greeting.map(|command| (command.to_owned(), ())));
    }

    pub(super) fn receive(&mut self, cluster: &mut Cluster, at: usize, id: u64, piece: Piece) {
        let listener = &mut self.0[at];
        listener.poller.receive(id, piece);
        while let Some(received) = listener.poller.take() {
            let judged = match received {
                Received::Push(message) => listener.on_switch(cluster, &text(&message[2])),
                Received::Reply((), Value::Array(parts)) => {
                    cluster.record_now_on_machine(Feature::Sentinel, at);
                    listener.on_answer(cluster, format!("{}:{}", text(&parts[0]), text(&parts[1])))
                }
                Received::Reply((), other) => {
                    listener.answer = None;
                    other.as_error().inspect(|_| listener.poller.hang_up(cluster));
                    Ok(())
                }
            };
            if let Err(wrong) = judged {
                cluster.fail(format!("the sentinel of node {} {wrong}", at + 1));
            }
        }
    }

    /// Checks that the sentinels of all serving machines name the same one of them.
    pub(crate) fn check_agreement(&self, cluster: &Cluster) -> Result<(), String> {
        let lost = cluster.lost_machines();
        let serving = (0..self.0.len()).filter(|at| !lost.contains(at));
        let answers: Vec<_> = serving.clone().map(|at| self.0[at].answer.as_ref()).collect();
        let mut addresses = serving.map(|at| &cluster.hosts.addresses[at]);
        let is_agreed = addresses.any(|address| answers.iter().all(|it| *it == Some(address)));
        if is_agreed || answers.is_empty() || !cluster.is_upgraded() {
            return Ok(());
        }
        Err(format!("the sentinels name {answers:?}"))
    }
}

impl Listener {
    /// Handles an event with the text `name old-ip old-port new-ip new-port`.
    fn on_switch(&mut self, cluster: &mut Cluster, event: &str) -> Result<(), String> {
        cluster.counters.masters_switched += 1;
        let new = event.split(' ').skip(3).collect::<Vec<_>>().join(":");
        self.answer = None;
        let Some((old, since)) = self.master.replace((new, cluster.now)) else { return Ok(()) };
        let is_needless = cluster.now - since > agreed_within(cluster)
            && is_healthy(cluster, self.poller.machine)
            && machine_at(cluster, &old).is_some_and(|at| is_healthy(cluster, at));
        if is_needless { Err(format!("switches away from the healthy {old}")) } else { Ok(()) }
    }

    fn on_answer(&mut self, cluster: &Cluster, address: String) -> Result<(), String> {
        let (master, _) = self.master.get_or_insert((address.clone(), cluster.now));
        let is_dead = machine_at(cluster, &address).and_then(|at| cluster.node_at(at)).is_none();
        let misleads = is_dead && is_healthy(cluster, self.poller.machine);
        self.misled_since = misleads.then(|| self.misled_since.unwrap_or(cluster.now));
        // An event may follow the first answer with the new master, in the same turn.
        if self.answer.replace(address.clone()).as_ref() == Some(&address) && *master != address {
            Err(format!("names {address} after {master} without an event"))
        } else if self.misled_since.is_some_and(|at| cluster.now - at > agreed_within(cluster)) {
            Err(format!("keeps naming the dead {address}"))
        } else {
            Ok(())
        }
    }
}

fn is_healthy(cluster: &Cluster, at: usize) -> bool {
    cluster.is_calm_at(cluster.now) || cluster.checkers.steadiness.vouches_for(at, cluster.now)
}

fn agreed_within(cluster: &Cluster) -> Micros {
    AGREED_TIMEOUTS * cluster.config.node.election_timeout_ms * MILLI
}

fn machine_at(cluster: &Cluster, address: &str) -> Option<usize> {
    cluster.hosts.addresses.iter().position(|it| it == address)
}

fn text(value: &Value) -> String {
    value.as_bytes().unwrap_or_default().escape_ascii().to_string()
}
