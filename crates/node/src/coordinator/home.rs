//! Scripts and commands over several shards that can't be split, such as `ZRANGESTORE` (P16).
//!
//! Such a call runs in the log of its *home*, the shard of its largest values. The other shards
//! lock their keys and *lend* their values ([`loans`](super::loans)). The home's entry executes the
//! call and commits. The decision then carries the changed values back. So a call costs two commits
//! and the size of the lent values. A single command that only reads needs no locks
//! ([`super::validated_read`]).
//!
//! | the home replies that the call | so this node |
//! |---|---|
//! | lacks keys of other shards | keeps all locks, borrows these keys too, and calls again |
//! | may not wait for a locked key | releases all locks, waits for the home, and begins again |
//! | asks for `INFO` | releases all locks, gets the replies, and begins again |
//! | needs all keys, or lacks keys again and again | [locks all shards](super::borrow) |

use std::slice::Iter;

use flotilla_kv::command::{Spec, entry_of};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::execute::home_call::{HomeCall, HomeReply, Keys, TOO_MUCH};
use flotilla_kv::rare::Branch;
use flotilla_kv::scripts::{ScriptCall, ScriptNotes, ScriptReply, ScriptSetting};
use flotilla_kv::{Args, ArgsBuf};
use flotilla_shard::{Gate, ShardId};

use super::borrow::{EXTENSIONS_MAX, MissingInput, RESTARTS_FOR_RECEIVERS, TOO_MANY_KEYS};
use super::compat::KeyspaceQuery;
use super::first_phase::{FirstPhase, Step};
use super::loans::{KeyGroup, Loans, NoLoan};
use super::validated_read::{ReadPath, is_optimistic};
use super::{Commands, Coordinator, CoordinatorIo, Effect};
use crate::limits::{BORROWED_BYTES_MAX, RESTARTS_MAX};
use crate::requests::{CoordinatorRequest, ReplyKind, RequestKind, ShardReply, errors};

/// After this many refusals of its home, a call also locks the home's keys, in the order of shards.
/// A call that did so at once would make the calls behind it do the same, for ever.
const REFUSALS_MAX: u32 = 3;

/// The outcomes of a call's earlier attempts.
#[derive(Debug, Default)]
pub(super) struct HomeHistory {
    /// Whether the commands can't run at home, so that this node executes them.
    pub(super) runs_on_node: bool,
    /// The number of attempts in which a shard has refused to lend large values.
    moves: u32,
    /// The number of attempts that have found the home's keys locked.
    refusals: u32,
}

/// One attempt of a call.
#[derive(Debug)]
pub(super) struct CallAtHome {
    attempt: FirstPhase,
    commands: Commands,
    loans: Loans,
    /// The number of times that the home has asked for further keys.
    extensions: u32,
}

impl CallAtHome {
    /// Asks a shard to lock its keys and, unless it is the home, to lend their values.
    fn lock(&self, io: &mut CoordinatorIo<'_>, shard: ShardId) {
        let hold = self.attempt.hold(self.commands.client.watch_in(shard));
        let own = self.loans.at_home().filter(|group| group.shard == shard);
        let requests = std::iter::once((CoordinatorRequest::Lend, WHOLE_SHARD, hold))
            .chain(self.loans.requests(shard))
            .chain(own.flat_map(KeyGroup::locks));
        let (number, deadline) = (self.attempt.number(), self.commands.deadline);
        io.submit(RequestKind::Write, shard, number, requests, deadline);
    }

    /// Encodes the call; `None` if that is too long for a log entry.
    fn encode(&self) -> Option<ArgsBuf> {
        let Self { attempt, commands, loans, .. } = self;
        assert!(attempt.is_locked(), "a call runs only on locked values");
        assert!(loans.missing().is_empty(), "a call runs only with all lent values");
        let lenders = attempt.participants().filter(|shard| *shard != loans.home);
        let dumps: Vec<_> = lenders.map(|it| (it.0, loans.dump(|of| of == it))).collect();
        let requests = || commands.all().flat_map(|it| &it.requests);
        let scripts: Vec<_> = requests().map(|it| with_answers(it.args(), commands)).collect();
        let encoded = requests().zip(&scripts);
        let call = HomeCall {
            id: attempt.id(),
            home: loans.home.0,
            waits: attempt.may_primary_wait(),
            watch: commands.client.watch_in(loans.home),
            is_watched: !commands.client.watch.is_empty(),
            is_long: false,
            dumps: dumps.iter().map(|(shard, dump)| (*shard, &dump[..])).collect(),
            commands: encoded
                .map(|(it, script)| script.as_ref().map_or(it.args(), ArgsBuf::as_args))
                .collect(),
        };
        (call.bytes() <= BORROWED_BYTES_MAX).then(|| call.to_args())
    }
}

