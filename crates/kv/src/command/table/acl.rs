//! The commands of users and their permissions.

use super::{NODE, Spec};

/// An `ACL` subcommand that reports on the client itself or on commands.
const ACL: Spec = Spec {
    arity: 2,
    flags: &["noscript", "loading", "stale"],
    acl_categories: &["@slow"],
    since: "6.0.0",
    group: "server",
    ..NODE
};

const ACL_ADMIN: Spec = Spec {
    flags: &["admin", "noscript", "loading", "stale"],
    acl_categories: &["@admin", "@slow", "@dangerous"],
    complexity: "O(N) in the number of users",
    ..ACL
};

/// The group, by name.
pub(super) const COMMANDS: &[Spec] = &[Spec {
    name: "acl",
    arity: -2,
    flags: &[],
    summary: "Asks about and sets up users and what they may do.",
    syntax: "subcommand [argument ...]",
    complexity: "Depends on the subcommand",
    subcommands: ACL_COMMANDS,
    ..ACL
}];

const ACL_COMMANDS: &[Spec] = &[
    Spec {
        name: "acl|cat",
        arity: -2,
        summary: "Lists the categories of commands, or the commands of one.",
        syntax: "[category]",
        complexity: "O(N) in the number of commands",
        ..ACL
    },
    Spec {
        name: "acl|deluser",
        arity: -3,
        summary: "Deletes users, and closes their connections.",
        syntax: "username [username ...]",
        difference: "Not inside `MULTI`.",
        level: 1,
        ..ACL_ADMIN
    },
    Spec {
        name: "acl|dryrun",
        arity: -4,
        summary: "Says whether a user may do a command, which is not done.",
        syntax: "username command [argument ...]",
        since: "7.0.0",
        complexity: "O(1)",
        ..ACL_ADMIN
    },
    Spec {
        name: "acl|genpass",
        arity: -2,
        summary: "Makes a password that nobody can guess, in hexadecimal digits.",
        syntax: "[bits]",
        ..ACL
    },
    Spec {
        name: "acl|getuser",
        arity: 3,
        summary: "Describes a user.",
        syntax: "username",
        complexity: "O(N) in the number of its rules",
        difference: "Rules about commands are those that were given, in their order, as in Redis \
                     7.2.",
        ..ACL_ADMIN
    },
    Spec {
        name: "acl|help",
        flags: &["loading", "stale"],
        summary: "Lists the subcommands.",
        ..ACL
    },
    Spec { name: "acl|list", summary: "Describes all users, a line each.", ..ACL_ADMIN },
    Spec {
        name: "acl|load",
        summary: "Reads the users from a file.",
        difference: "There is no such file: the answer is an error.",
        ..ACL_ADMIN
    },
    Spec {
        name: "acl|log",
        arity: -2,
        summary: "Lists what users were denied lately, or forgets it.",
        syntax: "[count | RESET]",
        complexity: "O(N) in the number of entries",
        difference: "Of the node that is asked. The last 128 entries, with 1 KiB of a key.",
        ..ACL_ADMIN
    },
    Spec {
        name: "acl|save",
        summary: "Writes the users to a file.",
        difference: "There is no such file: the answer is an error.",
        ..ACL_ADMIN
    },
    Spec {
        name: "acl|setuser",
        arity: -3,
        summary: "Makes a user, or changes what it may do.",
        syntax: "username [rule [rule ...]]",
        complexity: "O(N) in the number of rules",
        difference: "Counts on every node, also for connected clients; those of a user that is \
                     `off` are closed. Not inside `MULTI`. A user has at most 64 KiB of rules, a \
                     pattern 1 KiB. Errors repeat no passwords. A rule about a command that only \
                     Redis has, such as `-shutdown`, is kept and has no effect.",
        level: 1,
        ..ACL_ADMIN
    },
    Spec { name: "acl|users", summary: "Lists the names of all users.", ..ACL_ADMIN },
    Spec { name: "acl|whoami", summary: "Gives the name of the client's user.", ..ACL },
];
