//! The commands, by family: each family's rows of the command table stand beside its functions.
//!
//! A family with functions is a folder with its rows in `table.rs`. A family that the node answers
//! is one file of rows. [`crate::command`] defines the columns and finds a row by name;
//! [`crate::execute`] calls a row's function. This file lists the families, and has the
//! *templates*: rows from which other rows take the columns that they don't name.
//!
//! # Rules for a row
//! - The row declares every key that the command changes, by its position or as a partner. Routing,
//!   locks and ACL checks trust the row.
//! - `level` is the feature level from which the command exists. A client's node refuses the
//!   command below that level, so no older replica meets the command in a log.
//! - `flag_list`, `key_flag_list`, `categories`, `tips` and `since` follow Redis, and `COMMAND`
//!   reports them. `docs/COMPAT.md` is generated from the texts, so their links are relative to
//!   `docs/`.
//! - `difference` is only prose. Other code enforces each difference and each limit that it names.
//!
//! # Rules for a function
//! Every replica runs a write as it applies the command's log entry. A read runs on one replica,
//! unless the read is in the log, as in a script. The caller has checked the arity and the slots of
//! the keys.
//!
//! - The reply and the change depend only on the arguments and on replicated state, which includes
//!   the clock and the seed of random choices.
//! - Old entries must replay as they ran. So a new option, error text or limit needs a `Gate`,
//!   which opens at a feature level.
//! - A function that fails has changed nothing, so all checks precede the first change. The caller
//!   replaces a partly written reply with the error.
//! - Before its first change, a function reserves the work and the memory that grow with the data
//!   (`execute/event_loop.rs`, `execute/memory.rs`). The limits on work and on the reply's length
//!   are in `execute/work.rs`.

#![expect(
    clippy::unnecessary_wraps,
    reason = "the functions of the table share one type, whether or not they can fail"
)]

pub(crate) mod generic;
pub(crate) mod internal;
pub(crate) mod json;
pub(crate) mod list;
pub(crate) mod series;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod transactions;

mod acl;
mod backlog;
mod bitmap;
mod bloom;
mod cluster;
mod connection;
mod count_min;
mod cuckoo;
mod feeds;
mod filters;
mod flotilla;
mod functions;
mod geo;
mod hash;
mod hyperloglog;
mod metadata;
mod monitoring;
mod pubsub;
mod replication;
mod scripting;
pub(crate) mod search;
mod server;
mod set;
mod sorted_set;
mod suggestion;
mod t_digest;
#[cfg(test)]
mod tests;
mod top_k;

use crate::args::Args;
use crate::command::{
    Combine, Effect, Events, Family, Flag, FurtherKeys, KeyFlag, Local, Partners, Passwords, Role,
    Route, Run, Shipping, Spec, Timeout,
};

/// The rows of each family, in the order of the documentation.
pub(crate) static FAMILIES: &[&[Spec]] = &[
    string::table::COMMANDS,
    bitmap::table::COMMANDS,
    hyperloglog::table::COMMANDS,
    hash::table::COMMANDS,
    list::table::COMMANDS,
    set::table::COMMANDS,
    sorted_set::table::COMMANDS,
    geo::table::COMMANDS,
    stream::table::COMMANDS,
    json::table::COMMANDS,
    bloom::table::COMMANDS,
    cuckoo::table::COMMANDS,
    count_min::table::COMMANDS,
    top_k::table::COMMANDS,
    t_digest::table::COMMANDS,
    series::table::COMMANDS,
    generic::table::COMMANDS,
    search::table::COMMANDS,
    suggestion::table::COMMANDS,
    transactions::COMMANDS,
    pubsub::COMMANDS,
    scripting::COMMANDS,
    connection::COMMANDS,
    acl::COMMANDS,
    server::COMMANDS,
    replication::COMMANDS,
    monitoring::COMMANDS,
    cluster::COMMANDS,
];

/// The template for a command that the client's node answers, and the base of all other templates:
/// no argument, no key, no function, and feature level 0.
pub(crate) const NODE: Spec = Spec {
    number: 0,
    name: "",
    arity: 1,
    flag_list: &[],
    route: Route::Local(Local::Container),
    role: Role::Plain,
    passwords: Passwords::None,
    events: Events::None,
    effect: Effect::Command,
    partners: Partners::None,
    key_flags_by_options: None,
    first_key: 0,
    last_key: 0,
    key_step: 0,
    further_keys: FurtherKeys::None,
    key_flag_list: &[],
    other_key_flag_list: &[],
    categories: &[],
    tips: &[],
    combine: None,
    summary: "",
    syntax: "",
    since: "",
    family: Family::Server,
    level: 0,
    options_level: None,
    complexity: "O(1)",
    has_long_reply: None,
    padding: None,
    shipping: Shipping::Never,
    difference: "",
    replies_by_protocol: false,
    timeout: Timeout::None,
    subcommands: &[],
    argument_error: None,
    run: Run::Node,
};

/// A read of the key that is the first argument.
const READ: Spec = Spec {
    arity: 2,
    flag_list: &[Flag::ReadOnly, Flag::Fast],
    first_key: 1,
    last_key: 1,
    key_step: 1,
    key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access],
    syntax: "key",
    route: Route::Keyed,
    ..NODE
};

/// A write of the key that is the first argument.
const WRITE: Spec = Spec {
    arity: 2,
    flag_list: &[Flag::Write, Flag::Fast],
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Update],
    ..READ
};

/// A read of the keys in all arguments. The client's node splits the command, and by default adds
/// up the replies of the parts.
const READ_MANY: Spec = Spec {
    arity: -2,
    last_key: -1,
    combine: Some(Combine::Sum),
    syntax: "key [key ...]",
    complexity: "O(N) in the number of keys",
    tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
    ..READ
};

/// A write of the keys in all arguments, split like [`READ_MANY`].
const WRITE_MANY: Spec = Spec {
    flag_list: &[Flag::Write],
    key_flag_list: &[KeyFlag::Remove, KeyFlag::Delete],
    ..READ_MANY
};

/// Whether an argument from this index on is this word, in any case.
fn has_word(args: Args<'_>, from: usize, word: &str) -> bool {
    args.iter().skip(from).any(|it| it.eq_ignore_ascii_case(word.as_bytes()))
}
