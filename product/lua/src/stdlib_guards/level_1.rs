//! Wrappers of Lua's standard functions at feature levels 0 and 1.
//!
//! These levels estimate the work of a call in advance. The estimates must not change for old log
//! entries, even where they are far too high.
//!
//! A wrapper charges work in instructions, and then returns `Original`, after which Lua's own
//! function runs. The parent module explains the wrappers, and has those that all levels share. The
//! numbers here are frozen estimates, and no measurements.

use std::ffi::CStr;

use super::{
    format, linear, load, load_string, missing, patterns, read, refuse, repeat, to_string, write,
};
use crate::vm::{CallResult, Fault, Function, Kind, Lua, STEP};

/// The functions of levels 0 and 1, by library. Their order decides addresses in the heap.
pub(crate) const FUNCTIONS: &[(&CStr, &CStr, Function)] = &[
    (c"", c"refuse", refuse),
    (c"", c"missing", missing),
    (c"", c"collectgarbage", |lua| Ok(zero(lua))),
    (c"", c"gcinfo", |lua| Ok(zero(lua))),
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
    (c"", c"unpack", unpack),
    (c"coroutine", c"create", coroutine),
    (c"coroutine", c"wrap", coroutine),
    (c"string", c"find", patterns::guard_find),
    (c"string", c"format", format),
    (c"string", c"gfind", patterns::guard),
    (c"string", c"gmatch", patterns::guard),
    (c"string", c"gsub", patterns::guard),
    (c"string", c"lower", linear),
    (c"string", c"match", patterns::guard),
    (c"string", c"rep", repeat),
    (c"string", c"reverse", linear),
    (c"string", c"sub", linear),
    (c"string", c"upper", linear),
    (c"table", c"concat", concat),
    (c"table", c"foreach", |lua| Ok(read(lua))),
    (c"table", c"insert", insert),
    (c"table", c"maxn", shift),
    (c"table", c"remove", shift),
    (c"table", c"sort", sort),
];

/// Levels 0 and 1 report the memory use as 0.
fn zero(lua: &mut Lua) -> CallResult {
    lua.push_number(0.0);
    CallResult::Values(1)
}

/// Charges for `table.concat`, by the elements and the length of the result.
fn concat(lua: &mut Lua) -> Result<CallResult, Fault> {
    if lua.kind(1) == Kind::Table {
        let elements = lua.length(1);
        // The length of a table with holes can be billions: too much even for the loop below.
        if 5 * elements as u64 >= lua.remaining() {
            // This uses up the budget, and so always fails.
            lua.charge(lua.remaining())?;
        }
        let separator = lua.string_length(2);
        let mut bytes = elements.saturating_mul(separator + 8);
        for index in 1..=elements {
            lua.push_element(1, index);
            bytes = bytes.saturating_add(lua.string_length(-1));
            lua.pop(1);
        }
        lua.charge(5 * elements as u64 + bytes as u64 / 8)?;
    }
    Ok(CallResult::Original)
}

/// Charges for `table.remove` and `table.maxn`, which may traverse all elements of a table.
fn shift(lua: &mut Lua) -> Result<CallResult, Fault> {
    let elements = lua.length(1) as u64;
    if elements > 64 {
        lua.charge(elements)?;
    }
    write(lua)
}

/// Limits and charges the results of `unpack`.
fn unpack(lua: &mut Lua) -> Result<CallResult, Fault> {
    const MAX_RESULTS: i64 = 7900;
    let answer = read(lua);
    let elements = lua.length(1) as f64;
    // `None` is a missing argument, and `Some(None)` one that is no number.
    let given = |index| if lua.kind(index) <= Kind::Nil { None } else { Some(lua.number(index)) };
    let first = given(2).unwrap_or(Some(1.0));
    let last = given(3).unwrap_or(Some(elements));
    // Lua's own function reports an argument of the wrong type.
    let (Some(first), Some(last)) = (first, last) else { return Ok(answer) };
    let first = first as i32;
    let last = last as i32;
    let results = i64::from(last) - i64::from(first) + 1;
    if results > MAX_RESULTS && lua.kind(1) == Kind::Table {
        return Err(Fault::Text("too many results to unpack".to_owned()));
    }
    lua.charge(results.max(0) as u64 / 4)?;
    // Lua's function gets exactly the range that was checked.
    lua.set_count(1);
    lua.push_number(f64::from(first));
    lua.push_number(f64::from(last));
    Ok(answer)
}

/// Charges for `table.insert` at a position. An append moves nothing.
fn insert(lua: &mut Lua) -> Result<CallResult, Fault> {
    if lua.count() == 3 {
        // Every element from the position on moves, even if the position is far below 1.
        let position = i64::from(lua.number(2).unwrap_or(0.0) as i64 as i32);
        lua.charge((lua.length(1) as i64 - position).max(0) as u64)?;
    }
    write(lua)
}

/// Charges `2 n log n` for `table.sort`.
fn sort(lua: &mut Lua) -> Result<CallResult, Fault> {
    let elements = lua.length(1) as u64;
    lua.charge(elements * u64::from(elements.checked_ilog2().unwrap_or(0)) * 2)?;
    write(lua)
}

/// Charges for `coroutine.create` and `coroutine.wrap`.
fn coroutine(lua: &mut Lua) -> Result<CallResult, Fault> {
    // Every coroutine starts its own instruction counter, and may end before that counter reports.
    lua.charge(STEP)?;
    Ok(CallResult::Original)
}
