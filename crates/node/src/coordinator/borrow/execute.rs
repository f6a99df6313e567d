//! Executes commands on borrowed values, in a temporary keyspace.

use std::collections::BTreeSet;

use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::exclusive::LockedKeys;
use flotilla_kv::execute::home_call::Keys;
use flotilla_kv::scripts::{
    Message, ScriptAccess, ScriptCall, ScriptHost, ScriptSetting, pattern_keys, run_script_with,
};
use flotilla_kv::{Args, KeyEvent, Scope, ShardState, Slot, SlotSet};
use flotilla_lua::Interrupt;
use flotilla_shard::{SLOTS, SlotMap, slot_of};

use super::exclusive::requests_of;
use super::key::BorrowedKey;
use super::script_access::{BorrowedKeys, MissingInput};
use super::{RESTARTS_FOR_RECEIVERS, is_of_meta};
use crate::coordinator::commands::ScriptInput;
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
    /// The keys that such a computation needs in one shard, if it was too large.
    pub(super) to_gather: Keys,
    /// The input that scripts still lack. The run counts only if there is none.
    pub(super) missing: MissingInput,
    /// The messages of scripts.
    pub(super) to_publish: Vec<Message>,
    pub(super) events: Vec<KeyEvent>,
}

/// A temporary keyspace with the borrowed values.
struct Executor<'a, 'b> {
    state: ShardState,
    slots: SlotSet,
    setting: Environment,
    access: BorrowedKeys<'a, 'b>,
    may_ask_for_receivers: bool,
    to_publish: Vec<Message>,
}

/// Executes the commands on the values of `keys`, or on all keys if they are `locked`.
pub(super) fn execute<'b>(
    (requests, scripts): (&[Request], &ScriptInput),
    (keys, locked): (&[BorrowedKey], Option<(LockedKeys<'b>, &'b SlotMap)>),
    setting: Environment,
    interrupt: Option<Interrupt>,
) -> Computed {
    // The shards have already decided which keys expired, so none may expire here.
    let expiries = keys.iter().filter_map(|key| key.expiry()?.at_ms());
    let now_ms = expiries.map(|at_ms| at_ms.saturating_sub(1)).fold(setting.now_ms, u64::min);
    let borrowed: BTreeSet<_> = keys.iter().map(|it| (it.database, it.key.as_slice())).collect();
    let (known, missing) = (&scripts.answers[..], MissingInput::default());
    let mut executor = Executor {
        state: empty_state(setting),
        slots: SlotSet::from_ranges(&[(Slot(0), Slot(SLOTS - 1))]),
        setting: Environment { now_ms, ..setting },
        access: BorrowedKeys {
            borrowed: &borrowed,
            known,
            missing,
            locked,
            stops_at_once: setting.is_job,
        },
        may_ask_for_receivers: scripts.restarts < RESTARTS_FOR_RECEIVERS,
        to_publish: Vec::new(),
    };
    if let Some(interrupt) = interrupt {
        executor.state.set_script_budget(setting.instructions_max, interrupt);
    }
    executor.load(keys);
    let own = requests.iter().enumerate().filter(|(_, it)| !is_of_meta(it));
    let replies = own.map(|(part, request)| (part, executor.run(request))).collect();
    let (mut writes, mut error) =
        (if keys.is_empty() { Vec::new() } else { executor.writes(keys) }, None);
    let Executor { mut state, access, to_publish, .. } = executor;
    let to_gather = access.locked.iter().flat_map(|(keys, _)| keys.keys_to_gather()).collect();
    if let Some((locked, map)) = access.locked {
        match locked.into_writes(&mut state) {
            Ok(all) => writes = requests_of(all, map, !setting.records_events),
            Err(why) => error = Some(why),
        }
    }
    let events = if setting.records_events { state.keyspace.take_events() } else { Vec::new() };
    Computed { writes, replies, error, to_gather, missing: access.missing, to_publish, events }
}

fn empty_state(setting: Environment) -> ShardState {
    let mut state = ShardState::new(setting.hash_seed);
    state.set_random_seed(setting.seed);
    state.set_level(setting.level);
    state.advance_script_clock(setting.after_micros);
    if setting.records_events {
        state.keyspace.record_events();
    }
    state
}

impl Executor<'_, '_> {
    /// Restores the borrowed values, and records all later writes to their keys.
    fn load(&mut self, keys: &[BorrowedKey]) {
        for borrowed in keys {
            if let (Some(value), Some(expires_at)) = (&borrowed.value, &borrowed.detail) {
                self.run(&borrowed.write(value, expires_at, self.setting.records_events));
            }
        }
        for BorrowedKey { database, key, .. } in keys {
            let id = self.state.keyspace.awaited_key(slot_of(key), *database, key);
            self.state.keyspace.set_awaited(id, true);
        }
    }

    /// Executes one command, and returns its reply.
    fn run(&mut self, request: &Request) -> Vec<u8> {
        let (args, now_ms) = (request.args(), self.setting.now_ms);
        if let Some(script) = ScriptCall::of(args) {
            return self.run_script(&script, args);
        }
        let mut reply = Vec::new();
        if self.access.answers(&mut self.state, args, &mut reply) {
            return reply;
        }
        for key in pattern_keys(&self.state, args, now_ms, usize::MAX).into_iter().flatten() {
            self.access.admits(&self.state.keyspace, args.database(), &key);
        }
        let slot = (request.slot != WHOLE_SHARD).then_some(Slot(request.slot));
        let scope = Scope { slot, now_ms, ttl_clock_ms: now_ms, owned: &self.slots };
        self.state.write(&scope, args, &mut reply);
        reply
    }

    fn run_script(&mut self, script: &ScriptCall<'_>, args: Args<'_>) -> Vec<u8> {
        let Self { state, slots, access, .. } = self;
        if access.missing.stop.is_some() {
            return Vec::new();
        }
        let Environment { now_ms, level, is_job, .. } = self.setting;
        let mut setting = ScriptSetting::of(args);
        (setting.is_long, setting.may_ask_for_receivers) = (is_job, self.may_ask_for_receivers);
        setting.answers.extend(access.known.iter().map(|(asked, it)| (asked.as_args(), &it[..])));
        let host = ScriptHost { state, slots, now_ms, database: args.database(), level };
        let mut run = run_script_with(host, script, &setting, access);
        self.to_publish.append(&mut run.to_publish);
        access.missing.notes.extend(run.notes);
        access.missing.stop = run.stop.map(|stop| (stop, run.reply.clone()));
        run.reply
    }

    /// The commands that write the changed keys back. A write breaks watches, and so is written
    /// back, also if the key had that value already.
    fn writes(&mut self, keys: &[BorrowedKey]) -> Vec<Request> {
        let written = self.state.keyspace.take_awaited_changes().unwrap_or_default().changed;
        let mut writes = Vec::new();
        for borrowed @ BorrowedKey { database, key, .. } in keys {
            let [value, expires_at] = [&b"DUMP"[..], b"PEXPIRETIME"]
                .map(|verb| self.run(&borrowed.command(&[verb, key])));
            if written.contains(&self.state.keyspace.awaited_key(slot_of(key), *database, key))
                || Some(&value) != borrowed.value.as_ref()
                || Some(&expires_at) != borrowed.detail.as_ref()
            {
                writes.extend(borrowed.touch(&value, &expires_at, self.setting.level));
                writes.push(borrowed.write(&value, &expires_at, self.setting.records_events));
            }
        }
        writes
    }
}
