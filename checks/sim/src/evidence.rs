//! Evidence floors: a batch of seeds that injects nothing, or checks nothing, proves nothing.
//!
//! So a batch fails if the count of a class of faults, a named branch, a checker's work, leader
//! changes, answered operations or reads is below its floor, even if every run has passed. A
//! large batch also fails if a [pair](crate::pairs) that can meet never does.

use flotilla_kv::rare::Branch;

use crate::counters::Counters;
use crate::fault::Fault;
use crate::pairs::{Pair, PairCounts};

/// The floor of every enabled class of faults per thousand long runs: a third of the rarest
/// class's usual count, so that a hundred runs do not fall below it by chance.
const FAULTS_FLOOR: u64 = 15;
/// The floors of faults that few families have.
const STAGED: [(Fault, u64); 9] = [
    (Fault::Migration, 3),
    (Fault::TornTransfer, 3),
    (Fault::Figure8, 8),
    (Fault::FinishUpgrade, 5),
    (Fault::NewAddress, 6),
    (Fault::Stop, 3),
    (Fault::Join, 7),
    (Fault::Leave, 4),
    (Fault::ChangeSetting, 1),
];

/// The search for an order may give up on at most one in this many calls.
const UNDECIDED_ONE_OF: u64 = 10;

/// In a batch with this many long and short runs, every pair must meet. These are the seeds of CI.
const LONG_RUNS_FOR_PAIRS: u64 = 348;
const SHORT_RUNS_FOR_PAIRS: u64 = 3_480;

/// The floors of counters per thousand long runs: a third of the usual count, rounded down.
const FLOORS: [(&str, u64); 129] = [
    ("kills_checked", 900),
    ("tenant_errands", 13_000),
    ("secrets_taken", 13_000),
    ("trials_beside_watches", 1_300),
    ("read_indexes_checked", 800_000),
    ("replies_checked", 800_000),
    ("idle_replies_checked", 19_000),
    ("lagging_replies_checked", 400),
    ("read_clocks_checked", 140_000),
    ("leased_clocks_checked", 20_000),
    ("locked_reads_checked", 60_000),
    ("trial_reads", 30_000),
    ("confirmations_checked", 590_000),
    ("lease_ends_checked", 20_000_000),
    ("document_leases_checked", 35_000),
    ("wakeups_checked", 5_000),
    ("reservations_checked", 7_000),
    ("positions_checked", 500_000),
    ("versions_checked", 7_000),
    ("single_rounds_checked", 2_000),
    ("filters_checked", 39_000),
    ("backlogs_replayed", 33_000),
    ("entries_loaded_to_send", 39_000),
    ("entries_loaded_to_repair", 200),
    ("entries_loaded_to_apply", 35_000),
    ("session_searches", 10_000),
    ("searches_across_moves", 500),
    ("cluster_port_calls", 65_000),
    ("sessions_redirected", 5_000),
    ("reads_behind_writes", 6_000),
    ("scans_checked", 2_000),
    ("scans_without_a_node", 50),
    ("scans_across_moves", 80),
    ("reads_postponed_at_locks", 1_800),
    ("writes_postponed_at_locks", 1_000),
    ("queues_full_at_locks", 40_000),
    ("large_writes_read", 4_000),
    ("flushes_between_writes", 700),
    ("databases_changed", 600),
    ("early_commits", 40_000),
    ("overlapping_writes", 60_000),
    ("crashes_in_overlap", 50),
    ("leased_reads", 20_000),
    ("short_leased_reads", 7_000),
    ("shortcuts_with_drift", 200),
    ("shortcuts_with_changes", 100),
    ("buffers_checked", 1_100),
    ("short_moves", 2_000),
    ("snapshots_checked", 30_000),
    ("key_events_checked", 1_500),
    ("budgets_checked", 30_000),
    ("short_faults", 4_000),
    ("short_orders_checked", 85_000),
    ("short_walked_away", 4_000),
    ("short_calls_checked", 500_000),
    ("turns", 5_000_000),
    ("events", 15_000_000),
    ("boots", 4_000),
    ("power_cuts", 3_000),
    ("leaders_lost", 1_000),
    ("torn_frames", 600),
    ("torn_files", 150),
    ("lost_sectors", 8_000),
    ("lost_names", 3_000),
    ("late_pieces", 60_000),
    ("shreds", 240_000),
    ("dials_lost", 800),
    ("dials_refused", 10_000),
    ("frames_overtaken", 1_700),
    ("disks_renewed", 90),
    ("quorums_alone", 100),
    ("drifting_runs", 50),
    ("skewed_runs", 70),
    ("inline_runs", 100),
    ("threaded_runs", 100),
    ("asynchronous_runs", 100),
    ("elections", 4_000),
    ("leader_changes", 3_000),
    ("steady_looks", 2_500),
    ("snapshots_made", 15_000),
    ("snapshots_installed", 1_500),
    ("rot_alive", 5),
    ("rot_found", 1),
    ("segments_recycled", 60_000),
    ("completed", 700_000),
    ("reads", 300_000),
    ("unknown", 9_000),
    ("uncertain", 900),
    ("moved", 25_000),
    ("walked_away", 300),
    ("operations_checked", 800_000),
    ("expiries_checked", 20_000),
    ("clocks_checked", 250_000),
    ("groups_checked", 25_000),
    ("commits_checked", 1_000_000),
    ("entries_matched", 600_000),
    ("states_compared", 500_000),
    ("recoveries_checked", 4_000),
    ("orders_checked", 50_000),
    ("maps_checked", 1_200),
    ("groups", 220),
    ("group_changes", 110),
    ("group_transfers", 170),
    ("packet_runs", 20),
    ("packet_flips", 130),
    ("packet_moments", 6_600),
    ("group_states_lost", 30),
    ("lanes", 60),
    ("lane_damages", 100),
    ("lane_holes", 100),
    ("transfers_checked", 500),
    ("copies_checked", 4_000),
    ("backups_taken", 600),
    ("calls_checked", 100_000),
    ("watches_checked", 4_800),
    ("documents_changed", 10_000),
    ("messages_heard", 3_000),
    ("cached_checked", 20_000),
    ("cached_dropped", 10_000),
    ("searches_checked", 1_000),
    ("audits_checked", 440),
    ("exports_checked", 180),
    ("entries_loaded", 100),
    ("masters_switched", 100),
    ("effects_applied", 1_000),
    ("streams_continued", 100),
    ("archives_continued", 100),
    ("chains_ended", 5),
    ("changes_restored", 1_000),
];

