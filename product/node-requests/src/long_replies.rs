//! Decides which replies to reads are postponed, and sends those reads again.
//!
//! Nobody knows a reply's length before the read. If a long reply finds no memory, the node drops
//! the reply and *postpones* the read: the read waits in its queue, and runs again once there is
//! room (P35). A leader whose link is full asks for the same by an empty reply. Only reads can be
//! postponed, since a repeated read has no effect. `queue/postponed.rs` keeps those reads in order.
//!
//! The module also has the other questions about memory and long values that concern all queues.

use flotilla_kv::rare::Branch;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_shards::replies::is_long_or_postponed;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::queue::RequestQueue;
use super::{Failure, ReplyTo, Requests};

impl Requests {
    /// Whether a queue may have postponed reads.
    #[inline]
    pub fn has_postponed(&self) -> bool {
        self.has_postponed
    }

    /// The bytes of all pending requests.
    pub fn bytes(&self) -> usize {
        self.queues.active().map(RequestQueue::bytes).sum()
    }

    /// Frees the room that bursts of writes have left in the empty queues.
    pub fn shrink_empty_queues(&mut self) {
        self.queues.values_mut().for_each(RequestQueue::shrink_if_empty);
    }

    /// Whether a request for a log is pending.
    pub fn has_writes(&self) -> bool {
        self.queues.active().any(|queue| queue.lowest_pending().is_some())
    }

    /// Records a reply of `bytes` to a read, which is named by its id and its queue's epoch.
    /// Postpones the read unless its owner `has_room`. Returns true if the caller must drop the
    /// reply.
    #[cold]
    pub fn postpones(
        &mut self,
        facts: &Facts,
        (shard, read): (ShardId, (u64, u64)),
        bytes: usize,
        has_room: impl FnOnce(ReplyTo) -> bool,
    ) -> bool {
        let Some(queue) = self.queues.get_mut(shard) else { return false };
        let owner = queue.weigh_reply(read, bytes);
        if !is_long_or_postponed(bytes) {
            return false;
        }
        queue.on_long_reply(bytes, facts.last_now.time, facts.request_deadline());
        // The reply belongs to no pending read of this epoch.
        let Some((to, is_reserved)) = owner else { return false };
        // A read that was sent again with room for its reply must get through. The node's own work
        // never waits: its replies are bounded, or others wait for its locks.
        let may_wait = !is_reserved && to.may_wait_for_room();
        // An empty reply is the leader's postponement, and leaves nothing to deliver. So even a
        // read that may not wait for room here must then run again. The simulator may also force a
        // postponement.
        let waits = bytes == 0 || (may_wait && Branch::ReplyPostponed.or(!has_room(to)));
        if waits {
            let (id, _epoch) = read;
            queue.postpone(id, to);
            self.has_postponed = true;
        }
        waits
    }

    /// Sends postponed reads again, and returns the failed reads of closed clients.
    ///
    /// `room` has the free bytes for two sizes of replies: long ones, and huge ones. `has_room`
    /// says whether a read's owner takes another long reply, or `None` if that client has closed.
    pub fn resume_reads(
        &mut self,
        facts: &Facts,
        room: [usize; 2],
        has_room: impl Fn(ReplyTo) -> Option<bool>,
    ) -> Vec<(ShardId, Vec<Failure>)> {
        // A leader's link holds no more than this, and would postpone the rest again.
        let room = room.map(|bytes| bytes.min(facts.budget.in_flight() as usize));
        let mut failures = Vec::new();
        self.has_postponed = false;
        for at in 0.. {
            let Some(shard) = self.active_at(at) else { break };
            let Some(queue) = self.queues.get_mut(shard).filter(|it| it.has_postponed()) else {
                continue;
            };
            let failed = queue.resume_reads(room, facts.request_deadline(), &has_room).into_iter();
            let fail =
                |request| Failure { request, error: "-ERR the client has closed\r\n".into() };
            failures.push((shard, failed.map(fail).collect()));
            self.has_postponed |= queue.has_postponed();
        }
        failures
    }

    /// Puts off the resends and timeouts of requests to leaders whose event loop a long value may
    /// block. The node calls this during a grace period (`node-io/grace_period.rs`).
    pub fn extend_request_timeouts(&mut self, facts: &Facts, io: &Io, now: Time) {
        for queue in self.queues.values_mut() {
            if queue.target().is_some_and(|(_, node)| node == facts.me || io.may_be_busy(node, now))
            {
                queue.postpone_resend(now);
                queue.postpone_timeouts(facts.request_deadline());
            }
        }
    }
}
