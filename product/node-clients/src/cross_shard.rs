//! Passes the clients' commands to the coordinator, and carries out its effects.
//!
//! The [coordinator](flotilla_node_coordinator) runs the commands that need several shards. It
//! knows no connection, and returns its work for clients as [`Effect`]s.
//!
//! Such a command may take several attempts, so it can't keep its order by its position in a
//! request queue. The command therefore starts only when its client has no open command, and the
//! client's pipeline is paused until the reply. [`Clients::answer_waiting`] ends that pause, also
//! for scripts, searches and all other work that pauses a client.

use flotilla_kv::command::{Merge, Spec};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::scan::Scan;
use flotilla_node_coordinator::{Commands, Coordinator, CoordinatorEnv, Effect, WaitingClient};
use flotilla_node_io::Io;
use flotilla_node_requests::plan::Plan;
use flotilla_node_requests::shard_reply::{KEYS_MOVED, is_refusal, is_uncertain, starts_again};
use flotilla_node_requests::{RequestList, Requests};
use flotilla_node_shards::Shards;

use crate::batch::{Batch, may_batch};
use crate::connection::{Caller, Start, Wait};
use crate::dispatch::admits_write;
use crate::plan::{plan_command, scan_scope};
use crate::scripts::{NodeCalls, Suspended};
use crate::{Backend, Clients};

