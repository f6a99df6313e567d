//! A queue whose leader tries a script: the queue sends nothing, and may answer `BUSY` (P34).
//!
//! A script that outlasts its budget in the log gets a trial. Meanwhile the leader refuses all
//! requests, and repeats a report of the script. `busy.rs` decides when the script has run for long
//! enough.
//!
//! Invariant: a request that gets `BUSY` never runs. So the queue fails only reads, and writes that
//! no log can have: those that are unsent, and whose earlier attempts were all refused.

use std::collections::BTreeSet;

use flotilla_node_base::event::ConnId;
use flotilla_node_io::transport::codec::{Activity, BusyReport};
use flotilla_raft::Time;

use super::{FailedRequest, Read, RequestQueue};
use crate::ReplyTo;

/// The script that a leader has reported.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BusyScript {
    /// The start of the script, by this node's clock.
    pub(crate) since: Time,
    /// Whether `FUNCTION KILL` ends the script, and not `SCRIPT KILL`.
    pub(crate) is_function: bool,
    /// The time at which the report ceases to count.
    pub(super) until: Time,
}

impl RequestQueue {
    /// Handles a report of the queue's leader, which counts until `until`.
    pub(crate) fn on_busy(&mut self, report: BusyReport, now: Time, until: Time) {
        // The leader lives, so a resend would only add to its work.
        self.progress_at = self.progress_at.max(now);
        if matches!(report.activity, Activity::Script | Activity::Function) {
            let since = Time(now.0.saturating_sub(report.elapsed_ms.saturating_mul(1_000)));
            let is_function = report.activity == Activity::Function;
            self.script = Some(BusyScript { since, is_function, until });
            // The leader refuses all requests during the trial.
            self.not_before = until;
        } else if self.script.take().is_some() {
            // The trial has ended, and the leader takes requests again.
            self.not_before = now;
        }
    }

    /// Lets no request time out before `from`.
    pub(crate) fn postpone_timeouts(&mut self, from: Time) {
        self.timeouts_from = from;
    }

    /// Removes and returns the clients' requests that no log has and whose deadline is at most
    /// `until`. The commands after a logged write of their connection stay, since their replies
    /// could not leave yet.
    pub(crate) fn fail_blocked_by_script(&mut self, until: Time) -> Vec<FailedRequest> {
        // The connections that wait for a write which a log may have.
        let mut waiting = BTreeSet::new();
        for (at, write) in self.writes.iter().enumerate() {
            // A log may have a write that is in flight, or whose earlier attempt got no answer.
            if at < self.sent || write.uncertain {
                waiting.insert(write.reply_to.conn());
            }
        }
        // The node's own requests share this id, and don't wait for each other.
        waiting.remove(&ConnId::NOBODY);
        // Joined requests share the fate of the first one.
        let mut fate_of_joined = None;
        let mut fails = |to: ReplyTo, joined: bool, deadline: Time| {
            let may_fail = deadline <= until && to.may_fail_or_postpone();
            let fails = fate_of_joined.unwrap_or(may_fail && !waiting.contains(&to.conn()));
            fate_of_joined = joined.then_some(fails);
            fails
        };
        let writes =
            self.take_unapplied(|write| fails(write.reply_to, write.joined, write.deadline));
        let mut failed: Vec<_> = writes.into_iter().map(|write| write.failed(false)).collect();
        for id in self.reads.ids().collect::<Vec<_>>() {
            let Some(read) = self.reads.get(id) else { continue };
            if fails(read.reply_to, read.joined, read.deadline) {
                failed.extend(self.take_read(id).map(Read::failed));
            }
        }
        self.forget_failed_reads();
        failed
    }

    /// The script that the leader is trying; `None` once its last report has ceased to count.
    #[inline]
    pub(crate) fn script(&self, now: Time) -> Option<BusyScript> {
        self.script.filter(|script| now < script.until)
    }
}
