//! Nodes with little memory: what needs more is refused, everything else goes on, and nobody is
//! killed.

use std::thread;

use flotilla_resp::Value;

use crate::support::{Cluster, Resident, Wire, status, wait_for};

/// The memory limit of each node, in bytes.
const MEMORY: u64 = 96 << 20;
/// A limit of which three quarters are quickly filled, also without optimization.
const SMALL_MEMORY: u64 = 48 << 20;
/// A value of the test, bytes.
const VALUE: usize = 10_000;

fn set(wire: &mut Wire, key: usize, value: &[u8]) -> Result<(), String> {
    let reply = wire.ask(&[b"SET", key.to_string().as_bytes(), value]).expect("the node lives");
    reply.as_error().map_or(Ok(()), |error| Err(error.to_owned()))
}

/// Returns the resident memory of a node's process, in bytes.
fn resident(nodes: &Cluster, node: usize) -> u64 {
    Resident::of(nodes.process_id(node)).expect("the node lives").now
}

#[test]
fn only_one_of_three_shards_takes_the_free_memory() {
    let mut nodes = Cluster::of_shards(3, 3);
    nodes.set_flag("--max-memory", SMALL_MEMORY);
    nodes.start_all();
    // These keys lie in different shards, and the memory has room for one such bitmap.
    let last_bit = 8 * SMALL_MEMORY / 4 * 3;
    let replies = thread::scope(|scope| {
        let clients = [(1, "a"), (2, "b"), (3, "c")].map(|(node, key)| {
            let mut wire = nodes.wire(node);
            scope.spawn(move || wire.say(&format!("SETBIT {key} {last_bit} 1")))
        });
        clients.map(|client| client.join().expect("the node answers"))
    });
    let refusals = replies.iter().filter(|reply| reply.starts_with("OOM ")).count();
    assert_eq!((refusals, &nodes.wire(1).say("DBSIZE")[..]), (2, "1"), "{replies:?}");
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn beyond_the_limit_writes_are_refused_and_deletes_make_room() {
    let mut nodes = Cluster::of_run(3);
    nodes.set_flag("--max-memory", MEMORY);
    nodes.start_all();
    let mut wire = Wire::connect(nodes.port(1)).expect("it listens");
    let value = vec![b'x'; VALUE];
    for round in 0..2 {
        let (mut count, mut error) = (0, String::new());
        while count * VALUE < MEMORY as usize {
            match set(&mut wire, count, &value) {
                Ok(()) => count += 1,
                Err(refused) => {
                    error = refused;
                    break;
                }
            }
        }
        assert_eq!(error, "OOM command not allowed when used memory > 'maxmemory'.", "{round}");
        assert!(
            count * VALUE > MEMORY as usize / 4 * 3,
            "{count} values are all that there is room for"
        );
        for node in 1..=3 {
            let resident = resident(&nodes, node);
            assert!(
                resident < super::resident_max(MEMORY),
                "node {node} has {} MiB",
                resident >> 20
            );
            let says = status(nodes.port(node)).expect("it answers");
            assert_eq!(says.max_memory, MEMORY);
            assert!(says.used_memory > MEMORY / 2, "{says:?}");
        }
        let read = wire.ask(&[b"GET", b"0"]).expect("the node lives");
        assert_eq!(read, Value::Bulk(value.clone()));
        for key in 0..count {
            let deleted = wire.ask(&[b"DEL", key.to_string().as_bytes()]);
            assert_eq!(deleted.expect("the node lives"), Value::Integer(1));
        }
        wait_for("writes are taken again", || set(&mut wire, 0, b"small").ok());
    }
}
