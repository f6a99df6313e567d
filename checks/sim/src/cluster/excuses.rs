//! Records when each node has a cause to refuse commands.
//!
//! A condition of one machine, such as a full disk, makes other nodes refuse too. It excuses a node
//! only until that node has read bytes which the machine has sent after the condition's end.

use flotilla_node::{Freshness, Node};
use flotilla_shard::ShardId;

use super::Cluster;
use crate::causes::Cause;
use crate::clock::{MILLI, Micros, SECOND};
use crate::fault::Fault;
use crate::machine::Incoming;

/// A node may send its clients away after this many election timeouts without a lease: ten without
/// a majority, of which the lease outlasts three.
const CUT_OFF_TIMEOUTS: u64 = 7;
/// A node tells its peers within this time that a condition has ended.
const REPORTED_WITHIN: Micros = 200 * MILLI;
/// A node believes a report of a script for half a second, by a clock that may be slow.
const SCRIPT_REPORT_LASTS: Micros = SECOND;

impl Cluster {
    /// Records whether a node has waited in vain for its lease on users, by the node's own clock.
    pub(super) fn note_freshness(&mut self, at: usize, freshness: Freshness) {
        let now = self.now;
        if freshness == Freshness::Current {
            self.machines[at].current_at = now;
            return;
        }
        // A node that lacks its lease for no reason has no excuse.
        if self.is_undisturbed_at(now) {
            return;
        }
        let machine = &mut self.machines[at];
        let clocks = machine.clocks;
        let since = |moment: Micros| clocks.read(now).time.since(clocks.read(moment).time);
        // Clients that wait for the lease share the deadline of the first one.
        let patience = self.config.node.request_timeout_ms * MILLI * 7 / 8;
        let has_waited = since(machine.current_at.max(machine.started)) >= patience;
        if freshness == Freshness::CutOff || has_waited {
            machine.stale_at = Some(now);
        }
        let timeout = self.config.node.election_timeout_ms * MILLI;
        if since(machine.current_at) >= CUT_OFF_TIMEOUTS * timeout {
            machine.cut_off_at = Some(now);
        }
    }

    /// Records a node's own conditions after its turn, and those in which it may still believe.
    pub(super) fn note_causes(&mut self, at: usize, has_tried_script: bool) {
        self.note_pending_verdicts(at);
        for cause in Cause::ALL {
            let is_present =
                self.is_cause_true(at, cause) || (cause == Cause::LongScript && has_tried_script);
            self.machines[at].causes.observe(cause, is_present, self.now);
            if self.may_believe(at, cause) {
                self.machines[at].causes.believe(cause, self.now);
            }
        }
    }

    /// Records the shards in which a leader has yet to apply the verdict on a script.
    fn note_pending_verdicts(&mut self, at: usize) {
        let Some(process) = &mut self.machines[at].process else { return };
        let before = std::mem::take(&mut process.pending_verdicts);
        for replica in process.node.inspect().filter(|replica| replica.leads) {
            // The job that repeats a script has the table, and may take seconds.
            let is_pending = if replica.is_offloaded {
                before.contains(&replica.shard)
            } else {
                has_suspended_script_in(&process.node, replica.shard)
            };
            if is_pending {
                process.pending_verdicts.insert(replica.shard);
            }
        }
    }

    fn is_cause_true(&self, at: usize, cause: Cause) -> bool {
        let machine = &self.machines[at];
        let Some(process) = &machine.process else { return false };
        match cause {
            Cause::LongScript => {
                self.config.has_scripts()
                    && (has_suspended_script(&process.node) || process.node.has_parked_script())
            }
            Cause::PendingVerdict => !process.pending_verdicts.is_empty(),
            Cause::FullMemory => process.memory_full_since.is_some(),
            Cause::FullDisk => {
                let is_full = process.lacks_room || process.is_told_full;
                machine.disk.is_limited() || is_full || process.space.is_some()
            }
        }
    }

    /// Whether some machine has had a condition, and the node can't know of its end yet.
    fn may_believe(&self, at: usize, cause: Cause) -> bool {
        let Some(process) = &self.machines[at].process else { return false };
        self.machines.iter().enumerate().any(|(other, machine)| {
            let Some(end) = machine.causes.end_of(cause) else { return false };
            let known_until =
                if other == at { self.now } else { process.contacts.with(other).sent };
            // A process that has never read bytes of that machine knows nothing of it.
            known_until > 0 && known_until <= end.saturating_add(REPORTED_WITHIN)
        })
    }

