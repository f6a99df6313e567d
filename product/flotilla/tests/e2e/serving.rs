//! Any node serves any key, and says how the cluster is.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};

use redis::Commands as _;

use crate::support::{Cluster, Wire, client, http, output_of, socket, status, wait_for};

#[test]
fn up_serves_set_and_get_on_any_node() {
    let mut up = Cluster::of_up(3).start();
    for key in 0..30 {
        let name = format!("key:{key}");
        let () = client(up.port(1 + key % 3)).set(&name, key).expect("it is stored");
        let got: usize = client(up.port(1 + (key + 1) % 3)).get(&name).expect("it is there");
        assert_eq!(got, key);
    }
    let printed = up.parent().printed();
    for word in ["shell", "redis-cli", "nc -q 1", &format!("127.0.0.1:{}", up.port(3))] {
        assert!(printed.contains(word), "{word} is missing: {printed}");
    }
    let at = format!("127.0.0.1:{}", up.port(2));
    assert_eq!(output_of(&["shell", "--at", &at, "GET", "key:7"]), "7\n");
    assert_eq!(output_of(&["shell", "--at", &at, "INCRBY", "key:7", "-1"]), "6\n");
}

#[test]
fn run_five_nodes_static_list() {
    let nodes = Cluster::of_run(5).start();
    let () = client(nodes.port(1)).set("five", "nodes").expect("it is stored");
    for node in 1..=5 {
        let got: String = client(nodes.port(node)).get("five").expect("it is there");
        assert_eq!(got, "nodes");
    }
    // The keys are in different slots of the only shard.
    let mut other = client(nodes.port(2));
    let () = redis::cmd("RENAME").arg("five").arg("ten").query(&mut other).expect("it is done");
    let said = status(nodes.port(4)).expect("it answers");
    assert_eq!((said.me, said.nodes.len(), said.shards.len()), (4, 5, 2));
}

/// Clients of the cluster port that read from replicas were sent to the leader each time.
#[test]
fn a_replica_that_may_answer_reads_does() {
    let up = Cluster::of_up(3).keeping_slow_leaders().start();
    let () = client(up.port(1)).set("key", "value").expect("it is stored");
    // Whoever was elected first hands the lead over to the preferred node, and that is the first.
    let said = wait_for("the first node leads everything", || {
        status(up.port(2)).filter(|said| said.shards.iter().all(|shard| shard.leader == Some(1)))
    });
    let mut replica = client(said.nodes[1].cluster_port);
    let get = |replica: &mut redis::Connection| replica.get::<_, String>("key");
    let moved = wait_for("it knows who leads", || get(&mut replica).err());
    assert!(moved.to_string().contains("Moved"), "{moved}");
    let () = redis::cmd("READONLY").query(&mut replica).expect("it is accepted");
    assert_eq!(get(&mut replica).expect("the leader is asked"), "value");
    let set = replica.set::<_, _, ()>("key", "other").expect_err("a write is for the primary");
    assert!(set.to_string().contains("Moved"), "{set}");
}

#[test]
fn one_node_alone_is_a_cluster() {
    let nodes = Cluster::of_run(1).start();
    let count: i64 = client(nodes.port(1)).incr("count", 1).expect("it counts");
    assert_eq!(count, 1);
}

#[test]
fn status_shows_nodes_and_leaders() {
    let up = Cluster::of_up(3).start();
    let at = format!("127.0.0.1:{}", up.port(1));
    let table = output_of(&["status", "--at", &at, "--wait"]);
    for node in 1..=3 {
        assert!(table.contains(&format!("127.0.0.1:{}", up.port(node))), "{table}");
    }
    assert!(table.contains("meta") && !table.contains("none"), "{table}");

    // Nobody answers at the first of these.
    let several = format!("127.0.0.1:1,{at}");
    let json = output_of(&["status", "--at", &several, "--json"]);
    let view: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    let shards = view["shards"].as_array().expect("a list");
    assert_eq!(shards.len(), 4);
    let slots: u64 = shards.iter().map(|shard| shard["slots"].as_u64().expect("a number")).sum();
    assert_eq!(slots, 16_384);
    for shard in shards {
        assert!(shard["leader"].is_u64(), "{shard}");
        assert_eq!(shard["replicas"].as_array().map(Vec::len), Some(3));
    }
    assert!(view["nodes"].as_array().expect("a list").iter().all(|node| node["up"] == true));
}

#[test]
fn the_http_port_says_alive_ready_and_what() {
    let nodes = Cluster::of_run(1).start();
    let port = status(nodes.port(1)).expect("it answers").nodes[0].http_port;
    assert_ne!(port, 0, "the port was free");
    assert!(http(port, "/healthz").starts_with("HTTP/1.1 200"));
    let answer = http(port, "/readyz");
    assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("\r\nready\n"), "{answer}");
    let answer = http(port, "/status.json");
    let body = answer.split("\r\n\r\n").nth(1).expect("a body");
    let said: flotilla_server::Status = serde_json::from_str(body).expect("a status");
    assert_eq!(said.me, 1);
}

