//! The library `redis`: `redis.call`, and the other functions by which a script talks to its
//! server.
//!
//! A function takes its arguments from the Lua stack, and pushes its results (`vm.rs`). This crate
//! knows no commands. [`execute`] passes each to the callback of the engine's caller, which checks
//! keys and permissions. `convert.rs` turns the reply into Lua values.
//!
//! The error texts are those of Redis. All replicas of a shard run these functions, so none may
//! read a clock or any state of the node. The dialect `Level1` follows Redis 7.0, and `Level2`
//! Redis 7.4. Old log entries are replayed, so the results, the charges and the allocations of a
//! released dialect must not change.

use std::cell::Cell;
use std::ffi::CStr;

use flotilla_resp::Value;
use smallvec::SmallVec;

use crate::convert::{line, push_reply, push_tagged};
use crate::dialect::Dialect;
use crate::limits::COMMAND_BYTES_MAX;
use crate::sha1_hex;
use crate::vm::{CallResult, Command, Fault, Function, Kind, Lua};
use crate::{functions, number};

/// The functions of this file.
pub(crate) const FUNCTIONS: &[(&CStr, Function)] = &[
    (c"acl_check_cmd", acl_check_cmd),
    // Returns false, since there is no debugger.
    (c"breakpoint", |lua| Ok(return_boolean(lua, false))),
    (c"call", call),
    (c"debug", |_| Ok(CallResult::Values(0))),
    (c"error_reply", error_reply),
    (c"log", log),
    (c"pcall", pcall),
    // Redis 7 keeps this function for old scripts, and always returns true.
    (c"replicate_commands", |lua| Ok(return_boolean(lua, true))),
    (c"register_function", functions::register),
    (c"set_repl", set_repl),
    (c"setresp", set_resp),
    (c"sha1hex", sha1),
    (c"status_reply", status_reply),
];

/// The error handler of a run. Formats an uncaught error with the script's name and the source
/// position. While a library is loading, the text is the error alone.
pub(crate) fn describe_error(lua: &mut Lua) -> Result<CallResult, Fault> {
    let is_loading = lua.session().is_loading;
    let mut text = match lua.kind(1) {
        Kind::Table => {
            lua.push_field(1, "err")?;
            line(lua.bytes(-1).unwrap_or(b"ERR unknown error"))
        }
        Kind::String => format!("ERR {}", line(lua.bytes(1).unwrap_or_default())),
        Kind::Number => {
            let value = lua.number(1).unwrap_or_default();
            format!("ERR {}", number::format(value, number::LUA_PRECISION))
        }
        Kind::Boolean => format!("ERR {}", lua.truth(1)),
        other => format!("ERR {}", other.name()),
    };
    // Level 0 is this handler, and level 1 has raised the error. If that is a native function, such
    // as `redis.call`, its caller's position is more useful.
    let position = lua.position(1).filter(|found| !found.is_native).or_else(|| lua.position(2));
    if !is_loading && let Some(position) = position {
        let source = line(&position.source);
        let line_number = position.line;
        let name = String::from_utf8_lossy(&lua.session().name);
        text = format!("{text} script: {name}, on {source}:{line_number}.");
    }
    lua.push_bytes(text.as_bytes())?;
    Ok(CallResult::Values(1))
}

/// `redis.call`: raises an error reply as a Lua error.
fn call(lua: &mut Lua) -> Result<CallResult, Fault> {
    match execute(lua, Purpose::Run)? {
        Value::Error(text) => Err(Fault::Reply(text)),
        reply => push(lua, &reply),
    }
}

/// `redis.pcall`: returns an error as a table. A limit still stops the script.
fn pcall(lua: &mut Lua) -> Result<CallResult, Fault> {
    match execute(lua, Purpose::Run) {
        Err(Fault::Reply(text)) => {
            push_tagged(lua, "err", text.as_bytes())?;
            Ok(CallResult::Values(1))
        }
        reply => push(lua, &reply?),
    }
}

