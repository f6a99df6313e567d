//! The commands that control a transaction.

use super::{NODE, Spec};

const TRANSACTION: Spec = Spec {
    flags: &["noscript", "loading", "stale", "fast", "allow_busy"],
    acl_categories: &["@fast", "@transaction"],
    group: "transactions",
    ..NODE
};

/// The group, by name.
pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "discard",
        summary: "Forgets what was sent since MULTI.",
        since: "2.0.0",
        complexity: "O(1)",
        ..TRANSACTION
    },
    Spec {
        name: "exec",
        flags: &["noscript", "loading", "stale", "skip_slowlog"],
        acl_categories: &["@slow", "@transaction"],
        summary: "Does all that was sent since MULTI at one moment.",
        since: "1.2.0",
        ..TRANSACTION
    },
    Spec {
        name: "multi",
        summary: "Begins a transaction.",
        since: "1.2.0",
        difference: "What follows may have as many bytes as one request, 64 MiB.",
        ..TRANSACTION
    },
    Spec {
        name: "unwatch",
        summary: "Forgets the keys that are watched.",
        since: "2.2.0",
        complexity: "O(1)",
        level: 1,
        ..TRANSACTION
    },
    Spec {
        name: "watch",
        arity: -2,
        first_key: 1,
        last_key: -1,
        key_step: 1,
        key_flags: &["RO"],
        summary: "Has the next transaction done only if these keys are not touched before.",
        syntax: "key [key ...]",
        since: "2.2.0",
        complexity: "O(N) in the number of keys",
        difference: "Is written to the log, and lasts for an hour.",
        level: 1,
        ..TRANSACTION
    },
];
