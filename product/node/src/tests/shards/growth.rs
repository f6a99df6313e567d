//! Tests of the commands refused for lack of capacity, and of the snapshots that free space.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, DiskSpace, Event, MemoryUse};
use flotilla_node_io::transport::codec::{Capacities, Capacity, Purpose};
use flotilla_node_io::transport::peers::{Peer, SILENT_MICROS};
use flotilla_node_shards::cache::Cache;
use flotilla_node_shards::growth::{
    Growth, GrowthDecision, ROOM_BYTES_MIN, SNAPSHOT_BYTES_MIN, Shortage, capacity_of,
    decide_growth, growth_bytes_left, report_of, snapshot_reserve,
};
use flotilla_node_shards::replica::Replica;
use flotilla_node_shards::replicas::Replicas;
use flotilla_shard::NodeId;

use crate::testing::Host;

const MIB: u64 = 1 << 20;

fn host() -> Host {
    let mut host = Host::start(None, BTreeMap::new());
    host.may_warn = true;
    host.take_answer();
    host
}

/// A measurement of a 1 GiB disk with `free_bytes` free.
fn disk(free_bytes: u64) -> Event<'static> {
    Event::Disk(DiskSpace {
        total_bytes: 1 << 30,
        free_bytes,
        segment_bytes: MIB,
        ready_bytes: 2 * MIB,
        ..DiskSpace::default()
    })
}

fn memory(used_bytes: u64) -> Event<'static> {
    Event::Memory(MemoryUse { used_bytes, max_bytes: 1 << 30, ..MemoryUse::default() })
}

fn answer(host: &mut Host, command: &str) -> String {
    host.ask(command);
    host.take_answer()
}

#[test]
fn without_capacity_growth_is_refused_and_deletes_work() {
    let mut host = host();
    for (full, error) in [
        (disk(3 * MIB), "-MISCONF the disk of node 1 "),
        (
            Event::Memory(MemoryUse { used_bytes: MIB, max_bytes: 1, ..MemoryUse::default() }),
            "-OOM command not allowed when used memory > 'maxmemory'.\r\n",
        ),
    ] {
        for key in ["a", "b", "c", "d"] {
            assert_eq!(answer(&mut host, &format!("SET {key} 1")), "+OK\r\n");
        }
        assert_eq!(answer(&mut host, "JSON.SET j $ [1,2]"), "+OK\r\n");
        host.tell(full);
        for command in [
            "SET a 2",
            "MSET a 2 b 2 c 2",
            "INCR a",
            "APPEND new 1",
            "GETSET a 2",
            "JSON.SET j $ 1",
            "JSON.ARRAPPEND j $ 3",
        ] {
            let said = answer(&mut host, command);
            assert!(said.starts_with(error), "{command}: {said}");
        }
        assert_eq!(answer(&mut host, "MGET a b c"), "*3\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n1\r\n");
        for (command, reply) in [
            ("DEL a", ":1\r\n"),
            ("JSON.DEL j $[0]", ":1\r\n"),
            ("JSON.ARRPOP j", "$1\r\n2\r\n"),
            ("UNLINK b", ":1\r\n"),
            ("EXPIRE c 100", ":1\r\n"),
            ("GETDEL c", "$1\r\n1\r\n"),
            ("FLUSHALL", "+OK\r\n"),
            ("DBSIZE", ":0\r\n"),
        ] {
            assert_eq!(answer(&mut host, command), reply, "{command}");
        }
        host.tell(disk(1 << 30));
        host.tell(memory(0));
    }
    assert_eq!(answer(&mut host, "SET a 2"), "+OK\r\n");
}

#[test]
fn shortage_of_disk_is_described_by_its_cause() {
    let Event::Disk(ample) = disk(1 << 29) else { unreachable!("a measurement") };
    let sizeless = DiskSpace { total_bytes: 0, free_bytes: DiskSpace::UNKNOWN_FREE_BYTES, ..ample };
    let full = |disk| DiskSpace { is_full: true, ..disk };
    for (measured, cause, reply) in [
        (sizeless.clone(), None, "+OK"),
        (full(sizeless), Some("does not tell its free space"), "-MISCONF"),
        (DiskSpace { free_inodes: Some(50), ..ample }, Some("short of inodes: 50"), "+OK"),
        (full(DiskSpace { free_inodes: Some(0), ..ample }), Some("short of inodes"), "-MISCONF"),
        (full(ample), Some("although 512 MiB are free"), "-MISCONF"),
    ] {
        let mut host = host();
        host.tell(Event::Disk(measured.clone()));
        assert!(answer(&mut host, "SET a 1").starts_with(reply), "{measured:?}");
        let shortages = host.status().shortages;
        let is_described =
            cause.map_or(shortages.is_empty(), |cause| shortages.concat().contains(cause));
        assert!(is_described, "{measured:?}: {shortages:?}");
    }
}

