//! Trials: the leader alone runs a script that may never end, so that a client can kill it (P34).
//!
//! A long script that spends its budget is rolled back and *suspended*: its group keeps its place
//! and its locks in the lock queue. The leader tries the group on its own table and undoes the run.
//! An entry of its own then carries the *verdict*:
//!
//! | bytes | field of a verdict |
//! |---|---|
//! | 1 | format, 4 |
//! | 2 | version of the command table (P12) |
//! | 8 | the group's place in the lock queue |
//! | 1 | 1: every replica runs the group; 0: the group fails |
//! | 8 + 8, or the rest | the trial's seed and the granted instructions, or the error reply |
//!
//! A verdict does not advance the clock, so the script sees the time of its trial. A script that
//! takes another path all the same, and spends the granted instructions, is suspended again.

use flotilla_lua::Interrupt;
use flotilla_shard::Gate;

use super::Machine;
use super::answers::{AnswerSink, Answers};
use super::batch::Execution;
use super::groups::{Group, LockRequest};
use crate::args::{Args, Malformed, Reader};
use crate::command::{TABLE_VERSION, table_version};
use crate::entry::{Chunk, Origin};
use crate::execute::home_call::{HomeCall, HomeReply, commands_of, is_home_call, is_long_call};
use crate::scripts::{
    Attempt, Budget, SHORT_INSTRUCTIONS_MAX, ScriptCall, is_long, is_script, is_suspended,
};
use crate::session::Position;
use crate::transactions::{LockQueue, Place};

const FORMAT: u8 = 4;

/// A group with a long script that waits for its run or for a verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LongScript {
    /// The group's place in the lock queue.
    pub place: u64,
    /// The index of the entry that has brought the group.
    pub index: u64,
    /// The node of the script's client.
    pub node: u32,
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
            Self::Run { seed, instructions } => {
                entry.extend([seed, instructions].iter().flat_map(|it| it.to_le_bytes()));
            }
            Self::Fail(error) => entry.extend(error),
        }
        entry
    }

    /// Decodes an entry into its table version, place and verdict.
    fn read(entry: &[u8]) -> Result<(u16, u64, Self), Malformed> {
        let mut reader = Reader::new(&entry[1..]);
        let (version, place) = (reader.u16("version")?, reader.u64("place")?);
        let verdict = match reader.u8("verdict")? {
            0 => Self::Fail(reader.take(reader.left(), "error")?.to_vec()),
            _ => Self::Run { seed: reader.u64("seed")?, instructions: reader.u64("budget")? },
        };
        Ok((version, place, verdict))
    }
}

impl Machine {
    /// Whether scripts, or commands behind them, wait for the next entry.
    #[doc(hidden)]
    #[inline]
    pub fn has_deferred(&self) -> bool {
        self.state.lock_queue().is_some_and(LockQueue::has_deferred)
    }

    /// The first suspended script, or else the long script that the next entry runs.
    #[doc(hidden)]
    pub fn long_script(&self) -> Option<LongScript> {
        let scripts = self.state.lock_queue()?.deferred().filter_map(|(place, waiting)| {
            let chunk = Chunk::validated(&waiting.group);
            let group: Group<'_> = chunk.commands().collect();
            let is_long_at_home = is_home_call(group[0].args) && is_long_call(group[0].args);
            let args = first_script(&group).filter(|it| is_long_at_home || is_long(*it))?;
            let call = ScriptCall::of(args)?;
            Some(LongScript {
                place,
                index: LockQueue::index_of(place),
                node: chunk.head().origin.node,
                sha1: call.sha1,
                function: call.function.map(str::to_owned),
                is_suspended: is_suspended(args),
            })
        });
        scripts.min_by_key(|script| !script.is_suspended)
    }

    /// Runs the group at `place` for at most `instructions`, or until `interrupt`, and undoes the
    /// run. Panics if the replicated state has changed all the same.
    #[doc(hidden)]
    pub fn try_script(
        &mut self,
        place: u64,
        level: u8,
        instructions: u64,
        interrupt: Interrupt,
    ) -> TrialVerdict {
        let (seed, hash) = (self.applied_index + 1, self.state_hash());
        let budget = Budget::of(instructions, Some(interrupt));
        let budget = self
            .run_trial(place, (seed, level.max(Gate::KillableScripts.level())), budget)
            .unwrap_or_default();
        assert_eq!(self.state_hash(), hash, "a trial leaves the replicated state as it was");
        // The engine also stops a script whose next step might exceed the budget.
        let instructions = 2 * budget.spent + SHORT_INSTRUCTIONS_MAX;
        budget.error.map_or(TrialVerdict::Run { seed, instructions }, TrialVerdict::Fail)
    }

