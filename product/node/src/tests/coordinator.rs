//! The coordinator's dialogues with two shards, without a node (P16).

mod rig;
mod scan;
mod stream_reads;

use flotilla_node_base::event::ConnId;
use flotilla_shard::slot_of;

use self::rig::Rig;

const OK: &str = "+OK";
const DOWN: &str = "-CLUSTERDOWN no leader";
const LATE: &str = "-UNCERTAIN late";
/// The request timeout, and the time within it after which no commit begins.
const TIMEOUT_MICROS: u64 = 4_500_000;
const LAST_COMMIT_MICROS: u64 = TIMEOUT_MICROS - TIMEOUT_MICROS / 8;
/// The reply of a shard that lends no value.
const EMPTY_LOAN: &str = "$0\r\n";

/// Begins a write of client 7 to both shards, and lets the secondary prepare.
fn prepared() -> Rig {
    let mut rig = Rig::new();
    rig.begin(7, "MSET a 1 b 2");
    rig.exchange(2, "", &[]);
    rig.exchange(1, "HOLD 2 WAIT 0, MSET a 1", &[OK, OK]);
    assert_eq!(rig.answers(), "", "nothing is committed yet");
    rig
}

/// Expects the second phase of a commit, and nothing else.
fn finish_commit(mut rig: Rig) {
    rig.exchange(2, "", &[]);
    rig.exchange(1, "FINISH COMMIT", &[OK]);
    rig.exchange(2, "CLOSE", &[OK]);
    rig.finish();
}

#[test]
fn the_client_has_its_reply_once_the_primary_commits() {
    let mut rig = prepared();
    rig.exchange(2, "RUN 0 1, MSET b 2", &[OK, OK]);
    assert_eq!(rig.answers(), "7 +OK");
    finish_commit(rig);
}

#[test]
fn the_primary_keeps_its_record_until_the_secondary_has_the_decision() {
    let mut rig = prepared();
    rig.exchange(2, "RUN 0 1, MSET b 2", &[OK, OK]);
    rig.exchange(1, "FINISH COMMIT", &[DOWN]);
    assert_eq!(rig.answers(), "7 +OK");
    rig.await_retry();
    finish_commit(rig);
}

#[test]
fn a_refusal_of_the_secondary_ends_the_transaction_without_further_requests() {
    let mut rig = Rig::new();
    rig.begin(7, "MSET a 1 b 2");
    rig.exchange(1, "HOLD 2 WAIT 0, MSET a 1", &[DOWN, DOWN]);
    assert_eq!(rig.answers(), format!("7 {DOWN}"));
    rig.finish();
}

#[test]
fn a_refusal_of_the_primary_unlocks_the_secondary() {
    let mut rig = prepared();
    rig.exchange(2, "RUN 0 1, MSET b 2", &["-MISCONF full"; 2]);
    assert_eq!(rig.answers(), "7 -MISCONF full");
    rig.exchange(1, "FINISH ABORT", &[OK]);
    rig.finish();
}

#[test]
fn after_a_timeout_the_secondary_stays_locked_until_the_primary_tells_the_outcome() {
    let mut rig = prepared();
    rig.exchange(2, "RUN 0 1, MSET b 2", &["-UNCERTAIN late"; 2]);
    assert_eq!(rig.answers(), "7 -UNCERTAIN late");
    rig.exchange(1, "", &[]);
    rig.exchange(2, "RESOLVE", &[":1"]);
    finish_commit(rig);
}

#[test]
fn the_transaction_of_a_lost_client_ends_and_leaves_no_locks() {
    let mut rig = prepared();
    rig.connections.remove(ConnId(7));
    rig.exchange(2, "RUN 0 1, MSET b 2", &[OK, OK]);
    assert_eq!(rig.answers(), "7 +OK");
    finish_commit(rig);
}

#[test]
fn no_element_is_popped_for_a_lost_client_that_waits_for_another() {
    let mut rig = Rig::new();
    rig.begin(7, "BLPOP b a 0");
    rig.begin(8, "BLPOP b a 0");
    rig.connections.remove(ConnId(8));
    rig.exchange(1, "HOLD 2 TRY 0, TYPE a, LLEN a", &[OK, "+none", ":0"]);
    rig.exchange(2, "HOLD 2 TRY 0, TYPE b, LLEN b", &[OK, "+list", ":2"]);
    rig.exchange(2, "RUN 0 1, BLPOP b 0", &[OK, "*2\r\n$1\r\nb\r\n$1\r\nx"]);
    assert_eq!(rig.answers(), "7 *2 $1 b $1 x, 8 _");
    finish_commit(rig);
}

