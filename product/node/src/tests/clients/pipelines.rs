//! A pipeline over several shards takes effect in its order (P8).

use std::collections::BTreeMap;
use std::fmt::Write as _;

use flotilla_node_base::event::{ConnId, Event};
use flotilla_shard::ShardId;

use super::over_shards::{ask, host, key, logged};
use crate::testing::Host;

const OTHER: ConnId = ConnId(2);
const THIRD: ConnId = ConnId(3);

/// Keeps a shard from logging anything for this long.
pub(super) fn stall(host: &mut Host, shard: u32, micros: u64) {
    host.may_warn = true;
    let replica = host.node.shards.replicas.get_mut(ShardId(shard));
    replica.expect("the node has all shards").deferred_until = Some(host.now.time + micros);
}

pub(super) fn ask_other(host: &mut Host, command: &str) -> String {
    host.ask_as(OTHER, command);
    host.wait(10_000);
    host.take_answer_of(OTHER)
}

/// The ways to write a key.
fn writes(key: &str) -> [String; 4] {
    [
        format!("SET {key} 1"),
        format!("LPUSH {key} 1"),
        format!("MULTI\nSET {key} 1\nEXEC"),
        format!("EVAL \"return redis.call('SET', KEYS[1], 1)\" 1 {key}"),
    ]
}

#[test]
fn a_write_waits_for_an_earlier_write_in_another_shard() {
    let mut host = host();
    let data = key(&host, "data", 1);
    let flag = key(&host, "flag", 2);
    // A script is pipelined only after some runs.
    ask(&mut host, &format!("{}\n", writes(&flag)[3]).repeat(16));
    for first in writes(&data) {
        for second in writes(&flag) {
            ask(&mut host, &format!("DEL {data} {flag}"));
            stall(&mut host, 1, 100_000);
            ask(&mut host, &format!("{first}\n{second}"));
            let exists = format!("EXISTS {flag}");
            assert_eq!(ask_other(&mut host, &exists), ":0\r\n", "{first}, {second}");
            host.wait(100_000);
            assert_eq!(ask_other(&mut host, &exists), ":1\r\n", "{first}, {second}");
        }
    }
}

#[test]
fn a_command_waits_for_an_earlier_read_in_another_shard() {
    for (second, replies) in [("GET", "$1 1 $1 2"), ("INCR", "$1 1 :3")] {
        let mut host = host();
        let [locked, later, stalled] = [1, 2, 3].map(|shard| key(&host, "k", shard));
        stall(&mut host, 3, 200_000);
        host.ask_as(THIRD, &format!("MSET {locked} 1 {stalled} 1"));
        assert_eq!(ask(&mut host, &format!("GET {locked}\n{second} {later}")), "");
        // This write precedes the `MSET`, which the first command sees.
        assert_eq!(ask_other(&mut host, &format!("SET {later} 2")), "+OK\r\n");
        host.wait(200_000);
        assert_eq!(ask(&mut host, ""), replies);
    }
}

#[test]
fn a_long_pipeline_gets_the_replies_of_one_shard_in_few_commits() {
    let mut lines = String::new();
    for number in 0..600 {
        let command = ["INCR", "INCR", "GET", "DEL", "INCR", "LLEN", "INCR"][number % 7];
        writeln!(lines, "{command} k{}", number * number % 23).expect("a string takes text");
    }
    let expected = ask(&mut Host::with_shards(1, None, BTreeMap::new()), &lines);
    let (entries, _) = logged(&mut host(), |host| assert_eq!(ask(host, &lines), expected));
    assert!(entries < 100, "{entries} entries");
}

#[test]
fn a_write_joins_the_reads_of_a_batch_unless_writes_are_paused() {
    let mut host = host();
    let [a, b, c] = [1, 2, 3].map(|shard| key(&host, "k", shard));
    // Only short reads may go through a log.
    ask(&mut host, &format!("GET {a}\n").repeat(100));
    let lines = format!("GET {c}\nGET {a}\nGET {b}\nINCR {c}");
    assert_eq!(ask_other(&mut host, "CLIENT PAUSE 200 WRITE"), "+OK\r\n");
    assert_eq!(ask(&mut host, &lines), "$-1 $-1 $-1");
    host.wait(200_000);
    assert_eq!(ask(&mut host, ""), ":1");
    let (entries, _) = logged(&mut host, |host| assert_eq!(ask(host, &lines), "$1 1 $-1 $-1 :2"));
    assert!(entries >= 5, "a transaction has more than {entries} entries");
}

#[test]
fn a_stuck_batch_does_not_hold_up_the_pipelines_of_other_shards() {
    let mut host = host();
    let [stalled, second, third] = [1, 2, 3].map(|shard| key(&host, "k", shard));
    let [mine, other] = [2, 3].map(|shard| key(&host, "other", shard));
    stall(&mut host, 1, 2_000_000);
    assert_eq!(ask(&mut host, &format!("INCR {second}\nINCR {third}\nINCR {stalled}")), ":1");
    ask_other(&mut host, "PING");
    let lines = format!("INCR {mine}\nINCR {other}\nINCR {mine}\n");
    host.tell(Event::Received { conn: OTHER, bytes: lines.as_bytes() });
    host.wait(100_000);
    assert_eq!(host.take_answer_of(OTHER), ":1\r\n:1\r\n:2\r\n");
}

#[test]
fn a_batch_that_times_out_is_repeated_command_by_command() {
    let mut host = host();
    let [stalled, second, third] = [1, 2, 3].map(|shard| key(&host, "k", shard));
    let timeout_micros = host.node.facts.options.request_timeout_ms * 1_000;
    stall(&mut host, 1, timeout_micros + 500_000);
    let lines = format!("INCR {second}\nINCR {third}\nINCR {second}\nINCR {stalled}\nINCR {third}");
    assert_eq!(ask(&mut host, &lines), ":1");
    host.wait(timeout_micros + 1_000_000);
    assert_eq!(ask(&mut host, ""), ":1 :2 :1 :2");
}

#[test]
fn the_rest_of_a_pipeline_does_not_overtake_an_uncertain_write() {
    let mut host = host();
    let data = key(&host, "data", 1);
    let flag = key(&host, "flag", 2);
    let timeout_micros = host.node.facts.options.request_timeout_ms * 1_000;
    stall(&mut host, 1, 2 * timeout_micros);
    ask(&mut host, &format!("SET {data} 1\nSET {flag} 1\nPING"));
    host.wait(timeout_micros);
    let replies = host.take_answer();
    let codes: Vec<_> = replies.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(codes, ["-UNCERTAIN", "-UNAVAILABLE", "+PONG"]);
    assert_eq!(ask(&mut host, &format!("EXISTS {flag}")), ":0", "the next pipeline runs");
}

#[test]
fn a_pop_in_a_pipeline_over_shards_robs_no_blocked_client() {
    for shard in [1, 3] {
        let mut host = host();
        let queue = key(&host, "queue", shard);
        let [first, second] = [1, 2].map(|shard| key(&host, "k", shard));
        assert_eq!(ask_other(&mut host, &format!("BLPOP {queue} 0")), "");
        let lines = format!("SET {first} 1\nSET {second} 1\nLPUSH {queue} job\nLPOP {queue}");
        assert_eq!(ask(&mut host, &lines), "+OK +OK :1 $-1", "shard {shard}");
        assert!(host.take_answer_of(OTHER).ends_with("job\r\n"));
    }
}
