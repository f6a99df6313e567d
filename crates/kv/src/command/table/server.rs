//! The commands of the server as a whole.

use super::{Combine, Cost, NODE, READ, Reach, Run, Spec};
use crate::documents;
use crate::execute::{generic, stream, transaction, watch, whole};
use crate::functions;
use crate::machine::eval;

const COMMAND: Spec = Spec {
    arity: -2,
    flags: &["loading", "stale"],
    acl_categories: &["@slow", "@connection"],
    group: "server",
    ..NODE
};

const CONFIG: Spec =
    Spec { arity: 2, flags: &["loading", "stale"], acl_categories: &["@slow"], ..COMMAND };

/// Removes every key of some databases.
const FLUSH: Spec = Spec {
    arity: -1,
    flags: &["write"],
    acl_categories: &["@keyspace", "@write", "@slow", "@dangerous"],
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    reach: Reach::EveryShardWrite(Combine::AllOk),
    summary: "Deletes every key.",
    syntax: "[ASYNC | SYNC]",
    since: "1.0.0",
    group: "server",
    complexity: "O(1), the memory is given back in slices afterwards",
    difference: "Each shard is emptied at a moment of its own. ASYNC and SYNC are the same.",
    run: Run::Write(whole::flushall),
    ..NODE
};

/// The group, by name.
pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "command",
        arity: -1,
        tips: &["nondeterministic_output_order"],
        summary: "Describes every command.",
        syntax: "[subcommand [argument ...]]",
        since: "2.8.13",
        complexity: "O(N) in the number of commands",
        subcommands: COMMAND_COMMANDS,
        ..COMMAND
    },
    Spec {
        name: "config",
        arity: -2,
        flags: &[],
        summary: "Reads and changes the node's settings.",
        syntax: "subcommand [argument ...]",
        since: "2.0.0",
        complexity: "Depends on the subcommand",
        subcommands: CONFIG_COMMANDS,
        ..CONFIG
    },
    Spec {
        name: "dbsize",
        flags: &["readonly", "fast"],
        acl_categories: &["@keyspace", "@read", "@fast"],
        tips: &["request_policy:all_shards", "response_policy:agg_sum"],
        reach: Reach::EveryShardRead(Combine::Sum),
        summary: "Counts the keys.",
        since: "1.0.0",
        group: "server",
        difference: "Each shard is read at a moment of its own; on the cluster port it counts the \
                     keys of the shards that this node leads.",
        run: Run::Read(whole::dbsize),
        ..NODE
    },
    Spec { name: "flushall", ..FLUSH },
    Spec { name: "flushdb", run: Run::Write(whole::flushdb), ..FLUSH },
    Spec {
        name: "flotilla",
        arity: -2,
        flags: &["loading", "stale"],
        acl_categories: &["@slow"],
        summary: "Asks about the cluster in Flotilla's own words.",
        syntax: "subcommand [argument ...]",
        group: "server",
        complexity: "Depends on the subcommand",
        difference: "Not in Redis.",
        subcommands: FLOTILLA_COMMANDS,
        ..NODE
    },
    Spec {
        name: "info",
        arity: -1,
        flags: &["loading", "stale"],
        acl_categories: &["@slow", "@dangerous"],
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        summary: "Describes the state of this node.",
        syntax: "[section [section ...]]",
        since: "1.0.0",
        group: "server",
        difference: "Only the fields that have a meaning here; the section `raft` is our own. The \
                     times in `commandstats` are a command's share of the node's turns.",
        ..NODE
    },
    Spec {
        name: "memory",
        arity: -2,
        acl_categories: &["@slow"],
        summary: "Asks about memory.",
        syntax: "subcommand [argument ...]",
        since: "4.0.0",
        group: "server",
        complexity: "Depends on the subcommand",
        subcommands: MEMORY_COMMANDS,
        ..NODE
    },
    Spec {
        name: "time",
        flags: &["loading", "stale", "fast"],
        acl_categories: &["@fast"],
        tips: &["nondeterministic_output"],
        summary: "Gives the node's Unix time in seconds and microseconds.",
        difference: "To the millisecond: the last three digits are 0.",
        since: "2.6.0",
        group: "server",
        ..NODE
    },
];

