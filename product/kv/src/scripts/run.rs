//! Runs a script in the Lua engine, and executes the commands that the script calls.
//!
//! Every replica runs a logged script through here ([`super::attempt`]). A node does too, for an
//! exclusive call. The caller's [`ScriptAccess`] decides which keys the script may use, and the
//! caller rolls back a run that does not count.
//!
//! A script's *work* is counted in Lua instructions, and its commands and its loading are converted
//! into that unit. A *short* script runs on the event loop, under a low limit. At that limit the
//! caller runs it again as a long one. A run that *lacks input*, such as a key of another shard,
//! does not count, and goes on only to *guess* which further keys it needs.
//!
//! # Invariants
//! - All replicas count the same work, and so stop a script at the same instruction. The count
//!   never depends on whether this thread's engine has the script compiled.
//! - An entry runs its scripts as its feature level did, with the same error texts. That is the
//!   reason for each `Gate` here.

use std::cell::{Cell, RefCell};
use std::mem;
use std::sync::Arc;

use flotilla_lua::{Command, Engine, Limit, Limits, Run};
use flotilla_resp::{Value, encode, parse_value};
use flotilla_shard::{FEATURE_LEVEL, Slot, slot_of};

use super::all_keys::Listing;
use super::node_commands::is_allowed;
use super::{
    CallReport, CallView, INSTRUCTIONS_MAX, LONG_INSTRUCTIONS_MAX, Message, SHORT_INSTRUCTIONS_MAX,
    ScriptCall, ScriptNotes, ScriptSetting,
};
use crate::args::{Args, ArgsBuf};
use crate::command::{
    Combine, Family, Flag, PartReply, Rejected, Role, Spec, entry_of, find, resolve, split,
};
use crate::commands::generic::sort;
use crate::execute::{NEEDS_MEMORY, OUT_OF_MEMORY, quota_error, take_work, with_limit};
use crate::following::KEYS_READ_ONLY;
use crate::keyspace::{DATABASES, Keyspace};
use crate::level::Gate;
use crate::level::set_level;
use crate::limits::{GROWTH_BYTES_MAX, PUBLISHED_BYTES_MAX, SHORT_ELEMENTS_MAX};
use crate::permissions::{Permissions, Refusal};
use crate::scope::{Scope, SlotSet};
use crate::state::ShardState;

/// The cost, in instructions, of each element that a command examines.
pub(crate) const ELEMENT_WORK: u64 = 20;

/// This many bytes of a reply, and from level 2 on of a command, count as one instruction.
const BYTES_PER_INSTRUCTION: u64 = 4;

/// From level 2 on, an entry is charged this fraction of a script's loading, since the engine
/// nearly always has the loaded script. The compilation counts once for all calls in the entry.
const LOADING_DISCOUNT: u64 = 32;

/// Each call is charged this fraction of the compilation, for a copy of the script's constants.
const COPYING_DISCOUNT: u64 = 1024;

/// A short script may take this many more instructions for each byte of its text, up to a maximum,
/// so that its compilation alone does not make it long.
const LOADING_WORK_PER_BYTE: u64 = 16;
const LOADING_WORK_MAX: u64 = 16 * SHORT_INSTRUCTIONS_MAX;

/// More work than any limit allows. A command reports this work to make the engine stop the script.
const STOPPING_WORK: u64 = LONG_INSTRUCTIONS_MAX + 1;

/// A run that has lacked input goes on to find further keys: at most this many, and for this many
/// commands without a new one.
const GUESSED_KEYS_MAX: usize = 100_000;
const FRUITLESS_COMMANDS_MAX: u32 = 200;

const LACKS_INPUT: &str = "ERR script stopped: it needs keys of other shards";
const TOO_MUCH_GROWTH: &str = "ERR script stopped: it added more than 2 GiB of data";

const TOO_MUCH_PUBLISHED: &str = "ERR script stopped: it published more than 64 MiB";

pub(crate) const TOO_MANY_PATTERN_KEYS: &str = "ERR the BY and GET patterns of SORT would name \
    over 576 MiB of keys: sort fewer elements, or use fewer or shorter patterns";

/// The initial size of the buffers for a script's commands and for their replies. Buffers that have
/// not grown serve the next script.
const BUFFER_BYTES: usize = 512;

