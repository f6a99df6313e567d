//! Cross-shard commands that can't be split and don't run at [home](super::home) (P16): moves and
//! pops of single elements, [`exclusive`] calls, and transactions that include the meta shard.
//!
//! Each shard locks its keys, and this node *borrows* their values. The node executes the commands
//! on a small temporary keyspace, then writes the changed keys back in a transaction that already
//! holds the locks. The cost is proportional to the total size of the values. The meta shard itself
//! executes its commands in that transaction, such as `FUNCTION LOAD`.
//!
//! 1. **Borrow.** Each shard gets `HOLD`, which locks, with two queries for each key ([`method`]).
//! 2. **Compute**, on the event loop ([`execute`]) or in a [`job`].
//! 3. **Write back**, as a [transaction](super::transaction) under the same id.
//!
//! Recovery may release the locks at any time, but only after the *primary shard*, whose entry
//! would commit, has recorded an abort. So the primary shard's commit proves that no borrowed value
//! has changed.
//!
//! Invariants: commands run only with all locks and all values; their replies leave only after the
//! commit, even if nothing was written; a run that has lacked input writes nothing.
//!
//! An *exclusive* call locks all data shards, and so may use any key. A call's *home* is the one
//! shard that runs it on the values of the others; most scripts take that path instead of this one.

mod element;
mod exclusive;
mod execute;
mod job;
mod key;
mod method;
mod script_access;

use flotilla_kv::execute::ELEMENT_BYTES;
use flotilla_kv::execute::home_call::TOO_MUCH;
use flotilla_kv::rare::Branch;
use flotilla_kv::scripts::Stop;
use flotilla_lua::Interrupt;
use flotilla_shard::{META, NodeId, ShardId};

use super::first_phase::{FirstPhase, Step};
use super::transaction::{Part, Results, Transaction};
use super::{Commands, Coordinator, CoordinatorIo, Effect, Outgoing};
use crate::limits::BORROWED_BYTES_MAX;
use crate::requests::shard_reply::KEYS_MOVED;
use crate::requests::{
    CoordinatorRequest, ReplyKind, Request, RequestKind, ShardReply, commands, errors,
};
use crate::shards::Shards;
use execute::{Computed, Environment, Execution};
pub(crate) use job::ComputationJob;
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
pub(super) struct Computation {
    attempt: FirstPhase,
    commands: Commands,
    method: Method,
    keys: Vec<BorrowedKey>,
    /// Bytes borrowed so far.
    bytes: usize,
    /// Whether any client wants keyspace events.
    records_events: bool,
}

