//! Tests of `io::grace_period` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::Event;
use flotilla_node_io::grace_period::LONG_VALUE_BYTES;
use flotilla_resp::encode_command;

use crate::testing::{CLIENT, Host};

#[test]
fn long_write_that_starts_begins_a_period() {
    let mut host = Host::start(None, BTreeMap::new());
    let mut bytes = Vec::new();
    encode_command(&[b"SET", b"k", &vec![0; LONG_VALUE_BYTES]], &mut bytes);
    host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: &bytes });
    let _never_durable = host.node.end_turn(host.now, &mut Vec::new());
    assert!(host.node.io.grace_period.is_active(host.now.time));
}
