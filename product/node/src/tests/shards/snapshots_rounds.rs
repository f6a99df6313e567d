//! Tests of when a node creates its own snapshots.

use std::collections::BTreeMap;

use flotilla_node_base::event::ConnId;
use flotilla_node_io::transport::codec::Snapshot;
use flotilla_node_shards::snapshots::STALLED_MICROS;
use flotilla_node_shards::snapshots::on_request::SnapshotAnswer;
use flotilla_node_shards::snapshots::receive::{KEPT_MICROS, Receiver};
use flotilla_raft::{Index, ReplicaId, SnapshotMeta, Term, Time};
use flotilla_shard::{ShardId, slot_of};

use crate::testing::Host;

const SHARDS: [ShardId; 2] = [ShardId(1), ShardId(2)];

const OPEN: Option<ConnId> = Some(ConnId(9));

/// Starts a node with two shards and writes to both.
fn host() -> Host {
    let mut host = Host::start(None, BTreeMap::new());
    for number in 0..16 {
        host.ask(&format!("SET key{number} value"));
        assert_eq!(host.take_answer(), "+OK\r\n");
    }
    host
}

/// The shards that have a snapshot.
fn made(host: &Host) -> Vec<ShardId> {
    SHARDS.into_iter().filter(|shard| !host.disk[shard].chunks.is_empty()).collect()
}

/// Lets a snapshot at `index` begin to arrive over `conn`; `None` for a broken connection.
fn begin_arrival(host: &mut Host, shard: ShardId, index: Index, conn: Option<ConnId>) {
    let meta = SnapshotMeta { index, term: Term(1), ..SnapshotMeta::default() };
    let (from_replica, to_replica) = (ReplicaId(2), ReplicaId(1));
    let (term, digest, number, chunk) = (Term(1), 9, 0, None);
    let first = Snapshot { shard, from_replica, to_replica, term, meta, digest, number, chunk };
    host.node.shards.snapshots.receiver.pretend(conn, &first, host.now.time);
}

#[test]
fn a_log_of_small_writes_counts_with_what_it_takes_on_disk() {
    let mut host = host();
    host.wait(1_000_000);
    assert_eq!(made(&host), [], "sixteen values are little");
    host.node.note_log_on_disk(2 << 20);
    host.wait(1_000_000);
    assert_eq!(made(&host), SHARDS, "but each may take blocks of its own");
}

#[test]
fn a_long_log_is_replaced_at_full_speed_once_writes_stop() {
    let mut host = host();
    let options = &mut host.node.facts.options;
    (options.snapshot_log_bytes, options.snapshot_write_bytes_per_second) = (1 << 30, 1);
    options.snapshot_part_bytes = 1;
    for megabytes in 300..305 {
        host.node.note_log_on_disk(megabytes << 20);
        host.wait(500_000);
    }
    let has_snapshot = |host: &Host| host.disk.values().any(|kept| !kept.chunks.is_empty());
    assert!(!host.node.shards.snapshots.creator.is_creating() && !has_snapshot(&host));
    host.wait(1_000_000);
    assert!(
        has_snapshot(&host) && host.node.shards.snapshots.schedule.shards().count() < SHARDS.len()
    );
}

#[test]
fn short_entries_with_much_work_make_snapshots_due() {
    let document = format!("JSON.SET {{k}}a $ [{}1]", "1,".repeat(8_000));
    let members = (0..1_000).map(|number| format!("1 {number}")).collect::<Vec<_>>().join(" ");
    let members = format!("ZADD {{k}}a {members}");
    let text = format!("SET {{k}}a {}", "v".repeat(60_000));
    for (value, command, times) in [
        (&document, "JSON.NUMINCRBY {k}a $[0] 1", 138),
        (&members, "ZUNIONSTORE {k}b 1 {k}a", 70),
        (&members, "SORT {k}a STORE {k}b", 70),
        (&members, "EVAL return#redis.call('ZUNION',1,KEYS[1]) 1 {k}a", 70),
        (&text, "COPY {k}a {k}b REPLACE", 1_170),
    ] {
        let mut host = host();
        for line in std::iter::once(value.as_str()).chain(std::iter::repeat_n(command, times)) {
            host.ask(line);
            let answer = host.take_answer();
            assert!(!answer.starts_with('-'), "{command}: {answer}");
            if !made(&host).is_empty() {
                break;
            }
        }
        host.wait(1_000_000);
        assert_eq!(made(&host), SHARDS, "{command}");
        let shards = &host.node.shards;
        let size =
            shards.snapshots.log.due_size(&host.node.facts, &shards.replicas, &shards.growth);
        assert!(size.is_none(), "{command}");
    }
}

/// The sender has died without closing its connection, and the log has brought the entries.
#[test]
fn a_node_is_ready_beside_a_snapshot_that_the_log_has_overtaken() {
    let mut host = host();
    begin_arrival(&mut host, SHARDS[0], Index(1_000), OPEN);
    assert!(!host.status().ready);
    begin_arrival(&mut host, SHARDS[0], Index(1), OPEN);
    assert!(host.status().ready);
}

