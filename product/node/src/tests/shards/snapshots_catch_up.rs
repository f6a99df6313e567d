//! Tests of `shards::snapshots::catch_up` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_shards::replica::later_id;
use flotilla_node_shards::snapshots::catch_up::{CatchUp, STALLED_TIMEOUTS};
use flotilla_node_shards::snapshots::send::Sender;
use flotilla_raft::{ReplicaId, Term};

use crate::node::Node;
use crate::testing::{Host, PEER};

/// Otherwise each snapshot is replaced by the next one before it has arrived.
#[test]
fn a_snapshot_is_sent_at_full_speed_once_the_next_one_is_due() {
    let mut host = Host::start(None, BTreeMap::new());
    for _ in 0..100 {
        host.ask(&format!("SET key {}", "x".repeat(1_000)));
    }
    let node = &mut host.node;
    assert_eq!(
        node.shards.snapshots.sending_rate(&node.facts, &node.shards.replicas, &node.shards.growth),
        node.facts.options.snapshot_bytes_per_second
    );
    node.facts.options.snapshot_log_bytes = 90_000;
    assert_eq!(
        node.shards.snapshots.sending_rate(&node.facts, &node.shards.replicas, &node.shards.growth),
        u64::MAX
    );
}

#[test]
fn forgotten_copy_delays_no_writes() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask("SET key value");
    let now = host.now.time;
    let facts = &host.node.facts;
    let replicas = &mut host.node.shards.replicas;
    let shard = facts.data_shards[0];
    let key = (shard, ReplicaId(9));
    let mut catch_up = CatchUp::default();
    catch_up.begin(key, now);
    catch_up.delay_writes(replicas, shard, Some(1), now);
    replicas.lead_mut(shard).expect("the only node leads").is_delayed = true;
    catch_up.forget(facts, replicas, key, now);
    assert!(!replicas.lead_mut(shard).expect("the only node leads").is_delayed);
}

#[test]
fn copy_without_progress_is_given_up_after_its_timeout() {
    let (mut host, link) = Host::with_peer();
    let now = host.now;
    let Node { facts, io, shards, .. } = &mut host.node;
    let shard = facts.data_shards[0];
    let learner = later_id(Term(1), 1, PEER).expect("these numbers are small");
    shards.add_learner(facts, io, shard, learner, now);
    io.peers.map.get_mut(&PEER).expect("the node has this peer").link = Some(link);
    let sender = Sender::default();
    let mut catch_up = CatchUp::default();
    catch_up.begin((shard, learner), now.time);
    let timeout = STALLED_TIMEOUTS * facts.options.election_timeout_ms * 1_000;

    catch_up.check_progress(facts, io, &shards.replicas, &sender, now.time + (timeout - 1));
    assert!(catch_up.keeps_log_of(shard));

    let stalled_at = now.time + timeout;
    catch_up.check_progress(facts, io, &shards.replicas, &sender, stalled_at);
    assert!(!catch_up.keeps_log_of(shard));
    assert_eq!(catch_up.stalled(stalled_at + (timeout - 1)), [PEER]);
    assert!(catch_up.stalled(stalled_at + timeout).is_empty(), "the report expires");
}
