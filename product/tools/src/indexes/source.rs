//! Asks a running server for its search indexes, their aliases, and whatever a cluster would lose.
//!
//! Servers before Redis 8.10 have no command that lists aliases, but `FT.INFO` tells the index of
//! one. So the caller passes *candidates*: all texts that a snapshot stores with the indexes, and
//! the names in the stream of commands.
//!
//! An import calls [`read`] after the server's snapshot, and `import --follow` again after each
//! change. An index that a cluster can't have is no error here: it becomes a sentence in [`Found`],
//! and the caller decides.

use anyhow::ensure;
use flotilla_cli::client::Client;
use flotilla_rdb::shown;
use flotilla_resp::Value;
use flotilla_search::{Definition, Synonyms};

use super::hidden_options::{self, is_temporary};
use super::{Indexes, Names, index_name_in, names_in};
use crate::patience::{Attempts, PATIENCE};

/// All that a server has told about its indexes.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) indexes: Indexes,
    /// A sentence on each index or part of one that a cluster can't have.
    pub(crate) unsupported: Vec<String>,
    /// The error of `FT._LIST`, unless the error means that the server has no search.
    pub(crate) refusal: Option<String>,
    /// Whether the server has an index whose definition it does not tell.
    pub(crate) is_incomplete: bool,
    /// Whether the aliases are only those among the candidates.
    pub(crate) has_guessed_aliases: bool,
}

/// Asks a server. Fails only if another attempt may succeed.
pub(crate) fn read(server: &mut Client, candidates: &Names) -> anyhow::Result<Found> {
    let list = ask(server, &[b"FT._LIST"])?;
    let mut found = Found { refusal: refusal_in(&list).map(str::to_owned), ..Found::default() };
    let names = names_in(&list);
    for name in &names {
        found.read_index(server, name)?;
    }
    if found.has_guessed_aliases {
        for alias in candidates.difference(&names) {
            let info = ask(server, &[b"FT.INFO", alias])?;
            if let Some(name) = index_name_in(&info)
                && found.indexes.definitions.contains_key(name)
            {
                found.indexes.aliases.insert(alias.clone(), name.to_vec());
            }
        }
    }
    Ok(found)
}

impl Found {
    /// Adds one index with its synonyms and aliases, or a sentence on why that is impossible.
    fn read_index(&mut self, server: &mut Client, name: &[u8]) -> anyhow::Result<()> {
        let index = format!("the index {}", shown(name));
        let mut info = ask(server, &[b"FT.INFO", name])?;
        let phonetics = hidden_options::add_phonetics(&mut info, |query| {
            ask(server, &[b"FT.EXPLAIN", name, query])
        })?;
        let synonyms = ask(server, &[b"FT.SYNDUMP", name])?;
        let aliases = ask(server, &[b"FT.ALIASLIST", name])?;
        let mut errors =
            [&info, &phonetics, &synonyms, &aliases].into_iter().filter_map(Value::as_error);
        if let Some(error) = errors.find(|error| !is_lasting(error)) {
            // A client may have dropped the index since the listing. Any other such error may pass.
            let is_dropped = !names_in(&ask(server, &[b"FT._LIST"])?).contains(name);
            ensure!(is_dropped, "{index} can't be read: {error}");
            return Ok(());
        }
        self.is_incomplete |= info.as_error().is_some();
        let mut definition = match definition_in(&info) {
            Ok(definition) => definition,
            Err(error) => {
                self.unsupported.push(format!("{index} can't be copied: {error}"));
                return Ok(());
            }
        };
        if let Some(error) = refusal_in(&phonetics) {
            self.unsupported.push(format!("{index} may have PHONETIC; FT.EXPLAIN fails: {error}"));
        }
        if let Some(error) = refusal_in(&synonyms) {
            self.unsupported.push(format!("{index} may have synonyms; FT.SYNDUMP fails: {error}"));
        } else if synonyms.as_error().is_none() {
            match Synonyms::from_dump(&synonyms) {
                Ok(synonyms) => definition = definition.with_synonyms(synonyms),
                Err(error) => {
                    self.unsupported
                        .push(format!("the synonyms of {index} can't be copied: {error}"));
                }
            }
        }
        self.indexes.definitions.insert(name.to_vec(), definition);
        self.has_guessed_aliases |= aliases.as_error().is_some();
        for alias in names_in(&aliases) {
            self.indexes.aliases.insert(alias, name.to_vec());
        }
        Ok(())
    }
}

/// Sends a command, and again while the reply is `BUSY`. An error would cost the caller its copy.
fn ask(server: &mut Client, words: &[&[u8]]) -> anyhow::Result<Value> {
    let attempts = Attempts::within(PATIENCE);
    loop {
        let reply = server.command(words)?;
        let is_busy = reply.as_error().is_some_and(|error| error.starts_with("BUSY "));
        if !is_busy || !attempts.await_next() {
            return Ok(reply);
        }
    }
}

