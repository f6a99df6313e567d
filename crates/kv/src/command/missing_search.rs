//! The commands of Redis's search module that Flotilla lacks.

/// Each missing feature, with its commands.
pub(super) const MISSING_OF_SEARCH: &[(&str, &[&str])] = &[
    ("query plans", &["FT.EXPLAIN", "FT.EXPLAINCLI", "FT.PROFILE", "FT.DEBUG"]),
    ("suggestions", &["FT.SUGADD", "FT.SUGDEL", "FT.SUGGET", "FT.SUGLEN"]),
    ("spell checks", &["FT.SPELLCHECK", "FT.DICTADD", "FT.DICTDEL", "FT.DICTDUMP"]),
    (
        "commands of version 1",
        &["FT.ADD", "FT.SAFEADD", "FT.DEL", "FT.GET", "FT.MGET", "FT.SYNADD"],
    ),
];

/// The error for a missing command of search. Libraries that probe for a command know its start.
pub fn missing_search_error(name: &[u8]) -> Option<String> {
    MISSING_OF_SEARCH.iter().find_map(|(feature, commands)| {
        let command = commands.iter().find(|it| name.eq_ignore_ascii_case(it.as_bytes()))?;
        Some(format!("ERR unknown command '{command}': Flotilla's search has no {feature}"))
    })
}