#[test]
fn answers_keep_their_order_where_one_is_refused() {
    let mut host = host();
    host.tell(disk(0));
    let bytes = b"DEL a\r\nSET a 1\r\nGET a\r\nPING\r\n";
    host.tell(Event::Received { conn: crate::testing::CLIENT, bytes });
    let said = host.take_answer();
    assert!(
        said.starts_with(":0\r\n-MISCONF ") && said.ends_with("\r\n$-1\r\n+PONG\r\n"),
        "{said}"
    );
}

/// Snapshots are normally due when the log is half the data size, which may be all free space.
#[test]
fn low_capacity_makes_snapshots_due_earlier() {
    let mut host = host();
    let made = |host: &Host| host.disk.values().any(|kept| !kept.chunks.is_empty());
    answer(&mut host, &format!("SET key {}", "x".repeat(100_000)));
    host.tell(disk(1 << 30));
    host.wait(500_000);
    assert!(!made(&host), "a tenth of the snapshot threshold");
    host.tell(disk(0));
    host.wait(500_000);
    assert!(made(&host));
}

/// One short entry deletes everything, while the previous snapshot still holds all the data.
#[test]
fn on_a_full_disk_a_delete_is_followed_by_a_snapshot() {
    let mut host = host();
    answer(&mut host, &format!("SET key {}", "x".repeat(2 << 20)));
    host.wait(1_000_000);
    let stored = |host: &Host| -> usize {
        let chunks = host.disk.values().flat_map(|kept| &kept.chunks);
        chunks.map(|chunk| chunk.content.len()).sum()
    };
    assert!(stored(&host) > 2 << 20);
    host.tell(disk(0));
    host.wait(1_000_000);
    assert_eq!(answer(&mut host, "DEL key"), ":1\r\n");
    host.wait(1_000_000);
    assert!(stored(&host) < 10_000, "{}", stored(&host));
    assert!(host.node.deadline() > host.now.time + 1_000, "the node is idle afterwards");
}

#[test]
fn a_disk_that_others_can_do_without_bars_nobody_and_memory_always_does() {
    let capacities = |disk, memory| Some(Capacities { disk, memory });
    let ample = capacities(Capacity::Ample, Capacity::Ample);
    let tight = capacities(Capacity::Tight, Capacity::Ample);
    let full = capacities(Capacity::Full, Capacity::Ample);
    let told =
        |capacities: [Option<Capacities>; 3]| decide_growth((1..).map(NodeId).zip(capacities));
    let short = GrowthDecision::Short(Shortage::Disk(NodeId(2)));
    assert_eq!(told([ample, tight, tight]), GrowthDecision::Grows);
    assert_eq!(told([ample, full, ample]), GrowthDecision::GrowsWithout);
    assert_eq!(told([ample, full, tight]), short, "the next disk is full soon");
    assert_eq!(told([ample, full, None]), short, "no majority is known to have space");
    assert_eq!(told([None, None, ample]), GrowthDecision::Grows);
    let out_of_memory = capacities(Capacity::Ample, Capacity::Full);
    assert_eq!(told([ample, ample, out_of_memory]), GrowthDecision::Short(Shortage::Memory));
}

#[test]
fn capacity_levels_have_hysteresis() {
    let steps = [
        (1_000, Capacity::Ample),
        (100, Capacity::Tight),
        (0, Capacity::Full),
        (3, Capacity::Full),
    ];
    let back = [(4, Capacity::Tight), (120, Capacity::Tight), (126, Capacity::Ample)];
    let mut room = Capacity::Ample;
    for (left, expected) in steps.into_iter().chain(back) {
        room = capacity_of(room, left, 100);
        assert_eq!(room, expected, "{left}");
    }
}

