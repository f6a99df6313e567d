//! Copies of a cluster through its cluster ports, and of a source whose masters ignore their slots.

use std::process::Command;

use super::{Scene, ask, check};
use crate::support::{Cluster, PortRange, RedisServer, Wire, wait_for};

const KEYS: usize = 60;

impl Scene {
    /// Three primaries with keys of which some fill several pages of a copy.
    fn of_three_primaries() -> Self {
        let scene = Self::new(3, 3);
        let mut wire = scene.wire();
        for key in 0..KEYS {
            let line = match key % 20 {
                0 => format!("SETRANGE key{key} 1500000 x"),
                1 => format!("XADD key{key} 1 field {}", "x".repeat(16_378)),
                2 => format!("HSETEX key{key} EX 9000 FIELDS 1 field value"),
                _ => format!("SET key{key} 0"),
            };
            assert!(!ask(&mut wire, &line).starts_with('-'), "{line}");
        }
        let mut wire = Wire::connect(scene.cluster_port(2)).expect("it listens");
        let has_three = |wire: &mut Wire| ask(wire, "CLUSTER INFO").contains("cluster_size:3");
        wait_for("three primaries", || has_three(&mut wire).then_some(()));
        scene
    }

    fn cluster_port(&self, place: usize) -> u16 {
        self.nodes.port(place) + 1_000
    }

    fn cluster_address(&self) -> String {
        format!("127.0.0.1:{}", self.cluster_port(2))
    }
}

#[test]
#[ignore = "slow"]
fn import_from_a_cluster_port_gets_each_key_and_write_once() {
    let (mut source, standby) = (Scene::of_three_primaries(), Scene::new(1, 1));
    let url = format!("redis://{}", source.cluster_address());
    standby.run(&format!("import {url}"), true, &["imported 60 keys", " 0 warnings"]);
    standby.ask(0, "FLUSHALL");

    let mut importer = standby.follow(&url);
    (0..10).for_each(|_| _ = source.ask(0, "INCR n"));
    // These keys have different primaries.
    assert_eq!(source.ask(0, "RENAME n foo"), "OK");
    standby.await_reply("MGET n foo", "nil 10");
    source.nodes.kill(1);
    wait_for("a leader", || (source.ask(0, "SET after 1") == "OK").then_some(()));
    standby.await_reply("GET after", "1");
    standby.run("import --cut-over", true, &["the lag was zero"]);
    assert!(importer.wait().success());
    assert!(!importer.printed().contains("begins anew"), "{}", importer.printed());
    standby.run(&format!("compare {url}"), true, &["62 keys are equal"]);
}

#[test]
#[ignore = "slow"]
fn tools_get_each_key_once_at_a_cluster_port() {
    let scene = Scene::of_three_primaries();
    let at = scene.cluster_address();
    // Without `INFO` the import takes the source for a Redis Cluster, and copies each primary.
    scene.ask(0, "ACL SETUSER replica on >pw +psync +replconf +ping +cluster|slots");
    scene.ask(0, "ACL SETUSER scanner on >pw ~* +@all -psync");
    for (line, expected) in [
        ("export out.rdb --for valkey-9".to_owned(), "60 keys"),
        ("backup --to copy".to_owned(), "60 keys"),
        ("compare out.rdb".to_owned(), "60 keys are equal"),
        (format!("import --check redis://replica:pw@{at}"), "would import 60 keys"),
        (format!("compare redis://replica:pw@{at}"), "60 keys are equal"),
        (format!("compare redis://scanner:pw@{at}"), "60 keys are equal"),
    ] {
        let mut command = crate::support::flotilla();
        command.args(line.split(' ')).args(["--at", &at]).current_dir(&scene.directory);
        check(command.output().expect("it starts"), true, &[expected]);
    }
}

