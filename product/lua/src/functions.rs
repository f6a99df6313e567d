//! Function libraries: `redis.register_function`, and the metadata in a library's shebang line.
//!
//! `FUNCTION LOAD` runs a library's code once, which calls [`register`] for each function
//! (`interpreter.rs`). The description of a function goes to the run's session, and its *callback*,
//! the Lua function itself, to a table in Lua's registry. `FCALL` finds the callback there by name.
//!
//! The error texts, and the order in which they are checked, follow Redis. Indexes name values on
//! the Lua stack: from 1 for the arguments, and from -1 for the top.

use crate::dialect::Dialect;
use crate::flags::Flags;
use crate::vm::{CallResult, Fault, Kind, Lua};

/// A function library, as declared by its code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Library {
    /// The library's name.
    pub name: String,
    /// The library's functions, in registration order.
    pub functions: Vec<Function>,
}

/// A function of a library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    /// The function's name.
    pub name: String,
    /// The function's description, if given.
    pub description: Option<Vec<u8>>,
    /// The function's flags.
    pub flags: Flags,
}

/// As in Redis, this text also serves for the name of a function.
const WRONG_NAME: &str = "Library names can only contain letters, numbers, or underscores(_) and \
                          must be at least one character long";

/// Parses the name in a library's shebang, such as `#!lua name=mine`. Fails with the error reply.
pub fn library_name(code: &[u8]) -> Result<String, String> {
    name_of_library(code, Dialect::Level2)
}

/// Parses a library's name in a given dialect. Levels 0 and 1 allow no quotes around the name.
pub(crate) fn name_of_library(code: &[u8], dialect: Dialect) -> Result<String, String> {
    let line = code.strip_prefix(b"#!").ok_or("ERR Missing library metadata")?;
    let end = line.iter().position(|&byte| byte == b'\n');
    let line = &line[..end.ok_or("ERR Invalid library metadata")?];
    let line = String::from_utf8_lossy(line);
    let engine = line.split_ascii_whitespace().next().unwrap_or_default();
    // White space after `#!` makes the engine name empty.
    let engine = if line.starts_with(engine) { engine } else { "" };
    let mut name = None;
    for word in line[engine.len()..].split_ascii_whitespace() {
        let (key, value) = word.split_at_checked("name=".len()).unwrap_or_default();
        if !key.eq_ignore_ascii_case("name=") {
            return Err(format!("ERR Invalid metadata value given: {word}"));
        }
        // The name without its quotes, if the value has a pair of them.
        let inner = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
        let inner = if dialect >= Dialect::Level2 { inner('"').or(inner('\'')) } else { None };
        if name.replace(inner.unwrap_or(value).to_owned()).is_some() {
            let text = "ERR Invalid metadata value, name argument was given multiple times";
            return Err(text.to_owned());
        }
    }
    let name = name.ok_or("ERR Library name was not given")?;
    if !is_name(name.as_bytes()) {
        return Err(format!("ERR {WRONG_NAME}"));
    }
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("ERR Engine '{engine}' not found"));
    }
    Ok(name)
}

/// Whether a library or a function may have this name.
fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// `redis.register_function(name, callback)`, or with a table of named arguments.
pub(crate) fn register(lua: &mut Lua) -> Result<CallResult, Fault> {
    if !lua.session().is_loading {
        return fail("redis.register_function can only be called on FUNCTION LOAD command");
    }
    let (name, description, flags) = match lua.count() {
        1 => named(lua)?,
        2 => {
            let Some(name) = text(lua, 1) else {
                return fail("first argument to redis.register_function must be a string");
            };
            if lua.kind(2) != Kind::Function {
                return fail("second argument to redis.register_function must be a function");
            }
            (name, None, Flags::default())
        }
        _ => return fail("wrong number of arguments to redis.register_function"),
    };
    let bytes = name.len() + description.as_ref().map_or(0, Vec::len);
    // The check for a duplicate below walks all earlier functions.
    let others = lua.session().registered.len();
    lua.count_steps((bytes + others) as u64)?;
    if !is_name(&name) {
        return fail(WRONG_NAME);
    }
    let name = String::from_utf8_lossy(&name).into_owned();
    if lua.session().registered.iter().any(|function| function.name == name) {
        return fail("Function already exists in the library");
    }
    // The callback is on top. Store it: `callbacks[name] = callback`.
    lua.push_callbacks();
    lua.push_bytes(name.as_bytes())?;
    lua.push_copy(-3);
    lua.set(lua.absolute(-3))?;
    lua.session().registered.push(Function { name, description, flags });
    Ok(CallResult::Values(0))
}

