//! The errors for invalid ACL rules, with Redis's messages, and the redaction of rules for them.
//!
//! An error quotes the faulty rule, and reaches clients and logs. So the rule first passes
//! [`without_passwords`].
//!
//! Invariant: an error has neither a password nor its hash. In doubt, a word counts as a password.

use flotilla_kv::command::until_nul;
use thiserror::Error;

use flotilla_kv::limits::ACL_PATTERN_BYTES_MAX;

/// The reason why a rule is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RuleError {
    /// The name after `+` or `-` is not a command, subcommand or category.
    #[error("Unknown command or category name in ACL")]
    UnknownCommand,
    /// The rule is malformed, or a pattern contains white space.
    #[error("Syntax error")]
    Syntax,
    /// A key pattern was added although all keys are already allowed.
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not \
         have any effect. Try 'resetkeys' to start with an empty list of patterns"
    )]
    KeysAfterAll,
    /// A channel pattern was added although all channels are already allowed.
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does \
         not have any effect. Try 'resetchannels' to start with an empty list of channels"
    )]
    ChannelsAfterAll,
    /// The user does not have the password that is to be removed.
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    /// The text after `#` or `!` is not a SHA-256 hash.
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal \
         characters"
    )]
    BadHash,
    /// The name has a third part, as in `+config|get|maxmemory`.
    #[error("Allowing first-arg of a subcommand is not supported")]
    FirstArgumentOfSubcommand,
    /// The pattern is so long that matching would be slow.
    #[error("A pattern has at most {ACL_PATTERN_BYTES_MAX} bytes")]
    LongPattern,
    /// The rule limits a user to some databases, as in Valkey 9.
    #[error("A user can't be limited to some databases: use key patterns")]
    Databases,
}

/// The reason why a request's rules were rejected. None of the rules takes effect.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RulesError {
    /// A selector that is never closed.
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    Unmatched(String),
    /// One rule is invalid.
    #[error("Error in ACL SETUSER modifier '{rule}': {error}")]
    Rule {
        /// The rule as given, with passwords redacted.
        rule: String,
        /// The reason.
        error: RuleError,
    },
    /// The user's rules would exceed the size limit.
    #[error("The rules of a user have at most {0} bytes")]
    TooLong(usize),
}

/// The text in the place of a possible password.
pub(crate) const REDACTED: &str = "(redacted)";
/// The prefix characters of password rules.
const SECRET_SIGNS: &[u8] = b"><#!";
/// The first characters of the words that may be shown: command, key and channel rules, and the end
/// of a selector.
const OPEN_SIGNS: &[u8] = b"+-~%&)";

/// Whether a rule is Valkey's `resetdbs`, or its `db=` with a list of numbers.
pub(crate) fn limits_databases(rule: &[u8]) -> bool {
    let is_list = |list: &[u8]| list.iter().all(|byte| byte.is_ascii_digit() || *byte == b',');
    let rule = rule.to_ascii_lowercase();
    rule == b"resetdbs" || rule.strip_prefix(b"db=").is_some_and(is_list)
}

/// Formats a rule for an error message, with possible passwords redacted. A word without a prefix
/// character may be a password whose `>` was forgotten.
pub(crate) fn without_passwords(rule: &[u8]) -> String {
    // A password may contain spaces, so such a rule is one word. A selector has a word for each
    // rule.
    let is_password = rule.first().is_some_and(|sign| SECRET_SIGNS.contains(sign));
    let words = until_nul(rule).split(|byte| *byte == b' ' && !is_password).map(|word| {
        let start = usize::from(word.starts_with(b"("));
        let is_sign = |sign: &u8| OPEN_SIGNS.contains(sign) || SECRET_SIGNS.contains(sign);
        // The length of the word's start that may be shown. Any sign of a password ends that start,
        // since a space before the sign may be missing.
        let open_bytes = if word.get(start).is_some_and(is_sign) {
            let secret = word.iter().position(|byte| SECRET_SIGNS.contains(byte));
            secret.map_or(word.len(), |at| at + 1)
        } else if limits_databases(word[start..].strip_suffix(b")").unwrap_or(&word[start..])) {
            word.len()
        } else {
            start
        };
        let (open, hidden) = word.split_at(open_bytes);
        let hidden = if hidden.is_empty() { "" } else { REDACTED };
        String::from_utf8_lossy(open).into_owned() + hidden
    });
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::without_passwords;

    #[test]
    fn errors_repeat_no_passwords() {
        let cases = [
            ("+nosuch", "+nosuch"),
            ("<secret", "<(redacted)"),
            ("#2c26", "#(redacted)"),
            ("(+get >secret ~a)", "(+get >(redacted) ~a)"),
            ("(>secret)", "(>(redacted)"),
            ("+x\0>secret", "+x"),
            ("secret", "(redacted)"),
            ("db=0,1", "db=0,1"),
            ("(+get resetdbs)", "(+get resetdbs)"),
            ("db=secret", "(redacted)"),
            ("sec>ret", "(redacted)"),
            ("<a -long secret", "<(redacted)"),
            ("(secret +get secret)", "((redacted) +get (redacted)"),
        ];
        for (rule, expected) in cases {
            assert_eq!(without_passwords(rule.as_bytes()), expected);
        }
    }
}
