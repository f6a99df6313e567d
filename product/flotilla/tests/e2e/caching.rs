//! Eviction and client-side caches on real nodes.

use redis::Commands as _;

use crate::bench::bench;
use crate::support::{Cluster, ClusterExt as _, Resident, Wire, client, status, wait_for};

#[test]
fn a_budget_holds_on_all_replicas_and_after_a_restart() {
    let mut cluster = Cluster::of_serve().start();
    for (words, advice) in [(["16", "1mb"], "from 0 to 15"), (["1", "much"], "or off")] {
        let (code, said) = cluster.run(&[&["set", "cache"], &words[..]].concat());
        assert!(code != Some(0) && said.contains(advice), "{said}");
    }
    assert_eq!(cluster.run(&["set", "cache", "1", "100k"]).0, Some(0));
    cluster.kill(3);
    let mut writes = redis::pipe();
    for (database, key) in (0..2).flat_map(|database| (0..500).map(move |key| (database, key))) {
        writes.cmd("SELECT").arg(database).set(key, "v".repeat(1_000));
    }
    writes.exec(&mut client(cluster.port(1))).expect("no write is refused");
    cluster.start_node(3);
    cluster.wait_until_well();
    wait_for("all replicas have the same keys, within the budget", || {
        let sizes =
            [1, 2, 3].map(|node| cluster.status(node).cache.databases.pop().map(|it| it.bytes));
        sizes[0].filter(|bytes| sizes == [Some(*bytes); 3] && (80_000..=100_000).contains(bytes))
    });
    assert_eq!(redis::cmd("DBSIZE").query(&mut client(cluster.port(3))), Ok(500));
}

#[test]
fn a_follower_invalidates_a_key_and_drops_all_keys_when_the_leader_dies() {
    let mut nodes = Cluster::of_run(3).start();
    let leader = nodes.leader(1);
    let mut reader = Wire::connect(nodes.port(leader % 3 + 1)).expect("the port is open");
    reader.say("HELLO 3");
    assert_eq!(reader.say("CLIENT TRACKING ON"), "OK");
    assert_eq!(reader.say("MGET page other"), " ");
    let () = client(nodes.port(leader)).set("page", 1).expect("it is stored");
    assert_eq!(reader.next_words(), "invalidate page");
    nodes.kill(leader);
    assert_eq!(reader.next_words(), "invalidate ");
}

#[test]
fn bench_shows_the_hit_ratio() {
    let nodes = Cluster::of_run(1).start();
    let at = format!("127.0.0.1:{}", nodes.port(1));
    let hit_ratio = || {
        let report = bench(&["--at", &at, "--workload", "cache", "--requests", "2000"]);
        assert_eq!(report["results"][0]["errors"], 0);
        report["results"][0]["hit_ratio"].as_f64().expect("a number")
    };
    assert!(hit_ratio() >= 1.0, "all keys fit");
    let mut wire = Wire::connect(nodes.port(1)).expect("the port is open");
    assert_eq!(wire.say("FLOTILLA CACHE DATABASE 0 20000"), "OK");
    let with_half = hit_ratio();
    assert!((0.3..0.8).contains(&with_half), "{with_half}");
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn ten_times_the_limit_are_written_without_an_error() {
    const LIMIT: u64 = 64 << 20;
    let mut nodes = Cluster::of_run(3);
    nodes.set_flag("--max-memory", LIMIT);
    nodes.start_all();
    let mut wire = Wire::connect(nodes.port(2)).expect("the port is open");
    assert_eq!(wire.say("CONFIG SET maxmemory-policy allkeys-lru"), "OK");
    let (mut connection, value) = (client(nodes.port(2)), "v".repeat(4 << 10));
    for batch in 0..10 {
        let mut writes = redis::pipe();
        (0..LIMIT / value.len() as u64)
            .for_each(|key| _ = writes.set(format!("{batch}:{key}"), &value));
        writes.exec(&mut connection).expect("no write is refused");
    }
    for node in 1..=3 {
        let peak = status(nodes.port(node)).expect("the node runs").used_memory_peak;
        // The least budget is 16 MiB (P35).
        let most = LIMIT / 16 * 15 + (16 << 20);
        assert!((LIMIT / 8 * 7..most).contains(&peak), "node {node} has used {peak} bytes");
        let resident = Resident::of(nodes.process_id(node)).expect("the node lives").peak;
        assert!(resident <= crate::memory::resident_max(LIMIT), "node {node}: {resident} bytes");
    }
}
