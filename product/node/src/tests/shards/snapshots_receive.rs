//! Tests of `shards::snapshots::receive` in a whole node.

use flotilla_node_base::event::ConnId;
use flotilla_node_io::transport::codec::{Snapshot, SnapshotOutcome};
use flotilla_node_shards::snapshots::create::Creator;
use flotilla_node_shards::snapshots::receive::{KEPT_MICROS, Receiver};
use flotilla_node_shards::snapshots::{STALLED_MICROS, Snapshots};
use flotilla_raft::{Index, ReplicaId, SnapshotMeta, Term, Time};
use flotilla_shard::ShardId;

use crate::node::Node;
use crate::testing::{Host, PEER};

fn offer(shard: ShardId) -> Snapshot<'static> {
    Snapshot {
        shard,
        from_replica: ReplicaId(1),
        to_replica: ReplicaId(2),
        term: Term(1),
        meta: SnapshotMeta::default(),
        digest: 9,
        number: 0,
        chunk: None,
    }
}

/// Both would write the same file.
#[test]
fn a_snapshot_is_never_made_and_received_at_once() {
    let ((mut host, conn), shard) = (Host::with_peer(), ShardId(1));
    let Node { facts, io, shards, .. } = &mut host.node;
    shards.snapshots.schedule.add(shard);
    shards.walk_snapshot(facts, io, host.now);
    assert!(shards.snapshots.creator.is_creating());
    let Snapshots { receiver, creator, .. } = &mut shards.snapshots;
    receiver.on_first_chunk(io, &mut shards.replicas, creator, conn, &offer(shard), host.now.time);
    let is_received = shards.snapshots.receiver.has_file(shard);
    assert_ne!(shards.snapshots.creator.is_creating(), is_received);
}

/// The sender waits for an answer, and the replica may be about to start.
#[test]
fn what_is_sent_to_a_replica_that_is_not_there_is_answered() {
    let (mut host, conn) = Host::with_peer();
    let mut body = Vec::new();
    offer(ShardId(7)).encode(&mut body);
    assert_eq!(host.sent.get(&conn), None);
    let Node { io, shards, .. } = &mut host.node;
    shards.on_snapshot(io, conn, PEER, &body, host.now).expect("the packet is valid");
    host.wait(10_000);
    assert!(host.sent.contains_key(&conn));
}

/// The offer of a snapshot that is newer than the state of any replica.
fn needed_offer(shard: ShardId) -> Snapshot<'static> {
    let meta = SnapshotMeta { index: Index(1_000), ..SnapshotMeta::default() };
    Snapshot { meta, ..offer(shard) }
}

/// The immediate answer to an offer for shard 1, `micros` after another file of the shard
/// `arriving` has last made progress.
fn answer_beside(arriving: ShardId, micros: u64) -> Option<SnapshotOutcome> {
    let mut host = Host::with_shards(2, None, <_>::default());
    let Node { facts, io, shards, .. } = &mut host.node;
    let mut receiver = Receiver::default();
    receiver.pretend(Some(ConnId(8)), &needed_offer(arriving), Time(0));
    let shard = ShardId(1);
    let id = shards.replicas.get(shard).expect("the node has all shards").id;
    let packet = Snapshot { from_replica: id, to_replica: id, digest: 10, ..needed_offer(shard) };
    let link = (ConnId(9), facts.me);
    let mut creator = Creator::default();
    let answer =
        receiver.on_chunk(io, &mut shards.replicas, &mut creator, link, &packet, Time(micros));
    answer.map(|(_, outcome)| outcome)
}

#[test]
fn arriving_snapshot_is_replaced_only_once_it_has_stalled() {
    assert_eq!(answer_beside(ShardId(1), STALLED_MICROS - 1), Some(SnapshotOutcome::Refused));
    assert_eq!(answer_beside(ShardId(1), STALLED_MICROS), None, "the offer is accepted");
}

#[test]
fn arriving_snapshot_holds_up_other_shards_until_it_has_stalled() {
    assert_eq!(answer_beside(ShardId(2), STALLED_MICROS - 1), Some(SnapshotOutcome::Busy));
    assert_eq!(answer_beside(ShardId(2), STALLED_MICROS), None, "the offer is accepted");
}

#[test]
fn needed_snapshot_without_a_connection_is_kept_and_then_aborted() {
    let mut host = Host::with_shards(1, None, <_>::default());
    let Node { io, shards, .. } = &mut host.node;
    let shard = ShardId(1);
    let mut receiver = Receiver::default();
    receiver.pretend(None, &needed_offer(shard), Time(0));
    assert!(!receiver.abort_abandoned(io, &shards.replicas, shard, Time(KEPT_MICROS - 1)));
    assert!(receiver.abort_abandoned(io, &shards.replicas, shard, Time(KEPT_MICROS)));
    assert!(!receiver.has_file(shard));
}
