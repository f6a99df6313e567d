//! Adds to a refused restore the commands that take other points in time.
//!
//! A restore never picks another point in time by itself (`archive/choice.rs`). So its error
//! repeats the user's command line once for each offer, ready to paste. A password on the command
//! line is never repeated.

use std::fmt::Write as _;

use anyhow::anyhow;
use flotilla_server::utc;

use crate::archive::choice::{Refusal, Wanted};

/// The flags with a value that a command does not repeat: the point in time, and a password.
const LEFT_OUT: [&str; 4] = ["--time", "--before", "--pass", "-a"];

/// Appends a command for each offer of a [`Refusal`]. `words` are the refused command line, with
/// the program's name. Other errors stay as they are.
pub(super) fn with_commands(
    error: anyhow::Error,
    words: impl IntoIterator<Item = String>,
) -> anyhow::Error {
    let Some(Refusal { reason, offers }) = error.downcast_ref() else { return error };
    let command = without_moment(words);
    let mut text = format!("nothing was written: {reason}");
    for (description, wanted) in offers {
        let flag = match wanted {
            Wanted::Time(ms) => format!("--time {}", utc(*ms)),
            Wanted::Before(id) => format!("--before {id}"),
            _ => unreachable!("an offer is a fixed moment"),
        };
        _ = write!(text, "\nTo restore {description}:\n  {command} {flag}");
    }
    anyhow!(text)
}

/// The command line without its point in time and its password. A value may be the next word,
/// follow `=`, or be attached to `-a`.
fn without_moment(words: impl IntoIterator<Item = String>) -> String {
    let mut words = words.into_iter().skip(1);
    let mut kept = vec!["flotilla".to_owned()];
    while let Some(word) = words.next() {
        let flag = word.split('=').next().unwrap_or_default();
        if LEFT_OUT.contains(&word.as_str()) {
            words.next();
        } else if !LEFT_OUT.contains(&flag) && flag != "--before-flush" && !flag.starts_with("-a") {
            kept.push(quoted(word));
        }
    }
    kept.join(" ")
}

/// A word as a POSIX shell reads it, in quotes only if necessary.
fn quoted(word: String) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_./:,=".contains(letter);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word;
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_repeated_without_its_moment_and_its_password() {
        let words = "/bin/f restore --time 5 -a x -ax --pass=x --match a* --before-flush --replace";
        let command = without_moment(words.split(' ').map(str::to_owned));
        assert_eq!(command, "flotilla restore --match 'a*' --replace");
    }
}
