//! The patterns of keys and channels in ACL rules, such as `~user:*` and `&news.*`.
//!
//! A pattern is compiled once, when its rule is read, since each command of a restricted user
//! matches its keys against the patterns. All three [`Form`]s give the result of Redis's glob
//! matching.

use std::sync::Arc;

use crate::command::KeyUse;
use crate::limits::ACL_PATTERN_BYTES_MAX;
use crate::parse::Glob;

/// A glob pattern of Redis.
#[derive(Clone, Debug)]
pub struct Pattern {
    text: Vec<u8>,
    form: Form,
}

/// The way to match a pattern. Nearly all rules need only a comparison.
#[derive(Clone, Debug)]
enum Form {
    /// No byte is special.
    Name,
    /// Only the last byte is special: a star.
    Prefix,
    /// Any other pattern.
    Glob(Arc<Glob>),
}

impl Pattern {
    /// Compiles a pattern; `None` if the pattern is too long.
    pub fn new(text: &[u8]) -> Option<Self> {
        if text.len() > ACL_PATTERN_BYTES_MAX {
            return None;
        }
        let is_special = |byte: &u8| b"*?[\\".contains(byte);
        let form = match text.split_last() {
            _ if !text.iter().any(is_special) => Form::Name,
            Some((b'*', prefix)) if !prefix.iter().any(is_special) => Form::Prefix,
            _ => Form::Glob(Arc::new(Glob::new(text, usize::MAX)?)),
        };
        Some(Self { text: text.to_vec(), form })
    }

    /// The pattern as it was written.
    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// Whether the pattern evidently matches all names that begin with `prefix`, as the permission
    /// for a search index needs. Only a plain prefix with a star counts, so a doubt gives `false`.
    pub(crate) fn matches_all_under(&self, prefix: &[u8]) -> bool {
        matches!(self.form, Form::Prefix) && self.matches(prefix)
    }

    /// Whether the pattern matches the whole name.
    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        match &self.form {
            Form::Name => self.text == name,
            Form::Prefix => name.starts_with(&self.text[..self.text.len() - 1]),
            Form::Glob(glob) => glob.matches(name),
        }
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

/// Keys that a user may use, and for what.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyPattern {
    /// The keys.
    pub pattern: Pattern,
    /// The allowed uses.
    pub allowed: KeyUse,
}

impl KeyPattern {
    /// Whether this pattern covers the key, and allows the wanted use.
    pub(crate) fn allows(&self, key: &[u8], wanted: KeyUse) -> bool {
        self.allows_use(wanted) && self.pattern.matches(key)
    }

    /// Whether the keys that match may be used in the wanted way. A use that neither reads nor
    /// writes, such as `EXISTS`, is allowed by every pattern.
    pub(crate) fn allows_use(&self, wanted: KeyUse) -> bool {
        (self.allowed.reads || !wanted.reads) && (self.allowed.writes || !wanted.writes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_those_of_keys() {
        let matches = |pattern: &str, name: &str| {
            let pattern = Pattern::new(pattern.as_bytes()).expect("it is short");
            pattern.matches(name.as_bytes())
        };
        for (pattern, name) in [
            ("", ""),
            ("*", ""),
            ("a", "a"),
            ("a*", "a"),
            ("a*", "abc"),
            ("a*c", "abc"),
            ("\\*", "*"),
        ] {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("", "a"), ("a", "ab"), ("ab*", "a"), ("\\*", "a"), ("a?", "a")] {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }
}
