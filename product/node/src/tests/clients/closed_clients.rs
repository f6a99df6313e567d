//! Tests of `clients::connection::closed_clients` in a whole node.

use flotilla_node_base::event::{ConnId, Event};

use super::over_shards::{host, key};
use super::pipelines::{ask_other, stall};
use crate::testing::{CLIENT, Host};

/// Sends lines and closes the sending side at once, as `nc` does.
fn send_and_close(host: &mut Host, lines: &str) {
    host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: lines.as_bytes() });
    host.tell(Event::Ended { conn: CLIENT });
}

fn codes(host: &mut Host) -> Vec<String> {
    let replies = host.take_answer();
    replies.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

#[test]
fn writes_of_a_client_that_closes_at_once_run_on_a_calm_node() {
    let mut host = host();
    let [first, second] = [1, 2].map(|shard| key(&host, "k", shard));
    let script = format!("EVAL return(redis.call(ARGV[1],KEYS[2])) 2 {first} {second} INCR");
    send_and_close(&mut host, &format!("SET {first} 1\nMSET {first} 1 {second} 1\n{script}\n"));
    host.wait(30_000);
    assert_eq!(codes(&mut host), ["+OK", "+OK", ":2"]);
    assert_eq!(host.closed, [CLIENT]);
}

#[test]
fn writes_that_a_stalled_node_finds_before_a_close_get_an_error() {
    let mut host = host();
    host.may_warn = true;
    host.now.time = host.now.time + 2_000_000;
    // An IO thread reports the close a turn after the request.
    host.tell(Event::Received { conn: CLIENT, bytes: b"SET k 1\nEXISTS k\n" });
    host.tell(Event::Ended { conn: CLIENT });
    host.wait(30_000);
    assert_eq!(codes(&mut host), ["-UNAVAILABLE", ":0"]);
}

#[test]
fn commit_that_has_waited_is_withdrawn_and_spares_the_other_clients_of_its_batch() {
    let mut host = host();
    let [locked, own, last] = [1, 2, 3].map(|shard| key(&host, "k", shard));
    let [first, patient] = [3, 4].map(ConnId);
    // The first transaction holds up the next two, which then share a commit.
    stall(&mut host, 1, 1_000_000);
    host.ask_as(first, &format!("MSET {locked} 1 {own} 1 {last} 1"));
    host.ask_as(patient, &format!("MSET {locked} 2 {own} 2 {last} 2"));
    send_and_close(&mut host, &format!("MSET {locked} 3 {own} 3 {last} 3\n"));
    host.wait(1_200_000);
    assert_eq!(codes(&mut host), ["-UNAVAILABLE"]);
    assert_eq!(host.take_answer_of(patient), "+OK\r\n");
    let values = ask_other(&mut host, &format!("MGET {locked} {own} {last}"));
    assert_eq!(values, "*3\r\n$1\r\n2\r\n$1\r\n2\r\n$1\r\n2\r\n");
}
