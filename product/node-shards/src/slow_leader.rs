//! A slow leader transfers its leadership to a voter under which writes are much faster (P33).
//!
//! [`flotilla_node_base::health::slowness`] compares the voters.
//! [`flotilla_node_base::health::handover`] decides when to act, and begins a *cooldown*, in which
//! the node wants no leadership. The transfer is Raft's own, so a wrong choice costs only time.

use flotilla_node_base::facts::Facts;
use flotilla_node_base::health::Cause;
use flotilla_node_io::Io;
use flotilla_raft::{ReplicaId, Time};
use flotilla_shard::ShardId;

use crate::replicas::Replicas;

/// A node that uses this share of a processor may be slow from its own load.
const BUSY_PERCENT: u64 = 10;

/// The comparison of this node with the other voters of its shards.
#[derive(Default)]
struct Comparison {
    /// Whether another node would lead one of the shards much better.
    is_slow: bool,
    /// The shards that this node could hand over now, each with its possible successors.
    transfers: Vec<(ShardId, Vec<ReplicaId>)>,
}

/// The leadership transfers that are due.
pub(super) struct Handover {
    /// The shards, each with its possible successors.
    pub(super) transfers: Vec<(ShardId, Vec<ReplicaId>)>,
    /// The reason, for the operator.
    pub(super) reason: String,
    /// Whether this node may have been slow from its own load.
    pub(super) was_busy: bool,
}

/// Ends a period of measurements. Returns the transfers of the shards for which this node has been
/// a slow leader for some seconds, if those transfers are due.
pub(super) fn end_period(
    facts: &Facts,
    io: &mut Io,
    replicas: &Replicas,
    now: Time,
) -> Option<Handover> {
    if facts.options.keeps_slow_leaders {
        return None;
    }
    // A long value is in transit, which would slow any leader.
    if io.grace_period.is_active(now) {
        return None;
    }
    let Comparison { is_slow, transfers } = compare_leaders(facts, io, replicas, now);
    let is_due = io.health.handover.end_period(is_slow, !transfers.is_empty(), now);
    if !is_due {
        return None;
    }
    let reason = match io.health.findings_about(facts.me).next() {
        Some(finding) => finding.text.clone(),
        None => "writes are faster under another leader".to_owned(),
    };
    let was_busy = io.health.event_loop.cpu_percent(now) >= BUSY_PERCENT;
    Some(Handover { transfers, reason, was_busy })
}

/// Compares this node with the other voters of each shard.
fn compare_leaders(facts: &Facts, io: &Io, replicas: &Replicas, now: Time) -> Comparison {
    let is_in_cooldown = io.health.handover.is_in_cooldown(now);
    // A sick link or disk is worse than the load that may have put a peer into its cooldown.
    // But two nodes in cooldown must not pass a leadership back and forth.
    let has_sick_link_or_disk =
        io.health.findings_about(facts.me).any(|finding| finding.cause != Cause::StarvedOfCpu);
    let ignores_cooldowns = has_sick_link_or_disk && !is_in_cooldown;

    let mut comparison = Comparison::default();
    for replica in replicas.values() {
        let is_leader = replica.lead.is_some();
        // A follower's slowness matters only to prolong a cooldown.
        if !is_leader && !is_in_cooldown {
            continue;
        }
        let better = io.better_leaders(facts, replica.shard, facts.me, now);
        comparison.is_slow |= !better.is_empty();
        // A long script would fail if its leader changed.
        if !is_leader || replica.leads_long_script() {
            continue;
        }
        let successors: Vec<_> = better
            .into_iter()
            .filter(|node| ignores_cooldowns || !io.is_in_cooldown(*node))
            .flat_map(|node| replica.on_node(node))
            .collect();
        if !successors.is_empty() {
            comparison.transfers.push((replica.shard, successors));
        }
    }
    comparison
}
