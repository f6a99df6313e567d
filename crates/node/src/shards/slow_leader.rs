//! A slow leader transfers its leadership to a voter under which writes are much faster (P33).
//!
//! [`crate::health::slowness`] compares the voters. [`crate::health::handover`] decides when to
//! act, and begins a *cooldown*, in which the node wants no leadership. The transfer is Raft's own,
//! so a wrong choice costs only time.

use flotilla_raft::{ReplicaId, Time};
use flotilla_shard::ShardId;

use super::Shards;
use crate::context::Context;
use crate::event::{Notice, Now};
use crate::health::Cause;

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

impl Shards {
    /// Hands over the shards for which this node has been a slow leader for some seconds. Runs once
    /// in each period of measurements.
    pub(crate) fn hand_over_if_slow(&mut self, cx: &mut Context, now: Now) {
        if cx.options.keeps_slow_leaders {
            return;
        }
        // A long value is in transit, which would slow any leader.
        if cx.grace_period.is_active(now.time) {
            return;
        }
        let Comparison { is_slow, transfers } = self.compare_leaders(cx, now.time);
        let is_due = cx.health.handover.end_period(is_slow, !transfers.is_empty(), now.time);
        if !is_due {
            return;
        }
        let reason = match cx.health.findings_about(cx.me).next() {
            Some(finding) => finding.text.clone(),
            None => "writes are faster under another leader".to_owned(),
        };
        let was_busy = cx.health.event_loop.cpu_percent(now.time) >= BUSY_PERCENT;
        for (shard, successors) in transfers {
            if self.transfer_leadership(cx, shard, |id| successors.contains(&id), now) {
                cx.health.handover.begin_cooldown(was_busy, now.time);
                cx.notice(Notice::HandsOver { shard, reason: reason.clone() });
            }
        }
    }

    fn compare_leaders(&self, cx: &Context, now: Time) -> Comparison {
        let is_in_cooldown = cx.health.handover.is_in_cooldown(now);
        // A sick link or disk is worse than the load that may have put a peer into its cooldown.
        // But two nodes in cooldown must not pass a leadership back and forth.
        let has_sick_link_or_disk =
            cx.health.findings_about(cx.me).any(|finding| finding.cause != Cause::StarvedOfCpu);
        let ignores_cooldowns = has_sick_link_or_disk && !is_in_cooldown;

        let mut comparison = Comparison::default();
        for replica in self.replicas.values() {
            let is_leader = replica.lead.is_some();
            // A follower's slowness matters only to prolong a cooldown.
            if !is_leader && !is_in_cooldown {
                continue;
            }
            let better = cx.better_leaders(replica.shard, cx.me, now);
            comparison.is_slow |= !better.is_empty();
            // A long script would fail if its leader changed.
            if !is_leader || replica.leads_long_script() {
                continue;
            }
            let successors: Vec<_> = better
                .into_iter()
                .filter(|node| ignores_cooldowns || !cx.is_in_cooldown(*node))
                .flat_map(|node| replica.on_node(node))
                .collect();
            if !successors.is_empty() {
                comparison.transfers.push((replica.shard, successors));
            }
        }
        comparison
    }
}
