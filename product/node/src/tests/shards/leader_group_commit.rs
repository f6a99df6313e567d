//! Tests of `shards::leader::group_commit` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::Event;
use flotilla_shard::ShardId;

use crate::testing::{CLIENT, Host};

#[test]
fn commands_of_a_turn_share_an_entry_and_wait_for_no_earlier_one() {
    let mut host = Host::start(None, BTreeMap::new());
    // The node learns that its client's replies are short, and so pipelines deeply.
    (0..40).for_each(|_| host.ask("SET k 0"));
    let mut last_after = |commands| {
        let bytes = &b"INCR k\r\n".repeat(commands);
        host.node.handle(host.now, Event::Received { conn: CLIENT, bytes });
        let _never_durable = host.node.end_turn(host.now, &mut Vec::new());
        host.node.core(ShardId(1)).expect("the replica exists").last_index().0
    };
    let first = last_after(9);
    assert_eq!([1, 20].map(last_after), [first + 1, first + 2]);
}
