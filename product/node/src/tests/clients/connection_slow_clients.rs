//! Tests of `clients::connection::slow_clients` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::Event;
use flotilla_node_base::options::Options;

use crate::testing::{CLIENT, Host};

/// Client libraries send a whole pipeline before they read its first reply.
#[test]
#[ignore = "slow"]
fn a_pipeline_is_served_although_nobody_reads_yet() {
    let mut host = Host::start(None, BTreeMap::new());
    let most = Options::default().max_unread_bytes;
    let command = format!("SET k {}\r\n", "x".repeat(50_000));
    let count = 2 * most / command.len();
    host.ask("PING");
    host.take_answer();
    host.tell(Event::Congested { conn: CLIENT, congested: true });
    for _ in 0..count {
        host.tell(Event::Received { conn: CLIENT, bytes: command.as_bytes() });
    }
    let answered = host.take_answer().matches("OK").count();
    assert!(answered >= count / 2 - 1, "{answered} of {count}");
    assert!(answered < count, "the rest waits until the client reads");
    host.tell(Event::Congested { conn: CLIENT, congested: false });
    assert_eq!(answered + host.take_answer().matches("OK").count(), count);
}

#[test]
fn a_client_that_never_reads_is_closed_with_an_error() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask("PING");
    host.take_answer();
    host.tell(Event::Congested { conn: CLIENT, congested: true });
    host.tell(Event::Received { conn: CLIENT, bytes: b"SET k v\r\nGET k\r\n" });
    host.tell(Event::Overrun { conn: CLIENT });
    let answer = host.take_answer();
    assert!(answer.starts_with("-ERR this connection is closed"), "{answer}");
    assert_eq!(host.closed, [CLIENT]);
}

#[test]
fn half_a_request_goes_with_its_client_at_once() {
    let mut host = Host::start(None, BTreeMap::new());
    host.tell(Event::Received { conn: CLIENT, bytes: b"*2\r\n$3\r\nGET\r\n$3\r\nke" });
    host.tell(Event::Ended { conn: CLIENT });
    assert_eq!(host.closed, [CLIENT]);
}
