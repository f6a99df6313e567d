//! Drives the [`blocking`](super::blocking) commands, such as `BLPOP`, and carries out their
//! outcomes.
//!
//! A blocked client waits on its own node, and is in no log (P17). The node *registers* the client
//! with the leaders of its keys, and a leader *wakes* the client when a key has data. The node then
//! sends the command as an ordinary request. If that attempt finds nothing, the client waits again.
//! `blocking/mod.rs` explains the probes at a timeout.
//!
//! Invariant: the node begins no attempt for a client that is known to have left, since the popped
//! element would be lost.

use flotilla_kv::command::Spec;
use flotilla_node_base::event::{ConnId, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::Commands;
use flotilla_node_coordinator::gather::Gather;
use flotilla_node_io::Io;
use flotilla_node_requests::{RequestList, Requests};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;

use crate::blocking::{BlockedClients, Env, Outcome};
use crate::connection::{Caller, Closing, Start, Wait};
use crate::{Backend, Clients};

/// The reply to a command that `CLIENT UNBLOCK ERROR` interrupts.
const UNBLOCKED: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";

impl Clients {
    /// Starts a blocking command, after the client's earlier commands.
    pub(crate) fn start_blocking(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        spec: &'static Spec,
        now: Now,
    ) -> Start {
        // The attempt runs at an unknown time, and must follow the earlier commands in all shards.
        if self.connections.get(conn).is_some_and(|caller| caller.client.pending() > 0) {
            return Start::Wait(Wait::Replies);
        }
        // The other commands of a broken connection still run, but a pop would lose its element.
        if self.connections.is_gone(conn) {
            self.close(facts, io, backend.shards, backend.requests, conn, Closing::Broken);
        } else {
            self.drive_blocked(facts, io, backend, |blocked, env| {
                blocked.block(env, conn, spec, now)
            });
        }
        Start::Done
    }

    /// Processes the replies for blocked clients, and starts attempts for the woken ones.
    #[inline]
    pub(super) fn process_wakeups(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
    ) {
        // A registration ends with its leader's term, so a new leader needs a new one.
        self.blocked.follow_leaders(facts, io, backend.shards);
        if !self.blocked.has_work() && io.notifications.woken.is_empty() {
            return;
        }
        self.blocked.register_resolved(facts, io, backend.shards, backend.requests);
        for reply in self.blocked.take_attempt_replies() {
            self.drive_blocked(facts, io, backend, |blocked, env| {
                blocked.on_attempt_reply(env, reply)
            });
        }
        for (_, id) in std::mem::take(&mut io.notifications.woken) {
            self.drive_blocked(facts, io, backend, |blocked, env| blocked.attempt(env, id.number));
        }
        for reply in self.blocked.take_probe_replies() {
            self.drive_blocked(facts, io, backend, |blocked, env| {
                blocked.on_probe_reply(env, reply)
            });
        }
        self.blocked.announce_attempts(facts, io, backend.shards);
    }

    /// Starts the attempts that have waited for the node's metadata lease.
    pub(super) fn begin_delayed_attempts(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
    ) {
        for number in self.blocked.take_delayed() {
            self.drive_blocked(facts, io, backend, |blocked, env| blocked.attempt(env, number));
        }
    }

    /// Ends the waits that have timed out.
    pub(super) fn expire_blocked(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        now: Time,
    ) {
        while self.blocked.deadline() <= now {
            self.drive_blocked(facts, io, backend, BlockedClients::time_out_first);
        }
    }

    /// Executes `CLIENT UNBLOCK`, with or without `ERROR`.
    pub(crate) fn unblock(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        by_error: bool,
    ) {
        let error = by_error.then(|| UNBLOCKED.to_vec());
        self.drive_blocked(facts, io, backend, |blocked, env| blocked.interrupt(env, conn, error));
    }

    /// Ends a client's blocking command, if any, with this error.
    pub(super) fn interrupt_blocked(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        error: Vec<u8>,
    ) {
        self.drive_blocked(facts, io, backend, |blocked, env| {
            blocked.interrupt(env, conn, Some(error))
        });
    }

    /// Closes a client that is blocked with no attempt in flight, so that no element is removed for
    /// that client. Returns whether the client was in this state.
    pub(crate) fn close_if_blocked(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        queues: &mut Requests,
        conn: ConnId,
    ) -> bool {
        let number = self.connections.get(conn).and_then(Caller::blocked_id);
        let is_waiting = number.is_some_and(|number| self.blocked.is_waiting(number));
        if is_waiting {
            self.close(facts, io, shards, queues, conn, Closing::Orderly);
        }
        is_waiting
    }

    /// Calls the blocked clients with the lower layers, and carries out the outcome.
    #[expect(clippy::indexing_slicing, reason = "a blocked command has reserved its place")]
    fn drive_blocked(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        call: impl FnOnce(&mut BlockedClients, &mut Env<'_>) -> Option<Outcome>,
    ) {
        let Self { blocked, connections, metadata, .. } = self;
        let has_lease = metadata.is_current();
        let mut env = Env {
            facts,
            io,
            shards: backend.shards,
            requests: backend.requests,
            connections,
            has_lease,
        };
        match call(blocked, &mut env) {
            None => {}
            Some(Outcome::Reply(client, reply)) => {
                self.answer_waiting(facts, io, backend, &client, &[reply]);
            }
            Some(Outcome::CrossShard(client, request)) => {
                let gather = Gather::of_request(client.places[0], client.is_write);
                let requests = RequestList::from_iter([request]);
                self.begin_cross_shard(
                    facts,
                    io,
                    backend,
                    Commands::new(facts, client, requests, gather),
                );
            }
            Some(Outcome::Close(conn)) => {
                self.close(facts, io, backend.shards, backend.requests, conn, Closing::Orderly);
            }
        }
    }
}
