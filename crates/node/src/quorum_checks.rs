//! Quorum reads that prove that a shard can do without a disk (P4).
//!
//! A known leader proves nothing: the leader may be paused, or may just have woken and read old
//! acknowledgements. A shard answers a read only if a quorum confirms the leader after the read was
//! sent (P6). So while another disk waits for a member's place, this node reads from every shard.
//! The member's former disk is away from the moment at which the other disk runs, and is no part of
//! a later quorum.

use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_raft::Time;

use crate::node::Node;
use crate::requests::queue::Submission;
use crate::requests::{ReplyTo, RequestKind, commands};

/// The interval between two reads of a shard, microseconds.
const CHECK_EVERY: u64 = 100_000;

impl Node {
    /// Returns the time of the next reads.
    pub(crate) fn next_quorum_check_at(&self) -> Time {
        // A stopping node waits for its pending requests.
        let is_wanted = self.cluster.has_waiting_disks() && !self.cx.is_stopping;
        if is_wanted { self.cx.quorum_checks.due } else { Time::NEVER }
    }

    /// Sends a read to each shard that has none pending, if that is due.
    pub(crate) fn check_quorums(&mut self, now: Time) {
        if now < self.next_quorum_check_at() {
            return;
        }
        let Self { cx, cluster, clients, .. } = self;
        cluster.forget_older_disks(now);
        cx.quorum_checks.due = now + CHECK_EVERY;
        let deadline = now + cx.options.request_timeout_ms * 1_000;
        for (shard, _) in cx.members.placements() {
            if cx.quorum_checks.pending.contains_key(&shard) {
                continue;
            }
            let args = commands::quorum_read();
            let read = Submission::single(WHOLE_SHARD, args, ReplyTo::QuorumCheck, deadline);
            if clients.requests_mut().submit_own(shard, RequestKind::Read, read) {
                cx.quorum_checks.pending.insert(shard, now);
            }
        }
    }
}
