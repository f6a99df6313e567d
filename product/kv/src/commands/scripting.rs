//! The rows of `EVAL`, `FCALL`, `FUNCTION` and `SCRIPT`, and the check of a call's number of keys.
//!
//! | route | who executes the command |
//! |---|---|
//! | `Script` | the client's node finds the script's text, and sends it as `FLOTILLA EVAL` (`node-clients/scripts`); so these rows have no function |
//! | `Meta` | the meta shard, which stores libraries and loaded scripts for all nodes (`functions.rs`) |
//! | `Local` | the client's node |
//!
//! `commands/mod.rs` has the default columns, and the rules for rows. The limits that the texts
//! name are in [`crate::limits`] and in the crate `lua`.

use super::{NODE, functions};
use crate::args::Args;
use crate::command::{
    Category, Family, Flag, FurtherKeys, KeyFlag, Local, Role, Route, Run, ScriptSource,
    ScriptVerb, Spec,
};
use crate::parse::parse_i64;

const KILL_DIFFERENCE: &str = "Works on any node, for the busy scripts of all shards. Also ends a \
    script that has written: the script, or its whole transaction, changes nothing. Returns \
    `UNKILLABLE` only while the replicas repeat a script that has ended on the leader. Returns \
    `NOTBUSY` inside `MULTI`. Returns `UNCERTAIN` if a node that may \
    run a script is out of reach.";

/// The differences between these scripts and those of Redis.
const DIFFERENCE: &str = "A script is rolled back if it reaches a limit: 10 billion instructions, \
    1 GiB of Lua memory, 2 GiB of new data, 64 MiB of published messages, or a command's own \
    limit. A cross-shard script \
    runs in the shard of its largest values, and copies the others there, up to 64 MiB.";

/// The template of a call. Argument 2 is the number of the keys that follow it.
const EVAL: Spec = Spec {
    arity: -3,
    flag_list: &[
        Flag::NoScript,
        Flag::Stale,
        Flag::SkipMonitor,
        Flag::NoMandatoryKeys,
        Flag::MovableKeys,
    ],
    further_keys: FurtherKeys::Counted(2),
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update],
    categories: &[Category::Slow, Category::Scripting],
    family: Family::Scripting,
    level: 1,
    complexity: "That of the script",
    argument_error: Some(wrong_count),
    ..NODE
};

const EVAL_RO: Spec = Spec {
    flag_list: &[
        Flag::NoScript,
        Flag::ReadOnly,
        Flag::Stale,
        Flag::SkipMonitor,
        Flag::NoMandatoryKeys,
        Flag::MovableKeys,
    ],
    key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access],
    since: "7.0.0",
    ..EVAL
};

/// The template of `SCRIPT`, `FUNCTION` and their subcommands.
const SCRIPT: Spec = Spec {
    flag_list: &[Flag::NoScript],
    categories: &[Category::Slow, Category::Scripting],
    family: Family::Scripting,
    level: 1,
    ..NODE
};

/// A subcommand of `FUNCTION` that reads.
const FUNCTION: Spec = Spec {
    arity: 2,
    since: "7.0.0",
    complexity: "O(N) in the number of functions",
    route: Route::Meta,
    ..SCRIPT
};

