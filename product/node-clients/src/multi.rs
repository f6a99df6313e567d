//! Starts `EXEC` and `WATCH` as [`exec`](super::exec) has planned them.
//!
//! The connection has queued the commands after `MULTI`. At `EXEC` the node plans them, executes
//! the node-local ones itself, and sends the rest on one [`ExecPath`]. A watch is recorded in the
//! shards of its keys, and those shards check it at `EXEC`.
//!
//! # Invariants
//! - An `EXEC` that must wait for its start has had no effect, and is planned again afterwards.
//! - A command that this node has answered keeps its reply if the transaction starts again after a
//!   move of keys. So the new plan has no key that the first one lacked.
//! - The messages of a transaction are published only at its commit.
//! - The node-local commands run before the outcome is known. If a watch or a message depends on
//!   that outcome, their changes of the connection are *provisional*: they count only after the
//!   commit, and the client's next command waits for the reply.

use flotilla_kv::command::Route;
use flotilla_kv::execute::{WORK_PER_BYTE, charge};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::gather::{Gather, Member};
use flotilla_node_coordinator::{Commands, WaitingClient};
use flotilla_node_io::Io;
use flotilla_node_requests::{Intent, Requests, positions_of};
use flotilla_node_shards::Shards;

use crate::connection::{Caller, Queued, Start, Wait};
use crate::exec::{ExecPath, ExecPlan, ExecPlanner, plan_watch};
use crate::pubsub::message_of;
use crate::scripts::{Job, NodeView};
use crate::users::audit;
use crate::{Backend, Clients};

/// A transaction that has started.
struct Started {
    plan: ExecPlan,
    conn: ConnId,
    /// The transaction's reply slot.
    place: u64,
}

impl Clients {
    /// Starts a client's transaction at `EXEC`.
    pub(super) fn start_transaction(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
    ) -> Start {
        let queued = self.connections.get(conn).and_then(|caller| caller.client.queued());
        let overtakes_subscriber = queued.unwrap_or_default().iter().any(|command| {
            let Route::Publish(kind) = command.spec.route else { return false };
            self.pubsub.awaits_subscriber(facts, &message_of(kind, command.args.as_args()))
        });
        if overtakes_subscriber {
            return Start::Wait(Wait::Capacity);
        }
        if let Some(why) = self.answer_ahead(facts, io, backend, conn) {
            return Start::Wait(why);
        }
        let Some(plan) = self.plan_transaction(facts, io, backend.shards, backend.requests, conn)
        else {
            return Start::Done;
        };
        if let Some(why) = self.prepare_to_submit(
            facts,
            backend.shards,
            backend.requests,
            conn,
            plan.is_write,
            &plan.requests,
        ) {
            return Start::Wait(why);
        }
        let is_busy = self.connections.get(conn).is_some_and(|it| it.client.pending() > 0);
        if is_busy && plan.needs_idle_client(facts) {
            return Start::Wait(Wait::Replies);
        }
        // Monitors have seen a transaction that starts again after a move of keys.
        if !self.connections.is_replanning(conn) {
            self.connections.show_transaction(conn, facts.last_now);
        }
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        let place = caller.client.defer_exec();
        let mut queued = caller.client.queued().unwrap_or_default().iter();
        let publishes = queued.any(|it| matches!(it.spec.route, Route::Publish(_)));
        let mut queued = caller.client.queued().unwrap_or_default().iter();
        let may_need_partners = queued.any(|it| it.spec.may_write_partners());
        let session = (plan.is_watched() || publishes).then(|| caller.client.save_session());
        let mut started = Started { plan, conn, place };
        let is_provisional = self.execute_local_members(facts, io, backend, &mut started);
        if is_provisional
            && let Some(session) = session
            && let Some(caller) = self.connections.get_mut(conn)
        {
            caller.client.defer_session_change(place, session);
        }
        if may_need_partners {
            // The transaction may start again, and no later command may overtake it (P42).
            self.connections.await_open_commands(conn);
        }
        self.submit_transaction(facts, io, backend, started);
        // The parked `EXEC` holds back the next command, and does not start a second time.
        if is_provisional { Start::Wait(Wait::Replies) } else { Start::Done }
    }

