//! Readers that want more than a node has room for.

use std::thread;

use super::*;
use crate::support::{ClusterExt as _, request, wait_for};

fn assert_next_is(wire: &mut Wire, bytes: usize) {
    let reply = wire.reply().expect("the node answers");
    assert!(matches!(&reply, Value::Bulk(it) if it == value(0, bytes)), "{:?}", reply.as_error());
}

/// All clients ask for one value. Then `meanwhile` runs, and they read.
fn crowd(
    nodes: &mut Cluster,
    place: usize,
    (clients, bytes): (usize, usize),
    meanwhile: impl FnOnce(&mut Cluster),
) {
    let mut wires: Vec<Wire> = (0..clients).map(|_| nodes.wire(place)).collect();
    fill(&mut wires[0], 0..1, bytes);
    for wire in &mut wires {
        wire.send(b"GET {0}0\r\n").expect("the node lives");
    }
    meanwhile(nodes);
    thread::scope(|scope| {
        for mut wire in wires {
            scope.spawn(move || assert_next_is(&mut wire, bytes));
        }
    });
    assert_limit_held(nodes, &format!("{clients} clients at node {place}"));
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn many_clients_on_one_large_value_wait() {
    let mut nodes = cluster(128);
    nodes.start_node(4);
    wait_for("the node has joined", || nodes.status(4).ready.then_some(()));
    let (leader, follower) = leader_and_follower(&nodes);
    for place in [4, leader] {
        crowd(&mut nodes, place, (300, 2_000_000), |_| ());
    }
    crowd(&mut nodes, follower, (200, 5_000_000), |nodes| nodes.kill(leader));
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn long_replies_after_short_ones_all_arrive() {
    let mut nodes = cluster(128);
    for place in <[usize; 2]>::from(leader_and_follower(&nodes)) {
        let mut wire = nodes.wire(place);
        fill(&mut wire, 0..1, MIB);
        (0..600).for_each(|_| assert_eq!(wire.say("GET none"), ""));
        wire.send(&request(&[b"GET", b"{0}0"]).repeat(600)).expect("the node lives");
        // The pause is the input: a node closes clients that hold too much for a second.
        thread::sleep(std::time::Duration::from_secs(2));
        (0..600).for_each(|_| assert_next_is(&mut wire, MIB));
    }
    assert_limit_held(&mut nodes, "a late reader");
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn stalled_redis_replica_costs_no_keys() {
    let mut nodes = cluster(64);
    let (mut wire, mut replica) = (nodes.wire(1), nodes.wire(2));
    assert_eq!(wire.say("CONFIG SET maxmemory-policy allkeys-lru"), "OK");
    replica.send(b"REPLCONF capa eof\r\nPSYNC ? -1\r\n").expect("the node lives");
    wait_for("the replica counts", || {
        nodes.wire(2).say("INFO replication").contains("slave0").then_some(())
    });
    fill(&mut wire, 0..4_500, 10_000);
    (0..150).for_each(|_| fill(&mut wire, 0..100, 10_000));
    assert_eq!(wire.say("DBSIZE"), "4500");
    replica.send(b"REPLCONF ACK 0\r\n").expect("the node lives");
    replica.ended().expect("the replica is cut off");
    assert_limit_held(&mut nodes, "a stalled replica");
}
