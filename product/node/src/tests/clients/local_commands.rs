//! Tests of `clients::local_commands` in a whole node.

use flotilla_kv::SlotSet;
use flotilla_node_base::event::Event;
use flotilla_node_io::led_slots::LedSlots;
use flotilla_shard::slot_of;

use crate::testing::{CLIENT, Host};

#[test]
fn a_scan_covers_announced_slots_that_no_tick_has_seen() {
    let mut host = Host::start(None, std::collections::BTreeMap::new());
    host.ask("SET key value");
    host.wait(100_000);
    for command in ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES"] {
        // The node had no slots at the last tick, and has none at the next one.
        host.node.io.led_slots = LedSlots::default();
        host.ask(command);
        let now = host.now.time;
        host.node.io.led_slots.update(Vec::new(), now);
        let scanned = SlotSet::from_ranges(&host.node.io.led_slots.expected(now, now));
        assert!(scanned.contains(slot_of(b"key")), "{command}");
    }
}

/// Without a limit per turn, a quarter of a megabyte of local commands takes minutes in one
/// turn.
#[test]
fn commands_that_need_no_shard_share_turns_with_others() {
    let mut host = Host::start(None, std::collections::BTreeMap::new());
    host.take_answer();
    let commands = b"PING\r\n".repeat(10_000);
    host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: &commands });
    host.node.handle(host.now, Event::Ended { conn: CLIENT });
    let (mut turns, mut answered) = (0, 0);
    while answered < 10_000 && turns < 20 {
        turns += 1;
        let mut outputs = Vec::new();
        let write = host.node.end_turn(host.now, &mut outputs);
        host.carry_out_all(outputs, write);
        answered += host.take_answer().matches("PONG").count();
    }
    assert_eq!(answered, 10_000);
    assert!((4..10).contains(&turns), "{turns}");
}

/// Names are kept as long as the client is connected, and copied with each listing.
#[test]
fn names_of_clients_are_short() {
    let mut host = Host::start(None, std::collections::BTreeMap::new());
    for (length, answer) in [(256, "+OK"), (257, "-ERR Client names have at most")] {
        let name = "n".repeat(length);
        for command in ["CLIENT SETNAME", "CLIENT SETINFO LIB-VER"] {
            host.take_answer();
            host.ask(&format!("{command} {name}"));
            assert!(host.take_answer().starts_with(answer), "{command} {length}");
        }
    }
}
