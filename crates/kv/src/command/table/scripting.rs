//! Scripts.

use super::{FurtherKeys, NODE, Reach, Run, Spec};
use crate::args::Args;
use crate::execute::parse_i64;
use crate::functions;

/// The differences between these scripts and those of Redis.
const DIFFERENCE: &str = "A script that reaches a limit is undone: 10 billion instructions, 1 \
                          GiB of Lua's memory, 2 GiB of new data, 64 MiB of messages, or a \
                          command's own limit. With several shards, `KEYS`, `SCAN`, `DBSIZE`, \
                          `RANDOMKEY` and flushes see the keys as of the script's start, `SWAPDB` \
                          is refused, and a script over several shards copies its values, 64 MiB \
                          at most.";

const EVAL: Spec = Spec {
    arity: -3,
    flags: &["noscript", "stale", "skip_monitor", "no_mandatory_keys", "movablekeys"],
    further_keys: FurtherKeys::Counted(2),
    key_flags: &["RW", "access", "update"],
    acl_categories: &["@slow", "@scripting"],
    group: "scripting",
    level: 1,
    complexity: "That of the script",
    argument_error: Some(wrong_count),
    ..NODE
};

const EVAL_RO: Spec = Spec {
    flags: &["noscript", "readonly", "stale", "skip_monitor", "no_mandatory_keys", "movablekeys"],
    key_flags: &["RO", "access"],
    since: "7.0.0",
    ..EVAL
};

const SCRIPT: Spec = Spec {
    flags: &["noscript"],
    acl_categories: &["@slow", "@scripting"],
    group: "scripting",
    level: 1,
    ..NODE
};

/// A subcommand of `FUNCTION` that reads.
const FUNCTION: Spec = Spec {
    arity: 2,
    since: "7.0.0",
    reach: Reach::Read,
    complexity: "O(N) in the number of functions",
    ..SCRIPT
};

/// A subcommand of `FUNCTION` that changes libraries.
const FUNCTION_WRITE: Spec = Spec {
    flags: &["write", "noscript"],
    acl_categories: &["@write", "@slow", "@scripting"],
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    reach: Reach::Write,
    difference: "Counts on all nodes once it is acknowledged.",
    ..FUNCTION
};

