//! Commands over several shards that this node computes, since they can't be split and don't run at
//! [home](super::home) (P16).
//!
//! | commands | the shards lock | this node |
//! |---|---|---|
//! | moves and pops of single elements | the keys | plans the writes from two queries about each key ([`method`]) |
//! | all others | themselves, whole | executes the commands as an [`exclusive`] call, in [`job`]s |
//!
//! The writes then go back as a [transaction](super::transaction) under the same id, which already
//! holds the locks. The meta shard executes its own commands there, such as `FUNCTION LOAD`.
//!
//! Recovery may release the locks at any time, but only after the primary shard, whose entry
//! would commit, has recorded an abort. So the primary shard's commit proves that no borrowed value
//! has changed.
//!
//! Invariants: commands run only with all locks and all values; their replies leave only after the
//! commit, even if nothing was written; a run that has lacked input writes nothing.

mod element;
mod exclusive;
mod execute;
pub mod job;
mod key;
mod method;

use flotilla_kv::execute::home_call::TOO_MUCH;
use flotilla_kv::rare::Branch;
use flotilla_node_base::limits::BORROWED_BYTES_MAX;
use flotilla_node_requests::shard_reply::KEYS_MOVED;
use flotilla_node_requests::{
    CoordinatorRequest, ReplyKind, Request, RequestKind, ShardReply, commands, errors,
};
use flotilla_node_shards::Shards;
use flotilla_shard::{META, NodeId, ShardId};

use super::first_phase::{FirstPhase, Step};
use super::transaction::{Part, Results, Transaction};
use super::{Commands, Coordinator, CoordinatorEnv, Effect, Outgoing};
use execute::{Computed, Environment};
pub use job::ComputationJob;
pub(super) use job::Offloaded;
use key::{BorrowedKey, keys_of};
use method::Method;

/// Rate limiters written in Lua use a script's `TIME` as a unique member, so scripts should see
/// distinct times. Each millisecond is cut into slices of this length. Scripts that run in shards
/// begin at the first slice, and scripts on a node begin at that node's slice.
const TIME_SLICE_MICROS: u64 = 100;
/// The other slices of a millisecond, which the nodes share out by their numbers.
const NODE_TIME_SLICES: u64 = 1_000 / TIME_SLICE_MICROS - 1;

/// Commands that wait for the values of their keys.
#[derive(Debug)]
pub struct Computation {
    attempt: FirstPhase,
    commands: Commands,
    /// `None` for an exclusive call, which has no `keys` either.
    method: Option<Method>,
    keys: Vec<BorrowedKey>,
    /// Bytes borrowed so far.
    bytes: usize,
    /// Whether any client wants keyspace events.
    records_events: bool,
}

impl Computation {
    /// Asks a shard to lock its keys and to answer the queries about them.
    fn borrow_from(&self, env: &mut CoordinatorEnv<'_>, shard: ShardId) {
        let hold = self.attempt.hold(self.commands.client.watch_in(shard));
        let mut requests = vec![Outgoing::without_slot(CoordinatorRequest::Borrow, hold)];
        // `HOLD` locks the keys of the commands that come with it.
        if shard == META {
            requests
                .push(Outgoing::without_slot(CoordinatorRequest::Ignored, commands::lock_meta()));
        } else if self.method.is_none() {
            requests.push(Outgoing::without_slot(
                CoordinatorRequest::Ignored,
                commands::lock_all_keys(),
            ));
        }
        if let Some(method) = &self.method {
            for (index, borrowed) in (0..).zip(&self.keys).filter(|(_, key)| key.shard == shard) {
                let [value, detail] = method.queries(index as usize, borrowed);
                requests.push(Outgoing::of(CoordinatorRequest::KeyValue(index), value));
                requests.push(Outgoing::of(CoordinatorRequest::KeyDetail(index), detail));
            }
        }
        env.submit(
            RequestKind::Write,
            shard,
            self.attempt.number(),
            requests,
            self.commands.deadline,
        );
    }