    /// Starts `WATCH`.
    pub(super) fn start_watch(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &Shards,
        queues: &mut Requests,
        conn: ConnId,
    ) -> Start {
        let Some(caller) = self.connections.get(conn) else { return Start::Done };
        let client = &caller.client;
        let is_idle = client.pending() == 0;
        // A key is registered only once, so the node must know whether the earlier `WATCH` has
        // succeeded.
        if !is_idle && client.watch.repeats_unconfirmed(client.args()) {
            return Start::Wait(Wait::Replies);
        }
        if is_idle && !client.watch.has_begun() {
            // The keys of a failed `WATCH` would fail the next transaction.
            self.end_watch(facts, queues, conn);
        }
        let Some(caller) = self.connections.get(conn) else { return Start::Done };
        let requests = match plan_watch(facts, io, shards, &caller.client) {
            Ok(requests) => requests,
            Err(reply) => {
                self.connections.reply(conn, &reply);
                return Start::Done;
            }
        };
        // A watch is replicated state, so that it survives an election.
        let is_write = true;
        if let Some(why) = self.prepare_to_submit(facts, shards, queues, conn, is_write, &requests)
        {
            return Start::Wait(why);
        }
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        let gather = Gather::of_watch(caller.client.defer_watch(), positions_of(&requests));
        if requests.len() > 1 {
            // If one shard refuses after a move of keys, all register their keys again (P14). A
            // later read must not come first, or a change between that read and the watch would go
            // unnoticed.
            self.connections.await_open_commands(conn);
        }
        self.submit_gathered(facts, queues, conn, Intent::Write, requests, gather);
        Start::Done
    }

    /// Cancels a client's watches.
    pub(crate) fn end_watch(&mut self, facts: &Facts, queues: &mut Requests, conn: ConnId) {
        if let Some(caller) = self.connections.get_mut(conn) {
            queues.unwatch(facts, &caller.client.watch.end().checks(facts));
        }
        self.connections.recount(conn);
    }

    /// Plans the queued commands. Or else discards them, sends the client the reason, and returns
    /// `None`.
    fn plan_transaction(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &Shards,
        queues: &mut Requests,
        conn: ConnId,
    ) -> Option<ExecPlan> {
        let client = &mut self.connections.get_mut(conn)?.client;
        self.scripts.cache_queued(shards, client.queued().unwrap_or_default());
        // The client's user may have changed since the commands were queued.
        client.check_queued();
        let client = &self.connections.get(conn)?.client;
        let scripts = &self.scripts;
        // The planner changes the pool while it borrows the rest of `io`.
        let mut pool = std::mem::take(&mut io.pool);
        let view = NodeView::new(facts, shards, &self.pubsub, &self.connections, &self.stats);
        let planned =
            ExecPlanner { facts, io, shards, scripts, view, client, pool: &mut pool }.plan();
        io.pool = pool;
        if let Err(refusal) = &planned {
            self.discard_transaction(facts, queues, conn, refusal);
        }
        planned.ok()
    }

    /// Answers `EXEC` with a refusal, and drops the queued commands and the watches.
    pub(super) fn discard_transaction(
        &mut self,
        facts: &Facts,
        queues: &mut Requests,
        conn: ConnId,
        refusal: &[u8],
    ) {
        let Some(caller) = self.connections.get_mut(conn) else { return };
        caller.client.take_queued();
        let place = caller.client.defer();
        caller.client.fill(place, refusal);
        self.end_watch(facts, queues, conn);
    }

    /// Takes the queued commands from the client, and executes the node-local ones. Returns whether
    /// their effects are provisional, so that the client's next command waits for the outcome.
    fn execute_local_members(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        Started { plan, conn, place }: &mut Started,
    ) -> bool {
        let Some(caller) = self.connections.get_mut(*conn) else { return false };
        let mut all = caller.client.take_queued();
        let mut commands = all.iter_mut();
        let mut is_provisional = false;
        let mut messages = Vec::new();
        for member in &mut plan.members {
            // Each member stands for one queued command, except this kind, which stands for many.
            if let Member::Compounds(_, parts) = member {
                commands.by_ref().take(parts.len()).for_each(|it| self.note_queued(io, *conn, it));
                continue;
            }
            let Some(queued) = commands.next() else { break };
            self.note_queued(io, *conn, queued);
            if let Member::Answered(reply) = member
                && !reply.is_empty()
            {
                // The command was rejected or needs no shard. Its reply is copied and converted.
                charge(reply.len() as u64 * WORK_PER_BYTE);
                // The client's later commands don't wait for this command's keys. So the command
                // must not run in a restart, even if its function has been loaded by then.
                queued.reply.get_or_insert_with(|| reply.clone());
            } else if matches!(member, Member::Parts(..)) {
                // A shard executes the command, also a `PUBLISH`.
            } else if let Route::Publish(kind) = queued.spec.route {
                // Below level 6, this node publishes when it has the reply.
                is_provisional |= !plan.requests.is_empty();
                let message = message_of(kind, queued.args.as_args());
                let reply = self.pubsub.publish_reply(message.is_sharded, &message.channel);
                *member = Member::Answered(reply);
                messages.push(message);
            } else if queued.spec.is_of_node() && !queued.spec.has_keys() {
                is_provisional |= !plan.watch.is_empty();
                let reply = self.answer_queued(facts, io, backend, *conn, queued.clone());
                *member = Member::Answered(queued.reply.insert(reply).clone());
            }
        }
        if let Some(caller) = self.connections.get_mut(*conn) {
            caller.client.store_queued(*place, all);
        }
        if !messages.is_empty() {
            self.pubsub.publish_on_commit(*conn, *place, messages);
        }
        is_provisional
    }

