//! Formats commands for display: redacts passwords and truncates long arguments.

use std::borrow::Cow;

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
pub(crate) fn secrets_left_out(args: Args<'_>) -> impl ExactSizeIterator<Item = &[u8]> {
    let is = |word: &[u8], name: &[u8]| word.eq_ignore_ascii_case(name);
    let name = args.name().unwrap_or_default();
    let (is_auth, is_hello, is_config) =
        (is(name, b"auth"), is(name, b"hello"), is(name, b"config"));
    // As in Redis, `ACL SETUSER` hides even the user's name.
    let is_rules = is(name, b"acl") && args.get(1).is_some_and(|verb| is(verb, b"setuser"));
    let mut secrets = if is_auth { usize::MAX } else { 0 };
    args.iter().enumerate().map(move |(at, word)| {
        if at == 0 {
            return word;
        }
        if secrets > 0 || (is_rules && at > 1) {
            secrets = secrets.saturating_sub(1);
            return REDACTED;
        }
        if is_hello && is(word, b"auth") {
            secrets = 2;
        } else if is_config && at % 2 == 0 && is_secret_setting(word) {
            secrets = 1;
        }
        word
    })
}

fn is_secret_setting(name: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_SETTINGS.iter().any(|part| name.windows(part.len()).any(|window| window == *part))
}

/// A command as `SLOWLOG` shows it.
pub(crate) fn shortened(args: Args<'_>) -> ArgsBuf {
    let mut shown = ArgsBuf::new();
    let more = args.len().saturating_sub(ARGUMENTS_MAX);
    // The last argument shown gives the number of omitted ones.
    let count = if more > 0 { ARGUMENTS_MAX - 1 } else { args.len() };
    for word in secrets_left_out(args).take(count) {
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
        ] {
            assert_eq!(shown(line), expected);
        }
    }

    /// As Redis 7.0 shows them.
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