    /// Handles a shard's reply to `HOLD` or to a query about a key.
    fn on_reply<'a>(&mut self, request: CoordinatorRequest, reply: ShardReply<'a>) -> Step<'a> {
        let fetched = match request {
            CoordinatorRequest::KeyValue(index) => &mut self.keys[index as usize].value,
            CoordinatorRequest::KeyDetail(index) => &mut self.keys[index as usize].detail,
            _ => return self.attempt.on_reply(reply),
        };
        *fetched = Some(reply.bytes.to_vec());
        self.bytes += reply.bytes.len();
        if self.method.as_ref().is_some_and(|method| method.is_failure(reply)) {
            Step::Failed(reply.bytes)
        } else if self.bytes > BORROWED_BYTES_MAX {
            Step::Failed(TOO_MUCH)
        } else {
            Step::Wait
        }
    }

    /// Whether all keys are locked and all queries are answered.
    fn is_ready(&self) -> bool {
        self.attempt.is_locked() && self.keys.iter().all(BorrowedKey::is_fetched)
    }

    /// The transaction that commits the writes and the meta shard's commands. That transaction runs
    /// even without writes: the primary shard confirms that all locks were held throughout.
    fn into_transaction(self, computed: Computed) -> Transaction {
        let Computed { writes, publications, .. } = computed;
        let parts = self.parts_of(writes);
        let Self { attempt, commands, method, .. } = self;
        // The replies to a pop, an `XREADGROUP` or the meta shard's commands come from the shards.
        let replies = commands.gather.is_complete().then(|| commands.gather.answers());
        // The locks of an exclusive call name no keys.
        let adds_keys = method.is_none();
        let has_writes = |shard| parts.iter().any(|part| part.request.shard == shard);
        let attempt = attempt.write_back(adds_keys, has_writes);
        Transaction::new(attempt, commands, parts, Some(Results { replies, publications }))
    }

    /// The writes and then the meta shard's commands, each with the destination of its reply.
    fn parts_of(&self, writes: Vec<Request>) -> Vec<Part> {
        let requests = &self.commands.requests;
        let needs_replies = matches!(self.method, Some(Method::GroupRead(_) | Method::Pop(_)));
        // The reply to a write such as `RESTORE` is of no use. It goes to the first request that
        // this node has answered itself, where only the first reply counts.
        let first_answered = requests.iter().take_while(|request| is_of_meta(request)).count();
        let mut parts = Vec::with_capacity(writes.len());
        for (index, request) in (0..).zip(writes) {
            let reply_index = if needs_replies { index } else { first_answered as u32 };
            parts.push(Part { reply_index, request });
        }
        for (reply_index, request) in (0..).zip(requests) {
            if is_of_meta(request) {
                let request = Request::whole(META, request.slot, request.args().into());
                parts.push(Part { reply_index, request });
            }
        }
        parts
    }
}

impl Commands {
    /// Whether commands that can't be split run in their home, and not on this node.
    pub(super) fn runs_at_home(&self) -> bool {
        // The call is known to need more than a home can offer.
        if self.home.runs_on_node || self.is_exclusive {
            return false;
        }
        // A method needs no whole values, and so is cheaper.
        if Method::of(&self.requests).is_some() {
            return false;
        }
        // A data shard can't execute the meta shard's commands.
        !self.requests.iter().any(is_of_meta)
    }
}

impl Coordinator {
    /// Begins a computation: commands of which at least one has keys in several shards.
    pub fn begin_computation(&mut self, env: &mut CoordinatorEnv<'_>, mut commands: Commands) {
        // After a move of keys, the requests may address the former owners.
        if commands.are_outdated(env.facts) {
            return env.fail(commands, KEYS_MOVED);
        }
        // The simulator sends ordinary calls down the exclusive path too.
        if !commands.is_batch() && Branch::CallIsExclusive.is_forced() && commands.runs_at_home() {
            commands.is_exclusive = true;
        }
        if commands.runs_at_home() {
            self.begin_at_home(env, commands);
        } else {
            self.begin_on_node(env, commands);
        }
    }

    /// Begins a computation on this node.
    pub(super) fn begin_on_node(&mut self, env: &mut CoordinatorEnv<'_>, mut commands: Commands) {
        let Some(map) = &env.facts.map else { return env.fail(commands, errors::NOT_FOUNDED) };
        let method = Method::of(&commands.requests).filter(|_| !commands.is_exclusive);
        let mut keys = keys_of(&commands, map);
        let mut shards: Vec<ShardId> = if commands.is_exclusive {
            env.facts.data_shards.clone()
        } else {
            keys.iter().map(|borrowed| borrowed.shard).collect()
        };
        // An exclusive call fetches its values during its run.
        if method.is_none() {
            keys.clear();
        }
        // The shards are still in the order of the keys.
        let primary_key = method.as_ref().map_or(0, Method::primary_key);
        let of_key = shards.get(primary_key).or(shards.first()).copied();
        // A watched key must not change between its check and the commit.
        shards.extend(commands.client.watch.keys());
        if commands.requests.iter().any(is_of_meta) {
            shards.push(META);
        }
        shards.sort_unstable();
        shards.dedup();
        let primary = of_key.or(shards.first().copied()).unwrap_or(META);
        // Locks in the healthy shards would stall their clients until the timeout.
        if let Some(shard) = env.unreachable_among(&shards) {
            return self.delay(env, shard, commands, Self::begin_computation);
        }
        commands.reset();
        let id = env.new_attempt_id();
        let attempt = FirstPhase::new(id, primary, shards, commands.is_sequential);
        let records_events = env.wants_key_events;
        let mut computation =
            Computation { attempt, commands, method, keys, bytes: 0, records_events };
        let Step::Lock(shards) = computation.attempt.advance() else {
            unreachable!("commands have keys, lock all shards, or include the meta shard");
        };
        for shard in shards {
            computation.borrow_from(env, shard);
        }
        self.work.insert(id.number, computation);
    }

