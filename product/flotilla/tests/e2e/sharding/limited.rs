//! Clusters whose data does not fit into one node, or only just.

use serde_json::json;

use super::*;
use crate::memory::assert_limit_held;

const LIMIT: &str = "--max-memory=64mb";
const VALUE_BYTES: usize = 10_000;

fn key_count(port: u16) -> usize {
    wire(port).say("DBSIZE").parse().expect("a number")
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn pin_that_is_larger_than_a_node_does_not_stop_a_split_at_full_size() {
    const READ: &str = "redis.call('EXISTS',ARGV[1]..redis.call('INCR',KEYS[1]))return(1)";
    let cluster = start_auto(3, &[LIMIT, "--replicas=1", "--shards=3"]);
    let port = cluster.port(1);
    store(port, "large:", 8_000, VALUE_BYTES);
    verb(port, "groups add mine --key small:id");
    let mut wire = wire(port);
    // The small pin shows that the cluster has seen enough calls to find the large one.
    wait_for("the small pin joins the operator's group", || {
        for prefix in ["large:", "small:"].repeat(5) {
            assert_eq!(wire.say(&format!("EVAL {READ} 1 {prefix}id {prefix}")), "1");
        }
        pins(port).contains("small:").then_some(())
    });
    verb(port, "set shards 4");
    assert_eq!(shards_with_slots(port), 4);
    let groups = &json(port, "groups forbid small:")["groups"];
    assert_eq!(groups.as_array().map(Vec::len), Some(1), "{groups}");
    let left = json!([groups[0]["name"], groups[0]["pins"], groups[0]["keys"]]);
    assert_eq!(left, json!(["mine", [], ["small:id"]]));
    assert_eq!(key_count(port), 8_002);
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn backup_restores_into_a_new_cluster_of_its_size_and_no_smaller_one_at_full_size() {
    const KEYS: usize = 8_000;
    let mut source = start_auto(3, &[LIMIT]);
    let port = source.port(1);
    grow_to_five(&mut source, "5");
    store(port, "data:", KEYS, VALUE_BYTES);
    for setting in
        ["split-after 1h", "replace-after 77s", "leaders as-founded", "moves off", "reads lease"]
    {
        verb(port, &format!("set {setting}"));
    }
    let directory = tempfile::tempdir().expect("a directory");
    let backup = directory.path().join("backup").display().to_string();
    operate(&source, &["backup", "--to", &backup]);
    let settings = verb(port, "set");
    drop(source);

    let small = start_auto(3, &[LIMIT]);
    let (code, said) = small.run(&["restore", "--from", &backup]);
    assert!(code == Some(1) && said.contains("no key was written"), "{said}");
    assert_eq!(key_count(small.port(1)), 0);
    drop(small);

    let mut target = start_auto(5, &[LIMIT]);
    operate(&target, &["restore", "--from", &backup]);
    assert_eq!(key_count(target.port(5)), KEYS);
    assert_eq!(verb(target.port(1), "set"), settings);
    assert_limit_held(&mut target, "a restore");
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn full_cache_keeps_its_keys_while_nodes_join_and_leave_at_full_size() {
    let mut cluster = start_auto(3, &["--max-memory=128mb"]);
    let port = cluster.port(1);
    assert_eq!(wire(port).say("CONFIG SET maxmemory-policy allkeys-lru"), "OK");
    store(port, "cached:", 16_000, VALUE_BYTES);
    let full = key_count(port);
    assert!(full < 14_000, "the cache is full");
    grow_to_five(&mut cluster, "auto");
    let grown = key_count(port);
    assert_limit_held(&mut cluster, "five nodes");
    operate(&cluster, &["leave", &cluster.address(4), &cluster.address(5)]);
    operate(&cluster, &["status", "--wait", "180"]);
    let shrunk = key_count(port);
    eprintln!("{full} keys on three nodes, {grown} on five, {shrunk} on three again");
    assert_limit_held(&mut cluster, "three nodes again");
    assert!(grown >= full * 95 / 100 && shrunk >= full * 90 / 100);
}
