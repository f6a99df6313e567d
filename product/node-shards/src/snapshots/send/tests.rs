//! Tests of the window and the timeouts of a transfer.

use super::*;

const TO: (ShardId, ReplicaId) = (ShardId(1), ReplicaId(2));

const OTHER: (ShardId, ReplicaId) = (ShardId(1), ReplicaId(3));

fn sending() -> Sending {
    let mut sending =
        Sending::new(ConnId(1), ReplicaId(1), Term(1), SnapshotMeta::default(), Time(0));
    sending.on_linked();
    sending
}

const CHUNK: SnapshotChunk = SnapshotChunk { slots: None, content: Vec::new() };

/// Reads and sends as many chunks as the window allows.
fn send_all(sending: &mut Sending) {
    while sending.has_room() {
        sending.next_read += 1;
        sending.send(Some(&CHUNK), Time(0));
    }
}

#[test]
fn only_an_answer_that_is_owed_can_be_late() {
    let mut sending =
        Sending::new(ConnId(1), ReplicaId(1), Term(1), SnapshotMeta::default(), Time(5));
    assert_eq!(sending.late_at(10), Time(15), "the other side's hello");
    sending.on_linked();
    assert_eq!(sending.late_at(10), Time::NEVER, "the chunk is still being read");
    sending.send(Some(&CHUNK), Time(20));
    assert_eq!(sending.late_at(10), Time(30));
    sending.answered(1, Time(21));
    assert_eq!(sending.late_at(10), Time::NEVER);
    sending.send(Some(&CHUNK), Time(40));
    sending.send(None, Time(45));
    assert_eq!(sending.late_at(10), Time(50), "since the oldest unanswered chunk");
    sending.answered(2, Time(48));
    assert_eq!(sending.late_at(10), Time(58), "the end marker is unanswered");
    let content = vec![0; 2 * SLOWEST_WIRE as usize];
    sending.send(Some(&SnapshotChunk { slots: None, content }), Time(60));
    assert_eq!(sending.late_at(10), Time(58 + 2_000_000), "a large chunk takes its time");
}

#[test]
fn the_first_chunk_goes_alone_and_then_a_window() {
    let mut sending = sending();
    send_all(&mut sending);
    assert_eq!(sending.sent, 1, "the resume position is not known yet");
    sending.answered(1, Time(0));
    send_all(&mut sending);
    assert_eq!(sending.sent, 1 + WINDOW_CHUNKS);
    sending.answered(3, Time(0));
    send_all(&mut sending);
    assert_eq!(sending.sent, 3 + WINDOW_CHUNKS);
}

/// Two receivers are at the same chunk of one file, and one of them has not asked for it yet.
#[test]
fn a_chunk_goes_to_those_who_asked_for_it() {
    let mut sender = Sender::default();
    for key in [TO, OTHER] {
        sender.sending.insert(key, sending());
    }
    let senders_of = |sender: &Sender| sender.senders_of(TO.0, Index(0), 0);
    let asks = |sender: &mut Sender, key| {
        sender.sending.get_mut(&key).expect("the transfer exists").next_read = 1;
    };
    asks(&mut sender, TO);
    assert_eq!(senders_of(&sender), [TO], "the other receiver would get it twice");
    asks(&mut sender, OTHER);
    assert_eq!(senders_of(&sender), [TO, OTHER], "one read is enough for both");
    sender.sending.get_mut(&TO).expect("the transfer exists").send(Some(&CHUNK), Time(0));
    assert_eq!(senders_of(&sender), [OTHER], "the first receiver has the chunk");
}

#[test]
fn what_the_receiver_has_is_not_sent_again() {
    let mut sending = sending();
    send_all(&mut sending);
    sending.answered(40, Time(0));
    send_all(&mut sending);
    assert_eq!((sending.sent, sending.next_read), (40 + WINDOW_CHUNKS, 40 + WINDOW_CHUNKS));
    // An answer that names a chunk that was never sent changes nothing.
    sending.answered(1_000, Time(0));
    assert_eq!(sending.acked, 40 + WINDOW_CHUNKS);
}

#[test]
fn snapshot_is_not_awaited_once_the_core_stops_asking() {
    let shard = ShardId(1);
    let sender = Sender { awaited: Some((shard, Time(0))), ..Sender::default() };
    assert!(sender.is_awaited(shard, Time(STALLED_MICROS - 1)));
    assert!(!sender.is_awaited(shard, Time(STALLED_MICROS)));
}
