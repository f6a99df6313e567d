//! Tests of `clients::exec::packing` in a whole node.

use std::collections::BTreeMap;
use std::fmt::Write;

use flotilla_node_base::event::Event;
use flotilla_node_clients::exec::packing::TRANSACTION_MIN;

use crate::testing::{CLIENT, Host};

/// Sends lines, and returns the replies that follow those of `MULTI` and the queued commands.
fn executed(host: &mut Host, lines: &str) -> String {
    host.take_answer();
    host.tell(Event::Received { conn: CLIENT, bytes: lines.as_bytes() });
    // A shard defers a long call to its next entry.
    host.wait(30_000);
    let answer = host.take_answer();
    answer.rsplit("+QUEUED\r\n").next().unwrap_or_default().to_owned()
}

#[test]
fn a_large_transaction_has_few_requests_and_the_replies_of_its_commands() {
    let (mut writes, mut reads) = (String::new(), String::new());
    for number in 0..TRANSACTION_MIN / 2 {
        let key = format!("k{}", number % 100);
        writeln!(writes, "INCR {key}\nGET {key}\nLPUSH {key} x").expect("a string grows");
        writeln!(reads, "GET {key}\nTTL {key}").expect("a string grows");
        if number == 200 {
            writes.push_str("PING\nMSET k1 7 k2 8\nSELECT 1\n");
        }
    }
    let renames = format!("{writes}RENAME k1 other\nGET other\n");
    for shards in [1, 3] {
        let [mut packed, mut single] =
            [(); 2].map(|()| Host::with_shards(shards, None, BTreeMap::new()));
        for lines in [&writes, &reads, &renames] {
            let expected =
                format!("*{}\r\n{}", lines.lines().count(), executed(&mut single, lines));
            let before = packed.node.requests.last_seq();
            assert_eq!(executed(&mut packed, &format!("MULTI\n{lines}EXEC\n")), expected);
            let requests = packed.node.requests.last_seq() - before;
            assert!(requests < 30 || *lines == renames, "{requests} requests");
        }
    }
}

#[test]
fn a_client_cannot_send_a_pack() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    assert!(executed(&mut host, "FLOTILLA pack k x\n").starts_with("-ERR unknown subcommand"));
}
