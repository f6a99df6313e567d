//! Tests of `clients::connection::output_buffers` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event, MemoryUse};
use flotilla_node_clients::connection::output_buffers::BUDGET_STUCK_MICROS;

use crate::testing::Host;

const READERS: [ConnId; 3] = [ConnId(2), ConnId(3), ConnId(4)];

fn host_with(command: &str) -> Host {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    host.may_warn = true;
    for conn in READERS {
        host.ask_as(conn, command);
    }
    host
}

fn set_unsent(host: &mut Host, conn: ConnId, bytes: usize) {
    host.tell(Event::Unsent { conn, bytes, has_progressed: false });
}

#[test]
fn a_subscriber_is_closed_at_the_limits_of_its_class() {
    let mut host = host_with("SUBSCRIBE news");
    set_unsent(&mut host, READERS[0], (32 << 20) - 10);
    set_unsent(&mut host, READERS[1], 9 << 20);
    host.ask("CLIENT LIST ID 3");
    assert!(host.take_answer().contains(" omem=9437184 "));
    host.ask("PUBLISH news x");
    assert_eq!(host.closed, READERS[..1]);
    host.ask_args(&["CONFIG", "SET", "client-output-buffer-limit", "pubsub 32mb 8mb 1"]);
    host.wait(900_000);
    assert_eq!(host.closed, READERS[..1]);
    host.wait(300_000);
    assert_eq!(host.closed, READERS[..2]);
    assert_eq!(host.node.clients.connections.output_buffers.total, 0);
}

#[test]
fn the_largest_buffers_go_when_all_together_are_too_large() {
    for (command, grace) in
        [("SUBSCRIBE news", 0), ("MONITOR", 0), ("PING", BUDGET_STUCK_MICROS + 100_000)]
    {
        let mut host = host_with(command);
        host.tell(Event::Memory(MemoryUse {
            used_bytes: 0,
            max_bytes: 100 << 20,
            ..MemoryUse::default()
        }));
        for (conn, megabytes) in READERS.into_iter().zip([7, 13, 6]) {
            assert_eq!(host.closed, []);
            set_unsent(&mut host, conn, megabytes << 20);
        }
        assert_eq!(host.closed.is_empty(), grace > 0, "{command}");
        host.wait(grace);
        assert_eq!(host.closed, [READERS[1]], "{command}");
    }
}
