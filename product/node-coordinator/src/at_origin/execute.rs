//! Executes the commands of an [exclusive](super::exclusive) call in a temporary keyspace.
//!
//! The node runs the commands on an empty [`ShardState`], with the same code as a shard.
//! [`LockedKeys`] fetches the values from the locked shards, and finds the writes.
//!
//! A run has no effect but its [`Computed`] result, so the caller may discard or repeat it.

use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::exclusive::LockedKeys;
use flotilla_kv::execute::home_call::Keys;
use flotilla_kv::publications::is_publish;
use flotilla_kv::scripts::{
    ScriptAccess, ScriptCall, ScriptHost, ScriptSetting, Stop, all_pattern_keys, run_script_with,
};
use flotilla_kv::{Args, Keyspace, Publication, Recorded, Scope, ShardState, Slot, SlotSet};
use flotilla_lua::Interrupt;
use flotilla_node_requests::Request;
use flotilla_resp::encode;
use flotilla_shard::{SLOTS, SlotMap};

use super::exclusive::requests_of;
use super::is_of_meta;
use crate::commands::{FetchedReplies, ScriptInput};
use crate::restart::{MissingInput, RESTARTS_FOR_RECEIVERS};

/// The seeds, the time and the options with which commands are executed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Environment {
    pub(super) hash_seed: u64,
    pub(super) seed: u64,
    pub(super) now_ms: u64,
    /// Scripts see times after this one.
    pub(super) after_micros: u64,
    pub(super) level: u8,
    /// The limit of scripts that can be killed.
    pub(super) instructions_max: u64,
    /// The memory that the commands may take, with the values that they fetch.
    pub(super) memory_bytes: u64,
    /// Whether any client wants keyspace events.
    pub(super) records_events: bool,
}

/// The replies and the effects of executed commands.
#[derive(Debug, Default)]
pub(super) struct Computed {
    pub(super) writes: Vec<Request>,
    /// Each reply with the index of its request.
    pub(super) replies: Vec<(usize, Vec<u8>)>,
    /// The error that has ended the run.
    pub(super) error: Option<Vec<u8>>,
    /// The keys that the run wants moved into one shard, if their values were too
    /// large to fetch.
    pub(super) to_gather: Keys,
    /// The input that scripts still lack. The run counts only if there is none.
    pub(super) missing: MissingInput,
    /// The messages and keyspace events.
    pub(super) publications: Vec<Publication>,
}

/// Commands, and all their input but the values of their keys.
pub(super) struct Execution<'a> {
    pub(super) requests: &'a [Request],
    pub(super) scripts: &'a ScriptInput,
    pub(super) environment: Environment,
    /// Set if a client can kill the scripts.
    pub(super) interrupt: Option<Interrupt>,
}

impl Execution<'_> {
    /// Executes the commands on the keys of the locked shards.
    pub(super) fn on_locked(self, locked: LockedKeys<'_>, map: &SlotMap) -> Computed {
        let mut executor = Executor::new(&self, locked);
        let replies = executor.run_all(self.requests);
        let Executor { mut state, access: Access(locked), mut missing, to_publish, .. } = executor;
        if locked.needs_all_shards() {
            missing.needs_all_keys = true;
            return Computed { missing, ..Computed::default() };
        }
        let records_events = self.environment.records_events;
        let to_gather = locked.keys_to_gather();
        let writes = match locked.into_writes(&mut state) {
            Ok(writes) => requests_of(writes, map, !records_events),
            Err(error) => return Computed { error: Some(error), to_gather, ..Computed::default() },
        };
        let mut publications = state.keyspace.take_publications();
        publications.extend(to_publish);
        Computed { writes, replies, missing, publications, ..Computed::default() }
    }
}

/// A temporary keyspace, and the findings of the commands that have run on it.
struct Executor<'a, 'b> {
    state: ShardState,
    /// All slots: the keyspace takes the keys of any shard.
    slots: SlotSet,
    environment: Environment,
    access: Access<'b>,
    missing: MissingInput,
    /// The replies to the scripts' earlier questions.
    answers: &'a FetchedReplies,
    may_ask_for_receivers: bool,
    /// Below level 6: the messages of scripts.
    to_publish: Vec<Publication>,
}

