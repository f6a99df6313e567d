//! The client side's share of a turn, in order: its passes, its end, and its timers.
//!
//! `node/node.rs` has the order of a turn. In each *pass* of a turn, the clients start commands,
//! and the shards then serve those that they can. Passes repeat while there is work and the turn's
//! budgets last. The replies leave once, at the end.
//!
//! A node delivers messages to subscribers only while the part `metadata` allows that: without the
//! current users, the node can't tell who may still receive them (P19).

use flotilla_node_base::event::{Notice, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_io::Io;
use flotilla_node_requests::Requests;
use flotilla_node_shards::Shards;
use flotilla_raft::Time;

use crate::{Backend, Clients};

impl Clients {
    /// Starts the commands of the clients that are ready.
    #[inline]
    pub fn start_commands(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        now: Now,
    ) {
        self.exchange_messages(facts, io, backend.shards);
        self.pace_for_saves(facts, backend.shards, now.time);
        let is_held = self.connections.holds_commands(now.time);
        while let Some(conn) = self.connections.next_ready() {
            // A very long request blocks each node that copies it, so the node asks for a grace
            // period (P35). The sum over all queues is taken only while such a request exists.
            let queued_bytes =
                self.connections.has_long_requests().then(|| backend.requests.bytes());
            if is_held {
                self.connections.hold(conn);
            } else {
                self.drain(facts, io, backend, conn, now);
            }
            if let Some(earlier_bytes) = queued_bytes {
                self.connections.account_long_request(conn);
                let arriving = self.connections.get(conn).filter(|caller| !caller.is_waiting());
                let arriving_bytes = arriving.map_or(0, |it| it.client.unread());
                // A request may have waited for longer than the period that its arrival has begun.
                let started_bytes = backend.requests.bytes().saturating_sub(earlier_bytes);
                io.expect_long_turns(arriving_bytes.max(started_bytes), now.time);
            }
        }
    }

    /// Publishes messages, and continues the blocked commands and the scripts that can go on.
    #[inline]
    pub fn continue_commands(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        now: Now,
    ) {
        self.pubsub.publish_committed(facts, io, &mut self.connections);
        self.process_wakeups(facts, io, backend);
        self.answer_scripts(facts, io, backend, now);
    }

    /// Tells the leaders of the keys that tracking clients are about to read. This must precede the
    /// flush of the request queues, or a change between the read and the registration would go
    /// unreported (P28).
    #[inline]
    pub fn register_tracked_keys(&mut self, facts: &Facts, io: &mut Io, shards: &mut Shards) {
        if self.tracking.is_used() {
            self.tracking.register(facts, io, shards, &self.connections);
        }
    }

    /// Whether another pass has work to do now.
    #[inline]
    pub fn has_work(&self, io: &Io) -> bool {
        self.connections.has_ready()
            || self.blocked.has_work()
            || self.metadata.has_news()
            || !io.notifications.woken.is_empty()
    }

    /// Whether this turn may deliver more messages, and so make another pass.
    #[inline]
    pub fn has_budget(&self) -> bool {
        self.pubsub.has_budget()
    }

    /// Renews the budgets after the last pass, and emits the clients' replies and messages.
    #[inline]
    pub fn end_turn(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        queues: &mut Requests,
        now: Now,
    ) {
        self.connections.end_passes();
        self.connections.release_idle_buffers(now);
        self.flush_messages(facts, io, shards, queues);
        if self.tracking.is_used() {
            self.tracking.end_turn(facts, io, shards, &mut self.connections);
        }
        self.end_control_turn(facts, io, now.time);
        self.sentinel.end_turn(facts, io, &mut self.connections);
        self.flush(facts, io, shards, queues);
        if facts.run_state.is_draining || facts.run_state.is_cut_off {
            self.close_idle(facts, io, shards, queues);
        }
    }

    /// Records the duration of a turn in the statistics, microseconds.
    #[inline]
    pub fn note_turn(&mut self, facts: &Facts, io: &mut Io, now: Now, micros: u64) {
        let stats = &mut self.stats;
        stats.turn_times.note(now.time, micros);
        stats.commands.end_turn(micros);
        stats.activity.note_turn(now.time, stats.commands.total());
        let client_of = |conn| Some(self.connections.get(conn)?.client.sender().names());
        let turn = (micros, facts.has(Gate::LoadReports));
        stats.timing.end_turn(now, turn, client_of, |args| io.pool.put_command(args));
        let warning = stats.timing.take_warning(now.time);
        if let Some(warning) = warning.or_else(|| stats.commands.take_warning()) {
            io.notice(Notice::Warning(warning));
        }
    }

    /// The time of the next timer.
    #[inline]
    pub fn deadline(&self, facts: &Facts) -> Time {
        self.kills
            .deadline(facts)
            .min(self.searches.deadline())
            .min(self.blocked.deadline())
            .min(self.pubsub.deadline(facts, self.metadata.may_deliver_messages()))
            .min(self.connections.deadline())
            .min(self.metadata.deadline())
            .min(self.tracking.deadline())
            .min(self.redis_replicas.deadline())
            .min(self.saves.deadline())
            .min(self.load_deadline())
    }

    /// Runs the timers of searches, cursors and blocked commands that are due.
    pub fn run_command_timers(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        now: Now,
    ) {
        self.resume_searches(facts, io, backend, now);
        self.expire_cursors(facts, io, backend, now.time);
        self.expire_blocked(facts, io, backend, now.time);
    }

    /// Runs the timers of Redis replicas, save points, idle clients, `CLIENT PAUSE` and the
    /// measurements of load that are due.
    pub fn run_connection_timers(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        queues: &mut Requests,
        now: Time,
    ) {
        self.serve_redis_replicas(facts, io, shards, queues, now);
        self.check_save_points(facts, io, shards, now);
        self.close_timed_out(facts, io, shards, queues, now);
        self.connections.expire_pause(now);
        self.run_load_timers(facts, io, shards, now);
    }
}
