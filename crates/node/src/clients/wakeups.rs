//! Drives the [`blocking`](super::blocking) commands, and carries out their outcomes.

use flotilla_kv::command::Spec;
use flotilla_raft::Time;

use crate::clients::Clients;
use crate::clients::blocking::{BlockedClients, Env, Outcome};
use crate::clients::connection::{Caller, Closing, Start, Wait};
use crate::context::Context;
use crate::coordinator::Commands;
use crate::coordinator::gather::Gather;
use crate::event::{ConnId, Now};
use crate::requests::RequestList;
use crate::shards::Shards;

/// The reply to a command that `CLIENT UNBLOCK ERROR` interrupts.
const UNBLOCKED: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";

impl Clients {
    /// Starts a blocking command, after the client's earlier commands.
    pub(crate) fn start_blocking(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
        spec: &'static Spec,
        now: Now,
    ) -> Start {
        if self.connections.get(conn).is_some_and(|caller| caller.client.pending() > 0) {
            return Start::Wait(Wait::Replies);
        }
        if self.connections.is_gone(conn) {
            self.close(cx, shards, conn, Closing::Broken);
        } else {
            self.drive_blocked(cx, shards, |blocked, env| blocked.block(env, conn, spec, now));
        }
        Start::Done
    }

    /// Processes the replies for blocked clients, and starts attempts for the woken ones.
    #[inline]
    pub(super) fn process_wakeups(&mut self, cx: &mut Context, shards: &mut Shards) {
        self.blocked.follow_leaders(cx, shards);
        if !self.blocked.has_work() && cx.notifications.woken.is_empty() {
            return;
        }
        self.blocked.register_resolved(cx, shards, &mut self.requests);
        for reply in self.blocked.take_attempt_replies() {
            self.drive_blocked(cx, shards, |blocked, env| blocked.on_attempt_reply(env, reply));
        }
        for (_, id) in std::mem::take(&mut cx.notifications.woken) {
            self.drive_blocked(cx, shards, |blocked, env| blocked.attempt(env, id.number));
        }
        for reply in self.blocked.take_probe_replies() {
            self.drive_blocked(cx, shards, |blocked, env| blocked.on_probe_reply(env, reply));
        }
        self.blocked.announce_attempts(cx, shards);
    }

    /// Starts the attempts that have waited for the node's lease.
    pub(super) fn begin_delayed_attempts(&mut self, cx: &mut Context, shards: &mut Shards) {
        for number in self.blocked.take_delayed() {
            self.drive_blocked(cx, shards, |blocked, env| blocked.attempt(env, number));
        }
    }

    /// Ends the waits that have timed out.
    pub(super) fn expire_blocked(&mut self, cx: &mut Context, shards: &mut Shards, now: Time) {
        while self.blocked.deadline() <= now {
            self.drive_blocked(cx, shards, BlockedClients::time_out_first);
        }
    }

    /// Executes `CLIENT UNBLOCK`, with or without `ERROR`.
    pub(crate) fn unblock(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
        by_error: bool,
    ) {
        let error = by_error.then(|| UNBLOCKED.to_vec());
        self.drive_blocked(cx, shards, |blocked, env| blocked.interrupt(env, conn, error));
    }

    /// Ends a client's blocking command, if any, with this error.
    pub(super) fn interrupt_blocked(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
        error: Vec<u8>,
    ) {
        self.drive_blocked(cx, shards, |blocked, env| blocked.interrupt(env, conn, Some(error)));
    }

    /// Closes a client that is blocked with no attempt in flight, so that no element is removed for
    /// that client. Returns whether the client was in this state.
    pub(crate) fn close_if_blocked(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
    ) -> bool {
        let number = self.connections.get(conn).and_then(Caller::blocked_id);
        let is_waiting = number.is_some_and(|number| self.blocked.is_waiting(number));
        if is_waiting {
            self.close(cx, shards, conn, Closing::Orderly);
        }
        is_waiting
    }

    /// Lends the lower layers to one call of the blocked clients, and carries out the outcome.
    #[expect(clippy::indexing_slicing, reason = "a blocked command has reserved its place")]
    fn drive_blocked(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        call: impl FnOnce(&mut BlockedClients, &mut Env<'_>) -> Option<Outcome>,
    ) {
        let Self { blocked, requests, connections, documents, .. } = self;
        let has_lease = documents.is_current();
        match call(blocked, &mut Env { cx, shards, requests, connections, has_lease }) {
            None => {}
            Some(Outcome::Reply(client, reply)) => self.answer_waiting(cx, &client, &[reply]),
            Some(Outcome::CrossShard(client, request)) => {
                let gather = Gather::of_request(client.places[0], client.is_write);
                let requests = RequestList::from_iter([request]);
                self.begin_cross_shard(cx, Commands::new(cx, client, requests, gather));
            }
            Some(Outcome::Close(conn)) => self.close(cx, shards, conn, Closing::Orderly),
        }
    }
}
