//! Drives a transaction whose writes are known through its [first phase](super::first_phase).
//!
//! The writes are a client's commands, split by shard, or the results of a
//! [computation](super::at_origin). Each secondary shard gets its writes together with `HOLD`, the
//! prepare: the shard locks their keys, and replies from a dry run. Then the primary shard gets its
//! writes together with `RUN`, and its entry commits the transaction.
//!
//! The committing entry also publishes the transaction's messages and keyspace events, in the order
//! of its commands (P18). So while a client listens to events, each prepare reports its events.
//!
//! Invariants: replies leave only after the primary shard has committed; a retry follows only an
//! attempt that is certainly aborted.

use std::collections::{BTreeMap, VecDeque};

use flotilla_kv::Publication;
use flotilla_kv::publications::{publish, read_report, report_events};
use flotilla_node_base::gate::Gate;
use flotilla_node_requests::shard_reply::KEYS_MOVED;
use flotilla_node_requests::{
    CoordinatorRequest, ReplyKind, Request, RequestKind, ShardReply, errors,
};
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::commands::ScriptInput;
use super::cut::Commit;
use super::first_phase::{FirstPhase, Step};
use super::{Commands, Coordinator, CoordinatorEnv, Effect, Outgoing, shards_of};

/// After this many refused attempts with a timestamp, a transaction locks one shard at a time.
const REFUSALS_MAX: u32 = 3;

/// A client's transaction and the progress of its current attempt.
#[derive(Debug)]
pub struct Transaction {
    attempt: FirstPhase,
    /// The start of the attempt.
    begun_at: Time,
    pub(super) commands: Commands,
    /// The requests of all clients of the batch, kept for a retry.
    parts: Vec<Part>,
    /// Set if the transaction writes back the results of a computation.
    results: Option<Results>,
    /// The keyspace events of each part of the secondary shards that were asked for them; `None`
    /// until the reply.
    events: BTreeMap<ShardId, Option<VecDeque<Vec<Publication>>>>,
}

/// A request that a shard executes in the transaction.
#[derive(Debug)]
pub(super) struct Part {
    /// The index under which [`Commands::store_reply`] stores the shard's reply.
    pub(super) reply_index: u32,
    pub(super) request: Request,
}

/// The results of a computation that count only once its writes are committed.
#[derive(Debug, Default)]
pub(super) struct Results {
    /// The client's replies, unless the shards supply them.
    pub(super) replies: Option<Vec<Vec<u8>>>,
    /// The messages and keyspace events.
    pub(super) publications: Vec<Publication>,
}

impl Transaction {
    pub(super) fn new(
        attempt: FirstPhase,
        commands: Commands,
        parts: Vec<Part>,
        results: Option<Results>,
    ) -> Self {
        Self { attempt, begun_at: Time(0), commands, parts, results, events: BTreeMap::new() }
    }

    /// Asks a secondary shard to prepare.
    fn prepare(&mut self, env: &mut CoordinatorEnv<'_>, shard: ShardId) {
        let hold = self.attempt.hold(self.commands.client.watch_in(shard));
        let hold = Outgoing::without_slot(CoordinatorRequest::Prepare, hold);
        let parts = self.parts.iter().filter(|part| part.request.shard == shard);
        let report = (env.wants_key_events && env.facts.has(Gate::OrderedMessages)).then(|| {
            self.events.insert(shard, None);
            Outgoing::without_slot(CoordinatorRequest::Events, report_events())
        });
        let requests = std::iter::once(hold).chain(parts.map(Part::outgoing)).chain(report);
        let deadline = self.commands.deadline;
        env.submit(RequestKind::Write, shard, self.attempt.number(), requests, deadline);
    }

    /// The requests that ask the primary shard to commit.
    fn commit(&mut self, env: &CoordinatorEnv<'_>) -> Commit {
        // A blocked client must learn the primary shard's outcome, or a popped element could be
        // lost.
        let is_blocked =
            self.commands.all().any(|member| env.callers.is_blocked(member.client.conn));
        let deadline = if is_blocked { Time::NEVER } else { self.commands.deadline };
        let primary = self.attempt.primary();
        let run = self.attempt.run(self.commands.client.watch_in(primary));
        let mut requests = vec![Outgoing::without_slot(CoordinatorRequest::Commit, run)];
        // The publications that follow the last of these requests.
        let mut pending = Vec::new();
        for part in &self.parts {
            if part.request.shard != primary {
                let events = self.events.get_mut(&part.request.shard).and_then(Option::as_mut);
                pending.extend(events.and_then(VecDeque::pop_front).unwrap_or_default());
                continue;
            }
            // Of a computation's writes, Redis announces that of the primary shard first.
            if self.results.is_none() {
                requests.extend(take_to_publish(&mut pending));
            }
            requests.push(part.outgoing());
        }
        if let Some(results) =
            self.results.as_mut().filter(|_| env.facts.has(Gate::OrderedMessages))
        {
            pending.append(&mut results.publications);
        }
        requests.extend(take_to_publish(&mut pending));
        Commit { primary, number: self.attempt.number(), requests, deadline }
    }

