//! Tests of `shards::dormant` in a whole node.

use std::collections::BTreeSet;

use flotilla_node_base::boot::Boot;
use flotilla_node_shards::dormant::Dormant;
use flotilla_shard::{FEATURE_LEVEL, ShardId};

use crate::testing::first_boot;

#[test]
fn unreadable_snapshot_counts_only_on_a_known_disk() {
    let shard = ShardId(1);
    for is_known in [true, false] {
        let boot = Boot { stateless: BTreeSet::from([shard]), ..first_boot(1, FEATURE_LEVEL) };
        assert_eq!(Dormant::new(boot, is_known).take_stateless(shard), is_known);
    }
}
