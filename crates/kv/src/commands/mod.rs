//! The commands, by family: each family's rows of the command table stand beside its functions.
//!
//! A family with functions is a folder with its rows in `table.rs`. A family that the node answers
//! is one file of rows. [`crate::command`] defines the columns and finds a row by name;
//! [`crate::execute`] calls a row's function.

#![expect(
    clippy::unnecessary_wraps,
    reason = "the functions of the table share one type, whether or not they can fail"
)]

pub(crate) mod generic;
pub(crate) mod list;
pub(crate) mod packs;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod transactions;

mod acl;
mod bitmap;
mod cluster;
mod connection;
mod geo;
mod hash;
mod hyperloglog;
mod monitoring;
mod pubsub;
mod scripting;
mod server;
mod set;
mod sorted_set;

use crate::command::{Combine, Cost, FurtherKeys, Reach, Run, Spec, Timeout};

/// The groups, in the order of the documentation.
pub(crate) static GROUPS: [&[Spec]; 18] = [
    string::table::COMMANDS,
    bitmap::table::COMMANDS,
    hyperloglog::table::COMMANDS,
    hash::table::COMMANDS,
    list::table::COMMANDS,
    set::table::COMMANDS,
    sorted_set::table::COMMANDS,
    geo::table::COMMANDS,
    stream::table::COMMANDS,
    generic::table::COMMANDS,
    transactions::COMMANDS,
    pubsub::COMMANDS,
    scripting::COMMANDS,
    connection::COMMANDS,
    acl::COMMANDS,
    server::COMMANDS,
    monitoring::COMMANDS,
    cluster::COMMANDS,
];

/// The template for a node-local command, and the base of all other templates.
pub(crate) const NODE: Spec = Spec {
    number: 0,
    name: "",
    arity: 1,
    flags: &[],
    first_key: 0,
    last_key: 0,
    key_step: 0,
    further_keys: FurtherKeys::None,
    key_flags: &[],
    other_key_flags: &[],
    acl_categories: &[],
    tips: &[],
    reach: Reach::Node,
    combine: None,
    merge: None,
    summary: "",
    syntax: "",
    since: "",
    group: "",
    level: 0,
    options_level: None,
    complexity: "O(1)",
    cost: Cost::Arguments,
    has_long_reply: None,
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
    flags: &["readonly", "fast"],
    first_key: 1,
    last_key: 1,
    key_step: 1,
    key_flags: &["RO", "access"],
    reach: Reach::Read,
    syntax: "key",
    ..NODE
};

/// A write of the key that is the first argument.
const WRITE: Spec = Spec {
    arity: 2,
    flags: &["write", "fast"],
    key_flags: &["RW", "update"],
    reach: Reach::Write,
    ..READ
};

/// A read of the keys in all arguments, split by slot.
const READ_MANY: Spec = Spec {
    arity: -2,
    last_key: -1,
    combine: Some(Combine::Sum),
    syntax: "key [key ...]",
    complexity: "O(N) in the number of keys",
    tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
    ..READ
};

/// A write of the keys in all arguments, split by slot.
const WRITE_MANY: Spec =
    Spec { flags: &["write"], key_flags: &["RM", "delete"], reach: Reach::Write, ..READ_MANY };