impl<'a, 'b> Executor<'a, 'b> {
    /// Creates an empty keyspace.
    fn new(execution: &Execution<'a>, locked: LockedKeys<'b>) -> Self {
        let environment = execution.environment;
        let mut state = ShardState::new(environment.hash_seed);
        state.set_random_seed(environment.seed);
        locked.prepare(&mut state);
        state.set_level(environment.level);
        state.limit_memory(environment.memory_bytes);
        state.advance_script_clock(environment.after_micros);
        let recorded = if environment.records_events { Recorded::All } else { Recorded::Messages };
        state.keyspace.record(recorded);
        if let Some(interrupt) = &execution.interrupt {
            state.set_script_budget(environment.instructions_max, interrupt.clone());
        }
        Self {
            state,
            slots: SlotSet::from_ranges(&[(Slot(0), Slot(SLOTS - 1))]),
            environment,
            access: Access(locked),
            missing: MissingInput::default(),
            answers: &execution.scripts.answers,
            may_ask_for_receivers: execution.scripts.restarts < RESTARTS_FOR_RECEIVERS,
            to_publish: Vec::new(),
        }
    }

    /// Executes the commands in order, and returns each reply with the index of its request.
    fn run_all(&mut self, requests: &[Request]) -> Vec<(usize, Vec<u8>)> {
        let mut replies = Vec::new();
        for (index, request) in requests.iter().enumerate() {
            // The meta shard executes its own commands in the write-back.
            if !is_of_meta(request) {
                replies.push((index, self.run(request)));
            }
            if self.state.has_exceeded_memory() {
                self.missing.stop = Some(Stop::for_memory());
                break;
            }
        }
        replies
    }

    /// Executes one command, and returns its reply.
    fn run(&mut self, request: &Request) -> Vec<u8> {
        let args = request.args();
        let now_ms = self.environment.now_ms;
        if let Some(script) = ScriptCall::of(args) {
            return self.run_script(&script, args);
        }
        let mut reply = Vec::new();
        // This fetches the command's keys, or gets the reply from the shards.
        if !is_publish(args) && self.access.answers(&mut self.state, args, &mut reply) {
            return reply;
        }
        // The patterns of `SORT` may name too many keys.
        if let Err(text) = all_pattern_keys(&mut self.state, args, now_ms) {
            encode::error(&mut reply, text);
            return reply;
        }
        let slot = (request.slot != WHOLE_SHARD).then_some(Slot(request.slot));
        let scope = Scope { slot, now_ms, ttl_clock_ms: now_ms, owned: &self.slots };
        self.state.write(&scope, args, &mut reply);
        reply
    }

    fn run_script(&mut self, script: &ScriptCall<'_>, args: Args<'_>) -> Vec<u8> {
        let Self { state, slots, access, missing, .. } = self;
        // An earlier script has reached a limit, so the run is void, and must keep that error.
        if missing.stop.is_some() {
            return Vec::new();
        }
        let Environment { now_ms, level, .. } = self.environment;
        let mut setting = ScriptSetting::of(args);
        setting.is_long = true;
        setting.may_ask_for_receivers = self.may_ask_for_receivers;
        let known = self.answers.iter().map(|(asked, reply)| (asked.as_args(), &reply[..]));
        setting.answers.extend(known);
        let host = ScriptHost { state, slots, now_ms, database: args.database(), level };
        let run = run_script_with(host, script, &setting, access);
        self.to_publish.extend(run.to_publish.into_iter().map(Publication::Message));
        missing.notes.extend(run.notes);
        missing.stop = run.stop.map(|stop| (stop, run.reply.clone()));
        run.reply
    }
}

/// Lets a script use any key: the first one of a shard that is not locked ends the run.
struct Access<'a>(LockedKeys<'a>);

impl ScriptAccess for Access<'_> {
    fn answers(&mut self, state: &mut ShardState, args: Args<'_>, out: &mut Vec<u8>) -> bool {
        self.0.answers(state, args, out)
    }

    fn guesses(&self) -> Option<usize> {
        // A failed call would find nothing more, and so ends at once.
        self.0.has_failed().then_some(usize::MAX)
    }

    fn admits(&mut self, _: &Keyspace, _: u8, _: &[u8]) -> bool {
        true
    }

    fn admits_all(&mut self, _: &mut Keyspace) -> bool {
        true
    }
}