/// The error in a reply, unless the error means that the server lacks the command.
fn refusal_in(reply: &Value) -> Option<&str> {
    reply.as_error().filter(|error| !lacks_command(error))
}

/// Whether an error means that the server has no such command. A Flotilla cluster names the feature
/// level that it would need.
fn lacks_command(error: &str) -> bool {
    error.contains("unknown command") || error.contains("feature level")
}

/// Whether only the server's operator can end an error.
fn is_lasting(error: &str) -> bool {
    lacks_command(error) || error.starts_with("NOPERM") || error.starts_with("OOM")
}

/// The definition in a reply to `FT.INFO`.
fn definition_in(info: &Value) -> Result<Definition, String> {
    if let Some(error) = info.as_error() {
        return Err(format!("FT.INFO fails: {error}"));
    }
    let definition = Definition::from_info(info).map_err(|error| error.to_string())?;
    if is_temporary(info) {
        return Err(
            "it is TEMPORARY, unless the source runs with NOGC. Indexes don't expire here, \
                    so create a lasting one yourself"
                .to_owned(),
        );
    }
    Ok(definition)
}

#[cfg(test)]
mod tests {
    use flotilla_cli::login::Login;

    use super::*;
    use crate::mock;

    #[test]
    fn busy_source_is_asked_again() {
        let mut busy = 0..2;
        let address = mock::start(move |name| match name {
            b"FT._LIST" if busy.next().is_some() => "-BUSY a script is running",
            b"FT._LIST" => "*0",
            _ => "+OK",
        });
        let mut server = Login::default().connect(&address, PATIENCE).expect("it listens");
        let found = read(&mut server, &Names::new()).expect("the server answers");
        assert_eq!(found.refusal, None);
    }

    /// Reads the index `i` from a server that describes it as RediSearch does. That index has the
    /// text fields `a` and `b`, and `FT.EXPLAIN` gets the `plans` in turn.
    fn read_from_redis(statistics: &str, plans: &'static [&str]) -> Found {
        let list = |items: &[&str]| format!("*{}\r\n{}", items.len(), items.join("\r\n"));
        let words = |text: &str| {
            let count = text.split(' ').count();
            format!("*{count}\r\n+{}", text.replace(' ', "\r\n+"))
        };
        let text_field = |name| words(&format!("identifier {name} attribute {name} type TEXT"));
        let info = list(&[
            "+index_options",
            "*0",
            "+index_definition",
            &list(&["+prefixes", "*0"]),
            "+attributes",
            &list(&[&text_field("a"), &text_field("b")]),
            statistics,
            "*0",
            "+cursor_stats",
            "*0",
        ]);
        let mut plans = plans.iter();
        let address = mock::start(move |name| match name {
            b"FT._LIST" => words("i"),
            b"FT.INFO" => info.clone(),
            b"FT.EXPLAIN" => (*plans.next().expect("each field is tried once")).to_owned(),
            _ => "*0".to_owned(),
        });
        let mut server = Login::default().connect(&address, PATIENCE).expect("it listens");
        read(&mut server, &Names::new()).expect("the server answers")
    }

    #[test]
    fn phonetic_field_of_redis_keeps_its_option() {
        let found = read_from_redis("+gc_stats", &["-field does not support phonetics", "+UNION"]);
        let lines = found.indexes.command_lines();
        assert!(lines[0].ends_with("SCHEMA a AS a TEXT b AS b TEXT PHONETIC dm:en"), "{lines:?}");
        assert_eq!(found.unsupported, [""; 0]);
    }

    #[test]
    fn index_whose_phonetic_fields_are_unknown_is_a_loss() {
        let found = read_from_redis("+gc_stats", &["-NOPERM no right"]);
        assert!(
            found.unsupported.concat().contains("may have PHONETIC"),
            "{:?}",
            found.unsupported
        );
    }

    #[test]
    fn score_that_redis_does_not_show_is_zero() {
        let lines = read_from_redis("+gc_stats", &["+UNION"; 2]).indexes.command_lines();
        assert!(lines[0].contains(" SCORE 0 "), "{lines:?}");
    }

    #[test]
    fn temporary_index_is_a_loss() {
        let found = read_from_redis("+dialect_stats", &["+UNION"; 2]);
        assert!(found.unsupported.concat().contains("TEMPORARY"), "{:?}", found.unsupported);
    }

    #[test]
    fn refusal_of_a_source_differs_from_a_source_without_search() {
        let refusal = Value::Error("NOPERM no right".into());
        assert_eq!(refusal_in(&refusal), Some("NOPERM no right"));
        assert_eq!(definition_in(&refusal), Err("FT.INFO fails: NOPERM no right".to_owned()));
        assert_eq!(refusal_in(&Value::Error("ERR unknown command 'FT._LIST'".into())), None);
    }
}
