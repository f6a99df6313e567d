//! Wrappers of Lua's standard functions, which keep scripts isolated, deterministic and bounded.
//!
//! A wrapper runs in place of the function of its name, with the arguments on the Lua stack
//! (`vm.rs`). The wrapper returns results itself, or returns `Original`, after which Lua's own
//! function runs on that stack. The wrappers have three jobs:
//!
//! - A read-only table, such as the globals or a library, is an empty proxy for the table with the
//!   real contents (`globals.lua`). The wrappers redirect reads to the contents and reject writes.
//! - The C code counts the steps of its own loops. The wrappers charge any other work that a call
//!   does beyond its instructions.
//! - No script may see an address or a clock, which would differ between replicas.
//!
//! Old log entries are replayed, so the results and the charges of a released feature level must
//! not change. [`level_1`] has the wrappers of levels 0 and 1.

pub(crate) mod level_1;
mod patterns;

use std::ffi::CStr;

use crate::dialect::Dialect;
use crate::vm::{CallResult, Fault, Function, Kind, Lua, PARSER_WORK};

/// The functions from level 2 on, each with its library and its name. The empty library is the
/// globals. The order decides addresses in the heap.
pub(crate) const FUNCTIONS: &[(&CStr, &CStr, Function)] = &[
    (c"", c"refuse", refuse),
    (c"", c"missing", missing),
    (c"", c"collectgarbage", collect_garbage),
    (c"", c"getmetatable", |lua| Ok(read(lua))),
    (c"", c"load", |lua| Ok(load(lua))),
    (c"", c"loadstring", load_string),
    (c"", c"next", |lua| Ok(read(lua))),
    (c"", c"pairs", |lua| Ok(read(lua))),
    (c"", c"rawget", |lua| Ok(read(lua))),
    (c"", c"rawset", write),
    (c"", c"setmetatable", write),
    (c"", c"tostring", to_string),
    (c"", c"tonumber", linear),
    (c"os", c"clock", |lua| Ok(clock(lua))),
    (c"string", c"format", format),
    (c"string", c"gsub", substitute),
    (c"string", c"rep", repeat),
    (c"table", c"foreach", |lua| Ok(read(lua))),
    (c"table", c"insert", write),
    (c"table", c"remove", write),
    (c"table", c"sort", write),
];

/// The number of instructions per second of `os.clock`, about the speed of a current core.
const INSTRUCTIONS_PER_SECOND: f64 = 250e6;

/// `string.gsub` fails beyond this depth of C calls, because each call takes 9 KiB of stack.
const SUBSTITUTION_DEPTH_MAX: i32 = 96;

/// Arguments up to this many bytes together cost nothing beyond their call.
const FREE_BYTES_MAX: usize = 256;
/// Reading this many bytes of longer arguments costs one instruction.
const READ_BYTES_PER_WORK: u64 = 8;
/// Writing this many bytes of `string.rep` costs one instruction.
const REPEATED_BYTES_PER_WORK: u64 = 16;
/// The cost of a conversion in `string.format`, in instructions.
const CONVERSION_WORK: u64 = 50;
/// The cost of a conversion that may write a float with hundreds of digits.
const LONG_CONVERSION_WORK: u64 = 500;

const READ_ONLY: &str = "Attempt to modify a readonly table";

/// `__newindex` of a read-only table. Only `globals.lua` sees this function by its name.
fn refuse(_: &mut Lua) -> Result<CallResult, Fault> {
    Err(Fault::Text(READ_ONLY.to_owned()))
}

/// `__index` of the globals, for a name that does not exist.
fn missing(lua: &mut Lua) -> Result<CallResult, Fault> {
    let name = String::from_utf8_lossy(lua.bytes(2).unwrap_or_default()).into_owned();
    Err(Fault::Text(format!("Script attempted to access nonexistent global variable '{name}'")))
}

/// A script may request a full collection, but cannot change the collector's schedule.
fn collect_garbage(lua: &mut Lua) -> Result<CallResult, Fault> {
    let option = if lua.kind(1) <= Kind::Nil { b"collect".into() } else { lua.check_bytes(1)? };
    let result = match &*option {
        b"collect" => lua.collect_garbage().map(|()| 0.0)?,
        b"count" => return Ok(CallResult::Original),
        b"stop" | b"restart" => 0.0,
        // Lua's defaults.
        b"setpause" | b"setstepmul" => 200.0,
        b"step" => {
            // The collector is not incremental here, so a cycle is always complete.
            lua.push_boolean(true);
            return Ok(CallResult::Values(1));
        }
        other => {
            let text = format!("invalid option '{}'", String::from_utf8_lossy(other));
            return Err(Fault::Argument(1, text));
        }
    };
    lua.push_number(result);
    Ok(CallResult::Values(1))
}

