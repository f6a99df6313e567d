//! A slow leader hands over (P33).

use super::Shards;
use crate::context::Context;
use crate::event::{Notice, Now};
use crate::health::{Cause, Finding};

/// A node that uses this share of a processor is busy.
const BUSY_PERCENT: u64 = 10;

impl Shards {
    /// Hands over the shards for which this node has been a slow leader for some seconds.
    pub(crate) fn hand_over_if_slow(&mut self, cx: &mut Context, now: Now) {
        if cx.options.keeps_slow_leaders || cx.grace_period.is_active(now.time) {
            return;
        }
        let (mut is_slow, mut handovers) = (false, Vec::new());
        let is_in_cooldown = cx.health.handover.is_in_cooldown(now.time);
        // A sick link or disk is worse than the load for which the others may cooldown.
        let is_broken = |it: &Finding| it.concerns(cx.me) && it.cause != Cause::StarvedOfCpu;
        let is_urgent = !is_in_cooldown && cx.health.lasting.iter().any(is_broken);
        for replica in self.replicas.values().filter(|it| is_in_cooldown || it.lead.is_some()) {
            let better = cx.better_leaders(replica.shard, cx.me, now.time);
            is_slow |= !better.is_empty();
            let willing = better.into_iter().filter(|node| is_urgent || !cx.is_in_cooldown(*node));
            let successors: Vec<_> = willing.flat_map(|node| replica.on_node(node)).collect();
            if replica.lead.is_some() && !replica.leads_long_script() && !successors.is_empty() {
                handovers.push((replica.shard, successors));
            }
        }
        if !cx.health.handover.end_period(is_slow, !handovers.is_empty(), now.time) {
            return;
        }
        let finding = cx.health.lasting.iter().find(|it| it.concerns(cx.me));
        let reason = finding.map_or("writes are faster under another leader", |it| &it.text);
        let reason = reason.to_owned();
        let was_busy = cx.health.event_loop.cpu_percent(now.time) >= BUSY_PERCENT;
        for (shard, successors) in handovers {
            if self.transfer_leadership(cx, shard, |id| successors.contains(&id), now) {
                cx.health.handover.begin_cooldown(was_busy, now.time);
                cx.notice(Notice::HandsOver { shard, reason: reason.clone() });
            }
        }
    }
}
