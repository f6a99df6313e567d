//! Keys move between shards while clients work.

mod answers;
mod backups;
mod groups;
mod growth;
mod limited;
mod watches;

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use redis::Commands as _;
use redis::cluster::ClusterClient;
use serde_json::Value;

use crate::memory::operate;
use crate::support::{
    Cluster, ClusterExt as _, Counter, PortRange, Process, SEGMENT_BYTES, Wire, client, flotilla,
    status, url, wait_for,
};

/// The keys that [`fill`] writes.
const KEYS: usize = 600;

/// Runs a verb against the node at a port. Returns whether the verb succeeded, and all its output.
fn attempt(port: u16, line: &str) -> (bool, String) {
    let directory = tempfile::tempdir().expect("a directory for the test");
    let mut command = flotilla();
    command.args(line.split(' ')).args(["-p", &port.to_string()]);
    let mut process = Process::start(command, &directory.path().join("log"));
    (process.wait().success(), process.printed())
}

/// The output of a verb that must succeed.
pub(crate) fn verb(port: u16, line: &str) -> String {
    let (has_succeeded, text) = attempt(port, line);
    assert!(has_succeeded, "{line}: {text}");
    text
}

fn json(port: u16, line: &str) -> Value {
    serde_json::from_str(&verb(port, &format!("{line} --json"))).expect("JSON")
}

fn wire(port: u16) -> Wire {
    Wire::connect(port).expect("the port is open")
}

/// Writes keys of all types under `data:`, some with an expiry. Returns their [`contents`].
fn fill(port: u16) -> Vec<(String, i64)> {
    let lines = ["SET", "RPUSH a", "SADD a", "ZADD 1", "HSET a", "XADD * a"];
    let mut pipeline = redis::pipe();
    for (number, line) in lines.iter().cycle().take(KEYS).enumerate() {
        let (words, key) = (line.split(' ').collect::<Vec<_>>(), format!("data:{number}"));
        pipeline.cmd(words[0]).arg(&key).arg(&words[1..]).arg(number);
        if number % 5 == 0 {
            pipeline.expire(&key, 3_600);
        }
    }
    pipeline.rpush("data:1", (0..20_000).collect::<Vec<u32>>());
    pipeline.exec(&mut client(port)).expect("the keys are stored");
    contents(port)
}

/// The digest and the expiry of each key of [`fill`].
fn contents(port: u16) -> Vec<(String, i64)> {
    let mut pipeline = redis::pipe();
    for key in (0..KEYS).map(|number| format!("data:{number}")) {
        pipeline.cmd("FLOTILLA").arg("DIGEST").arg(&key).cmd("PEXPIRETIME").arg(&key);
    }
    pipeline.query(&mut client(port)).expect("all keys are there")
}

/// Repeats a check for as long as a verb runs, and once more afterwards.
fn during(port: u16, line: &str, mut check: impl FnMut()) {
    thread::scope(|scope| {
        let operator = scope.spawn(|| verb(port, line));
        while !operator.is_finished() {
            check();
        }
    });
    check();
}

fn scan_finds_all(port: u16) {
    let (mut wire, mut cursor, mut found) = (wire(port), None, BTreeSet::new());
    while cursor != Some(0) {
        let page = wire.say(&format!("SCAN {} MATCH data:* COUNT 50", cursor.unwrap_or(0)));
        let mut words = page.split_whitespace().map(str::to_owned);
        cursor = words.next().map(|word| word.parse::<u64>().expect(&page));
        found.extend(words);
    }
    assert_eq!(found.len(), KEYS);
}

fn shards_with_slots(port: u16) -> usize {
    status(port).map_or(0, |it| it.shards.iter().filter(|it| !it.ranges.is_empty()).count())
}

/// Polls for up to three minutes: the planner's steps take longer than [`wait_for`] allows.
fn wait_long(what: &str, mut is_done: impl FnMut() -> bool) {
    let until = Instant::now() + Duration::from_mins(3);
    while !is_done() {
        assert!(Instant::now() < until, "waited in vain: {what}");
        thread::sleep(Duration::from_millis(250));
    }
}

/// The pins of all groups.
fn pins(port: u16) -> BTreeSet<String> {
    let listing = json(port, "groups");
    let groups = listing["groups"].as_array().expect("a list").iter();
    let pins = groups.flat_map(|group| group["pins"].as_array().expect("a list"));
    pins.map(|pin| pin.as_str().expect("a string").to_owned()).collect()
}

