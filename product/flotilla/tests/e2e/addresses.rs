//! A node is its disk: addresses change, disks are lost and copied, and nodes restart.

use std::io::{Read as _, Write as _};
use std::process::Command;

use redis::Commands as _;

use crate::support::{
    Cluster, ClusterExt as _, Counter, PortRange, Process, client, flotilla, socket, status,
    wait_for,
};

fn readyz(port: u16) -> String {
    let (mut socket, mut answer) = (socket(port + 20_000), String::new());
    socket.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").expect("it is connected");
    socket.read_to_string(&mut answer).expect("it answers");
    answer
}

fn copy_disk(cluster: &Cluster, from: usize, to: usize) {
    let copied =
        Command::new("cp").arg("-r").arg(cluster.data(from)).arg(cluster.data(to)).status();
    assert!(copied.expect("there is cp").success());
}

#[test]
fn a_cluster_serves_at_new_addresses_and_two_nodes_swap_theirs() {
    let mut cluster = Cluster::of_serve().start();
    let () = client(cluster.port(1)).set("kept", "yes").expect("it is stored");
    (1..=3).for_each(|place| cluster.kill(place));
    cluster.seeds = vec![4, 5, 6];
    for (place, disk) in [(4, 3), (5, 1), (6, 2)] {
        cluster.start_node_on(place, disk);
    }
    cluster.wait_until_well();
    (4..=5).for_each(|place| cluster.kill(place));
    for (place, disk) in [(4, 1), (5, 3)] {
        cluster.start_node_on(place, disk);
    }
    cluster.wait_until_well();
    assert_eq!([4, 5, 6].map(|place| cluster.status(place).me), [1, 3, 2]);

    // A blank disk under the name of a member takes its place.
    cluster.kill(5);
    cluster.start_node_on(5, 9);
    wait_for("it is node 3", || (cluster.status(5).disk == 1).then_some(()));
    cluster.wait_until_well();
    assert_eq!((cluster.status(5).me, cluster.status(4).nodes.len()), (3, 3));
    assert_eq!(client(cluster.port(5)).get("kept"), Ok("yes".to_owned()));
}

#[test]
fn two_seeds_move_while_the_other_nodes_run() {
    let mut cluster = Cluster::of_serve().start();
    cluster.start_node(4);
    wait_for("the fourth node has joined", || (cluster.status(4).nodes.len() == 4).then_some(()));
    (1..=2).for_each(|place| cluster.kill(place));
    cluster.seeds = vec![5, 6, 3];
    cluster.start_node_on(5, 1);
    cluster.start_node_on(6, 2);
    cluster.wait_until_well();
}

/// The clone has copies of two of the three disks, and so keeps dialling the original's first node.
/// The original dials the clone's node that has got the address of its own third node.
#[test]
fn clone_with_other_seeds_never_links_with_the_original() {
    let mut cluster = Cluster::of_serve().start();
    let () = client(cluster.port(1)).set("owner", "original").expect("it is stored");
    (1..=3).for_each(|place| cluster.kill(place));
    copy_disk(&cluster, 2, 5);
    copy_disk(&cluster, 3, 6);
    (1..=2).for_each(|place| cluster.start_node(place));

    cluster.seeds = vec![3, 5];
    for round in ["first start", "restart"] {
        cluster.start_node_on(3, 6);
        cluster.start_node(5);
        wait_for("the clone serves", || {
            status(cluster.port(3))?.ready.then_some(())?;
            client(cluster.port(3)).set::<_, _, ()>("owner", round).ok()
        });
        wait_for("both sides have dialled", || (cluster.status(3).uptime_ms > 1_500).then_some(()));
        assert_eq!(client(cluster.port(1)).get("owner"), Ok("original".to_owned()), "{round}");
        assert_eq!(client(cluster.port(5)).get("owner"), Ok(round.to_owned()));
        let ports: Vec<u16> = cluster.status(5).nodes.iter().map(|node| node.port).collect();
        assert_eq!(ports, [0, cluster.port(5), cluster.port(3)], "no client goes to the original");
        cluster.kill(3);
        cluster.kill(5);
    }
    cluster.wait_until_it_says(1, "was started with other seeds");

    // The original has not taken the clone's starts for those of its own disk.
    cluster.seeds = vec![1, 2, 3];
    cluster.start_node(3);
    cluster.wait_until_well();
    assert_eq!([1, 2, 3].map(|place| cluster.status(place).disk), [0; 3]);
}

