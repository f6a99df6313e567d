//! The commands of Redis 7.4 that Flotilla lacks.
//!
//! Rules copied from Redis often name them, as in `-migrate`. Such a rule is accepted and has no
//! effect, while a misspelled name remains an error.

/// The full names of the missing commands and subcommands.
const MISSING: &[&str] = &[
    "bgrewriteaof",
    "cluster|addslots",
    "cluster|addslotsrange",
    "cluster|bumpepoch",
    "cluster|count-failure-reports",
    "cluster|delslots",
    "cluster|delslotsrange",
    "cluster|failover",
    "cluster|flushslots",
    "cluster|forget",
    "cluster|meet",
    "cluster|replicate",
    "cluster|reset",
    "cluster|saveconfig",
    "cluster|set-config-epoch",
    "cluster|setslot",
    "cluster|slaves",
    "failover",
    "migrate",
    "module|load",
    "module|loadex",
    "module|unload",
    "pfdebug",
    "pfselftest",
    "replicaof",
    "restore-asking",
    "script|debug",
    "slaveof",
];

/// Whether Redis accepts a rule with this lower-case name, for a command that Flotilla lacks.
pub(crate) fn is_rule_of_redis(allows: bool, name: &[u8]) -> bool {
    let is_missing = |name: &[u8]| MISSING.iter().any(|it| it.as_bytes() == name);
    let parts: Vec<&[u8]> = name.split(|byte| *byte == b'|').collect();
    match parts[..] {
        _ if is_missing(name) => true,
        // A rule may allow a first argument of a command without subcommands, as `DEBUG` in Redis.
        [command, [_, ..]] if allows => command == b"debug" || is_missing(command),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use flotilla_kv::command::{by_full_name, compat_markdown};

    use super::*;

    #[test]
    fn the_command_table_has_none_of_them() {
        for name in MISSING {
            assert!(by_full_name(name.as_bytes()).is_none(), "{name}");
        }
    }

    #[test]
    fn the_compatibility_page_lists_exactly_these() {
        let page = compat_markdown();
        let list = page.lines().find_map(|line| line.strip_prefix("Not implemented: "));
        let quoted = list.expect("the page lists the missing commands").split('`');
        let names: Vec<String> =
            quoted.skip(1).step_by(2).map(|it| it.to_ascii_lowercase().replace(' ', "|")).collect();
        assert_eq!(names, MISSING);
    }
}