/// Returns a reply to the script, in the protocol that the script has chosen.
fn push(lua: &mut Lua, reply: &Value) -> Result<CallResult, Fault> {
    let is_resp3 = lua.session().is_resp3;
    push_reply(lua, reply, is_resp3)?;
    Ok(CallResult::Values(1))
}

/// The reason why a script passes a command to the engine's caller.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Run,
    /// The command does not run. The reply tells whether the script's user may run it.
    CheckPermission,
}

/// Passes on the command whose name and arguments are on the stack, and returns its reply. An error
/// of the command is such a reply. A fault means wrong arguments, or a limit of the script.
fn execute(lua: &mut Lua, purpose: Purpose) -> Result<Value, Fault> {
    check_command(lua)?;
    lua.charge(COMMAND_WORK)?;
    let count = lua.count();
    // Numbers become strings first, since the arguments borrow from them.
    for index in 1..=count {
        if lua.kind(index) == Kind::Number {
            let number = lua.number(index).unwrap_or_default();
            if lua.dialect() >= Dialect::Level2 {
                lua.push_bytes(&number::argument(number))?;
            } else {
                lua.reserve(1)?;
                // Redis 7.0 prints `%.17g`, which keeps every double.
                lua.push_bytes(number::format(number, 17).as_bytes())?;
            }
            lua.replace(index);
        }
    }
    let is_resp3 = lua.session().is_resp3;
    let is_read_only = lua.session().is_read_only;
    let is_question = purpose == Purpose::CheckPermission;
    let args: SmallVec<&[u8], 16> = (1..=count).filter_map(|index| lua.bytes(index)).collect();
    let bytes: usize = args.iter().map(|argument| argument.len()).sum();
    if bytes > COMMAND_BYTES_MAX {
        return fail("The arguments of a command from script are longer than 1 GiB");
    }
    // The callback stores the command's own work here.
    let work = Cell::new(0);
    let heap_bytes_max = Cell::new(None);
    let reply = lua.execute(&Command {
        args: &args,
        is_resp3,
        is_read_only,
        is_question,
        work: &work,
        heap_bytes: lua.heap_bytes(),
        heap_bytes_max: &heap_bytes_max,
    });
    drop(args);
    lua.allow_heap(heap_bytes_max.get());
    // The command has already run. Its own work and the copies of its arguments count now.
    lua.charge(work.get())?;
    lua.count_steps(ARGUMENT_WORK * count as u64 + bytes as u64 / ARGUMENT_BYTES_PER_WORK)?;
    if lua.dialect() >= Dialect::Level2 {
        // The arguments may fill the stack, and the reply needs stack space.
        lua.set_count(0);
    }
    Ok(reply)
}

/// The base cost of a command, in instructions.
const COMMAND_WORK: u64 = 100;
/// The cost of copying an argument, beside its bytes.
const ARGUMENT_WORK: u64 = 4;
/// Copying this many bytes of arguments costs one instruction.
const ARGUMENT_BYTES_PER_WORK: u64 = 32;

/// Fails unless there are arguments, and each is a string or a number.
fn check_command(lua: &Lua) -> Result<(), Fault> {
    if lua.count() == 0 {
        return fail("Please specify at least one argument for this redis lib call");
    }
    let is_valid = |index| matches!(lua.kind(index), Kind::String | Kind::Number);
    if !(1..=lua.count()).all(is_valid) {
        return fail("Lua redis lib command arguments must be strings or integers");
    }
    Ok(())
}

fn fail<T>(text: &str) -> Result<T, Fault> {
    Err(Fault::Reply(format!("ERR {text}")))
}

/// `redis.acl_check_cmd`: whether the script's user may run a command.
fn acl_check_cmd(lua: &mut Lua) -> Result<CallResult, Fault> {
    match execute(lua, Purpose::CheckPermission)? {
        Value::Error(text) => Err(Fault::Reply(text)),
        reply => Ok(return_boolean(lua, reply == Value::Boolean(true))),
    }
}