#[test]
fn metrics_say_what_clients_and_shards_do() {
    let nodes = Cluster::of_run(3).start();
    let mut wire = Wire::connect(nodes.port(1)).expect("it listens");
    for line in ["SET short 1 PX 1", "SET long 1", "GET long", "GET none"] {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        wire.ask(&words).expect("it serves");
    }
    // The sum over all nodes, of all samples that begin so.
    let sum = |name: &str| {
        let texts = (1..=3).map(|node| http(nodes.port(node) + 20_000, "/metrics"));
        let is_sample = |line: &&str| line.starts_with(name);
        let value = |line: &str| line.rsplit(' ').next()?.parse::<f64>().ok();
        let of = |text: String| text.lines().filter(is_sample).filter_map(value).sum::<f64>();
        texts.map(of).sum::<f64>().ceil() as u64
    };
    for (name, expected) in [
        ("redis_up ", 3),
        ("redis_commands_total{cmd=\"set\"}", 2),
        ("redis_commands_total{cmd=\"get\"}", 2),
        ("redis_keyspace_hits_total", 1),
        ("redis_keyspace_misses_total", 1),
        ("redis_expired_keys_total", 1),
        ("redis_db_keys{db=\"db0\"}", 1),
        ("flotilla_shards_without_leader", 0),
        // Meta and a shard, each on three nodes.
        ("flotilla_shards_led", 2),
        ("flotilla_survivable_losses", 2),
    ] {
        wait_for(name, || (sum(name) == expected).then_some(()));
    }
    for name in ["flotilla_commit", "flotilla_sync", "flotilla_command"] {
        assert!(sum(&format!("{name}_duration_seconds_count")) > 0, "{name}");
    }
}

#[test]
fn a_node_without_a_majority_is_not_ready() {
    let mut nodes = Cluster::of_run(3).start();
    let left = (1..=3).find(|node| *node != nodes.leader(1)).expect("one leads");
    let port = nodes.port(left) + 20_000;
    wait_for("readiness is published", || {
        http(port, "/readyz").starts_with("HTTP/1.1 200").then_some(())
    });
    (1..=3).filter(|node| *node != left).for_each(|node| nodes.kill(node));
    let answer = wait_for("it can't serve", || {
        Some(http(port, "/readyz")).filter(|answer| answer.starts_with("HTTP/1.1 503"))
    });
    assert!(answer.contains("no leader within reach"), "{answer}");
}

#[test]
fn a_node_that_waits_is_alive_and_not_ready() {
    let mut nodes = Cluster::of_run(2);
    nodes.start_node(1);
    let port = nodes.port(1) + 20_000;
    let answer = wait_for("the HTTP port", || {
        let _open = TcpStream::connect(("127.0.0.1", port)).ok()?;
        let answer = http(port, "/readyz");
        (!answer.contains("starting")).then_some(answer)
    });
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
    assert!(http(port, "/healthz").starts_with("HTTP/1.1 200"));
    let missing = format!("127.0.0.1:{}", nodes.port(2));
    wait_for("the console says for whom it waits", || {
        nodes.process(1).printed().contains(&format!("waiting for {missing}")).then_some(())
    });
    nodes.start_node(2);
    nodes.wait_until_ready();
}

#[test]
fn a_client_that_sends_no_more_gets_its_replies() {
    let nodes = Cluster::of_run(3).start();
    let mut socket = socket(nodes.port(2));
    socket.write_all(b"SET half closed\r\nGET half\r\n").expect("it takes commands");
    socket.shutdown(Shutdown::Write).expect("it is open");
    let mut replies = Vec::new();
    socket.read_to_end(&mut replies).expect("the node closes in the end");
    assert_eq!(String::from_utf8_lossy(&replies), "+OK\r\n$6\r\nclosed\r\n");
}

#[test]
fn a_protocol_error_is_told_before_the_end() {
    let nodes = Cluster::of_run(1).start();
    let mut socket = socket(nodes.port(1));
    // What follows the error is never read, and must not make the system drop the reply.
    let mut bytes = b"*1\r\n+PING\r\n".to_vec();
    bytes.resize(200_000, b'x');
    let _ = socket.write_all(&bytes);
    let mut reply = Vec::new();
    socket.read_to_end(&mut reply).expect("the node says why and closes");
    let reply = String::from_utf8_lossy(&reply);
    assert!(reply.starts_with("-ERR Protocol error: expected '$', got '+'"), "{reply}");
}

#[test]
fn a_client_that_does_not_read_hinders_nobody() {
    let nodes = Cluster::of_run(1).start();
    let value = "v".repeat(100_000);
    let () = client(nodes.port(1)).set("big", &value).expect("it is stored");
    let mut greedy = socket(nodes.port(1));
    greedy.set_nonblocking(true).expect("it is a socket");
    let request = b"GET big\r\n".repeat(1_000);
    // Far more than a client may leave unread: in the end the node stops taking its requests.
    let mut rounds = 0;
    while greedy.write(&request).is_ok() && rounds < 100 {
        rounds += 1;
    }
    let got: String = client(nodes.port(1)).get("big").expect("others are served");
    assert_eq!(got.len(), value.len());
}
