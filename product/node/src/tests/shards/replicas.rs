//! Tests of `shards::replicas` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_shards::replicas::{BLOCK, Flags};
use flotilla_shard::ShardId;

use crate::testing::Host;

#[test]
fn among_many_shards_the_busy_ones_are_found() {
    let mut host = Host::with_shards(3 * BLOCK, None, BTreeMap::new());
    for key in 0..200 {
        for (command, answer) in [("INCR", ":1\r\n"), ("GET", "$1\r\n1\r\n")] {
            host.ask(&format!("{command} key{key}"));
            assert_eq!(host.take_answer(), answer);
            host.node.check_invariants();
        }
    }
    let replicas = &host.node.shards.replicas;
    assert!(replicas.shards_of(|it| it.has(Flags::WORK | Flags::STAGED)).is_empty());
    let grown = replicas.shards_of(|it| it.log_bytes > 0);
    let expected = replicas.values().filter(|replica| replica.raft.log_bytes() > 0);
    let expected: Vec<ShardId> = expected.map(|replica| replica.shard).collect();
    assert!(grown.as_slice() == expected && grown.len() > BLOCK, "{grown:?}");
}
