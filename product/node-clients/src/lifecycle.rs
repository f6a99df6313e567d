//! A client's life: its connection, the output of each turn, and its end.
//!
//! A connection ends in one of three ways ([`Closing`]): the driver reports it broken, the node
//! closes it after its last bytes, or the node aborts it. A client that has only closed its sending
//! side still gets its replies.
//!
//! [`Clients::close`] is the only function that removes a client, and releases what the client
//! holds in every part. The client's requests stay in their queues: a write may be in a log
//! already, and its reply is dropped on arrival.

use flotilla_node_base::event::{ConnId, Notice, Now, Output, PortKind};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::log_line::{LogLine, LogTopic};
use flotilla_node_coordinator::Coordinator;
use flotilla_node_io::Io;
use flotilla_node_requests::queue::pending::Write;
use flotilla_node_requests::{ReplyTo, Requests};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;

use crate::Clients;
use crate::connection::{Caller, Client, Closing, Connected, Flushed, id_base_of};

/// A client that seems to have given up may only have stopped sending. So its reads still wait this
/// long for a busy leader, microseconds.
const ENDED_MICROS_MAX: u64 = 1_000_000;

impl Clients {
    /// Registers a new client connection, unless protected mode refuses the client.
    pub fn connect(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        conn: ConnId,
        connected: Connected,
        now: Now,
    ) {
        if let Some(error) = self.protected_mode_error(&connected.remote) {
            io.outputs.push(Output::Send { conn, bytes: error.to_vec() });
            io.outputs.push(Output::Close { conn });
            return;
        }
        self.stats.accepted += 1;
        if connected.port_kind == PortKind::Sentinel {
            self.sentinel.on_connected(conn, &connected.remote);
        }
        let mut client = Client::new(connected, &facts.options, self.acl.users(), now);
        client.id_base = id_base_of(facts.me);
        // Without the metadata lease, the user `default` may have got a password that this node
        // lacks.
        if now.time >= self.metadata.current_until() {
            client.distrust_default_login();
        }
        log_connection(io, &client, "client connected");
        self.connections.insert(conn, client);
    }

    /// Buffers received bytes. Returns false if `conn` is not a client's connection.
    #[inline(always)]
    pub fn on_received(&mut self, conn: ConnId, bytes: &[u8], now: Now) -> bool {
        let is_client = self.connections.on_received(conn, bytes, now);
        if is_client {
            self.stats.activity.add_input(bytes.len());
        }
        is_client
    }

    /// Handles the end of a client's input: drops a partial request and answers the complete ones.
    pub fn on_ended(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        queues: &mut Requests,
        conn: ConnId,
        now: Time,
    ) {
        // A blocked client may be gone for good, and an element popped for it would be lost.
        if self.close_if_blocked(facts, io, shards, queues, conn) {
            return;
        }
        let is_client = self.connections.on_ended(conn, now);
        // Any other connection is a link, or has not said what it is, and ends at once.
        if !is_client && io.links.forget(conn) {
            io.outputs.push(Output::Close { conn });
        }
    }

    /// Emits the clients' replies and closes finished connections.
    pub(super) fn flush(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        queues: &mut Requests,
    ) {
        self.connections.begin_flush();
        while let Some(flushed) = self.connections.flush(facts, io, &self.settings, &mut self.stats)
        {
            let Flushed { conn, has_denials, closing } = flushed;
            if has_denials {
                self.log_denials(facts, io, conn);
            }
            if let Some(closing) = closing {
                self.close(facts, io, shards, queues, conn, closing);
            }
        }
        // The commands of a broken connection still run, as in Redis, but their replies have no
        // reader.
        if self.connections.has_gone() {
            let conns = self.connections.drop_output_of_gone(facts, io);
            self.close_all(facts, io, shards, queues, conns, Closing::Broken);
        }
    }

    /// Closes a client, and releases everything that the client holds. Also closes a connection
    /// that is no client.
    pub fn close(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        queues: &mut Requests,
        conn: ConnId,
        closing: Closing,
    ) {
        io.links.new_connections.remove(&conn);
        if let Some(mut caller) = self.connections.remove(conn) {
            self.acl.log_denials(facts, io, &mut caller.client);
            log_connection(io, &caller.client, "client closed");
            if let Closing::Abort(why) = closing {
                let closed = &mut self.stats.closed;
                let is_own_limit = why.contains("client-output-buffer-limit");
                *(if is_own_limit { &mut closed.for_output } else { &mut closed.for_memory }) += 1;
                let remote = caller.client.remote();
                let bytes = caller.client.unsent();
                io.notice(Notice::Warning(format!(
                    "closing client {remote}, which has not read {bytes} bytes: {why}"
                )));
            }
            if let Some(number) = caller.blocked_id() {
                self.blocked.remove(facts, io, shards, number);
            }
            queues.unwatch(facts, &caller.client.watch.end().checks(facts));
            self.tracking.set_mode(facts, io, shards, &mut caller.client, None);
            self.searches.end(conn);
            self.config_rollbacks.remove(&conn);
            self.sentinel.on_closed(conn);
            self.redis_replicas.on_closed(facts, queues, conn);
            self.pubsub.on_closed(conn, caller.subscriptions);
        }
        match closing {
            Closing::Broken => {}
            Closing::Orderly => io.outputs.push(Output::Close { conn }),
            Closing::Abort(_) => io.outputs.push(Output::Abort { conn }),
        }
    }