#[test]
fn a_full_node_repeats_its_report_until_it_has_room() {
    let mut host = host();
    for (used_bytes, repeats) in [(1 << 30, true), (0, false)] {
        host.tell(memory(used_bytes));
        let before = host.node.io.announcement.generation;
        host.wait(SILENT_MICROS / 2);
        assert_eq!(host.node.io.announcement.generation > before, repeats);
    }
}

#[test]
fn the_report_of_a_full_peer_ends_when_the_peer_falls_silent() {
    let Host { node, now, .. } = host();
    let mut peer = Peer::new(String::new(), true);
    peer.on_up(
        ConnId(9),
        node.cluster.hello(&node.facts, &node.io, (node.facts.me, Purpose::Main), now),
    );
    (peer.heard_at, peer.capacities.memory) = (now.time, Capacity::Full);
    peer.announcement_received = 1;
    let counts = |peer: &Peer, micros| report_of(peer, now.time + micros).is_some();
    assert!(counts(&peer, SILENT_MICROS - 1) && !counts(&peer, SILENT_MICROS));
}

#[test]
fn the_report_of_a_full_peer_ends_with_its_link() {
    let Host { node, now, .. } = host();
    let hello = || node.cluster.hello(&node.facts, &node.io, (node.facts.me, Purpose::Main), now);
    let full_disk = Capacities { disk: Capacity::Full, memory: Capacity::Ample };
    let full_memory = Capacities { disk: Capacity::Ample, memory: Capacity::Full };
    for capacities in [full_disk, full_memory] {
        let mut peer = Peer::new(String::new(), true);
        peer.on_up(ConnId(9), hello());
        peer.heard_at = now.time;
        peer.announcement_received = 1;
        peer.capacities = capacities;
        assert_eq!(report_of(&peer, now.time), Some(capacities));
        peer.on_down(now.time);
        peer.on_up(ConnId(10), hello());
        assert_eq!(report_of(&peer, now.time), None);
    }
}

/// Pipelines 100 requests that each copy a value of 1 MB, at a limit of 16 MiB that no further
/// measurement follows. Returns the replies, and the number of copies that exist afterwards.
fn flood_with_copies(request: &str) -> (String, u64) {
    let mut host = host();
    host.tell(Event::Memory(MemoryUse { max_bytes: 16 * MIB, ..MemoryUse::default() }));
    answer(&mut host, "SETRANGE {k} 999999 x");
    // The node learns that its client's replies are short, and so pipelines deeply.
    (0..40).for_each(|_| host.ask("SET n 0"));
    host.take_answer();
    let requests = (0..100).map(|number| request.replace('#', &number.to_string()));
    let pipeline = requests.collect::<String>();
    host.tell(Event::Received { conn: crate::testing::CLIENT, bytes: pipeline.as_bytes() });
    host.wait(1_000_000);
    let replies = host.take_answer();
    let keys = answer(&mut host, "DBSIZE");
    (replies, keys.trim_matches([':', '\r', '\n']).parse::<u64>().expect("a count") - 2)
}

#[test]
fn pipeline_of_copies_stops_near_the_memory_limit() {
    for (request, refusal) in [
        ("COPY {k} {k}#\r\n", "-OOM command not allowed"),
        ("MULTI\r\nCOPY {k} {k}#\r\nEXEC\r\n", "-EXECABORT Transaction discarded because of: OOM"),
        ("EVAL \"return redis.call('COPY',KEYS[1],KEYS[2])\" 2 {k} {k}#\r\n", "-OOM command not"),
    ] {
        let (replies, copies) = flood_with_copies(request);
        assert!((15..24).contains(&copies), "{request}: {copies} copies");
        assert_eq!(replies.matches(":1\r\n").count() as u64, copies, "{request}");
        assert_eq!(replies.matches(refusal).count() as u64, 100 - copies, "{request}: {replies}");
    }
}

/// A disk of 1,000 MiB with an empty log. A node keeps 4 MiB of it: 2 for the ready segments, and 2
/// for deletes.
fn space(free_bytes: u64) -> DiskSpace {
    DiskSpace {
        place: 7,
        total_bytes: 1000 * MIB,
        free_bytes,
        segment_bytes: MIB,
        ready_bytes: 2 * MIB,
        ..DiskSpace::default()
    }
}

