//! Formats commands for display: redacts passwords and truncates long arguments.
//!
//! The slow log, `MONITOR` and the audit lines show commands through this file. The command table
//! says where a command has its passwords (`Passwords`). A command may contain another one, as
//! `ACL DRYRUN` does, whose rule then applies.
//!
//! Invariant: in doubt, a word is redacted. The command may be malformed, so no rule depends on a
//! successful parse.

use std::borrow::Cow;

use flotilla_kv::command::Passwords;
use flotilla_kv::{Args, ArgsBuf};

/// The most arguments shown, as in Redis.
const ARGUMENTS_MAX: usize = 32;
/// The most bytes shown of an argument, as in Redis.
const BYTES_MAX: usize = 128;
/// The placeholder for a password.
const REDACTED: &[u8] = b"(redacted)";
/// A setting is a password if its name contains one of these.
const SECRET_SETTINGS: [&[u8]; 2] = [b"pass", b"masterauth"];

/// The arguments, with each password redacted.
pub(crate) fn redacted_args(args: Args<'_>) -> impl ExactSizeIterator<Item = &[u8]> {
    let mut scan = Scan::default();
    args.iter().map(move |word| if scan.is_secret(word) { REDACTED } else { word })
}

/// Finds the passwords of a command, word by word.
#[derive(Debug, Default)]
struct Scan<'a> {
    /// The name of the innermost command so far, and that command's rule.
    name: &'a [u8],
    passwords: Passwords,
    /// The index of the next word in that command.
    at: usize,
    /// The number of upcoming words that are secret.
    secrets: usize,
}

impl<'a> Scan<'a> {
    /// Consumes the next word, and returns whether the word may be a password.
    fn is_secret(&mut self, word: &'a [u8]) -> bool {
        let is_secret = self.secrets > 0;
        self.secrets = self.secrets.saturating_sub(1);
        // The name gives a first rule, and the second word may be a subcommand with its own.
        match self.at {
            0 => {
                self.name = word;
                self.passwords = Passwords::of(word, b"");
            }
            1 => self.passwords = Passwords::of(self.name, word),
            _ => {}
        }
        self.secrets = self.secrets.max(self.secrets_after(word));
        self.at += 1;
        // The next word is the name of an inner command.
        if matches!(self.passwords, Passwords::OfCommandAt(at) if usize::from(at) == self.at) {
            self.at = 0;
        }
        is_secret
    }

    /// Returns the number of secret words after the current word.
    fn secrets_after(&self, word: &[u8]) -> usize {
        let is = |option: &[u8]| word.eq_ignore_ascii_case(option);
        match self.passwords {
            // As in Redis, `ACL SETUSER` hides even the user's name.
            Passwords::All => usize::MAX,
            // Each `AUTH` counts, even as a value: the request may be malformed.
            Passwords::AfterAuth if is(b"auth") || is(b"auth2") => 2,
            // The names of settings stand at the even positions, each before its value.
            Passwords::OfSettings if self.at.is_multiple_of(2) && is_secret_setting(word) => 1,
            _ => 0,
        }
    }
}

fn is_secret_setting(name: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_SETTINGS.iter().any(|part| name.windows(part.len()).any(|window| window == *part))
}

/// A command as `SLOWLOG` shows it.
pub(crate) fn shortened(args: Args<'_>) -> ArgsBuf {
    let mut shown = ArgsBuf::new();
    let more = args.len().saturating_sub(ARGUMENTS_MAX);
    // The last argument shown states the number of omitted ones.
    let count = if more > 0 { ARGUMENTS_MAX - 1 } else { args.len() };
    for word in redacted_args(args).take(count) {
        shown.push(&shortened_word(word));
    }
    if more > 0 {
        shown.push(format!("... ({} more arguments)", more + 1).as_bytes());
    }
    shown
}

/// Formats a queued command as one argument of its transaction's slow log entry.
pub(crate) fn line_of(args: Args<'_>) -> Vec<u8> {
    let words = shortened(args);
    let words: Vec<&[u8]> = words.as_args().iter().collect();
    shortened_word(&words.join(&b' ')).into_owned()
}

fn shortened_word(word: &[u8]) -> Cow<'_, [u8]> {
    match word.split_at_checked(BYTES_MAX) {
        Some((shown, rest)) if !rest.is_empty() => {
            let rest = format!("... ({} more bytes)", rest.len());
            Cow::Owned([shown, rest.as_bytes()].concat())
        }
        _ => Cow::Borrowed(word),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(line: &str) -> String {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let args = ArgsBuf::from_slices(&words);
        let shown = shortened(args.as_args());
        let words = shown.as_args().iter().map(String::from_utf8_lossy);
        words.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn passwords_are_left_out() {
        for (line, expected) in [
            ("AUTH secret", "AUTH (redacted)"),
            ("auth default secret", "auth (redacted) (redacted)"),
            ("HELLO 3 auth a b SETNAME c", "HELLO 3 auth (redacted) (redacted) SETNAME c"),
            ("CONFIG SET save x RequirePass y", "CONFIG SET save x RequirePass (redacted)"),
            ("CONFIG GET requirepass", "CONFIG GET requirepass"),
            ("ACL setuser ann >pw", "ACL setuser (redacted) (redacted)"),
            ("ACL GETUSER ann", "ACL GETUSER ann"),
            ("SET auth secret", "SET auth secret"),
            (
                "HELLO 2 SETNAME auth AUTH a b",
                "HELLO 2 SETNAME auth (redacted) (redacted) (redacted)",
            ),
            ("ACL DRYRUN auth GET a", "ACL DRYRUN auth GET a"),
            (
                "ACL DRYRUN a CONFIG SET requirepass b",
                "ACL DRYRUN a CONFIG SET requirepass (redacted)",
            ),
            ("COMMAND GETKEYS ACL DRYRUN a AUTH b", "COMMAND GETKEYS ACL DRYRUN a AUTH (redacted)"),
            ("COMMAND GETKEYS MIGRATE h AUTH b", "COMMAND GETKEYS MIGRATE h AUTH (redacted)"),
        ] {
            assert_eq!(shown(line), expected);
        }
    }

    /// The expected texts are those of Redis 7.0.
    #[test]
    fn long_commands_are_shortened() {
        let words = |count| vec!["k"; count].join(" ");
        assert_eq!(shown(&words(32)), words(32));
        assert_eq!(shown(&words(40)), words(31) + " ... (9 more arguments)");
        let letters = |count| "x".repeat(count);
        assert_eq!(shown(&letters(128)), letters(128));
        assert_eq!(shown(&letters(130)), letters(128) + "... (2 more bytes)");
    }
}