const COMMAND_COMMANDS: &[Spec] = &[
    Spec {
        name: "command|count",
        arity: 2,
        summary: "Counts the commands.",
        since: "2.8.13",
        ..COMMAND
    },
    Spec {
        name: "command|docs",
        tips: &["nondeterministic_output_order"],
        summary: "Documents commands, all if none is named.",
        syntax: "[command-name [command-name ...]]",
        since: "7.0.0",
        complexity: "O(N) in the number of commands asked for",
        difference: "Without the tree of arguments.",
        ..COMMAND
    },
    Spec {
        name: "command|getkeys",
        arity: -4,
        summary: "Gives the keys of a whole command.",
        syntax: "command [argument ...]",
        since: "2.8.13",
        complexity: "O(N) in the number of arguments",
        ..COMMAND
    },
    Spec {
        name: "command|getkeysandflags",
        arity: -4,
        summary: "Gives the keys of a whole command, and how each is used.",
        syntax: "command [argument ...]",
        since: "7.0.0",
        complexity: "O(N) in the number of arguments",
        ..COMMAND
    },
    Spec {
        name: "command|help",
        arity: 2,
        summary: "Lists the subcommands.",
        since: "5.0.0",
        ..COMMAND
    },
    Spec {
        name: "command|info",
        tips: &["nondeterministic_output_order"],
        summary: "Describes commands, all if none is named.",
        syntax: "[command-name [command-name ...]]",
        since: "2.8.13",
        complexity: "O(N) in the number of commands asked for",
        ..COMMAND
    },
    Spec {
        name: "command|list",
        tips: &["nondeterministic_output_order"],
        summary: "Lists the names of commands.",
        syntax: "[FILTERBY MODULE module-name | ACLCAT category | PATTERN pattern]",
        since: "7.0.0",
        complexity: "O(N) in the number of commands",
        ..COMMAND
    },
];

const CONFIG_COMMANDS: &[Spec] = &[
    Spec {
        name: "config|get",
        arity: -3,
        flags: &["admin", "noscript", "loading", "stale"],
        acl_categories: &["@admin", "@slow", "@dangerous"],
        summary: "Gives the settings whose names match.",
        syntax: "parameter [parameter ...]",
        since: "2.0.0",
        complexity: "O(N) in the number of parameters",
        difference: "Knows the settings that clients and benchmarks ask for.",
        ..CONFIG
    },
    Spec { name: "config|help", summary: "Lists the subcommands.", since: "5.0.0", ..CONFIG },
    Spec {
        name: "config|resetstat",
        flags: &["admin", "noscript", "loading", "stale"],
        acl_categories: &["@admin", "@slow", "@dangerous"],
        summary: "Begins to count anew what `INFO` has in `stats`, `commandstats` and the like.",
        since: "2.0.0",
        ..CONFIG
    },
    Spec {
        name: "config|set",
        arity: -4,
        flags: &["admin", "noscript", "loading", "stale"],
        acl_categories: &["@admin", "@slow", "@dangerous"],
        summary: "Changes settings until the node is started again.",
        syntax: "parameter value [parameter value ...]",
        since: "2.0.0",
        complexity: "O(N) in the number of parameters",
        difference: "Changes the node that is asked: `maxmemory`, where 0 is what the process \
                     began with, `maxmemory-clients`, `client-output-buffer-limit`, `timeout`, \
                     `loglevel`, `stream-node-max-entries`, and the settings of the slow log and \
                     the latency monitor. A script that takes longer than `busy-reply-threshold` \
                     (`lua-time-limit`) is logged; other clients wait and get no `BUSY`. Below \
                     5000, that setting also lowers the limit of `EVAL` to 2 million instructions \
                     per millisecond, but not below 20 million. `requirepass` changes the \
                     user `default` as `ACL SETUSER` does, and is not told. \
                     Settings by which only Redis lays out, tidies and dumps memory are kept and \
                     have no effect. Others can only be set to what they are.",
        ..CONFIG
    },
];

const MEMORY: Spec = Spec {
    arity: 2,
    acl_categories: &["@slow"],
    tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    since: "4.0.0",
    group: "server",
    ..NODE
};

