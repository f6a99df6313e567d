//! A node's timers: the next deadline of all its parts, and the work that is due at a deadline.
//!
//! The node has no queue of timers. After each turn the driver asks for [`Node::deadline`], the
//! earliest time that any part names, and sends a wake event then. [`Node::run_timers`] calls every
//! part, and each checks its own time. So an early or late event is harmless.
//!
//! Invariant: work that waits for a time, or that a turn has left, appears in the deadline.
//! Otherwise that work would stall on an idle node.

use flotilla_node_base::event::Now;
use flotilla_node_shards::replicas::Flags;
use flotilla_raft::{Input, Time};

use crate::node::Node;

impl Node {
    /// The time at which the node next needs an
    /// [`Event::Wake`](flotilla_node_base::event::Event::Wake).
    pub fn deadline(&self) -> Time {
        let Self { facts, io, shards, cluster, requests, sharding, ticker, clients, .. } = self;
        if io.is_stopped {
            return Time::NEVER;
        }
        let replicas = shards.replicas.summary();
        // A turn's work is bounded. The rest is due at once, after a look at the sockets.
        let work = if shards.garbage.has_work()
            || shards.indexing.has_work()
            || io.grace_period.has_skipped_turn
            || self.has_work()
            || replicas.has(Flags::BACKLOG)
        {
            facts.last_now.time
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
            .min(clients.deadline(facts))
            .min(replicas.wakeups_at)
            .min(io.next_dial_at(facts))
            .min(io.health.tick_at)
            .min(shards.next_entry_at(facts))
            .min(shards.next_barrier_timer_at())
            .min(shards.next_sending_at(facts))
            .min(shards.loading.deadline(facts.last_now.time))
            .min(shards.full_disk.deadline())
            .min(shards.handbacks.deadline())
            .min(shards.idle_check.deadline())
            .min(shards.growth.deadline())
            .min(shards.cache.deadline())
            .min(shards.next_clock_entry_at(facts))
            .min(cluster.next_waiting_notice_at(facts))
            .min(cluster.upgrade.deadline(io))
            .min(cluster.next_start_at())
            .min(cluster.next_request_at(facts))
            .min(cluster.next_introduction_at(facts))
            .min(cluster.next_joining_at())
            .min(self.next_quorum_check_at())
            .min(cluster.next_report_at(facts))
            .min(cluster.next_transfer_at())
            .min(shards.snapshots.catch_up.deadline(facts.last_now.time))
    }

    /// Runs all timers that are due.
    pub(crate) fn run_timers(&mut self, now: Now) {
        self.facts.last_now = now;
        // This comes first: a long value may excuse the silence on which the other timers would
        // act.
        self.apply_grace_period(now);
        // After a pause, a timer must not send data to a replica whose user may be deleted (P19).
        self.clients.expire_lease(now.time);
        let Self { facts, io, shards, .. } = self;
        for shard in shards.replicas.shards_of(|it| it.due <= now.time) {
            shards.step(facts, io, shard, Input::Wake, now);
        }
        self.dial_peers(now);
        self.check_quorums(now.time);
        self.watch_health(now);
        let Self { facts, io, shards, cluster, .. } = self;
        cluster.start_if_confirmed(facts, io, shards, now);
        shards.retry_lost_states(facts, io, now);
        shards.resume_halted(facts, io, now);
        cluster.request_replicas(facts, io, shards, now);
        self.expire_requests(now);
        if self.sharding.deadline() <= now.time {
            self.advance_sharding();
        }
        self.run_coordinator_timers(now);
        self.with_clients(|clients, facts, io, backend| {
            clients.run_command_timers(facts, io, backend, now);
        });
        let Self { facts, io, shards, cluster, requests, coordinator, ticker, clients, .. } = self;
        ticker.advance(facts, shards, requests, coordinator);
        clients.run_connection_timers(facts, io, shards, requests, now.time);
        shards.retry_transfers(facts, io, now);
        shards.transfer_to_preferred(facts, io, now);
        shards.check_idle_shards(facts, now);
        shards.review_capacities(facts, io, now);
        shards.report_uses(facts, io, now.time);
        shards.plan_memory(facts, io, now.time);
        cluster.report_waiting(facts, io, now);
        cluster.join_or_found(facts, io, now);
        cluster.transfer_leaderships(facts, io, shards, now);
        // A node that leaves the cluster goes only after its last requests.
        let is_idle = self.facts.run_state.is_draining && !self.has_pending_requests();
        self.cluster.plan(&mut self.facts, &mut self.io, &mut self.shards, is_idle, now);
        self.dispatch_notifications(now);
    }
}
