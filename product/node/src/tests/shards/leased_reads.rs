//! Tests of `shards::leased_reads` in a whole node.

use flotilla_kv::command::resolve;
use flotilla_kv::{ArgsBuf, Machine};
use flotilla_node_base::event::Event;
use flotilla_node_shards::leased_reads::{UNAPPLIED_MAX, bucket_of};
use flotilla_raft::Index;
use flotilla_shard::ShardId;

use crate::testing::{CLIENT, Host};

const SHARD: ShardId = ShardId(1);

/// A node that holds the lease of [`SHARD`], which has the key `c`.
fn holder() -> Host {
    let mut host = Host::start(None, <_>::default());
    host.wait(100_000);
    host.ask("FLOTILLA CHANGE SET reads lease");
    host.wait(1_000_000);
    assert!(is_leased(&host));
    host
}

fn is_leased(host: &Host) -> bool {
    let args = ArgsBuf::from_slices(&[b"LLEN", b"c"]);
    let args = args.as_args();
    let spec = resolve(args).expect("a known command");
    let slot = flotilla_shard::slot_of(b"c").0;
    let node = &host.node;
    node.shards.read_by_lease(&node.facts, SHARD, slot, spec, args, &mut Vec::new()).is_ok()
}

#[test]
fn a_peers_warning_leaves_the_queues_of_its_shard_to_the_leader() {
    let mut host = holder();
    host.node.shards.on_waking(|shard| shard != SHARD, host.now.time);
    assert!(is_leased(&host));
    host.node.shards.on_waking(|shard| shard == SHARD, host.now.time);
    assert!(!is_leased(&host));
}

#[test]
fn a_warning_counts_for_a_replica_that_starts_after_it() {
    let mut host = holder();
    let now = host.now;
    let crate::node::Node { shards, facts, io, .. } = &mut host.node;
    let earlier = shards.replicas.remove(SHARD).expect("it exists");
    shards.on_waking_keys(SHARD, &[bucket_of(b"c") as u16], now.time);
    shards.start_replica(facts, io, SHARD, (earlier.id, &[]), now);
    let replica = shards.replicas.get(SHARD).expect("it has started");
    assert!(replica.unapplied.warnings.covers(b"c", now.time));
}

#[test]
fn a_read_after_readonly_overtakes_no_write_of_its_connection() {
    let mut host = holder();
    host.take_answer();
    let bytes = b"READONLY\r\nRPUSH c x\r\nLLEN c\r\n";
    host.tell(Event::Received { conn: CLIENT, bytes });
    host.wait(10_000);
    assert_eq!(host.take_answer(), "+OK\r\n:1\r\n:1\r\n");
}

#[test]
fn an_unapplied_eviction_leaves_only_its_keys_to_the_leader() {
    for (victim, is_served) in [("c", false), ("{c}other", true)] {
        let mut host = holder();
        host.ask(&format!("RPUSH {victim} {}", "x".repeat(20_000)));
        let before = host.node.shards.replicas.get(SHARD).expect("it exists").applied;
        host.ask("FLOTILLA CACHE DATABASE 0 10000");
        host.wait(200_000);
        let replica = host.node.shards.replicas.get_mut(SHARD).expect("it exists");
        assert_eq!(replica.machine().map(Machine::evicted), Some(1));
        replica.applied = before;
        assert_eq!(is_leased(&host), is_served, "{victim}");
    }
}

#[test]
fn a_lagging_holder_leaves_all_reads_to_the_leader() {
    let mut host = holder();
    for _ in 0..UNAPPLIED_MAX + 2 {
        host.ask("INCR {c}other");
    }
    let end = host.node.shards.replicas.get(SHARD).expect("it exists").applied;
    for unapplied in UNAPPLIED_MAX..=UNAPPLIED_MAX + 2 {
        let replica = host.node.shards.replicas.get_mut(SHARD).expect("it exists");
        replica.applied = Index(end.0 - unapplied);
        assert_eq!(is_leased(&host), unapplied == UNAPPLIED_MAX);
    }
}