/// The floor of a named branch per thousand long runs, with the short runs between them.
fn branch_floor(branch: Branch) -> u64 {
    match branch {
        Branch::MoveSwitchesEarly => 10,
        Branch::GrowthPostponed => 600,
        Branch::GrowthRefused => 1,
        Branch::WritePostponed => 4_000,
        Branch::WaitingWritePostponed | Branch::OverwritesHashed => 40,
        Branch::QueueFull => 130_000,
        Branch::LeasedClusterRead => 7_000,
        Branch::MoveFails | Branch::BatchSplits => 30,
        Branch::JsonPiecesEdited | Branch::StringPiecesWritten => 230,
        Branch::LockRefused => 250,
        Branch::DecisionRepeated | Branch::InvalidationsOverflow => 900,
        Branch::CallIsExclusive | Branch::FeedCongested | Branch::FollowerRefuses => 1_100,
        Branch::HomeLocked => 2_300,
        Branch::LinkSaturated | Branch::RequestsResent | Branch::SnapshotDue => 3_800,
        Branch::DecisionWaits | Branch::TurnEnds => 5_600,
        Branch::ReadChanged | Branch::ReplyPostponed | Branch::SharedReadFails => 8_900,
        Branch::EntryPauses => 10_000,
        Branch::OrphanRecovered => 28_000,
        Branch::RequestsWait => 400_000,
    }
}