/// `redis.error_reply`: returns `{err=…}`, and raises nothing. As in Redis, a text without a space
/// has no error code, and gets `ERR`.
fn error_reply(lua: &mut Lua) -> Result<CallResult, Fault> {
    let text = match single_string(lua) {
        Some(text) => {
            let text = text.strip_prefix(b"-").unwrap_or(text);
            let is_coded = text.contains(&b' ');
            let end = text.iter().rposition(|byte| !b"\r\n".contains(byte)).map_or(0, |at| at + 1);
            [if is_coded { b"".as_slice() } else { b"ERR " }, &text[..end]].concat()
        }
        None => WRONG_ARGUMENTS.to_vec(),
    };
    push_tagged(lua, "err", &text)?;
    Ok(CallResult::Values(1))
}

/// `redis.status_reply`: returns `{ok=…}`.
fn status_reply(lua: &mut Lua) -> Result<CallResult, Fault> {
    let (tag, text) = match single_string(lua) {
        Some(text) => ("ok", text.to_vec()),
        None => ("err", WRONG_ARGUMENTS.to_vec()),
    };
    push_tagged(lua, tag, &text)?;
    Ok(CallResult::Values(1))
}

const WRONG_ARGUMENTS: &[u8] = b"ERR wrong number or type of arguments";

/// The only argument, if that is a string.
fn single_string(lua: &Lua) -> Option<&[u8]> {
    if lua.count() == 1 { lua.bytes(1) } else { None }
}

/// `redis.log`: validates the arguments and drops the message.
fn log(lua: &mut Lua) -> Result<CallResult, Fault> {
    if lua.count() < 2 {
        return fail("redis.log() requires two arguments or more.");
    }
    match lua.number(1) {
        None => fail("First argument must be a number (log level)."),
        // The four levels are `LOG_DEBUG`, `LOG_VERBOSE`, `LOG_NOTICE` and `LOG_WARNING`.
        Some(level) if (0.0..4.0).contains(&level) => Ok(CallResult::Values(0)),
        Some(_) if lua.dialect() == Dialect::Level1 => fail("Invalid debug level."),
        Some(_) => fail("Invalid log level."),
    }
}

fn return_boolean(lua: &mut Lua, truth: bool) -> CallResult {
    lua.push_boolean(truth);
    CallResult::Values(1)
}

/// `redis.set_repl`: validates the flags, and has no effect. All replicas run the whole script.
fn set_repl(lua: &mut Lua) -> Result<CallResult, Fault> {
    if lua.count() != 1 {
        return fail(match lua.dialect() {
            Dialect::Level1 => "redis.set_repl() requires two arguments.",
            Dialect::Level2 => "redis.set_repl() requires one argument.",
        });
    }
    // The flags are two bits: `REPL_AOF` and `REPL_REPLICA`.
    if !(0.0..4.0).contains(&lua.number(1).unwrap_or(0.0)) {
        return fail(
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        );
    }
    Ok(CallResult::Values(0))
}

/// `redis.setresp`: chooses the protocol of the replies that the script gets.
fn set_resp(lua: &mut Lua) -> Result<CallResult, Fault> {
    if lua.count() != 1 {
        return fail("redis.setresp() requires one argument.");
    }
    let version = lua.number(1).unwrap_or(0.0).trunc();
    if ![2.0, 3.0].contains(&version) {
        return fail("RESP version must be 2 or 3.");
    }
    lua.session().is_resp3 = version > 2.0;
    Ok(CallResult::Values(0))
}

/// `redis.sha1hex`. As in Redis, a value that is no string or number counts as the empty string.
fn sha1(lua: &mut Lua) -> Result<CallResult, Fault> {
    if lua.count() != 1 {
        return fail("wrong number of arguments");
    }
    let text = lua.check_bytes(1).map_or_default(std::borrow::Cow::into_owned);
    // The cost is an estimate in instructions: the hash's setup, and then its bytes.
    lua.charge(100 + text.len() as u64 / 4)?;
    lua.push_bytes(sha1_hex(&text).as_bytes())?;
    Ok(CallResult::Values(1))
}
