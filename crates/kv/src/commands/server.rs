//! The commands of the server as a whole.

use super::generic::{self, whole};
use super::transactions::{two_phase, watch};
use super::{NODE, READ, stream};
use crate::command::{
    Combine, CommandVerb, ConfigVerb, Cost, Family, Flag, FlotillaVerb, Local, MemoryVerb, Merge,
    Role, Route, Run, Spec,
};
use crate::machine::eval;
use crate::{documents, functions};

const COMMAND: Spec = Spec {
    arity: -2,
    flag_list: &[Flag::Loading, Flag::Stale],
    acl_categories: &["@slow", "@connection"],
    family: Family::Server,
    ..NODE
};

const CONFIG: Spec = Spec {
    arity: 2,
    flag_list: &[Flag::Loading, Flag::Stale],
    acl_categories: &["@slow"],
    ..COMMAND
};

/// Removes every key of some databases.
const FLUSH: Spec = Spec {
    arity: -1,
    flag_list: &[Flag::Write],
    acl_categories: &["@keyspace", "@write", "@slow", "@dangerous"],
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    summary: "Deletes every key.",
    syntax: "[ASYNC | SYNC]",
    since: "1.0.0",
    family: Family::Server,
    complexity: "O(1), the memory is given back in slices afterwards",
    difference: "Not atomic across shards: each shard is flushed separately. `ASYNC` and `SYNC` \
                 behave the same.",
    run: Run::Write(whole::flushall),
    route: Route::EveryShard(Merge::Combine(Combine::AllOk)),
    ..NODE
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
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
        ..CONFIG
    },
    Spec {
        name: "dbsize",
        flag_list: &[Flag::ReadOnly, Flag::Fast],
        acl_categories: &["@keyspace", "@read", "@fast"],
        tips: &["request_policy:all_shards", "response_policy:agg_sum"],
        summary: "Counts the keys in the current database.",
        since: "1.0.0",
        family: Family::Server,
        difference: "Not atomic across shards: each shard is counted separately. On the cluster \
                     port, counts only the keys in the shards that this node leads.",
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
        acl_categories: &["@slow"],
        summary: "Inspects and manages the Flotilla cluster.",
        syntax: "subcommand [argument ...]",
        family: Family::Server,
        complexity: "Depends on the subcommand",
        difference: "Not in Redis.",
        subcommands: FLOTILLA_COMMANDS,
        ..NODE
    },
    Spec {
        name: "info",
        arity: -1,
        flag_list: &[Flag::Loading, Flag::Stale],
        acl_categories: &["@slow", "@dangerous"],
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
        name: "memory",
        arity: -2,
        acl_categories: &["@slow"],
        summary: "Inspects memory usage.",
        syntax: "subcommand [argument ...]",
        since: "4.0.0",
        family: Family::Server,
        complexity: "Depends on the subcommand",
        subcommands: MEMORY_COMMANDS,
        ..NODE
    },
    Spec {
        name: "time",
        flag_list: &[Flag::Loading, Flag::Stale, Flag::Fast],
        acl_categories: &["@fast"],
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
        difference: "Omits the structured description of arguments.",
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
        acl_categories: &["@admin", "@slow", "@dangerous"],
        summary: "Returns the settings whose names match the patterns.",
        syntax: "parameter [parameter ...]",
        since: "2.0.0",
        complexity: "O(N) in the number of parameters",
        difference: "Supports the settings that client libraries and benchmarks ask for.",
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
        acl_categories: &["@admin", "@slow", "@dangerous"],
        summary: "Resets the counters in `INFO` sections such as `stats` and `commandstats`.",
        since: "2.0.0",
        route: Route::Local(Local::Config(ConfigVerb::ResetStat)),
        ..CONFIG
    },
    Spec {
        name: "config|set",
        arity: -4,
        flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
        acl_categories: &["@admin", "@slow", "@dangerous"],
        summary: "Changes settings until the node restarts.",
        syntax: "parameter value [parameter value ...]",
        since: "2.0.0",
        complexity: "O(N) in the number of parameters",
        difference: "These settings change on the connected node only: `maxmemory` (0 restores the \
                     startup value), `maxmemory-clients`, `client-output-buffer-limit`, `timeout`, \
                     `loglevel`, `stream-node-max-entries`, and the slow log and latency monitor \
                     settings. A script that runs longer than `busy-reply-threshold` \
                     (`lua-time-limit`) is logged; other clients wait instead of getting `BUSY`. A \
                     threshold below 5000 also lowers the instruction limit of `EVAL` to 2 million \
                     per millisecond of the threshold, but not below 20 million. `requirepass` \
                     changes the `default` user like `ACL SETUSER`, and cannot be read back. \
                     Settings that only tune Redis's memory layout, memory housekeeping and dumps \
                     are stored but have no effect. Other settings accept only their current \
                     value.",
        route: Route::Local(Local::Config(ConfigVerb::Set)),
        ..CONFIG
    },
];

