//! Drops the search indexes after a flush, as a cluster below feature level 6 does.
//!
//! From that level on, the drop is a part of the flush's transaction (`plan.rs`).

use flotilla_kv::command::entry_of;
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::internal;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_io::Io;
use flotilla_node_requests::{Intent, ReplyTo, Request, Requests};
use flotilla_resp::encode;
use flotilla_shard::META;
use smallvec::SmallVec;

use crate::connection::StartedCommand;
use crate::{Backend, Clients};

const INDEXES_MAY_REMAIN: &[u8] =
    b"-UNCERTAIN the keys are deleted, but shard 0 has not confirmed \
    that the search indexes are dropped: repeat the command\r\n";

impl Clients {
    /// Drops all indexes as the second step of a client's flush, whose reply waits.
    pub(super) fn drop_indexes(
        &mut self,
        facts: &Facts,
        queues: &mut Requests,
        conn: ConnId,
        place: u64,
    ) {
        let Some(caller) = self.connections.get_mut(conn) else { return };
        let requests =
            SmallVec::from([Request::whole(META, WHOLE_SHARD, internal::drop_indexes())]);
        let reply_to = |_| ReplyTo::Flush { conn, place };
        queues.submit_for_client(facts, &mut caller.open, requests, Intent::Write, reply_to);
        // Another pass sends the request.
        self.connections.wake(conn);
    }

    /// Handles the meta shard's reply to [`Self::drop_indexes`]. The keys are deleted by then, so
    /// any error becomes `UNCERTAIN`.
    pub(super) fn on_indexes_dropped(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        place: u64,
        reply: &[u8],
    ) {
        if reply == encode::OK {
            // Like any change of metadata, the drop is acknowledged once all nodes have it.
            let is_cross_shard = false;
            self.metadata.delay_reply(conn, place, reply, is_cross_shard);
        } else {
            self.answer_combined(facts, io, backend, conn, place, INDEXES_MAY_REMAIN);
        }
    }
}

/// Whether a command outside a transaction has flushed database 0, and left the indexes defined.
pub(super) fn leaves_indexes(
    facts: &Facts,
    command: Option<&StartedCommand>,
    reply: &[u8],
) -> bool {
    let Some(command) = command else { return false };
    if facts.has(Gate::AtomicDrops) || reply != encode::OK || command.is_transaction() {
        return false;
    }
    command.commands().any(|args| entry_of(args).is_some_and(|spec| spec.drops_indexes(args)))
}
