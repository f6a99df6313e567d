//! Nodes join and leave, and clients see nothing of it.

use redis::Commands as _;

use crate::support::{
    Cluster, ClusterExt as _, Counter, PortRange, Process, Wire, client, flotilla, status, wait_for,
};

/// Waits until the node at a port has so many replicas of data shards, and nothing moves.
fn wait_for_replicas(port: u16, count: usize) {
    wait_for(&format!("the node at port {port} has {count} replicas"), || {
        let status = status(port).filter(|status| status.ready && status.moves.is_empty())?;
        (status.data_replicas().count() == count && !status.cluster.is_empty()).then_some(())
    });
}

#[test]
fn a_node_gets_its_share_by_starting_and_gives_it_back_by_leaving() {
    let mut cluster = Cluster::of_serve().keeping_slow_leaders().start();
    let counter = Counter::start(cluster.port(1));
    let (code, refusal) = cluster.run(&["leave", "3"]);
    assert!(
        code == Some(1) && refusal.contains("3 replicas need 3 nodes and 2 would"),
        "{refusal}"
    );

    cluster.start_node(4);
    (1..=4).for_each(|place| wait_for_replicas(cluster.port(place), 3));
    wait_for("the new node leads a shard", || {
        cluster.status(4).data_replicas().any(|replica| replica.role == "leader").then_some(())
    });
    let (code, plan) = cluster.run(&["leave", "2", "--dry-run"]);
    assert!(code == Some(0) && plan.matches("from node 2 to node").count() == 3, "{plan}");
    assert_eq!(cluster.status(2).data_replicas().count(), 3, "a dry run moves nothing");

    let (code, said) = cluster.run(&["leave", &cluster.address(2)]);
    assert!(
        code == Some(0) && said.ends_with("node 2 has left and can be switched off\n"),
        "{said}"
    );
    wait_for_replicas(cluster.port(4), 4);
    let refused = client(cluster.port(2)).get::<_, Option<u64>>("counter:0");
    assert!(refused.is_err_and(|error| error.is_connection_dropped()));

    // The same line again: the old data goes, and the node joins under a new number.
    wait_for("the node knows that it has left", || {
        (cluster.status(2).nodes.len() == 1).then_some(())
    });
    cluster.stop(2);
    cluster.start_node(2);
    wait_for_replicas(cluster.port(2), 3);
    assert_eq!(cluster.status(2).me, 5);
    counter.finish(cluster.port(2));
}

#[test]
#[ignore = "slow"]
fn replicas_go_to_five_and_back_and_a_dead_node_is_replaced() {
    let mut cluster = Cluster::of_serve().start();
    let counter = Counter::start(cluster.port(1));
    assert!(cluster.run(&["set", "replicas", "5"]).1.contains("the cluster has 3"));
    (4..=5).for_each(|place| cluster.start_node(place));
    wait_for("both have joined", || (cluster.status(1).nodes.len() == 5).then_some(()));
    assert_eq!(cluster.run(&["set", "replicas", "5"]).0, Some(0));
    (1..=5).for_each(|place| wait_for_replicas(cluster.port(place), 4));
    assert_eq!(cluster.run(&["set", "replicas", "3"]).0, Some(0));
    assert_eq!(cluster.run(&["set", "replace-after", "1s"]).0, Some(0));
    cluster.wait_until_well();
    assert!(cluster.run(&["status"]).1.contains("any one node may fail"));

    cluster.kill(3);
    for place in [1, 2, 4, 5] {
        wait_for_replicas(cluster.port(place), 3);
    }
    assert_eq!(cluster.run(&["leave", "3"]).0, Some(0));
    cluster.wait_until_well();
    counter.finish(cluster.port(5));
}

