//! Groups that the operator names, and groups that the cluster finds.

use serde_json::json;

use super::{KEYS, attempt, contents, fill, json, scan_finds_all, verb, wire};
use crate::support::{Cluster, status, wait_for};

fn keys_by_shard(port: u16) -> Vec<usize> {
    status(port).expect("the node answers").data_replicas().map(|it| it.keys as usize).collect()
}

#[test]
fn the_operator_adds_moves_and_removes_a_group() {
    let nodes = Cluster::of_shards(1, 3).start();
    let port = nodes.port(1);
    let (written, spread) = (fill(port), keys_by_shard(port));
    verb(port, "groups add all 2 --prefix data:");
    assert_eq!(keys_by_shard(port), [0, KEYS, 0]);
    verb(port, "groups move all 3");
    assert_eq!(keys_by_shard(port), [0, 0, KEYS]);
    scan_finds_all(port);
    for place in json(port, "where data:1 data:2 data:3 x{data:4}").as_array().expect("a list") {
        assert_eq!((&place["shard"], &place["group"]["pin"]), (&json!(3), &json!("data:")));
    }
    assert!(verb(port, "where data:1").contains("pinned by the prefix \"data:\" to the group all"));

    assert_eq!(wire(port).say("ACL SETUSER monitor on >pw +flotilla|status"), "OK");
    verb(port, "status --wait --user monitor -a pw");
    assert!(verb(port, "where data:1 --user monitor -a pw").contains("may be in another shard"));
    for (line, expected) in [
        ("groups --user monitor -a pw", "denied FLOTILLA SHARDING"),
        ("groups move all 4", "shards 1 to 3"),
        ("groups remove al", "no group has this name"),
        ("groups add empty", "--prefix or --key"),
        ("groups add tagged --prefix {user}:", "without braces"),
        ("set shards 0", "not 0"),
    ] {
        let (has_succeeded, text) = attempt(port, line);
        assert!(!has_succeeded && text.contains(expected), "{line}: {text}");
    }

    assert!(verb(port, "groups remove all").contains("no groups"));
    assert_eq!((keys_by_shard(port), contents(port)), (spread, written));
    let listed = verb(port, "groups add a\x1b[2J --key b\x1b[2J --prefix c\x1b[2J");
    assert!(!listed.contains('\x1b') && listed.contains(r#""b\x1b[2J""#), "{listed:?}");
}

#[test]
fn the_cluster_finds_a_queue_unless_its_prefix_is_forbidden() {
    const ADD: &str = "redis.call('SET',ARGV[1]..redis.call('INCR',KEYS[1]),1)\
                       return(redis.call('RPUSH',KEYS[2],1))";
    let nodes = Cluster::of_shards(1, 3).start();
    let port = nodes.port(1);
    verb(port, "groups forbid free:");
    let (mut wire, mut jobs) = (wire(port), 0);
    let listing = wait_for("a group", || {
        for _ in 0..20 {
            jobs += 1;
            for queue in ["free:mail:", "queue:mail:"] {
                let call = format!("EVAL {ADD} 2 {queue}id {queue}wait {queue}");
                assert_eq!(wire.say(&call), jobs.to_string());
            }
        }
        let listing = json(port, "groups");
        let is_found = listing["groups"][0]["pins"] == json!(["queue:mail:"]);
        (is_found && listing["sharding"]["settled"] == true).then_some(listing)
    });
    assert_eq!(listing["sharding"]["groups"], 1, "{listing}");
    assert_eq!(listing["groups"][0]["reason"], "undeclared_keys");
    assert_eq!(json(port, "groups forbid ")["groups"], json!([]));
    assert_eq!(json(port, "groups allow free:")["forbidden"], json!([""]));
    assert_eq!(wire.say("DBSIZE"), (2 * jobs + 4).to_string());
}
