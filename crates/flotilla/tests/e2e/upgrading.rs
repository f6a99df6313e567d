//! Programs of neighbouring feature levels in one cluster: nodes are replaced one by one, forth and
//! back, until an operator ends the upgrade.
//!
//! Most tests check the gates of today's program, which `--known-level` tells to know less. Only
//! the tests named `real_` run older releases, and the soak's plan `upgrade` the last one.

use std::process::Output;

use flotilla_shard::FEATURE_LEVEL;
use redis::Commands as _;

use crate::sharding::verb;
use crate::support::{
    Cluster, Wire, client, flotilla, output_of, program, released_program, status, wait_for,
};

/// Runs a verb, and returns whether it succeeded, and its output.
fn ended(args: &[&str]) -> (bool, String) {
    let Output { status, stdout, stderr } = flotilla().args(args).output().expect("it starts");
    (status.success(), String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned())
}

/// Founds a cluster of three nodes that know only level 0.
fn start_at_level_0() -> Cluster {
    let mut nodes = Cluster::of_run(3);
    nodes.set_flag("--known-level", 0);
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

/// Regression: the node asked shard 0 for the users' version by a command of level 1, was refused
/// for ever, and answered `LOADING`.
#[test]
fn a_wiped_node_serves_clients_before_the_upgrade_is_finished() {
    let mut nodes = start_at_level_0();
    let wiped = nodes.leader(0) % 3 + 1;
    nodes.kill(wiped);
    std::fs::remove_dir_all(nodes.data(wiped)).expect("its disk is wiped");
    nodes.start_node(wiped);
    wait_for("a new disk", || status(nodes.port(wiped)).filter(|it| it.ready && it.disk == 1));
    write_and_read(&nodes, "after");
}

#[test]
fn nodes_are_upgraded_one_by_one_and_the_way_back_is_open_until_that_is_finished() {
    let mut nodes = start_at_level_0();
    let at = format!("127.0.0.1:{}", nodes.port(1));
    let upgrade = |more: &[&str]| ended(&[&["upgrade", "--at", &at][..], more].concat());
    write_and_read(&nodes, "old");

    replace(&mut nodes, 1, 1);
    replace(&mut nodes, 2, 1);
    write_and_read(&nodes, "mixed");
    let hash = |node: usize| {
        let said: redis::RedisResult<i64> = client(nodes.port(node)).hset("hash", "field", 1);
        said.map_err(|error| error.to_string())
    };
    let refused = hash(1).expect_err("node 3 does not know it");
    assert!(refused.contains("HSET needs feature level 1 and this cluster is at 0"), "{refused}");
    let (_, text) = upgrade(&[]);
    assert!(text.contains("2 of 3 nodes support 1; upgrade or start: node 3"), "{text}");
    let (done, text) = upgrade(&["--finish"]);
    assert!(!done && text.contains("install this version on node 3"), "{text}");

    replace(&mut nodes, 2, 0);
    write_and_read(&nodes, "back");
    replace(&mut nodes, 2, 1);
    replace(&mut nodes, 3, 1);
    write_and_read(&nodes, "new");
    let text = output_of(&["status", "--at", &at, "--wait"]);
    assert!(text.contains("rollback is possible until \"flotilla upgrade --finish\""), "{text}");
    nodes.kill(2);
    let (done, text) = upgrade(&["--finish"]);
    assert!(!done && text.contains("node 2 (127.0.0.1:") && text.contains("is down"), "{text}");
    nodes.start_node(2);
    nodes.wait_until_ready();
    assert_eq!(status(nodes.port(3)).expect("it runs").level, 0);

    let (done, text) = upgrade(&["--finish"]);
    assert!(done && text.contains("feature level 1, the highest"), "{text}");
    for node in 1..=3 {
        let said: i64 = client(nodes.port(node)).hset("hash", node, node).expect("it is known");
        assert_eq!(said, 1);
    }
    nodes.process(2).interrupt();
    nodes.set_flag("--known-level", 0);
    nodes.start_node(2);
    assert!(!nodes.process(2).wait().success());
    let text = nodes.process(2).printed();
    let words = "this cluster is at feature level 1 and this program knows 0: install a later one";
    assert!(text.contains(words), "{text}");
    replace_ended(&mut nodes, 2, 2);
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
    nodes.set_flag("--known-level", 0);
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

/// A script whose effects show the seed of `math.random`, the order of `pairs`, the time and the
/// form of numbers, all of which differ between levels 1 and 2.
const TELLTALE: &str = "local seen, names = {}, {}
    for i = 1, 40 do seen[string.rep('k', 70) .. i .. string.rep('k', 70)] = i end
    for _, i in pairs(seen) do names[#names + 1] = i end
    redis.call('RPUSH', KEYS[1], math.random(1e9), table.concat(names, ','),
        redis.call('TIME')[2], 1e17)
    redis.call('PUBLISH', 'news', 1)
    return redis.call('INCR', KEYS[#KEYS])";

/// Calls scripts through all nodes, in one shard and in several, also as a restricted user. A
/// replica that runs them differently halts at the next checkpoint, every 1,024 entries.
fn run_scripts(nodes: &Cluster, calls: &mut i64) {
    for node in nodes.running() {
        let mut connection = client(nodes.port(node));
        if node == 2 {
            redis::cmd("AUTH").arg("ann").arg("secret").exec(&mut connection).expect("ann exists");
        }
        for keys in [&["{a}log", "{a}calls"][..], &["b", "c", "d", "{a}calls"]].repeat(4) {
            let mut call = redis::cmd("EVAL");
            let count: i64 = call
                .arg(TELLTALE)
                .arg(keys.len())
                .arg(keys)
                .query(&mut connection)
                .expect("it runs");
            *calls += 1;
            assert_eq!(count, *calls);
        }
    }
    let mut connection = client(nodes.port(1));
    for _ in 0..1_100 {
        let _: i64 = connection.incr("{a}entries", 1).expect("a write is answered");
    }
    output_of(&["status", "--wait", "--at", &format!("127.0.0.1:{}", nodes.port(1))]);
}

#[test]
#[ignore = "slow"]
fn long_scripts_get_trials_only_from_level_3() {
    raise_level_2_to_3(program());
}

#[test]
#[ignore = "needs version 0.2.0 in FLOTILLA_LEVEL_2"]
fn real_release_of_level_2_is_upgraded() {
    raise_level_2_to_3(&released_program(2));
}

fn raise_level_2_to_3(former: &str) {
    let mut nodes = Cluster::of_run(3);
    former.clone_into(&mut nodes.program);
    nodes.set_flag("--known-level", 2);
    nodes.start_all();
    program().clone_into(&mut nodes.program);
    let run_long = |nodes: &Cluster| {
        let mut wire = Wire::connect(nodes.port(1)).expect("the port is open");
        assert_eq!(wire.say("CONFIG SET busy-reply-threshold 20"), "OK");
        wire.say("EVAL for\ti=1,5e7\tdo\tend\treturn(7) 0")
    };
    for node in 1..=3 {
        replace(&mut nodes, node, 3);
        assert!(run_long(&nodes).contains("more than 40000000 instructions"));
        write_and_read(&nodes, "mixed");
    }
    verb(nodes.port(1), "upgrade --finish");
    // The leadership may still return to its preferred node, which ends a trial.
    wait_for("the script ends", || (run_long(&nodes) == "7").then_some(()));
}

#[test]
#[ignore = "slow"]
fn scripts_run_alike_while_the_known_level_goes_from_1_to_2() {
    raise_level_1_to_2(program());
}

#[test]
#[ignore = "needs version 0.1.0 in FLOTILLA_LEVEL_1"]
fn real_release_of_level_1_is_upgraded() {
    raise_level_1_to_2(&released_program(1));
}

fn raise_level_1_to_2(former: &str) {
    let mut nodes = Cluster::of_shards(3, 3);
    let mut calls = 0;
    former.clone_into(&mut nodes.program);
    nodes.set_flag("--known-level", 1);
    nodes.start_all();
    let mut user = redis::cmd("ACL");
    user.arg(&["SETUSER", "ann", "on", ">secret", "~*", "&*", "+@all", "-flushall"]);
    user.exec(&mut client(nodes.port(2))).expect("a user is made");
    run_scripts(&nodes, &mut calls);
    assert!(!verb(nodes.port(1), "where b").contains("warning"));
    for steps in [&[(1, 2)][..], &[(2, 2), (1, 1)], &[(1, 2), (3, 2)]] {
        for &(node, level) in steps {
            let next = if level == 1 { former } else { program() };
            next.clone_into(&mut nodes.program);
            replace(&mut nodes, node, level);
        }
        run_scripts(&nodes, &mut calls);
    }
    let (done, text) = ended(&["set", "shards", "5", "-p", &nodes.port(1).to_string()]);
    assert!(!done && text.contains("need feature level 2"), "{text}");
    let text = output_of(&["upgrade", "--finish", "--at", &format!("127.0.0.1:{}", nodes.port(1))]);
    assert!(text.starts_with("feature level 2"), "{text}");
    verb(nodes.port(1), "set shards 5");
    replace(&mut nodes, 3, 2);
    run_scripts(&nodes, &mut calls);

    let log: Vec<String> = client(nodes.port(3)).lrange("{a}log", 0, -1).expect("a list");
    let numbers: Vec<&String> = log.iter().step_by(4).collect();
    assert_eq!(numbers[0], numbers[1], "level 1 seeds every script alike");
    assert_ne!(numbers[numbers.len() - 1], numbers[numbers.len() - 2]);
}
