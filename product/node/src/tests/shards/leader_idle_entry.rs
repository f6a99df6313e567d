//! Tests of `shards::leader::idle_entry` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::Event;
use flotilla_node_base::options::Options;
use flotilla_raft::Index;
use flotilla_shard::ShardId;

use crate::testing::Host;

/// Starts a node whose shards each have a snapshot and no later entry. Returns one shard.
fn at_rest() -> (Host, ShardId) {
    let mut host = Host::start(None, BTreeMap::new());
    for number in 0..16 {
        host.ask(&format!("SET key{number} {}", "x".repeat(200 << 10)));
        host.wait(20_000);
    }
    host.wait(1_000_000);
    let index_of = |shard: &ShardId| snapshot(&host, *shard);
    let shard = [ShardId(1), ShardId(2)].into_iter().max_by_key(index_of);
    let shard = shard.expect("there are two shards");
    assert!(snapshot(&host, shard) > Index(0), "so many bytes make a snapshot due");
    (host, shard)
}

fn snapshot(host: &Host, shard: ShardId) -> Index {
    host.disk[&shard].snapshot_index()
}

fn last(host: &Host, shard: ShardId) -> Index {
    host.node.core(shard).expect("the replica exists").last_index()
}

#[test]
fn an_idle_shard_gets_an_entry_now_and_then_and_no_snapshot() {
    let (mut host, shard) = at_rest();
    let mut skip = || {
        host.now.time = host.now.time + Options::default().idle_entry_ms * 1_000;
        host.wait(1_000_000);
        (last(&host, shard), snapshot(&host, shard))
    };
    skip();
    let (entry, snapshot) = skip();
    assert_eq!(skip(), (entry.next(), snapshot));
}

#[test]
fn a_snapshot_that_went_bad_is_replaced_although_nobody_writes() {
    let (mut host, shard) = at_rest();
    let index = snapshot(&host, shard);
    host.tell(Event::SnapshotDamaged { shard, index });
    host.wait(1_000_000);
    assert!(snapshot(&host, shard) > index);
}

/// The background check of the disk reports each damaged file only once.
#[test]
fn a_snapshot_that_could_not_be_read_once_is_replaced() {
    let (host, shard) = at_rest();
    let index = snapshot(&host, shard);
    let mut host = host.restart();
    host.may_warn = true;
    while !host.reads.is_empty() {
        host.fail_read();
    }
    for _ in 0..300 {
        host.wait(10_000);
        while !host.reads.is_empty() {
            host.read();
        }
    }
    assert!(host.status().ready, "{:?}", host.status().waiting_for);
    assert!(snapshot(&host, shard) > index);
}
