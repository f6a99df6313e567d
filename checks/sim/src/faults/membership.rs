//! Machines that move to other addresses, join and leave.

use flotilla_shard::{NodeId, Request, Setting};

use super::{processes, stops};
use crate::cluster::Cluster;
use crate::fault::Fault;
use crate::random::Random;

pub(super) fn change_membership(
    cluster: &mut Cluster,
    fault: Fault,
    at: usize,
    random: &mut Random,
) -> bool {
    match fault {
        Fault::NewAddress => readdress(cluster, at, random),
        Fault::Stop => stops::stop_some(cluster, at, random),
        Fault::Join => cluster.hosts.spare.pop_first().is_some_and(|at| {
            cluster.power_on(at);
            true
        }),
        _ => {
            let Some(node) = cluster.status_of(at).map(|status| NodeId(status.me)) else {
                return false;
            };
            let request = match (fault, random.below(4)) {
                (Fault::Leave, 0) => Request::Stay(vec![node]),
                (Fault::Leave, _) => Request::Leave(vec![node]),
                (_, 0) => Request::Set(Setting::ReplaceAfter(random.between(0, 3_000))),
                _ => Request::Set(Setting::Replicas(*random.pick(cluster.config.replica_counts))),
            };
            cluster.machines[at].founded && cluster.request(&request)
        }
    }
}

/// One machine gets a new address, two swap theirs, or all get new ones.
fn readdress(cluster: &mut Cluster, at: usize, random: &mut Random) -> bool {
    if !cluster.is_intact() {
        return false;
    }
    let (all, other) = (cluster.machines.len(), random.position(cluster.machines.len()));
    let moved: Vec<usize> = match random.below(3) {
        0 if other != at => {
            cluster.hosts.addresses.swap(at, other);
            processes::crash(cluster, at, random);
            processes::crash(cluster, other, random);
            return true;
        }
        1 => (0..all).collect(),
        _ => vec![at],
    };
    for at in moved {
        cluster.hosts.rename(at);
        processes::crash(cluster, at, random);
    }
    cluster.trace_line(|| "machines have new addresses".to_owned());
    true
}
