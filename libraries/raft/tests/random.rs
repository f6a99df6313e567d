//! Whole groups, one seed a run: what may go wrong stands in `cluster/world.rs`, what kinds of runs
//! there are in `cluster/runs.rs`.

mod cluster;

use std::ops::Range;

use cluster::judge::Judge;
use cluster::rotting::run_rotting;
use cluster::runs::run;
use cluster::world::World;

/// `RAFT_SEED=n` selects one seed, and `RAFT_SEEDS=n` the first n instead of the usual `count`.
fn seeds(count: u64) -> Range<u64> {
    let number = |name| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    match number("RAFT_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("RAFT_SEEDS").unwrap_or(count),
    }
}

/// The judge after one run. A failure names its seed.
fn judge_of(run: fn(u64) -> World, seed: u64) -> Judge {
    let caught = std::panic::catch_unwind(|| run(seed).cluster.judge);
    caught.unwrap_or_else(|_| panic!("seed {seed} fails; replay it with RAFT_SEED={seed}"))
}

#[test]
#[ignore = "slow"]
fn groups_stay_safe_under_faults_and_live_after_them() {
    let seeds = seeds(600);
    let (mut committed, mut reads, mut by_lease, mut changes, mut transfers) = (0, 0, 0, 0, 0);
    let (mut repaired, mut in_chunks, mut states_lost, mut states_found) = (0, 0, 0, 0);
    let mut early_commits = 0;
    let mut leases = 0;
    let mut unloaded = 0;
    let count = seeds.end - seeds.start;
    for seed in seeds {
        let judge = judge_of(run, seed);
        committed += judge.committed.len();
        reads += judge.reads_served;
        repaired += judge.repaired;
        states_lost += judge.states_lost;
        states_found += judge.states_found;
        in_chunks += judge.transfers_in_chunks;
        by_lease += judge.lease_reads;
        early_commits += judge.early_commits as u64;
        leases += judge.leases_checked as u64;
        unloaded += judge.unloaded as u64;
        changes += judge.changes_done;
        transfers += judge.transfers_done;
    }
    // A run in which nothing happens proves nothing. The floors are half of what is usual or less.
    assert!(count < 100 || committed as u64 > 10 * count, "{committed} entries were committed");
    assert!(count < 100 || reads as u64 > 5 * count, "{reads} reads were served");
    assert!(count < 100 || by_lease as u64 > 2 * count, "{by_lease} reads were served by lease");
    assert!(count < 100 || early_commits > count / 3, "{early_commits} commits were early");
    assert!(count < 100 || leases > 900 * count, "{leases} read leases were checked");
    assert!(count < 100 || unloaded > 100 * count, "{unloaded} steps had payloads only on disk");
    assert!(count < 100 || repaired as u64 > count / 4, "{repaired} payloads were repaired");
    assert!(count < 100 || states_lost as u64 > count / 30, "{states_lost} states were lost");
    assert!(count < 100 || states_found as u64 > count / 200, "{states_found} states were found");
    assert!(count < 100 || in_chunks as u64 > count / 4, "{in_chunks} snapshots came in chunks");
    assert!(count < 100 || changes as u64 > count / 2, "{changes} changes were made");
    assert!(count < 100 || transfers as u64 > count / 10, "{transfers} transfers were made");
}

#[test]
#[ignore = "slow"]
fn early_commits_survive_damage_under_running_replicas() {
    let seeds = seeds(300);
    let count = seeds.end - seeds.start;
    let mut early_commits = 0;
    let mut damaged = 0;
    for seed in seeds {
        let judge = judge_of(run_rotting, seed);
        early_commits += judge.early_commits as u64;
        damaged += judge.damaged_announced as u64;
    }
    assert!(count < 100 || early_commits > 10 * count, "{early_commits} commits were early");
    assert!(count < 100 || damaged > count / 4, "{damaged} holes preceded an announced entry");
}

#[test]
fn a_removed_replica_that_wins_an_election_hands_over_in_time() {
    run(12_811_033_850_063_103_050);
}

#[test]
fn read_that_waits_for_a_commit_ends_without_another_reply() {
    run(6_464_191_751_036_384_472);
}

#[test]
fn replica_catches_up_after_the_last_replies_to_a_snapshot_are_lost() {
    run(10_794_864_859_961_558_074);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in 0..5 {
        let (one, other) = (run(seed), run(seed));
        assert_eq!(one.cluster.effects, other.cluster.effects);
    }
}
