//! The flags `--match` and `--db`, by which a tool takes only some keys.

use anyhow::{Context as _, ensure};
use clap::Args;
use flotilla_kv::keyspace::DATABASES;
use flotilla_kv::selection::PATTERNS_MAX;
pub(crate) use flotilla_kv::selection::Selection;

/// The keys of `import`, `export` and `compare`
#[derive(Debug, Args)]
pub(crate) struct SelectionFlags {
    /// Take only the keys that match this pattern, as in KEYS. May be repeated
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<String>,
    /// Take only the keys of this database
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(..i64::from(DATABASES)))]
    db: Option<u8>,
}

impl SelectionFlags {
    pub(crate) fn read(&self) -> anyhow::Result<Selection> {
        ensure!(
            self.patterns.len() <= PATTERNS_MAX,
            "--match may be given at most {PATTERNS_MAX} times: use wider patterns"
        );
        of(&self.patterns, self.db)
    }
}

/// The selection of these patterns and this database.
pub(crate) fn of(patterns: &[String], database: Option<u8>) -> anyhow::Result<Selection> {
    Selection::new(patterns.iter().map(String::as_bytes), database)
        .context("--match takes at most 1 KiB")
}

/// Whether a key of a source is selected. A source may have more databases than a cluster.
pub(crate) fn selects(selection: &Selection, (database, key): (u64, &[u8])) -> bool {
    selection.has(u8::try_from(database).unwrap_or(u8::MAX), key)
}
