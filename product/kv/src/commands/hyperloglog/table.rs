//! The rows of the HyperLogLog commands, which estimate the number of distinct elements.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.

use crate::command::{Category, Event, Events, Family, Flag, KeyFlag, Run, Spec};
use crate::commands::{READ, WRITE, hyperloglog};

const GROW_SKETCH: Spec = Spec {
    arity: -2,
    flag_list: &[Flag::Write, Flag::DenyOom],
    family: Family::HyperLogLog,
    level: 1,
    categories: &[Category::Write, Category::HyperLogLog, Category::Slow],
    ..WRITE
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "pfadd",
        flag_list: &[Flag::Write, Flag::DenyOom, Flag::Fast],
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Insert],
        categories: &[Category::Write, Category::HyperLogLog, Category::Fast],
        summary: "Adds elements to a HyperLogLog, which estimates the number of distinct elements.",
        syntax: "key [element [element ...]]",
        since: "2.8.9",
        complexity: "O(1) for each element",
        run: Run::Write(hyperloglog::pfadd),
        events: Events::Each(Event::Change("pfadd")),
        ..GROW_SKETCH
    },
    Spec {
        name: "pfcount",
        arity: -2,
        flag_list: &[Flag::ReadOnly],
        last_key: -1,
        // As in Redis, which writes the count into the string. Here the command is a plain read.
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access],
        family: Family::HyperLogLog,
        level: 1,
        categories: &[Category::Read, Category::HyperLogLog, Category::Slow],
        summary: "Estimates the number of distinct elements in the union of HyperLogLogs.",
        syntax: "key [key ...]",
        since: "2.8.9",
        complexity: "O(N) in the number of keys",
        difference: "Does not cache the count in the stored string.",
        run: Run::Read(hyperloglog::pfcount),
        ..READ
    },
    Spec {
        name: "pfmerge",
        last_key: -1,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Insert],
        other_key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access],
        summary: "Stores the union of several HyperLogLogs.",
        syntax: "destkey [sourcekey [sourcekey ...]]",
        since: "2.8.9",
        complexity: "O(N) in the number of keys",
        run: Run::Write(hyperloglog::pfmerge),
        events: Events::Destination(1, "pfadd"),
        ..GROW_SKETCH
    },
];