#[test]
fn run_takes_a_list_with_new_addresses() {
    let mut nodes = Cluster::of_run(3).start();
    let () = client(nodes.port(1)).set("kept", "yes").expect("it is stored");
    (1..=3).for_each(|node| nodes.kill(node));
    let ports = PortRange::claim(3);
    let port = |node: usize| ports.first() + 3 - node as u16;
    let list =
        format!("[['localhost:{}','localhost:{}','localhost:{}']]", port(1), port(2), port(3));
    let start = |node| {
        let mut command = flotilla();
        command.args(["run", "localhost", &port(node).to_string(), &list, "--data"]);
        command.arg(nodes.data(node));
        Process::start(command, &nodes.data(node).with_extension("moved"))
    };
    let _processes = [1, 2, 3].map(start);
    for node in 1..=3 {
        wait_for("it is ready", || status(port(node))?.ready.then_some(()));
        assert_eq!(client(port(node)).get("kept"), Ok("yes".to_owned()));
    }
}

#[test]
#[ignore = "slow"]
fn a_copy_of_a_running_disk_waits_and_says_so() {
    let mut cluster = Cluster::of_serve().start();
    cluster.stop(2);
    copy_disk(&cluster, 2, 4);
    cluster.start_node(2);
    cluster.wait_until_well();
    let (before, counter) = (cluster.status(2), Counter::start(cluster.port(2)));
    cluster.start_node(4);
    let said =
        format!("this directory is a copy of node 2's, which runs at {}", cluster.address(2));
    cluster.wait_until_it_says(4, &said);
    wait_for("it has been told several times", || {
        (cluster.status(4).uptime_ms > 4_000).then_some(())
    });
    assert!(cluster.status(4).replicas.is_empty() && readyz(cluster.port(4)).contains(&said));
    assert_eq!((cluster.status(2).incarnation, cluster.status(2).disk), (before.incarnation, 0));
    counter.finish(cluster.port(1));
}

#[test]
#[ignore = "slow"]
fn blank_seeds_found_no_second_cluster_while_a_member_calls() {
    let mut cluster = Cluster::of_serve();
    cluster.seeds = vec![1];
    cluster.start_node(2);
    cluster.wait_until_it_says(2, &format!("waiting for {}", cluster.address(1)));
    cluster.start_node(1);
    wait_for("the second node has joined", || (cluster.status(2).nodes.len() == 2).then_some(()));
    cluster.wait_until_well();
    cluster.kill(1);
    cluster.flags = vec!["--shards=4", "--founding-delay-ms=3000"];
    cluster.start_node_on(1, 9);
    cluster.wait_until_it_says(1, "cannot replace the previous one yet");
    wait_for("it could have founded", || (cluster.status(1).uptime_ms > 4_000).then_some(()));
    assert_eq!(cluster.status(1).cluster, "");
}

#[test]
fn a_node_that_stops_transfers_its_leaderships_and_waits_while_it_is_needed() {
    let mut cluster = Cluster::of_serve();
    cluster.set_flag("--stop-wait", 60);
    let mut cluster = cluster.start();
    let counter = Counter::start(cluster.port(3));
    cluster.flags = vec!["--stop-wait=60"];
    for place in 1..=2 {
        cluster.stop(place);
        let led = cluster.status(3).shards;
        assert!(
            led.iter().all(|shard| shard.leader.is_some_and(|it| it != place as u32)),
            "{led:?}"
        );
        cluster.start_node(place);
        cluster.wait_until_well();
    }

    cluster.stop(1);
    cluster.process(2).terminate();
    cluster.wait_until_it_says(2, "would have no majority without this node");
    assert!(readyz(cluster.port(2)).contains("503"));
    cluster.start_node(1);
    assert!(cluster.process(2).wait().success());
    counter.finish(cluster.port(1));
}

#[test]
fn a_shard_without_a_leader_is_an_alert_and_the_node_stays_ready() {
    let mut cluster = Cluster::of_serve().start();
    cluster.start_node(4);
    wait_for("the fourth node has its share", || {
        let status = cluster.status(4);
        (status.data_replicas().count() == 3 && status.moves.is_empty()).then_some(())
    });
    cluster.wait_until_well();
    (1..=2).for_each(|place| cluster.kill(place));
    wait_for("the node says so", || {
        let answer = readyz(cluster.port(3));
        (answer.contains("200 OK") && answer.contains("no leader within reach")).then_some(())
    });
}
