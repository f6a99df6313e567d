//! The coordinator's dialogues with two shards, without a node (P16).

mod rig;

use self::rig::Rig;
use crate::event::ConnId;

const OK: &str = "+OK";
const DOWN: &str = "-CLUSTERDOWN no leader";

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
fn no_element_is_popped_for_a_lost_client_that_waits_behind_another() {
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
    rig.peek(1, &["mark-a-1:1\r\n", "mark-a-1:1\r\n"]);
    rig.peek(2, &["mark-b-1:0\r\n", "mark-c-1:1\r\n"]);
    rig.peek(1, &["mark-a-1", "mark-a-1"]);
    assert_eq!(rig.answers(), "");
    rig.peek(2, &["mark-b-2", "mark-c-1"]);
    assert_eq!(rig.answers(), "8 :2");
}
