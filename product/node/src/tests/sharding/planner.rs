//! Tests of `sharding::planner` in a whole node.

use flotilla_node_sharding::planner::measuring::Measuring;
use flotilla_node_sharding::planner::{LASTING_TICKS, Planner, indexed_step_bytes};
use flotilla_node_sharding::tick_micros;
use flotilla_shard::ShardId;
use flotilla_shard::sharding::{Sharding, Sizes};

use crate::testing::Host;

#[test]
fn each_index_shortens_the_steps_of_a_move() {
    let mut host = Host::with_shards(1, None, <_>::default());
    let commands = ["HSET d t x", "FT.CREATE i SCHEMA t TAG", "FT.CREATE j SCHEMA t TAG"];
    let [none, one, two] = commands.map(|command| {
        host.ask(command);
        indexed_step_bytes(&host.node.shards, ShardId(1))
    });
    assert!(none == u64::MAX && one < none && two < one, "{one} {two}");
}

#[test]
fn imbalance_is_reported_only_after_it_has_lasted() {
    let mut host = Host::with_shards(2, None, <_>::default());
    let facts = &mut host.node.facts;
    let sharding = Sharding::founded(facts.map.clone().expect("the cluster is founded"));
    let shards = [(ShardId(1), 1 << 30), (ShardId(2), 0)].into();
    let measuring = Measuring::with_sizes(Sizes { shards, ..Sizes::default() });
    let mut planner = Planner { measuring, ..Planner::default() };
    let began = facts.last_now.time;
    let lasting = LASTING_TICKS * tick_micros(facts);
    let reported = [0, lasting - 1, lasting, 2 * lasting].map(|micros| {
        facts.last_now.time = began + micros;
        planner.watch_imbalance(facts, &sharding).map(|(shard, _)| shard)
    });
    assert_eq!(reported, [None, None, Some(ShardId(1)), Some(ShardId(1))]);
}
