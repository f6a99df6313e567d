//! Eviction on a node that is a cluster of its own.

use std::collections::BTreeMap;

use flotilla_node_base::event::{Event, MemoryUse};
use flotilla_node_shards::cache::EVICTION_GRACE_MICROS;

use crate::testing::Host;

/// The size of the values in these tests, bytes.
const VALUE_BYTES: usize = 1_000;

/// Returns the reply to a command, after the time that new settings need.
fn ask(host: &mut Host, command: &str) -> String {
    host.ask(command);
    host.wait(1_000_000);
    host.take_answer()
}

/// Writes the keys `k0` and so on, with these options of `SET`. Every write must succeed.
fn fill(host: &mut Host, keys: usize, options: &str) {
    for key in 0..keys {
        host.ask(&format!("SET k{key} {}{options}", "v".repeat(VALUE_BYTES)));
        host.wait(1);
    }
    host.wait(1_000_000);
    assert_eq!(host.take_answer(), "+OK\r\n".repeat(keys));
}

fn count(host: &mut Host) -> usize {
    ask(host, "DBSIZE").trim_matches([':', '\r', '\n']).parse().expect("a number")
}

/// A node with this policy and room for about 190 values.
fn host_at_limit(policy: &str) -> Host {
    let mut host = Host::start(None, BTreeMap::new());
    assert_eq!(ask(&mut host, &format!("CONFIG SET maxmemory-policy {policy}")), "+OK\r\n");
    host.tell(Event::Memory(MemoryUse {
        used_bytes: 0,
        max_bytes: 200_000,
        ..MemoryUse::default()
    }));
    host
}

#[test]
fn a_cache_keeps_to_its_budget_and_spares_the_other_databases() {
    let mut host = Host::start(None, BTreeMap::new());
    assert_eq!(ask(&mut host, "FLOTILLA CACHE DATABASE 1 100000"), "+OK\r\n");
    fill(&mut host, 300, "");
    ask(&mut host, "SELECT 1");
    fill(&mut host, 300, "");
    let cached = count(&mut host);
    assert!((80..=100).contains(&cached), "{cached}");

    let mut host = host.restart();
    host.wait(1_000_000);
    assert_eq!(count(&mut host), 300);
    ask(&mut host, "SELECT 1");
    assert_eq!(count(&mut host), cached, "the replay evicts as many keys");
}

#[test]
fn each_policy_keeps_the_data_below_the_limit() {
    let of_all = ["allkeys-lru", "allkeys-lfu", "allkeys-random"].map(|policy| (policy, ""));
    let volatile = ["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"];
    for (policy, options) in of_all.into_iter().chain(volatile.map(|it| (it, " EX 1000"))) {
        let mut host = host_at_limit(policy);
        fill(&mut host, 400, options);
        let kept = count(&mut host);
        assert!((150..200).contains(&kept), "{policy}: {kept}");
    }
}

#[test]
fn json_documents_are_evicted_like_strings() {
    let mut host = host_at_limit("allkeys-lru");
    for key in 0..400 {
        host.ask(&format!("JSON.SET k{key} $ \"{}\"", "v".repeat(VALUE_BYTES)));
        host.wait(1);
    }
    host.wait(1_000_000);
    assert_eq!(host.take_answer(), "+OK\r\n".repeat(400));
    let kept = count(&mut host);
    assert!((150..200).contains(&kept), "{kept}");
}

#[test]
fn a_volatile_policy_spares_keys_without_expiry() {
    let mut host = host_at_limit("volatile-lru");
    assert_eq!(ask(&mut host, "MSET a 1 b 2"), "+OK\r\n");
    fill(&mut host, 400, " EX 1000");
    assert_eq!(ask(&mut host, "EXISTS a b"), ":2\r\n");
}