const MEMORY: Spec = Spec {
    arity: 2,
    acl_categories: &["@slow"],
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
        acl_categories: &["@slow"],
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
        key_flags: &["RO"],
        acl_categories: &["@read", "@slow"],
        summary: "Returns the bytes of memory that a key uses on each node that stores it.",
        syntax: "key [SAMPLES count]",
        since: "4.0.0",
        family: Family::Server,
        run: Run::Read(generic::memory_usage),
        ..READ
    },
];

/// The commands by which a node registers a client's `WATCH` with a shard.
const UNWATCH: Spec = Spec {
    name: "",
    arity: 5,
    flag_list: &[Flag::Admin, Flag::Write, Flag::NoScript],
    // Not in `@write`: these commands change users and run scripts without their permissions.
    acl_categories: &["@admin", "@slow", "@dangerous"],
    first_key: 0,
    last_key: 0,
    key_step: 0,
    key_flags: &[],
    summary: "Ends a watch on behalf of a node's client.",
    syntax: "node incarnation client",
    family: Family::Server,
    level: 1,
    complexity: "O(N) in the number of keys",
    difference: "Not in Redis. Nodes ask shards to run this command for `WATCH`.",
    run: Run::Write(watch::unwatch),
    route: Route::Meta,
    ..NODE
};

const WATCH: Spec = Spec {
    name: "flotilla|watch",
    arity: -6,
    first_key: 5,
    last_key: -1,
    key_step: 1,
    key_flags: &["RO"],
    summary: "Watches keys on behalf of a node's client.",
    syntax: "node incarnation client key [key ...]",
    run: Run::Write(watch::watch),
    route: Route::Keyed,
    role: Role::ChangeWatch,
    ..UNWATCH
};

/// The commands with which nodes run a cross-shard transaction.
const TRANSACTION: Spec = Spec {
    arity: 5,
    syntax: "node incarnation number",
    complexity: "O(1)",
    difference: "Not in Redis. Nodes ask shards to run this command for transactions.",
    run: Run::Write(two_phase::done),
    ..UNWATCH
};

