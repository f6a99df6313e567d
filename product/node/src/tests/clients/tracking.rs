//! Client-side caching on a node that is a cluster of its own.

use std::collections::BTreeMap;

use flotilla_node_base::event::ConnId;

use crate::testing::Host;

/// The client that does not track.
const WRITER: ConnId = ConnId(77);

/// A node whose client speaks RESP3 and tracks with these options.
fn tracking(options: &str) -> Host {
    let mut host = Host::start(None, BTreeMap::new());
    ask(&mut host, "HELLO 3");
    assert_eq!(ask(&mut host, &format!("CLIENT TRACKING ON{options}")), "+OK\r\n");
    host
}

fn ask(host: &mut Host, command: &str) -> String {
    host.ask(command);
    host.wait(500_000);
    host.take_answer()
}

/// Returns the tracking client's messages after another client's command.
fn after(host: &mut Host, command: &str) -> String {
    host.ask_as(WRITER, command);
    host.wait(500_000);
    host.take_answer()
}

fn invalidation(key: &str) -> String {
    format!(">2\r\n$10\r\ninvalidate\r\n*1\r\n${}\r\n{key}\r\n", key.len())
}

#[test]
fn a_key_that_was_read_is_invalidated_once() {
    let mut host = tracking("");
    assert_eq!(ask(&mut host, "GET k"), "_\r\n");
    assert_eq!(after(&mut host, "SET other 1"), "");
    assert_eq!(after(&mut host, "SET k 1"), invalidation("k"));
    assert_eq!(after(&mut host, "SET k 2"), "");
}

#[test]
fn an_expiry_invalidates() {
    let mut host = tracking("");
    after(&mut host, "SET k 1 PX 2000");
    assert_eq!(ask(&mut host, "GET k"), "$1\r\n1\r\n");
    host.wait(3_000_000);
    assert_eq!(host.take_answer(), invalidation("k"));
}

#[test]
fn an_expiry_invalidates_while_a_lock_holds_up_the_purge() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    for command in ["HELLO 3", "CLIENT TRACKING ON", "SET held 1 PX 10", "SET k 1 PX 20", "GET k"] {
        host.ask(command);
    }
    host.coordinate("FLOTILLA HOLD 9 1 1 2 WAIT 0;INCR held");
    host.take_answer();
    host.wait(30_000);
    host.ask("GET k");
    let answer = host.take_answer();
    assert!(answer.contains("_\r\n") && answer.contains(&invalidation("k")), "{answer:?}");
}

#[test]
fn a_write_to_several_shards_invalidates() {
    let mut host = tracking("");
    ask(&mut host, "MGET a b c d");
    let messages = after(&mut host, "MSET a 1 b 1 c 1 d 1");
    for key in ["a", "b", "c", "d"] {
        assert_eq!(messages.matches(&invalidation(key)).count(), 1, "{messages}");
    }
}

#[test]
fn a_flush_sends_the_null_invalidation() {
    let mut host = tracking("");
    after(&mut host, "SET k 1");
    ask(&mut host, "GET k");
    assert_eq!(after(&mut host, "FLUSHALL"), ">2\r\n$10\r\ninvalidate\r\n_\r\n");
}

#[test]
fn a_broken_link_sends_the_null_invalidation_although_the_leader_stays() {
    let mut host = tracking("");
    assert_eq!(ask(&mut host, "GET k"), "_\r\n");
    // This node stands for a remote leader whose link is back before the next pass.
    let leader = host.node.facts.me;
    host.node.clients.tracking.on_peer_lost(leader);
    host.wait(10_000);
    assert_eq!(host.take_answer(), ">2\r\n$10\r\ninvalidate\r\n_\r\n");
}

#[test]
fn a_broadcast_covers_its_prefixes_only() {
    let mut host = tracking(" BCAST PREFIX user:");
    assert_eq!(after(&mut host, "SET order:1 x"), "");
    assert_eq!(after(&mut host, "SET user:1 x"), invalidation("user:1"));
    assert_eq!(after(&mut host, "SET user:1 y"), invalidation("user:1"));
}

#[test]
fn optin_tracks_only_the_chosen_reads() {
    let mut host = tracking(" OPTIN");
    ask(&mut host, "GET a");
    assert_eq!(ask(&mut host, "CLIENT CACHING YES"), "+OK\r\n");
    ask(&mut host, "GET b");
    assert_eq!(after(&mut host, "SET a 1"), "");
    assert_eq!(after(&mut host, "SET b 1"), invalidation("b"));
}

#[test]
fn noloop_omits_the_clients_own_writes() {
    for (options, message) in [("", invalidation("k")), (" NOLOOP", String::new())] {
        let mut host = tracking(options);
        ask(&mut host, "GET k");
        assert_eq!(ask(&mut host, "SET k 1"), format!("+OK\r\n{message}"), "{options}");
    }
}