#[test]
fn a_key_that_is_only_read_stays() {
    for policy in ["allkeys-lru", "allkeys-lfu"] {
        let mut host = host_at_limit(policy);
        assert_eq!(ask(&mut host, "SET hot 1"), "+OK\r\n");
        for key in 0..800 {
            host.ask(&format!("SET k{key} {}", "v".repeat(VALUE_BYTES)));
            host.ask("GET hot");
            host.wait(1);
        }
        assert_eq!(host.take_answer(), "+OK\r\n$1\r\n1\r\n".repeat(800), "{policy}");
        assert!(count(&mut host) < 200, "{policy}");
    }
}

#[test]
fn a_full_cache_has_room_for_another_replica() {
    let mut host = host_at_limit("allkeys-lru");
    fill(&mut host, 400, "");
    host.tell(Event::Memory(MemoryUse {
        used_bytes: 199_000,
        max_bytes: 200_000,
        ..MemoryUse::default()
    }));
    assert!(host.node.shards.capacity_for_replicas() > 150_000);
}

#[test]
fn a_cache_makes_way_for_a_large_key_of_another_shard_under_a_policy() {
    let mut host = host_at_limit("allkeys-lru");
    ask(&mut host, "FLOTILLA CACHE DATABASE 1 150000");
    ask(&mut host, "SELECT 1");
    fill(&mut host, 10, "");
    ask(&mut host, "SELECT 0");
    (0..13).for_each(|_| _ = ask(&mut host, &format!("APPEND queue {}", "v".repeat(10_000))));
    ask(&mut host, "SELECT 1");
    (0..4).for_each(|_| fill(&mut host, 200, ""));
    assert!((50..70).contains(&count(&mut host)));
    ask(&mut host, "SELECT 0");
    assert_eq!(ask(&mut host, "STRLEN queue"), ":130000\r\n");
}

#[test]
fn a_large_key_without_expiry_does_not_count_as_evictable() {
    let mut host = host_at_limit("volatile-lru");
    ask(&mut host, "SETRANGE queue 130000 x");
    fill(&mut host, 20, " EX 1000");
    assert!((20_000..23_000).contains(&host.status().cache.evictable_bytes));
}

#[test]
fn a_value_above_the_budget_does_not_empty_the_cache() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    ask(&mut host, "FLOTILLA CACHE DATABASE 0 400000");
    fill(&mut host, 300, "");
    ask(&mut host, "SETRANGE large 500000 x");
    assert_eq!(ask(&mut host, "EXISTS large"), ":0\r\n");
    assert!(count(&mut host) > 200);
}

#[test]
fn a_write_that_changes_nothing_counts_as_a_use() {
    for (first, again) in
        [("SET k 1", "GETEX k"), ("SET k 1", "SET k 1 NX"), ("SADD k a", "SADD k a")]
    {
        let mut host = host_at_limit("allkeys-lfu");
        ask(&mut host, first);
        (0..8).for_each(|_| _ = ask(&mut host, again));
        assert!(matches!(&*ask(&mut host, "OBJECT FREQ k"), ":4\r\n" | ":8\r\n"), "{again}");
    }
}

#[test]
fn writes_succeed_while_a_cache_shrinks_to_a_lower_limit() {
    for (max_bytes, kept) in [(90_000, 60..90), (20_000, 5..20)] {
        let mut host = host_at_limit("allkeys-lru");
        fill(&mut host, 180, "");
        host.tell(Event::Memory(MemoryUse { max_bytes, ..MemoryUse::default() }));
        fill(&mut host, 20, "");
        assert!(kept.contains(&count(&mut host)), "{max_bytes}");
    }
}

#[test]
fn data_that_stays_above_the_limit_is_tolerated_only_for_the_grace_period() {
    let mut host = host_at_limit("allkeys-lru");
    fill(&mut host, 5, "");
    let began = host.now.time;
    let shards = &mut host.node.shards;
    let memory = MemoryUse { max_bytes: 200_000, ..MemoryUse::default() };
    let is_tolerated = [0, EVICTION_GRACE_MICROS - 1, EVICTION_GRACE_MICROS]
        .map(|micros| shards.cache.measure(&shards.replicas, memory, 210_000, began + micros));
    assert_eq!(is_tolerated, [true, true, false]);
}
