//! Tests of `clients::sentinel` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::ConnId;
use flotilla_node_clients::sentinel::Sentinel;
use flotilla_node_clients::sentinel::masters::{Masters, group_of};
use flotilla_node_io::transport::codec::SentinelMessage;

use crate::testing::{Host, PEER};

#[test]
fn the_choice_of_a_starting_peer_loses_to_the_present_master() {
    const CLIENT: &str = "10.0.0.1:40000";
    let Host { node, .. } = &mut Host::start(None, BTreeMap::new());
    let mut sentinel = Sentinel::default();
    sentinel.on_connected(ConnId(9), CLIENT);
    sentinel.end_turn(&node.facts, &mut node.io, node.clients.connections_mut());
    let of_peer = Masters::default().choose((group_of(CLIENT), PEER), &[PEER], |_| true);
    let assignments = vec![of_peer.expect("the peer serves")];
    sentinel.on_message(PEER, SentinelMessage { hears: vec![PEER], assignments });
    let masters: Vec<_> = sentinel.masters.all().map(|master| master.node).collect();
    assert_eq!(masters, [node.facts.me]);
}
