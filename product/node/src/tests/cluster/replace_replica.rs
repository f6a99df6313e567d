//! Tests of `cluster::replace_replica` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_cluster::founding::LocalReplica;
use flotilla_node_cluster::replace_replica::is_member;
use flotilla_node_io::transport::codec::ReplicaAssignment;
use flotilla_node_shards::Shards;
use flotilla_node_shards::replica::later_id;
use flotilla_raft::{Input, Term};
use flotilla_shard::ShardId;

use crate::testing::{Host, PEER};

/// Ignoring the second id would cost a restart for each replica, seconds apart.
#[test]
fn replicas_that_are_renamed_together_cost_one_restart() {
    let mut host = Host::with_shards(2, None, BTreeMap::new());
    let (node, now) = (&mut host.node, host.now);
    let id = |serial| later_id(Term(3), serial, node.facts.me).expect("these numbers are small");
    let (before, after) = (id(1), id(2));
    for shard in [ShardId(1), ShardId(2)] {
        node.cluster.founding.set_replica(shard, Some(before.0));
    }
    for shard in [ShardId(1), ShardId(2)] {
        let admitted = ReplicaAssignment { shard, replica: after };
        node.cluster.on_replica_assignment(
            &node.facts,
            &mut node.io,
            &mut node.shards,
            admitted,
            now,
        );
    }
    for shard in [ShardId(1), ShardId(2)] {
        assert_eq!(node.cluster.founding.replica(shard), LocalReplica::Later(after));
    }
}

#[test]
fn the_leftover_of_an_unfinished_replacement_is_removed() {
    let (mut host, shard) = (Host::with_shards(1, None, BTreeMap::new()), ShardId(1));
    let me = host.node.facts.me;
    let here = |shards: &Shards| shards.replicas.get(shard).expect("it is founded").on_node(me);
    let living = here(&host.node.shards)[0];
    let leftover = later_id(Term(1), 1, me).expect("these numbers are small");
    host.node.shards.add_learner(&host.node.facts, &mut host.node.io, shard, leftover, host.now);
    host.wait(1_000);
    let crate::node::Node { facts, io, shards, cluster, .. } = &mut host.node;
    assert_eq!(here(shards), [living, leftover]);
    cluster.advance_membership(facts, io, shards, (shard, me, living), (1, 1), host.now);
    assert_eq!(here(shards), [living]);
}

/// The next leader may discard an uncommitted configuration, so the node must keep asking.
#[test]
fn new_replica_is_a_member_only_once_its_configuration_is_committed() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    let crate::node::Node { facts, io, shards, .. } = &mut host.node;
    let shard = ShardId(1);
    let learner = later_id(Term(1), 1, PEER).expect("these numbers are small");
    let votes = false;
    shards.add_learner(facts, io, shard, learner, host.now);
    assert!(!is_member(shards, shard, learner, votes));
    // The only voter commits the configuration by its own write.
    let (_, write) = shards.log_writes.waiting.pop().expect("the configuration is appended");
    shards.step(facts, io, shard, Input::Written(write.seq), host.now);
    assert!(is_member(shards, shard, learner, votes));
}

/// The assignment may come from a leader with an outdated map.
#[test]
fn an_assignment_creates_a_replica_only_where_the_map_places_it() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    let crate::node::Node { facts, io, shards, cluster, .. } = &mut host.node;
    let shard = ShardId(1);
    cluster.founding.set_replica(shard, None);
    shards.replicas.remove(shard);
    let replica = later_id(Term(3), 1, facts.me).expect("these numbers are small");
    for (voter, expected) in [(PEER, None), (facts.me, Some(replica))] {
        facts.members.shards[1].voters = vec![voter];
        let assignment = ReplicaAssignment { shard, replica };
        cluster.on_replica_assignment(facts, io, shards, assignment, host.now);
        assert_eq!(shards.replicas.get(shard).map(|it| it.id), expected);
    }
}

/// The report of a removal may arrive after the shard has returned to this node.
#[test]
fn a_removal_deletes_only_the_replica_that_it_names() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    let crate::node::Node { facts, io, shards, cluster, .. } = &mut host.node;
    let shard = ShardId(1);
    let living = cluster.founding.live_replica(shard).expect("the shard is founded");
    let other = later_id(Term(3), 1, facts.me).expect("these numbers are small");
    for (removed, expected) in [(other, Some(living)), (living, None)] {
        cluster.delete_replica(facts, io, shards, (shard, removed));
        assert_eq!(shards.replicas.get(shard).map(|it| it.id), expected);
    }
}
