//! Tests of `clients::connection::pause` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::ConnId;

use crate::testing::Host;

const OTHER: ConnId = ConnId(2);

#[test]
fn commands_wait_until_a_pause_is_over() {
    let mut host = Host::start(None, BTreeMap::new());
    let asked = |host: &mut Host, command: &str| {
        host.ask_as(OTHER, command);
        host.take_answer_of(OTHER)
    };
    host.ask("CLIENT PAUSE 100");
    assert_eq!(asked(&mut host, "GET k"), "");
    host.wait(90_000);
    assert_eq!(host.take_answer_of(OTHER), "");
    host.wait(20_000);
    assert_eq!(host.take_answer_of(OTHER), "$-1\r\n");
    host.ask("CLIENT PAUSE 100 WRITE");
    assert_eq!(asked(&mut host, "GET k"), "$-1\r\n");
    asked(&mut host, "MULTI");
    asked(&mut host, "INCR k");
    assert_eq!(asked(&mut host, "EXEC"), "");
    host.ask("CLIENT PAUSE 10000 ALL");
    host.wait(5_000_000);
    assert_eq!(host.take_answer_of(OTHER), "", "no request has reached a shard");
    host.ask("CLIENT UNPAUSE");
    assert_eq!(host.take_answer_of(OTHER), "*1\r\n:1\r\n");
    assert!(!host.node.clients.connections.schedule.pause.is_on());
}

#[test]
fn a_paused_client_counts_as_blocked() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask("CLIENT PAUSE 1000 WRITE");
    host.ask_as(OTHER, "SET k 1");
    for (command, expected) in [
        ("INFO clients", "blocked_clients:1\r\n"),
        ("CLIENT LIST", " flags=b "),
        ("CLIENT UNPAUSE", "+OK"),
        ("INFO clients", "blocked_clients:0\r\n"),
    ] {
        host.ask(command);
        assert!(host.take_answer().contains(expected), "{command}");
    }
}
