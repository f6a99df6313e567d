//! Trials: the leader alone runs a script that may never end, so that a client can kill it (P34).
//!
//! Replicas can't kill a script while they apply it: each would stop at another instruction. So an
//! entry gives its scripts a budget of instructions. If a command group spends its budget:
//!
//! 1. Every replica rolls the group back and *suspends* it: the group keeps its locks and its place
//!    in the lock queue.
//! 2. The leader executes the group speculatively, and rolls it back. This is the trial.
//! 3. The leader logs a verdict: all replicas run the group with a larger budget, or all fail it.
//!
//! Invariants: a trial changes no replicated state; a verdict affects only a suspended group.
//!
//! | bytes | field of a verdict |
//! |---|---|
//! | 1 | format, 4 |
//! | 2 | version of the command table (P12) |
//! | 8 | the group's place in the lock queue |
//! | 1 | 1: every replica runs the group; 0: the group fails |
//! | 8 + 8, or the rest | the trial's seed and the granted instructions, or the error reply |
//! | 8 | from level 6 on, after the instructions: the table's limit in a final grant, if any |
//!
//! A verdict does not advance the clock, so the script sees the time of its trial. A script that
//! takes another path all the same, and spends the granted instructions, is suspended again.

use super::metered::argument_bytes;
use flotilla_lua::Interrupt;

use super::Machine;
use super::answers::{AnswerSink, Answers};
use super::batch::Execution;
use super::groups::{Group, LockRequest};
use crate::args::{Args, Malformed, Reader};
use crate::command::{TABLE_VERSION, table_version};
use crate::entry::{Chunk, Grant, Origin};
use crate::execute::home_call::{HomeCall, HomeReply, commands_of, is_home_call, is_long_call};
use crate::execute::{Meter, WORK_PER_BYTE, charge};
use crate::level::Gate;
use crate::scripts::{
    Attempt, Budget, SHORT_INSTRUCTIONS_MAX, ScriptCall, is_long, is_script, is_suspended,
};
use crate::session::Position;
use crate::transactions::{LockQueue, QueuedGroup};

/// The first byte of a verdict's entry.
const FORMAT: u8 = 4;
/// A verdict grants this many times the instructions of its trial. The exact number would not do,
/// since the engine also stops a script whose next step might exceed the budget.
const BUDGET_FACTOR: u64 = 2;

/// A group with a long script that waits for its run or for a verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LongScript {
    /// The group's place in the lock queue.
    pub place: u64,
    /// The index of the entry that has brought the group.
    pub index: u64,
    /// The node of the script's client.
    pub node: u32,
    /// The origin and the seq of the group's first request.
    pub request: (Origin, u64),
    /// The SHA-1 of the group's first script.
    pub sha1: [u8; 20],
    /// The name of that script, if it is a function.
    pub function: Option<String>,
    /// Whether the group waits for a verdict.
    pub is_suspended: bool,
}

/// The leader's decision on a suspended group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrialVerdict {
    /// The trial has ended, and every replica repeats it.
    Run {
        /// The seed of the trial's random choices.
        seed: u64,
        /// The budget of the group's scripts.
        instructions: u64,
        /// The limit of the trial's final grant of memory, if it had one.
        table_bytes_max: Option<u64>,
    },
    /// The group never runs, and gets this error reply.
    Fail(Vec<u8>),
}

impl TrialVerdict {
    /// Encodes the entry for the group at `place`.
    pub fn to_entry(&self, place: u64, level: u8) -> Vec<u8> {
        let mut entry = vec![FORMAT];
        entry.extend(table_version(level.max(Gate::KillableScripts.level())).to_le_bytes());
        entry.extend(place.to_le_bytes());
        entry.push(u8::from(matches!(self, Self::Run { .. })));
        match self {
            Self::Run { seed, instructions, table_bytes_max } => {
                entry.extend(seed.to_le_bytes());
                entry.extend(instructions.to_le_bytes());
                entry.extend(table_bytes_max.iter().flat_map(|bytes| bytes.to_le_bytes()));
            }
            Self::Fail(error) => entry.extend(error),
        }
        entry
    }
}

/// The decoded entry of a verdict.
struct VerdictEntry {
    table_version: u16,
    place: u64,
    verdict: TrialVerdict,
}