#[test]
fn a_move_to_a_key_of_another_type_writes_nothing() {
    let mut rig = Rig::new();
    rig.begin(7, "SMOVE b a x");
    rig.exchange(1, "HOLD 2 TRY 0, TYPE a, EXISTS a", &[OK, "+list", ":1"]);
    rig.exchange(2, "HOLD 2 TRY 0, TYPE b, SISMEMBER b x", &[OK, "+set", ":1"]);
    rig.exchange(2, "RUN 0 1", &[OK]);
    assert!(rig.answers().starts_with("7 -WRONGTYPE "));
    finish_commit(rig);
}

#[test]
fn of_reads_that_share_their_rounds_only_the_one_with_unchanged_marks_is_answered() {
    let mut rig = Rig::new();
    rig.begin(7, "EXISTS a b");
    rig.begin(8, "EXISTS a c");
    rig.answer_read_batch(1, 9, &[(1, ":1\r\n"), (1, ":1\r\n")]);
    rig.answer_read_batch(2, 9, &[(1, ":0\r\n"), (1, ":1\r\n")]);
    rig.answer_read_batch(1, 9, &[(1, ""), (1, "")]);
    assert_eq!(rig.answers(), "");
    rig.answer_read_batch(2, 10, &[(10, ""), (1, "")]);
    assert_eq!(rig.answers(), "8 :2");
}

#[test]
fn read_ends_after_one_round_only_if_no_mark_exceeds_the_index_known_at_its_start() {
    for (marks, answer) in [([90, 40], "8 :2"), ([91, 40], ""), ([17, 41], "")] {
        let mut rig = Rig::new();
        rig.begin(7, "EXISTS a b");
        for reply in [":0\r\n", ""] {
            rig.answer_read_batch(1, 90, &[(1, reply)]);
            rig.answer_read_batch(2, 40, &[(1, reply)]);
        }
        assert_eq!(rig.answers(), "7 :0");
        rig.begin(8, "EXISTS a b c d");
        rig.answer_read_batch(1, 99, &[(marks[0], ":1\r\n")]);
        rig.answer_read_batch(2, 99, &[(marks[1], ":1\r\n")]);
        assert_eq!(rig.answers(), answer, "{marks:?}");
    }
}

#[test]
fn locks_that_arrive_shortly_before_the_deadline_are_released_without_a_commit() {
    for (line, requests, reply) in [
        ("MSET a 1 b 2", "HOLD 2 WAIT 0, MSET a 1", OK),
        ("RENAME a b", "HOLD 2 WAIT 0, lend", EMPTY_LOAN),
    ] {
        for (micros, commits) in [(LAST_COMMIT_MICROS, true), (LAST_COMMIT_MICROS + 1, false)] {
            let mut rig = Rig::new();
            rig.begin(7, line);
            rig.wait(micros);
            assert!(rig.lowest().is_some(), "{line}");
            rig.exchange(1, requests, &[OK, reply]);
            assert_eq!(rig.answers().is_empty(), commits, "{line}");
            assert_eq!(rig.fail_all(2, DOWN) > 0, commits, "{line}");
            rig.exchange(1, "FINISH ABORT", &[OK]);
        }
    }
}

#[test]
fn call_with_an_unknown_outcome_asks_its_home_before_it_unlocks() {
    let mut rig = Rig::new();
    rig.begin(7, "RENAME a b");
    rig.exchange(1, "HOLD 2 WAIT 0, lend", &[OK, EMPTY_LOAN]);
    assert_eq!(rig.fail_all(2, LATE), 1);
    assert_eq!(rig.answers(), format!("7 {LATE}"));
    rig.exchange(1, "", &[]);
    rig.exchange(2, "RESOLVE", &[":1"]);
    rig.exchange(1, "FINISH COMMIT", &[OK]);
}

