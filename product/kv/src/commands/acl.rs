//! The rows of `ACL` in the command table. This file has no behaviour.
//!
//! The client's node answers every subcommand (`node-clients/local/acl.rs`), so all routes are
//! `Local`. `SETUSER`, `DELUSER` and `LOAD` still change the whole cluster: the node proposes the
//! new users to the meta shard (`node-clients/users/changes.rs`).
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! The node enforces the differences. The node refuses `SETUSER` and `DELUSER` when they are queued
//! after `MULTI` (`node-clients/connection/queueing.rs`), and `LOAD` and `SAVE` at `EXEC`
//! (`node-clients/multi.rs`). `access/limits.rs` has the limits on rules and on the log.
//! `passwords` names the arguments that logs must not show.

use super::NODE;
use crate::command::{AclVerb, Category, Family, Flag, Local, Passwords, Route, Spec};

/// The template of `ACL`, and of its subcommands that reveal nothing of other users.
const ACL: Spec = Spec {
    arity: 2,
    flag_list: &[Flag::NoScript, Flag::Loading, Flag::Stale],
    categories: &[Category::Slow],
    since: "6.0.0",
    family: Family::Server,
    ..NODE
};

/// The template of the subcommands for administrators, which read or change users and their log.
const ACL_ADMIN: Spec = Spec {
    flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
    categories: &[Category::Admin, Category::Slow, Category::Dangerous],
    complexity: "O(N) in the number of users",
    ..ACL
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[Spec {
    name: "acl",
    arity: -2,
    flag_list: &[],
    summary: "Manages ACL users and their permissions.",
    syntax: "subcommand [argument ...]",
    complexity: "Depends on the subcommand",
    subcommands: ACL_COMMANDS,
    ..ACL
}];

const ACL_COMMANDS: &[Spec] = &[
    Spec {
        name: "acl|cat",
        arity: -2,
        summary: "Lists the ACL categories, or the commands in one category.",
        syntax: "[category]",
        complexity: "O(N) in the number of commands",
        route: Route::Local(Local::Acl(AclVerb::Cat)),
        ..ACL
    },
    Spec {
        name: "acl|deluser",
        arity: -3,
        summary: "Deletes users and closes their connections.",
        syntax: "username [username ...]",
        difference: "Not allowed inside `MULTI`.",
        level: 1,
        route: Route::Local(Local::Acl(AclVerb::DelUser)),
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..ACL_ADMIN
    },
    Spec {
        name: "acl|dryrun",
        arity: -4,
        summary: "Checks whether a user may run a command, without running it.",
        syntax: "username command [argument ...]",
        since: "7.0.0",
        complexity: "O(1)",
        route: Route::Local(Local::Acl(AclVerb::DryRun)),
        // The checked command follows `ACL DRYRUN username`, and may be an `AUTH`.
        passwords: Passwords::OfCommandAt(3),
        ..ACL_ADMIN
    },
    Spec {
        name: "acl|genpass",
        arity: -2,
        summary: "Generates a secure random password in hexadecimal.",
        syntax: "[bits]",
        route: Route::Local(Local::Acl(AclVerb::GenPass)),
        ..ACL
    },
    Spec {
        name: "acl|getuser",
        arity: 3,
        summary: "Returns a user's ACL rules.",
        syntax: "username",
        complexity: "O(N) in the number of its rules",
        difference: "Command rules are listed as given and in their original order, as in Redis \
                     7.2.",
        route: Route::Local(Local::Acl(AclVerb::GetUser)),
        ..ACL_ADMIN
    },
    Spec {
        name: "acl|help",
        flag_list: &[Flag::Loading, Flag::Stale],
        summary: "Lists the subcommands.",
        route: Route::Local(Local::Help),
        ..ACL
    },
    Spec {
        name: "acl|list",
        summary: "Lists all users with their ACL rules, one per line.",
        route: Route::Local(Local::Acl(AclVerb::List)),
        ..ACL_ADMIN
    },
    Spec {
        name: "acl|load",
        summary: "Loads users from an ACL file.",
        difference: "The [file of this node](redis-server.md#users) replaces the users of the \
                     whole cluster.",
        route: Route::Local(Local::Acl(AclVerb::Load)),
        ..ACL_ADMIN
    },
    Spec {
        name: "acl|log",
        arity: -2,
        summary: "Lists recent ACL denials, or clears the ACL log.",
        syntax: "[count | RESET]",
        complexity: "O(N) in the number of entries",
        difference: "Covers only the connected node. The log keeps the last 128 entries and \
                     truncates keys to 1 KiB.",
        route: Route::Local(Local::Acl(AclVerb::Log)),
        ..ACL_ADMIN
    },
    Spec {
        name: "acl|save",
        summary: "Saves users to an ACL file.",
        difference: "Needs the `aclfile` of [`redis-server`](redis-server.md#users). Not allowed \
                     inside `MULTI`.",
        route: Route::Local(Local::Acl(AclVerb::Save)),
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..ACL_ADMIN
    },
    Spec {
        name: "acl|setuser",
        arity: -3,
        summary: "Creates a user or changes the user's ACL rules.",
        syntax: "username [rule [rule ...]]",
        complexity: "O(N) in the number of rules",
        difference: "Takes effect on all nodes, including for connected clients; setting a user to \
                     `off` closes the user's connections. Not allowed inside `MULTI`. A user's \
                     rules are limited to 64 KiB, and each pattern to 1 KiB. Error replies never \
                     include passwords. A rule for a command that only Redis has, such as \
                     `-migrate`, is stored but has no effect.",
        level: 1,
        route: Route::Local(Local::Acl(AclVerb::SetUser)),
        passwords: Passwords::All,
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..ACL_ADMIN
    },
    Spec {
        name: "acl|users",
        summary: "Lists the names of all users.",
        route: Route::Local(Local::Acl(AclVerb::Users)),
        ..ACL_ADMIN
    },
    Spec {
        name: "acl|whoami",
        summary: "Returns the name of the connection's user.",
        route: Route::Local(Local::Acl(AclVerb::WhoAmI)),
        ..ACL
    },
];
