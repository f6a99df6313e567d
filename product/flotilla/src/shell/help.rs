//! The shell's help, tab completion and argument hints, all derived from the command table.
//!
//! The shell answers from the table in this binary, and asks no node. So `help` needs no
//! connection. A *container* is a command with subcommands, such as `CONFIG`.

use std::borrow::Cow;
use std::fmt::Write as _;

use flotilla_kv::command::{Spec, all, find};
use rustyline::completion::Completer;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};

/// Returns the help text if the line begins with `help` or `?`.
pub(super) fn asked(args: &[Vec<u8>]) -> Option<String> {
    let (name, words) = args.split_first()?;
    if !name.eq_ignore_ascii_case(b"help") && name != b"?" {
        return None;
    }
    Some(match words {
        [] => overview(),
        [word, rest @ ..] => described(word, rest.first()).unwrap_or_else(|| {
            let word = String::from_utf8_lossy(word);
            format!("there is no command '{word}'; 'help' lists them")
        }),
    })
}

/// Every command, by group.
fn overview() -> String {
    let mut text = String::from("help COMMAND describes one, Tab completes, exit ends.\n");
    let mut family = None;
    for spec in all() {
        if family.replace(spec.family) != Some(spec.family) {
            let group = spec.family.name();
            write!(text, "\n{group}:").expect("a string takes everything");
        }
        write!(text, " {}", spec.name.to_ascii_uppercase()).expect("a string takes everything");
    }
    text
}

/// Describes a command, one subcommand (`verb`), or all subcommands of a container. Returns `None`
/// for an unknown name.
fn described(name: &[u8], verb: Option<&Vec<u8>>) -> Option<String> {
    let spec = find(name)?;
    let spec = match verb {
        Some(verb) => spec.subcommand(verb)?,
        None => spec,
    };
    let lines = |spec: &Spec| {
        let mut text = format!("{}\n  {}", usage(spec), spec.summary);
        if !spec.difference.is_empty() {
            write!(text, "\n  Unlike Redis: {}", spec.difference)
                .expect("a string takes everything");
        }
        text
    };
    let parts: Vec<String> = if spec.subcommands.is_empty() {
        vec![lines(spec)]
    } else {
        spec.subcommands.iter().map(lines).collect()
    };
    Some(parts.join("\n"))
}

/// The command's name and its syntax. The table writes a subcommand as `config|get`.
fn usage(spec: &Spec) -> String {
    let name = spec.name.replace('|', " ").to_ascii_uppercase();
    format!("{name} {}", spec.syntax).trim_end().to_owned()
}

/// Provides completion and hints to the line editor.
pub(super) struct Assistant;

impl Helper for Assistant {}
impl Highlighter for Assistant {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        // Grey, and then the terminal's own colour again.
        Cow::Owned(format!("\x1b[90m{hint}\x1b[0m"))
    }
}
impl Validator for Assistant {}

impl Completer for Assistant {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(completed(&line[..position]))
    }
}

impl Hinter for Assistant {
    type Hint = String;

    fn hint(&self, line: &str, position: usize, _: &Context<'_>) -> Option<String> {
        if position < line.len() { None } else { hint(line) }
    }
}

/// Returns the start of the line's last word, and the command or subcommand names that complete it.
fn completed(line: &str) -> (usize, Vec<String>) {
    let start = line.rfind(' ').map_or(0, |blank| blank + 1);
    let (before, word) = line.split_at(start);
    let words: Vec<&str> = before.split_whitespace().collect();
    let names: Vec<&'static str> = match words.as_slice() {
        [] => all().map(|spec| spec.name).chain(["help", "exit"]).collect(),
        [first] if first.eq_ignore_ascii_case("help") => all().map(|spec| spec.name).collect(),
        [container] => find(container.as_bytes())
            .map_or_default(|spec| spec.subcommands.iter().map(Spec::verb).collect()),
        _ => Vec::new(),
    };
    // A completion keeps the case that the user has begun with; an empty word gets upper case.
    let is_upper = word.chars().all(char::is_uppercase);
    let fits =
        |name: &&str| name.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
    let cased = |name: &str| {
        if is_upper { name.to_ascii_uppercase() } else { name.to_owned() }
    };
    (start, names.into_iter().filter(fits).map(cased).collect())
}

/// Returns the argument syntax if the line holds only a command's name and a space.
fn hint(line: &str) -> Option<String> {
    let name = line.strip_suffix(' ')?;
    let words: Vec<&str> = name.split_whitespace().collect();
    let spec = match words.as_slice() {
        [name] => find(name.as_bytes()),
        [container, verb] => find(container.as_bytes())?.subcommand(verb.as_bytes()),
        _ => None,
    }?;
    (!spec.syntax.is_empty()).then(|| spec.syntax.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn help(line: &str) -> Option<String> {
        asked(&line.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>())
    }

    #[test]
    fn help_is_of_the_table() {
        assert_eq!(help("get a"), None);
        let all = help("help").expect("it is asked for");
        assert!(all.contains("string:") && all.contains(" GETRANGE"), "{all}");
        let one = help("HELP getrange").expect("it is asked for");
        assert!(one.starts_with("GETRANGE key start end\n  "), "{one}");
        assert!(help("? client").expect("it is asked for").contains("CLIENT SETNAME "));
        assert!(help("help client id").expect("it is asked for").starts_with("CLIENT ID\n"));
        assert!(help("help nosuch").expect("it is asked for").contains("no command 'nosuch'"));
    }

    #[test]
    fn names_are_completed_in_the_case_they_were_begun() {
        assert_eq!(completed("getr"), (0, vec!["getrange".to_owned()]));
        assert_eq!(completed("GETR"), (0, vec!["GETRANGE".to_owned()]));
        assert_eq!(completed("client geta"), (7, vec![]));
        assert_eq!(completed("client getn"), (7, vec!["getname".to_owned()]));
        assert_eq!(completed("help getr"), (5, vec!["getrange".to_owned()]));
        assert_eq!(completed("get ä").1, Vec::<String>::new());
        assert_eq!(completed("ä").1, Vec::<String>::new());
    }

    #[test]
    fn arguments_to_come_are_shown_behind_the_name() {
        assert_eq!(hint("getrange "), Some("key start end".to_owned()));
        assert_eq!(hint("client setname "), Some("connection-name".to_owned()));
        assert_eq!([hint("getrange"), hint("getrange k "), hint("ping2 ")], [None, None, None]);
    }
}
