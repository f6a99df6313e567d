//! Drives a transaction whose writes are known through its [first phase](super::first_phase).

use flotilla_kv::KeyEvent;
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::scripts::Message;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::commands::ScriptInput;
use super::first_phase::{FirstPhase, Step};
use super::{Commands, Coordinator, CoordinatorIo, Effect, Outgoing, shards_of};
use crate::requests::{CoordinatorRequest, Request, RequestKind, ShardReply, errors};

/// A client's transaction and the progress of its current attempt.
#[derive(Debug)]
pub(super) struct Transaction {
    attempt: FirstPhase,
    commands: Commands,
    /// The requests that the shards execute, each with the part of the gather that gets its reply.
    parts: Vec<(u32, Request)>,
    /// Set if the transaction writes back the results of a computation.
    results: Option<Results>,
}

/// The results of a computation that count only once its writes are committed.
#[derive(Debug, Default)]
pub(super) struct Results {
    /// The client's replies, unless the shards supply them.
    pub(super) replies: Option<Vec<Vec<u8>>>,
    /// The messages of scripts.
    pub(super) to_publish: Vec<Message>,
    pub(super) events: Vec<KeyEvent>,
}

impl Transaction {
    pub(super) fn new(
        attempt: FirstPhase,
        commands: Commands,
        parts: Vec<(u32, Request)>,
        results: Option<Results>,
    ) -> Self {
        Self { attempt, commands, parts, results }
    }

    /// Sends a shard its commands, behind `HOLD` or `RUN`.
    fn send(&self, io: &mut CoordinatorIo<'_>, shard: ShardId, first: Outgoing, deadline: Time) {
        let own = self.parts.iter().filter(|(_, request)| request.shard == shard);
        let own =
            own.map(|(part, it)| (CoordinatorRequest::Command(*part), it.slot, it.args().into()));
        let requests = std::iter::once(first).chain(own);
        io.submit(RequestKind::Write, shard, self.attempt.number(), requests, deadline);
    }

    /// Asks a secondary to prepare.
    fn prepare(&self, io: &mut CoordinatorIo<'_>, shard: ShardId) {
        let hold = self.attempt.hold(self.commands.client.watch_in(shard));
        let hold = (CoordinatorRequest::Prepare, WHOLE_SHARD, hold);
        self.send(io, shard, hold, self.commands.deadline);
    }

    /// Asks the primary to commit.
    fn commit(&self, io: &mut CoordinatorIo<'_>) {
        // A blocked client must learn the primary's outcome, or a popped element could be lost.
        let is_blocked = self.commands.all().any(|it| io.callers.is_blocked(it.client.conn));
        let deadline = if is_blocked { Time::NEVER } else { self.commands.deadline };
        let primary = self.attempt.primary();
        let run = self.attempt.run(self.commands.client.watch_in(primary));
        self.send(io, primary, (CoordinatorRequest::Commit, WHOLE_SHARD, run), deadline);
    }
}

/// Moves the requests of commands and of their riders into one numbered list.
fn take_parts(commands: &mut Commands) -> Vec<(u32, Request)> {
    let mut requests = std::mem::take(&mut commands.requests);
    requests.extend(commands.batched.iter_mut().flat_map(|it| std::mem::take(&mut it.requests)));
    (0..).zip(requests).collect()
}

impl Coordinator {
    /// Begins a transaction in which each shard executes its own commands.
    pub(super) fn begin_split(&mut self, io: &mut CoordinatorIo<'_>, mut commands: Commands) {
        let shards = shards_of(&commands.requests, &commands.client.watch);
        if let Some(shard) = io.unreachable_among(&shards) {
            return self.delay(io, shard, commands, Self::begin_split);
        }
        let parts = take_parts(&mut commands);
        self.attempt_split(io, &shards, commands, parts);
    }

    /// Begins an attempt of a split transaction, under a new number.
    fn attempt_split(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        shards: &[ShardId],
        commands: Commands,
        parts: Vec<(u32, Request)>,
    ) {
        let Some(mut commands) = io.unless_outdated(commands) else { return };
        // A late abort of an earlier attempt must not release the locks of this one.
        let id = io.cx.transaction_id(io.requests.next_number());
        let attempt = FirstPhase::split(id, shards, commands.is_sequential);
        commands.reset();
        self.begin_transaction(io, Transaction::new(attempt, commands, parts, None));
    }

