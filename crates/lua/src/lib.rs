//! Lua scripts as Redis 7.4 runs them in `EVAL`.
//!
//! An [`Engine`] runs one script after the other. It knows nothing of keys or the network: a
//! function executes the commands of a script.
//!
//! ```
//! use flotilla_lua::{Engine, Limits, Run};
//! use flotilla_resp::Value;
//!
//! let mut engine = Engine::new(Limits::default())?;
//! let script = b"return redis.call('GET', KEYS[1]) + 1";
//! let run = Run { script, keys: &[b"k"], ..Run::default() };
//! let reply = engine.run(&run, &mut |command| {
//!     assert_eq!(command.args, [b"GET".as_slice(), b"k"]);
//!     Value::Bulk(b"41".to_vec())
//! });
//! assert_eq!(reply, Value::Integer(42));
//! # Ok::<(), flotilla_lua::Error>(())
//! ```
//!
//! # What holds
//!
//! - A script sees nothing of the scripts before it: every run begins with the same memory, byte by
//!   byte.
//! - The same script with the same arguments and replies gives the same result everywhere, on every
//!   processor: its limits count instructions and bytes, never time; `math.random` begins with the
//!   seed it is given; functions such as `math.sin` are computed here; `os.clock` follows the
//!   counted work; `tostring` shows offsets in the heap. Whether a script is compiled or was kept
//!   from an earlier run changes nothing.
//! - A script ends: after its instructions, or with an error if it wants more memory than allowed.
//!   All work counts: a library function, a copy of a long string or a walk over a table count as
//!   many instructions as they are worth. An instruction takes 2 to 25 ns.
//! - A [feature level](Run::level) keeps its replies and its counted work, since old log entries
//!   are replayed. Only security fixes change a released level.
//!
//! A script uses up to 1.5 MiB of the stack of the thread that runs it. With the default limits an
//! engine reserves 4.6 GiB of addresses, and touches only what a script uses.
//!
//! # What differs from Redis
//!
//! - Functions of a library keep nothing from one call to the next: its code is as if just loaded.
//! - `math.random` of a function begins with a seed in every call.
//! - `collectgarbage` can collect and count, but not stop or tune the collector.
//! - `redis.log` drops its messages. A string of more than 1,000 bytes is no number.
//! - Simple strings and errors that are not UTF-8 come with replacement characters.
//! - Levels 0 and 1 follow Redis 7.0, without `cjson.new` and with at most 7,900 results of
//!   `unpack`. There `tostring` shows no offsets, and `collectgarbage` does nothing.
//!
//! `lua-5.1.5/README.md` lists the changes to Lua's C code and the security advisories.

mod bits;
mod convert;
mod dialect;
mod engine;
mod flags;
mod functions;
mod heap;
mod input;
mod interpreter;
mod json;
mod kept;
mod math;
mod messagepack;
mod number;
mod random;
mod redis;
mod session;
mod standard;
mod structs;
mod vm;

pub use engine::{Engine, Error, Limit, Limits, Run};
pub use flags::Flags;
pub use functions::{Function, Library, library_name};
pub use vm::Command;

/// The version of Redis that Flotilla gives as its own, to clients and from level 2 on to scripts.
pub const REDIS_VERSION: &str = "7.4.0";

/// The SHA-1 of a script.
pub fn sha1(script: &[u8]) -> [u8; 20] {
    use sha1::Digest;
    sha1::Sha1::digest(script).into()
}

/// The SHA-1 of a script in hexadecimal digits, by which `EVALSHA` names it.
pub fn sha1_hex(script: &[u8]) -> String {
    let digits = b"0123456789abcdef";
    let halves = sha1(script).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    halves.map(|half| char::from(digits[usize::from(half)])).collect()
}
