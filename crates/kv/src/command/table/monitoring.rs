//! The commands with which tools and operators monitor a node.

use super::{NODE, Spec};

const ADMIN: Spec = Spec {
    arity: 2,
    flags: &["admin", "loading", "stale"],
    acl_categories: &["@admin", "@slow", "@dangerous"],
    group: "server",
    ..NODE
};

const SLOW_LOG: Spec = Spec { since: "2.2.12", ..ADMIN };

const LATENCY: Spec = Spec {
    flags: &["admin", "noscript", "loading", "stale"],
    tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
    since: "2.8.13",
    ..ADMIN
};

const HELP: Spec = Spec {
    arity: 2,
    flags: &["loading", "stale"],
    acl_categories: &["@slow"],
    summary: "Lists the subcommands.",
    group: "server",
    ..NODE
};

/// These commands, by name.
pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "debug",
        arity: -2,
        flags: &["admin", "noscript", "loading", "stale"],
        summary: "Has a node answer as tests of client libraries want it.",
        syntax: "subcommand [argument ...]",
        since: "1.0.0",
        complexity: "Depends on the subcommand",
        subcommands: DEBUG_COMMANDS,
        ..ADMIN
    },
    Spec {
        name: "latency",
        arity: -2,
        flags: &[],
        acl_categories: &["@slow"],
        summary: "Asks for long waits.",
        syntax: "subcommand [argument ...]",
        complexity: "Depends on the subcommand",
        tips: &[],
        subcommands: LATENCY_COMMANDS,
        ..LATENCY
    },
    Spec {
        name: "lolwut",
        arity: -1,
        flags: &["readonly", "fast"],
        acl_categories: &["@read", "@fast"],
        summary: "Draws some ships, and gives the version.",
        syntax: "[VERSION version] [ships]",
        since: "5.0.0",
        difference: "Redis draws other things.",
        ..ADMIN
    },
    Spec {
        name: "monitor",
        arity: 1,
        flags: &["admin", "noscript", "loading", "stale"],
        summary: "Has the connection told each command as it is begun.",
        since: "1.0.0",
        difference: "Those of the clients of this node, to the millisecond. At most 4 KiB of an \
                     argument are shown, and the first 64 KiB of a script's commands, at its end.",
        ..ADMIN
    },
    Spec {
        name: "slowlog",
        arity: -2,
        flags: &[],
        acl_categories: &["@slow"],
        summary: "Asks for the commands that took long.",
        syntax: "subcommand [argument ...]",
        complexity: "Depends on the subcommand",
        subcommands: SLOW_LOG_COMMANDS,
        ..SLOW_LOG
    },
];

const DEBUG: Spec =
    Spec { arity: 3, flags: &["admin", "noscript", "loading", "stale"], since: "1.0.0", ..ADMIN };

const DEBUG_COMMANDS: &[Spec] = &[
    Spec { name: "debug|error", summary: "Answers with this error.", syntax: "message", ..DEBUG },
    Spec { name: "debug|help", since: "1.0.0", ..HELP },
    Spec {
        name: "debug|protocol",
        summary: "Answers with a value of this type.",
        syntax: "STRING | INTEGER | DOUBLE | BIGNUM | NULL | ARRAY | SET | MAP | ATTRIB | PUSH | \
                 VERBATIM | TRUE | FALSE",
        ..DEBUG
    },
];

const LATENCY_COMMANDS: &[Spec] = &[
    Spec {
        name: "latency|doctor",
        summary: "Says in words what is known of long waits, and where to look further.",
        ..LATENCY
    },
    Spec {
        name: "latency|graph",
        arity: 3,
        summary: "Draws the long waits of one cause.",
        syntax: "event",
        ..LATENCY
    },
    Spec { name: "latency|help", since: "2.8.13", ..HELP },
    Spec {
        name: "latency|histogram",
        arity: -2,
        summary: "Counts the calls of commands by how long they took: 1 µs, 2 µs, 4 µs and so on.",
        syntax: "[command [command ...]]",
        since: "7.0.0",
        complexity: "O(N) in the number of commands",
        difference: "A time goes from a command's arrival at this node to its answer, as for \
                     `SLOWLOG GET`.",
        ..LATENCY
    },
    Spec {
        name: "latency|history",
        arity: 3,
        summary: "Gives the long waits of one cause, the longest of each second.",
        syntax: "event",
        difference: "The events are `command` and `fast-command`, waits of clients as for `SLOWLOG \
                     GET`, and `turn`, a turn of the node's loop, during which all its clients \
                     wait.",
        ..LATENCY
    },
    Spec {
        name: "latency|latest",
        summary: "Gives the last long wait of each cause.",
        difference: "The events are those of `LATENCY HISTORY`.",
        ..LATENCY
    },
    Spec {
        name: "latency|reset",
        arity: -2,
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        summary: "Forgets the long waits of all causes, or of these.",
        syntax: "[event [event ...]]",
        ..LATENCY
    },
];

const SLOW_LOG_COMMANDS: &[Spec] = &[
    Spec {
        name: "slowlog|get",
        arity: -2,
        tips: &["request_policy:all_nodes", "nondeterministic_output"],
        summary: "Gives the last commands that took longer than `slowlog-log-slower-than`.",
        syntax: "[count]",
        complexity: "O(N) in the number of entries",
        difference: "Of the clients of this node. A command's time goes from its arrival to its \
                     answer, since that is what a client waits for: it includes the shards' disks \
                     and links, and what the node did for others meanwhile. Of commands with the \
                     same name that arrived together and are answered together, one is logged. A \
                     transaction is one entry, and commands that wait for keys, such as `BLPOP`, \
                     are left out.",
        ..SLOW_LOG
    },
    Spec { name: "slowlog|help", since: "6.2.0", ..HELP },
    Spec {
        name: "slowlog|len",
        tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
        summary: "Counts the entries of the log of slow commands.",
        ..SLOW_LOG
    },
    Spec {
        name: "slowlog|reset",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        summary: "Forgets the entries of the log of slow commands.",
        ..SLOW_LOG
    },
];
