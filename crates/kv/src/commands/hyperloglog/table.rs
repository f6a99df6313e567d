//! The HyperLogLog commands, which estimate the number of distinct elements.

use crate::command::{Event, Events, Family, Flag, Run, Spec};
use crate::commands::{READ, WRITE, hyperloglog};

const GROW_SKETCH: Spec = Spec {
    arity: -2,
    flag_list: &[Flag::Write, Flag::DenyOom],
    family: Family::HyperLogLog,
    level: 1,
    acl_categories: &["@write", "@hyperloglog", "@slow"],
    ..WRITE
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "pfadd",
        flag_list: &[Flag::Write, Flag::DenyOom, Flag::Fast],
        key_flags: &["RW", "insert"],
        acl_categories: &["@write", "@hyperloglog", "@fast"],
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
        key_flags: &["RW", "access"],
        family: Family::HyperLogLog,
        level: 1,
        acl_categories: &["@read", "@hyperloglog", "@slow"],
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
        key_flags: &["RW", "access", "insert"],
        other_key_flags: &["RO", "access"],
        summary: "Stores the union of several HyperLogLogs.",
        syntax: "destkey [sourcekey [sourcekey ...]]",
        since: "2.8.9",
        complexity: "O(N) in the number of keys",
        run: Run::Write(hyperloglog::pfmerge),
        events: Events::Destination(1, "pfadd"),
        ..GROW_SKETCH
    },
];
