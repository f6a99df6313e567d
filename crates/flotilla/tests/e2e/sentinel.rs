//! Each node answers as a Sentinel.

use flotilla_resp::Value;
use redis::Commands as _;

use crate::support::{Nodes, Wire, client, wait_for};

fn sentinel(nodes: &Nodes, node: usize) -> Wire {
    Wire::connect(nodes.port(node) + 2_000).expect("the port is open")
}

/// The words of a reply, with spaces between them.
fn text(reply: &Value) -> String {
    match reply {
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(" "),
        Value::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Value::Simple(line) | Value::Error(line) => line.clone(),
        Value::Integer(number) => number.to_string(),
        _ => String::new(),
    }
}

fn ask(wire: &mut Wire, command: &str) -> String {
    let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
    text(&wire.ask(&words).expect("the node answers"))
}

/// The address of a node as Sentinel writes it.
fn address(nodes: &Nodes, node: usize) -> String {
    format!("127.0.0.1 {}", nodes.port(node))
}

/// Waits until all running nodes name the same running node, and returns that node.
fn agreed_master(nodes: &Nodes) -> usize {
    wait_for("the sentinels agree", || {
        let query = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";
        let running = nodes.running();
        let named: Vec<_> =
            running.iter().map(|it| ask(&mut sentinel(nodes, *it), query)).collect();
        running.into_iter().find(|node| named.iter().all(|it| *it == address(nodes, *node)))
    })
}

/// Waits until all nodes have announced that they are fit, after which the master stays.
fn settled() -> (Nodes, usize) {
    let nodes = Nodes::start(3);
    for node in 1..=3 {
        let () = client(nodes.port(node)).set("ready", node).expect("it is stored");
    }
    let master = agreed_master(&nodes);
    (nodes, master)
}

#[test]
fn subscribers_hear_of_a_killed_master_and_a_lone_node_names_none() {
    let (mut nodes, old) = settled();
    let witness = old % 3 + 1;
    let mut events = sentinel(&nodes, witness);
    assert_eq!(ask(&mut events, "PSUBSCRIBE *"), "psubscribe * 1");
    let receivers: u64 = client(nodes.port(witness)).publish("news", "hi").expect("it is sent");
    assert_eq!(receivers, 0, "messages of applications stay off the Sentinel port");

    nodes.kill(old);
    let new = agreed_master(&nodes);
    let (from, to) = (address(&nodes, old), address(&nodes, new));
    let mut next = || text(&events.reply().expect("an event arrives"));
    assert_eq!(next(), format!("pmessage * +sdown master mymaster {from}"));
    assert_eq!(next(), format!("pmessage * +switch-master mymaster {from} {to}"));

    nodes.kill(6 - old - witness);
    let mut lone = sentinel(&nodes, witness);
    wait_for("no master", || ask(&mut lone, "SENTINEL MASTERS").is_empty().then_some(()));
    assert!(ask(&mut lone, "SENTINEL MASTER mymaster").contains("cut off"));
}

#[test]
fn a_master_that_stops_sends_its_clients_away_first() {
    let (mut nodes, old) = settled();
    let mut events = sentinel(&nodes, old);
    assert_eq!(ask(&mut events, "SUBSCRIBE +switch-master"), "subscribe +switch-master 1");
    nodes.process(old).terminate();
    let event = text(&events.reply().expect("the event comes before the connection ends"));
    let switch = format!("message +switch-master mymaster {} 127.0.0.1 ", address(&nodes, old));
    assert!(event.starts_with(&switch), "{event}");
}

#[test]
fn the_port_describes_the_cluster_and_serves_no_keys() {
    let (nodes, _) = settled();
    let mut wire = sentinel(&nodes, 1);
    assert_eq!(ask(&mut wire, "ROLE"), "sentinel mymaster");
    let info = ask(&mut wire, "INFO");
    assert!(info.contains("redis_mode:sentinel") && info.contains("sentinels=3"), "{info}");
    assert!(ask(&mut wire, "SENTINEL MASTERS").contains("num-other-sentinels 2"));
    let others = ask(&mut wire, "SENTINEL SENTINELS mymaster");
    let is_listed = |node| others.contains(&format!("port {} ", nodes.port(node) + 2_000));
    assert_eq!([1, 2, 3].map(is_listed), [false, true, true], "{others}");
    assert_eq!(ask(&mut wire, "SENTINEL GET-MASTER-ADDR-BY-NAME other"), "");
    assert!(ask(&mut wire, "SENTINEL MASTER other").ends_with("use mymaster"));
    assert!(ask(&mut wire, "SENTINEL FAILOVER mymaster").starts_with("ERR unknown subcommand"));
    for command in ["GET ready", "SET a b", "MULTI", "PUBLISH a b", "EVAL return 0", "MONITOR"] {
        assert!(ask(&mut wire, command).contains("on the Sentinel port"), "{command}");
    }

    let mut plain = Wire::connect(nodes.port(1)).expect("the port is open");
    assert!(ask(&mut plain, "SENTINEL MASTERS").contains("only on the node's Sentinel port"));
    assert_eq!(ask(&mut plain, "INFO sentinel"), "");
    assert_eq!(ask(&mut plain, "CONFIG SET requirepass secret"), "OK");
    let mut stranger = sentinel(&nodes, 2);
    assert!(ask(&mut stranger, "SENTINEL MASTERS").starts_with("NOAUTH"));
    assert_eq!(ask(&mut stranger, "AUTH secret"), "OK");
    assert!(ask(&mut stranger, "SENTINEL MASTERS").starts_with("name mymaster"));
}
