//! The rows of the commands about the server as a whole, such as `CONFIG`, `INFO` and `FLUSHALL`.
//!
//! The client's node answers the rows with a `Local` route (`node-clients/local`). The other rows
//! name a function in `generic`, which shards execute. `Route::EveryShard` sends the command to all
//! data shards, and names the rule that merges their replies.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.

use super::generic::{self, whole};
use super::{NODE, READ, flotilla};
use crate::command::{
    Category, Combine, CommandVerb, ConfigVerb, Family, Flag, KeyFlag, Local, MemoryVerb, Merge,
    Passwords, Role, Route, Run, Spec,
};

/// The template of `COMMAND` and its subcommands.
const COMMAND: Spec = Spec {
    arity: -2,
    flag_list: &[Flag::Loading, Flag::Stale],
    categories: &[Category::Slow, Category::Connection],
    family: Family::Server,
    ..NODE
};

/// The template of `CONFIG` and its subcommands.
const CONFIG: Spec = Spec {
    arity: 2,
    flag_list: &[Flag::Loading, Flag::Stale],
    categories: &[Category::Slow],
    ..COMMAND
};

/// Removes every key of some databases.
const FLUSH: Spec = Spec {
    arity: -1,
    flag_list: &[Flag::Write],
    categories: &[Category::Keyspace, Category::Write, Category::Slow, Category::Dangerous],
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    summary: "Deletes every key.",
    syntax: "[ASYNC | SYNC]",
    since: "1.0.0",
    family: Family::Server,
    complexity: "O(1), the memory is given back in slices afterwards",
    difference: "`ASYNC` and `SYNC` behave the same.",
    run: Run::Write(whole::flushall),
    route: Route::EveryShard(Merge::Combine(Combine::AllOk)),
    ..NODE
};

/// A command for operators and their tools.
const ADMIN: Spec = Spec {
    flag_list: &[Flag::Admin, Flag::NoScript],
    categories: &[Category::Admin, Category::Slow, Category::Dangerous],
    since: "1.0.0",
    level: 2,
    ..NODE
};

const SAVE: Spec = Spec {
    summary: "Writes the data of the whole cluster into an RDB file on this node.",
    difference: "[Writes the file](redis-server.md#dumps) without a fork, and other clients go \
                 on. Fails inside `MULTI`.",
    route: Route::Local(Local::Save),
    ..ADMIN
};

