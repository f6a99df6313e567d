//! Tests of `clients::write_limits` in a whole node.

use std::collections::BTreeMap;

use flotilla_kv::feed::{Cursor, FeedRequests, SAVE_ID_PREFIX};
use flotilla_kv::{ArgsBuf, Server};
use flotilla_node_base::budget::{Budget, Buffers};
use flotilla_node_base::event::{Event, MemoryUse};
use flotilla_resp::encode_command;

use crate::testing::{CLIENT, Host};

const DEPTH: usize = 12;

/// A node that has learnt that its client's replies are short, and so pipelines deeply.
fn host() -> Host {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    (0..40).for_each(|_| host.ask("SET k 0"));
    host
}

/// Pipelines a command with a last word of `bytes`. Returns how many start before a reply.
fn started(mut host: Host, command: &str, bytes: usize) -> usize {
    let value = vec![b'v'; bytes];
    let words: Vec<_> = command.split(' ').map(str::as_bytes).chain([&value[..]]).collect();
    let mut pipeline = Vec::new();
    (0..DEPTH).for_each(|_| encode_command(&words, &mut pipeline));
    host.take_answer();
    host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: &pipeline });
    let mut outputs = Vec::new();
    let write = host.node.end_turn(host.now, &mut outputs);
    let caller = host.node.clients.connections.get(CLIENT).expect("the client is connected");
    let started = caller.client.pending();
    host.carry_out_all(outputs, write);
    host.wait(100_000);
    assert_eq!(host.take_answer().lines().count(), DEPTH, "the whole pipeline is answered");
    started
}

#[test]
fn client_opens_only_some_milliseconds_of_writes() {
    assert_eq!(started(host(), "SET k", 1_000), DEPTH);
    assert_eq!(started(host(), "SET k", 140_000), 4);
    assert_eq!(started(host(), "MSET {k}a 1 {k}b", 140_000), 4);
    let of_many_slots: Vec<_> = (0..200).map(|key| format!("k{key} 1")).collect();
    assert_eq!(started(host(), &format!("MSET {} k", of_many_slots.join(" ")), 140_000), 4);
}

#[test]
fn indexing_counts_as_work_of_a_write() {
    let indexed = || {
        let mut host = host();
        host.ask("FT.CREATE i PREFIX 1 d SCHEMA t TEXT");
        host
    };
    assert!(started(indexed(), "HSET d t", 30_000) < DEPTH);
    assert_eq!(started(indexed(), "HSET other t", 30_000), DEPTH);
}

#[test]
fn full_node_with_an_index_admits_few_writes_at_a_time() {
    let mut host = host();
    host.may_warn = true;
    host.ask("FT.CREATE i PREFIX 1 d SCHEMA t TEXT");
    let full = MemoryUse { used_bytes: 2 << 30, max_bytes: 1 << 30, ..MemoryUse::default() };
    host.tell(Event::Memory(full));
    assert_eq!(started(host, "HDEL other", 30_000), 3);
}

#[test]
fn writes_wait_for_a_save_until_it_advances_or_hangs() {
    let mut host = Host::start(None, BTreeMap::new());
    host.node.facts.options.snapshot_log_bytes = u64::MAX;
    // The share of a full cache is 8 MiB.
    host.node.facts.budget = Budget::new(128 << 20, 128 << 20, Buffers::default());
    (0..3).for_each(|key| host.ask(&format!("SETRANGE {{k}}{key} 9000000 v")));
    let id = format!("{SAVE_ID_PREFIX}0");
    let feed = FeedRequests { id, bytes_max: 1 << 30, page_bytes: 1, server: Server::Redis7 };
    let tell_shards = |host: &mut Host, request: ArgsBuf| {
        for shard in host.node.facts.data_shards.clone() {
            host.node.requests.tell(&host.node.facts, shard, request.clone());
        }
    };
    let answer_after_ms = |host: &mut Host, span_ms: u64| {
        host.wait(span_ms * 1_000);
        host.take_answer()
    };
    tell_shards(&mut host, feed.open());
    answer_after_ms(&mut host, 10);
    host.ask("DEL {k}0");
    assert_eq!(answer_after_ms(&mut host, 10), ":1\r\n");

    host.ask("EXISTS {k}0");
    host.ask("SET {k}1 v");
    assert_eq!(answer_after_ms(&mut host, 900), ":0\r\n", "only the write waits");
    assert_eq!(answer_after_ms(&mut host, 200), "+OK\r\n", "the wait is bounded");

    host.ask("MSET {k}2 v {k}3 v");
    assert_eq!(answer_after_ms(&mut host, 100), "");
    tell_shards(&mut host, feed.ack(Cursor::END, Cursor::END));
    assert_eq!(answer_after_ms(&mut host, 20), "+OK\r\n");
}
