//! The keys that the tools' flags `--match` and `--db` select.
//!
//! A cluster also stores a selection, while it [follows](crate::following) a server for only some
//! keys. The selection then travels as words: a database's number or `*`, and the patterns.

use std::fmt;

use crate::args::{Args, ArgsBuf};
use crate::cache_settings::database_in;
use crate::parse::Glob;

/// The most patterns of a stored selection. A shard matches each written key against all of them.
pub const PATTERNS_MAX: usize = 64;
/// The first word of a selection of all databases.
const ANY_DATABASE: &[u8] = b"*";
/// The bytes with a meaning in a pattern.
const SPECIAL: &[u8] = b"*?[\\";

/// Patterns, of which a key must match one, and a database. The default selects all keys.
#[derive(Debug, Default)]
pub struct Selection {
    /// Patterns as in `KEYS`, sorted by their texts. Without any, all keys match.
    patterns: Vec<(Vec<u8>, Glob)>,
    /// `None` selects all databases.
    database: Option<u8>,
}

impl Selection {
    /// Compiles the patterns; `None` if one is longer than 1 KiB.
    pub fn new<'a>(
        patterns: impl IntoIterator<Item = &'a [u8]>,
        database: Option<u8>,
    ) -> Option<Self> {
        let mut texts: Vec<_> = patterns.into_iter().collect();
        texts.sort_unstable();
        texts.dedup();
        if texts.iter().any(|text| prefix_of(text) == Some(b"")) {
            texts.clear();
        }
        let compile = |text: &[u8]| Some((text.to_vec(), Glob::new(text, usize::MAX)?));
        Some(Self { patterns: texts.into_iter().map(compile).collect::<Option<_>>()?, database })
    }

    /// Reads the result of [`Selection::words`]; `None` if the words are malformed, or too many.
    pub(crate) fn from_words<'a>(mut words: impl Iterator<Item = &'a [u8]>) -> Option<Self> {
        let database = match words.next()? {
            ANY_DATABASE => None,
            number => Some(database_in(number)?),
        };
        let selection = Self::new(words.by_ref().take(PATTERNS_MAX), database)?;
        words.next().is_none().then_some(selection)
    }

    /// Reads the bytes of [`Selection::words`].
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::from_words(Args::parse(bytes).ok()?.iter())
    }

    /// The selection as the arguments of a command.
    pub fn words(&self) -> ArgsBuf {
        let number = self.database.map(|it| it.to_string());
        let mut words =
            ArgsBuf::from_slices(&[number.as_ref().map_or(ANY_DATABASE, String::as_bytes)]);
        self.patterns().for_each(|pattern| words.push(pattern));
        words
    }

    /// The only selected database, if not all are.
    pub fn database(&self) -> Option<u8> {
        self.database
    }

    /// The texts of the patterns.
    pub fn patterns(&self) -> impl Iterator<Item = &[u8]> {
        self.patterns.iter().map(|(text, _)| &text[..])
    }

    /// Whether every key of every database is selected.
    pub fn is_all(&self) -> bool {
        self.database.is_none() && self.patterns.is_empty()
    }

    /// Whether a key is selected.
    pub fn has(&self, database: u8, key: &[u8]) -> bool {
        self.has_database(database)
            && (self.patterns.is_empty() || self.patterns.iter().any(|(_, it)| it.matches(key)))
    }

    /// Whether keys of a database may be selected.
    pub fn has_database(&self, database: u8) -> bool {
        self.database.is_none_or(|it| it == database)
    }

    /// Whether every key of a database is selected.
    pub fn has_all_of(&self, database: u8) -> bool {
        self.has_database(database) && self.patterns.is_empty()
    }

    /// Whether the patterns certainly match every key that begins with `prefix`. Only patterns of
    /// the form `t*` are considered, so false may be wrong.
    pub fn has_all_under(&self, prefix: &[u8]) -> bool {
        self.patterns.is_empty()
            || self.patterns().filter_map(prefix_of).any(|it| prefix.starts_with(it))
    }

    /// Whether the patterns may match a key that begins with `prefix`; true may be wrong.
    pub fn may_have_under(&self, prefix: &[u8]) -> bool {
        let overlaps = |pattern: &[u8]| {
            let literal = pattern.iter().take_while(|byte| !SPECIAL.contains(byte));
            literal.zip(prefix).all(|(one, other)| one == other)
        };
        self.patterns.is_empty() || self.patterns().any(overlaps)
    }
}

impl PartialEq for Selection {
    fn eq(&self, other: &Self) -> bool {
        self.database == other.database && self.patterns().eq(other.patterns())
    }
}

impl fmt::Display for Selection {
    /// Writes the flags that make the selection, or `all keys`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = self.database.map(|it| format!("--db {it}"));
        let patterns = self.patterns().map(|it| format!("--match '{}'", it.escape_ascii()));
        let flags: Vec<_> = database.into_iter().chain(patterns).collect();
        if flags.is_empty() { f.write_str("all keys") } else { f.write_str(&flags.join(" ")) }
    }
}

/// The text before a pattern's final stars, if that text matches only itself.
fn prefix_of(pattern: &[u8]) -> Option<&[u8]> {
    let literal = pattern.iter().take_while(|byte| !SPECIAL.contains(byte)).count();
    let (prefix, rest) = pattern.split_at(literal);
    (!rest.is_empty() && rest.iter().all(|byte| *byte == b'*')).then_some(prefix)
}
