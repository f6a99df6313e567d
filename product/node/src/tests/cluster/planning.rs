//! Tests of `cluster::planning` in a whole node.

use flotilla_node_cluster::planning::{Planning, SILENT_PERIODS, WARM_UP_PERIODS, report};
use flotilla_node_io::transport::codec::Report;
use flotilla_raft::{Term, Time};
use flotilla_shard::{Life, META};

use crate::testing::Host;

#[test]
fn reported_size_of_a_shard_includes_its_indexes() {
    let mut host = Host::with_shards(1, None, <_>::default());
    let [without, with] = ["HSET d t x", "FT.CREATE i SCHEMA t TAG"].map(|command| {
        host.ask(command);
        let shards =
            report(&host.node.facts, &host.node.io, &host.node.shards, host.now.time).shards;
        shards.iter().find(|(shard, _)| *shard != META).expect("the node leads").1.bytes
    });
    assert!(without < with);
}

#[test]
fn new_planner_waits_for_missing_reports_until_its_warm_up_ends() {
    let host = Host::with_shards(1, None, <_>::default());
    let facts = &host.node.facts;
    let io = &host.node.io;
    let planning = Planning { began: Some((Term(1), Time(0))), ..Planning::default() };
    let warm_up = WARM_UP_PERIODS * facts.options.planning_micros();
    assert!(planning.survey(facts, io, Time(warm_up - 1)).is_none());
    assert!(planning.survey(facts, io, Time(warm_up)).is_some());
}

#[test]
fn node_without_reports_becomes_silent_and_then_down() {
    let mut host = Host::with_shards(1, None, <_>::default());
    let facts = &mut host.node.facts;
    let io = &mut host.node.io;
    let silent = SILENT_PERIODS * facts.options.planning_micros();
    let down = 10 * silent;
    facts.members.settings.replace_after_ms = down / 1_000;
    let mut planning = Planning { began: Some((Term(1), Time(0))), ..Planning::default() };
    planning.on_report(facts.me, Report::default(), Time(0));
    let lives = [silent - 1, silent, down - 1, down].map(|micros| {
        let survey = planning.survey(facts, io, Time(micros)).expect("all nodes have reported");
        survey.nodes[&facts.me].life
    });
    assert_eq!(lives, [Life::Up, Life::Silent, Life::Silent, Life::Down]);
}
