//! Blocked clients and published messages across real nodes.

use std::time::{Duration, Instant};

use flotilla_resp::Value;
use rustix::process::Signal;

use crate::support::{Cluster, Wire, request, status, wait_for};

/// A leader waits this long for a woken client's node; on a busy machine that time may pass.
const GRACE: Duration = Duration::from_millis(100);

fn ask(wire: &mut Wire, line: &str) -> Value {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    wire.ask(&words).expect("the node lives")
}

#[test]
fn no_command_after_a_push_sees_the_element_of_a_client_on_any_node() {
    let nodes = Cluster::of_shards(3, 1).start();
    let connect = |node| Wire::connect(nodes.port(node)).expect("the node listens");
    let mut wires = [1, 2, 3].map(connect);
    for at in 0..3 {
        let mut waiter = connect(at + 1);
        for round in 0..18 {
            waiter.send(&request(&[b"BLPOP", b"queue", b"0"])).expect("the node lives");
            wait_for("the client blocks", || {
                let Value::Bulk(info) = ask(&mut wires[at], "INFO clients") else { return None };
                String::from_utf8_lossy(&info).contains("blocked_clients:1").then_some(())
            });
            // The read follows the client's registration to the leader.
            ask(&mut wires[at], "GET other");
            let began = Instant::now();
            ask(&mut wires[round % 3], "RPUSH queue x");
            let look = if round < 9 { "LINDEX queue 0" } else { "LPOP queue" };
            if matches!(ask(&mut wires[round / 3 % 3], look), Value::Bulk(_)) {
                assert!(began.elapsed() >= GRACE, "{look} in round {round}, waiter on {at}");
                if look == "LPOP queue" {
                    ask(&mut wires[at], "RPUSH queue x");
                }
            }
            assert!(matches!(waiter.reply(), Ok(Value::Array(_))));
        }
    }
}

#[test]
fn messages_for_a_stopped_node_do_not_fill_the_memory() {
    let mut nodes = Cluster::of_shards(3, 1).start();
    let mut wire = Wire::connect(nodes.port(1)).expect("the node listens");
    nodes.process(3).signal(Signal::STOP);
    let message = vec![b'x'; 1 << 20];
    for _ in 0..100 {
        wait_for("the message is published", || {
            let reply = wire.ask(&[b"PUBLISH", b"nobody", &message]).expect("the node lives");
            (reply == Value::Integer(0)).then_some(())
        });
    }
    let used = || Some(status(nodes.port(1))?.used_memory);
    wait_for("the messages are gone", || used().filter(|bytes| *bytes < 64 << 20));
}