/// Returns a line for each counter of a batch that is below its floor. Below a hundred long runs
/// a tenth of the floor suffices, and below twenty any work at all.
pub fn lacking(sum: &Counters, seeds: u64) -> Vec<String> {
    let (seeds, mut lines) = (seeds - sum.short_runs, Vec::new());
    let mut judge = |name: &str, value: u64, floor: u64| {
        let floor = match seeds {
            0..20 => u64::from(name == "turns"),
            20..100 => floor * seeds / 10_000,
            _ => floor * seeds / 1_000,
        };
        if value < floor {
            lines.push(format!(
                "{name}: {value} in {seeds} long runs, at least {floor} are required"
            ));
        }
    };
    let named = sum.named();
    for (name, floor) in FLOORS {
        let (_, value) = named.iter().find(|(known, _)| *known == name).expect("it is a counter");
        judge(name, *value, floor);
    }
    for fault in Fault::ALL.into_iter().filter(|fault| fault.obstacle().is_none()) {
        let staged = STAGED.iter().find(|(staged, _)| *staged == fault);
        let floor = staged.map_or(FAULTS_FLOOR, |(_, floor)| *floor);
        judge(fault.name(), sum.fault(fault), floor);
    }
    for (branch, taken) in Branch::ALL.iter().zip(sum.branches) {
        judge(&format!("{branch:?}"), taken, branch_floor(*branch));
    }
    if sum.calls_undecided * UNDECIDED_ONE_OF > sum.calls_checked && seeds >= 100 {
        lines.push(format!(
            "calls_undecided: {}, the search gives up too often",
            sum.calls_undecided
        ));
    }
    lines
}

/// The pairs that a batch still has to bring together. A small batch owes none.
pub fn missing_pairs(counts: &PairCounts, sum: &Counters, seeds: u64) -> Vec<Pair> {
    let is_large =
        sum.short_runs >= SHORT_RUNS_FOR_PAIRS && seeds - sum.short_runs >= LONG_RUNS_FOR_PAIRS;
    let unmet = counts.rarest_first().into_iter().take_while(|(_, runs)| *runs == 0);
    unmet.map(|(pair, _)| pair).filter(|pair| is_large && pair.obstacle().is_none()).collect()
}

/// Returns a line for each pair that has met although it can't, and for each missing pair.
pub fn wrong_pairs(counts: &PairCounts, sum: &Counters, seeds: u64) -> Vec<String> {
    let mut lines = Vec::new();
    for (pair, runs) in counts.rarest_first() {
        if let Some(reason) = pair.obstacle().filter(|_| runs > 0) {
            lines.push(format!(
                "{pair}: met in {runs} runs, although {reason}; correct the table in pairs.rs"
            ));
        }
    }
    for pair in missing_pairs(counts, sum, seeds) {
        lines.push(format!(
            "{pair}: never met in {seeds} runs; let the family `pairs` aim at this pair"
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::Feature;
    use crate::pairs::{Actors, Meetings};

    fn wrong_after(meetings: &Meetings, long_runs: u64, short_runs: u64) -> Vec<String> {
        let mut counts = PairCounts::default();
        counts.add(meetings);
        let sum = Counters { short_runs, ..Counters::default() };
        wrong_pairs(&counts, &sum, long_runs + short_runs)
    }

    #[test]
    fn only_a_large_batch_needs_every_pair() {
        let mut meetings = Meetings::default();
        meetings.add(Actors::of(Feature::Search), Actors::of(Feature::Moves));
        let possible = Pair::all().filter(|pair| pair.obstacle().is_none()).count();
        let lines = wrong_after(&meetings, LONG_RUNS_FOR_PAIRS, SHORT_RUNS_FOR_PAIRS);
        assert_eq!(lines.len(), possible - 1);
        assert!(!lines.iter().any(|line| line.starts_with("moves + search")));
        assert_eq!(wrong_after(&meetings, LONG_RUNS_FOR_PAIRS - 1, 10_000), [""; 0]);
        assert_eq!(wrong_after(&meetings, 1_000, SHORT_RUNS_FOR_PAIRS - 1), [""; 0]);
    }

    #[test]
    fn pair_that_meets_despite_its_reason_fails_any_batch() {
        let mut meetings = Meetings::default();
        meetings.add(Actors::of(Feature::Queues), Actors::of(Feature::Flushes));
        let lines = wrong_after(&meetings, 1, 0);
        assert!(matches!(&lines[..], [line] if line.starts_with("flushes + queues: met")));
    }

    #[test]
    fn a_run_that_does_nothing_lacks_everything() {
        let lines = lacking(&Counters::default(), 1_000);
        let off = crate::fault::NOT_SURVIVED_YET.len();
        assert_eq!(lines.len(), FLOORS.len() + Fault::ALL.len() + Branch::ALL.len() - off);
        assert!(lacking(&Counters::default(), 64).len() > FLOORS.len() / 2);
        assert_eq!(lacking(&Counters::default(), 0).len(), 1, "no seed is no run");
    }
}
