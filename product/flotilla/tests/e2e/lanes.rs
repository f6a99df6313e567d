//! Several nodes in one process.

use redis::Commands as _;

use crate::support::{Cluster, PortRange, Process, client, flotilla, status, wait_for};

#[test]
fn a_process_with_two_nodes_can_be_lost() {
    let mut up = Cluster::of_lanes(6, 2).keeping_slow_leaders().start();
    assert_eq!(up.parent().children().len(), 3);
    let keys: Vec<String> = (0..60).map(|key| format!("key {key}")).collect();
    for (at, key) in keys.iter().enumerate() {
        let () = client(up.port(1 + at % 6)).set(key, at).expect("it is stored");
    }
    let leaders = |node| {
        let replicas = status(up.port(node)).expect("it answers").replicas;
        replicas.iter().filter(|replica| replica.shard > 0 && replica.role == "leader").count()
    };
    wait_for("both nodes of a process lead", || (leaders(1) > 0 && leaders(4) > 0).then_some(()));

    up.parent().kill_child(0);
    for (at, key) in keys.iter().enumerate() {
        let was: usize = client(up.port(2 + at % 2)).incr(key, 1).expect("two of three are enough");
        assert_eq!(was, at + 1);
    }
    assert!(up.parent().interrupt().success());
    up.start_all();
    let is: Vec<usize> = client(up.port(6)).mget(&keys).expect("they are there");
    assert_eq!(is, (1..=60).collect::<Vec<_>>());
}

#[test]
fn nodes_of_a_list_can_share_a_process_or_not() {
    let ports = PortRange::claim(2);
    let directory = tempfile::tempdir().expect("a directory for the test");
    let (first, second) = (ports.first(), ports.first() + 1);
    let data = directory.path().join("data");
    let run = |port: u16, lanes: u16, data: &std::path::Path| {
        let lists = format!("[['127.0.0.1:{first}'], ['127.0.0.1:{second}']]");
        let mut command = flotilla();
        command.args(["run", "127.0.0.1", &port.to_string(), &lists]);
        command.args(["--lanes", &lanes.to_string(), "--data"]).arg(data);
        Process::start(command, &directory.path().join(format!("{port}-{lanes}.log")))
    };
    let ready = |port| wait_for("ready", || status(port)?.ready.then_some(()));

    let mut both = run(first, 2, &data);
    [first, second].into_iter().for_each(ready);
    for key in 0..20 {
        let () = client(first).set(key, key).expect("it is stored");
    }
    assert!(both.printed().contains(" node=2 "), "lines say whose they are: {}", both.printed());
    assert!(both.interrupt().success());

    let _one = run(first, 1, &data);
    let _other = run(second, 1, &directory.path().join(format!("data-{second}")));
    [first, second].into_iter().for_each(ready);
    for key in 0..20 {
        let is: i32 = client(second).get(key).expect("it is there");
        assert_eq!(is, key);
    }
}

#[test]
fn a_process_ends_when_one_of_its_nodes_has_to() {
    let ports = PortRange::claim(2);
    let directory = tempfile::tempdir().expect("a directory for the test");
    let _taken = std::net::TcpListener::bind(("127.0.0.1", ports.first() + 1)).expect("free");
    let lists = format!("[['127.0.0.1:{}', '127.0.0.1:{}']]", ports.first(), ports.first() + 1);
    let mut command = flotilla();
    command.args(["run", "127.0.0.1", &ports.first().to_string(), &lists, "--lanes", "2"]);
    command.arg("--data").arg(directory.path().join("data"));
    let mut process = Process::start(command, &directory.path().join("log"));
    assert_eq!(process.wait().code(), Some(1), "{}", process.printed());
    assert!(process.printed().contains("is in use"), "{}", process.printed());
}
