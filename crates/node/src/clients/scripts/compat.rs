//! The texts of a transaction's scripts below feature level 2.
//!
//! A shard checks for all texts before a transaction's first command. But one script may then evict
//! another from the shard's cache, if the shard's clock has jumped forward. Below level 2, the
//! shard can't always undo the commands that have run by then.

use flotilla_shard::Gate;

use super::plan::ScriptCommands;
use crate::context::Context;

/// Whether each call must carry its text, even if the shard has cached that text.
pub(super) fn needs_all_texts(cx: &Context, commands: &ScriptCommands) -> bool {
    !cx.has(Gate::ScriptBudgets) && commands.calls() > 1
}