/// Adds the replies that earlier runs have lacked to a call of a script; `None` for other commands.
fn with_answers(args: Args<'_>, commands: &Commands) -> Option<ArgsBuf> {
    let (call, input) = (ScriptCall::of(args)?, &commands.scripts);
    let mut setting = ScriptSetting::of(args);
    setting.may_ask_for_receivers = input.restarts < RESTARTS_FOR_RECEIVERS;
    // A kill would also end the calls of the other clients.
    if !commands.batched.is_empty() {
        setting.forbid_trial();
    }
    setting.answers.extend(input.answers.iter().map(|(asked, it)| (asked.as_args(), &it[..])));
    Some(call.to_args_with(&setting).with_context_of(args))
}

impl Coordinator {
    /// Begins an attempt of commands in their home. Commands without keys have none.
    pub(super) fn begin_at_home(&mut self, io: &mut CoordinatorIo<'_>, mut commands: Commands) {
        let Some(loans) = self.loans_of(io, &commands) else {
            return self.begin_on_node(io, commands);
        };
        let (home, mut shards) = (loans.home, loans.missing());
        commands.reset();
        if !shards.is_empty() && is_optimistic(&commands) {
            return self.attempt_read(io, commands, ReadPath::Home(loans.into()));
        }
        // A watched key must not change between its check and the commit.
        shards.extend(commands.client.watch.keys().filter(|shard| **shard != home));
        // Locks in the healthy shards would stall their clients until the timeout.
        if let Some(shard) = io.unreachable_among(&shards).or(io.unreachable_among(&[home])) {
            return self.delay(io, shard, commands, Self::begin_computation);
        }
        shards
            .extend(Branch::HomeLocked.or(commands.home.refusals >= REFUSALS_MAX).then_some(home));
        shards.sort_unstable();
        shards.dedup();
        // A transaction that holds no locks yet may wait.
        let is_sequential = commands.is_sequential || shards.len() == 1;
        let id = io.cx.transaction_id(io.requests.next_number());
        let mut attempt = FirstPhase::borrow(id, home, shards, is_sequential);
        let step = attempt.advance();
        self.work.insert(id.number, CallAtHome { attempt, commands, loans, extensions: 0 });
        self.take_home_step(io, id.number, step);
    }

    fn loans_of(&self, io: &CoordinatorIo<'_>, commands: &Commands) -> Option<Loans> {
        let keys = [commands.declared_keys(), commands.scripts.extra_keys.clone()];
        let sizes = (&self.sizes, io.cx.last_now.time);
        Loans::new(io.cx.map.as_ref()?, keys, sizes, commands.home.moves)
    }

    /// Handles a shard's reply to `HOLD`, or its values.
    pub(super) fn on_lender_reply(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        number: u64,
        request: CoordinatorRequest,
        reply: ShardReply<'_>,
    ) {
        let Some(call) = self.work.get_mut::<CallAtHome>(number) else { return };
        let CoordinatorRequest::Loan(index) = request else {
            let step = call.attempt.on_reply(reply);
            return self.take_home_step(io, number, step);
        };
        let sizes = (&mut self.sizes, io.cx.last_now.time);
        if let Err(why) = call.loans.on_reply(index, reply.bytes, sizes) {
            let CallAtHome { attempt, commands, loans, .. } = self.work.take::<CallAtHome>(number);
            self.send_decision(io, &attempt);
            self.without_loan(io, commands, &loans, &why, reply);
        } else if call.attempt.is_locked() {
            self.take_home_step(io, number, Step::Locked);
        }
    }

