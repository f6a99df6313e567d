//! Changes of the membership that meet paused and dead nodes, lost disks and new addresses. Each
//! scenario fixes the order of its events, whatever else its seed draws.

use flotilla_sim::{Features, Scenario, family_with, run};

fn passes(scenario: Scenario) {
    let seed = scenario.first_seed();
    if let Err(failure) = run(seed, family_with("planning", seed, Features::NONE), None) {
        panic!("{failure}");
    }
}

#[test]
fn a_woken_leader_lets_no_blank_disks_replace_a_majority() {
    passes(Scenario::WokenLeader);
}

#[test]
#[ignore = "slow"]
fn a_machine_whose_place_was_taken_joins_as_a_new_node() {
    passes(Scenario::TakenPlace);
}

#[test]
#[ignore = "slow"]
fn a_replaced_disk_loses_the_links_that_it_got_meanwhile() {
    passes(Scenario::ReplacedReturnsFirst);
}

#[test]
#[ignore = "slow"]
fn a_node_stays_if_it_returns_while_another_has_its_address() {
    passes(Scenario::DisplacedReturns);
}

#[test]
#[ignore = "slow"]
fn a_wiped_node_at_an_ip_address_is_a_member_once() {
    passes(Scenario::WipedAtIpAddress);
}

#[test]
#[ignore = "slow"]
fn five_replicas_become_three_without_two_nodes_that_just_died() {
    passes(Scenario::ThreeAfterDeaths);
}

#[test]
#[ignore = "slow"]
fn a_node_that_just_died_does_not_become_the_only_voter() {
    passes(Scenario::OneAfterDeath);
}

#[test]
#[ignore = "slow"]
fn a_wiped_replica_does_not_become_the_only_voter() {
    passes(Scenario::OneAfterWipe);
}

#[test]
#[ignore = "slow"]
fn members_at_new_addresses_meet_through_a_blank_seed() {
    passes(Scenario::BlankSeed);
}

#[test]
#[ignore = "slow"]
fn an_id_counts_although_its_leader_was_deposed_in_the_same_turn() {
    passes(Scenario::DeposedAssigner);
}

#[test]
#[ignore = "slow"]
fn a_node_that_replays_many_jobs_gets_the_time_for_them() {
    passes(Scenario::LongReplay);
}

/// Only some seeds have a shard whose move the planner can miss, so the scenario runs five times.
#[test]
#[ignore = "slow"]
fn a_new_voter_does_not_stop_while_its_shard_needs_it() {
    let runs = (0..).map(|seed| (seed, family_with("planning", seed, Features::NONE)));
    let runs = runs.filter(|(_, config)| config.scenario == Some(Scenario::TargetStops));
    for (seed, config) in runs.take(5) {
        if let Err(failure) = run(seed, config, None) {
            panic!("{failure}");
        }
    }
}