#[test]
fn nothing_is_tracked_after_off() {
    let mut host = tracking("");
    ask(&mut host, "GET k");
    assert_eq!(ask(&mut host, "CLIENT TRACKING OFF"), "+OK\r\n");
    assert_eq!(after(&mut host, "SET k 1"), "");
}

#[test]
fn a_script_that_only_writes_leaves_the_keys_of_an_earlier_script_tracked() {
    let mut host = tracking(" OPTIN");
    ask(&mut host, "CLIENT CACHING YES");
    ask(&mut host, "EVAL_RO return(redis.call([[get]],KEYS[1])) 4 a b c d");
    assert_eq!(ask(&mut host, "EVAL redis.call([[set]],KEYS[1],1) 1 z"), "_\r\n");
    assert!(host.node.clients.tracking_status().keys > 0);
}

/// A script that reads the key `k` without declaring it.
const READ_K: &str = "return(redis.call([[get]],[[k]]))";

#[test]
fn undeclared_key_of_a_script_is_tracked() {
    // One of the declared keys is in another shard than `k`.
    for keys in ["0", "1 a", "1 b", "4 a b c d"] {
        for (verb, is_queued) in [("EVAL", false), ("EVAL_RO", false), ("EVAL", true)] {
            let mut host = tracking("");
            let call = format!("{verb} {READ_K} {keys}");
            let mut read = || {
                if !is_queued {
                    return ask(&mut host, &call);
                }
                host.ask("MULTI");
                host.ask(&call);
                ask(&mut host, "EXEC").replace("+OK\r\n+QUEUED\r\n*1\r\n", "")
            };
            // The key may have changed before the node could register it.
            let first = read();
            assert!(first.starts_with("_\r\n") && first.contains(&invalidation("k")), "{call}");
            if keys == "0" {
                assert_eq!(read(), "_\r\n", "{call}");
            }
            assert_eq!(after(&mut host, "SET k 1"), invalidation("k"), "{call}");
        }
    }
}

#[test]
fn declared_key_of_a_script_gets_no_needless_invalidation() {
    let mut host = tracking("");
    assert_eq!(ask(&mut host, &format!("EVAL {READ_K} 1 k")), "_\r\n");
    let updates = format!("EVAL redis.call([[incr]],[[k]]){READ_K} 1 k");
    assert_eq!(ask(&mut host, &updates), format!("$1\r\n1\r\n{}", invalidation("k")));
}

#[test]
fn optin_tracks_only_the_chosen_scripts() {
    let mut host = tracking(" OPTIN");
    assert_eq!(ask(&mut host, &format!("EVAL {READ_K} 0")), "_\r\n");
    assert_eq!(after(&mut host, "SET k 1"), "");
    ask(&mut host, "CLIENT CACHING YES");
    ask(&mut host, &format!("EVAL {READ_K} 0"));
    assert_eq!(after(&mut host, "SET k 2"), invalidation("k"));
}

#[test]
fn script_with_too_many_commands_for_its_report_drops_the_cache() {
    let mut host = tracking("");
    let script = format!("redis.call([[echo]],string.rep([[x]],70000)){READ_K}");
    let answer = ask(&mut host, &format!("EVAL {script} 0"));
    assert_eq!(answer, "_\r\n>2\r\n$10\r\ninvalidate\r\n_\r\n");
}

#[test]
fn move_invalidates_only_the_keys_that_it_takes() {
    let mut host = tracking("");
    ask(&mut host, "MGET a b c d e f");
    let owner = host.node.facts.map.as_ref().and_then(|map| map.owner_of(b"a")).expect("an owner");
    let mut messages =
        after(&mut host, &format!("FLOTILLA CHANGE GROUP ADD g KEY a SHARD {}", owner.0 % 2 + 1));
    messages += &after(&mut host, "PING");
    assert_eq!(messages, invalidation("a"));
    for key in ["b", "c", "d", "e", "f"] {
        assert_eq!(after(&mut host, &format!("SET {key} 1")), invalidation(key));
    }
}

#[test]
fn clients_that_have_left_are_removed_from_the_table() {
    let mut host = tracking("");
    ask(&mut host, "GET {k}0");
    let keys: Vec<String> = (0..500).map(|number| format!("{{k}}{number}")).collect();
    let others = (2..32).map(ConnId);
    for conn in others.clone() {
        for command in ["HELLO 3", "CLIENT TRACKING ON", &format!("MGET {}", keys.join(" "))] {
            host.ask_as(conn, command);
        }
    }
    assert_eq!(host.node.clients.tracking_status().items, 15_001);
    for (conn, way) in others.zip(["QUIT", "CLIENT TRACKING OFF", "RESET"].iter().cycle()) {
        host.ask_as(conn, way);
    }
    let status = host.node.clients.tracking_status();
    assert_eq!((status.keys, status.items), (1, 1));
    assert_eq!(after(&mut host, "SET {k}0 1"), invalidation("{k}0"));
}