const MEMORY_COMMANDS: &[Spec] = &[
    Spec {
        name: "memory|doctor",
        summary: "Says in words how much memory there is, and what is wrong with it.",
        ..MEMORY
    },
    Spec {
        name: "memory|help",
        arity: 2,
        flags: &["loading", "stale"],
        acl_categories: &["@slow"],
        summary: "Lists the subcommands.",
        since: "4.0.0",
        group: "server",
        ..NODE
    },
    Spec {
        name: "memory|malloc-stats",
        summary: "Describes the allocator's state.",
        difference: "Says that there are no such figures, as Redis does where it is not built with \
                     jemalloc.",
        ..MEMORY
    },
    Spec {
        name: "memory|purge",
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        summary: "Gives back memory that is not in use.",
        complexity: "O(N) in the number of connections",
        difference: "That of idle clients' buffers. What keys have taken is given back by itself.",
        ..MEMORY
    },
    Spec {
        name: "memory|stats",
        summary: "Gives numbers about the use of memory.",
        complexity: "O(N) in the number of connections",
        difference: "Only the numbers that have a meaning here. `total.allocated` is that of the \
                     process, and keys are those of this node's replicas.",
        ..MEMORY
    },
    Spec {
        name: "memory|usage",
        arity: -3,
        flags: &["readonly"],
        first_key: 2,
        last_key: 2,
        key_flags: &["RO"],
        acl_categories: &["@read", "@slow"],
        summary: "Gives the bytes of memory that a key takes on each node that has it.",
        syntax: "key [SAMPLES count]",
        since: "4.0.0",
        group: "server",
        run: Run::Read(generic::memory_usage),
        ..READ
    },
];

/// The commands by which a node registers a client's `WATCH` with a shard.
const UNWATCH: Spec = Spec {
    name: "",
    arity: 5,
    flags: &["admin", "write", "noscript"],
    // Not in `@write`: these commands change users and run scripts without their permissions.
    acl_categories: &["@admin", "@slow", "@dangerous"],
    first_key: 0,
    last_key: 0,
    key_step: 0,
    key_flags: &[],
    reach: Reach::Write,
    summary: "Ends the watch of a client of a node.",
    syntax: "node incarnation client",
    group: "server",
    level: 1,
    complexity: "O(N) in the number of keys",
    difference: "Not in Redis. Nodes ask it of shards for `WATCH`.",
    run: Run::Write(watch::unwatch),
    ..NODE
};

const WATCH: Spec = Spec {
    name: "flotilla|watch",
    arity: -6,
    first_key: 5,
    last_key: -1,
    key_step: 1,
    key_flags: &["RO"],
    summary: "Watches keys for a client of a node.",
    syntax: "node incarnation client key [key ...]",
    run: Run::Write(watch::watch),
    ..UNWATCH
};

/// The commands with which nodes run a cross-shard transaction.
const TRANSACTION: Spec = Spec {
    arity: 5,
    syntax: "node incarnation number",
    complexity: "O(1)",
    difference: "Not in Redis. Nodes ask it of shards for transactions.",
    run: Run::Write(transaction::done),
    ..UNWATCH
};

