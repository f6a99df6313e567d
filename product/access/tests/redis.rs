//! The same rules and requests beside a real Redis 7.0.
//!
//! It describes what commands a user may run by categories that it finds itself, in any order. So
//! that is compared by having it read our description.

mod rules;

use std::cell::RefCell;

use flotilla_access::{User, Users};
use flotilla_kv::ArgsBuf;
use flotilla_kv::command::resolve;
use flotilla_resp::Value;
use flotilla_testkit::RedisServer;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

/// The requests that users attempt.
const REQUESTS: [&str; 24] = [
    "get a1",
    "get b1",
    "get c",
    "set a1 x",
    "set a1 x get",
    "set b1 x",
    "mget a1 b1 c",
    "del a1 c",
    "exists a1",
    "sinterstore a1 b1",
    "bitfield a1 get u8 0",
    "keys *",
    "publish a1 x",
    "subscribe b a1",
    "psubscribe a*",
    "psubscribe c",
    "unsubscribe c",
    "config get maxmemory",
    "config set maxmemory 0",
    "client id",
    "select 0",
    "select 1",
    "ping",
    "reset",
];

struct Redis(RedisServer);

impl Redis {
    fn ask(&mut self, words: &[&[u8]]) -> Value {
        self.0.wire.ask(words).expect("the server answers")
    }

    fn ask_about(&mut self, verb: &str, name: &str, words: &[&[u8]]) -> Value {
        let request = [&[b"ACL", verb.as_bytes(), name.as_bytes()], words].concat();
        self.ask(&request)
    }
}

/// The reply to `ACL SETUSER`, of which the rule that it repeats is without passwords, as ours is.
fn outcome(reply: Value) -> String {
    let text = match reply {
        Value::Error(text) | Value::Simple(text) => text,
        other => panic!("{other:?}"),
    };
    let Some((before, rest)) = text.split_once(" '") else { return text };
    let (rule, behind) = rest.split_once('\'').expect("a quote is closed");
    let words = rule.split(' ').map(|word| {
        let bare = word.strip_prefix('(').unwrap_or(word);
        if bare.starts_with(char::is_alphabetic) {
            return format!("{}(redacted)", &word[..word.len() - bare.len()]);
        }
        match word.find(['<', '>', '#', '!']) {
            Some(at) if at + 1 < word.len() => format!("{}(redacted)", &word[..=at]),
            _ => word.to_owned(),
        }
    });
    format!("{before} '{}'{behind}", words.collect::<Vec<_>>().join(" "))
}

/// Fields of `ACL GETUSER` but `commands`, for the user itself and for its selectors.
fn without_commands(reply: Value) -> Value {
    match reply {
        Value::Map(fields) => {
            let is_other = |(name, _): &(Value, Value)| *name != Value::Bulk(b"commands".into());
            let fields = fields.into_iter().filter(is_other);
            Value::Map(fields.map(|(name, value)| (name, without_commands(value))).collect())
        }
        Value::Array(values) => Value::Array(values.into_iter().map(without_commands).collect()),
        other => other,
    }
}

/// The same reply with the words of each rule about commands in order.
fn with_sorted_commands(reply: Value) -> Value {
    match reply {
        Value::Map(fields) => {
            let fields = fields.into_iter().map(|(name, value)| match value {
                Value::Bulk(rules) if name == Value::Bulk(b"commands".into()) => {
                    let mut words: Vec<&[u8]> = rules.split(|byte| *byte == b' ').collect();
                    words.sort_unstable();
                    (name, Value::Bulk(words.join(&b' ')))
                }
                other => (name, with_sorted_commands(other)),
            });
            Value::Map(fields.collect())
        }
        Value::Array(all) => Value::Array(all.into_iter().map(with_sorted_commands).collect()),
        other => other,
    }
}

/// Returns the `ACL GETUSER` reply for our user, without its commands.
fn described(user: &User) -> Value {
    let text = |text: &[u8]| Value::Bulk(text.to_vec());
    let description = user.description();
    let permissions = |it: &flotilla_access::SelectorDescription| {
        vec![(text(b"keys"), text(&it.keys)), (text(b"channels"), text(&it.channels))]
    };
    let flags = description.flags.iter().map(|flag| text(flag.as_bytes())).collect();
    let passwords = description.passwords.iter().map(|digits| text(digits.as_bytes())).collect();
    let others = description.others.iter().map(|it| Value::Map(permissions(it))).collect();
    let mut fields =
        vec![(text(b"flags"), Value::Set(flags)), (text(b"passwords"), Value::Array(passwords))];
    fields.extend(permissions(&description.root));
    fields.push((text(b"selectors"), Value::Array(others)));
    Value::Map(fields)
}

/// Returns the `ACL DRYRUN` reply for our user.
fn tried(user: &User, words: &[&[u8]]) -> Value {
    let request = ArgsBuf::from_slices(words);
    let spec = resolve(request.as_args()).expect("a known command");
    match user.check(spec, request.as_args()) {
        Ok(()) => Value::Simple("OK".to_owned()),
        Err(denied) => {
            // Redis 7.0 does not name the user.
            let text = denied.dry_run(spec, request.as_args(), b"");
            Value::Bulk([b"This user", &text["User ".len()..]].concat())
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn rules_do_what_they_do_in_redis() {
    let mut redis = Redis(RedisServer::empty("redis-server"));
    redis.ask(&[b"HELLO", b"3"]);
    let redis = RefCell::new(redis);
    let config = ProptestConfig { cases: 500, failure_persistence: None, ..Default::default() };
    let outcome = TestRunner::new(config).run(&rules::requests(), |requests| {
        let mut redis = redis.borrow_mut();
        redis.ask(&[b"ACL", b"DELUSER", b"ann", b"twin"]);
        let mut users = Users::default();
        // Redis 7.0 forgets an open selector at the next "("; later versions don't.
        let opens_once = |rules: &Vec<String>| rules.iter().filter(|it| *it == "(").count() < 2;
        for rules in requests.into_iter().filter(opens_once) {
            let rules: Vec<&[u8]> = rules.iter().map(String::as_bytes).collect();
            let expected = outcome(redis.ask_about("SETUSER", "ann", &rules));
            let found = match users.changed(b"ann", rules.iter().copied()) {
                Ok(user) => {
                    users.set(user);
                    "OK".to_owned()
                }
                Err(error) => format!("ERR {error}"),
            };
            prop_assert_eq!(found, expected);
            let Some(user) = users.find(b"ann") else { continue };
            let expected = redis.ask_about("GETUSER", "ann", &[]);
            prop_assert_eq!(described(user), without_commands(expected.clone()));

            let rules = user.rules();
            let rules: Vec<&[u8]> = rules.split(|byte| *byte == b' ').collect();
            redis.ask(&[b"ACL", b"DELUSER", b"twin"]);
            prop_assert_eq!(outcome(redis.ask_about("SETUSER", "twin", &rules)), "OK");
            let twin = redis.ask_about("GETUSER", "twin", &[]);
            prop_assert_eq!(with_sorted_commands(twin), with_sorted_commands(expected));
        }
        let Some(user) = users.find(b"ann") else { return Ok(()) };
        for request in REQUESTS {
            let words: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
            let expected = redis.ask_about("DRYRUN", "ann", &words);
            prop_assert_eq!(tried(user, &words), expected, "{}", request);
        }
        Ok(())
    });
    outcome.unwrap_or_else(|error| panic!("{error}"));
}