/// `os.clock` follows the counted work, which is the same on every replica.
fn clock(lua: &mut Lua) -> CallResult {
    let seconds = lua.spent() as f64 / INSTRUCTIONS_PER_SECOND;
    lua.push_number(seconds);
    CallResult::Values(1)
}

/// Limits the nesting of `string.gsub`, whose replacement function may call it again.
fn substitute(lua: &mut Lua) -> Result<CallResult, Fault> {
    if lua.depth() > SUBSTITUTION_DEPTH_MAX {
        return Err(Fault::Text("C stack overflow".to_owned()));
    }
    Ok(CallResult::Original)
}

/// Lets a function that reads a table see the contents of a read-only one.
fn read(lua: &mut Lua) -> CallResult {
    if lua.push_contents(1) {
        lua.replace(1);
    }
    CallResult::Original
}

/// Refuses a read-only table for a function that bypasses `__newindex`.
fn write(lua: &mut Lua) -> Result<CallResult, Fault> {
    if lua.push_contents(1) {
        return Err(Fault::Plain(READ_ONLY.to_owned()));
    }
    Ok(CallResult::Original)
}

/// Charges for functions that read their string arguments once.
fn linear(lua: &mut Lua) -> Result<CallResult, Fault> {
    let bytes: usize = (1..=lua.count()).map(|index| lua.string_length(index)).sum();
    if bytes > FREE_BYTES_MAX {
        lua.charge(bytes as u64 / READ_BYTES_PER_WORK)?;
    }
    Ok(CallResult::Original)
}

/// Charges for `string.format`, which writes up to 400 digits for a floating-point number.
fn format(lua: &mut Lua) -> Result<CallResult, Fault> {
    let text = lua.bytes(1).unwrap_or_default();
    let conversions = text.split(|&byte| byte == b'%').skip(1);
    // Argument 1 is the format, so the values begin at 2.
    let work = conversions.zip(2..).map(|(conversion, argument)| {
        let letter = conversion.iter().position(u8::is_ascii_alphabetic);
        // Levels 0 and 1 count the text after a conversion as part of the conversion.
        let length = match letter {
            Some(letter) if lua.dialect() >= Dialect::Level2 => letter + 1,
            _ => conversion.len(),
        };
        // A float may be long if its conversion has a wide precision or width, or if the number is
        // huge.
        let is_long = letter.is_some_and(|letter| b"eEfgG".contains(&conversion[letter]))
            && (length > 4 || lua.number(argument).is_some_and(|it| it.abs() > 1e20));
        if is_long { LONG_CONVERSION_WORK } else { CONVERSION_WORK }
    });
    let work = work.sum();
    lua.charge(work)?;
    linear(lua)
}

/// Replaces `string.rep`. Lua's version concatenates many pieces, which takes several times the
/// memory of a long result.
fn repeat(lua: &mut Lua) -> Result<CallResult, Fault> {
    let text = lua.check_bytes(1)?;
    // A negative count or a NaN gives the empty string.
    let times = lua.check_number(2)?.max(0.0) as usize;
    let bytes = text.len().saturating_mul(times);
    lua.check_room(bytes)?;
    let repeated = if bytes == 0 { Vec::new() } else { text.repeat(times) };
    lua.charge(bytes as u64 / REPEATED_BYTES_PER_WORK)?;
    lua.push_bytes(&repeated)?;
    Ok(CallResult::Values(1))
}

/// Shows a heap offset instead of an address, which would differ between replicas.
fn to_string(lua: &mut Lua) -> Result<CallResult, Fault> {
    let kind = lua.kind(1);
    let text: &[u8] = match kind {
        Kind::LightUserdata => b"userdata: (nil)",
        Kind::Table | Kind::Function | Kind::Userdata | Kind::Thread => {
            if lua.has_metafield(1, c"__tostring") {
                return Ok(CallResult::Original);
            }
            let offset = if lua.dialect() >= Dialect::Level2 { lua.offset(1) } else { 0 };
            &format!("{}: 0x{offset:08x}", kind.name()).into_bytes()
        }
        _ => return Ok(CallResult::Original),
    };
    lua.push_bytes(text)?;
    Ok(CallResult::Values(1))
}

/// Wraps the reader of `load`, so that a reader that never ends runs into the budget.
fn load(lua: &mut Lua) -> CallResult {
    if lua.kind(1) == Kind::Function {
        lua.count_reader(1);
    }
    CallResult::Original
}

/// Charges for the compilation.
fn load_string(lua: &mut Lua) -> Result<CallResult, Fault> {
    let bytes = lua.string_length(1) as u64;
    lua.charge(bytes * PARSER_WORK)?;
    Ok(CallResult::Original)
}
