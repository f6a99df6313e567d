//! A node's timers: the next deadline of all its parts, and the work that is due at a deadline.
//!
//! The node has no queue of timers. After each turn the driver asks for [`Node::deadline`], the
//! earliest time that any part names, and sends a wake event then. [`Node::run_timers`] calls every
//! part, and each checks its own time. So an early or late event is harmless.
//!
//! Invariant: work that waits for a time, or that a turn has left, appears in the deadline.
//! Otherwise that work would stall on an idle node.

use flotilla_raft::{Input, Time};

use crate::event::Now;
use crate::node::Node;
use crate::shards::replicas::Flags;

impl Node {
    /// The time at which the node next needs an [`Event::Wake`](crate::Event::Wake).
    pub fn deadline(&self) -> Time {
        let Self { cx, shards, cluster, requests, sharding, ticker, clients, .. } = self;
        if cx.is_stopped {
            return Time::NEVER;
        }
        let replicas = shards.replicas.summary();
        // A turn's work is bounded. The rest is due at once, after a look at the sockets.
        let work = if shards.garbage.has_work()
            || shards.indexing.has_work()
            || cx.grace_period.has_skipped_turn
            || self.has_work()
            || replicas.has(Flags::BACKLOG)
        {
            cx.last_now.time
        } else {
            shards.next_snapshot_slice_at()
        };
        replicas
            .due
            .min(work)
            .min(requests.deadline())
            .min(self.busy_meter.deadline())
            .min(self.coordinator_deadline())
            .min(sharding.deadline())
            .min(ticker.deadline(shards))
            .min(clients.deadline(cx))
            .min(replicas.wakeups_at)
            .min(cx.next_dial_at())
            .min(cx.health.tick_at)
            .min(shards.next_entry_at(cx))
            .min(shards.next_sending_at(cx))
            .min(shards.full_disk.deadline())
            .min(shards.handbacks.deadline())
            .min(shards.idle_check.deadline())
            .min(shards.growth.deadline())
            .min(shards.cache.deadline())
            .min(shards.next_clock_entry_at(cx))
            .min(cluster.next_waiting_notice_at(cx))
            .min(cluster.upgrade.deadline(cx))
            .min(cluster.next_start_at())
            .min(cluster.next_request_at(cx))
            .min(cluster.next_introduction_at(cx))
            .min(cluster.next_joining_at())
            .min(self.next_quorum_check_at())
            .min(cluster.next_report_at(cx))
            .min(cluster.next_transfer_at())
            .min(shards.snapshots.catch_up.deadline(cx.last_now.time))
    }

    /// Runs all timers that are due.
    pub(crate) fn run_timers(&mut self, now: Now) {
        self.cx.last_now = now;
        // This comes first: a long value may excuse the silence on which the other timers would
        // act.
        self.apply_grace_period(now);
        // After a pause, a timer must not send data to a replica whose user may be deleted (P19).
        self.clients.expire_lease(now.time);
        let Self { cx, shards, .. } = self;
        for shard in shards.replicas.shards_of(|it| it.due <= now.time) {
            shards.step(cx, shard, Input::Wake, now);
        }
        self.dial_peers(now);
        self.check_quorums(now.time);
        self.watch_health(now);
        let Self { cx, shards, cluster, .. } = self;
        cluster.start_if_confirmed(cx, shards, now);
        shards.retry_lost_states(cx, now);
        cluster.request_replicas(cx, shards, now);
        self.expire_requests(now);
        if self.sharding.deadline() <= now.time {
            self.advance_sharding();
        }
        self.run_coordinator_timers(now);
        self.with_clients(|clients, cx, backend| clients.run_command_timers(cx, backend, now));
        let Self { cx, shards, cluster, requests, ticker, clients, .. } = self;
        ticker.advance(cx, shards, requests);
        clients.run_connection_timers(cx, shards, requests, now.time);
        shards.retry_transfers(cx, now);
        shards.transfer_to_preferred(cx, now);
        shards.check_idle_shards(cx, now);
        shards.review_capacities(cx, now);
        shards.report_uses(cx, now.time);
        shards.plan_memory(cx, now.time);
        cluster.report_waiting(cx, now);
        cluster.join_or_found(cx, now);
        cluster.transfer_leaderships(cx, shards, now);
        // A node that leaves the cluster goes only after its last requests.
        let is_idle = self.cx.run_state.is_draining && !self.has_pending_requests();
        self.cluster.plan(&mut self.cx, &mut self.shards, is_idle, now);
        self.dispatch_notifications(now);
    }
}
