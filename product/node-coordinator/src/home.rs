//! Scripts and commands over several shards that can't be split, such as `ZRANGESTORE` (P16).
//!
//! Such a call runs in the log of its home, the shard of its largest values. The other shards lock
//! their keys and lend their values ([`loans`](super::loans)). The home's entry executes the call
//! and commits. The decision then carries the changed values back. So a call costs two commits and
//! the size of the lent values. A single command that only reads needs no locks
//! ([`super::validated_read`]).
//!
//! | the home replies that the call | so this node |
//! |---|---|
//! | lacks keys of other shards | keeps all locks, borrows these keys too, and calls again |
//! | may not wait for a locked key | releases all locks, waits for the home, and begins again |
//! | needs replies from outside, as to `INFO` | releases all locks, gets them, and begins again |
//! | needs all keys, or lacks keys again and again | [locks all shards](super::at_origin) |
//!
//! The home is the primary shard of the [two-phase commit](super::first_phase). In each case of the
//! table, the call has changed no data.
//!
//! `HOLD` is the prepare, and the call replaces `RUN`, the primary shard's usual commit. To prevent
//! deadlocks, a call may wait in its home only if all secondary shards have lower shard numbers. In
//! a batch, the calls of several clients share one commit.
//!
//! Invariants: the home gets the call only while all lent values are locked; a call that may have
//! committed never runs again; the error of one call in a batch reaches no other client.

use std::slice::Iter;

use flotilla_kv::command::{Spec, entry_of};
use flotilla_kv::execute::home_call::{HomeCall, HomeReply, Keys, TOO_MUCH};
use flotilla_kv::rare::Branch;
use flotilla_kv::scripts::{ScriptCall, ScriptNotes, ScriptReply, ScriptSetting};
use flotilla_kv::{Args, ArgsBuf, Publication};
use flotilla_node_base::limits::BORROWED_BYTES_MAX;
use flotilla_node_requests::{CoordinatorRequest, ReplyKind, RequestKind, ShardReply, errors};
use flotilla_shard::ShardId;

use super::cut::Commit;
use super::first_phase::{FirstPhase, Step};
use super::loans::{KeyGroup, LoanError, Loans};
use super::restart::{MissingInput, RESTARTS_FOR_RECEIVERS};
use super::validated_read::{ReadPath, is_optimistic};
use super::{Commands, Coordinator, CoordinatorEnv, Effect, Outgoing};

/// The home *refuses* a call that finds its keys locked there and may not wait. After this many
/// refusals, a call also locks the home's keys, in the order of shards. Those locks make the home
/// refuse other calls. If one refusal were enough, each call on a hot key would force the next call
/// onto this slower path.
const REFUSALS_MAX: u32 = 3;

/// A script that has lacked keys this often locks all shards.
const EXTENSIONS_MAX: u32 = 6;

/// The outcomes of a call's earlier attempts.
#[derive(Debug, Default)]
pub(super) struct HomeHistory {
    /// Whether the commands can't run at home, so that this node executes them.
    pub(super) runs_on_node: bool,
    /// The number of attempts in which a shard has refused to lend large values.
    pub(super) home_changes: u32,
    /// The number of attempts that have found the home's keys locked.
    refusals: u32,
}

/// One attempt of a call.
#[derive(Debug)]
pub struct CallAtHome {
    attempt: FirstPhase,
    pub(super) commands: Commands,
    loans: Loans,
    /// The number of times that the home has asked for further keys.
    extensions: u32,
}

impl CallAtHome {
    /// Asks a shard to lock its keys and, unless it is the home, to lend their values.
    fn lock(&self, env: &mut CoordinatorEnv<'_>, shard: ShardId) {
        let hold = self.attempt.hold(self.commands.client.watch_in(shard));
        let home_keys = self.loans.at_home().filter(|group| group.shard == shard);
        let requests = std::iter::once(Outgoing::without_slot(CoordinatorRequest::Lend, hold))
            .chain(self.loans.requests(shard))
            .chain(home_keys.flat_map(KeyGroup::locks));
        env.submit(
            RequestKind::Write,
            shard,
            self.attempt.number(),
            requests,
            self.commands.deadline,
        );
    }

