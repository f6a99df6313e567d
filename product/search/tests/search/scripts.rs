//! Runs `tests/scripts` on one index with three shards, and checks each reply with the matcher.
//!
//! Commands are those of Redis. `find QUERY [OPTION…]` shows only the keys, in dialect 2.

use flotilla_golden::Command;
use flotilla_resp::{Value, parse_value};
use flotilla_search::{Definition, Error, Grammar, Synonyms, Verb};

use crate::laws::{Cluster, HASHES, Stored, definition, slices, word, words};

const SHARDS: u64 = 3;

#[test]
fn scripts_give_their_output() {
    flotilla_golden::run(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts"), || {
        let mut session =
            Session { cluster: Cluster::new(&definition(HASHES), SHARDS), resp3: false };
        move |command: &Command| session.run(command).map_err(|error| error.reply_text())
    });
}

struct Session {
    cluster: Cluster,
    resp3: bool,
}

impl Session {
    fn run(&mut self, command: &Command) -> Result<String, Error> {
        let all: Vec<_> = command.arguments.iter().map(|it| word(it)).collect();
        let (first, rest) = all.split_first().expect("a command has an argument");
        match command.name.as_str() {
            "HELLO" => self.resp3 = first == b"3",
            "HSET" => self.cluster.put(first, Stored::Hash(rest.to_vec())),
            "JSON.SET" => self.cluster.put(first, Stored::Json(rest[1].clone())),
            "FT.CREATE" => self.define(&Definition::parse(&slices(rest))?)?,
            "FT.ALTER" => {
                self.define(
                    &self.cluster.shards[0].definition().alter(Grammar::Current, &slices(rest))?,
                )?;
            }
            "FT.SYNUPDATE" => {
                let updated = self.cluster.shards[0].definition().update_synonyms(&slices(rest))?;
                self.cluster.shards.iter_mut().for_each(|shard| shard.redefine(&updated));
            }
            "FT.SYNDUMP" => {
                let mut dump = Vec::new();
                self.cluster.shards[0].definition().synonyms().dump(&mut dump);
                return Ok(shown(&dump));
            }
            "FT.SEARCH" => return self.ask(Verb::Search, &all),
            "FT.AGGREGATE" => return self.ask(Verb::Aggregate, &all),
            "FT.HYBRID" => return self.ask(Verb::Hybrid, &all),
            "FT.TAGVALS" => return self.ask(Verb::TagValues, &all),
            "FT.INFO" => return self.ask(Verb::Info, &all),
            "find" => {
                let search = [&words("i"), &all[..1], &words("NOCONTENT DIALECT 2"), rest].concat();
                return Ok(format!(
                    "{} → {}",
                    command.arguments[0],
                    self.ask(Verb::Search, &search)?
                ));
            }
            other => panic!("no command {other}"),
        }
        Ok(String::new())
    }

    fn define(&mut self, definition: &Definition) -> Result<(), Error> {
        self.cluster = self.cluster.rebuilt(definition, SHARDS);
        let info = self.cluster.reply(&self.cluster.request(Verb::Info, &words("i"))?, false)?;
        assert_eq!(
            Definition::from_info(&parsed(&info)),
            Ok(definition.with_synonyms(Synonyms::default()))
        );
        Ok(())
    }

    fn ask(&self, verb: Verb, words: &[Vec<u8>]) -> Result<String, Error> {
        let request = self.cluster.request(verb, words)?;
        let reply = shown(&self.cluster.reply(&request, self.resp3)?);
        assert_eq!(reply, shown(&self.cluster.expected(&request, self.resp3)?));
        Ok(reply)
    }
}

/// A reply in one line, without the sizes in `FT.INFO`.
pub(crate) fn shown(reply: &[u8]) -> String {
    let mut words: Vec<_> = drawn(&parsed(reply)).split(' ').map(str::to_owned).collect();
    for position in 1..words.len() {
        let name = words[position - 1].as_str();
        let is_size = ["_mb", "_avg"].iter().any(|suffix| name.ends_with(suffix));
        if is_size || ["num_terms", "num_records"].contains(&name) {
            words[position] = "…".into();
        }
    }
    words.join(" ")
}

fn parsed(reply: &[u8]) -> Value {
    let (value, length) = parse_value(reply).expect("well formed").expect("complete");
    assert_eq!(length, reply.len());
    value
}

fn drawn(value: &Value) -> String {
    let list = |values: &[Value]| values.iter().map(drawn).collect::<Vec<_>>().join(" ");
    match value {
        Value::Array(values) => format!("[{}]", list(values)),
        Value::Set(values) => format!("~[{}]", list(values)),
        Value::Map(pairs) => {
            format!(
                "{{{}}}",
                list(&pairs.iter().cloned().flat_map(<[_; 2]>::from).collect::<Vec<_>>())
            )
        }
        Value::Integer(integer) => format!(":{integer}"),
        Value::Double(double) => format!(",{double}"),
        Value::Null => "nil".into(),
        _ => match value.as_bytes().expect("a string") {
            [] => "''".into(),
            bytes => bytes.escape_ascii().to_string().replace("\\\"", "\""),
        },
    }
}