    /// Takes a transaction's first step.
    pub(super) fn begin_transaction(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        mut transaction: Transaction,
    ) {
        let number = transaction.attempt.number();
        let step = transaction.attempt.advance();
        self.work.insert(number, transaction);
        self.take_step(io, number, step);
    }

    /// Handles a shard's reply to `HOLD` or `RUN`.
    pub(super) fn on_vote(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        if let Some(transaction) = self.work.get_mut::<Transaction>(number) {
            let step = transaction.attempt.on_reply(reply);
            self.take_step(io, number, step);
        }
    }

    /// Stores a shard's reply to one of the transaction's commands.
    pub(super) fn on_command_reply(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        number: u64,
        part: u32,
        reply: ShardReply<'_>,
    ) {
        if let Some(transaction) = self.work.get_mut::<Transaction>(number) {
            transaction.commands.store_reply(part as usize, reply.bytes);
            self.conclude(io, number);
        }
    }

    fn take_step(&mut self, io: &mut CoordinatorIo<'_>, number: u64, step: Step<'_>) {
        let Some(transaction) = self.work.get::<Transaction>(number) else { return };
        let error = match step {
            Step::Wait => return,
            Step::Lock(shards) => return shards.iter().for_each(|it| transaction.prepare(io, *it)),
            // Close to the deadline, a sure abort serves the client better than an unknown outcome.
            Step::Locked if transaction.commands.has_time_to_commit(io.cx) => {
                return transaction.commit(io);
            }
            Step::Committed => return self.conclude(io, number),
            Step::Retry => return self.retry(io, number),
            Step::Locked => errors::not_locked(io.cx, transaction.attempt.primary()).into_bytes(),
            Step::TimedOut(shard) => errors::not_locked(io.cx, shard).into_bytes(),
            Step::Failed(reply) => reply.to_vec(),
        };
        if let Some(transaction) = self.end_attempt(io, number) {
            io.fail(transaction.commands, error);
        }
    }

    /// Answers the client once the transaction is committed and all commands have replies.
    fn conclude(&mut self, io: &mut CoordinatorIo<'_>, number: u64) {
        let Some(Transaction { attempt, commands, .. }) = self.work.get::<Transaction>(number)
        else {
            return;
        };
        // The replies arrive in the order of the commands, so the last rider's is missing longest.
        let is_complete = |it: &Commands| it.gather.is_complete();
        // A secondary's replies come from a dry run, and count only once the primary has committed.
        if !attempt.is_committed()
            || !commands.batched.iter().rev().chain([commands]).all(is_complete)
        {
            return;
        }
        let Some(Transaction { mut commands, results, .. }) = self.end_attempt(io, number) else {
            return;
        };
        let Results { mut replies, to_publish, events } = results.unwrap_or_default();
        io.cx.notifications.key_events.extend(events);
        io.effects.push(Effect::Publish(to_publish));
        let (batch_key, mut again) = (commands.batch_key.take(), Vec::new());
        for commands in commands.into_all() {
            if commands.expects_element && commands.gather.is_null() {
                // The key has expired under its lock, and a later key may have an element.
                again.push(Commands { is_sequential: true, ..commands });
            } else {
                let replies = replies.take().unwrap_or_else(|| commands.gather.answers());
                io.answer(commands, replies);
            }
        }
        if let Some(batch_key) = &batch_key {
            self.queue_again(batch_key, again);
        } else {
            for commands in again {
                self.begin_computation(io, commands);
            }
        }
        io.ended.extend(batch_key);
    }

    /// Releases all locks and retries in shard order, which cannot deadlock.
    pub(super) fn retry(&mut self, io: &mut CoordinatorIo<'_>, number: u64) {
        let Some(transaction) = self.end_attempt(io, number) else { return };
        let Transaction { attempt, mut commands, parts, results } = transaction;
        assert!(attempt.is_aborted(), "commands that may have committed never run again");
        commands.is_sequential = true;
        if results.is_some() {
            // The scripts may take another path on the next values.
            commands.scripts = ScriptInput::default();
            return self.begin_computation(io, commands);
        }
        let shards: Vec<ShardId> = attempt.participants().collect();
        self.attempt_split(io, &shards, commands, parts);
    }

    /// Removes a transaction, and sends the decision of its attempt.
    fn end_attempt(&mut self, io: &mut CoordinatorIo<'_>, number: u64) -> Option<Transaction> {
        let transaction = self.work.remove::<Transaction>(number)?;
        self.send_decision(io, &transaction.attempt);
        Some(transaction)
    }
}