    /// Handles a shard's reply to `HOLD` or to a query about a key.
    pub(super) fn on_borrow_reply(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        shards: &Shards,
        number: u64,
        request: CoordinatorRequest,
        reply: ShardReply<'_>,
    ) {
        let Some(computation) = self.work.get_mut::<Computation>(number) else { return };
        match computation.on_reply(request, reply) {
            Step::Lock(next) => {
                for shard in next {
                    computation.borrow_from(env, shard);
                }
            }
            Step::Retry => {
                let commands = self.abort_computation(env, number);
                self.begin_computation(env, Commands { is_sequential: true, ..commands });
            }
            Step::TimedOut(shard) => {
                let error = errors::not_locked(env.facts, shard);
                let commands = self.abort_computation(env, number);
                env.fail(commands, error);
            }
            Step::Failed(error) => {
                let commands = self.abort_computation(env, number);
                env.fail(commands, error);
            }
            Step::Wait | Step::Locked | Step::Committed => {
                // A shard's values follow its reply to `HOLD`, so the locks alone don't suffice.
                if computation.is_ready() {
                    let computation = self.work.take(number);
                    // Times to live count by the cluster's clock, since this node's may be wrong.
                    self.compute(env, computation, shards.clock.of_cluster_ms(env.facts, env.io));
                }
            }
        }
    }

    /// Removes a computation that still borrows, and releases its locks.
    fn abort_computation(&mut self, env: &mut CoordinatorEnv<'_>, number: u64) -> Commands {
        let Computation { attempt, commands, .. } = self.work.take(number);
        self.send_decision(env, &attempt);
        commands
    }

    /// Plans the writes of a method, or else begins to execute the commands at `now_ms`.
    fn compute(&mut self, env: &mut CoordinatorEnv<'_>, mut computation: Computation, now_ms: u64) {
        assert!(computation.is_ready(), "commands run only with all locks and all values");
        if let Some(method) = &computation.method {
            if let Some(writes) = method.plan(&computation.keys, &mut computation.commands) {
                return self.write_back(
                    env,
                    computation,
                    Computed { writes, ..Computed::default() },
                );
            }
            // Only an execution can tell what is wrong with such a command.
            self.send_decision(env, &computation.attempt);
            for commands in computation.commands.into_all() {
                self.begin_computation(env, Commands { is_exclusive: true, ..commands });
            }
            return;
        }
        let facts = env.facts;
        let io = &mut *env.io;
        let count = computation.commands.requests.len();
        let environment = Environment {
            hash_seed: facts.record.as_ref().map_or(0, |record| record.hash_seed),
            seed: io.jitter(u64::MAX),
            now_ms,
            after_micros: self.reserve_times(facts.me, now_ms, count),
            level: facts.level,
            instructions_max: facts.options.max_script_instructions,
            memory_bytes: facts.budget.read_memory() as u64,
            records_events: computation.records_events,
        };
        self.offload(env, computation, environment);
    }

    /// Reserves a microsecond for each of `count` scripts, which no earlier script on this node has
    /// seen. Returns the time before the first one.
    fn reserve_times(&mut self, node: NodeId, now_ms: u64, count: usize) -> u64 {
        let slice = 1 + u64::from(node.0) % NODE_TIME_SLICES;
        let earliest_micros = now_ms * 1_000 + slice * TIME_SLICE_MICROS;
        let after_micros = self.script_clock_micros.max(earliest_micros);
        self.script_clock_micros = after_micros + count as u64;
        after_micros
    }

    /// Commits a computation's writes, or restarts the computation with the input that it lacks.
    fn write_back(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        mut computation: Computation,
        mut computed: Computed,
    ) {
        if let Some(error) = computed.error {
            self.send_decision(env, &computation.attempt);
            let commands = computation.commands;
            // Recovery has released the locks, so the values may have changed.
            if ReplyKind::of(&error) == ReplyKind::Aborted {
                return self.begin_computation(env, Commands { is_sequential: true, ..commands });
            }
            // The run has found the keys to gather, so the declared ones don't count.
            let commands = Commands { is_exclusive: true, ..commands };
            return env.fail(commands.with_extra_keys(computed.to_gather), error);
        }
        // A script has lacked a shard or an answer, so its writes are void.
        if !computed.missing.is_empty() {
            self.send_decision(env, &computation.attempt);
            return self.restart(env, computation.commands, computed.missing);
        }
        for (part, reply) in std::mem::take(&mut computed.replies) {
            computation.commands.gather.answer(part, &reply);
        }
        let notes = std::mem::take(&mut computed.missing.notes);
        env.effects.push(Effect::Notes(computation.commands.client.conn, notes));
        self.begin_transaction(env, computation.into_transaction(computed));
    }
}

/// Whether a request is a command of the meta shard, which the node can't execute.
fn is_of_meta(request: &Request) -> bool {
    request.shard == META && !request.spans_shards
}
