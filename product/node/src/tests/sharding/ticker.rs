//! Tests of `ticker` in a whole node.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_node_sharding::ticker::{Phase, Ticker};

use crate::testing::Host;

#[test]
fn a_tick_is_complete_up_to_the_start_of_its_round() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask("REPLCONF capa flotilla-changes");
    host.ask("PSYNC ? -1");
    host.wait(200_000);
    let (began, began_ms) = (host.now.time, host.now.wall_ms - 150);
    let phase = Phase::Polling { began, began_ms, awaited: BTreeSet::new() };
    host.node.ticker = Ticker { phase, ..Ticker::default() };
    host.wait(10_000);
    assert_eq!(host.node.shards.readers().map(|it| it.last.complete_ms), Some(began_ms));
}