#[test]
fn failed_loan_ends_the_call_with_a_certain_error() {
    for (reply, code) in [(LATE, "7 -CLUSTERDOWN within"), ("-OOM full", "7 -OOM full")] {
        let mut rig = Rig::new();
        rig.begin(7, "RENAME a b");
        rig.exchange(1, "HOLD 2 WAIT 0, lend", &[OK, reply]);
        let answer = rig.answers();
        assert!(answer.starts_with(code), "{answer}");
        rig.exchange(1, "FINISH ABORT", &[OK]);
        rig.finish();
    }
}

#[test]
fn failed_query_ends_a_move_of_an_element() {
    let mut rig = Rig::new();
    rig.begin(7, "SMOVE b a x");
    rig.exchange(2, "HOLD 2 TRY 0, TYPE b, SISMEMBER b x", &[OK, "+set", "-OOM full"]);
    assert_eq!(rig.answers(), "7 -OOM full");
    rig.exchange(2, "FINISH ABORT", &[OK]);
}

#[test]
fn command_after_a_stuck_transaction_times_out_at_its_own_deadline() {
    let mut rig = prepared();
    rig.wait(100);
    rig.begin(8, "MSET a 3 b 4");
    rig.wait(TIMEOUT_MICROS - 1);
    assert_eq!(rig.answers(), "");
    rig.wait(1);
    assert!(rig.answers().starts_with("8 -"));
}

#[test]
fn pop_whose_key_has_expired_under_its_lock_tries_the_next_key() {
    let mut rig = Rig::new();
    rig.begin(7, "BLPOP b a 0");
    rig.exchange(1, "HOLD 2 TRY 0, TYPE a, LLEN a", &[OK, "+list", ":1"]);
    rig.exchange(2, "HOLD 2 TRY 0, TYPE b, LLEN b", &[OK, "+list", ":1"]);
    rig.exchange(2, "RUN 0 1, BLPOP b 0", &[OK, "_"]);
    assert_eq!(rig.answers(), "");
    rig.exchange(1, "FINISH COMMIT, HOLD 2 WAIT 0, TYPE a, LLEN a", &[OK, OK, "+list", ":1"]);
}

#[test]
fn refused_shared_read_goes_on_alone_until_its_own_deadline() {
    for (micros, refusals) in [(TIMEOUT_MICROS - 1, 2), (TIMEOUT_MICROS, 1)] {
        let mut rig = Rig::new();
        rig.begin(7, "EXISTS a b");
        rig.wait(micros);
        for _ in 0..refusals {
            assert_eq!(rig.answers(), "");
            rig.fail_reads(1, DOWN);
        }
        assert_eq!(rig.answers(), format!("7 {DOWN}"));
    }
}

#[test]
fn above_a_thousand_undelivered_decisions_only_aborts_are_given_up() {
    let mut rig = prepared();
    for client in 8..1_010 {
        rig.begin(client, &format!("MSET a 1 b{client} 2"));
    }
    rig.fail_all(1, LATE);
    rig.exchange(2, "RUN 0 1, MSET b 2", &[OK, OK]);
    assert!(rig.fail_all(1, DOWN) > 1_000);
    rig.await_retry();
    assert_eq!(rig.fail_all(1, OK), 1_000);
    rig.exchange(2, "CLOSE", &[OK]);
}

#[test]
fn batch_includes_the_shard_of_a_pinned_key_with_the_slot_of_another_key() {
    assert_eq!(slot_of(b"pin:27308"), slot_of(b"b"));
    let mut rig = prepared();
    rig.pin_to_third_shard("pin:");
    rig.begin(8, "MSET a 3 b 4");
    rig.begin(9, "MSET a 5 pin:27308 6");
    rig.exchange(2, "RUN 0 1, MSET b 2", &[OK, OK]);
    assert_eq!(rig.answers(), "7 +OK");
    rig.exchange(1, "FINISH COMMIT, HOLD 3 TRY 0 @1, MSET a 3, MSET a 5", &[OK; 4]);
    rig.exchange(2, "HOLD 3 TRY 0 @1, MSET b 4, CLOSE", &[OK; 3]);
    rig.exchange(3, "RUN 0 1 2 @1, MSET pin:27308 6", &[OK; 2]);
    assert_eq!(rig.answers(), "8 +OK, 9 +OK");
}
