//! Generated scripts and transactions give the same replies and data on one shard and on five.

use std::collections::BTreeMap;

use flotilla_kv::rare::{Limit, simulate};
use flotilla_node_base::event::{ConnId, Event};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;

use crate::testing::Host;

/// `@` is a key and `#` a value. No reply depends on a hash seed or on chance.
const COMMANDS: &str = "SET @ #, SET @ #, GET @, APPEND @ #, INCR @, DEL @, DEL @ @ @, EXISTS @ @, \
    MSET @ # @ #, MGET @ @, RENAME @ @, COPY @ @ REPLACE, COPY @ @ DB 1, MOVE @ 1, TYPE @, \
    RPUSH @ # # # # # #, LPOP @, LTRIM @ 1 -1, LMOVE @ @ LEFT RIGHT, LRANGE @ 0 -1, \
    SORT @ ALPHA GET k*, ZADD @ 1 # 2 #, ZUNIONSTORE @ 2 @ @, ZPOPMIN @, HINCRBY @ # 1, \
    XADD @ 1-* f #, XLEN @, EXPIREAT @ 9999999999, EXPIRETIME @, PERSIST @, DBSIZE, DBSIZE, \
    RENAMENX @ @, COPY @ @, KEYS @, SELECT 1, SELECT 0, SELECT 0, SWAPDB 0 1";
const RARE: [&str; 2] = ["FLUSHDB", "FLUSHALL"];
/// `x` is a hash of all replies so far, and selects the next keys.
const PRELUDE: &str = "local x, all = tonumber(ARGV[1]), {} \
    local function see(r) local t = cjson.encode({r}) all[#all + 1] = t \
        x = tonumber(redis.sha1hex(t .. x):sub(1, 6), 16) end \
    local function key() x = (x * 31 + 7) % 1000003 return 'k' .. x % 12 end \
    local function list(p) local k = redis.call('KEYS', p) table.sort(k) return k end ";
const LISTINGS: [&str; 5] = [
    "see(list('*'))",
    "for _, k in ipairs(list('k[1-4]*')) do see(redis.pcall('APPEND', k, 'a')) end",
    "repeat local k = list('k1*') if k[1] then redis.call('DEL', k[1]) end until #k == 0",
    "do local c, n = '0', 0 repeat local p = redis.call('SCAN', c, 'COUNT', 2) \
        c, n = p[1], n + #p[2] until c == '0' see(n) end",
    "do local k = redis.call('RANDOMKEY') see(k and redis.call('EXISTS', k)) end",
];
const ALL_DATA: &str = "local all = {} for i = 0, 11 do local k = 'k' .. i \
    local how = ({string = {'GET'}, list = {'LRANGE', 0, -1}, hash = {'HMGET', 0, 1, 2, 3, 4}, \
        zset = {'ZRANGE', 0, -1, 'WITHSCORES'}, stream = {'XRANGE', '-', '+'}, none = {'GET'}}) \
        [redis.call('TYPE', k).ok] \
    all[i + 1] = {redis.call('EXPIRETIME', k), redis.call(how[1], k, unpack(how, 2))} end return \
    all";

type Words = Vec<String>;

fn template() -> impl Strategy<Value = &'static str> {
    prop_oneof![40 => select(COMMANDS.split(", ").collect::<Vec<_>>()), 1 => select(&RARE[..])]
}

fn script() -> impl Strategy<Value = Words> {
    let call = template().prop_map(|template| {
        let words = template.split(' ').map(|word| match word {
            "@" => "key()".to_owned(),
            "#" => "x % 5".to_owned(),
            _ => format!("'{word}'"),
        });
        format!("see(redis.pcall({}))", words.collect::<Vec<_>>().join(", "))
    });
    let simple = prop_oneof![8 => call, 1 => select(&LISTINGS[..]).prop_map(String::from)];
    let heads = ["do", "do", "if x % 2 == 0 then", "for _ = 0, x % 6 do"];
    let block = (select(heads.to_vec()), simple).prop_map(|(head, it)| format!("{head} {it} end "));
    (prop::collection::vec(block, 1..8), 0..1_000_u32).prop_map(|(blocks, seed)| {
        let text = format!("{PRELUDE}{}return all", blocks.concat());
        ["EVAL", &text, "1", &format!("k{}", seed % 12), &seed.to_string()].map(String::from).into()
    })
}

