//! Programs of neighbouring feature levels in one cluster: nodes are replaced one by one, forth and
//! back, until an operator ends the upgrade.
//!
//! These tests check the gates of today's program, which `--known-level` tells to know less. The
//! soak's plan `upgrade` runs the last release.

use std::process::Output;

use flotilla_shard::FEATURE_LEVEL;
use redis::Commands as _;

use crate::support::{Cluster, client, flotilla, output_of, status, wait_for};

/// Runs a verb, and returns whether it succeeded, and its output.
fn ended(args: &[&str]) -> (bool, String) {
    let Output { status, stdout, stderr } = flotilla().args(args).output().expect("it starts");
    (status.success(), String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned())
}

/// Founds a cluster of three nodes that know only the previous level.
fn start_at_previous_level() -> Cluster {
    let mut nodes = Cluster::of_run(3);
    nodes.set_flag("--known-level", 5);
    nodes.start_all();
    nodes
}

/// Replaces the program of a node by one that knows the feature levels up to this one.
fn replace(nodes: &mut Cluster, node: usize, known_level: u8) {
    nodes.process(node).interrupt();
    nodes.kill(node);
    nodes.set_flag("--known-level", known_level);
    nodes.start_node(node);
    nodes.wait_until_ready();
}

/// Each node is asked to write, and every other one to read that.
fn write_and_read(nodes: &Cluster, name: &str) {
    for node in nodes.running() {
        let () = client(nodes.port(node)).set(name, node).expect("a write is answered");
        for other in nodes.running() {
            let read: usize = client(nodes.port(other)).get(name).expect("a read is answered");
            assert_eq!(read, node, "read at node {other}");
        }
    }
}

#[test]
fn a_wiped_node_serves_clients_before_the_upgrade_is_finished() {
    let mut nodes = start_at_previous_level();
    let wiped = nodes.leader(0) % 3 + 1;
    nodes.kill(wiped);
    std::fs::remove_dir_all(nodes.data(wiped)).expect("its disk is wiped");
    nodes.start_node(wiped);
    wait_for("a new disk", || status(nodes.port(wiped)).filter(|it| it.ready && it.disk == 1));
    write_and_read(&nodes, "after");
}

#[test]
fn nodes_are_upgraded_one_by_one_and_the_way_back_is_open_until_that_is_finished() {
    let mut nodes = start_at_previous_level();
    let at = format!("127.0.0.1:{}", nodes.port(1));
    let upgrade = |more: &[&str]| ended(&[&["upgrade", "--at", &at][..], more].concat());
    write_and_read(&nodes, "old");

    replace(&mut nodes, 1, 6);
    replace(&mut nodes, 2, 6);
    write_and_read(&nodes, "mixed");
    let set_state = |nodes: &Cluster| nodes.wire(1).say("XSETSTATE absent CONSUMER g c 1 1");
    let refused = set_state(&nodes);
    assert!(refused.contains("needs feature level 6 and this cluster is at 5"), "{refused}");
    let (_, text) = upgrade(&[]);
    assert!(text.contains("2 of 3 nodes support 6; upgrade or start: node 3"), "{text}");
    let (done, text) = upgrade(&["--finish"]);
    assert!(!done && text.contains("install this version on node 3"), "{text}");

    replace(&mut nodes, 2, 5);
    write_and_read(&nodes, "back");
    replace(&mut nodes, 2, 6);
    replace(&mut nodes, 3, 6);
    write_and_read(&nodes, "new");
    let text = output_of(&["status", "--at", &at, "--wait"]);
    assert!(text.contains("rollback is possible until \"flotilla upgrade --finish\""), "{text}");
    nodes.kill(2);
    let (done, text) = upgrade(&["--finish"]);
    assert!(!done && text.contains("node 2 (127.0.0.1:") && text.contains("is down"), "{text}");
    nodes.start_node(2);
    nodes.wait_until_ready();
    assert_eq!(status(nodes.port(3)).expect("it runs").level, 5);

    let (done, text) = upgrade(&["--finish"]);
    assert!(done && text.contains("feature level 6, the highest"), "{text}");
    assert!(!set_state(&nodes).contains("feature level"));
    nodes.process(2).interrupt();
    nodes.set_flag("--known-level", 5);
    nodes.start_node(2);
    assert!(!nodes.process(2).wait().success());
    let text = nodes.process(2).printed();
    let words = "this cluster is at feature level 6 and this program knows 5: install a later one";
    assert!(text.contains(words), "{text}");
    replace_ended(&mut nodes, 2, 7);
    write_and_read(&nodes, "next");
}

/// The same for a node whose process has ended.
fn replace_ended(nodes: &mut Cluster, node: usize, known_level: u8) {
    nodes.set_flag("--known-level", known_level);
    nodes.start_node(node);
    nodes.wait_until_ready();
}

/// A data directory was lost, and its node is started with the older program: it must not be filled
/// with what that does not know.
#[test]
fn an_older_program_without_data_is_told_to_be_replaced() {
    let mut nodes = Cluster::of_run(3).start();
    write_and_read(&nodes, "before");
    nodes.kill(2);
    std::fs::remove_dir_all(nodes.data(2)).expect("its disk is wiped");
    nodes.set_flag("--known-level", 5);
    nodes.start_node(2);
    let words = "install a later one there";
    for node in 1..=3 {
        wait_for("both sides say so", || {
            nodes.process(node).printed().contains(words).then_some(())
        });
    }
    nodes.kill(2);
    replace_ended(&mut nodes, 2, FEATURE_LEVEL);
    write_and_read(&nodes, "after");
}

/// All nodes of a machine are one cluster like any other.
#[test]
fn a_cluster_of_up_is_founded_at_the_latest_level() {
    let up = Cluster::of_lanes(4, 2).start();
    let at = format!("127.0.0.1:{}", up.port(1));
    let text = output_of(&["upgrade", "--at", &at]);
    assert_eq!(text, "feature level 6, the highest that its nodes support\n");
    let said: i64 = client(up.port(4)).hset("hash", "field", 1).expect("it is known");
    assert_eq!(said, 1);
}
