//! The rows of those subcommands of `FLOTILLA` that a client can name: some for operators and
//! tools, most for the nodes among themselves. `internal.rs` has the hidden ones, and
//! [`crate::internal`] says what each subcommand between nodes does.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! The client's node answers a row with a `Local` route. Shards execute the other rows, and logs
//! store the writes, so their arguments never change. `Route::Meta` sends a client's command to the
//! meta shard. A node ignores that route for a step of a transaction, which it sends to the shard
//! concerned.
//!
//! Invariant: each row with `Run::Write` is an administrative command, and no script may call it.
//! Such a command can change users and decide transactions, whatever the sender's other
//! permissions.

use super::transactions::{two_phase, watch};
use super::{NODE, READ, functions, generic, metadata, stream};
use crate::command::{
    Category, Combine, Family, Flag, FlotillaVerb, KeyFlag, Local, Merge, Role, Route, Run, Spec,
};
use crate::scripts::eval;

/// The template of the commands by which a node registers a client's `WATCH` with a shard, and the
/// base of every other write in this file.
const UNWATCH: Spec = Spec {
    name: "",
    arity: 5,
    flag_list: &[Flag::Admin, Flag::Write, Flag::NoScript],
    // Not in `@write`: these commands change users and run scripts without their permissions.
    categories: &[Category::Admin, Category::Slow, Category::Dangerous],
    first_key: 0,
    last_key: 0,
    key_step: 0,
    key_flag_list: &[],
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
    key_flag_list: &[KeyFlag::ReadOnly],
    summary: "Watches keys on behalf of a node's client.",
    syntax: "node incarnation client key [key ...]",
    run: Run::Write(watch::watch),
    route: Route::Keyed,
    role: Role::ChangeWatch,
    ..UNWATCH
};

/// The template of the steps of a cross-shard transaction, and of the other writes without keys.
/// The default function only replies: for `HOLD` and `FINISH`, the machine does the work
/// (`machine/two_phase.rs`).
const TRANSACTION: Spec = Spec {
    arity: 5,
    syntax: "node incarnation number",
    complexity: "O(1)",
    difference: "Not in Redis. Nodes ask shards to run this command for transactions.",
    run: Run::Write(two_phase::done),
    ..UNWATCH
};

