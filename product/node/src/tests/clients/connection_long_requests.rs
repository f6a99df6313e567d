//! Tests of `clients::connection::long_requests` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event, Output, PortKind};
use flotilla_node_clients::connection::long_requests::BUDGET_BYTES;

use crate::testing::Host;

const VALUE: usize = 8 << 20;
const CLIENTS: u64 = 64;

/// A client with bytes left to send.
struct Sender {
    conn: ConnId,
    left: usize,
    paused: bool,
}

/// All clients send a long value concurrently, piece by piece, while they are not paused.
#[test]
#[ignore = "slow"]
fn many_long_values_are_read_a_few_at_a_time_and_all_to_the_end() {
    let mut host = Host::start(None, BTreeMap::new());
    let head = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${VALUE}\r\n");
    let mut senders = Vec::new();
    for number in 10..10 + CLIENTS {
        let conn = ConnId(number);
        let (remote, local) = ("127.0.0.1:5".to_owned(), "127.0.0.1:7001".to_owned());
        host.tell(Event::Accepted { conn, port_kind: PortKind::Plain, remote, local });
        host.tell(Event::Received { conn, bytes: head.as_bytes() });
        senders.push(Sender { conn, left: VALUE + 2, paused: false });
    }
    let piece = vec![b'x'; 256 << 10];
    let mut most = 0;
    for _ in 0..10_000 {
        for sender in senders.iter_mut().filter(|sender| sender.left > 0 && !sender.paused) {
            let count = piece.len().min(sender.left);
            sender.left -= count;
            let mut bytes = piece[..count].to_vec();
            if sender.left == 0 {
                bytes.truncate(count - 2);
                bytes.extend_from_slice(b"\r\n");
            }
            host.node.handle(host.now, Event::Received { conn: sender.conn, bytes: &bytes });
        }
        let mut outputs = Vec::new();
        let write = host.node.end_turn(host.now, &mut outputs);
        for output in &outputs {
            let (conn, paused) = match output {
                Output::Pause { conn } => (conn, true),
                Output::Resume { conn } => (conn, false),
                _ => continue,
            };
            let sender = senders.iter_mut().find(|sender| sender.conn == *conn);
            sender.expect("a known sender").paused = paused;
        }
        most = most.max(host.node.clients.connections.long_requests.bytes);
        host.carry_out_all(outputs, write);
        if senders.iter().all(|sender| sender.left == 0) {
            break;
        }
    }
    assert!(senders.iter().all(|sender| sender.left == 0), "every client finishes sending");
    assert!(most <= 2 * BUDGET_BYTES, "{most}");
    host.wait(1_000_000);
    assert_eq!(host.sent.len(), CLIENTS as usize, "every client is answered");
    let requests = &host.node.clients.connections.long_requests;
    assert_eq!((requests.bytes, requests.reading, requests.resumed), (0, 0, 0));
}
