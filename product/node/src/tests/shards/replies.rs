//! Tests of `shards::replies` in a whole node.

use flotilla_node_base::event::{Event, MemoryUse};

use crate::testing::{CLIENT, Host};

/// Regression: the empty buffer kept up to half of the least budget for ever.
#[test]
fn empty_buffer_is_freed_when_the_budget_is_exceeded() {
    let mut host = Host::start(None, <_>::default());
    host.ask_args(&["SET", "k", &"x".repeat(10_000)]);
    host.ask_args(&["GET", "k"]);
    for (frame_bytes, is_kept) in [(0, true), (100 << 20, false)] {
        let memory = MemoryUse { frame_bytes, max_bytes: 1 << 30, ..MemoryUse::default() };
        host.tell(Event::Memory(memory));
        assert_eq!(host.node.shards.replies.bytes.capacity() >= 10_000, is_kept);
    }
}

#[test]
fn long_reads_with_short_replies_take_several_turns() {
    const READS: usize = 500;
    let mut host = Host::start(None, <_>::default());
    let document = format!(r#"{{"long":"{}","last":true}}"#, "x".repeat(40_000));
    host.ask_args(&["JSON.SET", "k", "$", &document]);
    let commands = b"JSON.GET k $[?(@==true)]\r\n".repeat(READS);
    host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: &commands });
    let mut outputs = Vec::new();
    let write = host.node.end_turn(host.now, &mut outputs);
    host.carry_out_all(outputs, write);
    let in_first_turn = host.take_answer().matches("true").count();
    assert!((1..READS).contains(&in_first_turn), "{in_first_turn}");
    host.tell(Event::Wake);
    assert_eq!(in_first_turn + host.take_answer().matches("true").count(), READS);
}