pub(super) const SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "flotilla|attempt",
        summary: "Starts a batch of commands and scripts that takes effect entirely or not at all.",
        syntax: "node incarnation client",
        complexity: "O(N) in the number of keys that the client watches",
        run: Run::Write(two_phase::attempt),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|cache",
        arity: -4,
        summary: "Sets the eviction policy, or makes a database a cache with a budget, like \
                  `flotilla set cache`.",
        syntax: "POLICY name | DATABASE number bytes",
        level: 2,
        difference: "Not in Redis.",
        run: Run::Write(metadata::change_cache),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|change",
        arity: -4,
        flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
        categories: &[Category::Admin, Category::Slow, Category::Dangerous],
        family: Family::Server,
        summary: "Starts or cancels the removal of nodes, or changes a cluster setting, like \
                  `flotilla leave`, `stay` and `set`. Only the leader of the meta shard accepts \
                  these requests. A halted node accepts those of `flotilla retry` and `skip`.",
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
        key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access],
        categories: &[Category::Read, Category::Slow],
        summary: "Returns a digest of a key's value.",
        family: Family::Server,
        level: 1,
        complexity: "O(N) in the length of the value",
        difference: "Not in Redis.",
        run: Run::Read(generic::digest),
        ..READ
    },
    Spec {
        name: "flotilla|documents",
        arity: -5,
        summary: "Changes the metadata that all nodes share.",
        syntax: "kind version|* SET name value | DELETE name | CLEAR [...]",
        complexity: "O(N) in the number of metadata records of that kind",
        difference: "Not in Redis. Nodes ask the meta shard to run this command for functions and \
                     scripts.",
        run: Run::Write(metadata::change),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|eval",
        arity: -7,
        summary: "Runs a script or a function.",
        syntax: "W|R sha1 text function numkeys [key ...] [arg ...]",
        complexity: "That of the script",
        difference: "Not in Redis. Nodes ask shards to run this command for `EVAL` and `FCALL`.",
        options_level: Some(crate::scripts::level_of_call),
        run: Run::Write(eval),
        role: Role::RunScript,
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|expiry",
        arity: 3,
        summary: "Pauses or resumes the removal of expired keys, for `flotilla import --follow`.",
        syntax: "PAUSE|RESUME",
        level: 2,
        difference: "Not in Redis.",
        run: Run::Write(metadata::switch_expiry),
        route: Route::EveryShard(Merge::Combine(Combine::AllOk)),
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
        categories: &[Category::Slow],
        family: Family::Server,
        summary: "Lists the subcommands.",
        difference: "Not in Redis.",
        route: Route::Local(Local::Help),
        ..NODE
    },
    Spec {
        name: "flotilla|hold",
        arity: -8,
        summary: "Locks keys for a cross-shard transaction and returns the replies to its \
                  commands.",
        syntax: "node incarnation number home WAIT|TRY client [@timestamp]",
        complexity: "That of the commands it holds keys for",
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|importer",
        arity: 3,
        flag_list: &[Flag::Admin, Flag::NoScript],
        categories: &[Category::Admin, Category::Slow, Category::Dangerous],
        summary: "Lets the connection write only while writes are reserved for this token.",
        syntax: "token",
        level: 2,
        difference: "Not in Redis.",
        route: Route::Local(Local::Flotilla(FlotillaVerb::Importer)),
        ..NODE
    },
    Spec {
        name: "flotilla|lastid",
        arity: 3,
        flag_list: &[Flag::ReadOnly, Flag::Fast],
        first_key: 2,
        last_key: 2,
        key_flag_list: &[KeyFlag::ReadOnly],
        categories: &[Category::Read, Category::Fast],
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
        key_flag_list: &[KeyFlag::ReadOnly],
        categories: &[Category::Read, Category::Slow],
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
        name: "flotilla|pausekeys",
        arity: -3,
        summary: "Pauses the expiry and eviction of some keys, until `FLOTILLA EXPIRY RESUME`.",
        syntax: "database|* [pattern ...]",
        level: 6,
        difference: "Not in Redis.",
        run: Run::Write(metadata::pause_keys),
        route: Route::EveryShard(Merge::Combine(Combine::AllOk)),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|quota",
        arity: 4,
        summary: "Sets the quota of a database, like `flotilla set quota`; 0 removes it.",
        syntax: "database bytes",
        level: 6,
        difference: "Not in Redis.",
        run: Run::Write(metadata::change_quota),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|relay",
        arity: 3,
        flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
        categories: &[Category::Admin, Category::Slow, Category::Dangerous],
        family: Family::Server,
        summary: "Turns the connection into a new one to the plain port or the HTTP port of a \
                  node, for tools that reach only one address.",
        syntax: "host:port",
        // Scripts of lower levels know no such command.
        level: 3,
        difference: "Not in Redis.",
        route: Route::Local(Local::Flotilla(FlotillaVerb::Relay)),
        ..NODE
    },
    Spec {
        name: "flotilla|reserve",
        arity: 3,
        summary: "Reserves all writes for the importer with this token; 0 ends the reservation.",
        syntax: "token",
        level: 2,
        difference: "Not in Redis.",
        run: Run::Write(metadata::reserve),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|reservekeys",
        arity: -4,
        summary: "Reserves the writes of some keys for the importer with this token.",
        syntax: "token database|* [pattern ...]",
        level: 6,
        difference: "Not in Redis.",
        run: Run::Write(metadata::reserve_keys),
        ..TRANSACTION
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
        syntax: "node incarnation number client [shard ...] [@timestamp]",
        complexity: "O(N) in the number of shards",
        run: Run::Write(two_phase::run),
        ..TRANSACTION
    },
    Spec {
        name: "flotilla|sharding",
        arity: 2,
        flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
        categories: &[Category::Admin, Category::Slow, Category::Dangerous],
        family: Family::Server,
        summary: "Returns the owners of slots and pins, the groups and the running move as JSON. \
                  The leader of the meta shard adds the bytes of the groups.",
        complexity: "O(N) in the number of groups",
        difference: "Not in Redis.",
        route: Route::Local(Local::Flotilla(FlotillaVerb::Sharding)),
        ..NODE
    },
    Spec {
        name: "flotilla|status",
        arity: 2,
        flag_list: &[Flag::Loading, Flag::Stale],
        categories: &[Category::Slow],
        tips: &["nondeterministic_output"],
        family: Family::Server,
        summary: "Describes nodes, shards, leaders, terms, commit indexes and lag.",
        complexity: "O(N) in the number of nodes and shards",
        difference: "Not in Redis.",
        route: Route::Local(Local::Flotilla(FlotillaVerb::Status)),
        ..NODE
    },
    Spec {
        name: "flotilla|top",
        arity: -2,
        flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
        categories: &[Category::Admin, Category::Slow, Category::Dangerous],
        tips: &["nondeterministic_output"],
        family: Family::Server,
        summary: "Returns the hottest keys, the busiest clients and the memory by prefix of all \
                  nodes as JSON. The nodes measure for ten seconds after each call.",
        syntax: "[COUNT rows]",
        level: 6,
        complexity: "O(N) in the number of nodes",
        difference: "Not in Redis. See [hot keys](hot-keys.md).",
        route: Route::Local(Local::Flotilla(FlotillaVerb::Top)),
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
        categories: &[Category::Admin, Category::Slow, Category::Dangerous],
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
        name: "flotilla|versions",
        arity: 2,
        flag_list: &[Flag::ReadOnly],
        categories: &[Category::Read, Category::Slow],
        family: Family::Server,
        // A node with a new disk asks this before it knows the cluster's level.
        level: 0,
        summary: "Returns how many times the cluster's functions and scripts have changed.",
        difference: "Not in Redis. Nodes ask the meta shard to run this command.",
        run: Run::Read(functions::versions),
        route: Route::Meta,
        ..NODE
    },
];
