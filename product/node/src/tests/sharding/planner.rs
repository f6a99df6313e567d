//! Tests of `sharding::planner` in a whole node.

use flotilla_node_base::event::{Event, MemoryUse};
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

#[test]
fn new_planner_begins_no_large_move_before_it_knows_of_room() {
    let mut host = Host::with_shards(2, None, <_>::default());
    host.ask("SETRANGE a 70000000 x");
    let memory = MemoryUse { used_bytes: 150 << 20, max_bytes: 256 << 20, ..MemoryUse::default() };
    host.tell(Event::Memory(memory));
    let owner = |host: &Host| host.node.facts.map.as_ref()?.owner_of(b"a");
    let before = owner(&host).expect("the cluster is founded");
    host.ask(&format!("FLOTILLA CHANGE GROUP ADD g KEY a SHARD {}", before.0 % 2 + 1));
    host.wait(3_000_000);
    assert_eq!(host.take_answer(), ":70000001\r\n$8\r\naccepted\r\n");
    assert_eq!(owner(&host), Some(before));
}
