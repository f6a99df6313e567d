//! Reports of long work, and their effect on this node's requests (P34).
//!
//! *Long work* is work that outlasts a turn of the event loop: a job on another thread, a long
//! script, or a backlog of reads. Without a report, other nodes would take such a node for dead,
//! resend their requests, and time out. A node that is busy for half of an interval therefore
//! reports that to all nodes. [`BusyMeter`] measures the sender's side, and `node/long_work.rs`
//! sends and receives the reports.
//!
//! A report restarts the timeouts of all shards within reach, since a request may wait for the
//! locks of a transaction that waits for the busy shard. While a shard has no leader, locks may
//! wait for that one instead, so a report then restarts only its own shard's timeouts.
//!
//! Once a script has run for Redis's `busy-reply-threshold`, the requests behind that script fail
//! with `BUSY`. Such a request never runs: `queue/busy_script.rs` chooses only requests that no log
//! can have.

use std::collections::BTreeSet;

use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{Activity, BusyReport};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::completion::with_errors;
use super::{Failure, ReplyTo, Requests, errors};

/// The longest interval between two reports, microseconds.
const INTERVAL_MICROS_MAX: u64 = 100_000;

/// The report of a script holds for this many intervals, so a few late reports change nothing.
const VALID_INTERVALS: u64 = 5;

/// Measures this node's long work, and says when reports are due.
#[derive(Debug, Default)]
pub struct BusyMeter {
    /// The end of the running interval.
    ends_at: Option<Time>,
    /// The end of the last turn, if that turn has left long work.
    busy_at: Option<Time>,
    /// The busy time within the running interval.
    busy_micros: u64,
    /// The shards that were busy in the interval.
    shards: BTreeSet<ShardId>,
}

impl BusyMeter {
    /// Ends a turn that leaves work in these shards, or in a job of the coordinator if
    /// `is_computing`. Returns the shards to report, if an interval has ended that was at least
    /// half busy.
    pub fn end_turn(
        &mut self,
        facts: &Facts,
        shards: &[ShardId],
        is_computing: bool,
    ) -> Option<BTreeSet<ShardId>> {
        let now = facts.last_now.time;
        let interval = report_interval(facts);
        // The work that the last turn has left has lasted until now.
        self.busy_micros += self.busy_at.take().map_or(0, |at| now.since(at));
        // The end of an interval empties the meter. Work that is left begins the next interval.
        let ended = (self.deadline() <= now).then(|| std::mem::take(self));
        if is_computing || !shards.is_empty() {
            self.busy_at = Some(now);
            self.ends_at.get_or_insert(now + interval);
            self.shards.extend(shards);
        }
        let ended = ended?;
        let was_half_busy = 2 * ended.busy_micros >= interval;
        was_half_busy.then_some(ended.shards)
    }

    /// The end of the running interval.
    #[inline]
    pub fn deadline(&self) -> Time {
        self.ends_at.unwrap_or(Time::NEVER)
    }
}

impl Requests {
    /// Lets the requests wait for the work that a node has reported: their timeouts begin anew.
    ///
    /// Returns the time before which no transaction may time out, if that has changed.
    pub fn on_busy(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &Shards,
        report: BusyReport,
        now: Time,
    ) -> Option<Time> {
        let timeouts_from = now + facts.options.request_timeout_ms * 1_000;
        let target = shards.target_of(facts, io, report.shard);
        // The report of a former leader says nothing about the present one.
        if target.is_some_and(|(term, _)| term == report.term.0)
            && let Some(queue) = self.queues.get_mut(report.shard)
        {
            // An idle queue may not know this leader yet, and a later change of target would forget
            // the report.
            queue.set_target(target, now);
            queue.on_busy(report, now, now + VALID_INTERVALS * report_interval(facts));
            queue.postpone_timeouts(timeouts_from);
        }
        let is_led = |shard: &ShardId| {
            shards.target_of(facts, io, *shard).is_some_and(|(_, node)| io.hears(facts, node, now))
        };
        // A node that is always busy must not keep requests from timing out behind a dead shard.
        if !facts.data_shards.iter().all(is_led) {
            return None;
        }
        for queue in self.queues.values_mut().filter(|queue| !queue.is_lost()) {
            queue.postpone_timeouts(timeouts_from);
        }
        Some(timeouts_from)
    }

    /// The ids of a shard's pending reads whose destination `is_wanted`.
    pub fn reads_for(&self, shard: ShardId, is_wanted: impl Fn(ReplyTo) -> bool) -> BTreeSet<u64> {
        self.queues.get(shard).map_or_default(|queue| queue.reads_for(is_wanted))
    }

    /// Fails the commands for a shard with `BUSY`, if its script has run for `threshold_micros`.
    pub fn fail_blocked_by_script(
        &mut self,
        shard: ShardId,
        threshold_micros: u64,
        now: Time,
    ) -> Vec<Failure> {
        let Some(queue) = self.queues.get_mut(shard) else { return Vec::new() };
        let Some(script) = queue.script(now) else { return Vec::new() };
        if !has_reached(now.since(script.since), threshold_micros) {
            return Vec::new();
        }
        with_errors(queue.fail_blocked_by_script(Time::NEVER), |_| errors::busy(script.is_function))
    }

    /// Fails the requests that have long waited in any shard with `BUSY`, if the reported script
    /// has run for `threshold_micros` too. Such requests most likely need keys that are lent to
    /// that script. Writes that a log may have stay, so mostly reads fail.
    pub fn fail_beside_script(
        &mut self,
        facts: &Facts,
        report: BusyReport,
        threshold_micros: u64,
    ) -> Vec<(ShardId, Vec<Failure>)> {
        let is_function = report.activity == Activity::Function;
        let is_late = has_reached(report.elapsed_ms.saturating_mul(1_000), threshold_micros);
        let mut failed = Vec::new();
        if is_late && (is_function || report.activity == Activity::Script) {
            // Under a tiny threshold, an ordinary read of other keys must not fail.
            let waited = threshold_micros.max(VALID_INTERVALS * report_interval(facts));
            // A request knows only its deadline. One that has `waited` is due by this time.
            let until = Time(facts.request_deadline().0.saturating_sub(waited));
            for shard in facts.data_shards.iter().copied() {
                // The requests to a shard without a leader wait for another reason.
                if let Some(queue) = self.queues.get_mut(shard).filter(|it| !it.is_lost()) {
                    let requests = queue.fail_blocked_by_script(until);
                    failed.push((shard, with_errors(requests, |_| errors::busy(is_function))));
                }
            }
        }
        failed
    }
}

/// Whether a script has reached `busy-reply-threshold`. The threshold 0 means never.
fn has_reached(elapsed_micros: u64, threshold_micros: u64) -> bool {
    threshold_micros > 0 && elapsed_micros >= threshold_micros
}

/// The interval between two reports, microseconds. Several fit into the request timeout.
pub fn report_interval(facts: &Facts) -> u64 {
    facts.deadline_slack().min(INTERVAL_MICROS_MAX)
}
