//! The keys that `--match` and `--db` select, for `flotilla restore` and `flotilla changes`.

use anyhow::Context as _;
use flotilla_kv::execute::Glob;

/// Patterns, of which a key must match one, and a database.
#[derive(Debug)]
pub(crate) struct Selection {
    /// Patterns as in `KEYS`. Without any, all keys match.
    patterns: Vec<Glob>,
    /// The texts `t` of the patterns `t*`.
    prefixes: Vec<String>,
    /// `None` selects all databases.
    database: Option<u8>,
}

impl Selection {
    pub(crate) fn new(patterns: &[String], database: Option<u8>) -> anyhow::Result<Self> {
        let prefixes = patterns.iter().filter_map(|pattern| prefix_of(pattern)).collect();
        let compiled = patterns.iter().map(|pattern| Glob::new(pattern.as_bytes(), usize::MAX));
        let patterns = compiled.collect::<Option<_>>().context("--match takes at most 1 KiB")?;
        Ok(Self { patterns, prefixes, database })
    }

    /// Whether a key is selected.
    pub(crate) fn has(&self, database: u8, key: &[u8]) -> bool {
        self.has_database(database)
            && (self.patterns.is_empty() || self.patterns.iter().any(|it| it.matches(key)))
    }

    pub(crate) fn has_database(&self, database: u8) -> bool {
        self.database.is_none_or(|it| it == database)
    }

    /// Whether the patterns certainly match every key that begins with `prefix`. Only patterns of
    /// the form `t*` are considered, so false may be wrong.
    pub(crate) fn has_all_under(&self, prefix: &[u8]) -> bool {
        self.patterns.is_empty() || self.prefixes.iter().any(|it| prefix.starts_with(it.as_bytes()))
    }
}

/// The text before a pattern's final stars, if that text matches only itself.
fn prefix_of(pattern: &str) -> Option<String> {
    let prefix = pattern.strip_suffix('*')?.trim_end_matches('*');
    (!prefix.contains(['*', '?', '[', '\\'])).then(|| prefix.to_owned())
}