    /// Encodes the call; `None` if the call is too long for a log entry.
    fn encode(&self) -> Option<ArgsBuf> {
        let Self { attempt, commands, loans, .. } = self;
        assert!(attempt.is_locked(), "a call runs only on locked values");
        assert!(loans.missing().is_empty(), "a call runs only with all lent values");
        // A secondary shard that only checks a watch has an empty dump, since the home takes its
        // list of secondary shards from the dumps.
        let secondaries = attempt.participants().filter(|shard| *shard != loans.home);
        let dumps: Vec<_> = secondaries.map(|shard| (shard.0, loans.dump_of(shard))).collect();
        let requests = || commands.all().flat_map(|member| &member.requests);
        let scripts: Vec<_> =
            requests().map(|request| with_script_input(request.args(), commands)).collect();
        let encoded = requests().zip(&scripts).map(|(request, script)| match script {
            Some(script) => script.as_args(),
            None => request.args(),
        });
        let call = HomeCall {
            id: attempt.id(),
            home: loans.home.0,
            waits: attempt.may_primary_wait(),
            watch: commands.client.watch_in(loans.home),
            is_watched: !commands.client.watch.is_empty(),
            // Only the home decides that a call must run off the event loop.
            is_long: false,
            dumps: dumps.iter().map(|(shard, dump)| (*shard, &dump[..])).collect(),
            commands: encoded.collect(),
        };
        if call.bytes() > BORROWED_BYTES_MAX {
            return None;
        }
        Some(call.to_args())
    }
}

/// Adds the replies that earlier runs have lacked to a call of a script; `None` for other commands.
fn with_script_input(args: Args<'_>, commands: &Commands) -> Option<ArgsBuf> {
    let call = ScriptCall::of(args)?;
    let input = &commands.scripts;
    let mut setting = ScriptSetting::of(args);
    // `PUBLISH` replies with its number of receivers, and each new channel costs a restart.
    setting.may_ask_for_receivers = input.restarts < RESTARTS_FOR_RECEIVERS;
    // A client can kill a trial run (P34), which would also end the calls of the other clients.
    if commands.is_batch() {
        setting.forbid_trial();
    }
    setting
        .answers
        .extend(input.answers.iter().map(|(asked, reply)| (asked.as_args(), &reply[..])));
    Some(call.to_args_with(&setting).with_context_of(args))
}

impl Coordinator {
    /// Begins an attempt of commands in their home.
    pub(super) fn begin_at_home(&mut self, env: &mut CoordinatorEnv<'_>, mut commands: Commands) {
        let Some(loans) = self.loans_of(env, &commands) else {
            // Commands without keys have no home, and have come here for the keys of all shards.
            return self.begin_on_node(env, Commands { is_exclusive: true, ..commands });
        };
        let home = loans.home;
        let mut shards = loans.missing();
        commands.reset();
        // A read can validate the lent values afterwards, and needs no locks.
        if !shards.is_empty() && is_optimistic(&commands) {
            return self.attempt_read(env, commands, ReadPath::Home(loans.into()));
        }
        // A watched key must not change between its check and the commit.
        shards.extend(commands.client.watch.keys().filter(|shard| **shard != home));
        // Locks in the healthy shards would stall their clients until the timeout.
        if let Some(shard) = env.unreachable_among(&shards).or(env.unreachable_among(&[home])) {
            return self.delay(env, shard, commands, Self::begin_computation);
        }
        // Without a position in the home's lock queue, a call on busy keys could starve.
        // The simulator may force a `Branch`, to test a rare path.
        if Branch::HomeLocked.or(commands.home.refusals >= REFUSALS_MAX) {
            shards.push(home);
        }
        shards.sort_unstable();
        shards.dedup();
        // With a single shard the attempt holds no lock while it waits, and can't deadlock.
        let is_sequential = commands.is_sequential || shards.len() == 1;
        let id = env.new_attempt_id();
        let mut attempt = FirstPhase::new(id, home, shards, is_sequential);
        let step = attempt.advance();
        self.work.insert(id.number, CallAtHome { attempt, commands, loans, extensions: 0 });
        self.take_home_step(env, id.number, step);
    }

    /// Chooses the home of commands by the sizes that this node knows now.
    fn loans_of(&self, env: &CoordinatorEnv<'_>, commands: &Commands) -> Option<Loans> {
        Loans::new(env.facts.map.as_ref()?, commands, &self.sizes, env.facts.last_now.time)
    }

    /// Handles a shard's reply to `HOLD`.
    pub(super) fn on_lender_vote(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        let Some(call) = self.work.get_mut::<CallAtHome>(number) else { return };
        let step = call.attempt.on_reply(reply);
        self.take_home_step(env, number, step);
    }

    /// Handles a shard's reply with the values of the key group `index`.
    pub(super) fn on_loan(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        number: u64,
        index: u32,
        reply: ShardReply<'_>,
    ) {
        let Some(call) = self.work.get_mut::<CallAtHome>(number) else { return };
        let now = env.facts.last_now.time;
        if let Err(error) = call.loans.on_reply(index, reply.bytes, &mut self.sizes, now) {
            let commands = self.end_call(env, number);
            self.on_loan_error(env, commands, error, reply);
        } else if call.attempt.is_locked() {
            self.call_home(env, number);
        }
    }

