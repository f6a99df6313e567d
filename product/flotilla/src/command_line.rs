//! Normalizes a command line into the form that the parser accepts.
//!
//! Flags may come before the subcommand and after the command of `shell`, and the node may be given
//! as for `redis-cli`. A command is never sent to the default node if its arguments seem to name
//! another node.
//!
//! `settings.rs` calls [`normalized`] before `clap` sees the words. `verb` is the definition of a
//! subcommand, and a *word* is one argument of the process.
//!
//! The hard case is `shell`, whose Redis command may have arguments that look like flags. After the
//! command, a word such as `--at` or `-p`:
//!
//! | is | and so |
//! |---|---|
//! | a long flag of `shell` with a value, not given in front | moves in front of the command |
//! | doubtful, as in `FLUSHALL -p 7002` | is an error, and nothing is sent |
//! | anything else | stays an argument of the command |

use std::collections::VecDeque;
use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Arg, Command, Error};
use flotilla_tools::address::{Url, is_like_address};

/// The flags that name a node as `redis-cli` does; they are translated into `--at`.
const NODE_FLAGS: [&str; 5] = ["-h", "--host", "-p", "--port", "-u"];
/// The default host for `-p` and the default port for `-h`: the first node of `flotilla up`.
const DEFAULT_HOST: &str = "127.0.0.1";
const DEFAULT_PORT: &str = "7001";

type Words = VecDeque<OsString>;

/// Returns the words with the subcommand first, with `--at` in place of `-h`, `-p` and `-u`, and
/// with `--` between the flags of `shell` and its command.
pub(crate) fn normalized(program: &Command, words: Vec<OsString>) -> Result<Vec<OsString>, Error> {
    // Without a subcommand, the parser reports the error or prints the help.
    let Some((position, verb)) = find_verb(program, &words) else { return Ok(words) };
    let mut rest = Words::from(words);
    let name = rest.remove(position);
    // The program's name, and then the subcommand.
    let mut line: Vec<OsString> = rest.pop_front().into_iter().chain(name).collect();
    if !asks_nodes(verb) {
        line.extend(rest);
        return Ok(line);
    }
    let position_of_at = rest.iter().position(|it| name_of(text(it)) == "--at");
    let count = rest.len();
    let mut flags = take_flags(verb, &mut rest)?;
    // `take_flags` has consumed the first `count - rest.len()` words, those in front of the
    // command.
    let has_at_in_front = position_of_at.is_some_and(|position| position < count - rest.len());
    // Words remain only for `shell`, or from a `--` on. After the user's own `--`, no word is a
    // flag.
    if rest.front().is_some_and(|word| word != "--") {
        take_trailing_flags(verb, &mut rest, &mut flags, has_at_in_front)?;
        rest.push_front("--".into());
    }
    line.extend(flags.into_iter().chain(rest));
    Ok(line)
}

/// Whether a subcommand is a client of a cluster.
pub(crate) fn asks_nodes(verb: &Command) -> bool {
    flag_of(verb, "--at").is_some()
}

/// Finds the subcommand and its position: the first word, or the first word after that subcommand's
/// flags. So a flag's value is not taken for a subcommand, as in `--user status shell`.
fn find_verb<'a>(program: &'a Command, words: &[OsString]) -> Option<(usize, &'a Command)> {
    (1..words.len()).find_map(|position| {
        let verb = program.find_subcommand(&words[position])?;
        let mut next = 1;
        while next < position && text(&words[next]).starts_with('-') {
            next += 1 + usize::from(takes_value(verb, text(&words[next])));
        }
        (next == position).then_some((position, verb))
    })
}

