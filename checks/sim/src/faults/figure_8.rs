//! Stages Figure 8 [Raft §5.4.2]: an entry of an old term reaches a majority of disks without being
//! committed, its leader is cut off, and another leader replaces the entry. A leader that commits
//! by counting replicas of old terms loses an acknowledged write.
//!
//! Random faults hardly ever get there, since each step has a window of a few milliseconds:
//!
//! 1. A leader is cut off together with one follower, and keeps appending.
//! 2. The rest elects a rival, which is cut off before any node has its first entry.
//! 3. The old pair returns, and one of the two is elected again. As soon as a third node has the
//!    pair's old entries, but none of the new term, the leader is muted.
//! 4. The pair is cut off. The rival returns with the later term in its log, is elected, and
//!    replaces entries that were on three of five disks.

use flotilla_raft::Term;
use flotilla_shard::ShardId;

use super::{Faults, network};
use crate::clock::Micros;
use crate::cluster::Cluster;
use crate::fault::Fault;
use crate::random::Random;

/// The schedule is abandoned if a step takes longer.
const STEP_MAX: Micros = 3_000_000;

/// The progress of the schedule.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Figure8 {
    shard: ShardId,
    step: Step,
    /// When the schedule began.
    began: Micros,
    /// When the step began.
    since: Micros,
    /// The first leader, and the follower that is cut off with it.
    pair: [usize; 2],
    /// The commit index when the pair was cut off.
    committed: u64,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The pair is cut off, and the rest holds an election.
    Apart,
    /// The rival is cut off, with the first entry of its term.
    Elected { rival: usize, term: Term },
    /// One of the pair leads again, and its messages no longer arrive.
    Muted { rival: usize, until: Micros },
    /// The rival is with the two that may elect it.
    Replaced { rival: usize, term: Term },
}

impl Faults {
    /// Begins the schedule, if some data shard has five voters and a leader.
    pub(super) fn begin_figure_8(&mut self, cluster: &mut Cluster, random: &mut Random) -> bool {
        if self.figure_8.is_some() || self.torn_transfer.is_some() {
            return false;
        }
        let voters = |shard: &ShardId| cluster.checkers.voters[shard].len() == 5;
        let Some(shard) = cluster.config.layout.shard_ids().find(voters) else { return false };
        let Some(leader) = cluster.leads(shard, Term(0)) else { return false };
        let others: Vec<usize> =
            cluster.checkers.voters[&shard].iter().copied().filter(|at| *at != leader).collect();
        let pair = [leader, *random.pick(&others)];
        let committed = cluster.checkers.last_committed(shard);
        let began = cluster.now;
        self.figure_8 =
            Some(Figure8 { shard, began, step: Step::Apart, since: began, pair, committed });
        cluster.partition_into(&[&pair]);
        false
    }

    /// Takes the next step if its condition holds.
    pub(super) fn advance_figure_8(&mut self, cluster: &mut Cluster) {
        let Some(state) = self.figure_8 else { return };
        if !cluster.is_in_fault_phase() || cluster.now > state.since + STEP_MAX {
            return self.end_figure_8(cluster);
        }
        let next = match state.step {
            Step::Apart => self.after_apart(cluster, state),
            Step::Elected { rival, term } => self.after_elected(cluster, state, rival, term),
            Step::Muted { rival, until } => after_muted(cluster, state, rival, until),
            Step::Replaced { rival, term } => {
                if cluster.leads(state.shard, term) == Some(rival) {
                    let voters = cluster.checkers.voters[&state.shard].iter().copied().collect();
                    cluster.fired_since(state.began, Fault::Figure8, voters);
                    return self.end_figure_8(cluster);
                }
                None
            }
        };
        if let Some(step) = next {
            cluster.trace_line(|| format!("fault Figure8: {step:?}"));
            self.figure_8 = Some(Figure8 { step, since: cluster.now, ..state });
        }
    }

    fn after_apart(&mut self, cluster: &mut Cluster, state: Figure8) -> Option<Step> {
        let term = cluster.replica(state.pair[0], state.shard)?.term;
        let rival = cluster.leads(state.shard, term.next())?;
        if state.pair.contains(&rival) {
            return None;
        }
        let alone = |at: &usize| cluster.checkers.durable_last(*at, state.shard) > state.committed;
        if !state.pair.iter().all(alone) {
            // The pair has appended nothing meanwhile.
            self.end_figure_8(cluster);
            return None;
        }
        let term = cluster.replica(rival, state.shard)?.term;
        cluster.partition_into(&[&[rival]]);
        network::silence(cluster, rival);
        Some(Step::Elected { rival, term })
    }

    fn after_elected(
        &mut self,
        cluster: &mut Cluster,
        state: Figure8,
        rival: usize,
        term: Term,
    ) -> Option<Step> {
        let leader = cluster.leads(state.shard, term.next())?;
        let first = state.committed + 1;
        let own = cluster.replica(leader, state.shard)?.term;
        let old = cluster.checkers.given_term(leader, state.shard, first)?;
        let voters = cluster.checkers.voters[&state.shard].clone();
        let third = voters.into_iter().find(|at| {
            let within = !state.pair.contains(at) && *at != rival;
            within && cluster.checkers.given_term(*at, state.shard, first) == Some(old)
        })?;
        if cluster.checkers.given_last_term(third, state.shard) == Some(own.0) {
            // The third node already has an entry of the new term.
            self.end_figure_8(cluster);
            return None;
        }
        let nodes = cluster.machines.len();
        for other in (0..nodes).filter(|other| *other != leader) {
            cluster.network.cut.insert((leader, other));
        }
        network::drop_from(cluster, leader);
        let wait = 8 * cluster.config.latency + 6 * cluster.config.disk_latency + 2_000;
        Some(Step::Muted { rival, until: cluster.now + wait })
    }

    fn end_figure_8(&mut self, cluster: &mut Cluster) {
        self.figure_8 = None;
        cluster.partition_into(&[]);
    }
}

fn after_muted(cluster: &mut Cluster, state: Figure8, rival: usize, until: Micros) -> Option<Step> {
    if cluster.now < until {
        return None;
    }
    let term = cluster.replica(state.pair[0], state.shard)?.term;
    let [one, other] = state.pair;
    cluster.partition_into(&[&[one], &[other]]);
    network::silence(cluster, one);
    network::silence(cluster, other);
    Some(Step::Replaced { rival, term })
}