impl VerdictEntry {
    fn read(entry: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(&entry[1..]);
        let table_version = reader.u16("version")?;
        let place = reader.u64("place")?;
        let verdict = if reader.u8("verdict")? == 0 {
            TrialVerdict::Fail(reader.take(reader.left(), "error")?.to_vec())
        } else {
            let seed = reader.u64("seed")?;
            let instructions = reader.u64("budget")?;
            let table_bytes_max = (reader.left() > 0).then(|| reader.u64("grant")).transpose()?;
            TrialVerdict::Run { seed, instructions, table_bytes_max }
        };
        Ok(Self { table_version, place, verdict })
    }
}

impl Machine {
    /// Whether scripts, or commands queued after them, wait for the next entry.
    #[inline]
    pub fn has_deferred(&self) -> bool {
        self.state.lock_queue().is_some_and(LockQueue::has_deferred)
    }

    /// The first suspended script, or else the long script that the next entry runs.
    pub fn long_script(&self) -> Option<LongScript> {
        let scripts = self.state.lock_queue()?.deferred().filter_map(|(place, waiting)| {
            let chunk = Chunk::validated(&waiting.group);
            let group: Group<'_> = chunk.commands().collect();
            // A call over several shards wraps its commands, and has its own flag for long work.
            let is_long_at_home = is_home_call(group[0].args) && is_long_call(group[0].args);
            let args = first_script(&group)?;
            if !is_long_at_home && !is_long(args) {
                return None;
            }
            let call = ScriptCall::of(args)?;
            Some(LongScript {
                place,
                index: LockQueue::index_of(place),
                node: chunk.head().origin.node,
                request: (chunk.head().origin, group[0].seq),
                sha1: call.sha1,
                function: call.function.map(str::to_owned),
                is_suspended: is_suspended(args),
            })
        });
        scripts.min_by_key(|script| !script.is_suspended)
    }

    /// Runs the group at `place` for at most `instructions`, or until `interrupt`, and undoes the
    /// run. The group may take `memory_bytes`, which must be `None` below feature level 6. Panics
    /// if the replicated state has changed all the same.
    pub fn try_script(
        &mut self,
        place: u64,
        level: u8,
        instructions: u64,
        memory_bytes: Option<u64>,
        interrupt: Interrupt,
    ) -> TrialVerdict {
        // An entry seeds its random choices with its index. The verdict carries this seed.
        let seed = self.applied_index + 1;
        let level = level.max(Gate::KillableScripts.level());
        let hash_before = self.state_hash();
        let budget = Budget::of(instructions, Some(interrupt));
        let table_bytes_max = memory_bytes.map(|bytes| self.bytes().saturating_add(bytes));
        let meter = final_meter(table_bytes_max);
        // A group that is gone spends nothing, and its verdict will run nothing.
        let used = self.run_trial(place, seed, level, budget, meter).unwrap_or_default();
        assert_eq!(self.state_hash(), hash_before, "a trial leaves the replicated state as it was");
        charge(used.spent * WORK_PER_BYTE);
        // Only a kill or a limit fails the group. A script's own error is an ordinary result.
        if let Some(error) = used.error {
            return TrialVerdict::Fail(error);
        }
        let instructions = BUDGET_FACTOR * used.spent + SHORT_INSTRUCTIONS_MAX;
        TrialVerdict::Run { seed, instructions, table_bytes_max }
    }

    /// Returns the used budget; `None` if the group or its session is gone.
    fn run_trial(
        &mut self,
        place: u64,
        seed: u64,
        level: u8,
        budget: Budget,
        meter: Meter,
    ) -> Option<Budget> {
        let QueuedGroup { locks, group, .. } = self.state.lock_queue()?.place(place)?.clone();
        let chunk = Chunk::validated(&group);
        let head = chunk.head();
        let group: Group<'_> = chunk.commands().collect();
        let session = self.sessions.session_mut(&head.origin)?;
        let ownership = &mut self.ownership;
        let moves = &mut *self.moves;
        let clock_ms = self.clock_ms;
        self.state.without_trace(seed, level, |state| {
            state.context.budget = budget;
            state.context.meter = meter;
            state.begin_request(argument_bytes(&group));
            let mut execution =
                Execution { state, ownership, moves, clock_ms, session, paused: None };
            if let Some(call) = HomeCall::of(group[0].args) {
                execution.try_call(&call, LockRequest { place, locks });
            } else {
                let checks_keys = true;
                let attempt = Attempt::new(level, checks_keys, place, locks);
                execution.state.context.attempt = Some(Box::new(attempt));
                // Neither the client nor its session gets the replies of a trial.
                let mut discarded = Answers::default();
                let is_answered = false;
                let mut sink = AnswerSink::new(&mut discarded, &head, is_answered);
                execution.execute_unrecorded(&group, level, &mut sink);
            }
            Some(std::mem::take(&mut state.context.budget))
        })
    }