#[test]
fn log_budget_is_a_quarter_of_the_nodes_share_of_the_space_left() {
    let Host { mut node, .. } = host();
    let replicas = Replicas::default();
    let mut growth = Growth::default();
    growth.after_measurement(&mut node.io, &replicas);
    assert_eq!(growth.log_budget(), None);

    growth.on_disk_space(&node.io, &replicas, space(504 * MIB));
    growth.after_measurement(&mut node.io, &replicas);
    assert_eq!(growth.log_budget(), Some(125 * MIB));

    // Only the first peer shares the file system. Two nodes keep 8 MiB, and share the other 496.
    for (id, place) in [(2, 7), (3, 8)] {
        let mut peer = Peer::new(String::new(), true);
        peer.place = place;
        node.io.peers.map.insert(NodeId(id), peer);
    }
    growth.after_measurement(&mut node.io, &replicas);
    assert_eq!(growth.log_budget(), Some(62 * MIB));
    assert_eq!(growth.reserved_disk_bytes(&node.io, &replicas), 4 * MIB);
}

#[test]
fn large_segments_reserve_at_most_a_32nd_of_the_disk_for_deletes() {
    let Host { node, .. } = host();
    let disk = DiskSpace { total_bytes: 320 * MIB, segment_bytes: 64 * MIB, ..space(112 * MIB) };
    assert_eq!(growth_bytes_left(&node.io, &Replicas::default(), &disk), 100 * MIB);
}

#[test]
fn snapshot_reserve_follows_the_log_up_to_the_size_of_the_tables() {
    let mut host = host();
    answer(&mut host, &format!("SET key {}", "x".repeat(80_000)));
    let replicas = &host.node.shards.replicas;
    let tables: u64 = replicas.values().filter_map(Replica::known_bytes).sum();
    let reserve = |log_bytes| {
        snapshot_reserve(replicas, &DiskSpace { log_bytes, snapshot_bytes: 500, ..space(0) })
    };
    assert_eq!(reserve(1000), 2 * MIB + 1500);
    assert_eq!(reserve(100 * MIB), 2 * MIB + tables * 9 / 8 + SNAPSHOT_BYTES_MIN);
}

#[test]
fn disk_and_memory_are_tight_with_a_tenth_left() {
    let Host { node, .. } = host();
    for (spare_bytes, level) in [(1, Capacity::Ample), (0, Capacity::Tight)] {
        let mut growth = Growth { data_bytes: 900 * MIB - spare_bytes, ..Growth::default() };
        growth.on_memory_use(MemoryUse { max_bytes: 1000 * MIB, ..MemoryUse::default() }, false);
        growth.on_disk_space(&node.io, &Replicas::default(), space(104 * MIB + spare_bytes));
        assert_eq!(growth.own(), Capacities { disk: level, memory: level });
    }
}

#[test]
fn batches_of_all_replicas_of_the_process_share_a_quarter_of_the_free_memory() {
    let Host { node, .. } = host();
    let replicas = &node.shards.replicas;
    let memory = MemoryUse { max_bytes: 64 << 30, other_nodes: 2, ..MemoryUse::default() };
    let mut growth = Growth { memory: Some(memory), ..Growth::default() };
    let quarter = growth.room_below_hard_stop(MIB) / 4;
    growth.plan_batch_room(replicas, MIB);
    assert_eq!(growth.room_bytes, Some(quarter / 3 / replicas.len() as u64));

    growth.has_tight_peer = true;
    growth.plan_batch_room(replicas, MIB);
    assert_eq!(growth.room_bytes, Some(ROOM_BYTES_MIN));
}

#[test]
fn capacity_for_replicas_is_the_lesser_of_memory_and_disk() {
    let capacity =
        |growth: &Growth| growth.capacity_for_replicas(&Replicas::default(), &Cache::default());
    let mut growth = Growth { data_bytes: 100 * MIB, ..Growth::default() };
    assert_eq!(capacity(&growth), u64::MAX);

    growth.memory = Some(MemoryUse { max_bytes: 800 * MIB, ..MemoryUse::default() });
    assert_eq!(capacity(&growth), 600 * MIB, "seven eighths of the limit, less the data");

    growth.disk =
        Some(DiskSpace { log_bytes: 50 * MIB, all_snapshots_bytes: 62 * MIB, ..space(700 * MIB) });
    assert_eq!(capacity(&growth), 100 * MIB, "a third of the usable space above 512 MiB");

    growth.own.disk = Capacity::Tight;
    assert_eq!(capacity(&growth), 0);
}
