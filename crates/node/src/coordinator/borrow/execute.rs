//! Executes commands on borrowed values, in a temporary keyspace.
//!
//! The shards have locked the keys, and sent their values as `DUMP` replies. The node restores the
//! values into an empty [`ShardState`], and runs the commands with the same code as a shard. Each
//! key that was written then becomes a `RESTORE` or a `DEL` for its shard. In an
//! [exclusive](super::exclusive) call, [`LockedKeys`] fetches the values and finds the writes
//! instead.
//!
//! A run has no effect but its [`Computed`] result, so the caller may discard or repeat it.

use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::exclusive::LockedKeys;
use flotilla_kv::execute::home_call::Keys;
use flotilla_kv::scripts::{
    Message, ScriptAccess, ScriptCall, ScriptHost, ScriptSetting, all_pattern_keys, run_script_with,
};
use flotilla_kv::{Args, KeyEvent, Scope, ShardState, Slot, SlotSet};
use flotilla_lua::Interrupt;
use flotilla_resp::encode;
use flotilla_shard::{SLOTS, SlotMap, slot_of};

use super::exclusive::requests_of;
use super::is_of_meta;
use super::key::BorrowedKey;
use super::script_access::BorrowedKeys;
use crate::coordinator::commands::{FetchedReplies, ScriptInput};
use crate::coordinator::restart::{MissingInput, RESTARTS_FOR_RECEIVERS};
use crate::requests::Request;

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
    /// Whether any client wants keyspace events.
    pub(super) records_events: bool,
    /// Whether a job executes the commands. Only a job may run long scripts.
    pub(super) is_job: bool,
}

/// The replies and the effects of executed commands.
#[derive(Debug, Default)]
pub(super) struct Computed {
    pub(super) writes: Vec<Request>,
    /// Each reply with the index of its request.
    pub(super) replies: Vec<(usize, Vec<u8>)>,
    /// The error that has ended an exclusive computation.
    pub(super) error: Option<Vec<u8>>,
    /// The keys that an exclusive computation wants moved into one shard, if their values were too
    /// large to fetch.
    pub(super) to_gather: Keys,
    /// The input that scripts still lack. The run counts only if there is none.
    pub(super) missing: MissingInput,
    /// The messages of scripts.
    pub(super) to_publish: Vec<Message>,
    pub(super) events: Vec<KeyEvent>,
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
    /// Executes the commands on borrowed values.
    pub(super) fn on_borrowed(mut self, keys: &[BorrowedKey]) -> Computed {
        // The shards have already decided which keys expired, so none may expire here.
        if let Some(first_expiry_ms) = keys.iter().filter_map(|key| key.expiry()?.at_ms()).min() {
            let last_alive_ms = first_expiry_ms.saturating_sub(1);
            self.environment.now_ms = self.environment.now_ms.min(last_alive_ms);
        }
        let mut executor = Executor::new(&self, keys, None);
        executor.load(keys);
        let replies = executor.run_all(self.requests);
        let writes = executor.writes(keys);
        Computed { writes, ..executor.finish(replies) }
    }

    /// Executes the commands on all keys of the locked shards.
    pub(super) fn on_locked(self, locked: LockedKeys<'_>, map: &SlotMap) -> Computed {
        let mut executor = Executor::new(&self, &[], Some(locked));
        let replies = executor.run_all(self.requests);
        let locked = executor.access.locked.take().expect("the executor has the locked keys");
        let to_gather = locked.keys_to_gather();
        match locked.into_writes(&mut executor.state) {
            Ok(writes) => {
                let may_compound = !self.environment.records_events;
                Computed {
                    writes: requests_of(writes, map, may_compound),
                    ..executor.finish(replies)
                }
            }
            Err(error) => Computed { error: Some(error), to_gather, ..executor.finish(replies) },
        }
    }
}

/// A temporary keyspace, and the findings of the commands that have run on it.
struct Executor<'a, 'b> {
    state: ShardState,
    /// All slots: the keyspace takes the keys of any shard.
    slots: SlotSet,
    environment: Environment,
    access: BorrowedKeys<'a, 'b>,
    /// The replies to the scripts' earlier questions.
    answers: &'a FetchedReplies,
    may_ask_for_receivers: bool,
    to_publish: Vec<Message>,
}

