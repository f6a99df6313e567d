//! The commands of Redis's search module that Flotilla lacks.
//!
//! They have no row in the command table. The node uses this list to explain an unknown command,
//! and `compat_page.rs` prints the list.

/// Each missing feature, with its commands.
pub(super) const MISSING_OF_SEARCH: &[(&str, &[&str])] = &[
    ("query plans", &["FT.EXPLAIN", "FT.EXPLAINCLI", "FT.PROFILE", "FT.DEBUG"]),
    ("spell checks", &["FT.SPELLCHECK", "FT.DICTADD", "FT.DICTDEL", "FT.DICTDUMP"]),
    (
        "commands of version 1",
        &["FT.ADD", "FT.SAFEADD", "FT.DEL", "FT.GET", "FT.MGET", "FT.SYNADD"],
    ),
];

/// The error for a missing command of search; `None` for any other name. The text begins like that
/// of any unknown command, since libraries that probe for a command look for that start.
pub fn missing_search_error(name: &[u8]) -> Option<String> {
    MISSING_OF_SEARCH.iter().find_map(|(feature, commands)| {
        let command = commands.iter().find(|it| name.eq_ignore_ascii_case(it.as_bytes()))?;
        Some(format!("ERR unknown command '{command}': Flotilla's search has no {feature}"))
    })
}
