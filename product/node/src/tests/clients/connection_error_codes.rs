//! Tests of `clients::connection::error_codes` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::Event;
use flotilla_node_base::options::Options;
use flotilla_shard::{ShardId, slot_of};

use crate::testing::{CLIENT, Host};

/// Starts two shards, one without a leader. Returns a key of that shard and one of the other.
fn half_dead() -> (Host, &'static str, &'static str) {
    let mut host = Host::start(None, BTreeMap::new());
    let dead = ShardId(1);
    let map = host.node.facts.map.as_ref().expect("the cluster is founded");
    let is_dead = |key: &&str| map.owner(slot_of(key.as_bytes())) == Some(dead);
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let lost = keys.into_iter().find(is_dead).expect("a key is in the leaderless shard");
    let well = keys.into_iter().find(|key| !is_dead(key)).expect("a key is in the other shard");
    host.node.shards.leaders.forget(dead, host.node.facts.me);
    host.take_answer();
    (host, lost, well)
}

/// The code of each reply, after the requests have timed out.
fn answers(host: &mut Host, lines: &str) -> Vec<String> {
    host.tell(Event::Received { conn: CLIENT, bytes: lines.as_bytes() });
    host.wait((Options::default().request_timeout_ms + 100) * 1_000);
    let code = |line: &str| line.split(' ').next().unwrap_or_default().to_owned();
    host.take_answer().lines().map(code).collect()
}

#[test]
fn a_pipeline_that_did_something_is_not_to_be_sent_again() {
    let (mut host, lost, well) = half_dead();
    let both = format!("INCR {lost}\r\nINCR {well}\r\n");
    assert_eq!(answers(&mut host, &both), ["-UNAVAILABLE", ":1"]);
    let both = format!("INCR {well}\r\nGET {lost}\r\n");
    assert_eq!(answers(&mut host, &both), [":2", "-UNAVAILABLE"]);
    let half = format!("INCR {lost}\r\nINC");
    assert_eq!(answers(&mut host, &half), ["-UNAVAILABLE"], "a command is still undecoded");
}

#[test]
fn a_watch_that_has_failed_may_be_sent_again() {
    let (mut host, lost, well) = half_dead();
    let [lost, well] = [lost, well].map(|key| format!("WATCH {key}\r\n"));
    assert_eq!(answers(&mut host, &lost), ["-CLUSTERDOWN"]);
    assert_eq!(answers(&mut host, &format!("{well}MULTI\r\nEXEC\r\n")), ["+OK", "+OK", "*0"]);
    for (line, code) in [(&well, "+OK"), (&lost, "-CLUSTERDOWN"), (&lost, "-CLUSTERDOWN")] {
        assert_eq!(answers(&mut host, line), [code]);
    }
}

#[test]
fn one_that_did_nothing_may_be() {
    let (mut host, lost, well) = half_dead();
    assert_eq!(answers(&mut host, &format!("INCR {well}\r\n")), [":1"]);
    assert_eq!(answers(&mut host, &format!("INCR {lost}\r\n")), ["-CLUSTERDOWN"]);
    let twice = format!("INCR {lost}\r\nINCR {lost}\r\n");
    assert_eq!(answers(&mut host, &twice), ["-CLUSTERDOWN", "-CLUSTERDOWN"]);
    let reads = format!("GET {well}\r\nGET {lost}\r\n");
    assert_eq!(answers(&mut host, &reads), ["$1", "1", "-CLUSTERDOWN"]);
}
