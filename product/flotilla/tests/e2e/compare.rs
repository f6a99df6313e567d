//! Random commands of all kinds on the same few keys, beside a real Redis: all replies are the
//! same, in both protocols.
//!
//! `FLOTILLA_COMPARED=5000000` asks so many, and `FLOTILLA_REDIS=FILE` another Redis than the one
//! that is installed. `FLOTILLA_REDIS_8=FILE` names the `redis-server` of version 8.8.

use flotilla_resp::{Value, encode_command};
use flotilla_sim::Random;

use crate::support::{Cluster, RedisServer, Wire};

mod grammar;

pub(crate) use grammar::BUSY_STREAM;
use grammar::{COMMANDS, FAR_STREAM, UNLIKE_REDIS_8, word};

/// Commands between two `FLUSHALL`.
const ROUND: usize = 60;
/// So many differences are enough to look at.
const DIFFERENCES_MAX: usize = 20;

/// Before version 8, Redis lets a group have read more entries than were ever added. Such a Redis
/// gets 0 in place of a positive `ENTRIESREAD`.
fn for_version(mut words: Vec<Vec<u8>>, version: &str) -> Vec<Vec<u8>> {
    if let [.., option, count] = &mut words[..]
        && version < "8"
        && option == b"ENTRIESREAD"
        && String::from_utf8_lossy(count).parse::<i64>().is_ok_and(|count| count > 0)
    {
        *count = b"0".to_vec();
    }
    words
}

/// A command by its line.
pub(crate) fn command(line: &str, random: &mut Random) -> Vec<Vec<u8>> {
    let (mut words, mut repeated) = (Vec::new(), None);
    let mut rest = line;
    while !rest.is_empty() {
        let part = if let Some(optional) = rest.strip_prefix('[') {
            let (part, behind) = optional.split_once(']').expect("a bracket is closed");
            rest = behind.trim_start();
            if random.chance(60) {
                continue;
            }
            part
        } else {
            let (part, behind) = rest.split_once(' ').unwrap_or((rest, ""));
            rest = behind;
            part
        };
        if part == "+" {
            repeated = Some(rest);
            continue;
        }
        let choices: Vec<&str> = part.split('|').collect();
        for word_or_kind in random.pick(&choices).split(' ') {
            let found = word(word_or_kind, random).unwrap_or(word_or_kind);
            words.push(found.as_bytes().to_vec());
        }
    }
    for _ in 0..repeated.map_or(0, |_| random.below(3)) {
        for kind in repeated.unwrap_or_default().split(' ') {
            words.push(word(kind, random).unwrap_or(kind).as_bytes().to_vec());
        }
    }
    words
}

/// A reply of which the order does not count.
fn sorted(reply: Value) -> Value {
    let key = |value: &Value| format!("{value:?}");
    match reply {
        Value::Array(mut elements) => {
            elements.sort_by_key(key);
            Value::Array(elements)
        }
        Value::Set(mut elements) => {
            elements.sort_by_key(key);
            Value::Set(elements)
        }
        Value::Map(mut pairs) => {
            pairs.sort_by_key(|(field, _)| key(field));
            Value::Map(pairs)
        }
        other => other,
    }
}

/// The same for each reply of a transaction.
fn each_sorted(reply: Value) -> Value {
    match reply {
        Value::Array(replies) => Value::Array(replies.into_iter().map(sorted).collect()),
        other => other,
    }
}

/// The lines for a Redis of this version, which are without it, and whether their replies have an
/// order.
pub(crate) fn lines_for(version: &str) -> Vec<(&'static str, bool)> {
    let for_it = |line: &&'static str| match line.split_once(' ') {
        Some((since, line)) if since.starts_with(['7', '8']) => (since <= version).then_some(line),
        _ => Some(*line),
    };
    let lines = COMMANDS.iter().filter_map(for_it);
    lines.map(|line| (line.trim_start_matches('~'), !line.starts_with('~'))).collect()
}

/// The lines of a theme, which lists how the names of its commands begin.
fn lines_of(theme: &str, version: &str) -> Vec<(&'static str, bool)> {
    let mut lines = lines_for(version);
    lines.retain(|(line, _)| theme.split(' ').any(|start| line.starts_with(start)));
    lines.retain(|(line, _)| is_alike(line, version));
    lines
}

/// Whether a Redis of this version is expected to answer a line as we do.
fn is_alike(line: &str, version: &str) -> bool {
    version < "8" || !UNLIKE_REDIS_8.iter().any(|part| line.contains(part))
}

