//! The resident size of real nodes (P35). Tests with `at_full_size` in their names take minutes,
//! and run in `.ci/run memory`.

mod figures;
mod full;
mod indexes;
mod large_values;
mod long_values;
mod readers;
mod sizing;

use std::ops::Range;
use std::sync::LazyLock;

use flotilla_resp::Value;
use flotilla_sim::Random;

use crate::support::{Cluster, ClusterExt as _, Resident, Wire};

const MIB: usize = 1 << 20;

/// Bytes that no compression shortens.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut random = Random::new(1);
    (0..MIB).flat_map(|_| random.word().to_le_bytes()).collect()
});

/// The most resident bytes that the manual allows at a limit.
pub(crate) fn resident_max(limit: u64) -> u64 {
    limit + (limit * 15 / 100).max(64 << 20)
}

/// Three nodes with one shard and this limit each.
fn cluster(limit_mib: usize) -> Cluster {
    start(Cluster::of_serve(), limit_mib)
}

fn start(mut nodes: Cluster, limit_mib: usize) -> Cluster {
    nodes.segment_bytes = None;
    nodes.flags = vec![
        format!("--max-memory={}", limit_mib * MIB).leak(),
        "--shards=1",
        "--founding-delay-ms=100",
        "--stop-wait=0",
    ];

    (1..=3).for_each(|place| nodes.start_node(place));
    nodes.wait_until_well();
    nodes
}

/// The places of the leader of shard 1, and of a follower.
fn leader_and_follower(nodes: &Cluster) -> (usize, usize) {
    let leader = crate::support::wait_for("a leader", || {
        let leads = |place: &usize| {
            let status = nodes.status(*place);
            status.shards.iter().any(|it| it.id == 1 && it.leader == Some(status.me))
        };
        (1..=3).find(leads)
    });
    (leader, leader % 3 + 1)
}

fn value(key: usize, bytes: usize) -> &'static [u8] {
    &NOISE[key * 104_729 % (NOISE.len() - bytes)..][..bytes]
}

/// Sets these keys by `MSET`s of about 200 kB, each in one slot.
fn fill(wire: &mut Wire, keys: Range<usize>, bytes: usize) {
    let step = (200_000 / bytes).clamp(1, 1_000);
    for first in keys.clone().step_by(step) {
        let batch = first..keys.end.min(first + step);
        let names: Vec<String> = batch.clone().map(|key| format!("{{{first}}}{key}")).collect();
        let pairs =
            names.iter().zip(batch).flat_map(|(it, key)| [it.as_bytes(), value(key, bytes)]);
        let words: Vec<&[u8]> = [&b"MSET"[..]].into_iter().chain(pairs).collect();
        assert_eq!(
            wire.ask(&words).expect("the node lives"),
            Value::Simple("OK".into()),
            "{first}"
        );
    }
}

/// Fails if a running node has ever had more resident bytes.
fn assert_peaks_within(nodes: &mut Cluster, most: u64, when: &str) {
    let places = nodes.running().into_iter();
    let peak = |place| Resident::of(nodes.process(place).id()).expect("the node lives").peak >> 20;
    let peaks: Vec<u64> = places.map(peak).collect();
    eprintln!("{when}: peaks of {peaks:?} MiB, {} allowed", most >> 20);
    assert!(peaks.iter().all(|peak| *peak <= most >> 20), "{when}");
}

pub(crate) fn assert_limit_held(nodes: &mut Cluster, when: &str) {
    let limit = nodes.status(nodes.running()[0]).max_memory;
    assert_peaks_within(nodes, resident_max(limit), when);
}

/// Runs a verb that must succeed.
pub(crate) fn operate(nodes: &Cluster, words: &[&str]) {
    let (code, printed) = nodes.run(words);
    assert_eq!(code, Some(0), "{words:?}: {printed}");
}

/// Copies the data into two new clusters: by a backup, and by an export. Shows each to `check`.
fn copy_both_ways(nodes: &mut Cluster, limit_mib: usize, check: impl Fn(&Cluster)) {
    let [backup, dump] = ["backup", "dump.rdb"].map(|it| nodes.file(it).display().to_string());
    operate(nodes, &["backup", "--to", &backup]);
    operate(nodes, &["export", &dump]);
    assert_limit_held(nodes, "backup and export");
    nodes.running().into_iter().for_each(|place| nodes.kill(place));
    for words in [&["restore", "--from", &backup][..], &["import", &dump]] {
        let mut copy = cluster(limit_mib);
        operate(&copy, words);
        check(&copy);
        assert_limit_held(&mut copy, words[0]);
    }
}

/// Replaces the disk of a node, and waits until it has its replicas again.
fn copy_replica(nodes: &mut Cluster, place: usize) {
    nodes.kill(place);
    std::fs::remove_dir_all(nodes.data(place)).expect("the directory is ours");
    nodes.start_node(place);
    wait_until_caught_up(nodes, place);
}

fn wait_until_caught_up(nodes: &Cluster, place: usize) {
    let keys = |place| nodes.status(place).data_replicas().map(|it| it.keys).sum::<u64>();
    let until = std::time::Instant::now() + std::time::Duration::from_mins(10);
    while crate::support::status(nodes.port(place)).is_none() || keys(place) != keys(place % 3 + 1)
    {
        assert!(std::time::Instant::now() < until, "node {place} has not caught up");
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    operate(nodes, &["status", "--wait", "600"]);
}
