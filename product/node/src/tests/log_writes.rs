//! Tests of `log_writes` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event};
use flotilla_node_cluster::founding::NodeState;
use flotilla_shard::{FEATURE_LEVEL, ShardId};

use crate::testing::{CLIENT, Host};

/// Regression: while a long frame waited for its file, the entries that a follower received
/// made the next frame longer still.
#[test]
fn what_fills_a_frame_leaves_the_rest_to_the_next() {
    let mut host = Host::start(None, BTreeMap::new());
    host.node.facts.options.max_write_bytes = 1;
    let other = ConnId(2);
    host.ask_as(other, "PING");
    let map = host.node.facts.map.as_ref().expect("the cluster is founded");
    let far = (b'b'..=b'z').find(|key| map.owner_of(&[*key]) != map.owner_of(b"a"));
    let far = format!("SET {} 2\r\n", char::from(far.expect("a key of the other shard")));
    host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: b"SET a 1\r\n" });
    host.node.handle(host.now, Event::Received { conn: other, bytes: far.as_bytes() });
    let write = host.node.end_turn(host.now, &mut Vec::new()).expect("a write is due");
    assert_eq!((write.writes.len(), host.node.unwritten().len()), (1, 1), "one of two shards");
    host.carry_out_all(Vec::new(), Some(write));
    host.wait(10_000);
    assert_eq!(host.take_answer(), "+OK\r\n");
    assert_eq!(host.take_answer_of(other), "+PONG\r\n+OK\r\n");
    assert!(host.node.unwritten().is_empty());
}

/// Regression: an added shard's first vote was durable before the state that names its replica.
#[test]
fn a_state_that_changes_again_before_its_write_is_written_whole() {
    let mut host = Host::start(None, BTreeMap::new());
    for shard in [ShardId(8), ShardId(9)] {
        host.node.cluster.founding.set_replica(shard, Some(1));
        host.node.dispatch_notifications(host.now);
    }
    let write = host.node.end_turn(host.now, &mut Vec::new()).expect("a write is due");
    let state = NodeState::decode(&write.node_state.expect("a state"), FEATURE_LEVEL);
    assert!(state.expect("it is valid").replicas.contains_key(&ShardId(9)));
}

#[test]
fn short_writes_overlap_only_between_machines_and_up_to_a_limit() {
    for (may_overlap, expected) in
        [(false, 1), (true, flotilla_node_base::log_writes::OPEN_WRITES_MAX)]
    {
        let mut host = Host::start(None, BTreeMap::new());
        (0..40).for_each(|_| host.ask("SET k 0"));
        host.node.shards.log_writes.may_overlap = may_overlap;
        let begun = (0..5).filter_map(|_| {
            host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: b"INCR k\r\n" });
            host.node.end_turn(host.now, &mut Vec::new())
        });
        assert_eq!(begun.count(), expected);
    }
}