/// The initial size of the buffer for the script's own reply.
const REPLY_BYTES: usize = 64;

/// A command's arguments exist in Lua, in the buffer for commands, and in the parts of the command.
const ARGUMENT_COPIES: usize = 2;

/// The memory of a shorter reply to a command is not worth counting.
const COUNTED_REPLY_BYTES_MIN: usize = 4 << 10;

const UNEXPECTED_REPLY: &str = "ERR a command gave a reply of an unexpected form";

const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
const UNKNOWN: &str = "ERR Unknown Redis command called from script";

thread_local! {
    /// The engine keeps no state from earlier scripts.
    static ENGINE: RefCell<Option<Engine>> = const { RefCell::new(None) };
    /// The last script's buffers for commands and for their replies.
    static BUFFERS: Cell<Option<(ArgsBuf, Vec<u8>)>> = const { Cell::new(None) };
}

/// Runs `work` with this thread's Lua engine. Panics if there is no memory to create the engine,
/// since nothing else could continue either.
pub fn with_engine<R>(work: impl FnOnce(&mut Engine) -> R) -> R {
    ENGINE.with_borrow_mut(|engine| {
        let engine = engine.get_or_insert_with(|| {
            let limits = Limits { instructions: INSTRUCTIONS_MAX, ..Limits::default() };
            Engine::new(limits).expect("there is memory for an engine")
        });
        work(engine)
    })
}

/// Decides which keys and commands a script may use. An implementation that denies a key must roll
/// back the script's changes.
pub trait ScriptAccess {
    /// Either answers a command and returns true, or lets it run on the state.
    fn answers(&mut self, _: &mut ShardState, _: Args<'_>, _: &mut Vec<u8>) -> bool {
        false
    }

    /// Once the run has lacked input and so can't count: the number of undeclared keys that it has
    /// found. `None` before.
    fn guesses(&self) -> Option<usize> {
        None
    }

    /// Whether the script may use this key.
    fn admits(&mut self, keyspace: &Keyspace, database: u8, key: &[u8]) -> bool;

    /// Whether [`ScriptAccess::admits`] has to be asked about each key.
    fn checks_keys(&self) -> bool {
        true
    }

    /// Whether this keyspace holds all keys and the script may use them all. Below feature level 2,
    /// the script can't be rolled back after `true`.
    fn admits_all(&mut self, keyspace: &mut Keyspace) -> bool;

    /// Whether a flush may empty this keyspace, although it does not hold all keys.
    fn admits_flush(&mut self) -> bool {
        true
    }

    /// The error for a command that the script's user may not run; `_is_question` marks a mere
    /// permission check. The permissions in a call's [`ScriptSetting`] are checked as well.
    fn denied(&mut self, _: &Spec, _: Args<'_>, _is_question: bool) -> Option<String> {
        None
    }

    /// If the keyspace lacks keys: all shards' reply to a whole-keyspace command, if it is known.
    fn reply_of_all_shards(&mut self, _: &Spec, _: Args<'_>) -> Option<Vec<u8>> {
        None
    }
}

/// The state, time and feature level with which a script runs.
#[derive(Debug)]
pub struct ScriptHost<'a> {
    /// The shard's state, or a node's temporary one.
    pub state: &'a mut ShardState,
    /// The slots whose keys count as local.
    pub slots: &'a SlotSet,
    /// The shard's clock.
    pub now_ms: u64,
    /// The database that the script begins with.
    pub database: u8,
    /// The script's feature level: later commands don't exist. From level 2 on, the caller has set
    /// the state to this level.
    pub level: u8,
}

/// The results of one run of a script.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ScriptRun {
    /// The script's reply in RESP3.
    pub reply: Vec<u8>,
    /// Below level 6: the messages that the client's node must publish.
    pub to_publish: Vec<Message>,
    /// From that level on: whether the script has published a message.
    pub has_published: bool,
    /// The notes for the client's node.
    pub notes: ScriptNotes,
    /// Set if a limit has stopped the script. The caller must roll back the script's changes.
    pub stop: Option<Stop>,
}

/// The reason why a script did not run to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The script is long, and must run again with [`ScriptSetting::is_long`].
    IsLong,
    /// The script has reached a limit. The reply is the error.
    AtLimit,
}

