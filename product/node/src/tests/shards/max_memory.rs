//! Tests of `shards::max_memory` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::{Event, MemoryUse};

use crate::testing::Host;

#[test]
fn a_running_node_is_given_more_memory() {
    let mut host = Host::start(None, BTreeMap::new());
    host.may_warn = true;
    host.take_answer();
    let ask = |host: &mut Host, command: &str| {
        host.ask(command);
        host.take_answer()
    };
    let full = MemoryUse { used_bytes: 200 << 20, max_bytes: 200 << 20, ..MemoryUse::default() };
    host.tell(Event::Memory(full));
    assert!(ask(&mut host, "SET key value").starts_with("-OOM "));
    assert_eq!(ask(&mut host, "CONFIG SET maxmemory 1gb"), "+OK\r\n");
    assert_eq!(ask(&mut host, "SET key value"), "+OK\r\n");
    let told = "*2\r\n$9\r\nmaxmemory\r\n$10\r\n1073741824\r\n";
    assert_eq!(ask(&mut host, "CONFIG GET maxmemory"), told);
    assert_eq!(host.node.take_max_memory(), Some(1 << 30));
    assert_eq!(host.node.take_max_memory(), None);
    host.tell(Event::Memory(MemoryUse {
        used_bytes: 1 << 20,
        max_bytes: 1 << 30,
        ..MemoryUse::default()
    }));
    for (limit, reply) in [(1, "-OOM "), (0, "+OK")] {
        ask(&mut host, &format!("CONFIG SET maxmemory {limit}"));
        assert!(ask(&mut host, "SET key value").starts_with(reply), "{limit}");
    }
}
