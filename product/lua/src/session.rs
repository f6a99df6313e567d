//! The state that a script can change outside the Lua heap. Every run starts with a new session.
//!
//! Restoring the heap undoes all that a script did in Lua. The libraries that are written in Rust
//! keep their state here instead, so that `interpreter.rs` can replace it too, and nothing passes
//! from one script to the next.

use smallvec::SmallVec;

use crate::functions::Function;
use crate::{json, random};

/// The state of one run.
#[derive(Default)]
pub(crate) struct Session {
    /// The SHA-1 of the script in hexadecimal digits, or the name of the function.
    pub(crate) name: SmallVec<u8, 64>,
    /// Whether a function library is being loaded.
    pub(crate) is_loading: bool,
    /// The functions that the library has registered.
    pub(crate) registered: Vec<Function>,
    /// Whether the script asked for RESP3 replies.
    pub(crate) is_resp3: bool,
    /// Whether the script declared the `no-writes` flag.
    pub(crate) is_read_only: bool,
    /// The generator behind `math.random`.
    pub(crate) random: random::Generator,
    /// The settings of `cjson`.
    pub(crate) json: json::Settings,
    /// The settings of each library that `cjson.new` has made.
    pub(crate) new_json: Vec<json::Settings>,
}
