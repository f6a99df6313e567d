//! Reports of long work, and their effect on this node's requests (P34).
//!
//! A node that is busy for half of an interval reports that to all nodes. A report restarts the
//! timeouts of all shards within reach, since a request may wait for the locks of a transaction
//! that waits for the busy shard. While a shard has no leader, locks may wait for that one instead,
//! so a report then restarts only its own shard's timeouts.

use std::collections::BTreeSet;

use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::completion::with_errors;
use super::{Failure, ReplyTo, Requests, errors};
use crate::context::Context;
use crate::shards::Shards;
use crate::transport::codec::{Activity, BusyReport};

/// The longest interval between two reports, microseconds.
const INTERVAL_MICROS_MAX: u64 = 100_000;

/// The report of a script holds for this many intervals.
const VALID_INTERVALS: u64 = 5;

/// Measures this node's long work, and says when reports are due.
#[derive(Debug, Default)]
pub(crate) struct BusyMeter {
    /// The end of the running interval.
    ends_at: Option<Time>,
    /// The end of the last turn, if that turn has left long work.
    busy_at: Option<Time>,
    busy_micros: u64,
    /// The shards that were busy in the interval.
    shards: BTreeSet<ShardId>,
}

impl BusyMeter {
    /// Ends a turn that leaves work in these shards, or in a computation. Returns the shards to
    /// report, if reports are due.
    pub(crate) fn end_turn(
        &mut self,
        cx: &Context,
        shards: &[ShardId],
        is_computing: bool,
    ) -> Option<BTreeSet<ShardId>> {
        let (now, interval) = (cx.last_now.time, report_interval(cx));
        self.busy_micros += self.busy_at.take().map_or(0, |at| now.since(at));
        let ended = (self.deadline() <= now).then(|| std::mem::take(self));
        if is_computing || !shards.is_empty() {
            self.busy_at = Some(now);
            self.ends_at.get_or_insert(now + interval);
            self.shards.extend(shards);
        }
        ended.filter(|ended| 2 * ended.busy_micros >= interval).map(|ended| ended.shards)
    }

    /// The end of the running interval.
    #[inline]
    pub(crate) fn deadline(&self) -> Time {
        self.ends_at.unwrap_or(Time::NEVER)
    }
}

impl Requests {
    /// Lets the requests wait for the work that a node has reported.
    pub(crate) fn on_busy(
        &mut self,
        cx: &mut Context,
        shards: &Shards,
        report: BusyReport,
        now: Time,
    ) {
        let from = now + cx.options.request_timeout_ms * 1_000;
        let target = shards.target_of(cx, report.shard);
        if target.is_some_and(|(term, _)| term == report.term.0)
            && let Some(queue) = self.queues.get_mut(report.shard)
        {
            queue.set_target(target, now);
            queue.on_busy(report, now, now + VALID_INTERVALS * report_interval(cx));
            queue.postpone_timeouts(from);
        }
        let is_led = |shard: &ShardId| {
            shards.target_of(cx, *shard).is_some_and(|(_, node)| cx.hears(node, now))
        };
        if !cx.data_shards.iter().all(is_led) {
            return;
        }
        cx.timeouts_from = from;
        for queue in self.queues.values_mut().filter(|queue| !queue.is_lost()) {
            queue.postpone_timeouts(cx.timeouts_from);
        }
    }

    /// The numbers of a shard's reads whose destination matches.
    pub(crate) fn reads_for(
        &self,
        shard: ShardId,
        is_wanted: impl Fn(ReplyTo) -> bool,
    ) -> BTreeSet<u64> {
        self.queues.get(shard).map(|queue| queue.reads_for(is_wanted)).unwrap_or_default()
    }

    /// Fails the commands for a shard whose script has run for `threshold_micros`; 0 means never.
    pub(crate) fn fail_blocked_by_script(
        &mut self,
        shard: ShardId,
        threshold_micros: u64,
        now: Time,
    ) -> Vec<Failure> {
        let Some(queue) = self.queues.get_mut(shard) else { return Vec::new() };
        let script =
            queue.script(now).filter(|it| (1..=now.since(it.since)).contains(&threshold_micros));
        let Some(script) = script else { return Vec::new() };
        with_errors(queue.fail_blocked_by_script(Time::NEVER), |_| errors::busy(script.is_function))
    }

    /// Fails the reads that have long waited in any shard, if the reported script is beyond the
    /// threshold too. Such reads most likely need keys that are lent to that script.
    pub(crate) fn fail_beside_script(
        &mut self,
        cx: &Context,
        report: BusyReport,
        threshold_micros: u64,
    ) -> Vec<(ShardId, Vec<Failure>)> {
        let is_function = report.activity == Activity::Function;
        let is_late = (1..=report.elapsed_ms.saturating_mul(1_000)).contains(&threshold_micros);
        let mut failed = Vec::new();
        if is_late && (is_function || report.activity == Activity::Script) {
            let waited = threshold_micros.max(VALID_INTERVALS * report_interval(cx));
            let until = Time(cx.request_deadline().0.saturating_sub(waited));
            for shard in cx.data_shards.iter().copied() {
                if let Some(queue) = self.queues.get_mut(shard).filter(|it| !it.is_lost()) {
                    let requests = queue.fail_blocked_by_script(until);
                    failed.push((shard, with_errors(requests, |_| errors::busy(is_function))));
                }
            }
        }
        failed
    }
}

/// The interval between two reports, microseconds.
pub(crate) fn report_interval(cx: &Context) -> u64 {
    cx.deadline_slack().min(INTERVAL_MICROS_MAX)
}
