//! The commands of Redis, its modules and Valkey that Flotilla lacks.
//!
//! Rules copied from Redis often name them, as in `-migrate`. `commands.rs` accepts such a rule,
//! which has no effect, and `renames.rs` does the same for `rename-command`. A misspelled name
//! remains an error, since its rule would forbid nothing. Only the names of a module's commands are
//! not checked one by one.
//!
//! A test checks that the command table has none of the listed names.

/// The full names of the missing commands and subcommands of Redis 7.4.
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
    "restore-asking",
    "script|debug",
];

/// The same for Redis 8.8 and Valkey 9.
const MISSING_OF_LATER_SERVERS: &str = "arcount ardel ardelrange arget argetrange argrep arinfo \
    arinsert arlastitems arlen armget armset arnext arop arring arscan arseek arset client|capa \
    client|import-source clusterscan cluster|cancelslotmigrations cluster|flushslot \
    cluster|getslotmigrations cluster|migrateslots cluster|migration cluster|slot-stats \
    cluster|syncslots commandlog commandlog|get commandlog|help commandlog|len commandlog|reset \
    script|show trimslots vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange \
    vrem vsetattr vsim";

/// The categories of Redis 8.8 that have no command here.
const CATEGORIES: &str = "@array";

/// The commands of the modules in Redis's image begin with one of these words and a dot.
const MODULES: &str = "bf cf cms ft tdigest topk ts";

/// Whether Redis accepts a rule with this lower-case name, for a command that Flotilla lacks.
pub(crate) fn is_rule_of_redis(allows: bool, name: &[u8]) -> bool {
    let parts: Vec<&[u8]> = name.split(|byte| *byte == b'|').collect();
    match parts[..] {
        _ if is_missing(name) || lists(CATEGORIES, name) => true,
        // A rule may allow a first argument of a command without subcommands, as `DEBUG` in Redis.
        [command, [_, ..]] if allows => command == b"debug" || is_missing(command),
        _ => false,
    }
}

/// Whether only Redis or Valkey has a command with this full name in lower case.
pub(crate) fn is_missing(name: &[u8]) -> bool {
    MISSING.iter().any(|it| it.as_bytes() == name)
        || lists(MISSING_OF_LATER_SERVERS, name)
        || is_of_module(name)
}

/// Whether a name has the form of a module's command, such as `ts.add`.
fn is_of_module(name: &[u8]) -> bool {
    let Some(dot) = name.iter().position(|byte| *byte == b'.') else { return false };
    // Any other sign may join a second rule to this one, as in `-ts.del,-flushall`.
    let is_word = name[dot + 1..].iter().all(|byte| byte.is_ascii_lowercase() || *byte == b'_');
    is_word && lists(MODULES, &name[..dot])
}

/// Whether `name` is among the space-separated `names`.
fn lists(names: &str, name: &[u8]) -> bool {
    names.split(' ').any(|it| it.as_bytes() == name)
}

#[cfg(test)]
mod tests {
    use flotilla_kv::command::{by_full_name, compat_markdown};

    use super::*;

    #[test]
    fn the_command_table_has_none_of_them() {
        for name in MISSING.iter().copied().chain(MISSING_OF_LATER_SERVERS.split(' ')) {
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
