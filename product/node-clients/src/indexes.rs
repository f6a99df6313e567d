//! Starts the commands that use search indexes, and drives their [searches](super::search) (P39).
//!
//! The meta shard stores the definitions of the indexes, and each replica of a data shard indexes
//! its own keys. So a change of an index is a write to the meta shard, while a *search* reads all
//! data shards, in one or more rounds, and merges their parts on this node. The node checks the
//! client's permissions first, by its own catalog (`search/admission.rs`).
//!
//! A client has at most one search, and starts no other command meanwhile. A search takes no locks,
//! and reads several shards at a cut (P40).

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Combine, IndexChange, Merge, Route, Spec};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::following::KEYS_READ_ONLY;
use flotilla_kv::index_catalog::NamedIndex;
use flotilla_node_base::event::{ConnId, Now, PortKind};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_coordinator::WaitingClient;
use flotilla_node_io::Io;
use flotilla_node_requests::plan::{Plan, Planner};
use flotilla_node_requests::{Request, RequestList, Requests};
use flotilla_resp::encode;
use flotilla_search::Verb;
use flotilla_shard::META;
use smallvec::SmallVec;

use crate::connection::{Protocol, Queued, Start, Wait};
use crate::plan::plan_command;
use crate::replication::covers_imported_keys;
use crate::search::{
    Env, Event, MergeJob, Progress, Search, admit_change, admit_search, request_for_change,
};
use crate::{Backend, Clients};

const WATCHED_SEARCHES: &[u8] = b"-EXECABORT Transaction discarded because of: a transaction of \
    searches can't check watched keys: send UNWATCH first\r\n";

impl Clients {
    /// Starts a command that reads an index in every shard.
    pub(super) fn start_search(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        spec: &'static Spec,
        verb: Verb,
    ) -> Start {
        if lacks_capacity_for_search(facts, backend.requests) {
            return Start::Wait(Wait::Capacity);
        }
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        let client = &mut caller.client;
        let command = ArgsBuf::from(client.args());
        let is_resp3 = client.protocol() == Protocol::Resp3;
        match admit_search(
            facts,
            backend.shards.indexing.catalog(),
            client,
            spec,
            verb,
            command.as_args(),
        ) {
            Ok(member) => {
                let member = self.searches.cursors.shown_to(member);
                self.begin_search(
                    facts,
                    io,
                    backend,
                    conn,
                    Search::for_command(facts, member, is_resp3),
                )
            }
            Err(error) => self.reply_locally(conn, &error),
        }
    }

    /// Starts the `EXEC` of a transaction that has only searches. Such a transaction takes no lock.
    pub(super) fn start_searches(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
    ) -> Start {
        if lacks_capacity_for_search(facts, backend.requests) {
            return Start::Wait(Wait::Capacity);
        }
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        if caller.client.pending() > 0 {
            return Start::Wait(Wait::Replies);
        }
        // Only an entry of the log can check a watch, and searches are reads.
        if caller.client.watch.keys() > 0 {
            self.discard_transaction(facts, backend.requests, conn, WATCHED_SEARCHES);
            return Start::Done;
        }
        // The client's user may have changed since the commands were queued.
        caller.client.check_queued();
        let catalog = backend.shards.indexing.catalog();
        let queued = caller.client.queued().unwrap_or_default().to_vec();
        let mut admit = |queued: &Queued| match (&queued.denied, queued.spec.route) {
            (None, Route::Search(verb)) => {
                let command = queued.args.as_args();
                admit_search(facts, catalog, &mut caller.client, queued.spec, verb, command)
                    .map(|member| self.searches.cursors.shown_to(member))
            }
            (denial, _) => {
                let mut reply = Vec::new();
                encode::error(&mut reply, denial.as_deref().unwrap_or_default());
                Err(reply)
            }
        };
        let members = queued.iter().map(&mut admit).collect();
        // Monitors have seen a transaction that starts again.
        if !self.connections.is_replanning(conn) {
            self.connections.show_transaction(conn, facts.last_now);
        }
        for command in &queued {
            self.note_queued(io, conn, command);
        }
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        let client = &mut caller.client;
        let place = client.defer_exec();
        let queued = client.take_queued();
        client.store_queued(place, queued);
        let search = Search::for_transaction(facts, members, client.protocol() == Protocol::Resp3);
        let is_write = false;
        let client = client.wait_for(conn, vec![place], is_write);
        self.run_search(facts, io, backend, client, search);
        Start::Done
    }

    /// Starts a command that changes an index or an alias.
    pub(super) fn start_index_change(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        spec: &'static Spec,
        change: IndexChange,
    ) -> Start {
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        match admit_change(backend.shards.indexing.catalog(), &mut caller.client, spec, change) {
            Ok(None) => self.send_index_change(facts, io, backend, conn, spec, change),
            Ok(Some(index)) if covers_imported_keys(facts, &index) => {
                self.reply_locally(conn, format!("-{KEYS_READ_ONLY}\r\n").as_bytes())
            }
            Ok(Some(index)) if facts.has(Gate::AtomicDrops) => {
                self.start_drop_with_keys(facts, io, backend, conn, spec, &index)
            }
            Ok(Some(_)) if lacks_capacity_for_search(facts, backend.requests) => {
                Start::Wait(Wait::Capacity)
            }
            Ok(Some(index)) => {
                self.begin_search(facts, io, backend, conn, Search::for_deletion(&index))
            }
            Err(error) => self.reply_locally(conn, &error),
        }
    }

