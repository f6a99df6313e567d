//! Network faults: partitions of every shape, and faults of single links.

use crate::clock::{MILLI, SECOND};
use crate::cluster::{Cluster, DOWNTIME_MIN};
use crate::event::FaultEvent;
use crate::fault::Fault;
use crate::network::{Connection, Party, WireFault};
use crate::random::Random;

pub(super) fn inject_partition(
    cluster: &mut Cluster,
    fault: Fault,
    any: usize,
    random: &mut Random,
) -> bool {
    let nodes = cluster.machines.len();
    if nodes < 2 {
        return false;
    }
    let leader = cluster.leader(random);
    match fault {
        Fault::Halves => {
            let side: Vec<bool> = (0..nodes).map(|_| random.chance(50)).collect();
            partition(cluster, random, |from, to| side[from] != side[to])
        }
        Fault::Isolate => isolate(cluster, any, random),
        Fault::IsolateLeader => leader.is_some_and(|at| isolate(cluster, at, random)),
        Fault::PairOff => match leader {
            Some(at) if nodes > 2 => {
                let other = (at + 1 + random.position(nodes - 1)) % nodes;
                let within = |node: usize| node == at || node == other;
                partition(cluster, random, |from, to| within(from) != within(to))
            }
            _ => false,
        },
        Fault::Bridge => {
            let side: Vec<bool> = (0..nodes).map(|at| (at + any).is_multiple_of(2)).collect();
            partition(cluster, random, |from, to| {
                from != any && to != any && side[from] != side[to]
            })
        }
        Fault::Ring => partition(cluster, random, |from, to| {
            let apart = from.abs_diff(to);
            apart != 1 && apart != nodes - 1
        }),
        Fault::OneWay => {
            let other = random.position(nodes);
            let (all, hears) = (random.chance(50), random.chance(50));
            partition(cluster, random, |from, to| {
                let (near, far) = if hears { (from, to) } else { (to, from) };
                near == any && (all || far == other)
            })
        }
        _ => {
            let at = leader.filter(|_| random.chance(50)).unwrap_or(any);
            let times = random.between(3, 10);
            let every = random.between(20_000, 300_000);
            flap(cluster, at, times, every);
            true
        }
    }
}

/// Cuts a node off from all others.
fn isolate(cluster: &mut Cluster, at: usize, random: &mut Random) -> bool {
    partition(cluster, random, |from, to| from == at || to == at)
}

/// Cuts a node off or reconnects it, and schedules the next change.
pub(super) fn flap(cluster: &mut Cluster, at: usize, times: u64, every: u64) {
    if times == 0 || !cluster.may_begin_fault() {
        return;
    }
    let nodes = cluster.machines.len();
    let isolated = !times.is_multiple_of(2);
    cluster.network.cut.clear();
    for other in (0..nodes).filter(|&other| other != at && isolated) {
        cluster.network.cut.insert((at, other));
        cluster.network.cut.insert((other, at));
    }
    cluster.note_unhealthy();
    let partition = cluster.next_partition();
    cluster.after(every, FaultEvent::Heal { partition });
    cluster.after(every, FaultEvent::Flap { at, times: times - 1, every });
    cluster.release();
}

/// Cuts the links that `cut` accepts for a while, and sometimes breaks their connections.
fn partition(
    cluster: &mut Cluster,
    random: &mut Random,
    cut: impl Fn(usize, usize) -> bool,
) -> bool {
    let nodes = cluster.machines.len();
    cluster.network.cut.clear();
    for from in 0..nodes {
        for to in (0..nodes).filter(|&to| to != from && cut(from, to)) {
            cluster.network.cut.insert((from, to));
        }
    }
    let cuts = cluster.network.cut.clone();
    cluster.trace_line(|| format!("cut: {cuts:?}"));
    if random.chance(30) {
        let crossing = cluster.network.select(|connection| {
            machines_of(connection)
                .is_some_and(|(from, to)| cuts.contains(&(from, to)) || cuts.contains(&(to, from)))
        });
        for id in crossing {
            break_connection(cluster, id, random);
        }
    }
    let partition = cluster.next_partition();
    let lasts = cluster.fault_duration_from(random);
    cluster.after(lasts, FaultEvent::Heal { partition });
    cluster.release();
    !cuts.is_empty()
}

pub(super) fn heal_partition(cluster: &mut Cluster, partition: u64) {
    if cluster.partition() == partition {
        cluster.trace_line(|| "the partition is over".to_string());
        cluster.network.cut.clear();
        cluster.release();
    }
}

/// Breaks a connection between nodes, or that of a client. Returns false: the fault counts here,
/// where its machines are known.
pub(super) fn reset(cluster: &mut Cluster, fault: Fault, random: &mut Random) -> bool {
    let between_nodes = fault == Fault::Reset;
    let victim = cluster.config.victim;
    let wanted = cluster.network.select(|connection| {
        let machines = machines_of(connection);
        machines.is_some() == between_nodes
            && machines.zip(victim).is_none_or(|((a, b), victim)| a == victim || b == victim)
    });
    if wanted.is_empty() {
        return false;
    }
    let id = *random.pick(&wanted);
    cluster.fired_on_connection(fault, id);
    break_connection(cluster, id, random);
    false
}

