//! Small histories that have an order, each beside one that has none.

use super::*;
use crate::mixed::ALL_KEYS;
use crate::mixed::Keys;
use crate::mixed::replies::canonical;

/// An operation on the first key, written `k`. An empty reply is an unknown outcome. The shards'
/// clocks count one millisecond per unit of time.
fn operation(kind: Kind, line: &str, reply: &str, (sent, returned): (u64, u64)) -> Operation {
    let line = line.replace(" k", " mix:0:a");
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let step =
        Step { keys: 1, lives_ms: line.ends_with("PX 50").then_some(50), ..Step::new(&words) };
    let reply = (!reply.is_empty()).then(|| canonical(format!("{reply}\r\n").as_bytes()));
    let returned = if reply.is_some() { returned } else { Micros::MAX };
    Operation {
        kind,
        is_optional: reply.is_none(),
        has_latest_rules: true,
        steps: if matches!(kind, Kind::Aborted(_)) { Vec::new() } else { vec![(step, reply)] },
        view: ALL_KEYS,
        sent,
        returned,
        clocks_ms: (sent, returned),
        connection: sent,
        call: sent,
    }
}

fn plain(line: &str, reply: &str, times: (u64, u64)) -> Operation {
    operation(Kind::Plain, line, reply, times)
}

fn has_order(operations: &[&Operation]) -> bool {
    check(
        Model::new(Keys::new(0, false)),
        Evictable::default(),
        operations.iter().copied().cloned().collect(),
    ) == Ok(true)
}

#[test]
fn replies_follow_real_time() {
    let push = plain("RPUSH k x", ":1", (1, 5));
    assert!(has_order(&[&push, &plain("LLEN k", ":0", (4, 9))]));
    assert!(!has_order(&[&push, &plain("LLEN k", ":0", (6, 9))]));
}

#[test]
fn a_connection_keeps_its_order() {
    let (first, second) = (plain("INCR k", ":2", (1, 5)), plain("INCR k", ":1", (2, 6)));
    assert!(has_order(&[&first, &second]));
    assert!(!has_order(&[&first, &Operation { connection: first.connection, ..second }]));
}

#[test]
fn a_connection_keeps_its_order_over_all_keys() {
    let elsewhere = |line: &str, reply, times| {
        let mut operation = plain(&line.replace(" k", " mix:0:b"), reply, times);
        operation.steps[0].0.keys = 2;
        operation
    };
    let data = plain("INCR k", ":1", (1, 9));
    let flag_seen = elsewhere("EXISTS k", ":1", (3, 4));
    let data_missed = plain("EXISTS k", ":0", (5, 6));
    let may_overtake = |connection| {
        let flag = Operation { connection, ..elsewhere("INCR k", ":1", (2, 9)) };
        has_order(&[&data, &flag, &flag_seen, &data_missed])
    };
    assert_eq!([data.connection, 2].map(may_overtake), [false, true]);
}

#[test]
fn an_unknown_outcome_takes_effect_at_most_once() {
    let lost = plain("INCR k", "", (1, 0));
    let has_order = |reply| has_order(&[&lost, &plain("INCR k", reply, (7, 9))]);
    assert_eq!([":1", ":2", ":3"].map(has_order), [true, true, false]);
}

#[test]
fn an_unknown_outcome_takes_effect_by_its_deadline_and_in_the_order_of_its_connection() {
    let lost = plain("INCR k", "", (1, 0));
    let (missed, seen) = (plain("EXISTS k", ":0", (5, 6)), plain("EXISTS k", ":1", (8, 9)));
    let may_be_late =
        |returned| has_order(&[&Operation { returned, ..lost.clone() }, &missed, &seen]);
    assert_eq!([4, 5].map(may_be_late), [false, true]);
    assert!(!has_order(&[&lost, &Operation { connection: lost.connection, ..missed }, &seen]));
}

#[test]
fn a_read_of_another_key_leaves_an_unknown_outcome_open() {
    let lost = Operation { returned: 4, ..plain("INCR k", "", (1, 0)) };
    let mut other = plain("EXISTS mix:0:b", ":0", (5, 6));
    other.steps[0].0.keys = 2;
    assert!(has_order(&[&lost, &other, &plain("EXISTS k", ":1", (8, 9))]));
}

#[test]
fn a_key_expires_neither_early_nor_late() {
    let set = plain("SET k v PX 50", "+OK", (10, 20));
    let exists = |(reply, at)| has_order(&[&set, &plain("EXISTS k", reply, (at, at + 1))]);
    assert_eq!(
        [(":0", 30), (":0", 65), (":1", 65), (":1", 80)].map(exists),
        [false, true, true, false]
    );
}

#[test]
fn exec_fails_if_and_only_if_a_watched_key_was_touched() {
    let watch = operation(Kind::Watch(1), "WATCH k", "+OK", (1, 2));
    let done = operation(Kind::Exec(1), "ECHO x", "$1\r\nx", (7, 8));
    let done = Operation { steps: Vec::new(), ..done };
    let aborted = Operation { kind: Kind::Aborted(1), ..done.clone() };
    for (between, is_change) in
        [(plain("INCR k", ":1", (3, 4)), true), (plain("DEL k", ":0", (3, 4)), false)]
    {
        assert_eq!(has_order(&[&watch, &between, &done]), !is_change);
        assert_eq!(has_order(&[&watch, &between, &aborted]), is_change);
    }
}

#[test]
fn a_hash_that_one_command_creates_and_removes_may_break_a_watch() {
    let watch = operation(Kind::Watch(1), "WATCH k", "+OK", (1, 2));
    let aborted = operation(Kind::Aborted(1), "ECHO x", "_", (7, 8));
    let may_break = |(condition, reply)| {
        let set = plain(&format!("HSETEX k {condition} PXAT 1 FIELDS 1 f v"), reply, (3, 4));
        has_order(&[&watch, &set, &aborted])
    };
    let cases = [("FNX", ":1"), ("FNX", ""), ("FXX", ":0"), ("FXX", "")];
    assert_eq!(cases.map(may_break), [true, true, false, false]);
}

#[test]
fn a_random_choice_comes_from_the_value_and_counts() {
    let add = plain("SADD k x y", ":2", (1, 2));
    let has_order = |(popped, left)| {
        let pop = plain("SPOP k", &format!("$1\r\n{popped}"), (3, 4));
        has_order(&[&add, &pop, &plain(&format!("SISMEMBER k {left}"), ":1", (5, 6))])
    };
    assert_eq!(
        [("x", "y"), ("y", "x"), ("x", "x"), ("z", "x")].map(has_order),
        [true, true, false, false]
    );
}

#[test]
fn a_blocking_command_times_out_only_without_data() {
    let push = plain("RPUSH k x", ":1", (3, 4));
    let pop = |sent| operation(Kind::TimedOut, "BLPOP k 1", "_", (sent, 9));
    assert!(has_order(&[&push, &pop(2)]) && !has_order(&[&push, &pop(5)]));
}