impl<'a, 'b> Executor<'a, 'b> {
    /// Creates an empty keyspace, in which scripts may use `keys`, or all keys if they are
    /// `locked`.
    fn new(
        execution: &Execution<'a>,
        keys: &'a [BorrowedKey],
        locked: Option<LockedKeys<'b>>,
    ) -> Self {
        let environment = execution.environment;
        let mut state = ShardState::new(environment.hash_seed);
        state.set_random_seed(environment.seed);
        state.set_level(environment.level);
        state.advance_script_clock(environment.after_micros);
        if environment.records_events {
            state.keyspace.record_events();
        }
        if let Some(interrupt) = &execution.interrupt {
            state.set_script_budget(environment.instructions_max, interrupt.clone());
        }
        let access = BorrowedKeys {
            borrowed: keys.iter().map(|borrowed| (borrowed.database, &borrowed.key[..])).collect(),
            missing: MissingInput::default(),
            locked,
            stops_at_once: environment.is_job,
        };
        Self {
            state,
            slots: SlotSet::from_ranges(&[(Slot(0), Slot(SLOTS - 1))]),
            environment,
            access,
            answers: &execution.scripts.answers,
            may_ask_for_receivers: execution.scripts.restarts < RESTARTS_FOR_RECEIVERS,
            to_publish: Vec::new(),
        }
    }

    /// Restores the borrowed values, and records all later writes to their keys.
    fn load(&mut self, keys: &[BorrowedKey]) {
        // Subscribers get the events of the client's commands, not those of `RESTORE`.
        let is_quiet = self.environment.records_events;
        for borrowed in keys {
            if let (Some(value), Some(expires_at)) = (&borrowed.value, &borrowed.detail) {
                self.run(&borrowed.write(value, expires_at, is_quiet));
            }
        }
        // The keyspace reports each write to an awaited key, as it does for blocked clients.
        for BorrowedKey { database, key, .. } in keys {
            let id = self.state.keyspace.awaited_key(slot_of(key), *database, key);
            self.state.keyspace.set_awaited(id, true);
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
        // An exclusive call fetches the command's keys here, or gets the reply from the shards.
        if self.access.answers(&mut self.state, args, &mut reply) {
            return reply;
        }
        // A pattern of `SORT` may find keys that were not borrowed. `admits` records them as
        // missing.
        let keys = match all_pattern_keys(&self.state, args, now_ms) {
            Ok(keys) => keys,
            Err(text) => {
                encode::error(&mut reply, text);
                return reply;
            }
        };
        for key in keys {
            self.access.admits(&self.state.keyspace, args.database(), &key);
        }
        let slot = (request.slot != WHOLE_SHARD).then_some(Slot(request.slot));
        let scope = Scope { slot, now_ms, ttl_clock_ms: now_ms, owned: &self.slots };
        self.state.write(&scope, args, &mut reply);
        reply
    }

    fn run_script(&mut self, script: &ScriptCall<'_>, args: Args<'_>) -> Vec<u8> {
        let Self { state, slots, access, .. } = self;
        // An earlier script has reached a limit, so the run is void, and must keep that error.
        if access.missing.stop.is_some() {
            return Vec::new();
        }
        let Environment { now_ms, level, is_job, .. } = self.environment;
        let mut setting = ScriptSetting::of(args);
        setting.is_long = is_job;
        setting.may_ask_for_receivers = self.may_ask_for_receivers;
        let known = self.answers.iter().map(|(asked, reply)| (asked.as_args(), &reply[..]));
        setting.answers.extend(known);
        let host = ScriptHost { state, slots, now_ms, database: args.database(), level };
        let mut run = run_script_with(host, script, &setting, access);
        self.to_publish.append(&mut run.to_publish);
        access.missing.notes.extend(run.notes);
        access.missing.stop = run.stop.map(|stop| (stop, run.reply.clone()));
        run.reply
    }

    /// The commands that write the changed keys back.
    fn writes(&mut self, keys: &[BorrowedKey]) -> Vec<Request> {
        let written = self.state.keyspace.take_awaited_changes().unwrap_or_default().changed;
        // If this node has recorded the commands' events, the shards must add none.
        let is_quiet = self.environment.records_events;
        let mut writes = Vec::new();
        for borrowed @ BorrowedKey { database, key, .. } in keys {
            let value = self.run(&borrowed.command(&[b"DUMP", key]));
            let expires_at = self.run(&borrowed.command(&[b"PEXPIRETIME", key]));
            let has_changed = Some(&value) != borrowed.value.as_ref()
                || Some(&expires_at) != borrowed.detail.as_ref();
            // A write breaks watches even if the key had that value already.
            let id = self.state.keyspace.awaited_key(slot_of(key), *database, key);
            if has_changed || written.contains(&id) {
                writes.extend(borrowed.touch(&value, &expires_at));
                writes.push(borrowed.write(&value, &expires_at, is_quiet));
            }
        }
        writes
    }

    /// The results of the run, without its writes.
    fn finish(self, replies: Vec<(usize, Vec<u8>)>) -> Computed {
        let Self { mut state, environment, access, to_publish, .. } = self;
        let events =
            if environment.records_events { state.keyspace.take_events() } else { Vec::new() };
        Computed { replies, missing: access.missing, to_publish, events, ..Computed::default() }
    }
}
