//! Tools that reach a cluster only at one forwarded address, as on the host of Compose.

use std::process::Output;

use crate::support::{Cluster, ClusterExt as _, flotilla, wait_for};

/// No node runs at these places.
const FORWARDED: usize = 7;
const NOWHERE: usize = 8;

/// Runs a verb for which only a forwarded port leads to a node, and returns all that it prints.
#[track_caller]
fn run(cluster: &Cluster, line: &str, login: &str) -> (bool, String) {
    let mut verb = flotilla();
    verb.args(line.split(' ')).args(login.split_whitespace()).current_dir(cluster.file(""));
    verb.args(["--at", &cluster.address(FORWARDED)]).env("LD_PRELOAD", cluster.file("shim.so"));
    let mut route = |from: u16, to| {
        verb.env(format!("SHIM_ROUTE_{from}"), cluster.port(to).to_string());
    };
    for port in cluster.running().into_iter().map(|place| cluster.port(place)) {
        route(port, NOWHERE);
        route(port + 20_000, NOWHERE);
    }
    route(cluster.port(FORWARDED), 2);
    let Output { status, stdout, stderr } = verb.output().expect("it starts");
    (status.success(), String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned())
}

#[test]
fn every_tool_works_through_one_address_with_tls_and_a_password() {
    let mut cluster = Cluster::of_serve();
    (cluster.host, cluster.flags[0]) = ("127.0.0.1", "--shards=2");
    cluster.prepare_ailments(0);
    cluster.secure();
    (1..=3).for_each(|place| cluster.start_node(place));
    let login = "--tls-ca ca.pem --password-file password";
    wait_for("all is well", || run(&cluster, "status", login).0.then_some(()));
    for (line, expected) in [
        ("shell MSET a 1 b 2", "OK"),
        ("set replace-after 7m", "replace-after: 7m"),
        ("upgrade --finish", "the highest"),
        ("backup --to saved", "is complete"),
        ("export out.rdb", "exported 2 keys"),
        ("shell FLUSHALL", "OK"),
        ("restore --from saved", "2 keys"),
        ("import out.rdb --replace", "imported 2 keys"),
        ("compare out.rdb", "2 keys are equal"),
    ] {
        let (is_success, said) = run(&cluster, line, login);
        assert!(is_success && said.contains(expected), "{line}: {said}");
    }
    run(&cluster, "shell ACL SETUSER default -flotilla|relay", login);
    let (is_success, said) = run(&cluster, "status", login);
    assert!(!is_success && said.contains("needs +flotilla|relay"), "{said}");
}

#[test]
fn relay_leads_only_to_nodes_and_passes_on_no_login() {
    let cluster = Cluster::of_one(&[]).start();
    let mut wire = cluster.wire(1);
    let elsewhere = format!("FLOTILLA RELAY {}", cluster.address(NOWHERE));
    assert!(wire.say(&elsewhere).contains("no node has"));
    let relay = format!("FLOTILLA RELAY {}", cluster.address(1));
    wire.say("MULTI");
    assert!(wire.say(&relay).contains("inside MULTI is not allowed"));
    wire.say("DISCARD");
    assert_eq!(wire.say("CONFIG SET requirepass secret"), "OK");
    assert!(cluster.wire(1).say(&relay).contains("NOAUTH"));
    assert_eq!([wire.say("AUTH secret"), wire.say(&relay)], ["OK", "OK"]);
    assert!(wire.say("PING").contains("NOAUTH"));
    assert_eq!([wire.say("AUTH secret"), wire.say("PING")], ["OK", "PONG"]);
}
