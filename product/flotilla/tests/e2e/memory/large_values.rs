//! Values of 128 MiB and replies of 512 MiB.

use std::thread;

use super::*;

const LIMIT_MIB: usize = 3_072;
const LAST_BIT: usize = 128 * MIB * 8 - 1;

fn term(nodes: &Cluster) -> u64 {
    nodes.status(1).data_replicas().find(|it| it.shard == 1).expect("a replica").term
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn largest_values_go_everywhere_at_full_size() {
    let (mut nodes, large) = (cluster(LIMIT_MIB), NOISE.repeat(16));
    let (mut wire, first_term) = (nodes.wire(leader_and_follower(&nodes).1), term(&nodes));
    for words in [&[b"SET", &b"a"[..], &large], &[b"LPUSH", &b"b"[..], &large]] {
        assert_eq!(wire.ask(words).expect("the node lives").as_error(), None);
    }
    assert_eq!(wire.say(&format!("SETBIT c {LAST_BIT} 1")), "0");
    let is_large = |reply: &Value| matches!(reply, Value::Bulk(bytes) if *bytes == large);
    let four = wire.ask(&[b"MGET", b"a", b"a", b"a", b"a"]).expect("the node lives");
    assert!(
        matches!(&four, Value::Array(it) if it.iter().filter(|it| is_large(it)).count() == 4),
        "{:?}",
        four.as_error()
    );
    for too_much in ["SETRANGE a 536870912 x", "MGET a a a a a"] {
        let refusal = wire.say(too_much);
        assert!(refusal.starts_with("ERR "), "{too_much}");
    }
    assert_eq!(term(&nodes), first_term, "no election");

    let check = |nodes: &Cluster| {
        let mut wire = nodes.wire(2);
        assert!(is_large(&wire.ask(&[b"GET", b"a"]).expect("the node lives")));
        assert!(is_large(&wire.ask(&[b"LINDEX", b"b", b"0"]).expect("the node lives")));
        assert_eq!(wire.say("BITPOS c 1"), LAST_BIT.to_string());
    };
    operate(&nodes, &["set", "shards", "3"]);
    assert!(
        nodes.status(1).data_replicas().any(|it| it.shard > 1 && it.keys > 0),
        "a key has moved"
    );
    assert_eq!(term(&nodes), first_term, "no election in a move");
    check(&nodes);
    let both = wire.ask(&[b"MGET", b"a", b"c"]).expect("the node lives");
    assert_eq!(both.as_error(), None);
    copy_both_ways(&mut nodes, LIMIT_MIB, |copy| {
        check(copy);
        assert_eq!(term(copy), first_term, "no election in a copy");
    });
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn largest_values_fail_no_other_client_at_full_size() {
    let nodes = cluster(LIMIT_MIB);
    let (leader, follower) = leader_and_follower(&nodes);
    let first_term = term(&nodes);
    let mut other = nodes.wire(follower % 3 + 1);
    let large = NOISE.repeat(16);
    for (place, mib) in [(leader, 64), (leader, 127), (follower, 127)] {
        let mut wire = nodes.wire(place);
        thread::scope(|scope| {
            let set = scope.spawn(|| wire.ask(&[b"SET", b"large", &large[..mib * MIB]]));
            while !set.is_finished() {
                assert_eq!(other.say("SET short 1"), "OK", "beside {mib} MiB at node {place}");
            }
            let reply = set.join().expect("no panic").expect("the node lives");
            assert_eq!(reply.as_error(), None);
        });
    }
    assert_eq!(term(&nodes), first_term, "no election");
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn collections_and_listings_of_70_mb_are_read_at_full_size() {
    let nodes = cluster(LIMIT_MIB);
    let mut wire = nodes.wire(leader_and_follower(&nodes).1);
    let mut elements: Vec<&[u8]> = (0..700).map(|at| value(at, 100_000)).collect();
    elements.sort_unstable();
    for element in &elements {
        for words in [[b"RPUSH", &b"list"[..], element], [b"SADD", &b"set"[..], element]] {
            assert_eq!(wire.ask(&words).expect("the node lives").as_error(), None);
        }
    }
    assert_eq!(wire.say("SELECT 1"), "OK");
    for element in &elements {
        assert_eq!(wire.ask(&[b"SET", element, b""]).expect("the node lives").as_error(), None);
    }
    for shards in ["1", "3"] {
        operate(&nodes, &["set", "shards", shards]);
        let assert_lists_all = |wire: &mut Wire, line: &str| {
            wire.send(format!("{line}\r\n").as_bytes()).expect("the node lives");
            let reply = wire.reply().expect("the node lives");
            let Value::Array(items) = &reply else { panic!("{line}: {:?}", reply.as_error()) };
            let mut found: Vec<&[u8]> = items.iter().filter_map(Value::as_bytes).collect();
            found.sort_unstable();
            assert!(found == elements, "{line} on {shards} shards");
        };
        assert_eq!(wire.say("SELECT 1"), "OK");
        assert_lists_all(&mut wire, "KEYS *");
        assert_eq!(wire.say("SELECT 0"), "OK");
        assert_lists_all(&mut wire, "LRANGE list 0 -1");
        assert_lists_all(&mut wire, "SMEMBERS set");
        let dump = wire.ask(&[b"DUMP", b"list"]).expect("the node lives");
        assert_eq!(dump.as_error(), None);
        let restore = [b"RESTORE", &b"copy"[..], b"0", dump.as_bytes().expect("a string")];
        assert_eq!(wire.ask(&restore).expect("the node lives").as_error(), None);
        assert_lists_all(&mut wire, "LRANGE copy 0 -1");
        assert_eq!(wire.say("DEL copy"), "1");
    }
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn large_value_needs_room_for_its_copies() {
    let mut nodes = cluster(224);
    let mut wire = nodes.wire(leader_and_follower(&nodes).1);
    let mut set = |times| wire.ask(&[b"SET", b"a", &NOISE.repeat(times)]).expect("the node lives");
    assert_eq!(set(4).as_error(), None);
    let refusal = set(12);
    assert!(refusal.as_error().is_some_and(|it| it.contains("memory")), "{refusal:?}");
    assert_eq!(nodes.wire(1).say("STRLEN a"), (32 * MIB).to_string());
    assert!(nodes.wire(1).say(&format!("SETBIT b {} 1", 2 * LAST_BIT)).starts_with("OOM "));
    assert_limit_held(&mut nodes, "a large value");
}