impl Stop {
    /// The stop of a request that has exceeded its memory, with the error reply.
    pub fn for_memory() -> (Self, Vec<u8>) {
        (Self::AtLimit, format!("-{NEEDS_MEMORY}\r\n").into_bytes())
    }
}

/// Runs a script whose source is in `call`, in a setting.
pub fn run_script_with(
    host: ScriptHost<'_>,
    call: &ScriptCall<'_>,
    setting: &ScriptSetting<'_>,
    access: &mut dyn ScriptAccess,
) -> ScriptRun {
    run_call(host, &call.view(), setting, access)
}

/// Like [`run_script_with`], for a borrowed call.
pub(super) fn run_call(
    host: ScriptHost<'_>,
    call: &CallView<'_>,
    setting: &ScriptSetting<'_>,
    access: &mut dyn ScriptAccess,
) -> ScriptRun {
    let level = host.level;
    let is_short = Gate::ScriptBudgets.is_open(level) && !setting.is_long;
    // At level 1, `math.random` gives each `EVAL` the same numbers.
    let is_seeded = Gate::ScriptSettings.is_open(level) || call.function.is_some();
    let seed = if is_seeded { host.state.next_seed() as u32 } else { 0 };
    let budget = &host.state.context.budget;
    let long_limit =
        if setting.may_suspend { Some(budget.left(setting)) } else { setting.instructions_max };
    let long_limit = long_limit.unwrap_or(u64::MAX).min(LONG_INSTRUCTIONS_MAX);
    let interrupt = budget.interrupt.clone();
    let CallView { text, function, keys, args, is_read_only, .. } = call;
    let script = text.unwrap_or_default();
    let for_loading = (script.len() as u64 * LOADING_WORK_PER_BYTE).min(LOADING_WORK_MAX);
    let limit = if is_short { SHORT_INSTRUCTIONS_MAX + for_loading } else { long_limit };
    // Below level 2 the engine's own limit applies.
    let instructions = Gate::ScriptBudgets.is_open(level).then_some(limit);
    let cached = host.state.scripts.text(&call.sha1);
    let owner = cached.as_ref();
    let function = *function;
    let heap_bytes_max = host.state.context.meter.script_bytes_max();
    let run =
        Run { script, owner, function, keys, args, seed, level, instructions, heap_bytes_max };
    let mut runner = Runner::new(host, setting, access);
    runner.host.state.context.is_in_script = Gate::ScriptSettings.is_open(level);
    let (mut reply, work, loading, stopped) = with_engine(|engine| {
        let reply =
            engine.run_until(&run, interrupt, &mut |command| runner.call(command, *is_read_only));
        // The work of loading is charged at a discount. A stopped script gets none, since its
        // loading may have ended on some replicas only.
        let is_discounted = Gate::ScriptBudgets.is_open(level) && engine.stopped().is_none();
        let loading = if is_discounted { engine.spent_loading() } else { 0 };
        (reply, engine.spent() - loading, loading, engine.stopped())
    });
    runner.keep_buffers();
    let Runner { host: ScriptHost { state, .. }, mut run, limit_error, .. } = runner;
    state.context.is_in_script = false;
    // A run that has stopped for lack of input has reached no real limit. Its caller asks for that
    // input.
    let lacks_input = limit_error.as_deref() == Some(LACKS_INPUT);
    // In an entry, such a run counts as its whole limit. A trial counts only the real work, or its
    // verdict would let the replicas run far longer than the trial has.
    let is_trial = state.context.budget.interrupt.is_some();
    let work = if lacks_input && is_trial { work_before_stop().min(work) } else { work };
    // *Loading* is the engine's work to make the script or library callable. Up to `for_loading`,
    // that work counts as compilation. The rest builds a library's tables, which each call copies.
    let compiling = loading.min(for_loading);
    let copying = compiling / COPYING_DISCOUNT + (loading - compiling) / LOADING_DISCOUNT;
    state.context.note_script(work + copying);
    state.context.note_compilation(call.sha1, compiling / LOADING_DISCOUNT);
    if is_short && stopped == Some(Limit::Instructions) && !lacks_input {
        run.stop = Some(Stop::IsLong);
    } else if stopped.is_some() {
        run.stop = Some(Stop::AtLimit);
        if let (2.., Value::Error(text)) = (level, &mut reply) {
            let cause = limit_error.as_ref().unwrap_or(text);
            *text = format!("{cause}; the script has changed nothing");
        }
    }
    run.notes.calls.end(&reply);
    run.reply = Vec::with_capacity(REPLY_BYTES);
    encode::value(&mut run.reply, &reply);
    let meter = &mut state.context.meter;
    meter.set_script_bytes(0);
    meter.add_reply(run.reply.len());
    if stopped == Some(Limit::FreeMemory) {
        meter.exceed();
    }
    if meter.is_exceeded() {
        let (stop, error) = Stop::for_memory();
        run.stop = Some(stop);
        run.reply = error;
    }
    // A long script that spends its budget gets a trial (`machine/trial.rs`). A script whose
    // command has reached a limit gets none.
    if setting.may_suspend && !is_short {
        let budget = &mut state.context.budget;
        budget.spent += work + loading;
        budget.is_exhausted = stopped == Some(Limit::Instructions) && limit_error.is_none();
        budget.error = stopped.filter(|_| !lacks_input).map(|_| run.reply.clone());
    }
    run
}

