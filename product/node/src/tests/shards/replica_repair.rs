//! Tests of `shards::replica::repair` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::{Event, Output};
use flotilla_node_shards::replica::repair::FIRST_PAUSE_MICROS;
use flotilla_shard::ShardId;

use crate::testing::Host;

/// Payloads from peers reach the disk by the same effect of the Raft core.
#[test]
fn damaged_entry_is_written_to_the_log_again() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    host.ask("SET key value");
    let shard = ShardId(1);
    let entry = host.disk[&shard].entries.last().expect("the write is logged").clone();
    host.node.handle(host.now, Event::Damaged { shard, indexes: vec![entry.index] });
    let repair = host.node.io.outputs.iter().find_map(|output| match output {
        Output::Repair { shard, entries } => Some((*shard, entries.clone())),
        _ => None,
    });
    assert_eq!(repair, Some((shard, vec![entry])));
}

/// The peers that might have the state have the same fault, or, as here, do not exist.
#[test]
fn a_state_that_could_not_be_read_is_looked_for_again() {
    let mut host = Host::start(None, BTreeMap::new());
    for number in 0..8 {
        host.ask(&format!("SET key{number} {}", "x".repeat(200 << 10)));
        host.wait(20_000);
    }
    host.wait(1_000_000);
    let mut host = host.restart();
    host.may_warn = true;
    while !host.reads.is_empty() {
        host.fail_read();
    }
    host.wait(FIRST_PAUSE_MICROS / 2);
    assert!(host.reads.is_empty() && !host.status().ready);
    host.wait(FIRST_PAUSE_MICROS);
    while !host.reads.is_empty() {
        host.read();
    }
    host.wait(50_000);
    assert!(host.status().ready, "{:?}", host.status().waiting_for);
    host.take_answer();
    host.ask("STRLEN key0");
    assert_eq!(host.take_answer(), format!(":{}\r\n", 200 << 10));
}