/// A copier would ask the replica once for each primary behind which the map lists the replica.
#[test]
#[ignore = "slow"]
fn replica_of_two_shards_copies_one_primary() {
    let mut nodes = Cluster::of_serve();
    nodes.set_flag("--shards", 2);
    for (place, zone) in [(1, "--zone=a"), (2, "--zone=a"), (3, "--zone=b")] {
        nodes.start_node_with(place, &[zone]);
    }
    nodes.wait_until_ready();
    let set = ["set", "leader-zone", "a"];
    wait_for("the planner knows the zone", || (nodes.run(&set).0 == Some(0)).then_some(()));
    let replica = || Wire::connect(nodes.port(3) + 1_000).expect("it listens");
    wait_for("two primaries", || {
        let map = ask(&mut replica(), "CLUSTER NODES");
        (map.contains("myself,slave") && map.matches("master").count() == 2).then_some(())
    });
    let map = ask(&mut replica(), "CLUSTER SLOTS");
    let ranges_with = |place| map.matches(&format!(" {} ", nodes.port(place) + 1_000)).count();
    assert!([ranges_with(1), ranges_with(2)].contains(&ranges_with(3)), "{map}");
    let answer = ask(&mut replica(), "PSYNC ? -1");
    assert!(answer.contains("FULLRESYNC"), "{answer}");
}

#[test]
#[ignore = "needs redis-cli"]
fn cluster_backup_of_redis_cli_has_each_key_once() {
    let scene = Scene::of_three_primaries();
    let mut backup = Command::new("redis-cli");
    backup.args(["--cluster", "backup", &scene.cluster_address(), "."]);
    check(backup.current_dir(&scene.directory).output().expect("it starts"), true, &[]);
    let names = std::fs::read_dir(&scene.directory).expect("it exists").flatten();
    let names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let files: Vec<String> = names.filter(|name| name.starts_with("redis-node-")).collect();
    assert_eq!(files.len(), 3);
    let import = format!("import --check {}", files.join(" "));
    scene.run(&import, true, &["would import 60 keys", " 0 warnings"]);
}

#[test]
#[ignore = "needs redis-server"]
fn master_with_keys_of_another_masters_slot_is_refused() {
    let (scene, ports) = (Scene::new(1, 1), PortRange::claim(4));
    let first = ports.first();
    let mut masters = [(0, "0 8191"), (1, "8192 16383")].map(|(number, slots)| {
        let bus = first + 2 + number;
        let flags = format!(
            "--cluster-enabled yes --cluster-config-file {number}.conf --cluster-port {bus}"
        );
        let mut master =
            RedisServer::start("redis-server", first + number, scene.directory.path(), &flags);
        ask(&mut master.wire, &format!("CLUSTER ADDSLOTSRANGE {slots}"));
        master
    });
    ask(&mut masters[0].wire, &format!("CLUSTER MEET 127.0.0.1 {} {}", first + 1, first + 3));
    for (master, key) in masters.iter_mut().zip(["bar", "foo"]) {
        let is_up = |wire: &mut Wire| ask(wire, &format!("SET {key} 1")) == "OK";
        wait_for("the cluster is up", || is_up(&mut master.wire).then_some(()));
    }
    let url = masters[0].url();
    let importer = scene.follow(&format!("{url} --replace"));

    // The first master writes `foo`, whose slot stays with the second one.
    let owner = ask(&mut masters[1].wire, "CLUSTER MYID");
    for line in [&format!("CLUSTER SETSLOT 12182 IMPORTING {owner}"), "ASKING", "SET foo stray"] {
        assert_eq!(ask(&mut masters[0].wire, line), "OK");
    }
    let refusal = "has sent the key 'foo', whose slot 12182 belongs to another master";
    wait_for("the refusal", || importer.printed().contains(refusal).then_some(()));
    assert_eq!(scene.ask(0, "GET foo"), "1");
    wait_for("longer pauses", || importer.printed().contains("again in 2 s").then_some(()));
    scene.run(&format!("import --check {url}"), false, &[refusal]);
}
