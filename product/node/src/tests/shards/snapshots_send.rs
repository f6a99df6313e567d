//! Tests of the window and the timeouts of a transfer.

use flotilla_node_io::transport::codec::{SnapshotOutcome, SnapshotReply};
use flotilla_node_shards::replica::later_id;
use flotilla_node_shards::snapshots::create::Creator;
use flotilla_node_shards::snapshots::send::{
    BUSY_PAUSE_MICROS, REFUSED_PAUSE_MICROS, Sender, TransferStep,
};
use flotilla_raft::Term;
use flotilla_shard::ShardId;

use crate::node::Node;
use crate::testing::{Host, PEER};

/// Whether another transfer begins `micros` after the receiver has answered with `outcome`.
fn begins_after(outcome: SnapshotOutcome, micros: u64) -> bool {
    let (mut host, link) = Host::with_peer();
    let now = host.now.time;
    let Node { io, shards, .. } = &mut host.node;
    io.peers.map.get_mut(&PEER).expect("the node has this peer").link = Some(link);
    let shard = ShardId(1);
    let replica = shards.replicas.get(shard).expect("the node has all shards");
    let to_replica = later_id(Term(1), 1, PEER).expect("these numbers are small");
    let creator = Creator::default();
    let mut sender = Sender::default();
    assert!(sender.begin(io, replica, &creator, to_replica, Term(1), now));

    let key = (shard, to_replica);
    let conn = sender.sending[&key].conn;
    let index = replica.snapshot.index;
    let reply = SnapshotReply { shard, to_replica, index, number: 0, outcome };
    let step = sender.on_reply(io, conn, &reply, now);
    assert!(matches!(step, Some(TransferStep::End { delivered: None })));
    sender.close(io, key);
    sender.begin(io, replica, &creator, to_replica, Term(1), now + micros)
}

#[test]
fn busy_node_is_offered_a_snapshot_only_after_a_pause() {
    assert!(!begins_after(SnapshotOutcome::Busy, BUSY_PAUSE_MICROS - 1));
    assert!(begins_after(SnapshotOutcome::Busy, BUSY_PAUSE_MICROS));
}

#[test]
fn refused_snapshot_is_offered_again_only_after_a_pause() {
    assert!(!begins_after(SnapshotOutcome::Refused, REFUSED_PAUSE_MICROS - 1));
    assert!(begins_after(SnapshotOutcome::Refused, REFUSED_PAUSE_MICROS));
}