/// Resets the connections between two machines.
pub(crate) fn reset_link(cluster: &mut Cluster, one: usize, other: usize) {
    let mut random = cluster.random.fork();
    for id in connections_between(cluster, one, other) {
        break_connection(cluster, id, &mut random);
    }
}

/// Resets the connections between two machines only on the side that has dialled. The other side
/// first learns of the loss from the next connection.
pub(crate) fn reset_dialer(cluster: &mut Cluster, one: usize, other: usize) {
    cluster.checkers.steadiness.broken((one, other), cluster.now);
    for id in connections_between(cluster, one, other) {
        cluster.network.pause(id, 1, true);
        cluster.send_reset(id, 1);
    }
}

/// The ids of the connections between two machines.
pub(crate) fn connections_between(cluster: &Cluster, one: usize, other: usize) -> Vec<u64> {
    let ends = [Some((one, other)), Some((other, one))];
    cluster.network.select(|connection| ends.contains(&machines_of(connection)))
}

/// Resets a connection on both sides. A suffix of the bytes in flight is lost.
fn break_connection(cluster: &mut Cluster, id: u64, random: &mut Random) {
    if let Some(ends) = cluster.network.machines(id, 0) {
        cluster.checkers.steadiness.broken(ends, cluster.now);
    }
    for side in [0, 1] {
        let under_way = cluster.network.under_way(id, side) as u64;
        let kept = random.between(0, under_way) as usize;
        cluster.network.lose(id, side, kept);
        cluster.send_reset(id, side);
    }
}

pub(super) fn inject_link_fault(
    cluster: &mut Cluster,
    fault: Fault,
    at: usize,
    random: &mut Random,
) -> bool {
    let nodes = cluster.machines.len();
    if nodes < 2 {
        return false;
    }
    let other = (at + 1 + random.position(nodes - 1)) % nodes;
    let lasts = cluster.fault_duration_from(random).max(DOWNTIME_MIN);
    let both = random.chance(60);
    let (slow, loss) = (random.between(10, 200), random.between(5, 40));
    for (from, to) in [(at, other), (other, at)].into_iter().take(1 + usize::from(both)) {
        match fault {
            Fault::Clog => {
                cluster.network.clogged.insert((from, to));
            }
            Fault::SlowLink => {
                cluster.network.slow.insert((from, to), slow);
            }
            _ => {
                cluster.network.lossy.insert((from, to), loss);
            }
        }
        cluster.after(lasts, FaultEvent::LinkRecovers { from, to });
    }
    // Packet loss counts when a packet is lost.
    fault != Fault::PacketLoss
}

/// Delays all links of a leader, long enough for a lasting change of its view of the wall clocks.
pub(super) fn delay_links(cluster: &mut Cluster, any: usize, random: &mut Random) -> bool {
    let at = cluster.leader(random).unwrap_or(any);
    let delay = random.between(260, 600) * MILLI;
    let lasts = SECOND + cluster.fault_duration_from(random);
    let (inward, outward) = *random.pick(&[(true, false), (false, true), (true, true)]);
    let others = cluster.all_but(at);
    let to_node = others.iter().map(|other| (*other, at)).filter(|_| inward);
    let from_node = others.iter().map(|other| (at, *other)).filter(|_| outward);
    for (from, to) in to_node.chain(from_node) {
        cluster.network.late.insert((from, to), delay);
        cluster.after(lasts, FaultEvent::LinkRecovers { from, to });
    }
    !others.is_empty()
}

/// Ends the faults of a link.
pub(super) fn link_recovers(cluster: &mut Cluster, from: usize, to: usize) {
    cluster.network.slow.remove(&(from, to));
    cluster.network.late.remove(&(from, to));
    cluster.network.lossy.remove(&(from, to));
    if cluster.network.clogged.remove(&(from, to)) {
        cluster.release();
    }
}

/// Arms a fault for the next message on a link. The fault counts when it hits a message.
pub(super) fn arm_wire_fault(
    cluster: &mut Cluster,
    at: usize,
    spoil: WireFault,
    random: &mut Random,
) -> bool {
    let nodes = cluster.machines.len();
    if nodes > 1 {
        let other = (at + 1 + random.position(nodes - 1)) % nodes;
        cluster.network.wire_faults.insert((at, other), spoil);
    }
    false
}

/// Arms the loss of the next snapshot message on each link from a node. Few links ever carry one.
pub(super) fn arm_loss(cluster: &mut Cluster, at: usize) -> bool {
    let links = cluster.all_but(at).into_iter().map(|other| ((at, other), WireFault::Lost));
    cluster.network.wire_faults.extend(links);
    false
}

/// Drops all bytes in flight from a node to others.
pub(super) fn drop_from(cluster: &mut Cluster, at: usize) {
    let ways = cluster.network.links_of(at);
    for (id, side) in ways {
        cluster.network.lose(id, side, 0);
        cluster.send_reset(id, side);
    }
}

/// Breaks all links of a node, and drops their bytes in flight.
pub(crate) fn silence(cluster: &mut Cluster, at: usize) {
    for (id, side) in cluster.network.links_of(at) {
        for side in [side, 1 - side] {
            cluster.network.lose(id, side, 0);
            cluster.send_reset(id, side);
        }
    }
}

fn machines_of(connection: &Connection) -> Option<(usize, usize)> {
    match connection.parties {
        [Party::Node { at: from, .. }, Party::Node { at: to, .. }] => Some((from, to)),
        _ => None,
    }
}
