//! A leader that is much slower than one of its followers hands over, and then *rests*: no other
//! node hands it a leadership until it has been well for a while.
//!
//! Leadership does not circle: each handover takes one node out of the choice, and each further
//! rest of a node is four times as long. A busy node that is well as soon as it no longer leads
//! was slow from the load, which would make it slow again, and so rests long at once.

use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId};

use super::slowness::Voters;
use super::{Cause, Finding};
use crate::context::Context;
use crate::event::{Notice, Now};
use crate::shards::Shards;

/// A leader hands over after it has been slow for this many periods in a row.
const SLOW_PERIODS: u32 = 4;
/// The first rest, the rest after slowness from the load, and the longest one, microseconds.
const REST_MICROS: u64 = 30_000_000;
const LONG_REST_MICROS: u64 = 600_000_000;
const REST_MICROS_MAX: u64 = 3_600_000_000;
/// The figures of a node are well again this long after their cause has ended, microseconds.
const RECOVERY_MICROS: u64 = 6_000_000;
/// A node that uses this share of a processor is busy.
const BUSY_PERCENT: u64 = 10;

/// A node's record of its own slowness.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// The periods in a row in which the node was a slow leader.
    slow_periods: u32,
    rest: Option<Rest>,
}

#[derive(Clone, Copy, Debug)]
struct Rest {
    began_at: Time,
    was_busy: bool,
    /// The last time at which the node was slow.
    slow_at: Time,
    micros: u64,
}

impl Rest {
    fn micros(self) -> u64 {
        let is_from_load = self.was_busy && self.slow_at.since(self.began_at) < RECOVERY_MICROS;
        if is_from_load { self.micros.max(LONG_REST_MICROS) } else { self.micros }
    }
}

impl Handover {
    /// Records a period in which the node was slow or not. Returns whether to hand over now.
    pub(super) fn end_period(&mut self, is_slow: bool, has_successor: bool, now: Time) -> bool {
        let is_resting = self.is_resting(now);
        if let Some(rest) = self.rest.as_mut().filter(|_| is_slow && is_resting) {
            rest.slow_at = now;
        }
        self.slow_periods = if has_successor { self.slow_periods % SLOW_PERIODS + 1 } else { 0 };
        self.slow_periods == SLOW_PERIODS
    }

    /// Begins a rest, unless the node rests already.
    pub(super) fn begin_rest(&mut self, was_busy: bool, now: Time) {
        if !self.is_resting(now) {
            let last = self.rest.filter(|it| now.since(it.slow_at) < 2 * REST_MICROS_MAX);
            let micros = last.map_or(REST_MICROS, |it| (4 * it.micros()).min(REST_MICROS_MAX));
            self.rest = Some(Rest { began_at: now, was_busy, slow_at: now, micros });
        }
    }

    pub(super) fn is_resting(&self, now: Time) -> bool {
        self.rest.is_some_and(|rest| now < rest.slow_at + rest.micros())
    }
}

impl Context {
    /// Whether this node may hand a shard to its preferred leader on `node`.
    pub(crate) fn may_hand_back(&self, shard: ShardId, node: NodeId, now: Time) -> bool {
        !self.rests(node) && !self.better_leaders(shard, node, now).contains(&self.me)
    }

    fn rests(&self, node: NodeId) -> bool {
        self.report_of(node).is_some_and(|vitals| vitals.is_resting)
    }

    /// The voters of a shard under which writes would be much faster than under `leader`. A leader
    /// in the operator's chosen zone gives way only if it is sick, and not for its distance.
    fn better_leaders(&self, shard: ShardId, leader: NodeId, now: Time) -> Vec<NodeId> {
        let zone = self.members.member(leader).map(|member| &member.site.zone);
        let is_sick = self.health.lasting.iter().any(|it| it.concerns(leader));
        if zone == self.leader_zone.as_ref() && !is_sick {
            return Vec::new();
        }
        let (nodes, reports) = (self.members.voters_of(shard), self.reports(now));
        let voters = Voters { nodes, reports: &reports, findings: &self.health.lasting };
        nodes.iter().copied().filter(|it| *it != leader && voters.is_better(*it, leader)).collect()
    }
}

impl Shards {
    /// Hands over the shards for which this node has been a slow leader for some seconds.
    pub(super) fn hand_over_if_slow(&mut self, cx: &mut Context, now: Now) {
        if cx.options.keeps_slow_leaders || cx.patience.lasts(now.time) {
            return;
        }
        let (mut is_slow, mut handovers) = (false, Vec::new());
        let is_resting = cx.health.handover.is_resting(now.time);
        // A sick link or disk is worse than the load for which the others may rest.
        let is_broken = |it: &Finding| it.concerns(cx.me) && it.cause != Cause::StarvedOfCpu;
        let is_urgent = !is_resting && cx.health.lasting.iter().any(is_broken);
        for replica in self.replicas.values().filter(|it| is_resting || it.lead.is_some()) {
            let better = cx.better_leaders(replica.shard, cx.me, now.time);
            is_slow |= !better.is_empty();
            let willing = better.into_iter().filter(|node| is_urgent || !cx.rests(*node));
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
                cx.health.handover.begin_rest(was_busy, now.time);
                cx.notice(Notice::HandsOver { shard, reason: reason.clone() });
            }
        }
    }
}
