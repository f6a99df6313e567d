//! `flotilla top`, the limit of clients as monitors see it, and the example of a load balancer.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use flotilla_server::top::Top;
use rustix::process::Signal;

use crate::support::{Cluster, PortRange, Process, Wire, http, socket, wait_for};

#[test]
#[ignore = "slow"]
fn top_names_hot_key_and_largest_prefix_as_text() {
    let cluster = Cluster::of_serve().start();
    let hot = "hot:\x1b[2J";
    let mut wire = cluster.wire(1);
    wire.say("CLIENT SETNAME mailer");
    wire.say(&format!("SET {hot} 1"));
    for number in 0..200 {
        wire.say(&format!("SETRANGE page:{number} 9999 x"));
    }
    let is_done = AtomicBool::new(false);
    let (json, text) = std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let key = if number % 10 == 0 { hot.to_owned() } else { format!("cold:{number}") };
                wire.say(&format!("GET {key}"));
            }
        });
        let outputs = (cluster.run(&["top", "--json"]), cluster.run(&["top"]));
        is_done.store(true, Ordering::Relaxed);
        outputs
    });
    assert_eq!((json.0, text.0), (Some(0), Some(0)), "{json:?} {text:?}");
    let top: Top = serde_json::from_str(&json.1).expect("the output is JSON");
    assert_eq!(top.keys[0].name, r"hot:\x1b[2J");
    assert!((7.0..13.0).contains(&top.keys[0].percent), "{top:?}");
    let largest = &top.memory.prefixes[0];
    assert_eq!((largest.name.as_str(), largest.keys), ("page:", Some(200)));
    assert!((2_000_000..2_200_000).contains(&largest.bytes), "{largest:?}");
    assert!(text.1.contains("name=mailer") && text.1.contains("page:*"), "{}", text.1);
    assert!(!text.1.contains('\x1b'), "{}", text.1);
}

#[test]
fn silent_connections_at_limit_are_counted_and_killed() {
    let directory = tempfile::tempdir().expect("a directory for the test");
    let ports = PortRange::claim(1);
    let port = ports.first();
    let mut command = crate::support::flotilla();
    command.current_dir(directory.path());
    command.args(format!("redis-server --port {port} --maxclients 20 --save").split(' ')).arg("");
    let _node = Process::start(command, &directory.path().join("log"));
    let mut wire = wait_for("the node serves", || {
        let mut wire = Wire::connect(port).ok()?;
        wire.ask(&[b"SET", b"a", b"1"]).ok()?.as_error().is_none().then_some(wire)
    });
    let mut await_info = |line: &str| {
        wait_for(line, || wire.say("INFO").contains(&format!("\n{line}\r")).then_some(()));
    };
    let _silent: Vec<_> = (0..19).map(|_| socket(port)).collect();
    await_info("connected_clients:20");
    await_info("maxclients:20");
    let refusal = Wire::connect(port).expect("the system accepts it").say("PING");
    assert!(refusal.contains("max number of clients"), "{refusal}");
    await_info("rejected_connections:1");
    assert_eq!(wire.say("CLIENT LIST").matches("cmd=NULL").count(), 19);
    assert_eq!(wire.say("CLIENT KILL TYPE normal"), "19");
    wait_for("room for a client", || {
        Wire::connect(port).ok()?.ask(&[b"PING"]).ok()?.as_error().is_none().then_some(())
    });
}

#[test]
#[ignore = "needs haproxy"]
fn load_balancer_moves_clients_off_hung_and_killed_nodes() {
    const MOVED_WITHIN: Duration = Duration::from_secs(10);
    let mut cluster = Cluster::of_serve();
    cluster.host = "127.0.0.1";
    let mut cluster = cluster.start();
    let ports = PortRange::claim(1);
    let mut config = include_str!("../../../../deploy/haproxy.cfg").to_owned();
    config = config.replace("bind :6379", &format!("bind 127.0.0.1:{}", ports.first()));
    for place in 1..=3 {
        let server =
            format!("{} check port {}", cluster.address(place), cluster.port(place) + 20_000);
        config = config.replace(&format!("db{place}:7000 check port 27000"), &server);
    }
    assert!(!config.contains(":7000") && !config.contains(":6379"), "{config}");
    std::fs::write(cluster.file("haproxy.cfg"), config).expect("there is room");
    let mut command = Command::new("haproxy");
    command.arg("-f").arg(cluster.file("haproxy.cfg"));
    let _balancer = Process::start(command, &cluster.file("haproxy.log"));

    // A client that can write, with its node.
    let connect = || {
        wait_for("a node behind the balancer", || {
            let mut wire = Wire::connect(ports.first()).ok()?;
            wire.ask(&[b"SET", b"a", b"1"]).ok()?.as_error().is_none().then_some(())?;
            let info = wire.say("INFO raft");
            (1..=3).find(|node| info.contains(&format!("\nnode:{node}\r"))).map(|node| (node, wire))
        })
    };
    let mut clients: Vec<_> = (0..6).map(|_| connect()).collect();
    assert!((1..=3).all(|node| clients.iter().any(|(of, _)| *of == node)), "all nodes get clients");

    for signal in [Signal::STOP, Signal::KILL] {
        let (victim, mut worker) = clients.pop().unwrap_or_else(connect);
        let place = (1..=3).find(|place| {
            http(cluster.port(*place) + 20_000, "/status.json")
                .contains(&format!("\"me\":{victim},"))
        });
        let place = place.expect("each node has a place");
        worker.send(b"BLPOP jobs 0\r\n").expect("the connection is open");
        let began = Instant::now();
        cluster.process(place).signal(signal);
        assert!(worker.reply().is_err(), "the blocked worker's connection is closed");
        for _ in 0..4 {
            assert_ne!(connect().0, victim);
        }
        assert!(began.elapsed() < MOVED_WITHIN, "{:?}", began.elapsed());
        if signal == Signal::STOP {
            cluster.process(place).signal(Signal::CONT);
            wait_for("the node gets clients again", || (connect().0 == victim).then_some(()));
            cluster.wait_until_well();
            clients.clear();
        }
    }
}