/// Takes the words up to `--` or up to the command of `shell`, and translates `redis-cli` flags.
fn take_flags(verb: &Command, rest: &mut Words) -> Result<Vec<OsString>, Error> {
    let mut flags = Vec::new();
    let mut host = None;
    let mut port = None;
    let is_command = |word: &str| verb.get_name() == "shell" && !word.starts_with('-');
    while let Some(word) = rest.pop_front_if(|word| word != "--" && !is_command(text(word))) {
        // Without a host, `-h` asks for help.
        let is_help = word == "-h" && rest.front().is_none_or(|next| text(next).starts_with('-'));
        let value = rest.pop_front_if(|_| takes_value(verb, text(&word)) && !is_help);
        match (text(&word), value.as_ref().map(text)) {
            ("-h" | "--host", Some(value)) => host = Some(value.to_owned()),
            ("-p" | "--port", Some(value)) => port = Some(value.to_owned()),
            ("-u", Some(url)) => flags.extend(flags_of_url(verb, url)?),
            ("--at", Some(url)) if url.starts_with("redis://") || url.starts_with("rediss://") => {
                flags.extend(flags_of_url(verb, url)?);
            }
            _ => flags.extend([word].into_iter().chain(value)),
        }
    }
    if host.is_some() || port.is_some() {
        let host = host.as_deref().unwrap_or(DEFAULT_HOST);
        let port = port.as_deref().unwrap_or(DEFAULT_PORT);
        if port.parse::<u16>().is_err() {
            return Err(refusal(&format!("invalid port '{port}': -p takes a number such as 7001")));
        }
        let is_ipv6 = host.parse::<std::net::Ipv6Addr>().is_ok();
        let address = if is_ipv6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        flags.push(format!("--at={address}").into());
    }
    Ok(flags)
}

/// Moves flags that follow the command of `shell` into `flags`. Other words remain arguments of the
/// command. Fails if such a word seems to name a node and no `--at` precedes the command.
fn take_trailing_flags(
    verb: &Command,
    command: &mut Words,
    flags: &mut Vec<OsString>,
    has_at_in_front: bool,
) -> Result<(), Error> {
    let is_in_front = |name: &str| flags.iter().any(|flag| name_of(text(flag)) == name);
    let mut rest = std::mem::take(command);
    let mut trailing = Words::new();
    while let Some(word) = rest.pop_front() {
        let name = name_of(text(&word));
        let attached = text(&word).split_once('=');
        let value = attached.map(|(_, value)| value).or(rest.front().map(text));
        // A word that is no flag, or has no value behind it, can't name a node.
        let Some(value) = value.filter(|_| is_like_flag(name)) else {
            command.push_back(word);
            continue;
        };
        // Only a flag's own long name counts, and no alias or short name.
        let is_own = flag_of(verb, name).is_some_and(|flag| {
            flag.get_short().is_none() && flag.get_long() == name.strip_prefix("--")
        });
        if is_own && takes_value(verb, name) && !is_in_front(name) {
            let value = rest.pop_front_if(|_| attached.is_none());
            trailing.extend([word].into_iter().chain(value));
            continue;
        }
        // After an `--at` in front, only a second `--at` can mean another node.
        let is_doubtful = if has_at_in_front {
            name == "--at" && is_like_address(value)
        } else {
            takes_value(verb, name) || is_like_address(value)
        };
        if is_doubtful {
            return Err(refusal(&format!(
                "nothing was sent: '{name}' after the command could be a flag or an argument. Put \
                 flags before the command, or '--' before a command whose arguments look like \
                 flags"
            )));
        }
        command.push_back(word);
    }
    flags.extend(take_flags(verb, &mut trailing)?);
    Ok(())
}

/// Translates a URL into flags.
fn flags_of_url(verb: &Command, url: &str) -> Result<Vec<OsString>, Error> {
    let Some(url) = Url::parse(url) else {
        return Err(refusal("-u takes a URL such as redis://USER:PASSWORD@HOST:PORT/DATABASE"));
    };
    // All subcommands except `shell` apply to all databases.
    let database = if flag_of(verb, "--db").is_some() { url.database } else { String::new() };
    let parts = [("at", url.address), ("user", url.user), ("pass", url.password), ("db", database)];
    let given = parts.into_iter().filter(|(_, value)| !value.is_empty());
    let flags = given.map(|(name, value)| format!("--{name}={value}"));
    let tls = url.has_tls.then(|| "--tls".to_owned());
    Ok(flags.chain(tls).map(OsString::from).collect())
}

/// Looks up a flag such as `--at` or `-n` among a subcommand's arguments.
fn flag_of<'a>(verb: &'a Command, word: &str) -> Option<&'a Arg> {
    verb.get_arguments().find(|arg| match word.strip_prefix("--") {
        Some(long) => {
            arg.get_long() == Some(long)
                || arg.get_all_aliases().is_some_and(|it| it.contains(&long))
        }
        None => arg.get_short().is_some_and(|short| word == format!("-{short}")),
    })
}

/// Whether `word` is a flag that takes the next word as its value.
fn takes_value(verb: &Command, word: &str) -> bool {
    let needs_value = |arg: &Arg| {
        arg.get_action().takes_values() && arg.get_num_args().is_none_or(|it| it.min_values() > 0)
    };
    flag_of(verb, word).map_or(NODE_FLAGS.contains(&word) && asks_nodes(verb), needs_value)
}

