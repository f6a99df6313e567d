//! Tests of `clients::local_ahead` in a whole node.

use std::collections::BTreeMap;

use flotilla_kv::execute::charged;
use flotilla_node_base::event::{ConnId, Event};

use crate::testing::{CLIENT, Host};

#[test]
fn many_reports_of_a_transaction_take_turns_and_see_earlier_effects() {
    let mut host = Host::start(None, BTreeMap::new());
    let queued = "CLIENT GETNAME;INCR n;CLIENT SETNAME ann;CLIENT GETNAME".split(';');
    for command in ["MULTI"].into_iter().chain(queued).chain(["COMMAND"; 20]) {
        host.ask(command);
    }
    host.take_answer();
    let before = charged();
    host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: b"EXEC\r\n" });
    let mut outputs = Vec::new();
    let write = host.node.end_turn(host.now, &mut outputs);
    let first_turn = charged() - before;
    host.carry_out_all(outputs, write);
    (0..30).for_each(|_| host.wait(1_000));
    assert!((1..(charged() - before) / 4).contains(&first_turn), "{first_turn}");
    let answer = host.take_answer();
    assert!(answer.starts_with("*24\r\n$-1\r\n:1\r\n+OK\r\n$3\r\nann\r\n*"), "{answer:.50}");
    host.ask("COMMAND");
    assert!(answer.ends_with(&host.take_answer().repeat(20)));
}

#[test]
fn listings_of_many_channels_take_turns() {
    let mut host = Host::start(None, BTreeMap::new());
    for first in (0..40_000).step_by(1_000) {
        let names: Vec<_> = (first..first + 1_000).map(|it| format!("c{it}")).collect();
        host.ask_as(ConnId(2), &format!("SUBSCRIBE {}", names.join(" ")));
    }
    let pipeline = "PUBSUB CHANNELS other\r\n".repeat(12);
    for request in [format!("MULTI\r\n{pipeline}EXEC\r\n"), pipeline] {
        let before = charged();
        host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: request.as_bytes() });
        let mut outputs = Vec::new();
        let write = host.node.end_turn(host.now, &mut outputs);
        let first_turn = charged() - before;
        host.carry_out_all(outputs, write);
        (0..30).for_each(|_| host.wait(1_000));
        assert!(2 * first_turn < charged() - before, "{request}");
        assert!(host.take_answer().ends_with(&"*0\r\n".repeat(12)), "{request}");
    }
}