    /// Whether a secondary shard has yet to report its keyspace events.
    fn awaits_events(&self) -> bool {
        self.events.values().any(Option::is_none)
    }

    /// Whether all clients of the batch have all their replies.
    fn has_all_replies(&self) -> bool {
        // Replies arrive in the order of the commands, so a search from the end stops soonest.
        self.commands.batched.iter().rev().all(|member| member.gather.is_complete())
            && self.commands.gather.is_complete()
    }
}

impl Part {
    fn outgoing(&self) -> Outgoing {
        Outgoing::copy_of(CoordinatorRequest::Command(self.reply_index), &self.request)
    }
}

/// Moves publications, if there are any, into a request for the primary shard.
fn take_to_publish(publications: &mut Vec<Publication>) -> Option<Outgoing> {
    let publications = std::mem::take(publications);
    let request = || Outgoing::without_slot(CoordinatorRequest::Ignored, publish(0, &publications));
    (!publications.is_empty()).then(request)
}

/// Moves the requests of a whole batch into one numbered list.
fn take_parts(commands: &mut Commands) -> Vec<Part> {
    let mut requests = std::mem::take(&mut commands.requests);
    for member in &mut commands.batched {
        requests.extend(std::mem::take(&mut member.requests));
    }
    (0..).zip(requests).map(|(reply_index, request)| Part { reply_index, request }).collect()
}

impl Coordinator {
    /// Begins a transaction in which each shard executes its own commands.
    pub(super) fn begin_split(&mut self, env: &mut CoordinatorEnv<'_>, mut commands: Commands) {
        let mut shards = shards_of(&commands.requests, &commands.client.watch);
        // The batched commands have the same slots, but a pin puts keys of one slot into different
        // shards (P32). The transaction would commit without the parts of a missing shard.
        for request in commands.batched.iter().flat_map(|member| &member.requests) {
            if let Err(at) = shards.binary_search(&request.shard) {
                shards.insert(at, request.shard);
            }
        }
        // Locks in the healthy shards would stall their clients until the timeout.
        if let Some(shard) = env.unreachable_among(&shards) {
            return self.delay(env, shard, commands, Self::begin_split);
        }
        let parts = take_parts(&mut commands);
        self.attempt_split(env, &shards, commands, parts);
    }

    /// Begins an attempt of a split transaction, under a new number.
    fn attempt_split(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        shards: &[ShardId],
        mut commands: Commands,
        parts: Vec<Part>,
    ) {
        // After a move of keys, the parts may address the former owners.
        if commands.are_outdated(env.facts) {
            return env.fail(commands, KEYS_MOVED);
        }
        let mut attempt = FirstPhase::split(env.new_attempt_id(), shards, commands.is_sequential);
        if env.facts.has(Gate::LockTimestamps) {
            attempt =
                attempt.with_timestamp(env.facts.last_now.time.0 + self.timestamp_offset_micros);
        }
        commands.reset();
        self.begin_transaction(env, Transaction::new(attempt, commands, parts, None));
    }

    /// Takes a transaction's first step.
    pub(super) fn begin_transaction(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        mut transaction: Transaction,
    ) {
        let number = transaction.attempt.number();
        transaction.begun_at = env.facts.last_now.time;
        let step = transaction.attempt.advance();
        self.work.insert(number, transaction);
        self.take_step(env, number, step);
    }

    /// Handles a shard's reply to `HOLD` or `RUN`.
    pub(super) fn on_vote(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        let Some(transaction) = self.work.get_mut::<Transaction>(number) else { return };
        let step = transaction.attempt.on_reply(reply);
        let may_retry =
            transaction.attempt.has_timestamp() && transaction.commands.refusals < REFUSALS_MAX;
        if reply.kind == ReplyKind::Busy && may_retry {
            self.retry_in_parallel(env, number, reply);
        } else {
            self.take_step(env, number, step);
        }
    }

    /// Releases all locks, and retries with a new timestamp. A sequential attempt would be safe
    /// too, but would make the shards refuse all later parallel ones on its keys in turn.
    fn retry_in_parallel(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        number: u64,
        refusal: ShardReply<'_>,
    ) {
        let Transaction { attempt, mut commands, parts, begun_at, .. } =
            self.end_transaction(env, number);
        assert!(attempt.is_aborted(), "commands that may have committed never run again");
        commands.refusals += 1;
        commands.requests = parts.into_iter().map(|part| part.request).collect();
        let Some(younger) = refusal.younger_timestamp() else {
            // The read of the whole shard waits for the locks that exist now.
            return self.delay(env, refusal.shard, commands, Self::begin_split);
        };
        // As with Lamport's clocks, a node that lags catches up.
        let caught_up = (younger + 1).saturating_sub(begun_at.0);
        self.timestamp_offset_micros = self.timestamp_offset_micros.max(caught_up);
        self.begin_split(env, commands);
    }