const REPLICA_OF: Spec = Spec {
    arity: 3,
    flag_list: &[Flag::Admin, Flag::NoScript, Flag::Stale],
    summary: "Confirms that the node follows no other server.",
    syntax: "host port | NO ONE",
    difference: "Accepts only `NO ONE`. [`flotilla import --follow`](migrate.md) follows a \
                 server; until its cut-over, `NO ONE` fails too.",
    level: 4,
    route: Route::Local(Local::ReplicaOf),
    ..ADMIN
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "bgsave",
        arity: -1,
        syntax: "[SCHEDULE]",
        route: Route::Local(Local::BgSave),
        ..SAVE
    },
    Spec {
        name: "command",
        arity: -1,
        tips: &["nondeterministic_output_order"],
        summary: "Describes every command.",
        syntax: "[subcommand [argument ...]]",
        since: "2.8.13",
        complexity: "O(N) in the number of commands",
        subcommands: COMMAND_COMMANDS,
        route: Route::Local(Local::Command(CommandVerb::Info)),
        ..COMMAND
    },
    Spec {
        name: "config",
        arity: -2,
        flag_list: &[],
        summary: "Reads and changes the node's settings.",
        syntax: "subcommand [argument ...]",
        since: "2.0.0",
        complexity: "Depends on the subcommand",
        subcommands: CONFIG_COMMANDS,
        passwords: Passwords::OfSettings,
        ..CONFIG
    },
    Spec {
        name: "dbsize",
        flag_list: &[Flag::ReadOnly, Flag::Fast],
        categories: &[Category::Keyspace, Category::Read, Category::Fast],
        tips: &["request_policy:all_shards", "response_policy:agg_sum"],
        summary: "Counts the keys in the current database.",
        since: "1.0.0",
        family: Family::Server,
        difference: "On the cluster port, counts only the slots of this node, or of a replica's \
                     primary.",
        run: Run::Read(whole::dbsize),
        route: Route::EveryShard(Merge::Combine(Combine::Sum)),
        ..NODE
    },
    Spec { name: "flushall", role: Role::FlushAll, ..FLUSH },
    Spec { name: "flushdb", run: Run::Write(whole::flushdb), role: Role::FlushDatabase, ..FLUSH },
    Spec {
        name: "flotilla",
        arity: -2,
        flag_list: &[Flag::Loading, Flag::Stale],
        categories: &[Category::Slow],
        summary: "Inspects and manages the Flotilla cluster.",
        syntax: "subcommand [argument ...]",
        family: Family::Server,
        complexity: "Depends on the subcommand",
        difference: "Not in Redis.",
        subcommands: flotilla::SUBCOMMANDS,
        ..NODE
    },
    Spec {
        name: "info",
        arity: -1,
        flag_list: &[Flag::Loading, Flag::Stale],
        categories: &[Category::Slow, Category::Dangerous],
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        summary: "Returns this node's state and statistics.",
        syntax: "[section [section ...]]",
        since: "1.0.0",
        family: Family::Server,
        difference: "Returns only the fields that apply to Flotilla, and adds a `raft` section. \
                     The times in `commandstats` are each command's share of the node's event loop \
                     time.",
        route: Route::Local(Local::Info),
        ..NODE
    },
    Spec {
        name: "lastsave",
        flag_list: &[Flag::Loading, Flag::Stale, Flag::Fast],
        categories: &[Category::Admin, Category::Fast, Category::Dangerous],
        tips: &["nondeterministic_output"],
        summary: "Returns the time of this node's last successful save.",
        difference: "Each node has its own dump. After a start, `rdb_changes_since_last_save` in \
                     `INFO` also counts the changes that the node has recovered.",
        route: Route::Local(Local::LastSave),
        ..ADMIN
    },
    Spec {
        name: "memory",
        arity: -2,
        categories: &[Category::Slow],
        summary: "Inspects memory usage.",
        syntax: "subcommand [argument ...]",
        since: "4.0.0",
        family: Family::Server,
        complexity: "Depends on the subcommand",
        subcommands: MEMORY_COMMANDS,
        ..NODE
    },
    Spec {
        name: "module",
        arity: -2,
        flag_list: &[],
        categories: &[Category::Slow],
        summary: "Lists the loaded modules.",
        syntax: "subcommand [argument ...]",
        since: "4.0.0",
        complexity: "Depends on the subcommand",
        subcommands: MODULE_COMMANDS,
        ..ADMIN
    },
    Spec { name: "replicaof", since: "5.0.0", ..REPLICA_OF },
    Spec {
        name: "role",
        flag_list: &[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::Fast],
        categories: &[Category::Admin, Category::Fast, Category::Dangerous],
        summary: "Returns the node's role in the terms of Redis's replication.",
        since: "2.8.12",
        difference: "Agrees with `INFO replication`: a node is a master, except \
                     on the cluster port of a follower without slots.",
        route: Route::Local(Local::Role),
        ..ADMIN
    },
    Spec { name: "save", ..SAVE },
    Spec {
        name: "sentinel",
        arity: -2,
        flag_list: &[Flag::NoScript, Flag::Loading, Flag::Stale],
        summary: "Tells a client which node to use.",
        syntax: "subcommand [name]",
        since: "2.8.4",
        difference: "Only on the [Sentinel port](clients.md#failover-with-sentinel). Has the \
                     queries of clients: `CKQUORUM`, `GET-MASTER-ADDR-BY-NAME`, `MASTER`, \
                     `MASTERS`, `MYID`, `REPLICAS`, `SENTINELS`, `SLAVES`. Is in `@connection`, \
                     not in `@admin`.",
        level: 2,
        route: Route::Local(Local::Sentinel),
        ..COMMAND
    },
    Spec {
        name: "shutdown",
        arity: -1,
        flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
        summary: "Stops this node's process.",
        syntax: "[NOSAVE | SAVE] [NOW] [FORCE] [ABORT]",
        difference: "Stops one node; `NOW` and `FORCE` skip the wait for other nodes. The data \
                     stays, also with `NOSAVE`. `ABORT` always fails.",
        level: 3,
        route: Route::Local(Local::Shutdown),
        ..ADMIN
    },
    Spec { name: "slaveof", ..REPLICA_OF },
    Spec {
        name: "time",
        flag_list: &[Flag::Loading, Flag::Stale, Flag::Fast],
        categories: &[Category::Fast],
        tips: &["nondeterministic_output"],
        summary: "Returns the node's Unix time in seconds and microseconds.",
        difference: "Has millisecond resolution: the last three digits are always 0.",
        since: "2.6.0",
        family: Family::Server,
        route: Route::Local(Local::Time),
        ..NODE
    },
];

