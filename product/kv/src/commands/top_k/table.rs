//! The rows of the commands of top-k lists. `since` is the version of RedisBloom.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.

use super::{add, count, create, increment, info, list, query};
use crate::command::{Category, Family, Flag, KeyFlag, Run, Spec};
use crate::commands::READ;
use crate::level::Gate;

const READ_LIST: Spec = Spec {
    arity: -3,
    flag_list: &[Flag::ReadOnly],
    family: Family::TopK,
    level: Gate::ModuleTypes.level(),
    categories: &[Category::Read, Category::TopK, Category::Slow],
    syntax: "key item [item ...]",
    since: "2.0.0",
    complexity: "O(K+D) in the length of the list and the depth, for each item",
    ..READ
};

const GROW_LIST: Spec = Spec {
    flag_list: &[Flag::Write, Flag::DenyOom],
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update],
    categories: &[Category::Write, Category::TopK, Category::Slow],
    ..READ_LIST
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "topk.add",
        summary: "Counts items in a top-k list, and returns the items that leave the list.",
        run: Run::Write(add),
        ..GROW_LIST
    },
    Spec {
        name: "topk.count",
        summary: "Estimates the counts of items in a top-k list.",
        run: Run::Read(count),
        ..READ_LIST
    },
    Spec {
        name: "topk.incrby",
        arity: -4,
        summary: "Counts items several times, and returns the items that leave a top-k list.",
        syntax: "key item increment [item increment ...]",
        complexity: "O(K+D*I) in the list's length, the depth and the increment, for each item",
        difference: "After an invalid increment, each further item gets that error too.",
        run: Run::Write(increment),
        ..GROW_LIST
    },
    Spec {
        name: "topk.info",
        arity: 2,
        flag_list: &[Flag::ReadOnly, Flag::Fast],
        categories: &[Category::Read, Category::TopK, Category::Fast],
        summary: "Returns the parameters of a top-k list.",
        syntax: "key",
        complexity: "O(1)",
        run: Run::Read(info),
        ..READ_LIST
    },
    Spec {
        name: "topk.list",
        arity: -2,
        summary: "Returns the items of a top-k list, the most frequent first.",
        syntax: "key [WITHCOUNT]",
        complexity: "O(K * log K) in the length of the list",
        run: Run::Read(list),
        ..READ_LIST
    },
    Spec {
        name: "topk.query",
        summary: "Tells whether items are in a top-k list.",
        run: Run::Read(query),
        ..READ_LIST
    },
    Spec {
        name: "topk.reserve",
        flag_list: &[Flag::Write, Flag::DenyOom, Flag::Fast],
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Insert],
        categories: &[Category::Write, Category::TopK, Category::Fast],
        summary: "Creates a list of the most frequent items.",
        syntax: "key topk [width depth decay]",
        complexity: "O(K+N) in the length of the list and the number of buckets",
        difference: "Refuses more than 500 MiB.",
        run: Run::Write(create),
        ..GROW_LIST
    },
];
