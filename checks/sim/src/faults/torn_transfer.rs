//! Stages interrupted snapshot transfers: a node lags until it needs a snapshot, and during the
//! transfer its connections break, or the sender is cut off, several times.
//!
//! Random faults seldom get there: a transfer takes a fraction of a second, and a newer snapshot
//! soon replaces it. So clients mostly pause until the transfer ends, and no new snapshot can hide
//! a wrongly resumed one.

use flotilla_raft::Term;
use flotilla_shard::ShardId;

use super::{Faults, network};
use crate::clock::Micros;
use crate::cluster::Cluster;
use crate::fault::Fault;
use crate::random::Random;

/// The fault is abandoned after this time.
const DURATION_MAX: Micros = 6_000_000;
/// At most this many chunks arrive between two interruptions.
const MORE_MAX: u64 = 12;

/// The progress of the fault.
#[derive(Clone, Debug)]
pub(crate) struct TornTransfer {
    shard: ShardId,
    straggler: usize,
    /// The fault's start time.
    since: Micros,
    /// Whether the straggler is still cut off.
    lags: bool,
    /// Whether clients pause during the transfer.
    quiet: bool,
    /// The number of interruptions left.
    tears: u64,
    /// The chunks stored at the last interruption, and the number of chunks until the next one.
    torn_at: usize,
    more: usize,
    /// The time until which a leader is cut off.
    apart_until: Option<Micros>,
    random: Random,
}

impl Faults {
    /// Cuts off a follower so that it will need a snapshot, if a data shard has a leader and two
    /// followers.
    pub(super) fn begin_torn_transfer(
        &mut self,
        cluster: &mut Cluster,
        random: &mut Random,
    ) -> bool {
        if self.figure_8.is_some() || self.torn_transfer.is_some() {
            return false;
        }
        let shards: Vec<ShardId> = cluster.config.layout.shard_ids().collect();
        let shard = *random.pick(&shards);
        let Some(leader) = cluster.leads(shard, Term(0)) else { return false };
        let others: Vec<usize> =
            cluster.checkers.voters[&shard].iter().copied().filter(|at| *at != leader).collect();
        if others.len() < 2 {
            return false;
        }
        let straggler = *random.pick(&others);
        self.torn_transfer = Some(TornTransfer {
            shard,
            straggler,
            since: cluster.now,
            lags: true,
            quiet: random.chance(75),
            tears: random.between(2, 5),
            torn_at: 0,
            more: 0,
            apart_until: None,
            random: Random::new(random.word()),
        });
        cluster.partition_into(&[&[straggler]]);
        false
    }

    /// Whether clients must pause for a snapshot transfer.
    pub(crate) fn waits_for_transfer(&self) -> bool {
        self.torn_transfer.as_ref().is_some_and(|state| state.quiet && !state.lags)
    }

    /// Takes the next step if its condition holds.
    pub(super) fn advance_torn_transfer(&mut self, cluster: &mut Cluster) {
        let Some(mut state) = self.torn_transfer.take() else { return };
        if !cluster.is_in_fault_phase()
            || cluster.are_faults_suspended()
            || cluster.now > state.since + DURATION_MAX
        {
            return cluster.partition_into(&[]);
        }
        if state.apart_until.is_some_and(|until| cluster.now >= until) {
            state.apart_until = None;
            cluster.partition_into(&[]);
        }
        let goes_on =
            if state.lags { let_lag(cluster, &mut state) } else { tear(cluster, &mut state) };
        if goes_on {
            self.torn_transfer = Some(state);
        } else {
            cluster.partition_into(&[]);
        }
    }
}

/// Draws the number of chunks until the next interruption. A dense run has small snapshots.
fn chunks_until_tear(cluster: &Cluster, random: &mut Random) -> usize {
    random.between(1, if cluster.config.is_dense() { 2 } else { MORE_MAX }) as usize
}

/// The index of a replica's snapshot.
fn snapshot_of(cluster: &Cluster, at: usize, shard: ShardId) -> Option<u64> {
    let core = cluster.machines[at].process.as_ref()?.node.core(shard)?;
    Some(core.status().snapshot_index.0)
}

/// Reconnects the straggler once the leader has compacted the entries that it lacks.
fn let_lag(cluster: &mut Cluster, state: &mut TornTransfer) -> bool {
    let Some(leader) = cluster.leads(state.shard, Term(0)) else { return true };
    let last = cluster.replica(state.straggler, state.shard).map(|replica| replica.last.0);
    let begins = snapshot_of(cluster, leader, state.shard);
    if leader != state.straggler && begins.zip(last).is_some_and(|(begins, last)| begins > last) {
        // Entries that are still in transit would make the snapshot unnecessary.
        network::silence(cluster, state.straggler);
        cluster.partition_into(&[]);
        state.lags = false;
        state.torn_at = cluster.checkers.transfers.stored(state.straggler, state.shard);
        state.more = chunks_until_tear(cluster, &mut state.random);
    }
    true
}

/// Interrupts the transfer once enough chunks have arrived. Returns false if the transfer is over.
fn tear(cluster: &mut Cluster, state: &mut TornTransfer) -> bool {
    let Some(replica) = cluster.replica(state.straggler, state.shard) else { return true };
    let Some(leader) = cluster.leads(state.shard, Term(0)) else { return true };
    if snapshot_of(cluster, leader, state.shard).is_some_and(|index| replica.applied.0 >= index) {
        return false;
    }
    let stored = cluster.checkers.transfers.stored(state.straggler, state.shard);
    // Another file may have been begun since.
    let came = if stored < state.torn_at { stored } else { stored - state.torn_at };
    if state.tears == 0 || came < state.more || leader == state.straggler {
        return true;
    }
    state.tears -= 1;
    state.torn_at = stored;
    state.more = chunks_until_tear(cluster, &mut state.random);
    let ends = [leader, state.straggler].into_iter().collect();
    cluster.fired_since(state.since, Fault::TornTransfer, ends);
    let straggler = state.straggler;
    cluster
        .trace_line(|| format!("fault TornTransfer: node {} has {stored} chunks", straggler + 1));
    if state.random.chance(50) {
        network::silence(cluster, straggler);
    } else {
        cluster.partition_into(&[&[leader]]);
        network::silence(cluster, leader);
        let timeout = cluster.config.node.election_timeout_ms * 1_000;
        state.apart_until = Some(cluster.now + state.random.between(timeout, 6 * timeout));
    }
    true
}