/// The group, by name.
pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "eval",
        summary: "Runs a Lua script.",
        syntax: "script numkeys [key ...] [arg ...]",
        since: "2.6.0",
        difference: DIFFERENCE,
        ..EVAL
    },
    Spec {
        name: "eval_ro",
        summary: "Runs a Lua script that only reads.",
        syntax: "script numkeys [key ...] [arg ...]",
        difference: "As `EVAL`.",
        ..EVAL_RO
    },
    Spec {
        name: "evalsha",
        summary: "Runs a Lua script that the node knows, by its SHA-1.",
        syntax: "sha1 numkeys [key ...] [arg ...]",
        since: "2.6.0",
        difference: "As `EVAL`. A node knows the scripts that it was sent since its start, and \
                     those that SCRIPT LOAD has brought to any node.",
        ..EVAL
    },
    Spec {
        name: "evalsha_ro",
        summary: "Runs a Lua script that the node knows and that only reads, by its SHA-1.",
        syntax: "sha1 numkeys [key ...] [arg ...]",
        difference: "As `EVALSHA`.",
        ..EVAL_RO
    },
    Spec {
        name: "fcall",
        summary: "Runs a function of a library.",
        syntax: "function numkeys [key ...] [arg ...]",
        since: "7.0.0",
        difference: "As `EVAL`. What a library keeps in its variables lasts for one call.",
        argument_error: Some(wrong_count_of_function),
        ..EVAL
    },
    Spec {
        name: "fcall_ro",
        summary: "Runs a function of a library that only reads.",
        syntax: "function numkeys [key ...] [arg ...]",
        difference: "As `FCALL`.",
        argument_error: Some(wrong_count_of_function),
        ..EVAL_RO
    },
    Spec {
        name: "function",
        arity: -2,
        flags: &[],
        acl_categories: &["@slow"],
        summary: "Looks after libraries of functions.",
        syntax: "subcommand [argument ...]",
        since: "7.0.0",
        complexity: "Depends on the subcommand",
        subcommands: FUNCTION_COMMANDS,
        ..SCRIPT
    },
    Spec {
        name: "script",
        arity: -2,
        acl_categories: &["@slow"],
        summary: "Looks after the scripts that nodes know.",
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
        summary: "Deletes a library with its functions.",
        syntax: "library-name",
        run: Run::Write(functions::delete),
        ..FUNCTION_WRITE
    },
    Spec {
        name: "function|dump",
        summary: "Gives all libraries as FUNCTION RESTORE takes them.",
        run: Run::Read(functions::dump),
        ..FUNCTION
    },
    Spec {
        name: "function|flush",
        arity: -2,
        summary: "Deletes all libraries.",
        syntax: "[ASYNC | SYNC]",
        run: Run::Write(functions::flush),
        ..FUNCTION_WRITE
    },
    Spec {
        name: "function|help",
        flags: &["loading", "stale"],
        summary: "Lists the subcommands.",
        reach: Reach::Node,
        complexity: "O(1)",
        ..FUNCTION
    },
    Spec {
        name: "function|kill",
        flags: &["noscript", "allow_busy"],
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        summary: "Ends the function that runs.",
        reach: Reach::Node,
        complexity: "O(1)",
        difference: "None runs for long: it answers NOTBUSY.",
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
        flags: &["write", "denyoom", "noscript"],
        summary: "Loads a library.",
        syntax: "[REPLACE] code",
        run: Run::Write(functions::load),
        ..FUNCTION_WRITE
    },
    Spec {
        name: "function|restore",
        arity: -3,
        flags: &["write", "denyoom", "noscript"],
        summary: "Loads the libraries that FUNCTION DUMP has given.",
        syntax: "payload [FLUSH | APPEND | REPLACE]",
        run: Run::Write(functions::restore),
        ..FUNCTION_WRITE
    },
    Spec {
        name: "function|stats",
        flags: &["noscript", "allow_busy"],
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        summary: "Counts libraries and functions.",
        difference: "Never names a function that runs: none runs for long.",
        run: Run::Read(functions::stats),
        ..FUNCTION
    },
];

const SCRIPT_COMMANDS: &[Spec] = &[
    Spec {
        name: "script|exists",
        arity: -3,
        summary: "Says which scripts the node knows.",
        syntax: "sha1 [sha1 ...]",
        since: "2.6.0",
        complexity: "O(N) in the number of scripts",
        ..SCRIPT
    },
    Spec {
        name: "script|flush",
        arity: -2,
        summary: "Has all nodes forget all scripts.",
        syntax: "[ASYNC | SYNC]",
        since: "2.6.0",
        complexity: "O(N) in the number of scripts",
        reach: Reach::Write,
        run: Run::Write(functions::flush_scripts),
        ..SCRIPT
    },
    Spec {
        name: "script|help",
        arity: 2,
        flags: &["loading", "stale"],
        acl_categories: &["@slow", "@scripting"],
        summary: "Lists the subcommands.",
        since: "5.0.0",
        ..SCRIPT
    },
    Spec {
        name: "script|kill",
        arity: 2,
        flags: &["noscript", "allow_busy"],
        summary: "Ends the script that runs.",
        since: "2.6.0",
        difference: "None runs for long: it answers NOTBUSY.",
        ..SCRIPT
    },
    Spec {
        name: "script|load",
        arity: 3,
        summary: "Has all nodes know a script, and gives its SHA-1.",
        syntax: "script",
        since: "2.6.0",
        complexity: "O(N) in the length of the script",
        difference: "Above 8 MiB of scripts the oldest are forgotten.",
        reach: Reach::Write,
        run: Run::Write(functions::load_script),
        ..SCRIPT
    },
];

/// The error for an invalid number of keys.
fn wrong_count(args: Args<'_>) -> Option<Vec<u8>> {
    let text: &[u8] = match args.get(2).and_then(parse_i64) {
        None => b"ERR value is not an integer or out of range",
        Some(..0) => b"ERR Number of keys can't be negative",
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