    /// Counts and logs a command of a transaction that starts, and tracks its keys.
    pub(super) fn note_queued(&mut self, io: &mut Io, conn: ConnId, queued: &Queued) {
        // The command was counted at the transaction's first start.
        if self.connections.is_replanning(conn) {
            return;
        }
        self.stats.commands.count(queued.spec);
        if let Some(Caller { client, .. }) = self.connections.get_mut(conn) {
            client.counters.inner_commands += 1;
            self.stats.profile.on_start(client.sender(), queued.spec, queued.args.as_args());
        }
        if audit::is_administrative(queued.spec)
            && queued.denied.is_none()
            && let Some(caller) = self.connections.get(conn)
        {
            io.log(audit::requested(&caller.client, queued.spec, queued.args.as_args()));
        }
        if self.tracking.is_used()
            && let Some(caller) = self.connections.get_mut(conn)
        {
            self.tracking.on_queued(&mut caller.client, queued);
        }
    }

    /// Sends a transaction on its path.
    fn submit_transaction(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        started: Started,
    ) {
        let Started { mut plan, conn, place } = started;
        let gather = plan.take_gather(place).allowing(facts.reply_max());
        let ExecPlan { requests, path, is_write, watch, .. } = plan;
        let Some(caller) = self.connections.get_mut(conn) else { return };
        // On these paths the transaction may restart, so the client's later commands wait.
        let pause =
            || WaitingClient { watch, ..caller.client.wait_for(conn, vec![place], is_write) };
        match path {
            ExecPath::Node => {
                self.answer_combined(facts, io, backend, conn, place, &gather.combined());
                self.pubsub.publish_committed(facts, io, &mut self.connections);
            }
            ExecPath::Shard => {
                let intent = if is_write { Intent::Write } else { Intent::Read };
                self.submit_gathered(facts, backend.requests, conn, intent, requests, gather);
            }
            ExecPath::ShardWithScripts(scripts) => {
                let job = Job::awaited(pause(), scripts.into_commands(requests), gather);
                self.submit_job(facts, io, backend, job);
            }
            ExecPath::CrossShardRead => {
                let commands = Commands::new(facts, pause(), requests, gather);
                self.begin_cross_shard_read(facts, io, backend, commands);
            }
            ExecPath::CrossShard | ExecPath::Exclusive => {
                let mut commands = Commands::new(facts, pause(), requests, gather);
                commands.is_exclusive = matches!(path, ExecPath::Exclusive);
                self.begin_cross_shard(facts, io, backend, commands);
            }
        }
    }

    /// Executes a queued node-local command and returns its reply.
    fn answer_queued(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        queued: Queued,
    ) -> Vec<u8> {
        let spec = queued.spec;
        if let Some(caller) = self.connections.get_mut(conn) {
            caller.client.put_command(queued);
        }
        let Some((change, reply)) =
            self.answer_local(facts, io, backend, conn, spec, facts.last_now)
        else {
            return Vec::new();
        };
        // These changes wait for the meta shard or the driver, but a transaction needs its reply
        // now.
        if change.users.is_some() {
            return b"-ERR the password was not changed: that is not allowed inside MULTI\r\n"
                .into();
        }
        if change.policy.is_some() {
            return b"-ERR the policy was not changed: that is not allowed inside MULTI\r\n".into();
        }
        if change.file.is_some() || change.save.is_some() {
            return b"-ERR the file was not written or read: that is not allowed inside MULTI\r\n"
                .into();
        }
        if let Some(caller) = self.connections.get_mut(conn) {
            caller.client.apply_change(change.client, &reply);
        }
        reply
    }
}