    /// Moves a call to the shard whose values were too large, or else ends the call with an error.
    pub(super) fn on_loan_error(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        mut commands: Commands,
        error: LoanError,
        reply: ShardReply<'_>,
    ) {
        // The call can't have committed, so the client must not hear that the outcome is unknown.
        if reply.kind == ReplyKind::Uncertain {
            return env.fail(commands, errors::not_locked(env.facts, reply.shard));
        }
        if reply.is_error() {
            return env.fail(commands, reply.bytes);
        }
        commands.home.home_changes += 1;
        let is_final = match error {
            LoanError::LargerThanHome => false,
            // With the same home, the next attempt would ask for the same values.
            LoanError::AboveLimit { home } => {
                self.loans_of(env, &commands).is_some_and(|next| next.home == home)
            }
            LoanError::SumAboveLimit | LoanError::NoValues => true,
        };
        if is_final {
            env.fail(commands, TOO_MUCH);
        } else {
            self.begin_computation(env, commands);
        }
    }

    fn take_home_step(&mut self, env: &mut CoordinatorEnv<'_>, number: u64, step: Step<'_>) {
        let Some(call) = self.work.get::<CallAtHome>(number) else { return };
        match step {
            // A call sends no `RUN`: `on_home_reply` learns of the commit.
            Step::Wait | Step::Committed => {}
            Step::Lock(shards) => {
                for shard in shards {
                    call.lock(env, shard);
                }
            }
            Step::Locked => self.call_home(env, number),
            Step::Retry => self.retry_call(env, number),
            Step::TimedOut(shard) => {
                let error = errors::not_locked(env.facts, shard);
                self.fail_call(env, number, error.as_bytes());
            }
            Step::Failed(reply) => self.fail_call(env, number, reply),
        }
    }

    /// Sends a call that holds all its locks to its home.
    fn call_home(&mut self, env: &mut CoordinatorEnv<'_>, number: u64) {
        let Some(call) = self.work.get_mut::<CallAtHome>(number) else { return };
        let home = call.loans.home;
        // A shard's values follow its reply to `HOLD`, and `on_loan` then comes here again.
        if !call.loans.missing().is_empty() {
            return;
        }
        // Close to the deadline, a sure abort serves the client better than an unknown outcome.
        if !call.commands.has_time_to_commit(env.facts) {
            let error = errors::not_locked(env.facts, home);
            return self.fail_call(env, number, error.as_bytes());
        }
        if call.commands.is_batch() && Branch::BatchSplits.is_forced() {
            return self.split_batch(env, number);
        }
        match call.encode() {
            Some(args) => {
                // A home that lacks keys locks those that the call has used so far.
                call.attempt.expect_locks_in_primary();
                let requests = vec![Outgoing::without_slot(CoordinatorRequest::Compute, args)];
                let deadline = call.commands.deadline;
                self.commit_pause.submit(env, Commit { primary: home, number, requests, deadline });
            }
            // Each call by itself may fit into an entry.
            None if call.commands.is_batch() => self.split_batch(env, number),
            // If this node executes the call, only the changed values go into the logs.
            None => {
                let mut commands = self.end_call(env, number);
                commands.home.runs_on_node = true;
                self.begin_computation(env, commands);
            }
        }
    }

    /// Handles the home's reply to a call.
    pub(super) fn on_home_reply(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        let Some(call) = self.work.get_mut::<CallAtHome>(number) else { return };
        let Some(outcome) = HomeReply::read(reply.bytes) else {
            // Only a refusal proves that no log has the call. After any other error, an abort could
            // undo the lenders' half of a committed call.
            if reply.kind != ReplyKind::Refused {
                call.attempt.record_unknown_outcome();
            }
            return self.fail_call(env, number, reply.bytes);
        };
        match outcome {
            HomeReply::Committed { replies, results } => {
                call.attempt.record_commit(results);
                let mut replies = replies.iter();
                for member in self.end_call(env, number).into_all() {
                    answer(env, member, &mut replies);
                }
            }
            // Recovery has aborted the attempt, so the lent values may no longer be locked.
            HomeReply::Aborted => self.retry_call(env, number),
            HomeReply::Busy(keys) => self.wait_for_home(env, number, keys),
            // Each of the remaining outcomes belongs to one call, and must not reach other clients.
            _ if call.commands.is_batch() => self.split_batch(env, number),
            HomeReply::Lacks(keys) => self.extend(env, number, keys),
            HomeReply::Asks(questions) => {
                let commands = self.end_call(env, number);
                self.restart(env, commands, missing_replies(questions));
            }
            HomeReply::Failed(error) => self.fail_call(env, number, &error),
            HomeReply::NeedsAllKeys => {
                call.commands.is_exclusive = true;
                self.retry_call(env, number);
            }
        }
    }

