//! Disks that lost something: wiped, put back from an older copy, rotten. Each node is started by
//! its old command line and nothing else is done.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use flotilla_server::Status;
use redis::Commands as _;
use rustix::process::Signal;

use crate::support::{Cluster, client, status, wait_for};

/// Keys written at a time.
const KEYS: usize = 300;
/// Damage of every log, which no replica could repair alone, is over within this time.
const HEALED_WITHIN: Duration = Duration::from_secs(10);

/// Writes keys of their own name, by any node.
fn write(nodes: &Cluster, names: &str) {
    let mut connection = client(nodes.port(nodes.running()[0]));
    for number in 0..KEYS {
        let key = format!("{names}-{number}");
        let _: () = connection.set(&key, &key).expect("a write is answered");
    }
}

/// The same, and waits until every node has synced them. A reply needs only a majority.
fn write_to_all_disks(nodes: &Cluster, names: &str) {
    write(nodes, names);
    let replicas = |node| once(nodes, node, "a status", |_| true).replicas;
    let all: Vec<_> = nodes.running().into_iter().flat_map(replicas).collect();
    let committed = |shard| all.iter().filter(|it| it.shard == shard).map(|it| it.commit).max();
    let has_all =
        |status: &Status| status.replicas.iter().all(|it| Some(it.durable) >= committed(it.shard));
    for node in nodes.running() {
        once(nodes, node, "all entries are synced", has_all);
    }
}

/// All of them are there, by any node.
fn check(nodes: &Cluster, names: &[&str]) {
    for node in nodes.running() {
        let mut connection = client(nodes.port(node));
        for name in names {
            for number in (0..KEYS).step_by(7) {
                let key = format!("{name}-{number}");
                let value: Option<String> = connection.get(&key).expect("a read is answered");
                assert_eq!(value.as_ref(), Some(&key), "read at node {node}");
            }
        }
    }
}

/// Waits until a node's status meets a condition, and returns that status.
fn once(nodes: &Cluster, node: usize, what: &str, is_so: impl Fn(&Status) -> bool) -> Status {
    wait_for(what, || status(nodes.port(node)).filter(|status| status.ready && is_so(status)))
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory of the test");
    for file in fs::read_dir(from).expect("a data directory") {
        let file = file.expect("a data directory can be read");
        fs::copy(file.path(), to.join(file.file_name())).expect("a file can be copied");
    }
}

/// Spoils the first place where a word stands in each file of a directory: a payload in the middle
/// of the log, which is in no table. Gives back in how many files it was.
fn flip(directory: &Path, word: &str) -> usize {
    let mut flipped = 0;
    for file in fs::read_dir(directory).expect("a data directory") {
        let path = file.expect("a data directory can be read").path();
        let mut bytes = fs::read(&path).expect("a file can be read");
        if let Some(place) = bytes.windows(word.len()).position(|found| found == word.as_bytes()) {
            bytes[place] ^= 4;
            flipped += 1;
            fs::write(&path, bytes).expect("a file can be written");
        }
    }
    flipped
}

#[test]
#[ignore = "slow"]
fn a_wiped_node_comes_back_under_new_replica_ids() {
    let mut nodes = Cluster::of_run(3).start();
    write(&nodes, "before");
    let wiped = nodes.leader(1);
    let before = status(nodes.port(wiped)).expect("it runs").replicas;
    nodes.kill(wiped);
    fs::remove_dir_all(nodes.data(wiped)).expect("its disk is wiped");
    write(&nodes, "without");
    nodes.start_node(wiped);
    let after = once(&nodes, wiped, "new replicas", |status| status.disk == 1).replicas;
    let name = fs::read_to_string(format!("/proc/{}/comm", nodes.process_id(wiped)));
    assert_eq!(name.expect("it runs"), "flotilla\n", "also when it has started itself again");
    assert_eq!(after.len(), before.len());
    for (old, new) in before.iter().zip(&after) {
        assert!(new.shard == old.shard && new.id > old.id, "no id is used twice");
    }
    // Now it counts: the others can't do without it.
    let other = nodes.running().into_iter().find(|node| *node != wiped).expect("three run");
    nodes.kill(other);
    write(&nodes, "after");
    check(&nodes, &["before", "without", "after"]);
    nodes.start_node(other);
    nodes.wait_until_ready();
    check(&nodes, &["before", "without", "after"]);
}

