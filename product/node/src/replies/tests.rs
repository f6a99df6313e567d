//! The ways in which a write ends, on a node whose disk waits for the test.

use std::cell::RefCell;
use std::collections::BTreeMap;

use flotilla_node_base::event::{Event, WriteBatch};
use flotilla_node_io::transport::codec::RefusalReason;

use super::*;
use crate::testing::{CLIENT, Host};

const SHARD: ShardId = ShardId(1);
/// The epoch of a queue that has not restarted since its first request.
const FIRST_EPOCH: u64 = 1;

thread_local! {
    /// The requests whose replies the probe has seen on their way to a client.
    static DELIVERED: RefCell<Vec<RequestId>> = const { RefCell::new(Vec::new()) };
}

/// A client's `INCR` that the leader has received, but can't commit yet.
struct PendingWrite {
    host: Host,
    seq: u64,
    /// The disk write that the commit waits for.
    batch: Option<WriteBatch>,
}

impl PendingWrite {
    fn send() -> Self {
        let mut host = Host::with_shards(1, None, BTreeMap::new());
        host.ask("SET k 0");
        assert_eq!(host.take_answer(), "+OK\r\n");
        probe::install(Some(on_step));
        DELIVERED.take();
        host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: b"INCR k\r\n" });
        let batch = turn_without_disk(&mut host);
        let seq = host.node.requests.last_seq();
        assert!(host.node.requests.owner_of_write(SHARD, seq).is_some());
        Self { host, seq, batch }
    }

    /// Ends the attempt without a reply, which makes the write uncertain.
    fn lose_leader(&mut self) {
        let node = &mut self.host.node;
        node.requests.on_peer_lost(node.facts.me, self.host.now.time);
    }

    fn answer(&mut self, answer: &ShardAnswer) {
        self.host.node.on_answer(SHARD, answer, &[], self.host.now);
    }

    fn time_out(&mut self) {
        let time = self.host.node.facts.request_deadline();
        self.host.node.expire_requests(Now { time, ..self.host.now });
    }

    /// Completes the disk write, and returns the bytes that the client gets.
    fn commit(&mut self) -> String {
        self.host.carry_out_all(Vec::new(), self.batch.take());
        self.host.tell(Event::Wake);
        self.host.take_answer()
    }
}

fn on_step(_: ShardId, step: Step<'_>) {
    if let Step::Delivered(delivery) = step {
        DELIVERED.with_borrow_mut(|requests| requests.push(delivery.request));
    }
}

/// Runs a turn, and returns its disk write instead of completing that write.
fn turn_without_disk(host: &mut Host) -> Option<WriteBatch> {
    let mut outputs = Vec::new();
    let batch = host.node.end_turn(host.now, &mut outputs);
    host.carry_out_all(outputs, None);
    batch
}

#[test]
fn certain_write_is_answered_and_shown_to_the_probe() {
    let mut write = PendingWrite::send();
    assert_eq!(write.commit(), ":1\r\n");
    assert_eq!(DELIVERED.take(), [RequestId::Write(write.seq)]);
}

#[test]
fn uncertain_write_is_answered_once_and_hidden_from_the_probe() {
    let mut write = PendingWrite::send();
    write.lose_leader();
    assert_eq!(write.commit(), ":1\r\n");
    assert!(DELIVERED.take().is_empty());
    write.host.ask("GET k");
    assert_eq!(write.host.take_answer(), "$1\r\n1\r\n");
}

#[test]
fn reply_after_the_timeout_is_dropped() {
    let mut write = PendingWrite::send();
    write.time_out();
    let answer = write.commit();
    assert!(answer.starts_with("-UNCERTAIN "), "{answer}");
    assert_eq!(answer.lines().count(), 1, "{answer}");
    assert!(DELIVERED.take().is_empty());
}

#[test]
fn only_a_write_before_the_refused_ones_times_out_as_uncertain() {
    for (accepted_writes, error) in [(0, "-CLUSTERDOWN "), (1, "-UNCERTAIN ")] {
        let mut write = PendingWrite::send();
        let from_seq = write.seq + accepted_writes;
        let reason = RefusalReason::NotLeader;
        write.answer(&ShardAnswer::Refused { epoch: FIRST_EPOCH, from_seq, reason });
        write.time_out();
        turn_without_disk(&mut write.host);
        let answer = write.host.take_answer();
        assert!(answer.starts_with(error), "{answer}");
    }
}

#[test]
fn write_for_moved_keys_is_planned_again_even_if_uncertain() {
    for is_uncertain in [false, true] {
        let mut write = PendingWrite::send();
        if is_uncertain {
            write.lose_leader();
        }
        write.answer(&ShardAnswer::NotOwner { epoch: FIRST_EPOCH, seq: write.seq });
        assert!(write.host.node.requests.owner_of_write(SHARD, write.seq).is_none());
        turn_without_disk(&mut write.host);
        assert_eq!(write.host.take_answer(), "", "the client gets no error");
        assert!(DELIVERED.take().is_empty());
    }
}