#[test]
fn a_cluster_of_up_grows_too() {
    let (up, ports) = (Cluster::of_up(3).start(), PortRange::claim(1));
    let () = client(up.port(1)).set("kept", "yes").expect("it is stored");
    let directory = tempfile::tempdir().expect("a directory for the test");
    let mut command = flotilla();
    command.args(["serve", "--insecure", "--seeds", &format!("127.0.0.1:{}", up.port(2))]);
    command
        .args(["--port", &ports.first().to_string(), "--data"])
        .arg(directory.path().join("data"));
    let _node = Process::start(command, &directory.path().join("log"));
    wait_for_replicas(ports.first(), 2);
    assert_eq!(client(ports.first()).get("kept"), Ok("yes".to_owned()));
}

#[test]
fn up_starts_again_without_a_node_that_has_left() {
    let mut up = Cluster::of_up(4).start();
    let () = client(up.port(1)).set("kept", "yes").expect("it is stored");
    let at = format!("127.0.0.1:{}", up.port(2));
    let left = flotilla().args(["leave", "1", "--at", &at]).output().expect("it starts");
    assert!(left.status.success(), "{left:?}");
    assert!(up.parent().interrupt().success());
    up.start_all();
    assert_eq!(client(up.port(2)).get("kept"), Ok("yes".to_owned()));
}

#[test]
fn first_secret_and_first_authority_are_added_node_by_node() {
    let (directory, ports) = (tempfile::tempdir().expect("a directory"), PortRange::claim(2));
    let file = |name: &str| directory.path().join(name);
    let authority = flotilla_server::Authority::create(&file("ca.pem")).expect("there is room");
    authority.issue(&file("node.pem"), &file("key.pem")).expect("there is room");
    let ca = std::fs::read_to_string(file("ca.pem")).expect("it was written");
    let ports = [ports.first(), ports.first() + 1];
    let start = |node: usize, lines: &str| {
        let mut command = flotilla();
        let nodes = format!("[['127.0.0.1:{}','127.0.0.1:{}']]", ports[0], ports[1]);
        command.args(["run", "127.0.0.1", &ports[node].to_string(), &nodes]);
        command.current_dir(&directory);
        for (flag, proof) in [("secret-file", "a secret"), ("tls-ca", &ca)] {
            let path = file(&format!("{flag}-{node}"));
            std::fs::write(&path, lines.replace("PROOF", proof)).expect("there is room");
            command.args((!lines.is_empty()).then(|| format!("--{flag}={}", path.display())));
        }
        command.args(["--tls-cert=node.pem", "--tls-key=key.pem"]);
        Process::start(command, &file(&format!("log-{node}")))
    };
    let mut nodes = [0, 1].map(|node| start(node, ""));
    let writes = || {
        let reply = Wire::connect(ports[0]).ok()?.ask(&[b"SET", b"k", b"v"]).ok()?;
        reply.as_error().is_none().then_some(())
    };
    wait_for("the founding", writes);
    // A write needs both nodes, and each step restarts the other one first.
    for (lines, order) in [("(none)\nPROOF", [0, 1]), ("PROOF\n(none)", [1, 0]), ("PROOF", [0, 1])]
    {
        for node in order {
            nodes[node].kill();
            nodes[node] = start(node, lines);
            wait_for(lines, writes);
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_node_needs_the_secret_and_the_secret_can_be_changed() {
    let output = flotilla().args(["serve", "--seeds", "localhost:1"]).output().expect("it starts");
    assert!(String::from_utf8_lossy(&output.stderr).contains("--secret-file"));

    let mut cluster = Cluster::of_serve().start();
    cluster.secrets = "another secret\n";
    cluster.start_node(4);
    cluster.wait_until_it_says(4, "wrong secret");
    cluster.wait_until_it_says(1, "wrong secret");
    assert!(cluster.status(4).cluster.is_empty() && cluster.status(1).nodes.len() == 3);
    cluster.kill(4);

    for secrets in ["a secret\nanother secret\n", "another secret\na secret\n"] {
        cluster.secrets = secrets;
        for place in 1..=3 {
            cluster.stop(place);
            cluster.start_node(place);
            cluster.wait_until_well();
        }
    }
    cluster.secrets = "another secret\n";
    cluster.start_node(4);
    wait_for_replicas(cluster.port(4), 3);
}