    /// Stores a shard's reply to one of the transaction's commands.
    pub(super) fn on_command_reply(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        number: u64,
        part: u32,
        reply: ShardReply<'_>,
    ) {
        if let Some(transaction) = self.work.get_mut::<Transaction>(number) {
            transaction.commands.store_reply(part as usize, reply.bytes);
            self.conclude(env, number);
        }
    }

    /// Stores the keyspace events of a prepare, which follow its vote.
    pub(super) fn on_events(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        let Some(transaction) = self.work.get_mut::<Transaction>(number) else { return };
        let Some(events) = read_report(reply.bytes) else {
            return self.take_step(env, number, Step::TimedOut(reply.shard));
        };
        transaction.events.insert(reply.shard, Some(events.into()));
        if transaction.attempt.is_locked() {
            self.take_step(env, number, Step::Locked);
        }
    }

    /// Carries out a step of the first phase.
    fn take_step(&mut self, env: &mut CoordinatorEnv<'_>, number: u64, step: Step<'_>) {
        let Some(transaction) = self.work.get_mut::<Transaction>(number) else { return };
        match step {
            Step::Wait => {}
            Step::Lock(shards) => {
                for shard in shards {
                    transaction.prepare(env, shard);
                }
            }
            Step::Locked if transaction.awaits_events() => {}
            // Close to the deadline, a sure abort serves the client better than an unknown outcome.
            Step::Locked if !transaction.commands.has_time_to_commit(env.facts) => {
                let error = errors::not_locked(env.facts, transaction.attempt.primary());
                self.fail_transaction(env, number, error.as_bytes());
            }
            Step::Locked => {
                let commit = transaction.commit(env);
                self.commit_pause.submit(env, commit);
            }
            Step::Committed => self.conclude(env, number),
            Step::Retry => self.retry_transaction(env, number),
            Step::TimedOut(shard) => {
                let error = errors::not_locked(env.facts, shard);
                self.fail_transaction(env, number, error.as_bytes());
            }
            Step::Failed(reply) => self.fail_transaction(env, number, reply),
        }
    }

    /// Answers the clients once the transaction is committed and all commands have replies.
    fn conclude(&mut self, env: &mut CoordinatorEnv<'_>, number: u64) {
        let Some(transaction) = self.work.get::<Transaction>(number) else { return };
        // A secondary shard's replies come from a dry run, and count only once the primary shard
        // has committed.
        if !transaction.attempt.is_committed() {
            return;
        }
        // The replies to the primary shard's parts follow its reply to `RUN`.
        if !transaction.has_all_replies() {
            return;
        }
        let Transaction { mut commands, results, .. } = self.end_transaction(env, number);
        let Results { mut replies, publications } = results.unwrap_or_default();
        // Only a commit below level 6 has left these.
        env.effects.push(Effect::Publish(publications));

        let batch_key = commands.batch_key.take();
        let mut empty_pops = Vec::new();
        for member in commands.into_all() {
            if member.expects_element && member.gather.is_null() {
                // The key has expired under its lock, and a later key may have an element. The pop
                // has changed nothing, and so may run again.
                empty_pops.push(Commands { is_sequential: true, ..member });
            } else {
                let replies = replies.take().unwrap_or_else(|| member.gather.answers());
                env.answer(member, replies);
            }
        }
        if let Some(batch_key) = batch_key {
            // These clients keep their turn before the clients that have waited meanwhile.
            self.queue_again(&batch_key, empty_pops);
            env.ended.push(batch_key);
        } else {
            for pop in empty_pops {
                self.begin_computation(env, pop);
            }
        }
    }

    /// Releases all locks and retries in shard order, which cannot deadlock.
    fn retry_transaction(&mut self, env: &mut CoordinatorEnv<'_>, number: u64) {
        let Transaction { attempt, mut commands, parts, results, .. } =
            self.end_transaction(env, number);
        assert!(attempt.is_aborted(), "commands that may have committed never run again");
        commands.is_sequential = true;
        if results.is_some() {
            // Without the locks the borrowed values may change, so the writes are void. Scripts may
            // take another path on the next values, and need other input.
            commands.scripts = ScriptInput::default();
            return self.begin_computation(env, commands);
        }
        let shards: Vec<ShardId> = attempt.participants().collect();
        self.attempt_split(env, &shards, commands, parts);
    }

    /// Ends a transaction's attempt, and gives all its clients this error.
    fn fail_transaction(&mut self, env: &mut CoordinatorEnv<'_>, number: u64, error: &[u8]) {
        let transaction = self.end_transaction(env, number);
        env.fail(transaction.commands, error);
    }

    /// Removes a transaction, and sends the decision of its attempt.
    fn end_transaction(&mut self, env: &mut CoordinatorEnv<'_>, number: u64) -> Transaction {
        let transaction: Transaction = self.work.take(number);
        self.send_decision(env, &transaction.attempt);
        transaction
    }
}