    /// Closes several clients in the same way.
    pub(super) fn close_all(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        queues: &mut Requests,
        conns: Vec<ConnId>,
        closing: Closing,
    ) {
        for conn in conns {
            self.close(facts, io, shards, queues, conn, closing);
        }
    }

    /// Closes the clients that have been idle for longer than the setting `timeout`.
    pub(super) fn close_timed_out(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        queues: &mut Requests,
        now: Time,
    ) {
        let conns = self.connections.timed_out(io, &self.settings, now);
        self.close_all(facts, io, shards, queues, conns, Closing::Orderly);
    }

    /// Closes the clients whose output buffers are beyond their limits. Returns the links to peers
    /// that are beyond theirs, for the caller to close.
    pub fn limit_output_buffers(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        queues: &mut Requests,
        now: Time,
    ) -> Vec<ConnId> {
        let max_memory = shards.growth.memory().map_or(0, |memory| memory.max_bytes);
        let excess =
            self.connections.check_output_buffers(facts, io, &self.settings, max_memory, now);
        for (conn, closing) in excess.clients {
            self.close(facts, io, shards, queues, conn, closing);
        }
        excess.links
    }

    /// On a node that has just lost contact with every majority, marks all clients for
    /// [`Self::close_idle`], and ends their commands' wait for the metadata lease.
    pub fn send_away(&mut self) {
        for conn in self.connections.ids_where(|_| true) {
            if let Some(caller) = self.connections.get_mut(conn) {
                caller.note_refusal();
            }
        }
        self.metadata.wake_at_gate(&mut self.connections, Time::NEVER);
    }

    /// On a node that leaves or is cut off, closes the connections that were refused a command, are
    /// blocked on a key, or are subscribers, once they have their replies. Their clients try
    /// another node. Behind a cut, the attempt of a blocked client would never get its reply.
    #[cold]
    pub(super) fn close_idle(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        queues: &mut Requests,
    ) {
        let conns = self.connections.ids_where(|caller| match caller.blocked_id() {
            Some(number) => facts.run_state.is_cut_off || self.blocked.is_waiting(number),
            None => (caller.is_refused() || caller.subscriptions.has_any()) && !self.waits(caller),
        });
        self.close_all(facts, io, shards, queues, conns, Closing::Orderly);
    }

    /// Whether any client waits for a reply.
    pub fn has_waiting_client(&self) -> bool {
        self.connections.iter().any(|caller| self.waits(caller))
    }

    /// Whether a queued write must not run any more, since its client has closed (P7). A write of
    /// the coordinator may have several clients; the others start their commands again.
    #[inline]
    pub fn withdraws(&mut self, coordinator: &Coordinator, write: &Write, now: Time) -> bool {
        let connections = &mut self.connections;
        let mut is_late = |conn| connections.withdraws_write(conn, write.is_uncertain(), now);
        match write.reply_to {
            ReplyTo::Client { conn, .. }
            | ReplyTo::Part { conn, .. }
            | ReplyTo::Script { conn, .. } => is_late(conn),
            ReplyTo::Blocked { number, .. } => self.blocked.conn_of(number).is_none_or(is_late),
            ReplyTo::Coordinator { number, .. } => coordinator.clients_of(number).any(is_late),
            _ => false,
        }
    }

    /// Whether the client of a read has gone, so that a busy leader may drop the read.
    pub fn has_abandoned(&self, read: ReplyTo, now: Time) -> bool {
        let has_gone = |conn| {
            self.connections.get(conn).is_none_or(|caller| {
                caller.has_given_up()
                    && now.since(caller.client.last_input_at()) >= ENDED_MICROS_MAX
            })
        };
        match read {
            ReplyTo::Client { conn, .. } | ReplyTo::Part { conn, .. } => has_gone(conn),
            // A deletion of an index's keys must not stop halfway.
            ReplyTo::Search { conn } => has_gone(conn) && !self.searches.deletes_keys(conn),
            _ => false,
        }
    }

    /// Whether a client waits for a reply. A client that is blocked on a key does not count.
    fn waits(&self, caller: &Caller) -> bool {
        let is_blocked = caller.blocked_id().is_some_and(|number| self.blocked.is_waiting(number));
        (caller.client.pending() > 0 && !is_blocked) || caller.is_waiting()
    }
}

fn log_connection(io: &mut Io, client: &Client, message: &str) {
    if io.logs_details() {
        let line = LogLine::debug(LogTopic::Client, message);
        io.log(line.with("id", client.public_id()).with("client", client.remote()));
    }
}
