//! Drives the [`scripts`](super::scripts) of clients, and carries out their outcomes.
//!
//! `EVAL`, `FCALL` and their variants start here. A call whose declared keys are in one shard goes
//! to that shard's log, and every replica runs the script. A call on keys of
//! several shards goes to the coordinator.
//!
//! A shard may undo a script and send it back: the script has used a key of another shard, or a
//! command such as `INFO` that only the client's node can answer. The call then restarts, in the
//! coordinator or with that reply (P16). The client's later commands must not overtake a restart.
//! So unless the script is known to keep to its declared keys, the call waits for all earlier
//! replies, and the later commands wait for the call. [`Pipelining`] has that decision.

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Local, Route, ScriptVerb, Spec, SubscriptionKind, find, resolve};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::scripts::ScriptNotes;
use flotilla_node_base::event::{ConnId, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::gather::{Gather, Member};
use flotilla_node_io::Io;
use flotilla_node_requests::queue::Submission;
use flotilla_node_requests::{OpenRequests, ReplyTo, Request, RequestKind};
use flotilla_node_sharding::ShardingState;
use flotilla_node_shards::Shards;

use crate::connection::{Caller, Next, Queued, Start, Wait};
use crate::scripts::{
    Env, Finished, Job, NodeCalls, NodeView, Outcome, Pipelining, PlannedCall, ScriptCommands,
    Scripts, Suspended, is_script,
};
use crate::users::audit;
use crate::{Backend, Clients};

/// The most calls of a batch, and the most bytes behind its first call.
const BATCH_CALLS_MAX: usize = 64;
const BATCH_BYTES_MAX: usize = 256 << 10;

const CLIENT_IS_GONE: &[u8] = b"-ERR the script's client has closed its connection\r\n";

impl Clients {
    /// Starts a client's call of a script or function, outside a transaction.
    pub(crate) fn start_script(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        spec: &'static Spec,
    ) -> Start {
        let Self { scripts, connections, pubsub, stats, .. } = self;
        let Some(client) = connections.get(conn).map(|it| &it.client) else { return Start::Done };
        let view = NodeView::new(facts, backend.shards, pubsub, connections, stats);
        let call = match scripts.plan(&view, client, spec) {
            Ok(call) => call,
            Err(error) => {
                connections.reply(conn, &error.into_reply());
                return Start::Done;
            }
        };
        if call.pipelining != Pipelining::Free && client.pending() > 0 {
            return Start::Wait(Wait::Replies);
        }
        let command = io.pool.copy(client.args());
        if call.spans_shards() {
            let requests = scripts.for_node(&view, client.user(), call.into_commands(command));
            return self.start_cross_shard(facts, io, backend, conn, spec, (requests, None));
        }
        // A script goes through the log, even if it only reads.
        let is_write = true;
        let request = [Request::whole(call.shard(), WHOLE_SHARD, command)];
        let Backend { shards, requests, .. } = backend;
        if let Some(why) = self.prepare_to_submit(facts, shards, requests, conn, is_write, &request)
        {
            return Start::Wait(why);
        }
        let [request] = request;
        if call.pipelining == Pipelining::Free {
            self.start_pipelined(facts, backend, conn, call, request.into_args());
            return Start::Done;
        }
        let is_batched = call.pipelining == Pipelining::Batched;
        self.start_job(
            facts,
            io,
            backend,
            conn,
            call.into_commands(request.into_args()),
            is_batched,
        )
    }

    /// Queues a call like any write. `command` is a copy of the client's current one.
    fn start_pipelined(
        &mut self,
        facts: &Facts,
        backend: &mut Backend<'_>,
        conn: ConnId,
        call: PlannedCall,
        command: ArgsBuf,
    ) {
        let Self { scripts, connections, pubsub, stats, .. } = self;
        let view = NodeView::new(facts, backend.shards, pubsub, connections, stats);
        let Some(Caller { client, open, .. }) = connections.get_mut(conn) else { return };
        let shard = call.shard();
        // The call was planned by the slot map, so its shard has a queue.
        let Some(mut queue) = backend.requests.queue(shard) else { return };
        let place = client.defer_with_copy(command, Vec::new());
        let (run, args) =
            scripts.begin_pipelined(&view, client.user(), call, client.args(), conn, place);
        let reply_to = ReplyTo::Script { conn, run, part: 0 };
        let submission = Submission::single(WHOLE_SHARD, args, reply_to, facts.request_deadline());
        queue.submit(
            RequestKind::Write,
            submission,
            open.get_or_insert(shard, OpenRequests::default),
        );
    }

    /// Handles a shard's reply to a part of a run.
    pub(super) fn on_script_reply(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        run: u64,
        part: usize,
        answer: &[u8],
    ) {
        if let Some(call) = self.scripts.take_pipelined(run) {
            let conn = call.conn;
            if let Some((notes, reply)) = ScriptNotes::with_bare_reply(answer) {
                self.scripts.end_pipelined(facts, &call, reply);
                self.tracking.on_script_end(conn, &notes.calls);
                self.record_notes(facts, io, backend.sharding, conn, notes);
                return self.answer_combined(facts, io, backend, conn, call.place, reply);
            }
            // The job of a client that has gone never restarts, and so needs no command.
            let stored =
                self.connections.get_mut(conn).and_then(|it| it.client.stored_command(call.place));
            let command = stored.and_then(|it| it.commands().next()).map_or_default(ArgsBuf::from);
            self.scripts.continue_as_job(run, *call, command);
        }
        self.drive_scripts(facts, io, backend, |it, env| it.on_reply(env, run, part, answer));
    }

    /// Starts a client's `SCRIPT KILL` or `FUNCTION KILL`.
    pub(super) fn start_kill(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &Shards,
        conn: ConnId,
        spec: &Spec,
    ) -> Start {
        if self.kills.is_full() {
            return Start::Wait(Wait::Capacity);
        }
        if let Some(caller) = self.connections.get_mut(conn) {
            io.log(audit::action(&caller.client, spec, "requested"));
            let is_function = spec.route == Route::Local(Local::Script(ScriptVerb::KillFunction));
            let place = caller.client.defer();
            self.kills.send(facts, io, shards, ReplyTo::Client { conn, place }, is_function);
        }
        Start::Done
    }

    /// Reserves a call's reply slot, and sends the call with those that join its batch.
    fn start_job(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        mut calls: ScriptCommands,
        is_batched: bool,
    ) -> Start {
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        let place = caller.client.defer_with_command();
        let mut places = vec![place];
        let next = if is_batched {
            self.add_calls(facts, backend.shards, conn, &mut calls, &mut places)
        } else {
            None
        };
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        let members = places.iter().map(|_| Member::Parts(1, None)).collect();
        let is_write = true;
        let gather = Gather::of_batch(place, is_write, members, vec![Vec::new(); places.len()]);
        let client = caller.client.wait_for(conn, places, is_write);
        self.submit_job(facts, io, backend, Job::awaited(client, calls, gather));
        next.map_or(Start::Done, Start::Next)
    }

    /// Adds the client's next calls in the same shard to a batch, and reserves their reply slots.
    /// Returns the first decoded command that has not joined, which the caller must park.
    ///
    /// These calls skip `check_node` in `dispatch.rs`, which the first call has just passed. Only
    /// `CLIENT PAUSE` is checked for each, since a pause of writes may let the first call through.
    /// A node that takes no writes fails a script at the script's first write.
    fn add_calls(
        &mut self,
        facts: &Facts,
        shards: &Shards,
        conn: ConnId,
        calls: &mut ScriptCommands,
        places: &mut Vec<u64>,
    ) -> Option<&'static Spec> {
        let Self { scripts, connections, pubsub, stats, tracking, .. } = self;
        let shard = calls.first_request().shard;
        let mut bytes = 0;
        while places.len() < BATCH_CALLS_MAX {
            let mut caller = connections.connection(conn)?;
            let next =
                caller.decode(&facts.options, facts.level_for_clients(), stats, facts.last_now);
            let Next::Command(spec) = next else { break };
            tracking.on_command(&mut caller.client, spec);
            bytes += caller.client.args().bytes().len();
            if !is_script(spec) || caller.is_paused(spec) || bytes > BATCH_BYTES_MAX {
                return Some(spec);
            }
            let view = NodeView::new(facts, shards, pubsub, connections, stats);
            // A call with an error stays out, and gets that error when it starts by itself.
            let planned = scripts.plan(&view, &connections.get(conn)?.client, spec).ok();
            let joins =
                |call: &PlannedCall| call.pipelining != Pipelining::Alone && call.shard() == shard;
            let Some(call) = planned.filter(joins) else { return Some(spec) };
            let client = &mut connections.get_mut(conn)?.client;
            places.push(client.defer_with_command());
            calls.push(call.into_commands(client.args().into()));
        }
        None
    }

    /// Sends commands with scripts to the one shard that has all their keys.
    pub(super) fn submit_job(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        job: Box<Job>,
    ) {
        self.drive_scripts(facts, io, backend, |scripts, env| scripts.submit(env, job));
    }

    /// Executes the node-local commands that scripts have called, and restarts these scripts.
    #[inline]
    pub(super) fn answer_scripts(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        now: Now,
    ) {
        while let Some(NodeCalls { conn, commands, suspended }) = self.scripts.next_node_calls() {
            let execute = |command: ArgsBuf| {
                let reply = self.execute_for_script(facts, io, backend, conn, &command, now);
                (command, reply.unwrap_or_else(|| CLIENT_IS_GONE.to_vec()))
            };
            let replies = commands.into_iter().map(execute).collect();
            match suspended {
                Suspended::OnNode(mut commands) => {
                    commands.add_answers(replies);
                    self.begin_computation(facts, io, backend, *commands);
                }
                Suspended::InShard(job) => {
                    self.drive_scripts(facts, io, backend, |it, env| it.resume(env, job, replies));
                }
            }
        }
    }

    /// Passes the notes of finished scripts to the statistics, the monitors, client-side caching
    /// and the ACL log. The scripts' replies follow.
    pub(crate) fn record_notes(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        sharding: &mut ShardingState,
        conn: ConnId,
        mut notes: ScriptNotes,
    ) {
        let mut administrative = Vec::new();
        self.stats.commands.add_calls_of_scripts(&notes.calls, |spec| {
            if audit::is_administrative(spec) {
                administrative.push(spec);
            }
        });
        for args in &notes.calls.shown {
            self.connections.show_script_command(args.as_args(), facts.last_now);
        }
        if let Some(caller) = self.connections.get(conn) {
            self.tracking.on_script_calls(&caller.client, &notes.calls);
        }
        if !notes.calls.shown.is_empty() {
            self.count_script_keys(facts, conn, &notes.calls.shown);
        }
        // The keys of the script's commands show which keys should share a shard (P32).
        sharding.note_script(conn, std::mem::take(&mut notes.calls.shown));
        if let Some(caller) = self.connections.get_mut(conn) {
            let calls = notes.calls.counts.iter().map(|called| u64::from(called.calls));
            caller.client.counters.inner_commands += calls.sum::<u64>();
            self.acl.log_script_denials(facts, io, &mut caller.client, notes.denials);
            for spec in administrative {
                io.log(audit::action(&caller.client, spec, "called by a script"));
            }
        }
    }

    /// Calls the scripts with the lower layers, and carries out the outcome.
    pub(super) fn drive_scripts(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        call: impl FnOnce(&mut Scripts, &mut Env<'_>) -> Option<Outcome>,
    ) {
        let Self { scripts, connections, pubsub, stats, .. } = self;
        let view = NodeView::new(facts, backend.shards, pubsub, connections, stats);
        match call(scripts, &mut Env { view, requests: backend.requests, connections }) {
            None => {}
            Some(Outcome::Finished(finished)) => self.finish_job(facts, io, backend, finished),
            Some(Outcome::Relocated(commands)) => {
                self.begin_computation(facts, io, backend, commands);
            }
        }
    }

    /// Publishes the messages of a job that has ended, and answers its client.
    fn finish_job(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        finished: Finished,
    ) {
        let Finished { conn, place, client, replies, notes, messages } = finished;
        self.tracking.on_script_end(conn, &notes.calls);
        self.record_notes(facts, io, backend.sharding, conn, notes);
        self.pubsub.publish_unordered(facts, io, &mut self.connections, messages);
        match client {
            Some(client) => self.answer_waiting(facts, io, backend, &client, &replies),
            // A pipelined job has one call.
            None => replies
                .iter()
                .for_each(|reply| self.answer_combined(facts, io, backend, conn, place, reply)),
        }
    }

    /// Executes a node-local command for a client's script, which has checked the permissions.
    /// Returns the reply, or `None` if the client is gone.
    fn execute_for_script(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        command: &ArgsBuf,
        now: Now,
    ) -> Option<Vec<u8>> {
        let args = command.as_args();
        let Ok(spec) = resolve(args) else {
            // A `PUBLISH` without its message asks for the number of receivers.
            let route = find(args.name()?)?.route;
            let is_sharded = route == Route::Publish(SubscriptionKind::ShardChannel);
            return Some(self.pubsub.publish_reply(is_sharded, args.get(1)?));
        };
        // A node-local command runs as its client's current command. The client's next command may
        // be decoded already, and so is put back afterwards.
        let client = &mut self.connections.get_mut(conn)?.client;
        let next_spec = client.timed_command().spec?;
        let next_args = ArgsBuf::from(client.args());
        client.put_command(Queued { spec, args: command.clone(), denied: None, reply: None });
        let answered = self.answer_local(facts, io, backend, conn, spec, now);
        let client = &mut self.connections.get_mut(conn)?.client;
        client.put_command(Queued { spec: next_spec, args: next_args, denied: None, reply: None });
        answered.map(|(_, reply)| reply)
    }
}
