//! `SAVE` and `BGSAVE`.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use super::{Machine, named};
use crate::support::{Cluster, PortRange, RedisServer, request, wait_for};

#[test]
fn dump_has_the_earlier_writes_and_starts_another_node() {
    let machine = Machine::new();
    let flags = "--requirepass x --maxclients 1 --rename-command sync gone";
    let (node, mut wire) = machine.start(flags);
    wire.send(b"AUTH x\r\nLASTSAVE\r\nSET k v\r\nJSON.SET j $ [1]\r\nBGSAVE\r\n")
        .expect("the node reads");
    assert_eq!(
        [(); 5].map(|()| wire.next_words()),
        ["OK", "0", "OK", "OK", "Background saving started"]
    );
    wait_for("the save ends", || (wire.say("LASTSAVE") != "0").then_some(()));
    assert!(wire.say("INFO persistence").contains("rdb_last_bgsave_status:ok\r\nrdb_saves:1"));
    drop(node);
    assert!(!machine.start(flags).0.printed().contains("is not loaded"));

    let other = Machine::new();
    other.write("dump.rdb", machine.read("dump.rdb"));
    let (_node, mut wire) = other.start("");
    assert_eq!(["GET k", "JSON.GET j"].map(|command| wire.say(command)), ["v", "[1]"]);
}

#[test]
fn first_start_names_the_indexes_that_it_leaves_out() {
    let machine = Machine::new();
    let commands = ["SET k v", "FT.CREATE boats SCHEMA name TEXT"].map(|line| {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        request(&words)
    });
    machine.write("appendonly.aof", commands.concat());
    let (node, mut wire) = machine.start("--appendonly yes");
    assert_eq!(wire.say("GET k"), "v");
    assert!(node.printed().contains("change search indexes"), "{}", node.printed());
}

#[test]
fn failed_save_keeps_the_old_dump_and_says_so() {
    let machine = Machine::new();
    let (_node, mut wire) = machine.start("");
    machine.write("dump.rdb", "of another server");
    assert_eq!(["SAVE", "SET k v"].map(|command| wire.say(command)), ["OK", "OK"]);
    let old = machine.read("dump.rdb");
    let owner = machine.file("dump.flotilla").metadata().expect("the node has data").ino();
    let obstacle = machine.file(&format!("temp-{owner}.rdb"));
    fs::create_dir(&obstacle).expect("there is room");
    assert!(wire.say("SAVE").starts_with("ERR can't write"));
    assert!(wire.say("INFO persistence").contains("rdb_last_bgsave_status:err\r\nrdb_saves:1"));
    assert_eq!(machine.read("dump.rdb"), old);
    fs::remove_dir(obstacle).expect("it is empty");
    assert_eq!(wire.say("SAVE"), "OK");
    assert_eq!(machine.read("dump.rdb.old"), b"of another server");
    assert_ne!(machine.read("dump.rdb"), old);
}

#[test]
#[ignore = "needs redis-server, FLOTILLA_REDIS_8 and FLOTILLA_VALKEY_9"]
fn dump_of_several_shards_loads_in_redis_7_redis_8_and_valkey_9() {
    let cluster = Cluster::of_shards(3, 3).start();
    let mut wire = cluster.wire(1);
    for number in 0..100 {
        assert_eq!(wire.say(&format!("HSET {number} field value")), "1");
    }
    let ask_dump = |server: &str, command: &str| {
        let directory = tempfile::tempdir().expect("a directory for the server");
        fs::copy(cluster.data(1).join("dump.rdb"), directory.path().join("dump.rdb"))
            .expect("the node has saved");
        let ports = PortRange::claim(1);
        RedisServer::start(server, ports.first(), directory.path(), "").wire.say(command)
    };
    // Only the newer format has the expiry of a field.
    assert_eq!(wire.say("HEXPIREAT 7 4102444800 FIELDS 1 field"), "1");
    assert_eq!(wire.say("SAVE"), "OK");
    assert_eq!(ask_dump(&named("FLOTILLA_REDIS_8"), "HEXPIRETIME 7 FIELDS 1 field"), "4102444800");
    assert_eq!(["DEL 7", "SAVE"].map(|command| wire.say(command)), ["1", "OK"]);
    for server in ["redis-server", &named("FLOTILLA_REDIS_8"), &named("FLOTILLA_VALKEY_9")] {
        assert_eq!(ask_dump(server, "DBSIZE"), "99", "{server}");
    }
}