    /// Aborts the attempt of a batch, and begins each of its calls by itself.
    fn split_batch(&mut self, env: &mut CoordinatorEnv<'_>, number: u64) {
        for member in self.end_call(env, number).into_all() {
            self.begin_computation(env, member);
        }
    }

    /// Borrows further keys. The attempt keeps its locks, so that the next run finds the same keys.
    fn extend(&mut self, env: &mut CoordinatorEnv<'_>, number: u64, keys: Keys) {
        let Some(call) = self.work.get_mut::<CallAtHome>(number) else { return };
        let Some(map) = &env.facts.map else { return };
        call.extensions += 1;
        // A later attempt borrows these keys from the start.
        call.commands.scripts.extra_keys.clone_from(&keys);
        call.loans.add(map, keys);
        let shards = call.loans.missing();
        // The locks so far would stall other clients until the timeout.
        if let Some(shard) = env.unreachable_among(&shards) {
            let commands = self.end_call(env, number);
            return self.delay(env, shard, commands, Self::begin_computation);
        }
        // A script that follows a chain of keys would run again for each key.
        if call.extensions > EXTENSIONS_MAX {
            call.commands.is_exclusive = true;
            return self.retry_call(env, number);
        }
        let step = call.attempt.extend(shards);
        self.take_home_step(env, number, step);
    }

    /// Releases all locks, and begins a call again once the earlier requests have left the home's
    /// lock queue. The refused run has found the undeclared `keys`.
    fn wait_for_home(&mut self, env: &mut CoordinatorEnv<'_>, number: u64, keys: Keys) {
        let Some(call) = self.work.get_mut::<CallAtHome>(number) else { return };
        let Some(map) = &env.facts.map else { return };
        if !keys.is_empty() {
            call.commands.scripts.extra_keys.clone_from(&keys);
        }
        call.loans.add(map, keys);
        call.commands.home.refusals += 1;
        let home = call.loans.home;
        let read = if call.commands.home.refusals >= REFUSALS_MAX {
            // The next attempt itself waits in the home's lock queue.
            call.commands.is_sequential = true;
            None
        } else {
            // A read of the keys that were added last returns once their locks are released.
            call.loans
                .at_home()
                .last()
                .map(|group| group.version_read(CoordinatorRequest::Reachability))
        };
        let commands = self.end_call(env, number);
        match read {
            Some(read) => self.delay_until(env, home, read, commands, Self::begin_computation),
            None => self.begin_computation(env, commands),
        }
    }

    /// Releases all locks and retries in shard order, which cannot deadlock.
    fn retry_call(&mut self, env: &mut CoordinatorEnv<'_>, number: u64) {
        let Some(call) = self.work.get_mut::<CallAtHome>(number) else { return };
        assert!(call.attempt.is_aborted(), "a call that may have committed never runs again");
        call.commands.is_sequential = true;
        if call.extensions > 0 {
            // The next attempt locks the home too: only the order of shards lets the call wait for
            // the keys that it has found.
            call.commands.home.refusals = REFUSALS_MAX;
        }
        let commands = self.end_call(env, number);
        self.begin_computation(env, commands);
    }

    fn fail_call(&mut self, env: &mut CoordinatorEnv<'_>, number: u64, error: &[u8]) {
        let commands = self.end_call(env, number);
        env.fail(commands, error);
    }

    /// Removes a call, and sends the decision of its attempt.
    fn end_call(&mut self, env: &mut CoordinatorEnv<'_>, number: u64) -> Commands {
        let CallAtHome { attempt, commands, .. } = self.work.take(number);
        self.send_decision(env, &attempt);
        commands
    }
}

/// Sorts a script's questions into those for all shards and those for this node.
fn missing_replies(questions: Vec<ArgsBuf>) -> MissingInput {
    let mut missing = MissingInput::default();
    for args in questions {
        if entry_of(args.as_args()).and_then(Spec::merge_of_shards).is_some() {
            missing.needs_all_keys = true;
        } else {
            missing.notes.questions.push(args);
        }
    }
    missing
}

/// Answers the client of a committed call, and passes on its scripts' notes and messages.
fn answer(env: &mut CoordinatorEnv<'_>, mut commands: Commands, replies: &mut Iter<'_, Vec<u8>>) {
    let mut notes = ScriptNotes::default();
    let mut messages = Vec::new();
    for (part, reply) in (0..commands.requests.len()).zip(replies) {
        if let ScriptReply::Done(done) = notes.take_from(reply) {
            messages.extend(done.to_publish.into_iter().map(Publication::Message));
            commands.gather.answer(part, &done.reply);
        }
    }
    env.effects.push(Effect::Notes(commands.client.conn, notes));
    env.effects.push(Effect::Publish(messages));
    let replies = commands.gather.answers();
    env.answer(commands, replies);
}