const COMMAND_COMMANDS: &[Spec] = &[
    Spec {
        name: "command|count",
        arity: 2,
        summary: "Counts the commands.",
        since: "2.8.13",
        route: Route::Local(Local::Command(CommandVerb::Count)),
        ..COMMAND
    },
    Spec {
        name: "command|docs",
        tips: &["nondeterministic_output_order"],
        summary: "Returns the documentation of the given commands, or of all commands.",
        syntax: "[command-name [command-name ...]]",
        since: "7.0.0",
        complexity: "O(N) in the number of commands asked for",
        difference: "Gives keys and numbers the type `string`, and has no `history`.",
        route: Route::Local(Local::Command(CommandVerb::Docs)),
        ..COMMAND
    },
    Spec {
        name: "command|getkeys",
        arity: -4,
        summary: "Returns the keys in a command and its arguments.",
        syntax: "command [argument ...]",
        since: "2.8.13",
        complexity: "O(N) in the number of arguments",
        route: Route::Local(Local::Command(CommandVerb::GetKeys)),
        passwords: Passwords::OfCommandAt(2),
        ..COMMAND
    },
    Spec {
        name: "command|getkeysandflags",
        arity: -4,
        summary: "Returns the keys in a command and its arguments, with their access flags.",
        syntax: "command [argument ...]",
        since: "7.0.0",
        complexity: "O(N) in the number of arguments",
        route: Route::Local(Local::Command(CommandVerb::GetKeysAndFlags)),
        passwords: Passwords::OfCommandAt(2),
        ..COMMAND
    },
    Spec {
        name: "command|help",
        arity: 2,
        summary: "Lists the subcommands.",
        since: "5.0.0",
        route: Route::Local(Local::Help),
        ..COMMAND
    },
    Spec {
        name: "command|info",
        tips: &["nondeterministic_output_order"],
        summary: "Describes the given commands, or all commands.",
        syntax: "[command-name [command-name ...]]",
        since: "2.8.13",
        complexity: "O(N) in the number of commands asked for",
        route: Route::Local(Local::Command(CommandVerb::Info)),
        ..COMMAND
    },
    Spec {
        name: "command|list",
        tips: &["nondeterministic_output_order"],
        summary: "Lists the names of commands.",
        syntax: "[FILTERBY MODULE module-name | ACLCAT category | PATTERN pattern]",
        since: "7.0.0",
        complexity: "O(N) in the number of commands",
        route: Route::Local(Local::Command(CommandVerb::List)),
        ..COMMAND
    },
];