fn call() -> impl Strategy<Value = Vec<Words>> {
    let command = (template(), prop::array::uniform8(0..60_u8)).prop_map(|(template, numbers)| {
        let fill = |(word, n): (&str, u8)| {
            word.replace('@', &format!("k{}", n % 12)).replace('#', &(n % 5).to_string())
        };
        template.split(' ').zip(numbers).map(fill).collect()
    });
    let members = prop::collection::vec(prop_oneof![6 => command, 1 => script()], 1..7);
    let transaction =
        members.prop_map(|it| [vec![vec!["MULTI".into()]], it, vec![vec!["EXEC".into()]]].concat());
    prop_oneof![script().prop_map(|it| vec![it]), transaction]
}

fn answer(host: &mut Host, words: &[&str]) -> String {
    host.take_answer();
    host.ask_args(words);
    let answers = (0..3_000).map(|round| {
        host.wait(u64::from(round > 0));
        host.take_answer()
    });
    answers.into_iter().find(|it| !it.is_empty()).expect("an answer within 30 seconds")
}

fn with_shards(shards: usize) -> Host {
    Host::with_shards(shards, None, BTreeMap::new())
}

#[test]
#[ignore = "slow"]
fn five_shards_answer_as_one() {
    let mut runner = TestRunner::deterministic();
    for modes in (0..4).cycle().take(12) {
        let calls =
            prop::collection::vec(call(), 30).new_tree(&mut runner).expect("no filter").current();
        let (ships, moves) = (modes & 1 == 1, modes >= 2);
        simulate(None, if ships { &[Limit::FetchedBytes, Limit::PackedCommands] } else { &[] });
        let mut hosts = [1, 5].map(with_shards);
        let mut audit =
            [["SELECT", "0"], ["SELECT", "1"]].map(|it| vec![it.map(String::from).into()]);
        for call in &mut audit {
            call.push(["EVAL", ALL_DATA, "0"].map(String::from).into());
        }
        for (number, call) in calls.iter().chain(&audit).enumerate() {
            if moves && number % 3 == 0 {
                // The move begins in the turn of the next command.
                let (key, shard) = (number % 11, number % 5 + 1);
                let add = format!("FLOTILLA CHANGE GROUP ADD {key} KEY k{key} SHARD {shard}");
                hosts[1].wait(400_000);
                hosts[1].ask_as(ConnId(2), "PING");
                let (host, line) = (&mut hosts[1], add + "\r\n");
                host.node
                    .handle(host.now, Event::Received { conn: ConnId(2), bytes: line.as_bytes() });
            }
            for words in call {
                let words: Vec<&str> = words.iter().map(String::as_str).collect();
                let [one, five] = hosts.each_mut().map(|host| answer(host, &words));
                assert!(!one.starts_with('-'), "{one}");
                assert_eq!(one, five, "{call:?}");
            }
        }
        assert_eq!(hosts[1].status().epoch > 1, moves, "{}", hosts[1].take_answer_of(ConnId(2)));
    }
}

/// The commands on both sides of a renaming, in a script that locks all shards. `{t}a` and `{t}b`
/// share a shard, and count as large.
#[test]
#[ignore = "slow"]
fn large_values_are_renamed_as_on_one_shard() {
    const BEFORE: [&str; 5] = ["TYPE a", "RPUSH a 1", "DEL b", "SET b 1", "LMOVE a a LEFT RIGHT"];
    const RENAMINGS: [&str; 8] = [
        "RENAME a b",
        "RENAME a a",
        "RENAME c a",
        "RENAMENX a b",
        "RENAMENX a new",
        "COPY a b REPLACE",
        "COPY a b DB 1",
        "MOVE a 1",
    ];
    const AFTER: [&str; 5] = [
        "LPOP b, RPUSH a 2, LRANGE b 0 -1, LRANGE a 0 -1",
        "RENAME b new, LINSERT new BEFORE first 3, DEL a b",
        "SELECT 1, RPUSH b 4, LMOVE a b LEFT LEFT, SET c 5",
        "SWAPDB 0 1, LTRIM a 1 0, LLEN b",
        "SCAN 0 COUNT 99 TYPE list",
    ];
    let call = |line: &str| {
        let word = |it: &str| match it {
            "a" | "b" | "c" | "new" => format!("'{{t}}{it}'"),
            _ => format!("'{it}'"),
        };
        let words: Vec<String> = line.split(' ').map(word).collect();
        // The order of a scan depends on the hash seed.
        let reply = format!("redis.pcall({})", words.join(", "));
        if line.starts_with("SCAN") { format!("see(#{reply}[2])") } else { format!("see({reply})") }
    };
    let script = |lines: &str| {
        let calls: Vec<String> = lines.split(", ").map(call).collect();
        format!("{PRELUDE}{} see(list('*')) return all", calls.join(" "))
    };
    let fill = script("FLUSHALL, RPUSH a first second third, RPUSH b fourth fifth, SET c 0");
    let show = "LRANGE a 0 -1, LRANGE b 0 -1, LRANGE new 0 -1, GET a, GET b, GET c";
    let audit = script(&format!("{show}, SELECT 1, {show}"));
    simulate(None, &[Limit::FetchedBytes, Limit::PackedCommands]);
    let mut hosts = [1, 5].map(with_shards);
    for (before, renaming) in BEFORE.iter().flat_map(|it| RENAMINGS.map(|other| (it, other))) {
        for after in AFTER {
            let lines = format!("DBSIZE, {before}, {renaming}, DBSIZE, {after}");
            for text in [&fill, &script(&lines), &audit] {
                let [one, five] = hosts.each_mut().map(|it| answer(it, &["EVAL", text, "0", "0"]));
                assert!(!one.starts_with('-'), "{one}");
                assert_eq!(one, five, "{lines}");
            }
        }
    }
}