const FLOTILLA_COMMANDS: &[Spec] = &[
    Spec {
        name: "flotilla|attempt",
        summary: "Begins commands with scripts among them, which are done together or not at all.",
        syntax: "node incarnation client",
        complexity: "O(N) in the number of keys that the client watches",
        run: Run::Write(transaction::attempt),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|change",
        arity: -4,
        flags: &["admin", "noscript", "loading", "stale"],
        acl_categories: &["@admin", "@slow", "@dangerous"],
        group: "server",
        summary: "Lets nodes leave or stay, or changes a setting, as `flotilla leave`, `stay` and \
                  `set` do. Only the leader of shard 0 takes it.",
        complexity: "O(N) in the number of shards",
        difference: "Not in Redis.",
        ..NODE
    },
    Spec {
        name: "flotilla|close",
        summary: "Forgets that a transaction over several shards is committed.",
        run: Run::Write(transaction::close),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|digest",
        arity: 3,
        flags: &["readonly"],
        first_key: 2,
        last_key: 2,
        key_flags: &["RO", "access"],
        acl_categories: &["@read", "@slow"],
        summary: "Gives digits that stand for the contents of a key's value.",
        group: "server",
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
        summary: "Changes documents that the whole cluster is to know.",
        syntax: "kind version|* SET name value | DELETE name | CLEAR [...]",
        complexity: "O(N) in the number of documents of that kind",
        difference: "Not in Redis. Nodes ask it of shard 0 for functions and scripts.",
        run: Run::Write(documents::change),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|eval",
        arity: -7,
        summary: "Runs a script or a function.",
        syntax: "W|R sha1 text function numkeys [key ...] [arg ...]",
        complexity: "That of the script",
        difference: "Not in Redis. Nodes ask it of shards for `EVAL` and `FCALL`.",
        cost: Cost::Script,
        options_level: Some(crate::scripts::level_of_call),
        run: Run::Write(eval),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|finish",
        arity: 6,
        summary: "Ends what a transaction over several shards holds here.",
        syntax: "node incarnation number COMMIT|ABORT",
        complexity: "That of the commands it has held",
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|help",
        arity: 2,
        flags: &["loading", "stale"],
        acl_categories: &["@slow"],
        group: "server",
        summary: "Lists the subcommands.",
        difference: "Not in Redis.",
        ..NODE
    },
    Spec {
        name: "flotilla|hold",
        arity: 8,
        summary: "Locks keys for a transaction over several shards, and answers its commands.",
        syntax: "node incarnation number home WAIT|TRY client",
        complexity: "That of the commands it holds keys for",
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|lastid",
        arity: 3,
        flags: &["readonly", "fast"],
        first_key: 2,
        last_key: 2,
        key_flags: &["RO"],
        acl_categories: &["@read", "@fast"],
        summary: "Gives the id of the last entry that was added to a stream.",
        syntax: "key",
        group: "server",
        level: 1,
        difference: "Not in Redis.",
        run: Run::Read(stream::lastid),
        ..READ
    },
    Spec {
        name: "flotilla|mark",
        arity: -3,
        flags: &["readonly"],
        first_key: 2,
        last_key: -1,
        key_step: 1,
        key_flags: &["RO"],
        acl_categories: &["@read", "@slow"],
        summary: "Gives a number that is another one once any of these keys has changed.",
        syntax: "key [key ...]",
        group: "server",
        level: 1,
        complexity: "O(N) in the number of keys",
        difference: "Not in Redis. Nodes ask it of shards for reads over several.",
        run: Run::Read(transaction::mark),
        ..READ
    },
    Spec {
        name: "flotilla|resolve",
        summary: "Says whether a transaction over several shards is committed, and has it aborted \
                  if not.",
        run: Run::Write(transaction::resolve),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|run",
        arity: -6,
        summary: "Commits a transaction over several shards.",
        syntax: "node incarnation number client [shard ...]",
        complexity: "O(N) in the number of shards",
        run: Run::Write(transaction::run),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|status",
        arity: 2,
        flags: &["loading", "stale"],
        acl_categories: &["@slow"],
        tips: &["nondeterministic_output"],
        group: "server",
        summary: "Describes nodes, shards, leaders, terms, commit indexes and lag.",
        complexity: "O(N) in the number of nodes and shards",
        difference: "Not in Redis.",
        ..NODE
    },
    Spec {
        name: "flotilla|untouched",
        summary: "Ends a watch, and answers null if one of its keys was touched.",
        run: Run::Write(watch::untouched),
        ..UNWATCH
    },
    Spec { name: "flotilla|unwatch", ..UNWATCH },
    Spec {
        name: "flotilla|upgrade",
        arity: 2,
        flags: &["admin", "loading", "stale"],
        acl_categories: &["@admin", "@slow", "@dangerous"],
        group: "server",
        summary: "Asks for the next feature level, as `flotilla upgrade --finish` does, and says \
                  what that waits for. To be repeated until the level has risen.",
        complexity: "O(N) in the number of nodes",
        difference: "Not in Redis.",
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
        flags: &["readonly"],
        acl_categories: &["@read", "@slow"],
        group: "server",
        // A node with a new disk asks this before it knows the cluster's level.
        level: 0,
        reach: Reach::Read,
        summary: "Says how often the functions and scripts of the cluster were changed.",
        difference: "Not in Redis. Nodes ask it of shard 0.",
        run: Run::Read(functions::versions),
        ..NODE
    },
];