    /// Moves a call to the shard whose values were too large, or else ends it with an error.
    pub(super) fn without_loan(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        mut commands: Commands,
        loans: &Loans,
        why: &NoLoan,
        reply: ShardReply<'_>,
    ) {
        let (home, is_unlimited) = (loans.home, loans.is_unlimited());
        commands.home.moves += 1;
        let stays = || self.loans_of(io, &commands).is_some_and(|next| next.home == home);
        match reply.kind {
            ReplyKind::Uncertain => io.fail(commands, errors::not_locked(io.cx, reply.shard)),
            _ if reply.is_error() => io.fail(commands, reply.bytes),
            _ if *why == NoLoan::Error || (is_unlimited && stays()) => io.fail(commands, TOO_MUCH),
            _ => self.begin_computation(io, commands),
        }
    }

    fn take_home_step(&mut self, io: &mut CoordinatorIo<'_>, number: u64, step: Step<'_>) {
        let Some(call) = self.work.get_mut::<CallAtHome>(number) else { return };
        let error = match step {
            Step::Wait | Step::Committed => return,
            Step::Lock(shards) => return shards.iter().for_each(|shard| call.lock(io, *shard)),
            // A shard's values follow its grant.
            Step::Locked if !call.loans.missing().is_empty() => return,
            // Close to the deadline, a sure abort serves the client better than an unknown outcome.
            Step::Locked if !call.commands.has_time_to_commit(io.cx) => {
                Some(errors::not_locked(io.cx, call.loans.home).into_bytes())
            }
            Step::Locked
                if !call.commands.batched.is_empty() && Branch::BatchSplits.is_forced() =>
            {
                return self.run_alone(io, number);
            }
            Step::Locked => {
                if let Some(args) = call.encode() {
                    call.attempt.call_primary();
                    let request = [(CoordinatorRequest::Compute, WHOLE_SHARD, args)];
                    let (home, deadline) = (call.loans.home, call.commands.deadline);
                    return io.submit(RequestKind::Write, home, number, request, deadline);
                }
                if !call.commands.batched.is_empty() {
                    return self.run_alone(io, number);
                }
                call.commands.home.runs_on_node = true;
                None
            }
            Step::Retry => {
                assert!(
                    call.attempt.is_aborted(),
                    "a call that may have committed never runs again"
                );
                call.commands.is_sequential = true;
                if call.extensions > 0 {
                    // Only the order of shards lets the call wait for the keys that it has found.
                    call.commands.home.refusals = REFUSALS_MAX;
                }
                None
            }
            Step::TimedOut(shard) => Some(errors::not_locked(io.cx, shard).into_bytes()),
            Step::Failed(reply) => Some(reply.to_vec()),
        };
        let Some(commands) = self.end_call(io, number) else { return };
        match error {
            Some(error) => io.fail(commands, error),
            None => self.begin_computation(io, commands),
        }
    }

    /// Handles the home's reply to a call.
    pub(super) fn on_home_reply(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        let Some(call) = self.work.get_mut::<CallAtHome>(number) else { return };
        let step = match HomeReply::read(reply.bytes) {
            None => {
                // Only a refusal proves that no log has the call.
                if reply.kind != ReplyKind::Refused {
                    call.attempt.doubt();
                }
                Step::Failed(reply.bytes)
            }
            Some(HomeReply::Committed { replies, results }) => {
                call.attempt.commit(results);
                let Some(commands) = self.end_call(io, number) else { return };
                let mut replies = replies.iter();
                return commands.into_all().for_each(|it| answer(io, it, &mut replies));
            }
            Some(HomeReply::Aborted) => Step::Retry,
            Some(HomeReply::Busy(keys)) => return self.wait_for_home(io, number, keys),
            // The need or the error of one call must not reach the other clients.
            Some(_) if !call.commands.batched.is_empty() => return self.run_alone(io, number),
            Some(HomeReply::Lacks(keys)) => return self.extend(io, number, keys),
            Some(HomeReply::Asks(questions)) => {
                let Some(commands) = self.end_call(io, number) else { return };
                return self.restart(io, commands, missing_replies(questions));
            }
            Some(HomeReply::Failed(error)) => {
                return self.take_home_step(io, number, Step::Failed(&error));
            }
            Some(HomeReply::NeedsAllKeys) => {
                call.commands.is_exclusive = io.cx.has(Gate::ExclusiveCalls);
                call.commands.home.runs_on_node = true;
                Step::Retry
            }
        };
        self.take_home_step(io, number, step);
    }

