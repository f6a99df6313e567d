//! Runs Lua scripts as Redis 7.4 does in `EVAL`.
//!
//! An [`Engine`] runs one script at a time. The engine has no access to keys or the network: a
//! callback executes the script's commands.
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
//! `engine.rs` is the interface, `interpreter.rs` runs and caches scripts, `vm.rs` wraps Lua's C
//! API, and `heap.rs` saves and restores a state's memory. Most other files are libraries that
//! scripts call.
//!
//! # Guarantees
//!
//! - Scripts are isolated from earlier scripts: every run starts from byte-identical memory.
//! - Scripts are deterministic: the same script, arguments and replies give the same result on
//!   every node and processor. Limits count instructions and bytes, never time. `math.random`
//!   starts from the given seed. This crate computes functions such as `math.sin` itself.
//!   `os.clock` follows the counted work, and `tostring` shows heap offsets. A cached script
//!   behaves exactly like a freshly compiled one.
//! - Scripts terminate: a script fails when it exceeds its instruction budget or its memory limit.
//!   All work is counted. Library functions, copies of long strings and table traversals are
//!   charged the equivalent number of instructions. An instruction takes 2 to 25 ns.
//! - The replies and the counted work of a [feature level](Run::level) never change, because old
//!   log entries are replayed. Only security fixes change a released level.
//!
//! A script uses up to 1.5 MiB of the calling thread's stack. With the default limits an engine
//! reserves 4.6 GiB of address space, or 32 MiB if that space is limited, and touches only the
//! pages that a script uses.
//!
//! # Differences from Redis
//!
//! - A library's functions keep no state between calls: each call sees a freshly loaded library.
//! - In a function, `math.random` is seeded again for every call.
//! - `collectgarbage` can collect and count, but not stop or tune the collector.
//! - `redis.log` drops its messages. A string of more than 1,000 bytes never converts to a number.
//! - Invalid UTF-8 in simple strings and errors becomes replacement characters.
//! - Levels 0 and 1 follow Redis 7.0, without `cjson.new` and with at most 7,900 results of
//!   `unpack`. At these levels `tostring` shows no offsets, and `collectgarbage` does nothing.
//!
//! `patch/README.md` lists the changes to Lua's C code and the security advisories.

mod bits;
mod convert;
mod coroutine;
mod dialect;
mod engine;
mod flags;
mod functions;
mod heap;
mod input;
mod interpreter;
mod interrupt;
mod json;
mod limits;
mod math;
mod messagepack;
mod number;
mod random;
mod redis;
mod script_cache;
mod session;
mod stdlib_guards;
mod structs;
mod vm;

pub use coroutine::{Coroutine, Yielded};
pub use engine::{Engine, Error, Limit, Limits, Run};
pub use flags::Flags;
pub use functions::{Function, Library, library_name};
pub use interrupt::Interrupt;
pub use number::format as format_number;
pub use vm::Command;

/// The Redis version that Flotilla reports to clients, and from level 2 on to scripts.
pub const REDIS_VERSION: &str = "7.4.0";

/// The SHA-1 of a script.
pub fn sha1(script: &[u8]) -> [u8; 20] {
    use sha1::Digest;
    sha1::Sha1::digest(script).into()
}

/// The SHA-1 of a script in hexadecimal, which is the script's name in `EVALSHA`.
pub fn sha1_hex(script: &[u8]) -> String {
    hex::encode(sha1(script))
}
