//! Scripts and their replies, byte for byte, as `redis-server` 7.0.15 gave them.
//!
//! Every file in `tests/replies` has a script on a line and its reply, indented, on the next. A
//! script behind `3:` comes from a client of RESP3; `\n` in a script that begins with `#` or `--`
//! is the end of a line.
//!
//! `level-2.txt` has replies of Redis 8.8, but for the version number. They count from feature
//! level 2 on, also where another file has the same script.

use std::collections::BTreeMap;
use std::fmt::Write;

use flotilla_lua::{Engine, Limits, Run};
use flotilla_resp::{Value, downgrade, encode};

const TOPICS: [&str; 10] = [
    "bit",
    "cjson",
    "cmsgpack",
    "conversions",
    "errors",
    "functions",
    "globals",
    "math",
    "redis",
    "struct",
];

#[test]
fn scripts_reply_as_in_redis() {
    let mut engine = Engine::new(Limits::default()).expect("an engine");
    let mut differences = String::new();
    let mut cases: BTreeMap<String, String> = TOPICS.into_iter().flat_map(read).collect();
    assert!(cases.len() > 250, "only {} scripts were found", cases.len());
    for level in [1, 2] {
        for (script, expected) in &cases {
            let found = reply(&mut engine, script, level);
            if found != *expected {
                writeln!(differences, "{level}: {script}\n  {expected}\n  {found}")
                    .expect("a string");
            }
        }
        cases.extend(read("level-2"));
    }
    assert!(differences.is_empty(), "level, script, reply of Redis, reply found:\n{differences}");
}

/// The scripts of a topic with their replies.
fn read(topic: &str) -> Vec<(String, String)> {
    let path = format!("{}/tests/replies/{topic}.txt", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).expect("the file of the topic");
    let lines: Vec<&str> = text.lines().filter(|line| !line.is_empty()).collect();
    lines.chunks(2).map(|pair| (pair[0].to_owned(), pair[1].trim_start().to_owned())).collect()
}

fn reply(engine: &mut Engine, line: &str, level: u8) -> String {
    let (is_resp3, script) = match line.strip_prefix("3:") {
        Some(script) => (true, script),
        None => (false, line),
    };
    let is_long = script.starts_with('#') || script.starts_with("--");
    let script = if is_long { script.replace("\\n", "\n") } else { script.to_owned() };
    let mut store = Store::default();
    let is_library = script.starts_with("#!lua name=mine");
    let (keys, args): ([&[u8]; 2], [&[u8]; 1]) = ([b"k1", b"k2"], [b"a1"]);
    let run = if is_library {
        let function = Some("f");
        Run {
            script: script.as_bytes(),
            function,
            keys: &keys,
            args: &args,
            level,
            ..Run::default()
        }
    } else {
        Run { script: script.as_bytes(), level, ..Run::default() }
    };
    let loaded =
        if is_library { engine.library(run.script, run.level).map(|_| ()) } else { Ok(()) };
    let value = match loaded {
        Ok(()) => engine.run(&run, &mut |command| {
            if command.is_question { Value::Boolean(true) } else { store.execute(command.args) }
        }),
        Err(text) => Value::Error(text),
    };
    let mut resp3 = Vec::new();
    encode::value(&mut resp3, &value);
    let mut out = Vec::new();
    if is_resp3 {
        out = resp3;
    } else {
        downgrade(&resp3, &mut out).expect("the reply is valid");
    }
    out.escape_ascii().to_string()
}

/// The few commands that the scripts call.
#[derive(Default)]
struct Store {
    strings: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Store {
    fn execute(&mut self, command: &[&[u8]]) -> Value {
        let bulk = |text: &[u8]| Value::Bulk(text.to_vec());
        let name = String::from_utf8_lossy(command[0]).to_lowercase();
        match (name.as_str(), &command[1..]) {
            ("ping", []) => Value::Simple("PONG".into()),
            ("ping", [text]) => bulk(text),
            ("set", [key, value]) => {
                self.strings.insert(key.to_vec(), value.to_vec());
                Value::Simple("OK".into())
            }
            ("get", [key]) => self.strings.get(*key).map_or(Value::Null, |text| bulk(text)),
            ("incr", [_]) => Value::Error("ERR value is not an integer or out of range".into()),
            ("hgetall", [_]) => Value::Map(vec![(bulk(b"f"), bulk(b"v"))]),
            ("smembers", [_]) => Value::Set(vec![bulk(b"a"), bulk(b"b")]),
            ("zscore", [_, _]) => Value::Double(1.5),
            ("get" | "incr" | "set" | "hgetall", _) => {
                Value::Error("ERR Wrong number of args calling Redis command from script".into())
            }
            _ => Value::Error("ERR Unknown Redis command called from script".into()),
        }
    }
}