#[test]
fn exclusive_call_renames_a_value_that_is_too_large_to_travel() {
    let mut host = with_shards(5);
    answer(&mut host, &["SETRANGE", "{t}a", "69999999", "x"]);
    let text = "for _, key in ipairs(redis.call('KEYS', '*')) do \
        redis.call('RENAME', key, key .. 'b') end return redis.call('KEYS', '*')[1]";
    assert_eq!(answer(&mut host, &["EVAL", text, "0"]), "$5\r\n{t}ab\r\n");
    assert_eq!(answer(&mut host, &["STRLEN", "{t}ab"]), ":70000000\r\n");
}

#[test]
fn chain_of_undeclared_keys_takes_one_read_for_each() {
    let mut host = with_shards(5);
    let build = "for i = 1, 1000 do redis.call('SET', 'p' .. i, 'p' .. i + 1) end";
    answer(&mut host, &["EVAL", build, "0"]);
    let entries = |host: &Host| host.status().replicas.iter().map(|it| it.last).sum::<u64>();
    let before = entries(&host);
    let follow = "local k, n = 'p1', 0 while k do k, n = redis.call('GET', k), n + 1 end return n";
    assert_eq!(answer(&mut host, &["EVAL", follow, "0"]), ":1001\r\n");
    assert!(entries(&host) - before < 60, "{} entries", entries(&host) - before);
}

#[test]
fn script_does_not_run_on_with_an_invented_value() {
    let mut host = with_shards(5);
    host.holds_jobs = true;
    for key in ["a", "b", "c"] {
        answer(&mut host, &["RPUSH", key, "x", "end"]);
        let text = "while redis.call('LPOP', ARGV[1]) ~= 'end' do end return 1";
        assert_eq!(answer(&mut host, &["EVAL", text, "1", "d", key]), ":1\r\n");
    }
}

#[test]
fn exclusive_call_expires_nothing_while_an_importer_pauses_expiry() {
    let mut host = with_shards(5);
    let script = "redis.call('DBSIZE') redis.call('SET', 'b', 2, 'PXAT', 5) \
        return redis.call('PERSIST', 'a')";
    answer(&mut host, &["FLOTILLA", "EXPIRY", "PAUSE"]);
    answer(&mut host, &["SET", "a", "1", "PXAT", "5"]);
    assert_eq!(answer(&mut host, &["EVAL", script, "0"]), ":1\r\n");
    assert_eq!(answer(&mut host, &["PERSIST", "b"]), ":1\r\n");
    assert_eq!(answer(&mut host, &["EXISTS", "a", "b"]), ":2\r\n");
}

#[test]
fn exclusive_call_leaves_a_large_value_in_its_shard_and_can_be_killed() {
    let mut host = with_shards(5);
    answer(&mut host, &["SETRANGE", "large", "70000000", "x"]);
    let text = "redis.call('KEYS', '*') return redis.call('STRLEN', 'large') + redis.call('DEL', \
        'large', 'b')";
    assert_eq!(answer(&mut host, &["EVAL", text, "0"]), ":70000002\r\n");
    (host.holds_jobs, host.may_warn) = (true, true);
    host.ask_args(&[
        "EVAL",
        "redis.call('SET', 'a', 1) while true do redis.call('DBSIZE') end",
        "0",
    ]);
    host.wait(50_000);
    host.ask_as(ConnId(2), "SCRIPT KILL");
    host.holds_jobs = false;
    host.wait(50_000);
    assert!(host.take_answer().contains("killed"));
    assert_eq!(answer(&mut host, &["DBSIZE"]), ":0\r\n");
}