/// A subcommand of `FUNCTION` that changes libraries.
const FUNCTION_WRITE: Spec = Spec {
    flag_list: &[Flag::Write, Flag::NoScript],
    categories: &[Category::Write, Category::Slow, Category::Scripting],
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    difference: "Takes effect on all nodes as soon as the command is acknowledged.",
    ..FUNCTION
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "eval",
        summary: "Runs a Lua script.",
        syntax: "script numkeys [key ...] [arg ...]",
        since: "2.6.0",
        difference: DIFFERENCE,
        route: Route::Script(ScriptSource::Text),
        ..EVAL
    },
    Spec {
        name: "eval_ro",
        summary: "Runs a read-only Lua script.",
        syntax: "script numkeys [key ...] [arg ...]",
        difference: "See `EVAL`.",
        route: Route::Script(ScriptSource::Text),
        ..EVAL_RO
    },
    Spec {
        name: "evalsha",
        summary: "Runs a cached Lua script, identified by its SHA-1.",
        syntax: "sha1 numkeys [key ...] [arg ...]",
        since: "2.6.0",
        difference: "See `EVAL`. A node's script cache holds the scripts sent to that node since \
                     it started, and the scripts loaded with `SCRIPT LOAD` on any node.",
        route: Route::Script(ScriptSource::Sha1),
        ..EVAL
    },
    Spec {
        name: "evalsha_ro",
        summary: "Runs a cached read-only Lua script, identified by its SHA-1.",
        syntax: "sha1 numkeys [key ...] [arg ...]",
        difference: "See `EVALSHA`.",
        route: Route::Script(ScriptSource::Sha1),
        ..EVAL_RO
    },
    Spec {
        name: "fcall",
        summary: "Calls a function from a loaded library.",
        syntax: "function numkeys [key ...] [arg ...]",
        since: "7.0.0",
        difference: "See `EVAL`. A library's variables do not keep their values between calls.",
        argument_error: Some(wrong_count_of_function),
        route: Route::Script(ScriptSource::Function),
        ..EVAL
    },
    Spec {
        name: "fcall_ro",
        summary: "Calls a read-only function from a loaded library.",
        syntax: "function numkeys [key ...] [arg ...]",
        difference: "See `FCALL`.",
        argument_error: Some(wrong_count_of_function),
        route: Route::Script(ScriptSource::Function),
        ..EVAL_RO
    },
    Spec {
        name: "function",
        arity: -2,
        flag_list: &[],
        categories: &[Category::Slow],
        summary: "Manages function libraries.",
        syntax: "subcommand [argument ...]",
        since: "7.0.0",
        complexity: "Depends on the subcommand",
        subcommands: FUNCTION_COMMANDS,
        ..SCRIPT
    },
    Spec {
        name: "script",
        arity: -2,
        categories: &[Category::Slow],
        summary: "Manages the script cache.",
        syntax: "subcommand [argument ...]",
        since: "2.6.0",
        complexity: "Depends on the subcommand",
        subcommands: SCRIPT_COMMANDS,
        ..SCRIPT
    },
];

const FUNCTION_COMMANDS: &[Spec] = &[
    Spec {
        name: "function|delete",
        arity: 3,
        summary: "Deletes a library and its functions.",
        syntax: "library-name",
        run: Run::Write(functions::delete),
        role: Role::DeleteLibrary,
        ..FUNCTION_WRITE
    },
    Spec {
        name: "function|dump",
        summary: "Serializes all libraries for FUNCTION RESTORE.",
        run: Run::Read(functions::dump),
        ..FUNCTION
    },
    Spec {
        name: "function|flush",
        arity: -2,
        summary: "Deletes all libraries.",
        syntax: "[ASYNC | SYNC]",
        run: Run::Write(functions::flush),
        role: Role::FlushLibraries,
        ..FUNCTION_WRITE
    },
    Spec {
        name: "function|help",
        flag_list: &[Flag::Loading, Flag::Stale],
        summary: "Lists the subcommands.",
        complexity: "O(1)",
        route: Route::Local(Local::Help),
        ..FUNCTION
    },
    Spec {
        name: "function|kill",
        flag_list: &[Flag::NoScript, Flag::AllowBusy],
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        summary: "Stops the running function.",
        complexity: "O(1)",
        difference: KILL_DIFFERENCE,
        route: Route::Local(Local::Script(ScriptVerb::KillFunction)),
        ..FUNCTION
    },
    Spec {
        name: "function|list",
        arity: -2,
        tips: &["nondeterministic_output_order"],
        summary: "Describes libraries and their functions.",
        syntax: "[LIBRARYNAME pattern] [WITHCODE]",
        run: Run::Read(functions::list),
        ..FUNCTION
    },
    Spec {
        name: "function|load",
        arity: -3,
        flag_list: &[Flag::Write, Flag::DenyOom, Flag::NoScript],
        summary: "Loads a function library.",
        syntax: "[REPLACE] code",
        run: Run::Write(functions::load),
        role: Role::LoadLibrary,
        ..FUNCTION_WRITE
    },
    Spec {
        name: "function|restore",
        arity: -3,
        flag_list: &[Flag::Write, Flag::DenyOom, Flag::NoScript],
        summary: "Loads libraries from the output of FUNCTION DUMP.",
        syntax: "payload [FLUSH | APPEND | REPLACE]",
        run: Run::Write(functions::restore),
        role: Role::RestoreLibraries,
        ..FUNCTION_WRITE
    },
    Spec {
        name: "function|stats",
        flag_list: &[Flag::NoScript, Flag::AllowBusy],
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        summary: "Counts libraries and functions.",
        difference: "Never reports a running function.",
        run: Run::Read(functions::stats),
        ..FUNCTION
    },
];

