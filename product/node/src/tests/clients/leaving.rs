//! Tests of `clients::leaving` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::{Event, PortKind};

use crate::testing::{CLIENT, Host};

/// Sends a pipeline whose last command arrives after the node has begun to drain. Returns the
/// replies, and whether the connection is closed.
fn across_start_of_drain(begun: &str, forwards_micros: u64) -> (String, bool) {
    let mut host = Host::start(None, BTreeMap::new());
    host.take_answer();
    host.tell(Event::Received { conn: CLIENT, bytes: begun.as_bytes() });
    host.node.facts.run_state.is_draining = true;
    host.node.facts.run_state.forwards_until = host.now.time + forwards_micros;
    host.tell(Event::Received { conn: CLIENT, bytes: b"CR a\r\n" });
    host.wait(10_000);
    (host.take_answer(), host.closed.contains(&CLIENT))
}

/// The replies of a draining node's cluster port.
fn at_cluster_port(commands: &str) -> String {
    let mut host = Host::start(None, BTreeMap::new());
    host.tell(Event::Closed { conn: CLIENT });
    let (remote, local) = ("127.0.0.1:5".to_owned(), "127.0.0.1:8001".to_owned());
    host.tell(Event::Accepted { conn: CLIENT, port_kind: PortKind::Cluster, remote, local });
    host.take_answer();
    host.node.facts.run_state.is_draining = true;
    host.tell(Event::Received { conn: CLIENT, bytes: commands.as_bytes() });
    host.wait(10_000);
    host.take_answer()
}

#[test]
fn draining_node_answers_a_lone_scan_with_clusterdown() {
    assert!(at_cluster_port("SCAN 0\r\n").starts_with("-CLUSTERDOWN this node leaves"));
    assert_eq!(at_cluster_port("SCAN 0\r\nINCR a\r\n"), "");
}

#[test]
fn draining_node_closes_a_connection_instead_of_starting_a_command() {
    assert_eq!(across_start_of_drain("IN", 1_000_000), (String::new(), true));
}

#[test]
fn draining_node_finishes_a_begun_pipeline_for_a_limited_time() {
    let begun = "INCR a\r\nIN";
    assert_eq!(across_start_of_drain(begun, 1_000_000), (":1\r\n:2\r\n".to_owned(), false));
    assert_eq!(across_start_of_drain(begun, 0), (":1\r\n".to_owned(), true));
}
