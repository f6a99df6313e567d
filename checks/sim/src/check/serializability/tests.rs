//! Small histories that have one order, and others that have a cycle.

use super::*;

/// An answered transaction on a connection of its own. `x+a; y=b;c;` appends to `x`, and reads `y`.
fn answered(words: &'static str, sent: Micros, ended: Micros) -> Transaction<'static> {
    let access = |word: &'static str| {
        let value = &word.as_bytes()[2..];
        (&word[..1], if &word[1..2] == "+" { Access::Append(value) } else { Access::Read(value) })
    };
    let accesses = words.split(' ').map(access).collect();
    Transaction { accesses, sent, ended, is_answered: true, sender: Sender::Connection(sent) }
}

fn given_up(words: &'static str, sent: Micros, ended: Micros) -> Transaction<'static> {
    Transaction { is_answered: false, ..answered(words, sent, ended) }
}

fn has_cycle(history: &[Transaction<'_>]) -> bool {
    check(history).is_err_and(|why| why.contains("cycle"))
}

#[test]
fn a_serial_history_passes() {
    let history = [
        answered("x+a; y+b;", 1, 9),
        answered("x=a; y+c;", 2, 8),
        given_up("x+lost; y+gone;", 3, Micros::MAX),
        given_up("x+d; y+e;", 4, Micros::MAX),
        answered("x=a;d; y=b;c;e;", 10, 11),
    ];
    assert_eq!(check(&history), Ok(Checked { transactions: 4, orders: 0 }));
}

#[test]
fn anomalies_that_no_single_key_shows_are_cycles() {
    let concurrent = |first, second, last| {
        has_cycle(&[answered(first, 1, 9), answered(second, 2, 9), answered(last, 10, 11)])
    };
    assert!(concurrent("x+a; y+c;", "x+b; y+d;", "x=a;b; y=d;c;"), "crossed writes");
    assert!(concurrent("x+a; y+b;", "x=a; y=", "y=b;"), "fractured read");
    assert!(concurrent("x= y+a;", "y= x+b;", "x=b; y=a;"), "write skew");
}

#[test]
fn a_cycle_through_real_time_names_only_its_transactions() {
    let history = [
        answered("x+a;", 2, 3),
        answered("z+c;", 4, 5),
        answered("y+b;", 6, 7),
        answered("x= y=b;", 1, 9),
        answered("x=a; z=c;", 10, 11),
    ];
    let why = check(&history).expect_err("the read has the later write only");
    assert_eq!(why.lines().count(), 1 + 3, "{why}");
}

#[test]
fn a_connection_keeps_its_order_although_it_has_given_up() {
    let is_reordered = |connection| {
        let second =
            Transaction { sender: Sender::Connection(connection), ..answered("x+b;", 2, 9) };
        has_cycle(&[given_up("x+a;", 1, 9), second, answered("x=b;a;", 10, 11)])
    };
    assert_eq!([1, 2].map(is_reordered), [true, false]);
}

#[test]
fn a_flag_follows_the_data_of_its_connection() {
    let overtakes = |connection| {
        let flag = Transaction { sender: Sender::Connection(connection), ..answered("y+b;", 2, 9) };
        let (seen, missed) = (answered("y=b;", 3, 4), answered("x=", 5, 6));
        has_cycle(&[answered("x+a;", 1, 9), flag, seen, missed, answered("x=a;", 10, 11)])
    };
    assert_eq!([1, 2].map(overtakes), [true, false]);
}

#[test]
fn a_write_that_was_given_up_precedes_all_calls_after_its_deadline() {
    let is_late = |deadline| {
        has_cycle(&[
            given_up("x+a;", 1, deadline),
            answered("x+b;", 5, 6),
            answered("x=b;a;", 8, 9),
        ])
    };
    assert_eq!([4, 5].map(is_late), [true, false]);
}

#[test]
fn a_copy_has_no_write_without_those_that_were_answered_before() {
    let is_no_state = |values| {
        let copy =
            Transaction { sender: Sender::Copy("a copy"), ..answered(values, 0, Micros::MAX) };
        has_cycle(&[
            answered("x+a;", 1, 2),
            answered("y+b;", 3, 4),
            answered("x=a; y=b;", 5, 6),
            copy,
        ])
    };
    assert_eq!(["x= y=", "x=a; y=", "x= y=b;"].map(is_no_state), [false, false, true]);
}

#[test]
fn half_of_an_unanswered_transaction_is_noticed() {
    let history = [given_up("x+a; y+b;", 1, Micros::MAX), answered("x=a; y=", 10, 11)];
    assert!(check(&history).is_err_and(|why| why.contains("lost")));
}

#[test]
fn reads_of_one_key_must_agree() {
    let history = [answered("x=a;b;", 1, 2), answered("x=b;", 3, 4)];
    assert!(check(&history).is_err_and(|why| why.contains("contradicts")));
}
