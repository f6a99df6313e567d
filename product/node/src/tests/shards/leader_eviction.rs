//! Tests of `shards::leader::eviction` in a whole node.

use flotilla_node_shards::leader::eviction::{ALLOWANCE_TIMEOUTS, Eviction};
use flotilla_raft::Time;

use crate::testing::{Host, PEER};

#[test]
fn allowance_of_a_silent_node_expires() {
    let host = Host::with_shards(1, None, <_>::default());
    let facts = &host.node.facts;
    let mut eviction = Eviction::default();
    eviction.allowances.insert(PEER, (100, Time(0)));
    let lifetime = ALLOWANCE_TIMEOUTS * facts.options.election_timeout_ms * 1_000;
    assert_eq!(eviction.allowance(facts, Time(lifetime - 1)), 100);
    assert_eq!(eviction.allowance(facts, Time(lifetime)), u64::MAX);
}