impl Computation {
    /// Asks a shard to lock its keys and to answer the queries about them.
    fn borrow_from(&self, io: &mut CoordinatorIo<'_>, shard: ShardId) {
        let hold = self.attempt.hold(self.commands.client.watch_in(shard));
        let mut requests = vec![Outgoing::without_slot(CoordinatorRequest::Borrow, hold)];
        // `HOLD` locks the keys of the commands that come with it.
        if shard == META {
            requests
                .push(Outgoing::without_slot(CoordinatorRequest::Ignored, commands::lock_meta()));
        } else if self.commands.is_exclusive {
            requests.push(Outgoing::without_slot(
                CoordinatorRequest::Ignored,
                commands::lock_all_keys(),
            ));
        }
        for (index, borrowed) in (0..).zip(&self.keys).filter(|(_, key)| key.shard == shard) {
            let [value, detail] = self.method.queries(index as usize, borrowed);
            requests.push(Outgoing::of(CoordinatorRequest::KeyValue(index), value));
            requests.push(Outgoing::of(CoordinatorRequest::KeyDetail(index), detail));
        }
        io.submit(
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
        if self.method.is_failure(reply) {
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

    /// Computes the writes on the event loop. Returns `None` if that needs a job: for an exclusive
    /// call, values of more than `elements_max` elements, or a long script.
    fn compute_inline(
        &mut self,
        environment: Environment,
        elements_max: usize,
    ) -> Option<Computed> {
        if let Some(writes) = self.method.plan(&self.keys, &mut self.commands) {
            return Some(Computed { writes, ..Computed::default() });
        }
        // An exclusive call waits for reads in the middle of its run.
        if self.commands.is_exclusive {
            return None;
        }
        // Large values would stall the event loop, and with it the heartbeats (P15).
        if self.bytes / ELEMENT_BYTES > elements_max {
            return None;
        }
        let computed = self.execute(environment, None);
        // So would a long script. Its run has changed only a temporary keyspace, so a job can
        // repeat it.
        if matches!(computed.missing.stop, Some((Stop::IsLong, _))) {
            return None;
        }
        Some(computed)
    }

    /// Executes the commands on the borrowed values.
    fn execute(&self, environment: Environment, interrupt: Option<Interrupt>) -> Computed {
        let Commands { requests, scripts, .. } = &self.commands;
        Execution { requests, scripts, environment, interrupt }.on_borrowed(&self.keys)
    }

    /// The transaction that commits the writes and the meta shard's commands. That transaction runs
    /// even without writes: the primary shard confirms that all locks were held throughout.
    fn into_transaction(self, computed: Computed) -> Transaction {
        let Computed { writes, to_publish, events, .. } = computed;
        let parts = self.parts_of(writes);
        let Self { attempt, commands, .. } = self;
        // The replies to a pop, an `XREADGROUP` or the meta shard's commands come from the shards.
        let replies = commands.gather.is_complete().then(|| commands.gather.answers());
        // The locks of an exclusive call name no keys.
        let adds_keys = commands.is_exclusive;
        let has_writes = |shard| parts.iter().any(|part| part.request.shard == shard);
        let attempt = attempt.write_back(adds_keys, has_writes);
        Transaction::new(attempt, commands, parts, Some(Results { replies, to_publish, events }))
    }

    /// The writes and then the meta shard's commands, each with the destination of its reply.
    fn parts_of(&self, writes: Vec<Request>) -> Vec<Part> {
        let requests = &self.commands.requests;
        let needs_replies = matches!(self.method, Method::GroupRead(_) | Method::Pop(_));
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
        // The other methods borrow no whole values, and so are cheaper.
        if !matches!(Method::of(&self.requests), Method::Execute) {
            return false;
        }
        // A data shard can't execute the meta shard's commands.
        !self.requests.iter().any(is_of_meta)
    }
}

impl Coordinator {
    /// Begins a computation: commands of which at least one has keys in several shards.
    pub(crate) fn begin_computation(&mut self, io: &mut CoordinatorIo<'_>, mut commands: Commands) {
        // After a move of keys, the requests may address the former owners.
        if commands.are_outdated(io.cx) {
            return io.fail(commands, KEYS_MOVED);
        }
        // The simulator sends ordinary calls down the exclusive path too.
        if !commands.is_batch() && Branch::CallIsExclusive.is_forced() && commands.runs_at_home() {
            commands.is_exclusive = true;
        }
        if commands.runs_at_home() {
            self.begin_at_home(io, commands);
        } else {
            self.begin_on_node(io, commands);
        }
    }

    /// Begins a computation on this node.
    pub(super) fn begin_on_node(&mut self, io: &mut CoordinatorIo<'_>, mut commands: Commands) {
        let mut keys = Vec::new();
        let mut shards: Vec<ShardId> = Vec::new();
        if commands.is_exclusive {
            // An exclusive call fetches its values during its run.
            shards.extend(&io.cx.data_shards);
        } else if let Some(map) = &io.cx.map {
            keys = keys_of(&commands, map);
            shards.extend(keys.iter().map(|borrowed| borrowed.shard));
        }
        let method = Method::of(&commands.requests);
        // The shards are still in the order of the keys.
        let of_key = shards.get(method.primary_key()).or(shards.first()).copied();
        // A watched key must not change between its check and the commit.
        shards.extend(commands.client.watch.keys());
        if commands.requests.iter().any(is_of_meta) {
            shards.push(META);
        }
        shards.sort_unstable();
        shards.dedup();
        let primary = of_key.or(shards.first().copied()).unwrap_or(META);
        // Locks in the healthy shards would stall their clients until the timeout.
        if let Some(shard) = io.unreachable_among(&shards) {
            return self.delay(io, shard, commands, Self::begin_computation);
        }
        commands.reset();
        let id = io.new_attempt_id();
        let attempt = FirstPhase::new(id, primary, shards, commands.is_sequential);
        let records_events = io.wants_key_events;
        let mut computation =
            Computation { attempt, commands, method, keys, bytes: 0, records_events };
        let Step::Lock(shards) = computation.attempt.advance() else {
            // Commands without keys need no shard, and no clock of a shard.
            return self.compute(io, computation, io.cx.last_now.wall_ms);
        };
        for shard in shards {
            computation.borrow_from(io, shard);
        }
        self.work.insert(id.number, computation);
    }

    /// Handles a shard's reply to `HOLD` or to a query about a key.
    pub(super) fn on_borrow_reply(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        shards: &Shards,
        number: u64,
        request: CoordinatorRequest,
        reply: ShardReply<'_>,
    ) {
        let Some(computation) = self.work.get_mut::<Computation>(number) else { return };
        match computation.on_reply(request, reply) {
            Step::Lock(next) => {
                for shard in next {
                    computation.borrow_from(io, shard);
                }
            }
            Step::Retry => {
                let commands = self.abort_computation(io, number);
                self.begin_computation(io, Commands { is_sequential: true, ..commands });
            }
            Step::TimedOut(shard) => {
                let error = errors::not_locked(io.cx, shard);
                let commands = self.abort_computation(io, number);
                io.fail(commands, error);
            }
            Step::Failed(error) => {
                let commands = self.abort_computation(io, number);
                io.fail(commands, error);
            }
            Step::Wait | Step::Locked | Step::Committed => {
                // A shard's values follow its reply to `HOLD`, so the locks alone don't suffice.
                if computation.is_ready() {
                    let computation = self.work.take(number);
                    // Times to live count by the cluster's clock, since this node's may be wrong.
                    self.compute(io, computation, shards.clock.of_cluster_ms(io.cx));
                }
            }
        }
    }

    /// Removes a computation that still borrows, and releases its locks.
    fn abort_computation(&mut self, io: &mut CoordinatorIo<'_>, number: u64) -> Commands {
        let Computation { attempt, commands, .. } = self.work.take(number);
        self.send_decision(io, &attempt);
        commands
    }

    /// Executes the commands at `now_ms`, here or in a job.
    fn compute(&mut self, io: &mut CoordinatorIo<'_>, mut computation: Computation, now_ms: u64) {
        assert!(computation.is_ready(), "commands run only with all locks and all values");
        let cx = &mut *io.cx;
        let count = computation.commands.requests.len();
        let environment = Environment {
            hash_seed: cx.record.as_ref().map_or(0, |record| record.hash_seed),
            seed: cx.jitter(u64::MAX),
            now_ms,
            after_micros: self.reserve_times(cx.me, now_ms, count),
            level: cx.level,
            instructions_max: cx.options.max_script_instructions,
            records_events: computation.records_events,
            is_job: false,
        };
        match computation.compute_inline(environment, cx.options.max_inline_elements) {
            Some(computed) => self.write_back(io, computation, computed),
            None => self.offload(io, computation, environment),
        }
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
        io: &mut CoordinatorIo<'_>,
        mut computation: Computation,
        mut computed: Computed,
    ) {
        if let Some(error) = computed.error {
            self.send_decision(io, &computation.attempt);
            let commands = computation.commands;
            // Recovery has released the locks, so the values may have changed.
            if ReplyKind::of(&error) == ReplyKind::Aborted {
                return self.begin_computation(io, Commands { is_sequential: true, ..commands });
            }
            return io.fail(commands.with_extra_keys(computed.to_gather), error);
        }
        // A script has lacked a key or an answer, and has gone on with invented replies. So its
        // writes are void.
        if !computed.missing.is_empty() {
            self.send_decision(io, &computation.attempt);
            return self.restart(io, computation.commands, computed.missing);
        }
        for (part, reply) in std::mem::take(&mut computed.replies) {
            computation.commands.gather.answer(part, &reply);
        }
        let notes = std::mem::take(&mut computed.missing.notes);
        io.effects.push(Effect::Notes(computation.commands.client.conn, notes));
        if computation.attempt.takes_locks() {
            return self.begin_transaction(io, computation.into_transaction(computed));
        }
        // The commands have used no shard, so there is nothing to commit.
        io.effects.push(Effect::Publish(computed.to_publish));
        let replies = computation.commands.gather.answers();
        io.answer(computation.commands, replies);
    }
}

/// Whether a request is a command of the meta shard, which the node can't execute.
fn is_of_meta(request: &Request) -> bool {
    request.shard == META && !request.spans_shards
}
