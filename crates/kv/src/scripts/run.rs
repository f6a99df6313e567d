//! Running a script, and executing its commands.

use std::cell::RefCell;
use std::mem;

use flotilla_lua::{Command, Engine, Limits, Run};
use flotilla_resp::{Value, encode, parse_value};
use flotilla_shard::{Slot, slot_of};

use super::{INSTRUCTIONS_MAX, Message, ScriptCall};
use crate::args::{Args, ArgsBuf};
use crate::command::{Combine, PartReply, Reach, Spec, find, resolve, split};
use crate::execute::{self, parse_i64, take_work};
use crate::keyspace::{DATABASES, Keyspace};
use crate::scope::{Scope, SlotSet};

/// The cost, in instructions, of each element that a command examines.
const ELEMENT_WORK: u64 = 20;

/// This many bytes of a reply count as one instruction.
const REPLY_BYTES_PER_INSTRUCTION: u64 = 4;

thread_local! {
    /// The engine keeps no state from earlier scripts.
    static ENGINE: RefCell<Option<Engine>> = const { RefCell::new(None) };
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
    /// Whether the script may use this key.
    fn admits(&mut self, keyspace: &Keyspace, database: u8, key: &[u8]) -> bool;

    /// Whether this keyspace holds all keys and the script may use them all. After `true`, the
    /// script can't be rolled back.
    fn admits_all(&mut self, keyspace: &mut Keyspace) -> bool;

    /// The error for a command that the script's user may not run; `_is_question` marks a mere
    /// permission check. A shard knows no users: scripts of restricted users run on the client's
    /// node.
    fn denied(&mut self, _: &Spec, _: Args<'_>, _is_question: bool) -> Option<String> {
        None
    }

    /// If the keyspace lacks keys: all shards' reply to a whole-keyspace command, if it is known.
    fn reply_of_all_shards(&mut self, _: &Spec, _: Args<'_>) -> Option<Vec<u8>> {
        None
    }
}

/// The keyspace, time and feature level with which a script runs.
#[derive(Debug)]
pub struct ScriptContext<'a> {
    /// The keys.
    pub keyspace: &'a mut Keyspace,
    /// The slots whose keys count as local.
    pub slots: &'a SlotSet,
    /// The shard's clock.
    pub now_ms: u64,
    /// The database that the script begins with.
    pub database: u8,
    /// The cluster's feature level: later commands don't exist.
    pub level: u8,
}

/// Runs a script whose source is in `call`; returns its RESP3 reply and its published messages.
pub fn run_script(
    context: ScriptContext<'_>,
    call: &ScriptCall<'_>,
    access: &mut dyn ScriptAccess,
) -> (Vec<u8>, Vec<Message>) {
    let seed = if call.function.is_some() { context.keyspace.next_seed() as u32 } else { 0 };
    let ScriptCall { text, function, keys, args, is_read_only, .. } = call;
    let run = Run {
        script: text.unwrap_or_default(),
        function: *function,
        keys,
        args,
        seed,
        ..Run::default()
    };
    let mut runner = Runner { context, access, args: ArgsBuf::new(), to_publish: Vec::new() };
    let (reply, work) = with_engine(|engine| {
        let reply = engine.run(&run, &mut |command| runner.call(command, *is_read_only));
        (reply, engine.spent())
    });
    runner.context.keyspace.note_script(work);
    let mut out = Vec::new();
    encode::value(&mut out, &reply);
    (out, runner.to_publish)
}

struct Runner<'a, 'b> {
    context: ScriptContext<'a>,
    access: &'b mut dyn ScriptAccess,
    /// A reused buffer for arguments.
    args: ArgsBuf,
    to_publish: Vec<Message>,
}

