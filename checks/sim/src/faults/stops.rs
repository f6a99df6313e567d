//! Planned stops, as in the server: a node waits until its shards can do without it, reads no more
//! requests, and answers those that it has read.

use std::collections::BTreeSet;

use super::Faults;
use crate::check::stops;
use crate::clients::Clients;
use crate::clock::Micros;
use crate::cluster::{Cluster, Loss};
use crate::event::{ClientEvent, ClusterEvent, FaultEvent};
use crate::random::Random;

/// A stopping machine is polled this often.
const STOP_POLL: Micros = 5_000;
/// A stopping machine waits this long for permission.
const STOP_WAIT: Micros = 1_500_000;

impl Faults {
    /// Polls a stopping machine, and ends its process if it may stop or has waited long enough.
    pub(super) fn continue_stop(
        &mut self,
        cluster: &mut Cluster,
        clients: &Clients,
        (at, boot): (usize, u64),
        until: Micros,
    ) {
        let (now, read) = (cluster.now, cluster.machines[at].clocks.read(cluster.now));
        let Some(process) = cluster.machines[at].process_of(boot) else {
            self.stopping.remove(&at);
            return;
        };
        process.node.begin_stop(read);
        let may_go = process.node.stop_blocker().is_none() && !process.node.is_transferring();
        self.stopping.insert(at);
        if !may_go && now < until {
            cluster.schedule_turn(at);
            // Calls should be in flight when the node stops.
            cluster.after(
                STOP_POLL.saturating_sub(2 * cluster.config.latency),
                ClientEvent::WakeSessions { at },
            );
            return cluster.after(STOP_POLL, FaultEvent::Stop { at, boot, until });
        }
        if may_go
            && let Some(shard) =
                stops::loses_majority(cluster.view(), at, &self.stopping, &self.stopped)
        {
            cluster.fail(format!("node {} may stop although shard {shard} needs it", at + 1));
        }
        if drain(cluster, clients, at, until + STOP_WAIT) {
            return cluster.after(STOP_POLL, FaultEvent::Stop { at, boot, until });
        }
        cluster.process_ends(at, Loss::Nothing);
        self.stopping.remove(&at);
        if may_go {
            self.stopped.insert((at, boot));
        }
        let downtime = cluster.fault_duration();
        cluster.after(downtime, ClusterEvent::PowerOn { at });
    }
}

/// Stops reading from a machine's clients. Returns whether the process must go on, which it
/// does no longer than `until`. Fails the run if the node ends although it owes a reply.
fn drain(cluster: &mut Cluster, clients: &Clients, at: usize, until: Micros) -> bool {
    let connections = cluster.network.select(|connection| {
        connection.parties[0].machine().is_none() && connection.parties[1].machine() == Some(at)
    });
    for id in connections {
        cluster.network.pause(id, 1, true);
    }
    let Some(process) = &cluster.machines[at].process else { return false };
    if process.node.has_pending_requests() || !process.inbox.is_empty() {
        return cluster.now < until;
    }
    if let Some(call) = clients.sessions.owed_reply(cluster, at) {
        cluster.fail(format!("node {} stops cleanly without answering {call}", at + 1));
    }
    false
}

/// Asks one or two machines to stop, and suspends all other faults meanwhile.
pub(super) fn stop_some(cluster: &mut Cluster, at: usize, random: &mut Random) -> bool {
    if !cluster.network.cut.is_empty() || !cluster.is_intact() || !cluster.is_known_everywhere(at) {
        return false;
    }
    cluster.suspend_faults(2 * STOP_WAIT);
    let other = random.position(cluster.machines.len());
    for at in BTreeSet::from([at, other]) {
        let (boot, delay) = (cluster.machines[at].boots, random.below(2 * cluster.config.latency));
        cluster.after(delay, FaultEvent::Stop { at, boot, until: cluster.now + STOP_WAIT });
    }
    true
}