impl Clients {
    /// Gives the coordinator the lower layers for one call, and a view of the clients.
    pub fn coordinator_env<'a>(
        &'a self,
        facts: &'a Facts,
        io: &'a mut Io,
        requests: &'a mut Requests,
    ) -> CoordinatorEnv<'a> {
        CoordinatorEnv {
            facts,
            io,
            requests,
            callers: &self.connections,
            wants_key_events: self.pubsub.wants_key_events(),
            effects: Vec::new(),
            ended: Vec::new(),
        }
    }

    /// Lets the coordinator begin a client's commands, and then carries out the effects.
    fn coordinate(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        work: impl FnOnce(&mut Coordinator, &mut CoordinatorEnv<'_>),
    ) {
        let mut env = self.coordinator_env(facts, io, backend.requests);
        work(backend.coordinator, &mut env);
        // The work may have ended a transaction for which others wait.
        backend.coordinator.begin_waiting(&mut env);
        for effect in env.effects {
            self.carry_out(facts, io, backend, effect);
        }
    }

    /// Carries out one effect of the coordinator.
    pub fn carry_out(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        effect: Effect,
    ) {
        match effect {
            Effect::Reply { client, replies } => {
                self.answer_waiting(facts, io, backend, &client, &replies);
            }
            Effect::TooLarge { client, keys } => self.gather_keys(facts, io, backend, client, keys),
            Effect::Publish(publications) => {
                let Self { pubsub, connections, .. } = self;
                pubsub.publish_computed(facts, io, backend.shards, connections, publications);
            }
            Effect::Notes(conn, notes) => {
                self.record_notes(facts, io, backend.sharding, conn, notes);
            }
            Effect::Ask { conn, questions, commands } => {
                let calls =
                    NodeCalls { conn, commands: questions, suspended: Suspended::OnNode(commands) };
                self.scripts.call_node(&mut self.connections, calls);
            }
        }
    }

    /// Starts a command in the coordinator, batched with the commands behind it.
    pub(super) fn start_cross_shard(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        spec: &Spec,
        plan: (RequestList, Option<Merge>),
    ) -> Start {
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        // An open command might still be resent, and would then take effect after this one.
        if caller.client.pending() > 0 {
            return Start::Wait(Wait::Replies);
        }
        let mut batch = Batch::new(&caller.client, spec);
        batch.add(&mut caller.client, spec, plan);
        // The commands behind a change of metadata wait until all nodes have that change.
        let next = if caller.changes_metadata() {
            None
        } else {
            self.fill_batch(facts, io, backend.shards, backend.requests, conn, &mut batch)
        };
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        // A pipeline that has settled in one shard is cheaper without batches.
        caller.changes_shards &= batch.changes_shards();
        let needs_locks = batch.needs_locks();
        let commands = batch.into_commands(facts, &mut caller.client, conn);
        if needs_locks {
            self.begin_cross_shard(facts, io, backend, commands);
        } else {
            self.begin_cross_shard_read(facts, io, backend, commands);
        }
        next.map_or(Start::Done, Start::Next)
    }

    /// Adds the client's next commands to a batch. Returns the first decoded command that has not
    /// joined, which the caller must park.
    ///
    /// Each command is admitted and planned like any other. `check_node`'s decision on the batch's
    /// first command holds for all commands on keys, except the first write behind reads, and the
    /// writes during an import of some keys.
    fn fill_batch(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &Shards,
        queues: &mut Requests,
        conn: ConnId,
        batch: &mut Batch,
    ) -> Option<&'static Spec> {
        while batch.has_room() {
            let spec = self.decode_ahead(facts, conn)?;
            let client = &self.connections.get(conn)?.client;
            if !may_batch(facts, &self.pubsub, spec, client.args())
                || !batch.admits(spec, client.args())
            {
                return Some(spec);
            }
            if spec.is_write()
                && (!batch.needs_locks() || facts.imported.is_some())
                && !admits_write(facts, shards, &self.connections.connection(conn)?, spec)
            {
                return Some(spec);
            }
            let client = &self.connections.get(conn)?.client;
            let plan = plan_command(facts, io, shards, client, spec);
            // A command with an immediate reply gets that reply when it starts by itself.
            let Plan::Requests(requests, merge) = plan else { return Some(spec) };
            // A command that can't be split takes another path through the coordinator.
            if requests.iter().any(|request| request.spans_shards) {
                return Some(spec);
            }
            if let Some(why) =
                self.prepare_to_submit(facts, shards, queues, conn, spec.is_write(), &requests)
            {
                self.connections.connection(conn)?.wait(why);
                return Some(spec);
            }
            batch.add(&mut self.connections.get_mut(conn)?.client, spec, (requests, merge));
        }
        None
    }

    /// Begins commands that only read, and can be split by shard.
    pub(super) fn begin_cross_shard_read(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        commands: Commands,
    ) {
        self.coordinate(facts, io, backend, |coordinator, env| {
            coordinator.begin_read(env, commands);
        });
    }

    /// Begins commands as a cross-shard transaction.
    pub(super) fn begin_cross_shard(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        commands: Commands,
    ) {
        self.coordinate(facts, io, backend, |coordinator, env| coordinator.begin(env, commands));
    }

    /// Begins commands of which at least one can't be split by shard, such as a script.
    pub(super) fn begin_computation(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        commands: Commands,
    ) {
        self.coordinate(facts, io, backend, |coordinator, env| {
            coordinator.begin_computation(env, commands);
        });
    }

    /// Starts a `SCAN` over several shards with the requests of its first round.
    pub(super) fn start_scan(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        requests: RequestList,
        merge: Option<Merge>,
    ) -> Start {
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        if caller.client.pending() > 0 {
            return Start::Wait(Wait::Replies);
        }
        let client = &mut caller.client;
        let args = client.args().into();
        let places = vec![client.defer_with_command()];
        let is_write = false;
        let waiting = client.wait_for(conn, places, is_write);
        let scan = Scan::new(waiting, scan_scope(client), args, merge);
        self.coordinate(facts, io, backend, |coordinator, env| {
            coordinator.begin_scan_round(env, scan, requests);
        });
        Start::Done
    }

    /// Sends a paused client its replies, cancels its watches and resumes it. `replies` has one
    /// reply for each of the client's slots, or a single error for all.
    #[expect(clippy::indexing_slicing, reason = "the node builds a reply for each command")]
    pub(super) fn answer_waiting(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        client: &WaitingClient,
        replies: &[impl AsRef<[u8]>],
    ) {
        let WaitingClient { conn, ref places, ref watch, usual_bytes, is_write, .. } = *client;
        let first = replies[0].as_ref();
        // The cause may concern only some commands of the batch, and none has been applied.
        if places.len() > replies.len() && first != KEYS_MOVED && !is_uncertain(first) {
            return self.answer_waiting(facts, io, backend, client, &[KEYS_MOVED][..]);
        }
        // A transaction that starts again after a move of keys still needs its watch.
        if !starts_again(first) {
            backend.requests.unwatch(facts, watch);
        }
        self.pubsub.on_final_reply(conn, places[0], first);
        let blocked_id = self.connections.get(conn).and_then(Caller::blocked_id);
        // The reply belongs to a blocked client's attempt to pop. After an empty one, the client
        // waits on.
        if self.blocked.store_attempt_reply(blocked_id, first) {
            return;
        }
        if first == KEYS_MOVED {
            // The later calls of a batch must not overtake the refused one.
            for place in self.scripts.cancel_batch(conn) {
                self.answer_combined(facts, io, backend, conn, place, KEYS_MOVED);
            }
        }
        // A batch of scripts may have been split, and its calls then run one after the other.
        let has_next_call = self.scripts.continue_batch(&mut self.connections, conn);
        if let Some(caller) = self.connections.get_mut(conn) {
            // No error may invite the client to repeat a pipeline whose next call still runs.
            caller.note_reply(has_next_call);
        }
        for (place, reply) in places.iter().zip(replies.iter().map(AsRef::as_ref).cycle()) {
            self.answer_combined(facts, io, backend, conn, *place, reply);
            if let Some(caller) = self.connections.get_mut(conn) {
                caller.note_reply(is_write && !is_refusal(reply));
            }
        }
        let Some(caller) = self.connections.get_mut(conn) else { return };
        // The pause has replaced the client's estimate of its replies' length.
        let longest = replies.iter().map(|reply| reply.as_ref().len()).max().unwrap_or_default();
        caller.client.resume_pipeline(usual_bytes.max(longest));
        if has_next_call {
            caller.client.pause_pipeline();
        }
        self.connections.on_reply(conn);
    }
}
