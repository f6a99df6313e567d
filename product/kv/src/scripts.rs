//! Lua scripts and functions on the tables of a keyspace.
//!
//! A script whose keys are all in one shard is one command in that shard's log, [`ScriptCall`], and
//! every replica runs it ([`flotilla_lua`] is deterministic). A script with keys in several
//! shards runs in one of them, on values that the others [lend](crate::execute::lending).
//!
//! The keys that a script uses are known only after the script has run. If a script needs
//! unavailable keys, all its changes are rolled back, and the reply lists the missing input
//! ([`ScriptNeeds`]). The script still runs to its end as if these keys were absent, to discover
//! further keys.
//!
//! `machine/scripts.rs` begins and ends the script attempts (`scripts/attempt.rs`). A shard caches
//! the source of scripts (`cache`), so that the log carries the source once and not with each call.
//! A call carries the knowledge of the client's node ([`ScriptSetting`]).
//!
//! From feature level 2 on, a script first runs within [`SHORT_INSTRUCTIONS_MAX`]. A script that
//! needs more is rolled back, and runs again as a *long* script, off the event loop. A script that
//! reaches a limit leaves nothing. From level 3 on, a long script that needs more than
//! [`UNTRIED_INSTRUCTIONS_MAX`] is suspended for a trial (P34).

mod all_keys;
mod attempt;
mod budget;
mod cache;
mod call;
mod calls;
mod needs;
mod node_commands;
mod notes;
mod run;
mod setting;

pub use crate::keyspace::Message;
pub use crate::limits::{
    INSTRUCTIONS_MAX, LONG_INSTRUCTIONS_MAX, SHORT_INSTRUCTIONS_MAX, UNTRIED_INSTRUCTIONS_MAX,
};
pub(crate) use all_keys::option;
pub(crate) use attempt::{Attempt, eval};
pub(crate) use budget::Budget;
pub(crate) use cache::ScriptCache;
pub use call::{CallView, CallWords, ScriptCall, declared_keys};
pub(crate) use call::{declared_keys_at, is_script};
pub use calls::{CallCount, CallReport, ScriptCalls};
pub use needs::{ScriptNeeds, ScriptOutput, ScriptReply};
pub use node_commands::{is_question, receivers_question};
pub use notes::ScriptNotes;
pub(crate) use run::{ELEMENT_WORK, TOO_MANY_PATTERN_KEYS, key_in_other_database_at};
pub use run::{ScriptAccess, ScriptRun, Stop, key_in_other_database, with_engine};
pub use run::{ScriptHost, all_pattern_keys, pattern_keys, run_script_with};
pub use setting::{Named, ScriptSetting, Subscription, SubscriptionKind};
pub(crate) use setting::{is_long, is_suspended, level_of_call};