const SCRIPT_COMMANDS: &[Spec] = &[
    Spec {
        name: "script|exists",
        arity: -3,
        summary: "Checks which of the scripts are in this node's script cache.",
        syntax: "sha1 [sha1 ...]",
        since: "2.6.0",
        complexity: "O(N) in the number of scripts",
        route: Route::Local(Local::Script(ScriptVerb::Exists)),
        tips: &["request_policy:all_shards", "response_policy:agg_logical_and"],
        ..SCRIPT
    },
    Spec {
        name: "script|flush",
        arity: -2,
        summary: "Clears the script cache on all nodes.",
        syntax: "[ASYNC | SYNC]",
        since: "2.6.0",
        complexity: "O(N) in the number of scripts",
        run: Run::Write(functions::flush_scripts),
        route: Route::Meta,
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..SCRIPT
    },
    Spec {
        name: "script|help",
        arity: 2,
        flag_list: &[Flag::Loading, Flag::Stale],
        categories: &[Category::Slow, Category::Scripting],
        summary: "Lists the subcommands.",
        since: "5.0.0",
        route: Route::Local(Local::Help),
        ..SCRIPT
    },
    Spec {
        name: "script|kill",
        arity: 2,
        flag_list: &[Flag::NoScript, Flag::AllowBusy],
        summary: "Stops the running script.",
        since: "2.6.0",
        difference: KILL_DIFFERENCE,
        route: Route::Local(Local::Script(ScriptVerb::Kill)),
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        ..SCRIPT
    },
    Spec {
        name: "script|load",
        arity: 3,
        summary: "Caches a script on all nodes and returns its SHA-1.",
        syntax: "script",
        since: "2.6.0",
        complexity: "O(N) in the length of the script",
        difference: "When the loaded scripts exceed 8 MiB, the oldest are evicted.",
        run: Run::Write(functions::load_script),
        route: Route::Meta,
        role: Role::LoadScript,
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..SCRIPT
    },
];

/// The error for an invalid number of keys; `None` if the number is valid.
fn wrong_count(args: Args<'_>) -> Option<Vec<u8>> {
    let text: &[u8] = match args.get(2).and_then(parse_i64) {
        None => b"ERR value is not an integer or out of range",
        Some(..0) => b"ERR Number of keys can't be negative",
        // The name, the script and the number itself precede the keys.
        Some(count) if count > args.len() as i64 - 3 => {
            b"ERR Number of keys can't be greater than number of args"
        }
        Some(_) => return None,
    };
    Some(text.to_vec())
}

/// The error for an invalid number of keys in a function call, with Redis's text.
fn wrong_count_of_function(args: Args<'_>) -> Option<Vec<u8>> {
    match args.get(2).and_then(parse_i64) {
        None => Some(b"ERR Bad number of keys provided".to_vec()),
        Some(_) => wrong_count(args),
    }
}