/// The name, description and flags of a function being registered.
type Registered = (Vec<u8>, Option<Vec<u8>>, Flags);

/// Reads a table of named arguments, and pushes the callback.
fn named(lua: &mut Lua) -> Result<Registered, Fault> {
    if lua.kind(1) != Kind::Table {
        return fail(
            "calling redis.register_function with a single argument is only applicable to Lua \
             table (representing named arguments).",
        );
    }
    lua.reserve(8)?;
    let mut name = None;
    let mut description = None;
    let mut flags = Flags::default();
    // Index 2 will hold the callback, and is the top again after the loop.
    lua.push_nil();
    // The first key of the traversal.
    lua.push_nil();
    while lua.next(1) {
        let Some(key) = text(lua, -2) else {
            return fail("named argument key given to redis.register_function is not a string");
        };
        match key.to_ascii_lowercase().as_slice() {
            b"function_name" => {
                name = text(lua, -1);
                if name.is_none() {
                    return fail(
                        "function_name argument given to redis.register_function must be a string",
                    );
                }
            }
            b"description" => {
                description = text(lua, -1);
                if description.is_none() {
                    return fail(
                        "description argument given to redis.register_function must be a string",
                    );
                }
            }
            b"callback" if lua.kind(-1) == Kind::Function => {
                lua.push_copy(-1);
                lua.replace(2);
            }
            b"callback" => {
                return fail(
                    "callback argument given to redis.register_function must be a function",
                );
            }
            b"flags" if lua.kind(-1) == Kind::Table => flags = read_flags(lua)?,
            b"flags" => {
                return fail(
                    "flags argument to redis.register_function must be a table representing \
                     function flags",
                );
            }
            _ => return fail("unknown argument given to redis.register_function"),
        }
        lua.pop(1);
    }
    let Some(name) = name else {
        return fail("redis.register_function must get a function name argument");
    };
    if lua.kind(2) != Kind::Function {
        return fail("redis.register_function must get a callback argument");
    }
    Ok((name, description, flags))
}

/// Parses the flags in the table on top of the stack.
fn read_flags(lua: &mut Lua) -> Result<Flags, Fault> {
    let mut flags = Flags::default();
    for element in 1.. {
        lua.push_element(lua.absolute(-1), element);
        if lua.kind(-1) == Kind::Nil {
            lua.pop(1);
            break;
        }
        lua.count_steps(20)?;
        let name = text(lua, -1).unwrap_or_default();
        if !flags.set(&String::from_utf8_lossy(&name).to_ascii_lowercase()) {
            return fail("unknown flag given");
        }
        lua.pop(1);
    }
    Ok(flags)
}

/// Returns a string value, or a number converted to a string.
fn text(lua: &Lua, index: i32) -> Option<Vec<u8>> {
    lua.check_bytes(index).ok().map(std::borrow::Cow::into_owned)
}

/// Fails with an error reply, which gets the prefix `ERR`.
fn fail<T>(text: &str) -> Result<T, Fault> {
    Err(Fault::Reply(format!("ERR {text}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The errors are those of Redis 7.0.
    #[test]
    fn the_first_line_names_the_library() {
        assert_eq!(library_name(b"#!lua name=mine_1\n"), Ok("mine_1".to_owned()));
        assert_eq!(library_name(b"#!LUA  NAME=x \ny"), Ok("x".to_owned()));
        let cases: [(&[u8], &str); 8] = [
            (b"return 1", "Missing library metadata"),
            (b"#!lua name=a", "Invalid library metadata"),
            (b"#!lua\n", "Library name was not given"),
            (b"#!lua name=a b=c\n", "Invalid metadata value given: b=c"),
            (
                b"#!lua name=a name=b\n",
                "Invalid metadata value, name argument was given multiple times",
            ),
            (b"#!js name=a\n", "Engine 'js' not found"),
            (b"#!lua name=a-b\n", WRONG_NAME),
            (b"#!lua name=\n", WRONG_NAME),
        ];
        for (code, error) in cases {
            assert_eq!(library_name(code), Err(format!("ERR {error}")));
        }
    }
}