/// Somebody starts two nodes of three before their disks are mounted, and then with them.
#[test]
#[ignore = "slow"]
fn two_nodes_that_are_started_without_their_disks_take_them_back() {
    let mut nodes = Cluster::of_run(3).start();
    write(&nodes, "before");
    (1..=3).for_each(|node| nodes.kill(node));
    let data = [2, 3].map(|node| nodes.data(node));
    let away = [2, 3].map(|node| nodes.data(node).with_file_name(format!("{node}-away")));
    for (data, away) in data.iter().zip(&away) {
        fs::rename(data, away).expect("one file system");
    }
    (1..=3).for_each(|node| nodes.start_node(node));
    for node in 2..=3 {
        wait_for("another disk of it is needed", || {
            nodes.process(node).printed().contains("for lack of a leader").then_some(())
        });
        let says = wait_for("it says why it waits", || status(nodes.port(node)));
        assert!(!says.ready && says.waiting_for[0].contains("unmounted"), "{says:?}");
        nodes.kill(node);
    }
    for (data, away) in data.iter().zip(&away) {
        fs::remove_dir_all(data).expect("it was made by that start");
        fs::rename(away, data).expect("one file system");
    }
    (2..=3).for_each(|node| nodes.start_node(node));
    nodes.wait_until_ready();
    check(&nodes, &["before"]);
    let disks = (1..=3).map(|node| status(nodes.port(node)).expect("it runs").disk);
    assert_eq!(disks.collect::<Vec<_>>(), [0, 0, 0]);
}

/// Two nodes were started without their disks, one after the other, and have new ones since. Then
/// somebody puts both former disks back at once.
#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn former_disks_wait_for_those_that_are_needed() {
    let mut nodes = Cluster::of_run(3).start();
    write(&nodes, "before");
    let aside =
        |nodes: &Cluster, node, name| nodes.data(node).with_file_name(format!("{name}-{node}"));
    let put = |nodes: &Cluster, node, away, back| {
        fs::rename(nodes.data(node), aside(nodes, node, away)).expect("one file system");
        if let Some(back) = back {
            fs::rename(aside(nodes, node, back), nodes.data(node)).expect("one file system");
        }
    };
    for node in 2..=3 {
        nodes.kill(node);
        put(&nodes, node, "former", None);
        nodes.start_node(node);
        once(&nodes, node, "new replicas", |status| status.disk == 1);
        nodes.wait_until_ready();
    }
    write(&nodes, "since");
    (2..=3).for_each(|node| nodes.kill(node));
    (2..=3).for_each(|node| put(&nodes, node, "newer", Some("former")));
    (2..=3).for_each(|node| nodes.start_node(node));
    for node in 2..=3 {
        let waits = |status: &Status| !status.ready && status.waiting_for[0].contains("newer disk");
        wait_for("it says what is missing", || status(nodes.port(node)).filter(waits));
        nodes.kill(node);
        put(&nodes, node, "former", Some("newer"));
    }
    (2..=3).for_each(|node| nodes.start_node(node));
    nodes.wait_until_ready();
    check(&nodes, &["before", "since"]);
    let disks = (1..=3).map(|node| status(nodes.port(node)).expect("it runs").disk);
    assert_eq!(disks.collect::<Vec<_>>(), [0, 1, 1]);
}

#[test]
fn a_disk_that_is_said_to_be_lost_is_not_waited_for() {
    let mut nodes = Cluster::of_run(3).start();
    (1..=3).for_each(|node| nodes.kill(node));
    for node in 2..=3 {
        fs::remove_dir_all(nodes.data(node)).expect("its disk is wiped");
        fs::create_dir(nodes.data(node)).expect("there is room");
    }
    fs::write(nodes.data(2).join("former-disk-is-lost"), "").expect("there is room");
    (1..=3).for_each(|node| nodes.start_node(node));
    let disk = |node: usize| status(nodes.port(node)).map(|status| status.disk);
    wait_for("another disk", || disk(2).filter(|disk| *disk == 1));
    assert_eq!(disk(3), Some(0), "this one waits");
}

#[test]
#[ignore = "slow"]
fn an_older_image_is_noticed_and_comes_back_as_another_disk() {
    let mut nodes = Cluster::of_run(3).start();
    write(&nodes, "old");
    nodes.kill(2);
    let image = nodes.data(2).with_file_name("image");
    copy(&nodes.data(2), &image);
    nodes.start_node(2);
    nodes.wait_until_ready();
    write(&nodes, "new");
    nodes.kill(2);
    fs::remove_dir_all(nodes.data(2)).expect("the present state goes");
    copy(&image, &nodes.data(2));
    nodes.start_node(2);
    let said = once(&nodes, 2, "another disk", |status| status.disk == 1);
    assert!(said.replicas.iter().all(|replica| replica.id > 1 << 32), "{said:?}");
    nodes.kill(3);
    write(&nodes, "more");
    check(&nodes, &["old", "new", "more"]);
}

