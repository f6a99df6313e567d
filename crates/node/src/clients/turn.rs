//! The client side's share of a turn, in order: its passes, its end, and its timers.

use flotilla_raft::Time;

use crate::clients::Clients;
use crate::cluster::Cluster;
use crate::context::Context;
use crate::coordinator::Coordinator;
use crate::event::{Notice, Now};
use crate::shards::Shards;

impl Clients {
    /// Makes one pass: starts the clients' commands, and continues the commands that can go on.
    #[inline]
    pub(crate) fn serve(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        now: Now,
    ) {
        self.follow_documents(cx, shards, cluster, now.time);
        self.pubsub.confirm_subscriptions(&mut self.connections, now.time);
        self.pace_for_saves(cx, shards, now.time);
        while let Some(conn) = self.connections.next_ready() {
            let queued_bytes = self.connections.has_long_requests().then(|| self.requests.bytes());
            self.drain(cx, shards, cluster, conn, now);
            if let Some(earlier_bytes) = queued_bytes {
                self.connections.account_long_request(conn);
                let arriving = self.connections.get(conn).filter(|caller| !caller.is_waiting());
                let arriving_bytes = arriving.map_or(0, |it| it.client.unread());
                // A request may have waited for longer than the period that its arrival has begun.
                let started_bytes = self.requests.bytes().saturating_sub(earlier_bytes);
                cx.expect_long_turns(arriving_bytes.max(started_bytes), now.time);
            }
        }
        self.drive_long_work(cx, shards, now);
        shards.wake_blocked_clients(cx, now.time);
        if self.documents.may_deliver_messages() {
            self.pubsub.publish_key_events(cx, shards, &mut self.connections);
        }
        self.pubsub.publish_committed(cx, &mut self.connections);
        self.process_wakeups(cx, shards);
        self.answer_scripts(cx, shards, cluster, now);
        if self.coordinator.has_shared() {
            self.coordinate(cx, Coordinator::send_shared);
        }
        if self.tracking.is_used() {
            self.tracking.register(cx, shards, &self.connections);
        }
    }

    /// Whether another pass has work to do now.
    #[inline]
    pub(crate) fn has_work(&self, cx: &Context) -> bool {
        self.connections.has_ready()
            || self.blocked.has_work()
            || self.coordinator.has_shared()
            || self.documents.has_news()
            || !cx.notifications.woken.is_empty()
            || (!cx.notifications.key_events.is_empty() && self.documents.may_deliver_messages())
    }

    /// Whether this turn may deliver more messages, and so make another pass.
    #[inline]
    pub(crate) fn has_budget(&self) -> bool {
        self.pubsub.has_budget()
    }

    /// Renews the budgets after the last pass, and emits the clients' replies and messages.
    #[inline]
    pub(crate) fn end_turn(&mut self, cx: &mut Context, shards: &mut Shards, now: Now) {
        self.watch_long_work(cx, shards);
        self.connections.end_passes();
        self.connections.release_idle_buffers(now);
        self.pubsub.publish_committed(cx, &mut self.connections);
        self.pubsub.renew_budget();
        if self.documents.may_deliver_messages() {
            self.pubsub.deliver_peer_messages(&mut self.connections);
        }
        if self.tracking.is_used() {
            self.tracking.end_turn(cx, shards, &mut self.connections);
        }
        self.sentinel.end_turn(cx, &mut self.connections);
        self.flush(cx, shards);
        if cx.is_draining || cx.is_cut_off {
            self.close_idle(cx, shards);
        }
    }

    /// Tells the peers and the shards of changed subscriptions.
    #[inline]
    pub(crate) fn share_subscriptions(&mut self, cx: &mut Context, shards: &mut Shards) {
        self.pubsub.end_turn(cx);
        shards.set_key_events(self.pubsub.wants_key_events(), self.pubsub.wants_new_key_events());
    }

    /// Records the duration of a turn in the statistics, microseconds.
    #[inline]
    pub(crate) fn note_turn(&mut self, cx: &mut Context, now: Now, micros: u64) {
        let stats = &mut self.stats;
        stats.turn_times.note(now.time, micros);
        stats.commands.end_turn(micros);
        stats.activity.note_turn(now.time, stats.commands.total());
        let client_of = |conn| {
            let client = &self.connections.get(conn)?.client;
            Some((client.remote().to_owned(), client.name().to_owned()))
        };
        stats.timing.end_turn(now, micros, client_of, |args| cx.pool.put_command(args));
        if let Some(warning) = stats.timing.take_warning(now.time) {
            cx.notice(Notice::Warning(warning));
        }
    }

    /// The time of the next timer.
    #[inline]
    pub(crate) fn deadline(&self, cx: &Context, shards: &Shards) -> Time {
        self.requests
            .deadline()
            .min(self.coordinator.next_second_phase_at())
            .min(self.coordinator.next_expiry_at(cx))
            .min(self.coordinator.next_recovery_at(shards))
            .min(self.busy_meter.deadline())
            .min(self.kills.deadline(cx))
            .min(self.searches.deadline())
            .min(self.blocked.deadline())
            .min(self.pubsub.deadline(cx, self.documents.may_deliver_messages()))
            .min(self.connections.deadline())
            .min(self.documents.deadline())
            .min(self.tracking.deadline())
            .min(self.redis_replicas.deadline())
            .min(self.redis_replicas.ticker.deadline(shards))
            .min(self.sharding.deadline())
            .min(self.coordinator.transfer_due_at())
    }

    /// Runs the timers that are due.
    pub(crate) fn run_timers(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        now: Now,
    ) {
        self.expire_requests(cx, shards, now);
        if self.sharding.deadline() <= now.time {
            cx.last_now = now;
            self.advance_sharding(cx, shards, cluster);
        }
        self.run_coordinator_timers(cx, shards, now);
        self.resume_searches(cx, shards, now);
        self.expire_cursors(cx, now.time);
        self.expire_blocked(cx, shards, now.time);
        self.serve_redis_replicas(cx, shards, now.time);
        self.close_timed_out(cx, shards, now.time);
        self.connections.expire_pause(now.time);
    }
}