/// The real work of this thread's last run, which a command has ended with [`STOPPING_WORK`].
fn work_before_stop() -> u64 {
    with_engine(|engine| engine.spent_uncapped().saturating_sub(STOPPING_WORK))
}

/// Executes the commands of one run of a script.
pub(super) struct Runner<'a, 'b> {
    pub(super) host: ScriptHost<'a>,
    pub(super) setting: &'b ScriptSetting<'b>,
    pub(super) access: &'b mut dyn ScriptAccess,
    permissions: Option<Arc<Permissions>>,
    /// Reused buffers for a command's arguments and its reply.
    args: Option<ArgsBuf>,
    reply: Vec<u8>,
    longest_command_bytes: usize,
    /// The messages and notes so far.
    pub(super) run: ScriptRun,
    pub(super) published_bytes: usize,
    /// The script's time, once the script has asked for it.
    pub(super) time_micros: Option<u64>,
    /// The keys of the last `SCAN` over several shards.
    pub(super) listing: Option<Box<Listing>>,
    /// Whether the script has called a write.
    has_written: bool,
    /// The shard's bytes before the script.
    bytes_before: u64,
    /// The error of a command that has reached a limit. The script ends there.
    limit_error: Option<String>,
    /// The number of keys that a run without input has found.
    guessed_keys: usize,
    /// The commands of such a run since it last found a key.
    fruitless_commands: u32,
}

impl<'a, 'b> Runner<'a, 'b> {
    fn new(
        host: ScriptHost<'a>,
        setting: &'b ScriptSetting<'b>,
        access: &'b mut dyn ScriptAccess,
    ) -> Self {
        let (args, reply) = BUFFERS.take().unwrap_or_else(|| {
            (ArgsBuf::with_capacity(BUFFER_BYTES), Vec::with_capacity(BUFFER_BYTES))
        });
        let cache = &mut host.state.scripts;
        Self {
            permissions: setting
                .permissions
                .map(|it| cache.touch_or_insert_permissions(it, host.now_ms)),
            bytes_before: host.state.keyspace.bytes(),
            host,
            setting,
            access,
            args: Some(args),
            reply,
            longest_command_bytes: 0,
            run: ScriptRun::default(),
            published_bytes: 0,
            time_micros: None,
            listing: None,
            has_written: false,
            limit_error: None,
            guessed_keys: 0,
            fruitless_commands: 0,
        }
    }

    /// Leaves the buffers to this thread's next script, unless they have grown.
    fn keep_buffers(&mut self) {
        if self.longest_command_bytes.max(self.reply.capacity()) <= BUFFER_BYTES {
            BUFFERS.set(self.args.take().map(|args| (args, mem::take(&mut self.reply))));
        }
    }

