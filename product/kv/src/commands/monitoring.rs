//! The rows of the commands with which tools and operators monitor a node: `DEBUG`, `HOTKEYS`,
//! `LATENCY`, `MONITOR` and `SLOWLOG`, and also `LOLWUT`. This file has no behaviour: the client's
//! node answers (`node-clients/local`).
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.

use super::NODE;
use crate::command::{
    Category, DebugVerb, Family, Flag, HotKeysVerb, LatencyVerb, Local, Route, SlowLogVerb, Spec,
};

/// The template of a command for administrators.
const ADMIN: Spec = Spec {
    arity: 2,
    flag_list: &[Flag::Admin, Flag::Loading, Flag::Stale],
    categories: &[Category::Admin, Category::Slow, Category::Dangerous],
    family: Family::Server,
    ..NODE
};

const SLOW_LOG: Spec = Spec { since: "2.2.12", ..ADMIN };

const LATENCY: Spec = Spec {
    flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
    tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
    since: "2.8.13",
    ..ADMIN
};

const HOT_KEYS: Spec = Spec {
    flag_list: &[Flag::Admin, Flag::NoScript],
    tips: &["request_policy:special"],
    since: "8.6.0",
    level: 6,
    ..ADMIN
};

const HELP: Spec = Spec {
    arity: 2,
    flag_list: &[Flag::Loading, Flag::Stale],
    categories: &[Category::Slow],
    summary: "Lists the subcommands.",
    family: Family::Server,
    ..NODE
};

/// The rows of the commands; those of subcommands follow below.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "debug",
        arity: -2,
        flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
        summary: "Produces replies for testing client libraries.",
        syntax: "subcommand [argument ...]",
        since: "1.0.0",
        complexity: "Depends on the subcommand",
        subcommands: DEBUG_COMMANDS,
        ..ADMIN
    },
    Spec {
        name: "hotkeys",
        arity: -2,
        flag_list: &[],
        categories: &[Category::Slow],
        summary: "Finds the keys with the most time and traffic.",
        syntax: "subcommand [argument ...]",
        complexity: "Depends on the subcommand",
        tips: &[],
        subcommands: HOT_KEYS_COMMANDS,
        ..HOT_KEYS
    },
    Spec {
        name: "latency",
        arity: -2,
        flag_list: &[],
        categories: &[Category::Slow],
        summary: "Inspects latency spikes and command latencies.",
        syntax: "subcommand [argument ...]",
        complexity: "Depends on the subcommand",
        tips: &[],
        subcommands: LATENCY_COMMANDS,
        ..LATENCY
    },
    Spec {
        name: "lolwut",
        arity: -1,
        flag_list: &[Flag::ReadOnly, Flag::Fast],
        categories: &[Category::Read, Category::Fast],
        summary: "Draws some ships and prints the version.",
        syntax: "[VERSION version] [ships]",
        since: "5.0.0",
        difference: "The picture differs from Redis's.",
        route: Route::Local(Local::Lolwut),
        ..ADMIN
    },
    Spec {
        name: "monitor",
        arity: 1,
        flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
        summary: "Streams each command to this connection as the command starts.",
        since: "1.0.0",
        difference: "Covers all nodes; on the cluster port, only this node. Lines of different \
                     nodes may overtake each other, and a lost link between nodes closes the \
                     connection. Timestamps are in whole milliseconds. Arguments are truncated to \
                     4 KiB. A script's commands appear when the script ends, up to the first \
                     64 KiB.",
        route: Route::Local(Local::Monitor),
        ..ADMIN
    },
    Spec {
        name: "slowlog",
        arity: -2,
        flag_list: &[],
        categories: &[Category::Slow],
        summary: "Inspects the slow log.",
        syntax: "subcommand [argument ...]",
        complexity: "Depends on the subcommand",
        subcommands: SLOW_LOG_COMMANDS,
        ..SLOW_LOG
    },
];

const DEBUG: Spec = Spec {
    arity: 3,
    flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
    since: "1.0.0",
    ..ADMIN
};

const DEBUG_COMMANDS: &[Spec] = &[
    Spec {
        name: "debug|error",
        summary: "Replies with the given error.",
        syntax: "message",
        route: Route::Local(Local::Debug(DebugVerb::Error)),
        ..DEBUG
    },
    Spec { name: "debug|help", since: "1.0.0", route: Route::Local(Local::Help), ..HELP },
    Spec {
        name: "debug|protocol",
        summary: "Replies with a sample value of the given RESP type.",
        syntax: "STRING | INTEGER | DOUBLE | BIGNUM | NULL | ARRAY | SET | MAP | ATTRIB | PUSH | \
                 VERBATIM | TRUE | FALSE",
        route: Route::Local(Local::Debug(DebugVerb::Protocol)),
        ..DEBUG
    },
];

