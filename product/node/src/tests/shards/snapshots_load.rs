//! Tests that restart a single node with an in-memory disk, and answer its snapshot reads one by
//! one.

use std::collections::BTreeMap;

use flotilla_node_base::event::{Event, MemoryUse, Output};
use flotilla_node_shards::snapshots::load::{READ_AHEAD, REJECT_AFTER_MICROS};
use flotilla_shard::{META, ShardId};

use crate::testing::Host;

const VALUE_BYTES: usize = 200 << 10;
/// The number of values; each fills most of a chunk.
const VALUES: u32 = 60;

/// Returns a node that was restarted after it had filled two shards and created their snapshots.
fn restarted() -> Host {
    let mut host = Host::start(None, BTreeMap::new());
    assert!(host.status().ready, "{:?}", host.status().waiting_for);
    for number in 0..VALUES {
        host.ask(&format!("SET key{number} {}", "x".repeat(VALUE_BYTES)));
        assert_eq!(host.take_answer(), "+OK\r\n");
        // Snapshots are written at a bounded rate.
        host.wait(20_000);
    }
    host.wait(1_000_000);
    for shard in [ShardId(1), ShardId(2)] {
        let chunks = host.disk[&shard].chunks.len();
        assert!(chunks > READ_AHEAD as usize, "{chunks} chunks of shard {shard}");
    }
    host.restart()
}

#[test]
fn one_shard_after_the_other_is_read_ahead_and_all_comes_back() {
    let mut host = restarted();
    let mut order = Vec::new();
    while let Some(&(shard, ..)) = host.reads.front() {
        assert!(host.reads.len() <= READ_AHEAD as usize, "{:?}", host.reads);
        assert!(host.reads.iter().all(|read| read.0 == shard), "{:?}", host.reads);
        order.push(shard);
        let before = host.status().loaded_percent;
        host.read();
        assert!(host.status().loaded_percent.is_none_or(|now| Some(now) >= before));
    }
    order.dedup();
    assert!(order.ends_with(&[ShardId(1), ShardId(2)]), "{order:?}");
    assert!(host.status().ready, "{:?}", host.status().waiting_for);
    assert_eq!(host.status().loaded_percent, None);
    for number in 0..VALUES {
        host.ask(&format!("STRLEN key{number}"));
        assert_eq!(host.take_answer(), format!(":{VALUE_BYTES}\r\n"));
    }
    assert!(host.loading_percents.is_empty(), "a short load is not reported");
}

#[test]
fn who_asks_is_held_for_a_moment_and_then_told() {
    let mut host = restarted();
    // No client is served before the users, which the first shard holds.
    while host.reads.front().is_some_and(|(shard, ..)| *shard == ShardId(0)) {
        host.read();
    }
    host.ask("INCR counter");
    host.wait(REJECT_AFTER_MICROS / 2);
    assert_eq!(host.take_answer(), "", "loading may finish soon");
    host.wait(REJECT_AFTER_MICROS / 2 + 20_000);
    assert!(host.take_answer().starts_with("-LOADING shard "));
    host.ask("STRLEN key0");
    host.wait(20_000);
    assert_eq!(host.take_answer(), "", "more of a pipeline may be on its way");
    host.wait(100_000);
    assert!(host.take_answer().starts_with("-LOADING shard "), "later requests fail quickly");
    let status = host.status();
    assert!(!status.ready && status.waiting_for[0].starts_with("loading: "), "{status:?}");
    assert!(!status.serves, "no other node leads");
    assert!(!host.loading_percents.is_empty(), "the operator is told");

    while !host.reads.is_empty() {
        host.read();
    }
    host.wait(50_000);
    assert!(host.status().ready, "{:?}", host.status().waiting_for);
    assert!(host.status().serves);
    host.ask("INCR counter");
    host.wait(50_000);
    assert_eq!(host.take_answer(), ":1\r\n", "the rejected write was not applied");
}

#[test]
fn who_waits_when_it_is_there_in_time_is_served() {
    let mut host = restarted();
    host.ask("INCR counter");
    host.ask("STRLEN key1");
    host.wait(REJECT_AFTER_MICROS / 2);
    while !host.reads.is_empty() {
        host.read();
    }
    assert_eq!(host.take_answer(), format!(":1\r\n:{VALUE_BYTES}\r\n"));
}

#[test]
fn a_log_being_applied_is_loading_too() {
    let mut host = Host::start(None, BTreeMap::new());
    for number in 0..6 {
        host.ask(&format!("SET key{number} {}", "x".repeat(100_000)));
        assert_eq!(host.take_answer(), "+OK\r\n");
    }
    let kept = host.disk.values().any(|kept| kept.entries.len() > 1);
    assert!(kept && host.disk.keys().any(|shard| *shard != META));
    let mut host = host.restart();
    assert!(host.status().ready, "{:?}", host.status().waiting_for);
    host.ask("STRLEN key5");
    assert_eq!(host.take_answer(), ":100000\r\n");
}

#[test]
fn a_cache_that_loads_above_its_limit_blocks_no_writes() {
    let mut host = restarted();
    while !host.reads.is_empty() {
        host.read();
    }
    host.ask("CONFIG SET maxmemory-policy allkeys-lru");
    host.wait(1_000_000);
    let mut host = host.restart();
    while host.reads.front().is_some_and(|(shard, ..)| *shard == META) {
        host.read();
    }
    host.tell(Event::Memory(MemoryUse {
        used_bytes: 70 << 20,
        max_bytes: 64 << 20,
        ..MemoryUse::default()
    }));
    assert!(host.status().loaded_percent.is_some() && !host.status().memory_full);
}

#[test]
fn turn_loads_one_chunk_of_a_long_list() {
    let mut host = Host::start(None, BTreeMap::new());
    for _ in 0..VALUES {
        host.ask(&format!("RPUSH list {}", "x".repeat(VALUE_BYTES)));
        host.wait(20_000);
    }
    host.wait(1_000_000);
    let mut host = host.restart();
    while host.reads.len() < READ_AHEAD as usize {
        host.read();
    }
    // All chunks arrive in one turn. Each loaded chunk causes the read of a further one.
    (0..READ_AHEAD).for_each(|_| host.read_without_turn());
    let mut outputs = Vec::new();
    _ = host.node.end_turn(host.now, &mut outputs);
    assert_eq!(outputs.iter().filter(|it| matches!(it, Output::SnapshotRead { .. })).count(), 1);
    assert!(host.node.deadline() <= host.now.time, "the next turn begins at once");
}
