//! Ends the faults: of all machines, or first only of a quorum.

use flotilla_shard::FEATURE_LEVEL;

use super::{Faults, memory, mounts};
use crate::cluster::Cluster;
use crate::event::ClusterEvent;
use crate::layout::position;
use crate::machine::DiskFault;
use crate::marks::Mark;
use crate::random::Random;

/// At most one in this many partial repairs leaves only a link cut.
const BRIDGED_ONE_OF: u64 = 4;

impl Faults {
    /// Repairs everything; no fault follows.
    pub(crate) fn repair_all(&mut self, cluster: &mut Cluster) {
        mounts::mount(cluster);
        cluster.trace_line(|| "all is repaired".to_string());
        cluster.allow_all_boots();
        self.repair(cluster);
        for at in cluster.lost_machines() {
            cluster.reset_half_open(at);
        }
    }

    /// Repairs a random quorum of every shard whose members together hold every committed payload.
    /// The rest stays dead, or cut off in one or both directions; or only one link stays cut.
    /// Returns the machines that need not serve, which is none if every machine is needed.
    pub(crate) fn repair_quorum(&mut self, cluster: &mut Cluster, word: u64) -> Vec<usize> {
        mounts::mount(cluster);
        let mut random = Random::new(word);
        if word.is_multiple_of(BRIDGED_ONE_OF) && can_be_bridged(cluster) {
            return self.leave_bridge(cluster, &mut random);
        }
        let founded = cluster.machines.iter().all(|machine| machine.founded);
        let mut candidates: Vec<usize> = (0..cluster.machines.len()).collect();
        let mut out: Vec<usize> = cluster.lost_machines();
        let leader = cluster.leader(&mut random).filter(|_| random.chance(60));
        let mut left_out = Vec::new();
        while !candidates.is_empty() && founded {
            let place = match leader.and_then(|at| candidates.iter().position(|one| *one == at)) {
                Some(place) => place,
                None => random.position(candidates.len()),
            };
            let at = candidates.swap_remove(place);
            let mut without = out.clone();
            without.push(at);
            if !out.contains(&at) && can_do_without(cluster, &without) {
                out = without;
                left_out.push(at);
            }
        }
        if left_out.is_empty() {
            return left_out;
        }
        self.repair(cluster);
        let how = random.below(4);
        cut_off(cluster, &left_out, how);
        cluster.counters.quorums_alone += 1;
        let names: Vec<usize> = left_out.iter().map(|at| at + 1).collect();
        cluster.trace_line(|| format!("all but nodes {names:?} is repaired, way {how}"));
        left_out
    }

    /// Repairs everything except the link between two of three machines, in one or both directions.
    /// The third machine reaches every leader, and must serve all requests. Returns the two.
    fn leave_bridge(&mut self, cluster: &mut Cluster, random: &mut Random) -> Vec<usize> {
        self.repair(cluster);
        let bridge = random.position(3);
        let (one, other) = ((bridge + 1) % 3, (bridge + 2) % 3);
        let ways = random.between(1, 3);
        if ways != 1 {
            cluster.network.cut.insert((one, other));
        }
        if ways != 2 {
            cluster.network.cut.insert((other, one));
        }
        cluster.counters.marks.reach(Mark::BridgeAlone);
        let cut = cluster.network.cut.clone();
        cluster.trace_line(|| {
            format!("only node {} reaches all others; cut, from 0: {cut:?}", bridge + 1)
        });
        vec![one, other]
    }

    /// Ends all network faults.
    pub(super) fn clear_network(&mut self, cluster: &mut Cluster) {
        // Scheduled heals of earlier partitions become void.
        cluster.next_partition();
        self.figure_8 = None;
        self.torn_transfer = None;
        cluster.network.cut.clear();
        cluster.network.clogged.clear();
        cluster.network.slow.clear();
        cluster.network.late.clear();
        cluster.network.delayed.clear();
        cluster.network.lossy.clear();
        cluster.network.wire_faults.clear();
        for (id, side, bytes) in cluster.network.take_all_held() {
            cluster.send(id, side, bytes);
        }
        cluster.network.hurry(cluster.now + cluster.config.latency);
        cluster.release();
    }

    fn repair(&mut self, cluster: &mut Cluster) {
        cluster.end_fault_phase();
        self.clear_network(cluster);
        for at in 0..cluster.machines.len() {
            let machine = &mut cluster.machines[at];
            let is_old = std::mem::replace(&mut machine.known_level, FEATURE_LEVEL) < FEATURE_LEVEL;
            if is_old || machine.disk_fault == Some(DiskFault::Hangs) {
                // A machine with a hung disk or an old program is restarted.
                cluster.power_off(at);
            }
            memory::measure_memory(cluster, at, false);
            let machine = &mut cluster.machines[at];
            machine.disk_fault = None;
            machine.fails_change = None;
            machine.disk_slowness = 1;
            machine.disk_stalled_until = 0;
            machine.disk.set_capacity(None);
            machine.turn_micros = 0;
            machine.paused_until = 0;
            machine.clocks.frozen_at = None;
            machine.clocks.set_wall(0);
            let delay = cluster.random.below(50_000);
            cluster.after(delay, ClusterEvent::PowerOn { at });
        }
    }
}

/// Whether any two of three machines are a quorum of every shard and hold all committed entries.
fn can_be_bridged(cluster: &Cluster) -> bool {
    cluster.machines.len() == 3
        && cluster.machines.iter().all(|machine| machine.founded)
        && (0..3).all(|at| can_do_without(cluster, &[at]))
}

/// Whether the other machines are a quorum of every shard and hold all committed entries.
fn can_do_without(cluster: &Cluster, out: &[usize]) -> bool {
    // A damaged node does not count until it is repaired.
    let hurt = |node: usize| {
        let machine = &cluster.machines[node];
        machine.unsettled || (machine.damaged && !cluster.is_whole(node))
    };
    let stays = |node: usize| !out.contains(&node) && !hurt(node);
    let layout = &cluster.config.layout;
    cluster.has_quorums(stays)
        && layout.shard_ids().all(|shard| {
            let replicas = layout.replicas(shard).iter();
            let nodes: Vec<usize> =
                replicas.map(|node| position(*node)).filter(|&node| stays(node)).collect();
            cluster.checkers.hold_all(shard, &nodes)
        })
}

fn cut_off(cluster: &mut Cluster, out: &[usize], how: u64) {
    let nodes = cluster.machines.len();
    for &at in out {
        if how == 0 {
            cluster.keep_off(at);
        }
        for other in (0..nodes).filter(|other| *other != at) {
            if how == 1 || how == 2 {
                cluster.network.cut.insert((other, at));
            }
            if how == 1 || how == 3 {
                cluster.network.cut.insert((at, other));
            }
        }
    }
}
