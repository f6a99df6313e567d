//! The rows of the commands of count-min sketches. `since` is the version of RedisBloom.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.

use super::{increment, info, init_by_dimensions, init_by_probability, merge, query};
use crate::command::{Category, Family, Flag, FurtherKeys, KeyFlag, Run, Shipping, Spec};
use crate::commands::READ;
use crate::level::Gate;

const READ_SKETCH: Spec = Spec {
    flag_list: &[Flag::ReadOnly],
    family: Family::CountMin,
    level: Gate::ModuleTypes.level(),
    categories: &[Category::Read, Category::CountMin, Category::Slow],
    since: "2.0.0",
    ..READ
};

const GROW_SKETCH: Spec = Spec {
    arity: -4,
    flag_list: &[Flag::Write, Flag::DenyOom],
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update],
    categories: &[Category::Write, Category::CountMin, Category::Slow],
    ..READ_SKETCH
};

const CREATE: Spec = Spec {
    arity: 4,
    flag_list: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Insert],
    categories: &[Category::Write, Category::CountMin, Category::Fast],
    complexity: "O(N) in the number of counters",
    difference: "Refuses more than 500 MiB of counters.",
    ..GROW_SKETCH
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "cms.incrby",
        summary: "Counts items in a count-min sketch, and returns their estimates.",
        syntax: "key item increment [item increment ...]",
        complexity: "O(D) in the depth, for each item",
        shipping: Shipping::Command,
        run: Run::Write(increment),
        ..GROW_SKETCH
    },
    Spec {
        name: "cms.info",
        flag_list: &[Flag::ReadOnly, Flag::Fast],
        categories: &[Category::Read, Category::CountMin, Category::Fast],
        summary: "Returns the width, the depth and the total count of a count-min sketch.",
        run: Run::Read(info),
        ..READ_SKETCH
    },
    Spec {
        name: "cms.initbydim",
        summary: "Creates a count-min sketch with these dimensions.",
        syntax: "key width depth",
        run: Run::Write(init_by_dimensions),
        ..CREATE
    },
    Spec {
        name: "cms.initbyprob",
        summary: "Creates a count-min sketch with these error bounds.",
        syntax: "key error probability",
        run: Run::Write(init_by_probability),
        ..CREATE
    },
    Spec {
        name: "cms.merge",
        flag_list: &[Flag::Write, Flag::DenyOom, Flag::MovableKeys],
        further_keys: FurtherKeys::Counted(2),
        other_key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access],
        summary: "Replaces a count-min sketch with the weighted sum of sketches of its size.",
        syntax: "key numkeys source [source ...] [WEIGHTS weight [weight ...]]",
        complexity: "O(N) in the number of counters of all sources",
        run: Run::Write(merge),
        ..GROW_SKETCH
    },
    Spec {
        name: "cms.query",
        arity: -3,
        summary: "Estimates the counts of items in a count-min sketch.",
        syntax: "key item [item ...]",
        complexity: "O(D) in the depth, for each item",
        run: Run::Read(query),
        ..READ_SKETCH
    },
];
