//! The readiness and the reserved memory of one node.

use flotilla_shard::FEATURE_LEVEL;

use crate::testing::Host;

const CREATE: &str = "FT.CREATE i PREFIX 1 d SCHEMA t TEXT";

/// A node with documents, and with a snapshot of each data shard.
fn host(known_level: u8) -> Host {
    let mut host = Host::knowing(known_level);
    for number in 0..50 {
        host.ask(&format!("HSET d{number} t word{number}"));
    }
    for number in 0..20 {
        host.ask(&format!("SET padding{number} {}", "x".repeat(200 << 10)));
        host.wait(20_000);
    }
    host
}

fn stores_index_bytes(host: &Host) -> bool {
    host.state.as_ref().is_some_and(|it| String::from_utf8_lossy(it).contains("index_bytes"))
}

#[test]
fn first_build_is_shown_and_leaves_the_node_ready() {
    let mut host = host(FEATURE_LEVEL);
    host.node.facts.options.max_inline_elements = 0;
    host.holds_jobs = true;
    host.ask(CREATE);
    let status = host.status();
    assert!(status.data_replicas().all(|it| it.index_builds[0].name == "i"), "{status:?}");
    assert!(status.ready && host.node.io.announcement.fit);
}

#[test]
fn restarted_node_reserves_the_memory_of_its_indexes_until_they_are_built() {
    let mut host = host(FEATURE_LEVEL);
    host.ask(CREATE);
    host.wait(1_000_000);
    let bytes = host.node.shards.replicas.index_bytes();
    assert_eq!(host.node.shards.readiness.reserved_index_bytes(), 0);

    let mut host = host.restart();
    assert!(bytes > 0 && host.node.shards.readiness.reserved_index_bytes() >= bytes);
    host.wait(1_000_000);
    assert!(host.node.cluster.founding.index_bytes() >= bytes);
    while !host.reads.is_empty() {
        host.read();
    }
    // The node asks again for the current version of the catalog.
    host.wait(500_000);
    assert!(host.status().ready, "{:?}", host.status().waiting_for);
    assert_eq!(host.node.shards.readiness.reserved_index_bytes(), 0);

    host.ask("FT.DROPINDEX i");
    host.wait(1_000_000);
    assert!(!stores_index_bytes(&host));
}