    /// Executes a command of the script.
    fn call(&mut self, command: &Command<'_>, is_read_only: bool) -> Value {
        let argument_bytes: usize = command.args.iter().map(|argument| argument.len()).sum();
        let meter = &mut self.host.state.context.meter;
        meter.set_script_bytes(command.heap_bytes + ARGUMENT_COPIES * argument_bytes);
        if meter.is_exceeded() {
            self.limit_error = Some(NEEDS_MEMORY.to_owned());
            command.work.set(STOPPING_WORK);
            return Value::Error(NEEDS_MEMORY.to_owned());
        }
        let mut buffer = self.args.take().unwrap_or_default();
        buffer.set(command.args.iter().copied());
        buffer.set_database(self.host.database);
        let reply = self.execute(command, is_read_only || command.is_read_only, &mut buffer);
        if Gate::ScriptBudgets.is_open(self.host.level) {
            let copied = buffer.as_args().bytes().len() as u64 / BYTES_PER_INSTRUCTION;
            let work = if self.is_at_limit() { STOPPING_WORK } else { copied };
            command.work.set(command.work.get() + work);
        }
        self.longest_command_bytes = self.longest_command_bytes.max(buffer.as_args().bytes().len());
        self.args = Some(buffer);
        command.heap_bytes_max.set(self.host.state.context.meter.script_bytes_max());
        reply.unwrap_or_else(|text| Value::Error(text.to_owned()))
    }

    /// Whether the script's commands have reached a limit.
    fn is_at_limit(&mut self) -> bool {
        let meter = &self.host.state.context.meter;
        let has_grown_much =
            self.host.state.keyspace.bytes() > self.bytes_before + GROWTH_BYTES_MAX;
        if meter.is_exceeded() {
            self.limit_error = Some(NEEDS_MEMORY.to_owned());
        } else if has_grown_much && !meter.is_on() {
            self.limit_error = Some(TOO_MUCH_GROWTH.to_owned());
        } else if self.published_bytes > PUBLISHED_BYTES_MAX {
            self.limit_error = Some(TOO_MUCH_PUBLISHED.to_owned());
        } else if !self.run.notes.questions.is_empty() && self.is_in_trial() {
            // Without its node's reply, the script might reach a limit that the real run would not
            // reach. The verdict grants enough work to get here, and the replicas then ask.
            self.limit_error = Some(LACKS_INPUT.to_owned());
        } else if let Some(keys) = self.access.guesses()
            && Gate::ExclusiveCalls.is_open(self.host.state.context.level)
        {
            // The run works on absent values, and might loop for ever.
            if keys > self.guessed_keys {
                self.fruitless_commands = 0;
            } else {
                self.fruitless_commands += 1;
            }
            self.guessed_keys = keys;
            if keys > GUESSED_KEYS_MAX
                || self.fruitless_commands > FRUITLESS_COMMANDS_MAX
                || self.setting.is_suspended
            {
                self.limit_error = Some(LACKS_INPUT.to_owned());
            }
        }
        self.limit_error.is_some()
    }

    /// Whether the leader alone runs this script, to choose a verdict.
    fn is_in_trial(&self) -> bool {
        self.setting.is_suspended && self.host.state.context.budget.interrupt.is_some()
    }

