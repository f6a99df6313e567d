//! Tests of `cluster::founding::state` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::boot::Boot;
use flotilla_node_cluster::founding::state::NodeState;
use flotilla_raft::Recovered;
use flotilla_shard::{FEATURE_LEVEL, FoundingRecord, Layout, META, NodeId, ShardId, StorageId};

use crate::testing::first_boot;

fn founded() -> NodeState {
    let addresses = ["127.0.0.1:5001".to_string(), "127.0.0.1:5002".to_string()];
    let layout = Layout::local(&addresses, 1, 2).expect("valid");
    let ids = vec![StorageId([1; 16]), StorageId([2; 16])];
    let mut state = NodeState::new(ids[1], NodeId(2), addresses[1].clone());
    state.proposed = Some(FoundingRecord::build(layout, ids));
    state.founded = true;
    state
}

#[test]
fn a_replica_that_may_have_lost_a_promise_is_dead_at_boot() {
    let live_shards = |boot: Boot| -> Vec<ShardId> {
        let mut state = founded();
        state.mark_lost_replicas(&boot);
        state.live_replicas().into_iter().map(|(shard, _)| shard).collect()
    };
    let only = |shard| BTreeMap::from([(shard, Recovered::default())]);
    let intact = || Boot { shards: only(META), ..first_boot(1, FEATURE_LEVEL) };
    assert_eq!(live_shards(intact()), [META, ShardId(1)]);
    assert_eq!(live_shards(Boot { lost: only(ShardId(1)), ..intact() }), [META]);
    assert_eq!(live_shards(Boot { incomplete: true, ..intact() }), [META]);
}
