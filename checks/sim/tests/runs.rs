//! Whole runs and sweeps. They need only the crate's interface, so CI runs them with optimization.

use flotilla_shard::Layout;
use flotilla_sim::{
    Counters, Depth, Features, Replay, Scenario, Script, Sweep, family_with, run, trace_of,
};

/// Runs the sweeps whose names begin with this text.
fn assert_all_pass(mut sweeps: Vec<Sweep>, start: &str) {
    sweeps.retain(|sweep| sweep.name.starts_with(start));
    let failures: Vec<String> = sweeps.iter().filter_map(|sweep| sweep.run().err()).collect();
    assert!(!sweeps.is_empty() && failures.is_empty(), "\n{}", failures.join("\n"));
}

#[test]
#[ignore = "slow"]
fn every_command_is_answered_by_every_kind_of_node() {
    assert_all_pass(Sweep::all(Depth::Quick), "commands/");
}

#[test]
#[ignore = "slow"]
fn cluster_works_with_every_setting_at_its_ends() {
    assert_all_pass(Sweep::all(Depth::Quick), "settings/");
}

#[test]
#[ignore = "slow"]
fn idle_node_among_30_sends_at_most_60_kb_a_second() {
    assert_all_pass(Sweep::largest(), "largest/nodes/30 idle");
}

#[test]
#[ignore = "slow"]
fn small_worlds_go_well_and_equal_seeds_give_equal_runs() {
    let mut sum = Counters::default();
    for seed in 0..4 {
        let run_packets = || run(seed, family_with("packets", seed, Features::NONE), None);
        let report = run_packets().expect("the run goes well");
        assert!(seed > 0 || run_packets() == Ok(report.clone()), "equal runs");
        sum.add(&report.counters);
    }
    assert!(sum.packet_flips > sum.packet_runs, "the lead moves");
    assert!(sum.packet_moments > 50 * sum.packet_runs, "much is asked and answered");
}

#[test]
#[ignore = "slow"]
fn workers_have_work() {
    let counters =
        run(1, family_with("queues", 1, Features::NONE), None).expect("all is well").counters;
    assert!(counters.jobs_taken > 100 && counters.jobs_checked >= counters.jobs_taken / 2);
    assert!(counters.messages_heard > 100);
}

#[test]
#[ignore = "slow"]
fn a_run_is_drawn_with_its_nodes_messages_and_faults() {
    let (text, outcome) = trace_of(&Script::of("leaders crash", 1));
    outcome.expect("it goes well");
    let replay = Replay::parse(&text).expect("it is a trace");
    let page = replay.chart(0.0, 4.0, false);
    for part in ["<svg", "node 1", "AskVote", "✖ fault", "▼ loses its power", "★ shard", "</html>"]
    {
        assert!(page.contains(part), "{part} is missing");
    }
    assert!(!page.contains("NaN") && page.len() < 4 << 20, "{} bytes", page.len());
    let idle = "Heartbeat(";
    let all = replay.chart(0.0, 4.0, true);
    assert!(all.matches(idle).count() > page.matches(idle).count());
}

#[test]
#[ignore = "slow"]
fn the_scenarios_of_an_idle_cluster_pass() {
    assert_eq!(run(1, family_with("idle", 1, Features::NONE), None).err(), None);
}

#[test]
#[ignore = "slow"]
fn uneven_zones_survive_the_loss_of_each_one() {
    for (seed, founders, joiners, shards) in [(0, 3, 2, 1), (1, 5, 1, 3), (2, 4, 3, 2)] {
        let mut config = family_with("planning", seed, Features::NONE);
        config.scenario = Some(Scenario::LostZones);
        let addresses: Vec<String> = (1..=founders).map(|at| format!("10.0.0.{at}:7000")).collect();
        config.layout = Layout::local(&addresses, shards, 3).expect("the numbers fit");
        config.joiners = joiners;
        assert_eq!(run(seed, config, None).err(), None);
    }
}