    /// Checks a command, performs it, and counts it for the node's statistics. `Err` is the error
    /// of an unknown command, which no statistic counts.
    fn execute(
        &mut self,
        command: &Command<'_>,
        is_read_only: bool,
        buffer: &mut ArgsBuf,
    ) -> Result<Value, &'static str> {
        let args = buffer.as_args();
        let level = self.host.level;
        // A command rejects an option of a later level itself, as any unknown option.
        let is_known = |spec: &&Spec| spec.level <= level;
        let spec = resolve(args).ok().filter(is_known);
        // `redis.acl_check_cmd` only asks whether the user may run the command.
        if command.is_question {
            let spec = spec.ok_or("ERR Invalid command passed to redis.acl_check_cmd()")?;
            return Ok(Value::Boolean(self.denial(spec, args, true).is_none()));
        }
        let Some(spec) = spec else {
            let named = command.args.first().and_then(|name| find(name));
            let is_known = named.as_ref().is_some_and(is_known);
            return Err(match resolve(args) {
                // The subcommands of Redis that are missing here would change the cluster.
                Err(Rejected::UnknownSubcommand { container, .. })
                    if Gate::ScriptSettings.is_open(level)
                        && container.family == Family::Cluster =>
                {
                    NOT_ALLOWED
                }
                Err(Rejected::UnknownSubcommand { .. }) if Gate::ScriptSettings.is_open(level) => {
                    UNKNOWN
                }
                // A replica of an older release does not know a subcommand of a later feature
                // level, and all replicas must give the same error.
                Ok(spec) | Err(Rejected::WrongArity(spec))
                    if spec.level > level && Gate::ScriptSettings.is_open(level) =>
                {
                    UNKNOWN
                }
                _ if is_known => "ERR Wrong number of args calling Redis command from script",
                _ => UNKNOWN,
            });
        };
        let refusal = self.refusal(spec, args, is_read_only);
        let is_executed = refusal.is_none();
        if is_executed && self.setting.report == CallReport::Commands {
            self.run.notes.calls.show(args);
        }
        let reply = refusal.map_or_else(
            || self.perform(spec, command, buffer).unwrap_or_else(|text| Value::Error(text.into())),
            Value::Error,
        );
        if self.setting.report != CallReport::Nothing {
            self.run.notes.calls.count(spec, is_executed, &reply);
        }
        Ok(reply)
    }

    /// Executes a command that the script may run.
    fn perform(
        &mut self,
        spec: &'static Spec,
        command: &Command<'_>,
        buffer: &mut ArgsBuf,
    ) -> Result<Value, &'static str> {
        if spec.is_of_node() {
            return self.answer(spec, command);
        }
        if spec.replies_by_protocol && !command.is_resp3 {
            buffer.set_resp2();
        }
        self.has_written |= spec.is_write();
        // This resets the thread's counter, so that only this command's elements count.
        take_work();
        let mut out = mem::take(&mut self.reply);
        let mut elements = 0;
        out.clear();
        if self.access.answers(self.host.state, buffer.as_args(), &mut out) {
            // Other shards have done the work.
        } else if spec.has_keys() {
            // The search for the keys of patterns counts as work, wherever the keys are.
            let args = buffer.as_args();
            let admitted = if self.access.checks_keys() || spec.reads_unnamed_keys(args) {
                self.admit_keys(spec, args)
            } else {
                Ok(())
            };
            match admitted {
                Ok(()) => self.execute_keyed(spec, args, &mut out),
                Err(text) => {
                    encode::error(&mut out, text);
                    self.limit_error = Some(text.to_owned());
                }
            }
        } else {
            if Gate::ScriptBudgets.is_open(self.host.level) && spec.role == Role::ListKeys {
                elements = self.host.state.keyspace.len();
            }
            self.execute_keyless(spec, buffer.as_args(), &mut out);
        }
        elements += take_work();
        command.work.set(elements * ELEMENT_WORK + out.len() as u64 / BYTES_PER_INSTRUCTION);
        if Gate::ScriptSettings.is_open(self.host.level)
            && spec.family == Family::Geo
            && !command.is_resp3
        {
            // Coordinates have more digits than a parsed double keeps.
            let resp3 = mem::take(&mut out);
            flotilla_resp::downgrade(&resp3, &mut out).map_err(|_| UNEXPECTED_REPLY)?;
        }
        self.reply = out;
        if self.reply.len() >= COUNTED_REPLY_BYTES_MIN {
            let meter = &mut self.host.state.context.meter;
            meter.add_script_bytes(parsed_bytes(&self.reply));
            if meter.is_exceeded() {
                return Err(NEEDS_MEMORY);
            }
        }
        match parse_value(&self.reply) {
            Ok(Some((value, _))) => Ok(value),
            _ => Err(UNEXPECTED_REPLY),
        }
    }

    /// The error for a command that this script may not run; `None` if it may.
    fn refusal(&mut self, spec: &Spec, args: Args<'_>, is_read_only: bool) -> Option<String> {
        if !is_allowed(spec, self.host.level) {
            return Some(NOT_ALLOWED.to_owned());
        }
        if let Some(text) = self.denial(spec, args, false) {
            return Some(text);
        }
        if is_read_only && spec.is_write() {
            return Some("ERR Write commands are not allowed from read-only scripts.".to_owned());
        }
        if self.host.state.imported().is_some_and(|it| spec.reach(args, it).inside) {
            return Some(KEYS_READ_ONLY.to_owned());
        }
        let lacks_memory = self.host.state.context.is_out_of_memory && !self.setting.allows_oom;
        let of_shard = lacks_memory.then_some(OUT_OF_MEMORY);
        // As in Redis, a script that has written goes on, since stopping would leave half of it.
        let growth_error = self.setting.growth_error.or(of_shard).filter(|_| !self.has_written);
        // A lack of memory or disk refuses only commands that add data. The two other codes refuse
        // all writes.
        let refuses = |text: &&str| {
            let is_of_writes = text.starts_with("READONLY ") || text.starts_with("NOREPLICAS ");
            spec.has(Flag::DenyOom) || (spec.is_write() && is_of_writes)
        };
        if let Some(text) = growth_error.filter(refuses) {
            return Some(text.to_owned());
        }
        let full = self.setting.full_databases;
        if !full.is_empty()
            && !self.has_written
            && let Some(database) = spec.grown_database(args).filter(|it| full.contains(*it))
        {
            return Some(quota_error(database));
        }
        let checked_levels = self.host.level + 1..Gate::Redis8Options.level() + 1;
        if spec.argument_error.is_some() && checked_levels.contains(&spec.level_of(args)) {
            // The command has an option of feature level 2, and the script runs below that level.
            // `argument_error` knows no levels, and would accept the option. An option of a later
            // level is not refused here: the command itself rejects it, as in the entries that are
            // logged already.
            return Some("ERR syntax error".to_owned());
        }
        spec.argument_error(args).map(|text| String::from_utf8_lossy(&text).into_owned())
    }

    /// The error for a command that the user may not run. A denial goes to the node's `ACL LOG`,
    /// unless the script has only asked (`is_question`).
    fn denial(&mut self, spec: &Spec, args: Args<'_>, is_question: bool) -> Option<String> {
        let level = self.entry_level();
        let denied = match self.permissions.as_ref().map(|it| it.authorize_at(spec, args, level)) {
            Some(Err(Refusal::Denied(denied))) => denied,
            Some(Err(Refusal::Sort(error))) if !is_question => return Some(error),
            _ => return self.access.denied(spec, args, is_question),
        };
        if !is_question {
            self.run.notes.deny(denied, denied.object(spec, args));
        }
        Some(format!("ERR {}", denied.error_of_script(spec, self.setting.user)))
    }

    /// The level at which commands find their keys. A cross-shard script may have a lower one.
    fn entry_level(&self) -> u8 {
        self.host.state.context.level
    }

    /// Requests access to all keys that a command uses. Fails if they are too many to list.
    fn admit_keys(&mut self, spec: &Spec, args: Args<'_>) -> Result<(), &'static str> {
        let database = args.database();
        for (_, key) in spec.keys_at(args, self.entry_level()).into_iter().flatten() {
            self.admit(database, key);
        }
        if let Some((database, key)) = key_in_other_database_at(args, self.entry_level()) {
            self.admit(database, key);
        }
        if spec.reads_unnamed_keys(args) || spec.may_write_partners() {
            let now_ms = self.host.now_ms;
            for key in all_pattern_keys(self.host.state, args, now_ms)? {
                self.admit(database, &key);
            }
        }
        Ok(())
    }

    /// Reports a key that the script uses, unless every key is available.
    pub(super) fn admit(&mut self, database: u8, key: &[u8]) {
        if self.access.checks_keys() {
            // The command runs even on a denied key: the access has noted that the run does not
            // count.
            self.access.admits(&self.host.state.keyspace, database, key);
        }
    }

    /// Executes a command with keys, in whatever slots they are.
    fn execute_keyed(&mut self, spec: &'static Spec, args: Args<'_>, out: &mut Vec<u8>) {
        let slot = spec.one_slot(args);
        if let (Ok(None), Some(combine)) = (slot, spec.combine) {
            return self.execute_parts(spec, combine, args, out);
        }
        let first = || spec.keys(args).ok()?.next().map(|(_, key)| slot_of(key));
        self.execute_in(slot.ok().flatten().or_else(first), args, out);
    }

    /// Executes a command that splits by slot, part by part, and merges the replies.
    #[cold]
    fn execute_parts(
        &mut self,
        spec: &'static Spec,
        combine: Combine,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) {
        let parts = split(spec, args).unwrap_or_default();
        let replies = parts.iter().map(|part| {
            let mut reply = Vec::new();
            self.execute_in(Some(part.slot), part.args.as_args(), &mut reply);
            self.host.state.context.meter.add_script_bytes(reply.len());
            reply
        });
        let replies: Vec<Vec<u8>> = replies.collect();
        let each = parts.iter().zip(&replies);
        let each = each.map(|(part, reply)| PartReply { reply, positions: &part.positions });
        combine.replies(&each.collect::<Vec<_>>(), out);
    }

    /// Executes a command in a slot, or on all keys.
    pub(super) fn execute_in(&mut self, slot: Option<Slot>, args: Args<'_>, out: &mut Vec<u8>) {
        let ScriptHost { now_ms, slots, level, .. } = self.host;
        let scope = Scope { slot, now_ms, ttl_clock_ms: now_ms, owned: slots };
        if !Gate::ScriptSettings.is_open(level) {
            return self.host.state.write(&scope, args, out);
        }
        let start = out.len();
        let elements = if self.setting.is_long { usize::MAX } else { SHORT_ELEMENTS_MAX };
        // The script ends here even under `pcall`. The error's text follows the reply's `-`.
        if !self.host.state.write_within(&scope, args, elements, out) {
            let text = String::from_utf8_lossy(&out[start + 1..]);
            self.limit_error = Some(text.trim_end().to_owned());
        }
    }
}

