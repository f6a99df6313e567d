//! Long values lie in pieces, and leave a node in pieces.

use std::process::{Command, Stdio};

use flotilla_testkit::request;

use super::*;

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn bits_all_over_a_bitmap_stay_within_the_limit_beside_snapshots_at_full_size() {
    const BITS: u64 = 125 * 8 * MIB as u64;
    const PIPELINED: usize = 200;
    let mut nodes = cluster(256);
    let mut wire = nodes.wire(leader_and_follower(&nodes).0);
    assert_eq!(wire.say(&format!("SETBIT bitmap {BITS} 1")), "0");
    let mut random = Random::new(1);
    // The other key's values fill the log, so that snapshots are due.
    for round in 0..1_000 {
        let mut pipeline = request(&[b"SET", b"other", value(round, 200_000)]);
        for _ in 0..PIPELINED {
            let offset = (random.word() % BITS).to_string();
            pipeline.extend(request(&[b"SETBIT", b"bitmap", offset.as_bytes(), b"1"]));
        }
        wire.send(&pipeline).expect("the node lives");
        for _ in 0..=PIPELINED {
            assert_eq!(wire.reply().expect("the node lives").as_error(), None, "round {round}");
        }
    }
    assert_limit_held(&mut nodes, "a bitmap beside snapshots");
}

#[test]
#[ignore = "needs a release build in FLOTILLA, and redis-cli"]
fn long_list_is_copied_for_a_redis_replica_within_the_limit_at_full_size() {
    const BYTES: usize = 110_000_000;
    let mut nodes = cluster(256);
    let leader = leader_and_follower(&nodes).0;
    let mut wire = nodes.wire(leader);
    for round in 0..BYTES / 200_000 {
        let mut words: Vec<&[u8]> = vec![b"RPUSH", b"list"];
        words.extend(value(round, 200_000).chunks(2_000));
        assert_eq!(wire.ask(&words).expect("the node lives").as_error(), None);
    }
    let file = nodes.file("copy.rdb");
    let mut copy = Command::new("redis-cli");
    copy.args(["-p", &nodes.port(leader).to_string(), "--rdb"]).arg(&file).stdout(Stdio::null());
    assert!(copy.status().expect("redis-cli is installed").success());
    assert!(file.metadata().expect("the copy exists").len() > BYTES as u64);
    assert_limit_held(&mut nodes, "the copy of a long list");
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn longest_string_is_replicated_restored_and_imported_at_full_size() {
    const LIMIT_MIB: usize = 640;
    const LAST_BIT: usize = 512 * MIB * 8 - 1;
    let mut nodes = cluster(LIMIT_MIB);
    let (leader, follower) = leader_and_follower(&nodes);
    let mut wire = nodes.wire(leader);
    assert_eq!(wire.say(&format!("SETBIT a {LAST_BIT} 1")), "0");
    let written = wire.ask(&[b"SETRANGE", b"a", b"300000000", &NOISE]).expect("the node lives");
    assert_eq!(written, Value::Integer(512 * MIB as i64));
    assert!(wire.say("APPEND a x").starts_with("ERR string exceeds"));
    assert_eq!(wire.say("RENAME a b"), "OK");
    assert_eq!(wire.say("PEXPIREAT b 4102444800000"), "1");

    let state = |nodes: &Cluster| ["DIGEST b", "PEXPIRETIME b"].map(|it| nodes.wire(1).say(it));
    let expected = state(&nodes);
    copy_replica(&mut nodes, follower);
    copy_both_ways(&mut nodes, LIMIT_MIB, |copy| assert_eq!(state(copy), expected));
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn longest_string_is_set_and_returned_in_one_request_at_full_size() {
    let nodes = cluster(4_096);
    let mut wire = nodes.wire(leader_and_follower(&nodes).1);
    let longest = NOISE.repeat(512 * MIB / NOISE.len());
    assert_eq!(wire.ask(&[b"SET", b"a", &longest]).expect("the node lives").as_error(), None);
    for command in [&b"GET"[..], b"GETDEL"] {
        let reply = wire.ask(&[command, b"a"]).expect("the node lives");
        assert!(reply.as_bytes() == Some(&longest[..]), "{:?}", reply.as_error());
    }
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn scripts_all_over_a_hash_stay_within_the_limit_beside_snapshots_at_full_size() {
    const SCRIPT: &[u8] = b"math.randomseed(ARGV[1]) \
        for i = 1, 10000 do redis.call('HSET', KEYS[1], math.random(150000), ARGV[2]) end";
    const SCRIPTS: usize = 20;
    let mut nodes = cluster(256);
    let mut wire = nodes.wire(leader_and_follower(&nodes).0);
    let fields: Vec<String> = (1..=150_000).map(|number| number.to_string()).collect();
    for (round, fields) in fields.chunks(500).enumerate() {
        let pairs = fields.iter().zip(value(round, 500_000).chunks(1_000));
        let mut words: Vec<&[u8]> = vec![b"HSET", b"hash"];
        words.extend(pairs.flat_map(|(field, text)| [field.as_bytes(), text]));
        assert_eq!(wire.ask(&words).expect("the node lives").as_error(), None);
    }
    let script = |seed: usize| {
        request(&[b"EVAL", SCRIPT, b"1", b"hash", seed.to_string().as_bytes(), value(seed, 1_000)])
    };
    wire.send(&(0..SCRIPTS).flat_map(script).collect::<Vec<_>>()).expect("the node lives");
    for _ in 0..SCRIPTS {
        assert_eq!(wire.reply().expect("the node lives").as_error(), None);
    }
    assert_limit_held(&mut nodes, "scripts on a hash beside snapshots");
}
