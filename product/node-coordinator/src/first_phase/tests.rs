//! The commit protocol as conversations between a coordinator and three shards.

use flotilla_raft::Time;

use super::*;

const ID: TransactionId = TransactionId { node: 1, incarnation: 2, number: 3 };
const SHARDS: [ShardId; 3] = [ShardId(1), ShardId(2), ShardId(3)];
const OK: &str = "+OK\r\n";
const BUSY: &str = "-BUSY its keys are locked\r\n";
const UNCERTAIN: &str = "-UNCERTAIN no answer\r\n";
const REFUSED: &str = "-CLUSTERDOWN no leader\r\n";

fn lock(shards: &[u32]) -> Step<'static> {
    Step::Lock(shards.iter().copied().map(ShardId).collect())
}

fn reply(phase: &mut FirstPhase, shard: u32, reply: &'static str) -> Step<'static> {
    phase.on_reply(ShardReply::parse(ShardId(shard), reply.as_bytes()))
}

/// A command without `FLOTILLA` and the transaction's id.
fn shown(args: &ArgsBuf) -> String {
    let words: Vec<_> = args.as_args().iter().map(String::from_utf8_lossy).collect();
    assert_eq!([&words[0], &words[2], &words[3], &words[4]], ["FLOTILLA", "1", "2", "3"]);
    [&words[1..2], &words[5..]].concat().join(" ")
}

/// Runs the second phase to its end, and lists its rounds. `RESOLVE` gets the reply `resolved`.
fn second_phase(phase: &FirstPhase, resolved: &str) -> Vec<String> {
    let mut second = phase.second_phase();
    let mut rounds = Vec::new();
    while let Some((args, shards)) = second.next_round() {
        let numbers: Vec<u32> = shards.iter().map(|shard| shard.0).collect();
        rounds.push(format!("{} to {numbers:?}", shown(&args)));
        let reply = if shown(&args) == "RESOLVE" { resolved } else { OK };
        for shard in shards {
            second.on_reply(ShardReply::parse(shard, reply.as_bytes()), Time(0));
        }
    }
    rounds
}

/// A split transaction whose secondaries have prepared.
fn prepared() -> FirstPhase {
    let mut phase = FirstPhase::split(ID, &SHARDS, false);
    assert_eq!(phase.advance(), lock(&[1, 2]));
    assert_eq!(reply(&mut phase, 2, OK), Step::Wait);
    assert_eq!(reply(&mut phase, 1, OK), Step::Locked);
    phase
}

/// A transaction that has borrowed from all shards, and writes to shard 3 and to its primary, 1.
fn writing_back() -> FirstPhase {
    let mut phase = FirstPhase::new(ID, ShardId(1), SHARDS.to_vec(), false);
    assert_eq!(phase.advance(), lock(&[1, 2, 3]));
    let steps = [1, 2, 3].map(|shard| reply(&mut phase, shard, OK));
    assert_eq!(steps, [Step::Wait, Step::Wait, Step::Locked]);
    let mut phase = phase.write_back(false, |shard| shard != ShardId(2));
    assert_eq!(phase.advance(), lock(&[3]));
    phase
}

#[test]
fn the_primary_commits_after_all_secondaries_have_prepared() {
    let mut phase = prepared();
    assert_eq!(
        [
            shown(&phase.hold(WatchCheck { number: 7, keys: 2 })),
            shown(&phase.run(WatchCheck::default()))
        ],
        ["HOLD 3 TRY 7/2", "RUN 0 1 2"]
    );
    assert_eq!(reply(&mut phase, 3, OK), Step::Committed);
    assert_eq!(second_phase(&phase, ""), ["FINISH COMMIT to [1, 2]", "CLOSE to [3]"]);
}

#[test]
fn a_busy_shard_causes_a_retry_that_waits_in_one_shard_at_a_time() {
    let mut phase = FirstPhase::split(ID, &SHARDS, false);
    phase.advance();
    assert_eq!(reply(&mut phase, 2, BUSY), Step::Retry);
    assert_eq!(second_phase(&phase, ""), ["FINISH ABORT to [1, 2]"]);
    let mut phase = FirstPhase::split(ID, &SHARDS, true);
    assert_eq!(shown(&phase.hold(WatchCheck::default())), "HOLD 3 WAIT 0");
    assert_eq!(phase.advance(), lock(&[1]));
    assert_eq!(second_phase(&phase, ""), ["FINISH ABORT to [1]"]);
    assert_eq!(reply(&mut phase, 1, OK), lock(&[2]));
    assert_eq!(reply(&mut phase, 2, OK), Step::Locked);
}

#[test]
fn a_single_secondary_may_wait_at_once() {
    assert_eq!(
        shown(&FirstPhase::split(ID, &SHARDS[1..], false).hold(WatchCheck::default())),
        "HOLD 3 WAIT 0"
    );
}

#[test]
fn an_uncertain_commit_follows_the_record_of_the_primary() {
    let mut phase = prepared();
    assert_eq!(reply(&mut phase, 3, UNCERTAIN), Step::Failed(UNCERTAIN.as_bytes()));
    let committed = ["RESOLVE to [3]", "FINISH COMMIT to [1, 2]", "CLOSE to [3]"];
    assert_eq!(second_phase(&phase, ":1\r\n"), committed);
    assert_eq!(second_phase(&phase, ":0\r\n"), ["RESOLVE to [3]", "FINISH ABORT to [1, 2]"]);
}

#[test]
fn a_shard_whose_reply_is_lost_is_told_to_unlock() {
    let mut phase = FirstPhase::split(ID, &SHARDS, false);
    phase.advance();
    assert_eq!(reply(&mut phase, 1, UNCERTAIN), Step::TimedOut(ShardId(1)));
    assert_eq!(second_phase(&phase, ""), ["FINISH ABORT to [1, 2]"]);
}

#[test]
fn a_shard_that_refuses_to_lock_needs_no_decision() {
    let mut phase = FirstPhase::split(ID, &SHARDS, false);
    phase.advance();
    assert_eq!(reply(&mut phase, 1, REFUSED), Step::Failed(REFUSED.as_bytes()));
    assert_eq!(second_phase(&phase, ""), ["FINISH ABORT to [2]"]);
}

#[test]
fn a_broken_watch_fails_and_an_abort_by_recovery_retries() {
    for (bytes, step) in [("_\r\n", Step::Failed(b"_\r\n")), ("-ABORTED dead\r\n", Step::Retry)] {
        let mut phase = prepared();
        assert_eq!(reply(&mut phase, 3, bytes), step);
        assert_eq!(second_phase(&phase, ""), ["FINISH ABORT to [1, 2]"]);
    }
}

#[test]
fn a_write_back_also_unlocks_the_lenders_without_writes() {
    let mut phase = writing_back();
    assert_eq!(reply(&mut phase, 3, OK), Step::Locked);
    assert_eq!(shown(&phase.run(WatchCheck::default())), "RUN 0 2 3");
    assert_eq!(reply(&mut phase, 1, OK), Step::Committed);
    assert_eq!(second_phase(&phase, ""), ["FINISH COMMIT to [2, 3]", "CLOSE to [1]"]);
}

#[test]
fn a_shard_that_refuses_to_commit_borrowed_values_is_told_to_unlock() {
    let mut phase = writing_back();
    assert_eq!(reply(&mut phase, 3, OK), Step::Locked);
    assert_eq!(reply(&mut phase, 1, REFUSED), Step::Failed(REFUSED.as_bytes()));
    assert_eq!(second_phase(&phase, ""), ["FINISH ABORT to [2, 3, 1]"]);
    let mut phase = writing_back();
    assert_eq!(reply(&mut phase, 3, REFUSED), Step::Failed(REFUSED.as_bytes()));
    assert_eq!(second_phase(&phase, ""), ["FINISH ABORT to [2, 3, 1]"]);
}

#[test]
fn a_decision_is_sent_again_after_a_pause() {
    let mut second = prepared().second_phase();
    second.next_round();
    for (shard, bytes) in [(1, UNCERTAIN), (2, OK)] {
        assert_eq!(second.deadline(), Time::NEVER);
        second.on_reply(ShardReply::parse(ShardId(shard), bytes.as_bytes()), Time(10));
    }
    assert!((Time(11)..Time::NEVER).contains(&second.deadline()));
    assert_eq!(second.next_round().map(|(_, shards)| shards), Some(vec![ShardId(1)]));
}

/// If the primary dropped the commit record after the first of two shards had asked, the second
/// shard would abort its part.
#[test]
fn the_primary_forgets_a_transaction_only_when_all_participants_know() {
    let mut second = SecondPhase::for_participant(ID, ShardId(3), ShardId(1));
    for (command, shard, bytes) in [("RESOLVE", 3, ":1\r\n"), ("FINISH COMMIT", 1, OK)] {
        let (args, shards) = second.next_round().expect("the shard is still locked");
        assert_eq!((&shown(&args)[..], shards), (command, vec![ShardId(shard)]));
        second.on_reply(ShardReply::parse(ShardId(shard), bytes.as_bytes()), Time(0));
    }
    assert!(second.next_round().is_none());
}
