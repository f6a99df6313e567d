//! Parses and formats the key and channel patterns of ACL rules, for `selector.rs`.
//! `flotilla_kv::permissions` matches them.
//!
//! A user is stored as one line of rules with spaces between them. So no pattern may contain white
//! space, or it would come back as several rules.

use flotilla_kv::command::KeyUse;
use flotilla_kv::permissions::{KeyPattern, Pattern};

use crate::error::RuleError;

/// Reads the pattern of a rule.
pub(crate) fn pattern(text: &[u8]) -> Result<Pattern, RuleError> {
    Pattern::new(checked(text)?).ok_or(RuleError::LongPattern)
}

/// Reads `~pattern`, `%R~pattern`, `%W~pattern` or `%RW~pattern`. The rule must begin with `~` or
/// `%`.
pub(crate) fn key_pattern(rule: &[u8]) -> Result<KeyPattern, RuleError> {
    let (allowed, text) = match rule.strip_prefix(b"%") {
        None => (KeyUse { reads: true, writes: true }, &rule[1..]),
        Some(rest) => permission(rest)?,
    };
    Ok(KeyPattern { pattern: pattern(text)?, allowed })
}

/// Appends the rule for a key pattern.
pub(crate) fn describe_keys(keys: &KeyPattern, out: &mut Vec<u8>) {
    out.extend_from_slice(match (keys.allowed.reads, keys.allowed.writes) {
        (true, false) => b"%R~",
        (false, true) => b"%W~",
        _ => b"~",
    });
    out.extend_from_slice(keys.pattern.text());
}

/// Parses the flags between `%` and `~`: `R`, `W` or both, each once. Also returns the pattern that
/// follows.
fn permission(rest: &[u8]) -> Result<(KeyUse, &[u8]), RuleError> {
    let mut allowed = KeyUse::default();
    for (at, byte) in rest.iter().enumerate() {
        match byte.to_ascii_uppercase() {
            b'R' if !allowed.reads => allowed.reads = true,
            b'W' if !allowed.writes => allowed.writes = true,
            b'~' if allowed != KeyUse::default() => return Ok((allowed, &rest[at + 1..])),
            _ => break,
        }
    }
    Err(RuleError::Syntax)
}

/// Rejects a name or pattern that cannot be written in a space-separated line of rules.
fn checked(text: &[u8]) -> Result<&[u8], RuleError> {
    if has_spaces(text) { Err(RuleError::Syntax) } else { Ok(text) }
}

/// Whether `text` contains white space or a zero byte.
pub(crate) fn has_spaces(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, b' ' | b'\t'..=b'\r' | 0))
}