/// Nodes of `serve` with the default of one shard and `shards auto`.
fn start_auto(nodes: usize, flags: &[&'static str]) -> Cluster {
    let mut cluster = Cluster::of_serve();
    cluster.flags.retain(|flag| !flag.starts_with("--shards"));
    cluster.flags.extend(flags);
    (1..=nodes).for_each(|place| cluster.start_node(place));
    wait_for("all have joined", || (cluster.status(1).nodes.len() == nodes).then_some(()));
    cluster.wait_until_well();
    cluster
}

/// Adds a fourth and a fifth node, and waits until each has a shard. With the setting `shards` at
/// `auto`, that needs nodes that are short of room.
fn grow_to_five(cluster: &mut Cluster, shards: &str) {
    (4..=5).for_each(|place| cluster.start_node(place));
    wait_for("both have joined", || (cluster.status(1).nodes.len() == 5).then_some(()));
    let port = cluster.port(1);
    verb(port, "set split-after 1s");
    verb(port, &format!("set shards {shards} --no-wait"));
    verb(port, "set shards auto --no-wait");
    wait_long("five shards have their keys", || {
        shards_with_slots(port) == 5 && json(port, "groups")["sharding"]["settled"] == true
    });
    cluster.wait_until_well();
}

/// Writes values of `bytes` under a prefix and the numbers from 1 to `count`.
fn store(port: u16, prefix: &str, count: usize, bytes: usize) {
    let (mut client, value) = (client(port), vec![b'x'; bytes]);
    for numbers in (1..=count).collect::<Vec<_>>().chunks((200_000 / bytes).clamp(1, 1_000)) {
        let mut pipeline = redis::pipe();
        for number in numbers {
            pipeline.set(format!("{prefix}{number}"), &value);
        }
        pipeline.exec(&mut client).expect("the keys are stored");
    }
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_run_splits_and_merges_under_load_while_a_node_is_killed() {
    let mut nodes = Cluster::of_run(3).start();
    let victim = nodes.leader(0);
    let port = nodes.port(victim % 3 + 1);
    assert!(verb(port, "set").starts_with("shards: 1\nsplit-after: 600s\n"));
    let (written, counter) = (fill(port), Counter::start(port));
    during(port, "set shards 3", || scan_finds_all(port));
    assert_eq!((shards_with_slots(port), &contents(port)), (3, &written));

    let epoch = || status(port).expect("the node answers").epoch;
    let before = epoch();
    during(port, "set shards 1", || {
        if epoch() > before {
            nodes.kill(victim);
        }
        scan_finds_all(port);
    });
    nodes.kill(victim);
    nodes.start_node(victim);
    assert_eq!(verb(port, "status --wait").matches("0 (spare)").count(), 2);
    counter.finish(nodes.port(victim));
    assert_eq!(contents(nodes.port(victim)), written);
    assert_eq!(json(port, "plan")["now"]["shards"].as_array().map(Vec::len), Some(1));
}

#[test]
fn a_second_trio_gets_a_shard_and_a_cluster_client_follows() {
    let mut cluster = start_auto(3, &[]);
    let port = cluster.port(1);
    let written = fill(port);
    let follower = ClusterClient::new([url(port + 1_000)]).expect("the address is right");
    let (mut follower, mut rounds) = (follower.get_connection().expect("a cluster"), 0);
    let mut count = || {
        rounds += 1;
        for key in (0..10).flat_map(|key| [format!("free:{key}"), format!("pinned:{key}")]) {
            assert_eq!(follower.incr::<_, _, i64>(key, 1).expect("it counts"), rounds);
        }
    };
    during(port, "groups add pinned --prefix pinned:", &mut count);
    cluster.start_node(4);
    wait_for("the missing machines are shown", || {
        cluster.run(&["status"]).1.contains("needs 2 more machines").then_some(())
    });
    (5..=6).for_each(|place| cluster.start_node(place));
    wait_for("the wait is shown", || {
        cluster.run(&["status"]).1.contains("splitting into 2 shards in").then_some(())
    });
    assert_eq!(shards_with_slots(port), 1);
    verb(port, "set split-after 1s");
    wait_for("two shards", || {
        count();
        (shards_with_slots(port) == 2).then_some(())
    });
    during(port, "groups move pinned 2", &mut count);
    assert!(verb(port, "status --wait").contains("shards: auto (now 2); 1 group\n"));
    assert_eq!(contents(cluster.port(4)), written);
}

#[test]
fn up_has_auto_unless_it_is_given_a_number() {
    for (flags, setting) in [(&[][..], "shards: auto (now 1)\n"), (&["--shards=1"], "shards: 1\n")]
    {
        let (ports, directory) = (PortRange::claim(1), tempfile::tempdir().expect("a directory"));
        let mut up = flotilla();
        up.args(["up", "--nodes=1", "--segment-bytes", SEGMENT_BYTES]).args(flags);
        up.args(["--port", &ports.first().to_string(), "--data"])
            .arg(directory.path().join("data"));
        let _up = Process::start(up, &directory.path().join("log"));
        verb(ports.first(), "status --wait");
        verb(ports.first(), "set split-after 1.5m");
        let listed = verb(ports.first(), "set");
        assert!(listed.starts_with(&format!("{setting}split-after: 90s\n")), "{listed}");
    }
}
