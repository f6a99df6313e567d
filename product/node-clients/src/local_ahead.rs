//! Spreads the node-local commands of a transaction over several turns.
//!
//! `EXEC` answers node-local commands in the turn in which it starts, and `COMMAND DOCS` takes
//! milliseconds. Thousands of them would block the event loop until an election (P15). So a
//! transaction with many such commands first answers those that only report, within each turn's
//! budget. No client can tell: these commands read no keys, and change nothing.
//!
//! The replies stay with the queued commands, and the parked `EXEC` comes here again in each turn.
//! A command with an effect runs only when the transaction starts, and so do the reports behind it,
//! which might show that effect.

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Local, Route};
use flotilla_kv::execute::read_reply_error;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;

use crate::Backend;
use crate::connection::{Queued, Wait};
use crate::pubsub::listed_topic;
use crate::status::report::Overview;
use crate::{Clients, local};

/// A transaction with at most this many node-local commands answers all when it starts. A
/// listing of channels may take milliseconds, and counts as this many.
const AT_ONCE_MAX: usize = 16;

impl Clients {
    /// Answers node-local commands of a client's transaction ahead of its start. Returns a wait if
    /// the turn's budget ends before these commands do, and `None` if the transaction may start.
    pub(super) fn answer_ahead(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
    ) -> Option<Wait> {
        let client = &mut self.connections.get_mut(conn)?.client;
        if client.queued()?.iter().any(|queued| local::is_control(queued.spec)) {
            // The client's user may have changed since the commands were queued.
            client.check_queued();
            let exec = client.timed_command().spec?;
            if let Some(why) = self.await_all_nodes(facts, io, backend.requests, conn, exec) {
                return Some(why);
            }
        }
        let client = &mut self.connections.get_mut(conn)?.client;
        let count = client.queued()?.len();
        let local_count: usize = client.queued()?.iter().map(local_count_of).sum();
        if local_count <= AT_ONCE_MAX {
            return None;
        }
        // The client's user may have changed since the commands were queued.
        client.check_queued();
        let replies = client.queued()?.iter().filter_map(|queued| queued.reply.as_ref());
        let mut reply_bytes: usize = replies.map(Vec::len).sum();
        let mut follows_effect = false;
        for at in 0..count {
            let client = &self.connections.get(conn)?.client;
            let queued = client.queued()?.get(at)?;
            // No effect changes the replies of `COMMAND`.
            let is_constant = matches!(queued.spec.route, Route::Local(Local::Command(_)));
            if !lacks_reply(queued) || (follows_effect && !is_constant) {
                continue;
            }
            let spec = queued.spec;
            let Some(mut reply) = self.report_of(facts, io, backend, conn, queued.clone()) else {
                follows_effect = true;
                continue;
            };
            self.charge_local(spec, &reply);
            // Short commands must not pile up replies without bound.
            if reply_bytes > facts.reply_max() {
                reply = read_reply_error(facts.reply_max());
            }
            reply_bytes += reply.len();
            self.connections.get_mut(conn)?.client.set_queued_reply(at, reply);
            if !self.connections.has_local_budget() {
                return Some(Wait::NextTurn);
            }
        }
        None
    }

    /// The reply of a queued command; `None` if the command would have an effect.
    fn report_of(
        &mut self,
        facts: &Facts,
        io: &Io,
        backend: &Backend<'_>,
        conn: ConnId,
        queued: Queued,
    ) -> Option<Vec<u8>> {
        let spec = queued.spec;
        let client = &mut self.connections.get_mut(conn)?.client;
        // The outcome of all nodes serves only once.
        if client.control_outcome(queued.args.as_args()).is_some() {
            return None;
        }
        // A node-local command runs as its client's current command, so `EXEC` is put back
        // afterwards.
        let args = ArgsBuf::from(client.args());
        let exec = Queued { spec: client.timed_command().spec?, args, denied: None, reply: None };
        client.put_command(queued);
        let mut reply = Vec::new();
        let Backend { shards, cluster, sharding, .. } = backend;
        let view =
            Overview { facts, io, shards, cluster, sharding, clients: self, now: facts.last_now };
        let change = local::answer(&self.connections.get(conn)?.client, spec, &view, &mut reply);
        self.connections.get_mut(conn)?.client.put_command(exec);
        change.is_empty().then_some(reply)
    }
}

/// The number of node-local commands that a queued command counts as.
fn local_count_of(queued: &Queued) -> usize {
    if listed_topic(queued.spec).is_some() { AT_ONCE_MAX } else { usize::from(is_local(queued)) }
}

/// Whether the client's node answers a queued command by itself.
fn is_local(queued: &Queued) -> bool {
    matches!(queued.spec.route, Route::Local(_)) && !queued.spec.has_keys()
}

/// Whether a queued command is node-local, valid, permitted, and has not run.
fn lacks_reply(queued: &Queued) -> bool {
    queued.reply.is_none()
        && is_local(queued)
        && queued.denied.is_none()
        && queued.spec.argument_error(queued.args.as_args()).is_none()
}
