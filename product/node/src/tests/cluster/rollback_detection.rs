//! Tests of `cluster::rollback_detection` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_cluster::rollback_detection::{CALLS_WITHIN, OlderDisk};
use flotilla_node_io::transport::codec::{DiskPosition, Hello, KnownDisk, Purpose};
use flotilla_raft::Time;

use crate::testing::{Host, PEER};

/// Whether a peer's report of this position renews a disk that began boot 2 with 10 frames.
fn is_renewed_by(incarnation: u64, durable_through: u64) -> bool {
    let mut host = Host::start(None, BTreeMap::new()).restart();
    let crate::node::Node { facts, io, shards, cluster, .. } = &mut host.node;
    facts.recovered_through = 10;
    let (number, storage_id) = cluster.founding.own_disk();
    let nonce = facts.origin.nonce + 1;
    let seen = Some(DiskPosition { incarnation, nonce, durable_through, earlier: 0 });
    let known = Some(KnownDisk { number, storage_id, alive: false, needed: false, seen });
    let own = cluster.hello(facts, io, (facts.me, Purpose::Main), host.now);
    let hello = Hello { from: PEER, known, ..own };
    cluster.check_own_disk(facts, io, shards, &hello, host.now).expect("the link stays open");
    cluster.founding.awaits_restart()
}

#[test]
fn a_disk_behind_its_observed_position_is_renewed() {
    assert!(!is_renewed_by(1, 10), "the disk has all frames of its last boot");
    assert!(is_renewed_by(1, 11), "the disk lacks a frame");
    assert!(is_renewed_by(2, 0), "another boot had this number");
    assert!(is_renewed_by(3, 0), "the peer has seen a later boot");
}

#[test]
fn earlier_hello_that_knows_a_newer_disk_is_refused() {
    let (mut host, conn) = Host::with_peer();
    let crate::node::Node { facts, io, shards, cluster, .. } = &mut host.node;
    cluster.started_at = None;
    let (own_number, storage_id) = cluster.founding.own_disk();
    let number = own_number + 1;
    let known = Some(KnownDisk { number, storage_id, alive: true, needed: true, seen: None });
    let own = cluster.hello(facts, io, (facts.me, Purpose::Main), host.now);
    let peer = io.peers.map.get_mut(&PEER).expect("the node has this peer");
    peer.on_up(conn, Hello { from: PEER, known, ..own });
    let refused = cluster.check_earlier_hellos(facts, io, shards, host.now);
    assert_eq!(refused.first().map(|(link, _)| *link), Some(conn));
}

#[test]
fn older_disk_that_stops_calling_loses_its_proofs_and_is_forgotten() {
    let mut host = Host::start(None, BTreeMap::new());
    let cluster = &mut host.node.cluster;
    let called_at = Time(1);
    let older = OlderDisk { nonce: 1, first_at: called_at, last_at: called_at };
    cluster.older_disks.insert(PEER, older);

    let before = called_at + (CALLS_WITHIN - 1);
    assert_eq!(cluster.quorums_count_from(PEER, None, before), called_at);
    cluster.forget_older_disks(before);
    assert!(cluster.has_waiting_disks());

    let after = called_at + CALLS_WITHIN;
    assert_eq!(cluster.quorums_count_from(PEER, None, after), Time::NEVER);
    cluster.forget_older_disks(after);
    assert!(!cluster.has_waiting_disks());
}