const FLOTILLA_COMMANDS: &[Spec] = &[
    Spec {
        name: "flotilla|attempt",
        summary: "Starts a batch of commands and scripts that takes effect entirely or not at all.",
        syntax: "node incarnation client",
        complexity: "O(N) in the number of keys that the client watches",
        run: Run::Write(two_phase::attempt),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|change",
        arity: -4,
        flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
        acl_categories: &["@admin", "@slow", "@dangerous"],
        family: Family::Server,
        summary: "Starts or cancels the removal of nodes, or changes a cluster setting, like \
                  `flotilla leave`, `stay` and `set`. Only the leader of shard 0 accepts this \
                  command.",
        complexity: "O(N) in the number of shards",
        difference: "Not in Redis.",
        route: Route::Local(Local::Flotilla(FlotillaVerb::Change)),
        ..NODE
    },
    Spec {
        name: "flotilla|close",
        summary: "Discards the commit record of a cross-shard transaction.",
        run: Run::Write(two_phase::close),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|digest",
        arity: 3,
        flag_list: &[Flag::ReadOnly],
        first_key: 2,
        last_key: 2,
        key_flags: &["RO", "access"],
        acl_categories: &["@read", "@slow"],
        summary: "Returns a digest of a key's value.",
        family: Family::Server,
        level: 1,
        complexity: "O(N) in the length of the value",
        difference: "Not in Redis.",
        cost: Cost::Values,
        run: Run::Read(generic::digest),
        ..READ
    },
    Spec {
        name: "flotilla|documents",
        arity: -5,
        summary: "Changes the metadata that all nodes share.",
        syntax: "kind version|* SET name value | DELETE name | CLEAR [...]",
        complexity: "O(N) in the number of documents of that kind",
        difference: "Not in Redis. Nodes ask shard 0 to run this command for functions and \
                     scripts.",
        run: Run::Write(documents::change),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|eval",
        arity: -7,
        summary: "Runs a script or a function.",
        syntax: "W|R sha1 text function numkeys [key ...] [arg ...]",
        complexity: "That of the script",
        difference: "Not in Redis. Nodes ask shards to run this command for `EVAL` and `FCALL`.",
        cost: Cost::Script,
        options_level: Some(crate::scripts::level_of_call),
        run: Run::Write(eval),
        role: Role::RunScript,
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|finish",
        arity: 6,
        summary: "Ends a cross-shard transaction on this shard and releases its locks.",
        syntax: "node incarnation number COMMIT|ABORT",
        complexity: "That of the commands it has held",
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|help",
        arity: 2,
        flag_list: &[Flag::Loading, Flag::Stale],
        acl_categories: &["@slow"],
        family: Family::Server,
        summary: "Lists the subcommands.",
        difference: "Not in Redis.",
        route: Route::Local(Local::Help),
        ..NODE
    },
    Spec {
        name: "flotilla|hold",
        arity: 8,
        summary: "Locks keys for a cross-shard transaction and returns the replies to its \
                  commands.",
        syntax: "node incarnation number home WAIT|TRY client",
        complexity: "That of the commands it holds keys for",
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|lastid",
        arity: 3,
        flag_list: &[Flag::ReadOnly, Flag::Fast],
        first_key: 2,
        last_key: 2,
        key_flags: &["RO"],
        acl_categories: &["@read", "@fast"],
        summary: "Returns the ID of the last entry that was added to a stream.",
        syntax: "key",
        family: Family::Server,
        level: 1,
        difference: "Not in Redis.",
        run: Run::Read(stream::lastid),
        ..READ
    },
    Spec {
        name: "flotilla|mark",
        arity: -3,
        flag_list: &[Flag::ReadOnly],
        first_key: 2,
        last_key: -1,
        key_step: 1,
        key_flags: &["RO"],
        acl_categories: &["@read", "@slow"],
        summary: "Returns a number that changes whenever any of the keys changes.",
        syntax: "key [key ...]",
        family: Family::Server,
        level: 1,
        complexity: "O(N) in the number of keys",
        difference: "Not in Redis. Nodes ask shards to run this command for cross-shard reads.",
        run: Run::Read(two_phase::mark),
        role: Role::Mark,
        ..READ
    },
    Spec {
        name: "flotilla|resolve",
        summary: "Returns whether a cross-shard transaction has committed, and aborts it if not.",
        run: Run::Write(two_phase::resolve),
        role: Role::Resolve,
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|run",
        arity: -6,
        summary: "Commits a cross-shard transaction.",
        syntax: "node incarnation number client [shard ...]",
        complexity: "O(N) in the number of shards",
        run: Run::Write(two_phase::run),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|status",
        arity: 2,
        flag_list: &[Flag::Loading, Flag::Stale],
        acl_categories: &["@slow"],
        tips: &["nondeterministic_output"],
        family: Family::Server,
        summary: "Describes nodes, shards, leaders, terms, commit indexes and lag.",
        complexity: "O(N) in the number of nodes and shards",
        difference: "Not in Redis.",
        route: Route::Local(Local::Flotilla(FlotillaVerb::Status)),
        ..NODE
    },
    Spec {
        name: "flotilla|untouched",
        summary: "Ends a watch, and returns null if a watched key was modified.",
        run: Run::Write(watch::untouched),
        role: Role::CheckWatch,
        ..UNWATCH
    },
    Spec { name: "flotilla|unwatch", role: Role::ChangeWatch, ..UNWATCH },
    Spec {
        name: "flotilla|upgrade",
        arity: 2,
        flag_list: &[Flag::Admin, Flag::Loading, Flag::Stale],
        acl_categories: &["@admin", "@slow", "@dangerous"],
        family: Family::Server,
        summary: "Requests the next feature level, like `flotilla upgrade --finish`, and reports \
                  what the upgrade is waiting for. Repeat the command until the level has risen.",
        complexity: "O(N) in the number of nodes",
        difference: "Not in Redis.",
        route: Route::Local(Local::Flotilla(FlotillaVerb::Upgrade)),
        ..NODE
    },
    WATCH,
    Spec {
        name: "flotilla|watchmore",
        summary: "Adds keys to a watch, unless the shard has dropped that watch.",
        level: 2,
        run: Run::Write(watch::watch_more),
        ..WATCH
    },
    Spec {
        name: "flotilla|versions",
        arity: 2,
        flag_list: &[Flag::ReadOnly],
        acl_categories: &["@read", "@slow"],
        family: Family::Server,
        // A node with a new disk asks this before it knows the cluster's level.
        level: 0,
        summary: "Returns how many times the cluster's functions and scripts have changed.",
        difference: "Not in Redis. Nodes ask shard 0 to run this command.",
        run: Run::Read(functions::versions),
        route: Route::Meta,
        ..NODE
    },
];
