//! Reads at a follower, from a request queue and the replica of a whole node.

use flotilla_kv::ArgsBuf;
use flotilla_kv::entry::Origin;
use flotilla_node_base::event::ConnId;
use flotilla_node_requests::queue::RequestQueue;
use flotilla_node_requests::queue::pending::{Read, Submission};
use flotilla_node_requests::{ReplyTo, RequestKind};
use flotilla_node_shards::read_index::ReadIndex;
use flotilla_node_shards::replies::Replies;
use flotilla_raft::Time;
use flotilla_shard::NodeId;

use crate::testing::Host;

const CLIENT: ReplyTo = ReplyTo::Client { conn: ConnId(1), place: 99 };
const DEADLINE: Time = Time(5_000_000);

/// A `GET` that may follow the write `after_seq` of its client.
fn get(key: &[u8], generation: u32, after_seq: u64) -> Read {
    Read {
        slot: flotilla_shard::slot_of(key).0,
        generation,
        joined: false,
        after_seq,
        is_alone: false,
        args: ArgsBuf::from_slices(&[b"GET", key]),
        reply_to: CLIENT,
        deadline: DEADLINE,
    }
}

/// A queue that has sent the writes 1 and 2 to a leader on another node.
fn started() -> RequestQueue {
    let mut queue = RequestQueue::new(1 << 20);
    queue.set_target(Some((1, NodeId(2))), Time(0));
    for seq in [1, 2] {
        let (slot, args) =
            (flotilla_shard::slot_of(b"k").0, ArgsBuf::from_slices(&[b"INCR", b"k"]));
        queue.push_write(
            seq,
            0,
            RequestKind::Write,
            Submission::single(slot, args, CLIENT, DEADLINE),
        );
    }
    let origin = Origin { node: 1, incarnation: 1, nonce: 7, lane: 0 };
    assert!(queue.next_batch(origin, 0, Time(0)).is_some());
    queue
}

/// A queue that keeps the reads 1 and 3 for a replica, and has asked for the read indexes 2 and 4.
fn keeping_two_reads() -> (Host, RequestQueue) {
    let (mut host, mut queue) = (Host::with_shards(1, None, [].into()), started());
    host.wait(100_000);
    host.node.facts.options.follower_read_bytes = 0;
    let map = host.node.facts.map.as_ref().expect("the node is founded");
    for request in [2, 4] {
        queue.push_read(get(b"k", map.generation(flotilla_shard::ShardId(1)), 0));
        assert_eq!(served_and_sent(&host, &mut queue), (0, vec![request]));
    }
    (host, queue)
}

/// The number of reads that the host's replica serves, and the ids that go to the leader.
fn served_and_sent(host: &Host, queue: &mut RequestQueue) -> (usize, Vec<u64>) {
    let (mut replies, mut sent) = (Replies::default(), Vec::new());
    let replica = host.node.shards.replicas.get(flotilla_shard::ShardId(1));
    queue.read_at_follower(&host.node.facts, &host.node.io, replica, &mut replies);
    queue.send_reads(host.now.time, |_, read| sent.push(read.id));
    (replies.items.len(), sent)
}

#[test]
fn a_read_index_serves_only_the_reads_before_its_request() {
    let (host, mut queue) = keeping_two_reads();
    let (index, mut reply) = (flotilla_raft::Index(1), Vec::new());
    ReadIndex { index, clock_ms: 0, has_blocked_clients: false }.encode(&mut reply);
    for request in [2, 4] {
        queue.on_read_index(request, &reply);
        assert_eq!(served_and_sent(&host, &mut queue), (1, Vec::new()));
    }
}

#[test]
fn a_follower_forwards_the_read_of_a_key_that_has_expired_by_the_leaders_clock() {
    let (mut host, mut queue) = keeping_two_reads();
    host.ask("SET k v EX 100");
    host.wait(100_000);
    let (index, mut reply) = (flotilla_raft::Index(1), Vec::new());
    let clock_ms = host.now.wall_ms + 200_000;
    ReadIndex { index, clock_ms, has_blocked_clients: false }.encode(&mut reply);
    queue.on_read_index(2, &reply);
    assert_eq!(served_and_sent(&host, &mut queue), (0, vec![1, 3]));
}

#[test]
fn a_follower_serves_all_parts_of_a_read_or_none() {
    let (mut host, mut queue) = keeping_two_reads();
    host.ask("RPUSH list x");
    host.wait(100_000);
    let generation = queue.reads.get(1).expect("the read is kept").generation;
    for (key, joined) in [(&b"k"[..], true), (b"list", false)] {
        queue.push_read(Read { joined, ..get(key, generation, 0) });
    }
    assert_eq!(served_and_sent(&host, &mut queue), (0, vec![7]));
    let (index, mut reply) = (flotilla_raft::Index(1), Vec::new());
    ReadIndex { index, clock_ms: 0, has_blocked_clients: false }.encode(&mut reply);
    for request in [2, 4, 7] {
        queue.on_read_index(request, &reply);
    }
    assert_eq!(served_and_sent(&host, &mut queue), (2, vec![5, 6]));
}

#[test]
fn a_forwarded_read_goes_behind_the_kept_reads() {
    let (host, mut queue) = keeping_two_reads();
    queue.push_read(get(b"k", 0, 2));
    assert_eq!(served_and_sent(&host, &mut queue), (0, vec![1, 3, 5]));
}