impl Runner<'_, '_> {
    /// Executes a command of the script.
    fn call(&mut self, command: &Command<'_>, is_read_only: bool) -> Value {
        let mut buffer = mem::take(&mut self.args);
        buffer.set(command.args.iter().copied());
        buffer.set_database(self.context.database);
        let reply = self.execute(command, is_read_only || command.is_read_only, &mut buffer);
        self.args = buffer;
        reply.unwrap_or_else(|text| Value::Error(text.to_owned()))
    }

    fn execute(
        &mut self,
        command: &Command<'_>,
        is_read_only: bool,
        buffer: &mut ArgsBuf,
    ) -> Result<Value, &'static str> {
        let spec = resolve(buffer.as_args()).ok();
        if command.is_question {
            let spec = spec.ok_or("ERR Invalid command passed to redis.acl_check_cmd()")?;
            let denied = self.access.denied(spec, buffer.as_args(), true);
            return Ok(Value::Boolean(denied.is_none()));
        }
        let Some(spec) = spec.filter(|it| it.level_of(buffer.as_args()) <= self.context.level)
        else {
            let is_known = command.args.first().is_some_and(|name| find(name).is_some());
            return Err(if is_known {
                "ERR Wrong number of args calling Redis command from script"
            } else {
                "ERR Unknown Redis command called from script"
            });
        };
        if spec.has_flag("noscript") {
            return Err("ERR This Redis command is not allowed from script");
        }
        if let Some(text) = self.access.denied(spec, buffer.as_args(), false) {
            return Ok(Value::Error(text));
        }
        if is_read_only && spec.is_write() {
            return Err("ERR Write commands are not allowed from read-only scripts.");
        }
        if let Some(text) = spec.argument_error(buffer.as_args()) {
            return Ok(Value::Error(String::from_utf8_lossy(&text).into_owned()));
        }
        if spec.is_of_node() {
            return self.answer(spec, command);
        }
        if spec.replies_by_protocol && !command.is_resp3 {
            buffer.set_resp2();
        }
        take_work();
        let mut out = Vec::new();
        if spec.has_keys() {
            self.admit_keys(spec, buffer.as_args());
            self.execute_keyed(spec, buffer.as_args(), &mut out);
        } else if spec.reach == Reach::Scan {
            self.scan(buffer.as_args(), &mut out);
        } else {
            self.execute_whole(spec, buffer.as_args(), &mut out);
        }
        let work = take_work() * ELEMENT_WORK + out.len() as u64 / REPLY_BYTES_PER_INSTRUCTION;
        command.work.set(work);
        match parse_value(&out) {
            Ok(Some((value, _))) => Ok(value),
            _ => Err("ERR a command gave a reply of an unexpected form"),
        }
    }

    /// Requests access to all keys that a command uses.
    fn admit_keys(&mut self, spec: &Spec, args: Args<'_>) {
        let database = args.database();
        for (_, key) in spec.keys(args).into_iter().flatten() {
            self.access.admits(self.context.keyspace, database, key);
        }
        if let Some((database, key)) = key_in_other_database(args) {
            self.access.admits(self.context.keyspace, database, key);
        }
        if spec.reads_pattern_keys(args) {
            for key in execute::sort::named_keys(self.context.keyspace, args, self.context.now_ms) {
                self.access.admits(self.context.keyspace, database, &key);
            }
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
            reply
        });
        let replies: Vec<Vec<u8>> = replies.collect();
        let each = parts.iter().zip(&replies);
        let each = each.map(|(part, reply)| PartReply { reply, positions: &part.positions });
        combine.replies(&each.collect::<Vec<_>>(), out);
    }

    /// Executes a whole-keyspace command. If not all keys are local, `access` may know the reply.
    fn execute_whole(&mut self, spec: &Spec, args: Args<'_>, out: &mut Vec<u8>) {
        if !self.access.admits_all(self.context.keyspace) {
            match self.access.reply_of_all_shards(spec, args) {
                Some(answer) => out.extend_from_slice(&answer),
                None => encode::error(out, "ERR this needs all keys"),
            }
            return;
        }
        let Some(merge) = spec.merge_of_shards() else {
            return self.execute_in(None, args, out);
        };
        let mut reply = Vec::new();
        self.execute_in(None, args, &mut reply);
        merge.replies(&[PartReply { reply: &reply, positions: &[] }], out);
    }

    /// In a script, `SCAN` returns all keys at once.
    fn scan(&mut self, args: Args<'_>, out: &mut Vec<u8>) {
        let is =
            |at: usize, word: &[u8]| args.get(at).is_some_and(|it| it.eq_ignore_ascii_case(word));
        let option = |word: &[u8]| (2..args.len()).step_by(2).find(|at| is(*at, word));
        if option(b"type").is_some() || args.len() % 2 == 1 {
            return encode::error(out, "ERR SCAN in a script takes MATCH and COUNT alone");
        }
        let pattern = option(b"match").and_then(|at| args.get(at + 1)).unwrap_or(b"*");
        let keys = ArgsBuf::from_slices(&[b"KEYS", pattern]).with_context_of(args);
        let spec = find(b"keys").expect("KEYS is in the command table");
        let mut found = Vec::new();
        self.execute_whole(spec, keys.as_args(), &mut found);
        if found.first() != Some(&b'-') {
            encode::array_header(out, 2);
            encode::bulk(out, b"0");
        }
        out.append(&mut found);
    }

    fn execute_in(&mut self, slot: Option<Slot>, args: Args<'_>, out: &mut Vec<u8>) {
        let ScriptContext { now_ms, slots, .. } = self.context;
        let scope = Scope { slot, now_ms, ttl_clock_ms: now_ms, owned: slots };
        execute::write(self.context.keyspace, &scope, args, out);
    }

    /// Answers a node-local command.
    fn answer(&mut self, spec: &Spec, command: &Command<'_>) -> Result<Value, &'static str> {
        let words = command.args;
        Ok(match spec.name {
            "time" => {
                let now_ms =
                    self.context.now_ms - self.context.keyspace.ahead_ms.min(self.context.now_ms);
                let parts = [now_ms / 1_000, now_ms % 1_000 * 1_000];
                Value::Array(parts.map(|it| Value::Bulk(it.to_string().into())).into())
            }
            "ping" if words.len() == 1 => Value::Simple("PONG".to_owned()),
            "ping" | "echo" => Value::Bulk(words[1].to_vec()),
            "select" => {
                let index =
                    parse_i64(words[1]).ok_or("ERR value is not an integer or out of range")?;
                let database = u8::try_from(index).ok().filter(|database| *database < DATABASES);
                self.context.database = database.ok_or("ERR DB index is out of range")?;
                Value::Simple("OK".to_owned())
            }
            "publish" | "spublish" => {
                let (channel, message) = (words[1].to_vec(), words[2].to_vec());
                let is_sharded = spec.name == "spublish";
                self.to_publish.push(Message { is_sharded, channel, message });
                // The number of receivers is not known yet.
                Value::Integer(0)
            }
            _ => {
                return Err(
                    "ERR This command is not possible in a script: it is about a node or a \
                            connection",
                );
            }
        })
    }
}

/// The key of another database that a command writes: `COPY` with `DB`, and `MOVE`.
pub fn key_in_other_database(args: Args<'_>) -> Option<(u8, &[u8])> {
    let is = |at: usize, word: &[u8]| args.get(at).is_some_and(|it| it.eq_ignore_ascii_case(word));
    let (key, database) = if is(0, b"move") {
        (1, 2)
    } else {
        let database = (3..args.len()).find(|at| is(*at, b"db")).filter(|_| is(0, b"copy"))?;
        (2, database + 1)
    };
    let database: u8 = std::str::from_utf8(args.get(database)?).ok()?.parse().ok()?;
    Some((database, args.get(key)?)).filter(|_| database < DATABASES)
}