const CONFIG_COMMANDS: &[Spec] = &[
    Spec {
        name: "config|get",
        arity: -3,
        flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
        categories: &[Category::Admin, Category::Slow, Category::Dangerous],
        summary: "Returns the settings whose names match the patterns.",
        syntax: "parameter [parameter ...]",
        since: "2.0.0",
        complexity: "O(N) in the number of parameters",
        difference: "Knows the names in [Settings](settings.md).",
        route: Route::Local(Local::Config(ConfigVerb::Get)),
        ..CONFIG
    },
    Spec {
        name: "config|help",
        summary: "Lists the subcommands.",
        since: "5.0.0",
        route: Route::Local(Local::Help),
        ..CONFIG
    },
    Spec {
        name: "config|resetstat",
        flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
        categories: &[Category::Admin, Category::Slow, Category::Dangerous],
        summary: "Resets the counters in `INFO` sections such as `stats` and `commandstats`.",
        since: "2.0.0",
        route: Route::Local(Local::Config(ConfigVerb::ResetStat)),
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..CONFIG
    },
    Spec {
        name: "config|rewrite",
        flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
        categories: &[Category::Admin, Category::Slow, Category::Dangerous],
        summary: "Writes this node's settings to its configuration file.",
        since: "2.8.0",
        difference: "Also rewrites the TOML file of `--config`. Not allowed inside `MULTI`.",
        level: 3,
        route: Route::Local(Local::Config(ConfigVerb::Rewrite)),
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..CONFIG
    },
    Spec {
        name: "config|set",
        arity: -4,
        flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
        categories: &[Category::Admin, Category::Slow, Category::Dangerous],
        summary: "Changes settings of a running node.",
        syntax: "parameter value [parameter value ...]",
        since: "2.0.0",
        complexity: "O(N) in the number of parameters",
        difference: "[Settings](settings.md) says which settings change, on which nodes, and for \
                     how long.",
        route: Route::Local(Local::Config(ConfigVerb::Set)),
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..CONFIG
    },
];

const MODULE_COMMANDS: &[Spec] = &[
    Spec {
        name: "module|help",
        arity: 2,
        flag_list: &[Flag::Loading, Flag::Stale],
        categories: &[Category::Slow],
        summary: "Lists the subcommands.",
        since: "5.0.0",
        route: Route::Local(Local::Help),
        ..ADMIN
    },
    Spec {
        name: "module|list",
        arity: 2,
        tips: &["nondeterministic_output_order"],
        summary: "Lists the modules of Redis whose commands are built in.",
        since: "4.0.0",
        route: Route::Local(Local::ModuleList),
        ..ADMIN
    },
];

/// The template of the subcommands of `MEMORY` that report on the node.
const MEMORY: Spec = Spec {
    arity: 2,
    categories: &[Category::Slow],
    tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    since: "4.0.0",
    family: Family::Server,
    ..NODE
};

const MEMORY_COMMANDS: &[Spec] = &[
    Spec {
        name: "memory|doctor",
        summary: "Summarizes memory usage and reports any problems.",
        route: Route::Local(Local::Memory(MemoryVerb::Doctor)),
        ..MEMORY
    },
    Spec {
        name: "memory|help",
        arity: 2,
        flag_list: &[Flag::Loading, Flag::Stale],
        categories: &[Category::Slow],
        summary: "Lists the subcommands.",
        since: "4.0.0",
        family: Family::Server,
        route: Route::Local(Local::Help),
        ..NODE
    },
    Spec {
        name: "memory|malloc-stats",
        summary: "Describes the allocator's state.",
        difference: "Replies that allocator statistics are unavailable, like a Redis built without \
                     jemalloc.",
        route: Route::Local(Local::Memory(MemoryVerb::MallocStats)),
        ..MEMORY
    },
    Spec {
        name: "memory|purge",
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        summary: "Frees unused memory.",
        complexity: "O(N) in the number of connections",
        difference: "Frees the buffers of idle clients. The memory of deleted keys is freed \
                     automatically.",
        route: Route::Local(Local::Memory(MemoryVerb::Purge)),
        ..MEMORY
    },
    Spec {
        name: "memory|stats",
        summary: "Returns memory usage statistics.",
        complexity: "O(N) in the number of connections",
        difference: "Returns only the statistics that apply to Flotilla. `total.allocated` covers \
                     the whole process, and the key statistics cover this node's replicas.",
        route: Route::Local(Local::Memory(MemoryVerb::Stats)),
        ..MEMORY
    },
    Spec {
        name: "memory|usage",
        arity: -3,
        flag_list: &[Flag::ReadOnly],
        first_key: 2,
        last_key: 2,
        key_flag_list: &[KeyFlag::ReadOnly],
        categories: &[Category::Read, Category::Slow],
        summary: "Returns the bytes of memory that a key uses on each node that stores it.",
        syntax: "key [SAMPLES count]",
        since: "4.0.0",
        family: Family::Server,
        run: Run::Read(generic::memory_usage),
        ..READ
    },
];