    /// Begins each of the calls that have shared an attempt by itself.
    fn run_alone(&mut self, io: &mut CoordinatorIo<'_>, number: u64) {
        for commands in self.end_call(io, number).into_iter().flat_map(Commands::into_all) {
            self.begin_computation(io, commands);
        }
    }

    /// Borrows further keys. The attempt keeps its locks, so that the next run finds the same keys.
    fn extend(&mut self, io: &mut CoordinatorIo<'_>, number: u64, keys: Keys) {
        let (Some(call), Some(map)) = (self.work.get_mut::<CallAtHome>(number), &io.cx.map) else {
            return;
        };
        call.extensions += 1;
        call.commands.scripts.extra_keys.clone_from(&keys);
        call.loans.add(map, keys);
        let shards = call.loans.missing();
        if let Some(shard) = io.unreachable_among(&shards) {
            let Some(commands) = self.end_call(io, number) else { return };
            return self.delay(io, shard, commands, Self::begin_computation);
        }
        call.commands.is_exclusive =
            call.extensions > EXTENSIONS_MAX && io.cx.has(Gate::ExclusiveCalls);
        let step = if call.commands.is_exclusive {
            Step::Retry
        } else if call.extensions > RESTARTS_MAX {
            Step::Failed(TOO_MANY_KEYS)
        } else {
            call.attempt.extend(shards)
        };
        self.take_home_step(io, number, step);
    }

    /// Begins a call again, once the requests ahead of it have left the home's lock queue.
    fn wait_for_home(&mut self, io: &mut CoordinatorIo<'_>, number: u64, keys: Keys) {
        let (Some(call), Some(map)) = (self.work.get_mut::<CallAtHome>(number), &io.cx.map) else {
            return;
        };
        if !keys.is_empty() {
            call.commands.scripts.extra_keys.clone_from(&keys);
        }
        call.loans.add(map, keys);
        call.commands.home.refusals += 1;
        let locks_home = call.commands.home.refusals >= REFUSALS_MAX;
        call.commands.is_sequential |= locks_home;
        let (home, own) = (call.loans.home, call.loans.at_home().last());
        let read = own.filter(|_| !locks_home).map(|it| it.mark(CoordinatorRequest::Reachability));
        let Some(commands) = self.end_call(io, number) else { return };
        match read {
            Some(read) => self.delay_until(io, (home, read), commands, Self::begin_computation),
            None => self.begin_computation(io, commands),
        }
    }

    /// Removes a call and sends its decision.
    fn end_call(&mut self, io: &mut CoordinatorIo<'_>, number: u64) -> Option<Commands> {
        let CallAtHome { attempt, commands, .. } = self.work.remove::<CallAtHome>(number)?;
        self.send_decision(io, &attempt);
        Some(commands)
    }
}

/// Sorts a script's questions into those for all shards and those for this node.
fn missing_replies(questions: Vec<ArgsBuf>) -> MissingInput {
    let mut missing = MissingInput::default();
    for args in questions {
        match entry_of(args.as_args()).and_then(Spec::merge_of_shards) {
            Some(combine) => missing.query = Some(KeyspaceQuery { args, combine }),
            None => missing.notes.questions.push(args),
        }
    }
    missing
}

/// Answers the client of a committed call, and passes on its scripts' notes and messages.
fn answer(io: &mut CoordinatorIo<'_>, mut commands: Commands, replies: &mut Iter<'_, Vec<u8>>) {
    let (mut notes, mut messages) = (ScriptNotes::default(), Vec::new());
    for (part, reply) in (0..commands.requests.len()).zip(replies) {
        if let ScriptReply::Done(done) = notes.take_from(reply) {
            messages.extend(done.to_publish);
            commands.gather.answer(part, &done.reply);
        }
    }
    io.effects.push(Effect::Notes(commands.client.conn, notes));
    io.effects.push(Effect::Publish(messages));
    let replies = commands.gather.answers();
    io.answer(commands, replies);
}