    /// Returns the used budget; `None` if the group or its session is gone.
    fn run_trial(
        &mut self,
        place: u64,
        (seed, level): (u64, u8),
        budget: Budget,
    ) -> Option<Budget> {
        let Place { locks, group, .. } = self.state.lock_queue()?.place(place)?.clone();
        let chunk = Chunk::validated(&group);
        let (head, group): (_, Group<'_>) = (chunk.head(), chunk.commands().collect());
        let session = self.sessions.session_mut(&head.origin)?;
        let (ownership, moves, clock_ms) = (&mut self.ownership, &mut *self.moves, self.clock_ms);
        self.state.without_trace(seed, level, |state| {
            state.context.budget = budget;
            let mut at = Execution { state, ownership, moves, clock_ms, session };
            if let Some(call) = HomeCall::of(group[0].args) {
                at.try_call(&call, LockRequest { place, locks });
            } else {
                at.state.context.attempt = Some(Box::new(Attempt::new(level, true, place, locks)));
                let mut answers = Answers::default();
                at.execute_unrecorded(
                    &group,
                    level,
                    &mut AnswerSink::new(&mut answers, &head, false),
                );
            }
            Some(std::mem::take(&mut state.context.budget))
        })
    }

    /// Applies a verdict. The commands behind the group wait for the next entry and its clock.
    #[cold]
    pub(super) fn apply_verdict(
        &mut self,
        index: u64,
        entry: &[u8],
        is_answered: &dyn Fn(Origin) -> bool,
        answers: &mut Answers,
    ) {
        let (version, place, verdict) =
            TrialVerdict::read(entry).expect("the leader writes well-formed entries");
        assert!(version <= TABLE_VERSION, "the entry's command table version is unknown");
        self.state.begin_entry(index, version.saturating_sub(1) as u8);
        // Two leaders may each have logged a verdict. Only the first one counts.
        let Some(Place { locks, group, .. }) = self.take_suspended(place) else { return };
        let chunk = Chunk::validated(&group);
        let (head, group): (_, Group<'_>) = (chunk.head(), chunk.commands().collect());
        // The node may have restarted or given the group up, which then must not run.
        if let Some(session) = self.sessions.session_mut(&head.origin)
            && matches!(session.position(group[group.len() - 1].seq), Position::New(_))
        {
            let Self { state, ownership, moves, clock_ms, .. } = self;
            let mut at = Execution { state, ownership, moves, clock_ms: *clock_ms, session };
            let mut sink = AnswerSink::new(answers, &head, is_answered(head.origin));
            at.follow_verdict(&group, LockRequest { place, locks }, verdict, &mut sink);
        }
        self.state.transactions.lock_queue_mut().defer_runnable();
        self.state.transactions.drop_empty_lock_queue();
    }

    /// Removes the group at `place` from the lock queue, if the group waits only for a verdict.
    fn take_suspended(&mut self, place: u64) -> Option<Place> {
        let (_, waiting) = self.state.lock_queue()?.deferred().find(|(it, _)| *it == place)?;
        let is_suspended = awaits_verdict(&Chunk::validated(&waiting.group).commands().collect());
        is_suspended.then(|| self.state.transactions.lock_queue_mut().remove(place))?
    }
}

impl Execution<'_> {
    fn follow_verdict(
        &mut self,
        group: &Group<'_>,
        request: LockRequest,
        verdict: TrialVerdict,
        sink: &mut AnswerSink<'_>,
    ) {
        match verdict {
            TrialVerdict::Run { seed, instructions } => {
                self.state.set_random_seed(seed);
                self.state.context.budget = Budget::of(instructions, None);
                self.set_writer(&group[0], false, sink);
                self.run_group(group, request, None, sink);
                self.state.keyspace.set_writer(None, false);
                // A group that was refused has not used its budget.
                self.state.context.budget = Budget::default();
            }
            TrialVerdict::Fail(error) if is_home_call(group[0].args) => {
                let reply = HomeReply::Failed(error);
                self.refuse(group, |out| reply.write_to(out), sink);
            }
            TrialVerdict::Fail(error) => self.refuse(group, |out| out.extend(&error), sink),
        }
    }
}

/// Whether an entry is a verdict.
#[inline]
pub(super) fn is_verdict(entry: &[u8]) -> bool {
    entry.first() == Some(&FORMAT)
}

/// Whether an entry is a verdict that runs its group.
pub(super) fn runs_script(entry: &[u8]) -> bool {
    is_verdict(entry) && matches!(TrialVerdict::read(entry), Ok((.., TrialVerdict::Run { .. })))
}

/// Whether a group is suspended.
pub(super) fn awaits_verdict(group: &Group<'_>) -> bool {
    first_script(group).is_some_and(is_suspended)
}

/// The first call of a script in a group, or in the group's call at home.
fn first_script<'a>(group: &Group<'a>) -> Option<Args<'a>> {
    if is_home_call(group[0].args) {
        return commands_of(group[0].args).find(|args| is_script(*args));
    }
    group.iter().map(|command| command.args).find(|args| is_script(*args))
}
