//! The rows of the commands of suggestions. `since` is the version of Redis's search module.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.

use super::{add, complete, delete, len};
use crate::command::{Category, Family, Flag, KeyFlag, Run, Shipping, Spec};
use crate::commands::READ;
use crate::level::Gate;

const READ_DICTIONARY: Spec = Spec {
    flag_list: &[Flag::ReadOnly],
    family: Family::Suggestion,
    level: Gate::ModuleTypes.level(),
    categories: &[Category::Read, Category::Search, Category::Slow],
    since: "1.0.0",
    ..READ
};

const WRITE_DICTIONARY: Spec = Spec {
    flag_list: &[Flag::Write],
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Update],
    categories: &[Category::Write, Category::Search, Category::Slow],
    complexity: "O(log N) in the number of suggestions",
    shipping: Shipping::Command,
    ..READ_DICTIONARY
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "ft.sugadd",
        arity: -4,
        flag_list: &[Flag::Write, Flag::DenyOom],
        summary: "Adds a suggestion to a dictionary, or changes its score.",
        syntax: "key string score [INCR] [PAYLOAD payload]",
        difference: "Keeps characters above U+FFFF. Opposite infinite scores add up to 0.",
        run: Run::Write(add),
        ..WRITE_DICTIONARY
    },
    Spec {
        name: "ft.sugdel",
        arity: 3,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Delete],
        summary: "Removes a suggestion from a dictionary.",
        syntax: "key string",
        run: Run::Write(delete),
        ..WRITE_DICTIONARY
    },
    Spec {
        name: "ft.sugget",
        arity: -3,
        summary: "Returns the best suggestions that begin with a prefix.",
        syntax: "key prefix [FUZZY] [WITHSCORES] [WITHPAYLOADS] [TRIM] [MAX max]",
        complexity: "O(log N + M) in the numbers of all suggestions and of the matching ones",
        difference: "Suggestions with equal scores may come in another order.",
        run: Run::Read(complete),
        ..READ_DICTIONARY
    },
    Spec {
        name: "ft.suglen",
        summary: "Returns the number of suggestions in a dictionary.",
        run: Run::Read(len),
        ..READ_DICTIONARY
    },
];
