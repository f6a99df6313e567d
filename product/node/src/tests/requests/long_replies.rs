//! Tests of `requests::long_replies` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event};

use crate::testing::Host;

const CLIENTS: u64 = 140;
const VALUE_BYTES: usize = 500_000;

/// Sends a pipeline from all clients in one turn, with `#` for the client's number. Each must
/// get the long value, and replies that end as expected.
fn expect_all_served(pipeline: &str, end: &str) {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    host.ask(&format!("SETRANGE k {} x", VALUE_BYTES - 1));
    let clients = (2..2 + CLIENTS).map(ConnId);
    for conn in clients.clone() {
        host.ask_as(conn, "GET nothing");
    }
    for conn in clients.clone() {
        let pipeline = pipeline.replace('#', &conn.0.to_string());
        host.node.handle(host.now, Event::Received { conn, bytes: pipeline.as_bytes() });
    }
    host.wait(900_000);
    for conn in clients {
        let answer = host.take_answer_of(conn);
        assert!(answer.len() > VALUE_BYTES, "{answer}");
        assert_eq!(&answer[answer.len() - end.len()..], end);
    }
}

#[test]
fn writes_with_long_replies_wait_and_keep_their_order() {
    expect_all_served("GETEX k\r\nINCR n#\r\nGET n#\r\n", "x\r\n:1\r\n$1\r\n1\r\n");
}

#[test]
fn transactions_with_long_replies_wait_and_run_once() {
    expect_all_served("MULTI\r\nINCR n#\r\nGETEX k\r\nINCR n#\r\nEXEC\r\n", "x\r\n:2\r\n");
}

#[test]
fn deferred_scripts_with_long_replies_wait() {
    let script = "EVAL \"return {redis.call('GET','k'),redis.call('INCR',KEYS[2])}\" 2 k n#";
    expect_all_served(&format!("{script}\r\nINCR n#\r\n"), "x\r\n:1\r\n:2\r\n");
}