const HOT_KEYS_COMMANDS: &[Spec] = &[
    Spec {
        name: "hotkeys|get",
        tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
        summary: "Returns the hottest keys of the last tracking.",
        complexity: "O(N) in the number of keys returned",
        difference: "The times are [estimates](hot-keys.md#read-the-tables). A user sees only the \
                     keys that the user may access.",
        route: Route::Local(Local::HotKeys(HotKeysVerb::Get)),
        ..HOT_KEYS
    },
    Spec {
        name: "hotkeys|help",
        since: "8.6.1",
        level: 6,
        route: Route::Local(Local::Help),
        ..HELP
    },
    Spec {
        name: "hotkeys|reset",
        summary: "Drops the results of a stopped tracking.",
        route: Route::Local(Local::HotKeys(HotKeysVerb::Reset)),
        ..HOT_KEYS
    },
    Spec {
        name: "hotkeys|start",
        arity: -2,
        summary: "Begins to track the hottest keys.",
        syntax: "METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] \
                 [SLOTS count slot [slot ...]]",
        difference: "Covers the clients of all nodes; on the cluster port, only those of this \
                     node. A node that starts later tracks nothing.",
        route: Route::Local(Local::HotKeys(HotKeysVerb::Start)),
        ..HOT_KEYS
    },
    Spec {
        name: "hotkeys|stop",
        summary: "Stops the tracking, and keeps its results.",
        route: Route::Local(Local::HotKeys(HotKeysVerb::Stop)),
        ..HOT_KEYS
    },
];

const LATENCY_COMMANDS: &[Spec] = &[
    Spec {
        name: "latency|doctor",
        summary: "Summarizes the recorded latency spikes and suggests what to check.",
        route: Route::Local(Local::Latency(LatencyVerb::Doctor)),
        ..LATENCY
    },
    Spec {
        name: "latency|graph",
        arity: 3,
        summary: "Draws a graph of one event's latency spikes.",
        syntax: "event",
        route: Route::Local(Local::Latency(LatencyVerb::Graph)),
        ..LATENCY
    },
    Spec { name: "latency|help", since: "2.8.13", route: Route::Local(Local::Help), ..HELP },
    Spec {
        name: "latency|histogram",
        arity: -2,
        summary: "Returns latency histograms of commands, with buckets of 1 µs, 2 µs, 4 µs and so \
                  on.",
        syntax: "[command [command ...]]",
        since: "7.0.0",
        complexity: "O(N) in the number of commands",
        difference: "Latency runs from a command's arrival at this node to its reply, and \
                     so includes all waits.",
        route: Route::Local(Local::Latency(LatencyVerb::Histogram)),
        ..LATENCY
    },
    Spec {
        name: "latency|history",
        arity: 3,
        summary: "Returns one event's latency spikes, the longest for each second.",
        syntax: "event",
        difference: "The events `command` and `fast-command` measure client latency, as in \
                     `LATENCY HISTOGRAM`. The event `turn` measures one iteration of the node's \
                     event loop, during which all of the node's clients wait.",
        route: Route::Local(Local::Latency(LatencyVerb::History)),
        ..LATENCY
    },
    Spec {
        name: "latency|latest",
        summary: "Returns the most recent latency spike of each event.",
        difference: "Reports the same events as `LATENCY HISTORY`.",
        route: Route::Local(Local::Latency(LatencyVerb::Latest)),
        ..LATENCY
    },
    Spec {
        name: "latency|reset",
        arity: -2,
        tips: &["request_policy:all_nodes", "response_policy:agg_sum"],
        summary: "Clears the latency spikes of the given events, or of all events.",
        syntax: "[event [event ...]]",
        route: Route::Local(Local::Latency(LatencyVerb::Reset)),
        ..LATENCY
    },
];

const SLOW_LOG_COMMANDS: &[Spec] = &[
    Spec {
        name: "slowlog|get",
        arity: -2,
        tips: &["request_policy:all_nodes", "nondeterministic_output"],
        summary: "Returns the latest commands that took longer than `slowlog-log-slower-than`.",
        syntax: "[count]",
        complexity: "O(N) in the number of entries",
        difference: "Covers only this node's clients; `flotilla top` shows all nodes. A quick \
                     command's duration is its share of one turn of the event loop. If commands \
                     with the same name arrive together and are answered together, only one is \
                     logged. A transaction is one entry. Blocking commands such as `BLPOP` are \
                     not logged.",
        route: Route::Local(Local::SlowLog(SlowLogVerb::Get)),
        ..SLOW_LOG
    },
    Spec { name: "slowlog|help", since: "6.2.0", route: Route::Local(Local::Help), ..HELP },
    Spec {
        name: "slowlog|len",
        tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
        summary: "Counts the entries in the slow log.",
        route: Route::Local(Local::SlowLog(SlowLogVerb::Len)),
        ..SLOW_LOG
    },
    Spec {
        name: "slowlog|reset",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        summary: "Clears the slow log.",
        route: Route::Local(Local::SlowLog(SlowLogVerb::Reset)),
        ..SLOW_LOG
    },
];
