//! The log for the person on call.

use std::io::{Read as _, Write as _};

use serde_json::Value;

use crate::support::{Cluster, ClusterExt as _, socket, wait_for};

/// Waits for a line of node 1 with these fields. Every line must be JSON.
fn line(cluster: &mut Cluster, fields: &[(&str, &str)]) -> Value {
    wait_for(&format!("a line with {fields:?}"), || {
        let log = cluster.process(1).printed();
        let mut lines = log.lines().map(|line| serde_json::from_str::<Value>(line).expect(line));
        lines.find(|line| fields.iter().all(|(name, value)| line[name] == *value))
    })
}

#[test]
fn administration_is_logged_with_user_and_address_and_without_secrets() {
    let mut cluster = Cluster::of_one(&["--log-format=json"]).start();
    let backup = cluster.file("backup").display().to_string();
    assert_eq!(cluster.run(&["backup", "--to", &backup]).0, Some(0));
    let mut wire = cluster.wire(1);
    for command in [
        "ACL SETUSER ann on >hush1 ~* +@all",
        "AUTH ann hush1",
        "AUTH hush1 ann",
        "ACL SETUSER bob on hush2",
        "CONFIG SET requirepas hush3",
        "CONFIG SET timeout 90 requirepass hush4",
        "FLUSHALL",
        "MULTI",
        "SWAPDB 1 2",
        "EXEC",
        "EVAL redis.call('flushdb') 0",
        "FLOTILLA CHANGE LEAVE 9",
    ] {
        wire.say(command);
    }
    for (user, name, value) in [
        ("default", "message", "backup requested"),
        ("default", "rules", "on >(redacted) ~* +@all"),
        ("ann", "command", "CONFIG SET timeout 90 requirepass (redacted)"),
        ("ann", "command", "FLUSHALL"),
        ("ann", "command", "SWAPDB 1 2"),
        ("ann", "message", "FLUSHDB called by a script"),
        ("ann", "message", "FLOTILLA CHANGE answered"),
    ] {
        let found = line(&mut cluster, &[("topic", "audit"), ("user", user), (name, value)]);
        assert!(found["client"].as_str().is_some_and(|it| it.contains(':')), "{found}");
    }
    line(&mut cluster, &[("target", "bob"), ("result", "ERR")]);
    assert!(!cluster.process(1).printed().contains("hush"));
}

#[test]
fn flood_of_failed_logins_hides_no_line_and_forges_none() {
    let mut cluster = Cluster::of_one(&[]).start();
    let mut wire = cluster.wire(1);
    for _ in 0..200 {
        wire.ask(&[b"AUTH", b"eve\nforged \x1b[2J", b"guess"]).expect("the node answers");
    }
    let mut http = socket(cluster.status(1).nodes[0].http_port);
    http.write_all(b"GET /metrics HTTP/1.0\r\nAuthorization: Basic YTpi\r\n\r\n")
        .expect("it is open");
    http.read_to_end(&mut Vec::new()).expect("the node answers");
    cluster.wait_until_it_says(1, "login failed over HTTP user=a client=127.0.0.1:");
    let log = cluster.process(1).printed();
    assert!((1..=40).contains(&log.matches("warning login failed user=").count()), "{log}");
    assert!(!log.contains("\nforged") && !log.contains('\x1b') && !log.contains("guess"), "{log}");
}

#[test]
fn level_comes_from_the_flag_and_changes_by_config_set() {
    let mut cluster = Cluster::of_one(&["--log-level=warning"]).start();
    let mut wire = cluster.wire(1);
    assert_eq!(wire.say("CONFIG GET loglevel"), "loglevel warning");
    assert!(!cluster.process(1).printed().contains(" info "));
    assert_eq!(wire.say("CONFIG SET loglevel debug"), "OK");
    drop(wire);
    cluster.wait_until_it_says(1, "debug client closed");
}

#[test]
fn elections_and_differing_timeouts_are_explained() {
    let mut cluster = Cluster::of_serve().keeping_slow_leaders().start();
    wait_for("node 3 leads", || {
        cluster.status(3).replicas.into_iter().find(|it| it.role == "leader")
    });
    cluster.kill(3);
    wait_for("an election names its reason", || {
        let logs = cluster.process(1).printed() + &cluster.process(2).printed();
        logs.contains("reason=\"the link to node 3 broke\"").then_some(())
    });
    cluster.start_node_with(3, &["--election-timeout=1s", "--request-timeout=8s"]);
    cluster.wait_until_it_says(1, "the timeouts of another node differ");
    cluster.wait_until_well();
    let times = cluster.wire(3).say("CONFIG GET election-timeout-ms heartbeat-ms hold-ms");
    assert_eq!(times, "election-timeout-ms 1000 heartbeat-ms 150 hold-ms 8000");
}