    /// Starts the transaction that drops an index, and deletes its keys in every shard.
    fn start_drop_with_keys(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        spec: &'static Spec,
        index: &NamedIndex,
    ) -> Start {
        let deletion = index.delete_documents();
        let planner = Planner::of(facts, io, backend.shards);
        let mut requests = planner.to_every_shard(deletion.as_args(), PortKind::Plain);
        requests.push(Request::whole(META, WHOLE_SHARD, index.drop_with_keys()));
        let Backend { shards, requests: queues, .. } = backend;
        if let Some(why) =
            self.prepare_to_submit(facts, shards, queues, conn, spec.is_write(), &requests)
        {
            return Start::Wait(why);
        }
        let merge = Some(Merge::Combine(Combine::AllOk));
        self.start_cross_shard(facts, io, backend, conn, spec, (requests, merge))
    }

    /// Sends a change that deletes no key to the meta shard.
    fn send_index_change(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        spec: &'static Spec,
        change: IndexChange,
    ) -> Start {
        let Backend { shards, requests: queues, .. } = backend;
        let Some(caller) = self.connections.get(conn) else { return Start::Done };
        // The plan is made only for its refusals, such as a full disk.
        if let Plan::Reply(refusal) = plan_command(facts, io, shards, &caller.client, spec) {
            return self.reply_locally(conn, &refusal);
        }
        let request = request_for_change(&caller.client, change);
        let requests: RequestList = SmallVec::from([Request::whole(META, WHOLE_SHARD, request)]);
        if let Some(why) =
            self.prepare_to_submit(facts, shards, queues, conn, spec.is_write(), &requests)
        {
            return Start::Wait(why);
        }
        self.send_requests(facts, queues, conn, spec, requests, None);
        Start::Done
    }

    /// Reserves the reply slot of a search, pauses its client, and takes the first step.
    fn begin_search(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        search: Search,
    ) -> Start {
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        let places = vec![caller.client.defer_with_command()];
        let client = caller.client.wait_for(conn, places, search.deletes_keys());
        self.run_search(facts, io, backend, client, search);
        Start::Done
    }

    /// Takes the first step of a search whose client waits.
    pub(super) fn run_search(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        client: WaitingClient,
        search: Search,
    ) {
        let conn = client.conn;
        self.searches.insert(client, search);
        self.drive_search(facts, io, backend, conn, Event::Start);
    }

    /// Lets a client's search take a step, and answers the client after the last one. Does nothing
    /// for a client that has closed, since that has ended its search.
    pub(super) fn drive_search(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        event: Event<'_>,
    ) {
        let Some(caller) = self.connections.get_mut(conn) else { return };
        let catalog = backend.shards.indexing.catalog();
        let has_room = self.searches.has_room_for(facts, conn);
        let mut env = Env {
            facts,
            catalog,
            requests: backend.requests,
            coordinator: backend.coordinator,
            conn,
            open: &mut caller.open,
            has_room,
        };
        let Some(outcome) = self.searches.drive(&mut env, event) else {
            // Another pass sends the requests of the next round.
            return self.connections.wake(conn);
        };
        let Some(client) = self.searches.end(conn) else { return };
        let reply = match outcome {
            Progress::Done(reply) => reply,
            Progress::Replies(replies) => {
                replies.finish(facts, io, &mut self.searches.cursors, client.user.name())
            }
            Progress::Page(page) => return self.advance_cursor(facts, io, backend, client, *page),
            // These are no outcomes: `drive` has returned `None` for them.
            Progress::Waits | Progress::Pauses(_) | Progress::Merges(_) => return,
        };
        self.answer_waiting(facts, io, backend, &client, &[reply]);
    }

    /// Asks the shards again that were not ready for a search.
    pub(super) fn resume_searches(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        now: Now,
    ) {
        while let Some(conn) = self.searches.take_due(now.time) {
            self.drive_search(facts, io, backend, conn, Event::PauseEnded);
        }
    }

    /// Takes the next merge that is too long for the event loop.
    #[inline]
    pub fn take_merge_job(&mut self) -> Option<Box<MergeJob>> {
        self.searches.take_merge_job()
    }

    /// Continues the search whose parts a job has merged.
    pub fn finish_merge_job(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        job: MergeJob,
    ) {
        self.searches.on_merged(&job);
        self.drive_search(facts, io, backend, job.conn(), Event::Merged(job.into_merged()));
    }
}

/// Whether the request queue of any data shard is full. A search needs them all.
pub(super) fn lacks_capacity_for_search(facts: &Facts, queues: &Requests) -> bool {
    facts.data_shards.iter().any(|shard| queues.is_full(facts, *shard))
}
