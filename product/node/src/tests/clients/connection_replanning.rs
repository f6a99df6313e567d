//! Tests of `clients::connection::replanning` in a whole node.

use std::collections::BTreeMap;

use flotilla_kv::ArgsBuf;
use flotilla_node_clients::connection::replanning::Replan;

use crate::testing::{CLIENT, Host};

#[test]
fn a_stopped_client_still_restarts_its_refused_command() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask("GET k");
    let connections = host.node.clients.connections_mut();
    let client = &mut connections.get_mut(CLIENT).expect("connected").client;
    let (open, refused) = (client.defer(), client.defer());
    let command = client.started(ArgsBuf::from_slices(&[b"GET".as_slice(), b"k"]));
    connections.replan(CLIENT, refused, command);
    assert_eq!((connections.next_ready(), connections.next_ready()), (Some(CLIENT), None));
    assert!(matches!(connections.next_replan(CLIENT, false), Replan::Waits));

    let mut caller = connections.connection(CLIENT).expect("connected");
    caller.stop();
    caller.client.fill(open, b"_\r\n");
    caller.on_reply();
    host.wait(1_000);
    assert_eq!(host.take_answer(), "$-1\r\n".repeat(3));
    assert_eq!(host.closed, [CLIENT]);
}
