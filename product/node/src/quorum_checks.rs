//! Quorum reads that prove that a shard can do without a disk (P4).
//!
//! A member may come back with a blank or an older disk, perhaps only because its volume is not
//! mounted. Accepting that disk retires the former one, with its votes and entries. A shard that
//! needs the former disk for its majority would never recover. So the new disk waits until the
//! member's shards have shown a quorum without the former one.
//!
//! A known leader proves nothing: the leader may be paused, or may just have woken and read old
//! acknowledgements. But a shard answers a read only if a quorum confirms the leader after the read
//! was sent (P6). The former disk is away from the moment at which the new disk runs, and is no
//! part of a later quorum. So while a disk waits, this node reads from every shard. `node-cluster`
//! keeps the results, and decides by them.

use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_node_requests::queue::Submission;
use flotilla_node_requests::{ReplyTo, RequestKind, commands};
use flotilla_raft::Time;

use crate::node::Node;

/// The interval between two reads of a shard.
const CHECK_INTERVAL_MICROS: u64 = 100_000;

impl Node {
    /// Returns the time of the next reads.
    pub(crate) fn next_quorum_check_at(&self) -> Time {
        if !self.cluster.has_waiting_disks() {
            return Time::NEVER;
        }
        // A stopping node waits for its pending requests, so new reads would delay the stop.
        if self.facts.run_state.is_stopping {
            return Time::NEVER;
        }
        self.cluster.quorum_checks.due
    }

    /// Sends a read to each shard that has none pending, if that is due.
    pub(crate) fn check_quorums(&mut self, now: Time) {
        if now < self.next_quorum_check_at() {
            return;
        }
        let Self { facts, cluster, requests, .. } = self;
        // An older disk that no longer dials this node must not keep the reads going.
        cluster.forget_older_disks(now);
        cluster.quorum_checks.due = now + CHECK_INTERVAL_MICROS;
        let deadline = now + facts.options.request_timeout_ms * 1_000;
        for (shard, _) in facts.members.placements() {
            // With two reads, the reply to the first would count for the second's later time.
            if cluster.quorum_checks.is_pending(shard) {
                continue;
            }
            let args = commands::quorum_read();
            let read = Submission::single(WHOLE_SHARD, args, ReplyTo::QuorumCheck, deadline);
            if requests.submit_own(shard, RequestKind::Read, read) {
                cluster.quorum_checks.on_sent(shard, now);
            }
        }
    }
}
