//! The keys that `--match` and `--db` select.

use anyhow::Context as _;
use flotilla_kv::execute::Glob;

/// Patterns, of which a key must match one, and a database.
#[derive(Debug)]
pub(crate) struct Selection {
    patterns: Vec<Glob>,
    database: Option<u8>,
}

impl Selection {
    pub(crate) fn new(patterns: &[String], database: Option<u8>) -> anyhow::Result<Self> {
        let compiled = patterns.iter().map(|pattern| Glob::new(pattern.as_bytes(), usize::MAX));
        let patterns = compiled.collect::<Option<_>>().context("--match takes at most 1 KiB")?;
        Ok(Self { patterns, database })
    }

    pub(crate) fn has(&self, database: u8, key: &[u8]) -> bool {
        self.database.is_none_or(|it| it == database)
            && (self.patterns.is_empty() || self.patterns.iter().any(|it| it.matches(key)))
    }
}
