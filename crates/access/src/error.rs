//! Why rules are refused, in Redis's words.

use flotilla_kv::command::until_nul;
use thiserror::Error;

use flotilla_kv::permissions::PATTERN_BYTES_MAX;

/// What is wrong with one rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RuleError {
    /// `+` or `-` and a name that no command, subcommand or category has.
    #[error("Unknown command or category name in ACL")]
    UnknownCommand,
    /// No rule looks like this, or a pattern has white space in it.
    #[error("Syntax error")]
    Syntax,
    /// A pattern of keys, where all keys are allowed already.
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not \
         have any effect. Try 'resetkeys' to start with an empty list of patterns"
    )]
    KeysAfterAll,
    /// A pattern of channels, where all channels are allowed already.
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does \
         not have any effect. Try 'resetchannels' to start with an empty list of channels"
    )]
    ChannelsAfterAll,
    /// The user does not have the password that is to be removed.
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    /// What follows `#` or `!` is no SHA-256.
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal \
         characters"
    )]
    BadHash,
    /// A third part, as in `+config|get|maxmemory`.
    #[error("Allowing first-arg of a subcommand is not supported")]
    FirstArgumentOfSubcommand,
    /// A pattern that would take long to match.
    #[error("A pattern has at most {PATTERN_BYTES_MAX} bytes")]
    LongPattern,
}

/// Why the rules of a request were refused. None of them counts then.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RulesError {
    /// A selector that is never closed.
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    Unmatched(String),
    /// One rule is wrong.
    #[error("Error in ACL SETUSER modifier '{rule}': {error}")]
    Rule {
        /// As it was given, without passwords.
        rule: String,
        /// What is wrong with it.
        error: RuleError,
    },
    /// More than a user may have.
    #[error("The rules of a user have at most {0} bytes")]
    TooLong(usize),
}

/// The first bytes of rules about passwords.
const SECRET_SIGNS: &[u8] = b"><#!";
/// The first bytes of rules about commands, keys and channels, and the end of a selector.
const OPEN_SIGNS: &[u8] = b"+-~%&)";

/// A rule as an error repeats it, with possible passwords redacted. A word without a sign may be a
/// password whose `>` was forgotten.
pub(crate) fn without_passwords(rule: &[u8]) -> String {
    // A password may contain spaces.
    let is_password = rule.first().is_some_and(|sign| SECRET_SIGNS.contains(sign));
    let words = until_nul(rule).split(|byte| *byte == b' ' && !is_password).map(|word| {
        let start = usize::from(word.starts_with(b"("));
        let is_sign = |sign: &u8| OPEN_SIGNS.contains(sign) || SECRET_SIGNS.contains(sign);
        let open_bytes = if word.get(start).is_some_and(is_sign) {
            let secret = word.iter().position(|byte| SECRET_SIGNS.contains(byte));
            secret.map_or(word.len(), |at| at + 1)
        } else {
            start
        };
        let (open, hidden) = word.split_at(open_bytes);
        let hidden = if hidden.is_empty() { "" } else { "(redacted)" };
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
            ("sec>ret", "(redacted)"),
            ("<a -long secret", "<(redacted)"),
            ("(secret +get secret)", "((redacted) +get (redacted)"),
        ];
        for (rule, expected) in cases {
            assert_eq!(without_passwords(rule.as_bytes()), expected);
        }
    }
}
