//! Tests of `shards::replica::apply` in a whole node.

use std::collections::BTreeMap;

use flotilla_kv::command::TABLE_VERSION;
use flotilla_kv::entry::EntryWriter;
use flotilla_node_shards::replica::State;
use flotilla_node_shards::replies::Replies;
use flotilla_raft::{Entry, EntryKind, Payload, Term};
use flotilla_shard::ShardId;

use crate::testing::Host;

/// Regression: prefetching an entry that no leader would create ended the process.
#[test]
fn a_broken_entry_halts_its_shard_when_it_is_applied() {
    let mut host = Host::start(None, BTreeMap::new());
    let replica = host.node.shards.replicas.get_mut(ShardId(1)).expect("shard 1 exists");
    let State::Serving(machine) = &replica.state else { panic!("nothing is to be loaded") };
    let (stamp_ms, first) = (machine.clock_ms(), replica.applied.next());
    let clock_entry = EntryWriter::new(TABLE_VERSION, stamp_ms, None);
    let mut broken = clock_entry.clone();
    broken.push_chunk(b"no chunk");
    let entry = |index, payload: EntryWriter| {
        let payload = Payload::new(payload.finish());
        Entry { index, term: Term(1), kind: EntryKind::Normal, payload }
    };
    replica.on_committed(vec![entry(first, clock_entry), entry(first.next(), broken)]);
    let (mut budget, mut replies) = (usize::MAX, Replies::default());
    let halted = replica.apply_some(&host.node.facts, &host.node.io, &mut budget, &mut replies);
    assert_eq!(halted.expect_err("the entry is broken").index, first.next());
    assert!(replica.is_halted());
}
