//! Lua scripts and functions on the tables of a keyspace.
//!
//! A script whose keys are all in one shard is one command in that shard's log, [`ScriptCall`], and
//! every replica runs it ([`flotilla_lua`] is deterministic). For keys in several shards, a node
//! runs the script on a temporary keyspace with values fetched from these shards.
//!
//! The keys that a script uses are known only after the script has run. So a script runs as an
//! *attempt*: if the script needs unavailable keys, all its changes are rolled back, and the reply
//! lists the missing input ([`ScriptNeeds`]). The script still runs to its end as if these keys
//! were absent, to discover further keys.
//!
//! A shard caches the source of scripts (`cache`), so that the log carries the source once and not
//! with each call.

mod cache;
mod call;
mod needs;
mod run;

pub(crate) use cache::ScriptCache;
pub use call::ScriptCall;
pub(crate) use call::is_script;
pub use needs::{Message, ScriptNeeds, ScriptOutput, ScriptReply};
pub use run::{ScriptAccess, ScriptContext, key_in_other_database, run_script, with_engine};

/// The instruction limit of one script. The limit takes 60 ms in an empty loop and up to 300 ms
/// with the slowest instructions; the replica does nothing else meanwhile.
pub const INSTRUCTIONS_MAX: u64 = 20_000_000;