/// A node of ours, and a Redis.
struct Both {
    reference: Wire,
    ours: Wire,
    /// The version of the Redis.
    version: String,
    _nodes: Cluster,
    _redis: RedisServer,
}

impl Both {
    /// Starts the installed Redis.
    fn installed() -> Self {
        Self::start(&std::env::var("FLOTILLA_REDIS").unwrap_or("redis-server".to_owned()))
    }

    fn with_redis_8() -> Self {
        let both =
            Self::start(&std::env::var("FLOTILLA_REDIS_8").expect("FLOTILLA_REDIS_8 is set"));
        assert!(both.version.as_str() >= "8.8", "FLOTILLA_REDIS_8 is Redis {}", both.version);
        both
    }

    fn start(program: &str) -> Self {
        let nodes = Cluster::of_run(1).start();
        let redis = RedisServer::empty(program);
        let mut reference = Wire::connect(redis.port).expect("it listens");
        let ours = Wire::connect(nodes.port(1)).expect("it listens");
        let about = reference.ask(&[b"INFO", b"server"]).expect("a reply");
        let about = String::from_utf8_lossy(about.as_bytes().expect("text")).into_owned();
        let version = about.split("redis_version:").nth(1).expect("it says its version");
        let version = version.lines().next().unwrap_or_default().to_owned();
        Self { reference, ours, version, _nodes: nodes, _redis: redis }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_are_answered_as_by_redis() {
    compare(Both::installed(), &[""], 48_000);
}

/// A round has the commands of one theme, so that these meet each other's values.
#[test]
#[ignore = "needs Redis 8.8 in FLOTILLA_REDIS_8"]
fn random_commands_are_answered_as_by_redis_8() {
    let themes =
        ["H SET MULTI EXEC", "INCR SET GET EXPIRE BIT APPEND LPUSH", "X", "X SET MULTI EXEC"];
    compare(Both::with_redis_8(), &themes, 12_000);
}

#[test]
#[ignore = "needs redis-server"]
fn approximate_trims_keep_as_many_long_entries_as_redis() {
    let Both { mut reference, mut ours, _nodes, _redis, .. } = Both::installed();
    for (len, count) in [(5_000, 30), (1_000, 30), (200, 70), (5, 130)] {
        let adds = (1..=count).map(|id| format!("XADD {len} MAXLEN ~ 10 {id} f {:x<len$}", ""));
        let lines: String = adds.map(|add| add + &format!("\r\nXLEN {len}\r\n")).collect();
        let [expected, found] = [&mut reference, &mut ours].map(|server| {
            server.send(lines.as_bytes()).expect("it lives");
            (0..2 * count).map(|_| server.next_words()).collect::<Vec<_>>()
        });
        assert_eq!(found, expected, "values of {len} bytes");
    }
}

/// Compares rounds of commands.
fn compare(both: Both, themes: &[&str], count: usize) {
    let count = std::env::var("FLOTILLA_COMPARED").map_or(Ok(count), |count| count.parse());
    let count: usize = count.expect("FLOTILLA_COMPARED is a number");
    let rounds = count.div_ceil(ROUND);
    let Both { mut reference, mut ours, version, _nodes, _redis } = both;
    let themes: Vec<_> = themes.iter().map(|theme| lines_of(theme, &version)).collect();
    let mut random = Random::new(26);
    let mut differences = Vec::new();
    for round in 0..rounds {
        let lines = &themes[round / 2 % themes.len()];
        let protocol = if round % 2 == 0 { "HELLO 2" } else { "HELLO 3" };
        let mut asked: Vec<_> = prelude(lines, &version).map(|words| (true, words)).collect();
        asked.extend((0..ROUND).map(|_| {
            let (line, has_order) = *random.pick(lines);
            (has_order, for_version(command(line, &mut random), &version))
        }));
        let mut bytes = b"RESET\r\n".to_vec();
        encode_command(&protocol.split(' ').map(str::as_bytes).collect::<Vec<_>>(), &mut bytes);
        for (_, words) in &asked {
            encode_command(&words.iter().map(Vec::as_slice).collect::<Vec<_>>(), &mut bytes);
        }
        for server in [&mut reference, &mut ours] {
            server.send(&bytes).expect("it lives");
        }
        for server in [&mut reference, &mut ours] {
            server.reply().expect("an answer to RESET");
            server.reply().expect("one to HELLO, which has its name");
        }
        let replies = [&mut reference, &mut ours]
            .map(|server| asked.iter().map(|_| server.reply().expect("a reply")).collect());
        differences.extend(
            first_difference(&asked, replies)
                .map(|text| format!("round {round}, {protocol}, {text}")),
        );
        assert!(differences.len() < DIFFERENCES_MAX, "{}", differences.join("\n"));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// The commands that begin a round of these lines.
fn prelude(lines: &[(&str, bool)], version: &str) -> impl Iterator<Item = Vec<Vec<u8>>> {
    let mut texts = vec!["SELECT 0".to_owned(), "FLUSHALL".to_owned()];
    let is_of_streams = version >= "8.6" && lines.iter().any(|(line, _)| line.starts_with('X'));
    if is_of_streams {
        texts.extend(FAR_STREAM.map(String::from));
        let filled = |key| BUSY_STREAM.map(|line| line.replace("key", key));
        texts.extend(["a", "b", "c"].into_iter().flat_map(filled));
    }
    texts.into_iter().map(|text| text.split(' ').map(Vec::from).collect())
}

/// A reply without the parts that may differ: the idle times of claimed entries, their order among
/// each other, and the fields about idempotent producers of a stream that has had none.
fn comparable(reply: Value) -> Value {
    let is_named = |name: &Value, start: &str| {
        name.as_bytes().is_some_and(|name| name.starts_with(start.as_bytes()))
    };
    let without_producers = |mut fields: Vec<Value>| {
        if let Some(at) = fields.iter().position(|name| is_named(name, "idmp-duration")) {
            if fields[1] == Value::Integer(0) {
                // `DELREF` and `ACKED` can leave an empty node in the radix tree of Redis 8.
                (fields[3], fields[5]) = (Value::Integer(0), Value::Integer(1));
            }
            if fields[at + 9] == Value::Integer(0) {
                fields.drain(at..at + 12);
            }
        }
        fields.into_iter().map(comparable)
    };
    let is_claimed =
        |it: &[Value]| matches!(it, [_, Value::Array(_), Value::Integer(_), Value::Integer(_)]);
    match reply {
        Value::Array(mut entry) if is_claimed(&entry) => {
            entry[2] = Value::Integer(0);
            Value::Array(entry)
        }
        Value::Array(parts) => {
            let are_claimed = matches!(parts.first(), Some(Value::Array(it)) if is_claimed(it));
            let parts = Value::Array(without_producers(parts).collect());
            if are_claimed { sorted(parts) } else { parts }
        }
        Value::Map(pairs) => {
            let mut fields =
                without_producers(pairs.into_iter().flat_map(<[_; 2]>::from).collect());
            Value::Map(std::iter::from_fn(|| fields.next().zip(fields.next())).collect())
        }
        other => other,
    }
}

/// Commands that tell two values apart, and whose replies contain no times.
const DESCRIPTIONS: [&[&str]; 11] = [
    &["TYPE"],
    &["GET"],
    &["LRANGE", "0", "-1"],
    &["SMEMBERS"],
    &["ZRANGE", "0", "-1", "WITHSCORES"],
    &["HGETALL"],
    &["XRANGE", "-", "+"],
    &["XINFO STREAM"],
    &["XINFO GROUPS"],
    &["XPENDING", "g"],
    &["XPENDING", "g", "IDLE", "100000", "-", "+", "9"],
];

fn describe(server: &mut Wire, key: &str, version: &str) -> Vec<Value> {
    let ask = |words: &&[&str]| {
        let (names, rest) = words.split_first().expect("it has a name");
        let words: Vec<&[u8]> =
            names.split(' ').chain([key]).chain(rest.iter().copied()).map(str::as_bytes).collect();
        sorted(comparable(server.ask(&words).expect("a reply")))
    };
    DESCRIPTIONS.iter().filter(|words| is_alike(words[0], version)).map(ask).collect()
}

/// The version of the format that the bytes of a `DUMP` name.
fn format_of(dumped: &[u8]) -> u16 {
    let version = dumped.len() - 10;
    u16::from_le_bytes([dumped[version], dumped[version + 1]])
}

#[test]
#[ignore = "needs redis-server"]
fn redis_takes_our_dumps_and_we_take_those_of_redis() {
    exchange_dumps(Both::installed(), "", 400);
}

#[test]
#[ignore = "needs Redis 8.8 in FLOTILLA_REDIS_8"]
fn streams_go_to_redis_8_and_come_back() {
    exchange_dumps(Both::with_redis_8(), "X", 130);
}

/// The simulator's model relies on this.
#[test]
#[ignore = "needs Redis 8.8 in FLOTILLA_REDIS_8"]
fn releases_and_producers_of_a_stream_break_no_watch_as_in_redis_8() {
    let mut both = Both::with_redis_8();
    for server in [&mut both.reference, &mut both.ours] {
        for command in ["XADD s 1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >"] {
            server.say(command);
        }
        for (command, reply) in [
            ("XNACK s g FAIL IDS 1 1-0", "1"),
            ("XCFGSET s IDMP-MAXSIZE 7", "OK"),
            ("XIDMPRECORD s producer message 1-0", "OK"),
        ] {
            let replies = ["WATCH s", command, "MULTI", "PING", "EXEC"].map(|it| server.say(it));
            assert_eq!(replies, ["OK", reply, "OK", "QUEUED", "PONG"], "{command}");
        }
    }
}

/// Runs the commands of a theme on both servers, and restores each one's values on the other.
fn exchange_dumps(both: Both, theme: &str, rounds: usize) {
    let Both { mut reference, mut ours, version, _nodes, _redis } = both;
    let (lines, mut random) = (lines_of(theme, &version), Random::new(5));
    let mut exchanged = 0;
    for round in 0..rounds {
        let mut servers = [&mut reference, &mut ours];
        for server in &mut servers {
            server.ask(&[b"RESET"]).expect("a reply");
        }
        let drawn = (0..40).map(|_| command(random.pick(&lines).0, &mut random));
        for words in prelude(&lines, &version).chain(drawn) {
            let words = for_version(words, &version);
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            for server in &mut servers {
                server.ask(&words).expect("a reply");
            }
        }
        for key in ["a", "b", "c", "d", "far"] {
            let dumps = servers.each_mut().map(|server| {
                let _ = server.ask(&[b"DISCARD"]).expect("a reply");
                server.ask(&[b"SELECT", b"0"]).expect("a reply");
                server.ask(&[b"DUMP", key.as_bytes()]).expect("a reply")
            });
            let [Value::Bulk(from_redis), Value::Bulk(from_us)] = dumps else { continue };
            let is_known = format_of(&from_us) <= format_of(&from_redis);
            for (at, dump) in [from_us, from_redis].iter().enumerate() {
                if at == 0 && !is_known {
                    // This Redis is too old for what the value has.
                    continue;
                }
                let server = &mut *servers[at];
                let before = describe(server, key, &version);
                let restored = server.ask(&[b"RESTORE", key.as_bytes(), b"0", dump, b"REPLACE"]);
                let restored = restored.expect("a reply");
                assert_eq!(restored, Value::Simple("OK".to_owned()), "round {round}, {key}");
                assert_eq!(describe(server, key, &version), before, "round {round}, {key}");
                exchanged += 1;
            }
        }
    }
    assert!(exchanged > 1_000, "only {exchanged} values were exchanged");
}

/// Reports only the first difference, because later ones may follow from it.
fn first_difference(asked: &[(bool, Vec<Vec<u8>>)], replies: [Vec<Value>; 2]) -> Option<String> {
    let [expected, found] = replies;
    for (at, (expected, found)) in expected.into_iter().zip(found).enumerate() {
        let ((has_order, words), [expected, found]) =
            (&asked[at], [expected, found].map(comparable));
        let [expected, found] = match (words[0].as_slice(), has_order) {
            (b"EXEC", _) => [expected, found].map(each_sorted),
            (_, true) => [expected, found],
            (_, false) => [expected, found].map(sorted),
        };
        if found != expected {
            let before = asked[..at].iter().filter(|(_, other)| shares_key(other, words));
            let before = before.map(|(_, words)| shown(words));
            let before = before.collect::<Vec<_>>().join("\n    ");
            let command = shown(words);
            return Some(format!(
                "{command}: {found:?} instead of {expected:?} after\n    {before}"
            ));
        }
    }
    None
}

/// Whether two commands have an argument in common that may be a key.
fn shares_key(one: &[Vec<u8>], other: &[Vec<u8>]) -> bool {
    one.iter().skip(1).any(|word| word.len() < 2 && other.contains(word))
}

fn shown(words: &[Vec<u8>]) -> String {
    let words = words.iter().map(|word| format!("\"{}\"", word.escape_ascii()));
    words.collect::<Vec<_>>().join(" ")
}
