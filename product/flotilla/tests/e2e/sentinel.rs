//! Each node answers as a Sentinel.

use redis::Commands as _;
use rustix::process::Signal;

use crate::support::{Cluster, Wire, client, output_of, wait_for};

fn sentinel(nodes: &Cluster, node: usize) -> Wire {
    Wire::connect(nodes.port(node) + 2_000).expect("the port is open")
}

/// The address of a node as Sentinel writes it.
fn address(nodes: &Cluster, node: usize) -> String {
    format!("127.0.0.1 {}", nodes.port(node))
}

/// Waits until all running nodes name the same running node, and returns that node.
fn agreed_master(nodes: &Cluster) -> usize {
    wait_for("the sentinels agree", || {
        let query = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";
        let running = nodes.running();
        let named: Vec<_> = running.iter().map(|it| sentinel(nodes, *it).say(query)).collect();
        running.into_iter().find(|node| named.iter().all(|it| *it == address(nodes, *node)))
    })
}

/// Three nodes that serve, and their master.
fn settled() -> (Cluster, usize) {
    let nodes = Cluster::of_run(3).start();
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
    assert_eq!(events.say("PSUBSCRIBE *"), "psubscribe * 1");
    let receivers: u64 = client(nodes.port(witness)).publish("news", "hi").expect("it is sent");
    assert_eq!(receivers, 0, "messages of applications stay off the Sentinel port");

    nodes.kill(old);
    let new = agreed_master(&nodes);
    let (from, to) = (address(&nodes, old), address(&nodes, new));
    let mut next = || events.next_words();
    assert_eq!(next(), format!("pmessage * +sdown master mymaster {from}"));
    assert_eq!(next(), format!("pmessage * +switch-master mymaster {from} {to}"));

    nodes.kill(6 - old - witness);
    let mut lone = sentinel(&nodes, witness);
    wait_for("no master", || lone.say("SENTINEL MASTERS").is_empty().then_some(()));
    assert!(lone.say("SENTINEL MASTER mymaster").contains("cut off"));
    assert!(lone.say("SENTINEL CKQUORUM mymaster").contains("NOQUORUM 1 usable"));
}

#[test]
fn all_sentinels_answer_to_the_name_that_was_set() {
    let (mut nodes, old) = settled();
    let at = format!("127.0.0.1:{}", nodes.port(1));
    assert!(output_of(&["set", "sentinel-name", "Shop", "--at", &at]).contains("Shop"));
    let mut witness = sentinel(&nodes, old % 3 + 1);
    let has_quorum = |reply: String| reply.starts_with("OK 3 usable Sentinels").then_some(());
    wait_for("the name", || has_quorum(witness.say("SENTINEL CKQUORUM Shop")));
    assert_eq!(witness.say("SENTINEL GET-MASTER-ADDR-BY-NAME Shop"), address(&nodes, old));
    assert!(witness.say("SENTINEL MASTER mymaster").contains("use Shop"));
    witness.say("SUBSCRIBE +switch-master");
    nodes.kill(old);
    assert!(witness.next_words().starts_with("message +switch-master Shop "));
}

#[test]
fn clients_leave_a_master_that_hangs_and_stay_away_when_it_returns() {
    let (mut nodes, old) = settled();
    let mut events = sentinel(&nodes, old % 3 + 1);
    assert_eq!(events.say("SUBSCRIBE +switch-master"), "subscribe +switch-master 1");
    nodes.process(old).signal(Signal::STOP);
    let event = events.next_words();
    nodes.process(old).signal(Signal::CONT);
    nodes.wait_until_ready();
    let (from, to) = (address(&nodes, old), address(&nodes, agreed_master(&nodes)));
    assert_eq!(event, format!("message +switch-master mymaster {from} {to}"));
}

#[test]
fn a_master_that_stops_sends_its_clients_away_first() {
    let (mut nodes, old) = settled();
    let mut events = sentinel(&nodes, old);
    assert_eq!(events.say("SUBSCRIBE +switch-master"), "subscribe +switch-master 1");
    nodes.process(old).terminate();
    let event = events.next_words();
    let switch = format!("message +switch-master mymaster {} 127.0.0.1 ", address(&nodes, old));
    assert!(event.starts_with(&switch), "{event}");
}

#[test]
fn the_port_describes_the_cluster_and_serves_no_keys() {
    let (nodes, _) = settled();
    let mut wire = sentinel(&nodes, 1);
    assert_eq!(wire.say("ROLE"), "sentinel mymaster");
    assert_eq!(wire.say("CLIENT TRACKING ON OPTIN"), "OK", "rueidis sends this");
    let info = wire.say("INFO");
    assert!(info.contains("redis_mode:sentinel") && info.contains("sentinels=3"), "{info}");
    assert!(wire.say("SENTINEL MASTERS").contains("num-other-sentinels 2"));
    let others = wire.say("SENTINEL SENTINELS mymaster");
    let is_listed = |node| others.contains(&format!("port {} ", nodes.port(node) + 2_000));
    assert_eq!([1, 2, 3].map(is_listed), [false, true, true], "{others}");
    assert_eq!(wire.say("SENTINEL GET-MASTER-ADDR-BY-NAME other"), "");
    assert!(wire.say("SENTINEL MASTER other").ends_with("use mymaster"));
    assert!(wire.say("SENTINEL FAILOVER mymaster").starts_with("ERR unknown subcommand"));
    for command in ["GET ready", "SET a b", "MULTI", "PUBLISH a b", "EVAL return 0", "MONITOR"] {
        assert!(wire.say(command).contains("on the Sentinel port"), "{command}");
    }

    let mut plain = Wire::connect(nodes.port(1)).expect("the port is open");
    assert!(plain.say("SENTINEL MASTERS").contains("only on the node's Sentinel port"));
    assert_eq!(plain.say("INFO sentinel"), "");
    assert_eq!(plain.say("CONFIG SET requirepass secret"), "OK");
    let mut stranger = sentinel(&nodes, 2);
    assert!(stranger.say("SENTINEL MASTERS").starts_with("NOAUTH"));
    assert_eq!(stranger.say("AUTH secret"), "OK");
    assert!(stranger.say("SENTINEL MASTERS").starts_with("name mymaster"));
}