/// Returns the name of a flag: `--at` for `--at=db1:7000`.
fn name_of(word: &str) -> &str {
    word.split_once('=').map_or(word, |(name, _)| name)
}

/// Whether a word looks like a flag. Numbers such as `-1` and `-inf` do not.
fn is_like_flag(word: &str) -> bool {
    let letters = word.trim_start_matches('-');
    word.starts_with('-')
        && letters.starts_with(char::is_alphabetic)
        && word.parse::<f64>().is_err()
}

/// Treats a word that is not UTF-8 as empty, since such a word can't be a flag.
fn text(word: &OsString) -> &str {
    word.to_str().unwrap_or_default()
}

fn refusal(text: &str) -> Error {
    Error::raw(ErrorKind::ValueValidation, format!("{text}\n"))
}

#[cfg(test)]
mod tests {
    use crate::arguments::{Arguments, Verb};
    use crate::settings::arguments;

    fn parsed(line: &str) -> Result<Arguments, String> {
        let words = ["flotilla"].into_iter().chain(line.split(' ')).map(Into::into);
        arguments(words, |_| None).map_err(|error| error.to_string())
    }

    /// The node, database and command that a command line selects.
    fn sent(line: &str) -> Result<String, String> {
        let Verb::Shell(shell) = parsed(line)?.verb else { panic!("{line} is no shell") };
        let command = shell.command.join(" ".as_ref());
        Ok(format!("{}/{} {}", shell.at, shell.database.unwrap_or(0), command.display()))
    }

    #[test]
    fn the_node_is_named_anywhere_and_as_for_redis_cli() {
        for (line, expected) in [
            ("shell DEL k --at other:7999", "other:7999/0 DEL k"),
            ("shell DEL --at=other:7999 k", "other:7999/0 DEL k"),
            ("shell --user u DEL k --at other:7999 --password-file p", "other:7999/0 DEL k"),
            ("--at other:7999 shell DEL k", "other:7999/0 DEL k"),
            ("--user shell -p 7002 shell GET k", "127.0.0.1:7002/0 GET k"),
            ("shell -h other -p 7999 -n 3 -a -secret GET k", "other:7999/3 GET k"),
            ("shell -h ::1 GET k", "[::1]:7001/0 GET k"),
            ("shell -u redis://u:p%40ss@other:7999/2 GET k", "other:7999/2 GET k"),
            ("shell GET k --at redis://other", "other:6379/0 GET k"),
        ] {
            assert_eq!(sent(line).as_deref(), Ok(expected), "{line}");
        }
        let Ok(Arguments { verb: Verb::Status(status) }) = parsed("--wait status -p 7002") else {
            panic!("it is status");
        };
        assert_eq!((status.contact.at.as_str(), status.wait), ("127.0.0.1:7002", Some(60)));
    }

    #[test]
    fn arguments_may_look_like_flags() {
        for (flags, command) in [
            ("", "INCRBY k -1"),
            ("", "ZADD k -inf user:1"),
            ("", "SET k --at"),
            ("", "SET k --verbose EX 5"),
            ("", "RPUSH k -- --help"),
            ("-- ", "RPUSH k --at other:7999 --user u -p 7002"),
            ("--at 127.0.0.1:7001 ", "RPUSH k -p 7002 -n 3 --at noon"),
            ("--at=127.0.0.1:7001 ", "RPUSH k -h other"),
        ] {
            let line = format!("shell {flags}{command}");
            assert_eq!(sent(&line), Ok(format!("127.0.0.1:7001/0 {command}")));
        }
    }

    #[test]
    fn a_doubtful_line_sends_nothing() {
        for (line, expected) in [
            ("shell DEL k -p 7002", "'-p' after the command"),
            ("shell -p 7002 DEL k -n 3", "'-n' after the command"),
            ("shell DEL k --att other:7999", "'--att' after the command"),
            ("shell --at one:7999 DEL k --at other:7999", "'--at' after the command"),
            ("shell --att other:7999 DEL k", "a similar argument exists: '--at'"),
            ("shell --at one:7999 -p 7002 DEL k", "cannot be used multiple times"),
            ("shell -p DEL k", "invalid port 'DEL'"),
            ("shell -u other:7999 DEL k", "-u takes a URL"),
            ("shell -h", "Usage:"),
        ] {
            let told = sent(line).expect_err(line);
            assert!(told.contains(expected), "{line}: {told}");
        }
    }
}
