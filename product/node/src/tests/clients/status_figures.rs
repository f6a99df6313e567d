//! Tests of `figures` in a whole node.

use std::collections::BTreeMap;

use crate::testing::Host;

#[test]
fn a_write_is_counted_everywhere() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask("SET k 1");
    host.ask("LPUSH k 1");
    let figures = host.node.figures();
    let counted = |name: &str| figures.commands.iter().find(|it| it.spec.name == name);
    assert_eq!(counted("set").map(|it| it.calls), Some(1));
    assert_eq!(counted("lpush").map(|it| it.failed), Some(1));
    assert_eq!(figures.errors, [("WRONGTYPE".to_owned(), 1)]);
    assert!(figures.commit_times.count() >= 2, "{:?}", figures.commit_times);
    let leads = host.node.shards.replicas.values().filter(|replica| replica.lead.is_some());
    assert_eq!(figures.elections_won, leads.count() as u64);
    assert!(figures.traffic.input_bytes > 0 && figures.traffic.output_bytes > 0);
}