    /// Whether a node's next turn reads bytes that may report a script of their sender.
    ///
    /// A node answers `BUSY` as soon as it reads such a report. A slow node may read of the
    /// script's end later in the same turn, so the contacts after that turn show no cause.
    pub(super) fn may_read_script_report(&self, at: usize) -> bool {
        let Some(process) = &self.machines[at].process else { return false };
        process.inbox.iter().any(|incoming| {
            let Incoming::Received { peer: Some((peer, postmark)), .. } = incoming else {
                return false;
            };
            let end = self.machines[*peer].causes.end_of(Cause::LongScript);
            end.is_some_and(|end| postmark.sent <= end.saturating_add(REPORTED_WITHIN))
        })
    }

    /// Whether a machine's node has had this cause to refuse a call that was sent at `sent`.
    pub(crate) fn has_cause(&self, at: usize, cause: Cause, sent: Micros) -> bool {
        let lasts = if cause == Cause::LongScript { SCRIPT_REPORT_LASTS } else { 0 };
        self.machines[at].causes.believed_at(cause).is_some_and(|believed| believed + lasts >= sent)
    }

    /// The same for any node.
    pub(crate) fn has_cause_anywhere(&self, cause: Cause, sent: Micros) -> bool {
        (0..self.machines.len()).any(|at| self.has_cause(at, cause, sent))
    }

    /// Whether some machine has itself had this condition at `since` or later.
    pub(crate) fn has_had_condition(&self, cause: Cause, since: Micros) -> bool {
        let mut ends = self.machines.iter().filter_map(|machine| machine.causes.end_of(cause));
        ends.any(|end| end >= since)
    }

    /// Whether the founded cluster has had no failure by this moment, and no node has come or gone.
    pub(crate) fn is_undisturbed_at(&self, moment: Micros) -> bool {
        let changes = [Fault::Stop, Fault::Join, Fault::Leave, Fault::ChangeSetting];
        self.is_orderly_at(moment) && changes.iter().all(|fault| self.counters.fault(*fault) == 0)
    }
}

fn has_suspended_script(node: &Node) -> bool {
    node.inspect().any(|replica| replica.leads && has_suspended_script_in(node, replica.shard))
}

fn has_suspended_script_in(node: &Node, shard: ShardId) -> bool {
    node.table(shard).is_some_and(|table| {
        table.has_deferred() && table.long_script().is_some_and(|script| script.is_suspended)
    })
}

#[cfg(test)]
mod tests {
    use flotilla_node::ConnId;

    use super::*;
    use crate::config::Config;
    use crate::contacts::Postmark;
    use crate::layout::local;

    #[test]
    fn condition_excuses_a_node_only_until_it_has_heard_of_the_end() {
        let config = Config { layout: local(3, 1, 3), ..crate::family("calm", 0) };
        let mut cluster = Cluster::new(0, config, None);
        let (end, now) = (2 * SECOND, 9 * SECOND);
        cluster.machines[0].causes.extend(Cause::FullMemory, end);
        for (at, sent) in [(1, end), (2, end + SECOND)] {
            cluster.power_on(at);
            let process = cluster.machines[at].process.as_mut().expect("the machine is on");
            process.contacts.record(0, Postmark { sent, heard: 0 }, now);
        }
        cluster.now = now;
        cluster.note_causes(1, false);
        cluster.note_causes(2, false);
        assert!(cluster.has_cause(1, Cause::FullMemory, now));
        assert!(!cluster.has_cause(1, Cause::LongScript, now));
        assert!(!cluster.has_cause(2, Cause::FullMemory, now));
    }

    #[test]
    fn only_bytes_from_the_machine_and_time_of_a_script_may_report_it() {
        let config = Config { layout: local(3, 1, 3), ..crate::family("calm", 0) };
        let mut cluster = Cluster::new(0, config, None);
        let end = 2 * SECOND;
        cluster.machines[0].causes.extend(Cause::LongScript, end);
        cluster.power_on(1);
        for (peer, sent, may_report) in [(0, end + SECOND, false), (2, end, false), (0, end, true)]
        {
            let peer = Some((peer, Postmark { sent, heard: 0 }));
            let received = Incoming::Received { conn: ConnId(1), bytes: Vec::new(), peer };
            let process = cluster.machines[1].process.as_mut().expect("the machine is on");
            process.inbox.push_back(received);
            assert_eq!(cluster.may_read_script_report(1), may_report, "{peer:?}");
        }
    }
}