    /// Applies a verdict. The commands after the group wait for the next entry and its clock.
    #[cold]
    pub(super) fn apply_verdict(
        &mut self,
        index: u64,
        entry: &[u8],
        is_answered: &dyn Fn(Origin) -> bool,
        answers: &mut Answers,
    ) {
        let VerdictEntry { table_version, place, verdict } =
            VerdictEntry::read(entry).expect("the leader writes well-formed entries");
        assert!(table_version <= TABLE_VERSION, "the entry's command table version is unknown");
        // The version of the command table is the feature level plus one.
        let level = table_version.saturating_sub(1) as u8;
        self.state.begin_entry(index, level);
        // Two leaders may each have logged a verdict. Only the first one counts.
        let Some(QueuedGroup { locks, group, .. }) = self.take_suspended(place) else { return };
        let chunk = Chunk::validated(&group);
        let head = chunk.head();
        let group: Group<'_> = chunk.commands().collect();
        // The node may have restarted or given the group up, which then must not run.
        if let Some(session) = self.sessions.session_mut(&head.origin)
            && matches!(session.position(group[group.len() - 1].seq), Position::New(_))
        {
            let Self { state, ownership, moves, clock_ms, .. } = self;
            let mut execution =
                Execution { state, ownership, moves, clock_ms: *clock_ms, session, paused: None };
            let mut sink = AnswerSink::new(answers, &head, is_answered(head.origin));
            execution.follow_verdict(&group, LockRequest { place, locks }, verdict, &mut sink);
        }
        self.state.transactions.lock_queue_mut().defer_runnable();
        self.state.transactions.drop_empty_lock_queue();
    }

    /// Removes the group at `place` from the lock queue, if the group waits only for a verdict.
    fn take_suspended(&mut self, place: u64) -> Option<QueuedGroup> {
        let queue = self.state.lock_queue()?;
        let (_, waiting) = queue.deferred().find(|(number, _)| *number == place)?;
        if !awaits_verdict(&Chunk::validated(&waiting.group).commands().collect()) {
            return None;
        }
        self.state.transactions.lock_queue_mut().remove(place)
    }
}

impl Execution<'_> {
    /// Runs or fails a suspended group, and records its replies in the session.
    fn follow_verdict(
        &mut self,
        group: &Group<'_>,
        request: LockRequest,
        verdict: TrialVerdict,
        sink: &mut AnswerSink<'_>,
    ) {
        match verdict {
            TrialVerdict::Run { seed, instructions, table_bytes_max } => {
                self.state.context.meter = final_meter(table_bytes_max);
                self.state.set_random_seed(seed);
                // Without an interrupt, the run ends at the same instruction on every replica.
                self.state.context.budget = Budget::of(instructions, None);
                self.set_writer(&group[0], false, sink);
                self.run_group(group, request, None, sink);
                self.state.keyspace.set_writer(None, false);
                // A group that was refused has not used its budget.
                self.state.context.budget = Budget::default();
            }
            // The coordinator of a call over several shards expects its own format of replies.
            TrialVerdict::Fail(error) if is_home_call(group[0].args) => {
                let reply = HomeReply::Failed(error);
                self.reply_to_group(group, |out| reply.write_to(out), sink);
            }
            TrialVerdict::Fail(error) => self.reply_to_group(group, |out| out.extend(&error), sink),
        }
    }
}

/// The meter of a trial, and of the run that repeats it.
fn final_meter(table_bytes_max: Option<u64>) -> Meter {
    Meter::new(table_bytes_max.map(|table_bytes_max| Grant { table_bytes_max, is_final: true }))
}

/// Whether an entry is a verdict.
#[inline]
pub(super) fn is_verdict(entry: &[u8]) -> bool {
    entry.first() == Some(&FORMAT)
}

/// Whether an entry is a verdict that runs its group.
pub(super) fn runs_script(entry: &[u8]) -> bool {
    is_verdict(entry)
        && VerdictEntry::read(entry)
            .is_ok_and(|entry| matches!(entry.verdict, TrialVerdict::Run { .. }))
}

/// Whether a group is suspended.
pub(super) fn awaits_verdict(group: &Group<'_>) -> bool {
    first_script(group).is_some_and(is_suspended)
}

/// The first call of a script in a group, also within a call over several shards.
fn first_script<'a>(group: &Group<'a>) -> Option<Args<'a>> {
    if is_home_call(group[0].args) {
        return commands_of(group[0].args).find(|args| is_script(*args));
    }
    group.iter().map(|command| command.args).find(|args| is_script(*args))
}
