//! Starts the commands that list or count the keys of several shards, and answers all clients whose
//! reads at a cut have ended (P40).
//!
//! The [coordinator](flotilla_node_coordinator::cut) makes the cuts. A read may need several, so it
//! starts only when its client has no open command, and the client's pipeline is paused meanwhile.

use flotilla_kv::command::Merge;
use flotilla_node_base::event::{ConnId, PortKind};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_coordinator::WaitingClient;
use flotilla_node_coordinator::cut::{CutOutcome, CutReader};
use flotilla_node_coordinator::gather::Gather;
use flotilla_node_io::Io;
use flotilla_node_requests::{RequestList, positions_of};

use crate::connection::{Start, Wait};
use crate::search::Event;
use crate::{Backend, Clients};

impl Clients {
    /// Whether a client's reads of all keys see one moment. On the cluster port, each primary
    /// answers for its own slots, also while other shards are down.
    pub(super) fn needs_cut(&self, facts: &Facts, conn: ConnId) -> bool {
        let port_kind = self.connections.get(conn).map(|caller| caller.client.port_kind());
        facts.has(Gate::Cuts) && port_kind == Some(PortKind::Plain)
    }

    /// Starts a command such as `KEYS`, which has one request for each shard.
    pub(super) fn start_at_cut(
        &mut self,
        facts: &Facts,
        backend: &mut Backend<'_>,
        conn: ConnId,
        requests: RequestList,
        merge: Merge,
    ) -> Start {
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        if caller.client.pending() > 0 {
            return Start::Wait(Wait::Replies);
        }
        let place = caller.client.defer_with_command();
        let is_write = false;
        let gather = Gather::new(place, is_write, merge, positions_of(&requests))
            .allowing(facts.reply_max());
        let client = caller.client.wait_for(conn, vec![place], is_write);
        let reader = CutReader::Command(Box::new((client, gather)));
        backend.coordinator.read_at_cut(facts, backend.requests, reader, requests, None);
        Start::Done
    }

    /// Answers a command that [`Self::start_at_cut`] has started.
    pub fn finish_command_at_cut(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        (client, mut gather): (WaitingClient, Gather),
        outcome: CutOutcome,
    ) {
        let (Ok(reply) | Err(reply)) = outcome.map(|replies| {
            for (part, (_, reply)) in replies.into_iter().enumerate() {
                gather.answer(part, &reply);
            }
            gather.combined()
        });
        self.answer_waiting(facts, io, backend, &client, &[reply]);
    }

    /// Continues a search whose round has read the shards at a cut.
    pub fn continue_search_at_cut(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        outcome: CutOutcome,
    ) {
        self.drive_search(facts, io, backend, conn, Event::Cut(outcome));
    }
}
