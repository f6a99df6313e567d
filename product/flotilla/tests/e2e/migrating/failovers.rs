//! `flotilla import --follow` while another server takes its source's place.

use std::process::Command;

use super::{Scene, ask};
use crate::support::{PortRange, Process, RedisServer, Wire, wait_for};

const REFUSAL: &str = "has not cut over, and stays read-only";

fn master_and_replica() -> (RedisServer, RedisServer) {
    let mut master = RedisServer::empty("redis-server");
    let mut replica = RedisServer::empty("redis-server");
    ask(&mut replica.wire, &format!("REPLICAOF 127.0.0.1 {}", master.port));
    ask(&mut master.wire, "SET old 1");
    wait_for("the replica", || (ask(&mut replica.wire, "GET old") == "1").then_some(()));
    (master, replica)
}

#[test]
#[ignore = "needs redis-server"]
fn cut_over_after_a_sentinel_failover_needs_the_new_master() {
    let scene = Scene::new(1, 1);
    let (master, replica) = master_and_replica();
    let ports = PortRange::claim(1);
    let monitor = format!("sentinel monitor shop 127.0.0.1 {} 1", master.port);
    let config = format!("port {}\nbind 127.0.0.1\n{monitor}\n", ports.first());
    scene.write("sentinel.conf", config.as_bytes());
    let mut command = Command::new("redis-server");
    command.args(["sentinel.conf", "--sentinel"]).current_dir(&scene.directory);
    let _sentinel = Process::start(command, &scene.directory.path().join("sentinel.log"));
    let mut sentinel = wait_for("Sentinel listens", || Wire::connect(ports.first()).ok());
    let mut importer = scene.follow(&master.url());

    wait_for("a failover", || (ask(&mut sentinel, "SENTINEL FAILOVER shop") == "OK").then_some(()));
    // Sentinel closes the clients of the replica that it promotes.
    wait_for("a new master", || {
        let reply = Wire::connect(replica.port).ok()?.ask(&[b"SET", b"new", b"2"]).ok()?;
        reply.as_error().is_none().then_some(())
    });
    scene.run("import --cut-over", false, &[REFUSAL, &replica.port.to_string()]);
    assert!(scene.ask(0, "SET new 3").starts_with("-READONLY"));
    scene.run("status", true, &["health: degraded", "may have newer writes"]);

    importer.kill();
    importer = scene.follow(&replica.url());
    scene.run("import --cut-over", true, &["the lag was zero"]);
    assert_eq!(scene.ask(0, "MGET old new"), "1 2");
    assert!(!importer.printed().contains("begins anew"), "{}", importer.printed());
}

#[test]
#[ignore = "needs redis-server"]
fn resumed_importer_notices_a_promoted_replica() {
    let scene = Scene::new(1, 1);
    let (master, mut replica) = master_and_replica();
    scene.follow(&master.url()).kill();
    assert_eq!(ask(&mut replica.wire, "REPLICAOF NO ONE"), "OK");
    let _importer = scene.follow(&master.url());
    scene.run("import --cut-over", false, &[REFUSAL, "is a master now"]);
    drop(replica);
    scene.run("import --cut-over", true, &["the lag was zero"]);
}

#[test]
#[ignore = "needs redis-server"]
fn hello_that_names_another_master_stops_the_cut_over() {
    let scene = Scene::new(1, 1);
    let mut master = RedisServer::empty("redis-server");
    let _importer = scene.follow(&master.url());
    let hello = |port, epoch| {
        format!("PUBLISH __sentinel__:hello 127.0.0.1,1,id,{epoch},shop,127.0.0.1,{port},{epoch}")
    };
    ask(&mut master.wire, &hello(master.port, 0));
    let has_own_address = || scene.ask(0, "GET {flotilla.import}").contains("127.0.0.1");
    wait_for("the first hello", || has_own_address().then_some(()));
    ask(&mut master.wire, &hello(master.port + 1, 1));
    scene.run("import --cut-over", false, &[REFUSAL, "Sentinel has failed over"]);
}