#[test]
fn rot_is_repaired_from_peers() {
    let mut nodes = Cluster::of_run(3).start();
    write_to_all_disks(&nodes, "key");
    nodes.kill(1);
    assert_eq!(flip(&nodes.data(1), "key-150"), 1, "the log has the value");
    nodes.start_node(1);
    let said = once(&nodes, 1, "repaired entries", |status| status.repaired > 0);
    assert_eq!(said.disk, 0, "nothing was forgotten");
    assert!(said.replicas.iter().all(|replica| replica.damaged == 0));
    nodes.kill(2);
    write(&nodes, "more");
    check(&nodes, &["key", "more"]);
    // And it is whole on its disk too.
    nodes.kill(1);
    nodes.start_node(2);
    nodes.start_node(1);
    let said = once(&nodes, 1, "a whole log", |_| true);
    assert!(said.replicas.iter().all(|replica| replica.damaged == 0), "{said:?}");
    assert_eq!(said.repaired, 0, "nothing was left to be repaired: {said:?}");
}

/// The keys that are spoiled at a node: ten writes lie between those of two nodes, so that each
/// record is whole somewhere, and no replica has them all.
fn spoiled_at(node: usize) -> impl Iterator<Item = String> {
    (100 + 10 * node..KEYS).step_by(30).map(|number| format!("key-{number}"))
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn damage_at_different_places_of_every_log_is_healed_and_served_in_time() {
    let mut nodes = Cluster::of_run(3).start();
    write_to_all_disks(&nodes, "key");
    (1..=3).for_each(|node| nodes.kill(node));
    for node in 1..=3 {
        for key in spoiled_at(node) {
            assert_eq!(flip(&nodes.data(node), &key), 1, "node {node} has {key} in its log");
        }
    }
    let began = Instant::now();
    (1..=3).for_each(|node| nodes.start_node(node));
    for node in 1..=3 {
        let is_whole = |status: &Status| {
            let spoiled = spoiled_at(node).count() as u64;
            let whole = status.replicas.iter().all(|replica| replica.damaged == 0);
            status.repaired >= spoiled && whole
        };
        let said = once(&nodes, node, "every damaged entry is repaired", is_whole);
        assert_eq!(said.disk, 0, "nothing was forgotten");
    }
    for node in 1..=3 {
        let mut connection = client(nodes.port(node));
        for key in (1..=3).flat_map(spoiled_at) {
            let value: Option<String> = connection.get(&key).expect("a read is answered");
            assert_eq!(value.as_ref(), Some(&key), "read at node {node}");
        }
    }
    write(&nodes, "more");
    let took = began.elapsed();
    assert!(took < HEALED_WITHIN, "healed and served after {took:?}");
    check(&nodes, &["key", "more"]);
    // And all are whole on their disks too: any two do without the third.
    (1..=3).for_each(|node| nodes.kill(node));
    (1..=2).for_each(|node| nodes.start_node(node));
    for node in 1..=2 {
        let said = once(&nodes, node, "a whole log", |_| true);
        assert_eq!(said.repaired, 0, "nothing was left to be repaired: {said:?}");
    }
    check(&nodes, &["key", "more"]);
}

/// Every `flock` succeeds here, as between two machines that mount a directory by NFS.
#[test]
#[ignore = "needs strace"]
fn two_servers_on_one_directory_lose_no_write_without_file_locks() {
    let mut nodes = Cluster::of_one(&[]);
    let script = nodes.file("without-locks");
    let strace = "strace -D -f -o /dev/null --seccomp-bpf --trace=flock --inject=flock:retval=0";
    fs::write(&script, format!("#!/bin/sh\nexec {strace} '{}' \"$@\"\n", nodes.program))
        .and_then(|()| fs::set_permissions(&script, fs::Permissions::from_mode(0o700)))
        .expect("a file in the test's directory");
    nodes.program = script.display().to_string();
    let mut nodes = nodes.start();
    nodes.seeds = vec![2];
    nodes.start_node_on(2, 1);
    nodes.wait_until_it_says(2, "is in use by another process");
    nodes.kill(2);
    write(&nodes, "first");

    // The second server takes over from a paused one, which then stops.
    let mut paused = nodes.wire(1);
    nodes.process(1).signal(Signal::STOP);
    paused.send(b"SET late x\r\n").expect("it is connected");
    nodes.start_node_on(2, 1);
    once(&nodes, 2, "the second server is ready", |_| true);
    nodes.process(1).signal(Signal::CONT);
    assert!(paused.reply().is_err(), "the former owner acknowledges nothing");
    assert!(!nodes.process(1).wait().success());
    nodes.wait_until_it_says(1, "another process has taken over the data directory");
    nodes.kill(1);
    write(&nodes, "second");

    nodes.kill(2);
    nodes.start_node_on(2, 1);
    nodes.wait_until_ready();
    check(&nodes, &["first", "second"]);
}