/// Part of a snapshot has arrived when its connection breaks; then the replica catches up by the
/// log. No peer will send the rest, and the log grows.
#[test]
fn part_of_a_snapshot_that_the_log_has_overtaken_stands_in_the_way_for_a_moment_only() {
    let mut host = host();
    for shard in SHARDS {
        begin_arrival(&mut host, shard, Index(1), None);
    }
    host.node.note_log_on_disk(2 << 20);
    host.wait(STALLED_MICROS / 2);
    assert_eq!(made(&host), [], "the remaining chunks may still arrive");
    // The snapshot of shard 0 was due at the same time, and has been created.
    host.node.note_log_on_disk(4 << 20);
    host.wait(STALLED_MICROS);
    assert_eq!(made(&host), SHARDS);
    const { assert!(KEPT_MICROS > 2 * STALLED_MICROS, "a needed snapshot is kept longer") };
}

#[test]
fn a_full_log_grows_only_where_no_snapshot_would_free_space() {
    let mut host = host();
    let full = |host: &Host| SHARDS.map(|shard| host.node.shards.has_full_log(shard));
    host.node.shards.snapshots.schedule.set_not_before(Time::NEVER);
    let value = "v".repeat(1 << 20);
    for _ in 0..3 {
        host.ask(&format!("SET {{key}} {value}"));
        assert_eq!(host.take_answer(), "+OK\r\n");
    }
    assert_eq!(full(&host), [false; 2], "the log may grow while snapshots are paused");
    host.node.shards.snapshots.schedule.set_not_before(Time(0));
    let mut outputs = Vec::new();
    let write = host.node.end_turn(host.now, &mut outputs);
    let owner = host.node.facts.map.as_ref().and_then(|map| map.owner(slot_of(b"key")));
    assert_eq!(full(&host), SHARDS.map(|shard| Some(shard) == owner), "three times the limit");
    let owner = owner.expect("every slot has an owner");
    begin_arrival(&mut host, owner, Index(1), OPEN);
    assert_eq!(full(&host), [false; 2], "an incoming snapshot prevents compaction");
    host.node.shards.snapshots.receiver = Receiver::default();
    host.carry_out_all(outputs, write);
    host.wait(1_000_000);
    assert_eq!((made(&host), full(&host)), (SHARDS.to_vec(), [false; 2]));
}

/// Otherwise the log fills up during the pause, and a follower accepts no entries until it ends.
#[test]
fn a_pause_between_two_parts_ends_when_the_log_is_twice_as_long() {
    let mut host = host();
    let options = &mut host.node.facts.options;
    (options.snapshot_write_bytes_per_second, options.snapshot_part_bytes) = (1, 1);
    let due = options.snapshot_log_bytes;
    host.node.note_log_on_disk(due);
    host.wait(1_000_000);
    assert!(host.node.shards.snapshots.creator.is_creating(), "one byte a second takes long");
    assert_eq!(made(&host), []);
    host.node.note_log_on_disk(2 * due);
    host.wait(10_000);
    assert!(host.disk.values().any(|kept| !kept.chunks.is_empty()), "no snapshot was finished");
}

#[test]
fn before_its_replicas_live_a_node_with_a_long_log_waits_like_any_other() {
    let mut host = host();
    host.node.shards.replicas.clear();
    host.node.note_log_on_disk(64 << 20);
    host.wait(1_000_000);
    assert!(!host.node.shards.has_full_log(SHARDS[0]));
}

#[test]
fn a_backup_is_not_refused_for_a_snapshot_that_nobody_sends_on() {
    let mut host = host();
    let [shard, _] = SHARDS;
    begin_arrival(&mut host, shard, Index(1), None);
    let answer = host.node.request_snapshot(shard, Index(1));
    assert!(matches!(answer, SnapshotAnswer::NotNow(_)), "{answer:?}");
    host.wait(STALLED_MICROS);
    let answer = host.node.request_snapshot(shard, Index(1));
    assert!(matches!(answer, SnapshotAnswer::Underway), "{answer:?}");
}

#[test]
fn a_pause_ends_while_the_replacement_of_a_damaged_snapshot_can_not_begin() {
    let mut host = host();
    begin_arrival(&mut host, SHARDS[0], Index(1_000), OPEN);
    let shards = &mut host.node.shards;
    let replica = shards.replicas.get_mut(SHARDS[0]).expect("the node has all shards");
    replica.on_snapshot_damaged(replica.snapshot.index);
    shards.snapshots.schedule.pause_until(host.now.time);
    shards.walk_snapshot(&host.node.facts, &mut host.node.io, host.now);
    assert!(!shards.snapshots.creator.is_creating());
    assert!(shards.next_snapshot_slice_at() > host.now.time, "the node would spin");
}
