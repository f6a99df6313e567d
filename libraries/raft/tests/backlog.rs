//! Committed entries whose payloads are only on disk.

mod cluster;

use cluster::alone::{Alone, append, entries};
use flotilla_raft::{Effect, Entry, Index, Input, Payload};

fn with_payloads(first: u64, count: usize) -> Vec<Entry> {
    let fill = |entry| Entry { payload: Payload::new(vec![7; 1_000]), ..entry };
    entries(first, &vec![1; count]).into_iter().map(fill).collect()
}

fn loaded(first: u64, count: usize) -> Input {
    Input::Loaded { from: Index(first), entries: with_payloads(first, count) }
}

/// The loads and the applied entries, none of which may be empty.
fn work(effects: &[Effect]) -> String {
    let line = |effect: &Effect| match effect {
        Effect::Load { from, .. } => Some(format!("load {from}")),
        Effect::Apply { entries, .. } => {
            assert!(entries.iter().all(|it| it.payload.len() == 1_000), "{entries:?}");
            Some(format!("apply {}-{}", entries[0].index, entries.last()?.index))
        }
        _ => None,
    };
    effects.iter().filter_map(line).collect::<Vec<_>>().join(", ")
}

fn restarted() -> Alone {
    let mut follower = Alone::new(&[1; 6], 1);
    follower.raft.load_payloads_on_demand();
    assert_eq!(work(&follower.hear(2, 1, append((6, 1), 5, Vec::new()))), "load 1");
    follower
}

#[test]
fn start_replays_two_batches_at_a_time_and_only_committed_entries() {
    let mut follower = restarted();
    assert_eq!(work(&follower.step(loaded(1, 2))), "apply 1-2, load 3");
    assert_eq!(work(&follower.step(loaded(3, 2))), "apply 3-4");
    assert_eq!(work(&follower.step(Input::Applied(Index(2)))), "load 5");
    assert_eq!(work(&follower.step(loaded(5, 2))), "apply 5-5");
    assert_eq!(follower.raft.memory_bytes(), 0);
}

#[test]
fn resumed_state_gets_only_the_later_entries() {
    let mut follower = Alone::new(&[1; 6], 1);
    follower.raft.load_payloads_on_demand();
    follower.raft.resume_after(Index(4));
    assert_eq!(follower.raft.commit_index(), Index(4));
    assert_eq!(work(&follower.hear(2, 1, append((6, 1), 6, Vec::new()))), "load 5");
    assert_eq!(work(&follower.step(loaded(5, 2))), "apply 5-6");
}

#[test]
fn damaged_entry_waits_for_its_repair() {
    let mut follower = restarted();
    follower.step(Input::Damaged { indexes: vec![Index(3)] });
    assert_eq!(work(&follower.step(loaded(1, 4))), "apply 1-2");
    assert_eq!((follower.raft.damaged(), follower.raft.has_backlog()), (1, false));
}

#[test]
fn entries_for_a_slow_host_wait_on_disk() {
    let mut follower = Alone::new(&[], 1);
    follower.raft.set_max_unapplied_bytes(3_000);
    let mut effects = Vec::new();
    for last in 0..100 {
        effects.extend(follower.hear(
            2,
            1,
            append((last, last.min(1)), last, with_payloads(last + 1, 1)),
        ));
        effects.extend(follower.written());
        assert!(follower.raft.memory_bytes() < 12_000, "{last}");
    }
    assert_eq!(work(&effects), "apply 1-1, apply 2-2, apply 3-3, load 4");
}