/// The memory of a reply together with its parsed form, in which a line is at most one value.
fn parsed_bytes(reply: &[u8]) -> usize {
    let values = if reply.starts_with(b"$") { 1 } else { reply.split(|it| *it == b'\n').count() };
    2 * reply.len() + values * size_of::<Value>()
}

/// The keys that a command names by patterns, or needs as partners; `None` if their search would
/// process more than `elements` elements, or their list would be too large. The list counts against
/// the memory of the running request.
pub fn pattern_keys(
    state: &mut ShardState,
    args: Args<'_>,
    now_ms: u64,
    elements: usize,
) -> Option<Vec<Vec<u8>>> {
    let Some(spec) = entry_of(args) else { return Some(Vec::new()) };
    if spec.role != Role::Sort || !spec.reads_unnamed_keys(args) {
        let partners = spec.needed_partners(&state.keyspace, args, now_ms);
        return Some(partners.into_iter().map(<[u8]>::to_vec).collect());
    }
    set_level(state.context.level);
    state.within_memory(|it| with_limit(elements, || sort::named_keys(&it.keyspace, args, now_ms)))
}

/// Like [`pattern_keys`], under the full limits.
///
/// # Errors
/// The keys are too many to list. The command must then get this error and not run, since it would
/// take the keys of other shards for absent.
pub fn all_pattern_keys(
    state: &mut ShardState,
    args: Args<'_>,
    now_ms: u64,
) -> Result<Vec<Vec<u8>>, &'static str> {
    match pattern_keys(state, args, now_ms, usize::MAX) {
        Some(keys) => Ok(keys),
        None if Gate::BoundedPatternKeys.is_open(state.context.level) => Err(TOO_MANY_PATTERN_KEYS),
        // Earlier levels have only the limit on work, at which the command itself fails.
        None => Ok(Vec::new()),
    }
}

/// The key of another database that a command writes: `COPY` with `DB`, and `MOVE`.
pub fn key_in_other_database(args: Args<'_>) -> Option<(u8, &[u8])> {
    key_in_other_database_at(args, FEATURE_LEVEL)
}

/// Like `key_in_other_database`, for an entry of this feature level.
pub(crate) fn key_in_other_database_at(args: Args<'_>, level: u8) -> Option<(u8, &[u8])> {
    // The positions of the two arguments.
    let (key, database) = match args.name().and_then(find)?.role {
        Role::Move => (1, 2),
        Role::Copy => {
            let options = args.iter().enumerate().skip(3);
            let mut named = options.filter(|(_, word)| word.eq_ignore_ascii_case(b"db"));
            // `COPY` obeys the last `DB`, but entries of earlier levels have looked at the first.
            let (at, _) =
                if Gate::OwnedWrites.is_open(level) { named.last() } else { named.next() }?;
            (2, at + 1)
        }
        _ => return None,
    };
    let database: u8 = std::str::from_utf8(args.get(database)?).ok()?.parse().ok()?;
    (database < DATABASES).then_some((database, args.get(key)?))
}
