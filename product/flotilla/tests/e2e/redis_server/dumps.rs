//! Dumps: `SAVE`, `BGSAVE`, save points, the final dump, and files that are put back.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::Command;

use super::{Machine, READY, named, shut_down};
use crate::support::{Cluster, PortRange, RedisServer, Wire, flotilla, request, wait_for};

fn await_saves(wire: &mut Wire, count: u32) {
    let fields = format!("rdb_last_bgsave_status:ok\r\nrdb_saves:{count}\r");
    wait_for(&fields, || wire.say("INFO persistence").contains(&fields).then_some(()));
}

/// The reply of a new server that has started from the machine's dump.
fn ask_dump(machine: &Machine, command: &str) -> String {
    let other = Machine::new();
    other.write("dump.rdb", machine.read("dump.rdb"));
    other.start("").1.say(command)
}

/// Puts a directory in the place of the partial dump.
fn obstruct_saves(machine: &Machine) -> PathBuf {
    let owner = machine.file("dump.flotilla").metadata().expect("the node has data").ino();
    let obstacle = machine.file(&format!("temp-{owner}.rdb"));
    fs::create_dir(&obstacle).expect("there is room");
    obstacle
}

fn shell(machine: &Machine, script: &str) {
    let status = Command::new("sh").args(["-ec", script]).current_dir(&machine.directory).status();
    assert!(status.expect("it starts").success(), "{script}");
}

/// The output of a start that must fail.
#[track_caller]
fn refusal(machine: &Machine, flags: &str) -> String {
    let mut node = machine.launch(flags);
    let has_decided = |text: String| text.contains(READY) || text.contains("away");
    wait_for("the start ends", || has_decided(node.printed()).then_some(()));
    assert!(!node.printed().contains(READY) && !node.wait().success(), "{}", node.printed());
    node.printed()
}

#[test]
fn save_points_write_a_dump_after_changes_of_any_kind() {
    let machine = Machine::new();
    let (_node, mut wire) = machine.start("");
    assert_eq!(wire.say("CONFIG GET save"), "save 3600 1 300 100 60 10000");
    assert_ne!(wire.say("LASTSAVE"), "0");
    wire.ask(&[b"CONFIG", b"SET", b"save", b"1 1"]).expect("the node answers");
    for (count, change) in (1..).zip(["SET k v", "FLUSHALL", "FT.CREATE i SCHEMA f TEXT"]) {
        assert_eq!(wire.say(change), "OK");
        await_saves(&mut wire, count);
        assert!(wire.say("INFO persistence").contains("rdb_changes_since_last_save:0\r"));
    }
    assert_eq!(ask_dump(&machine, "FT._LIST"), "i");
}

#[test]
fn stop_writes_a_dump_when_redis_would() {
    for (flags, stop, is_saved) in [
        ("", "SHUTDOWN", true),
        ("", "SHUTDOWN NOSAVE", false),
        ("--save", "SHUTDOWN", false),
        ("--save", "SHUTDOWN SAVE", true),
        ("--save 900 1", "signal", true),
        ("--shutdown-on-sigterm nosave", "signal", false),
    ] {
        let machine = Machine::new();
        let (mut node, mut wire) = machine.start(flags);
        assert_eq!(wire.say("SET k v"), "OK");
        if stop == "signal" {
            node.terminate();
        } else {
            assert!(wire.ask(&stop.split(' ').map(str::as_bytes).collect::<Vec<_>>()).is_err());
        }
        assert!(node.wait().success(), "{}", node.printed());
        assert_eq!(machine.file("dump.rdb").exists(), is_saved, "{flags} {stop}");
    }
}

#[test]
fn final_dump_has_every_acknowledged_write() {
    let machine = Machine::new();
    let (mut node, mut wire) = machine.start("");
    let mut other = machine.wire();
    let mut acknowledged = 0;
    while wire.ask(&[b"INCR", b"n"]).is_ok() {
        acknowledged += 1;
        if acknowledged == 20 {
            // The final dump must not be this earlier one.
            other.send(b"BGSAVE\r\nINCR m\r\nSHUTDOWN\r\n").expect("the node reads");
        }
    }
    assert!(node.wait().success());
    assert_eq!(ask_dump(&machine, "MGET n m"), format!("{acknowledged} 1"));
}

#[test]
fn failed_final_dump_fails_the_shutdown_and_the_exit_code() {
    let machine = Machine::new();
    let (mut node, mut wire) = machine.start("");
    obstruct_saves(&machine);
    assert!(wire.say("SHUTDOWN").starts_with("ERR Errors trying to SHUTDOWN"));
    assert_eq!(wire.say("SET k v"), "OK");
    node.terminate();
    assert!(!node.wait().success() && node.printed().contains("without its final dump"));
    let (mut node, mut wire) = machine.start("");
    assert_eq!(wire.say("GET k"), "v");
    assert!(wire.ask(&[b"SHUTDOWN", b"FORCE"]).is_err() && node.wait().success());
}

#[test]
fn dump_that_is_put_back_ends_the_start_until_the_operator_chooses() {
    let machine = Machine::new();
    let mut server = machine.start("--save");
    assert_eq!(["SET k old", "SAVE"].map(|it| server.1.say(it)), ["OK", "OK"]);
    shell(&machine, "cp -p dump.rdb backup");
    assert_eq!(server.1.say("SET k new"), "OK");
    shut_down(server);
    // First the last dump comes back, and then an earlier one.
    for _ in 0..2 {
        shell(&machine, "cp -p backup dump.rdb");
        assert!(refusal(&machine, "").contains("dump.rdb has been replaced"));
        shell(&machine, "mv dump.rdb other");
        let mut server = machine.start("");
        assert_eq!(server.1.say("GET k"), "new");
        shut_down(server);
    }
    shell(&machine, "cp backup dump.rdb; mv dump.flotilla former");
    assert_eq!(machine.start("").1.say("GET k"), "old");
}

#[test]
fn own_dump_stays_known_after_copies_and_changes_of_its_mode() {
    let machine = Machine::new();
    shut_down(machine.start(""));
    for script in [
        "chmod 640 dump.rdb; ln dump.rdb link",
        "chmod -R u+r dump.*",
        "mkdir a; mv dump.* a; cp -r a/* .; rm -r a",
        "rm dump.flotilla/known-files.json; touch -r dump.rdb dump.flotilla/last-save",
    ] {
        shell(&machine, script);
        machine.start("");
    }
    // A second server in the directory replaces the dump.
    let first = machine.start("");
    shut_down(Machine::new().start(&format!("--dir {}", machine.directory.path().display())));
    drop(first);
    machine.start("");
}

#[test]
fn append_only_files_count_only_while_they_are_current() {
    let machine = Machine::new();
    let flags = "--appendonly yes";
    machine.write("appendonly.aof", request(&[b"SET", b"k", b"1"]));
    let mut server = machine.start(flags);
    assert_eq!(server.1.say("INCR k"), "2");
    shut_down(server);
    shell(&machine, "rm -r dump.flotilla");
    assert_eq!(machine.start(flags).1.say("GET k"), "2");
    machine.write("appendonly.aof", request(&[b"SET", b"k", b"3"]));
    assert!(refusal(&machine, flags).contains("appendonly.aof has been replaced"));
    shell(&machine, "rm -r dump.flotilla");
    machine.write("secret", "the same on all");
    let seeds = [machine.address(), Machine::new().address()].join(",");
    let with_seeds = format!("{flags} --secret-file secret --seeds {seeds}");
    assert!(refusal(&machine, &with_seeds).contains("has other seeds"));
}

#[test]
fn dump_keeps_indexes_with_their_aliases_and_synonyms() {
    let machine = Machine::new();
    let (_node, mut wire) = machine.start("");
    wire.say("HSET b name sloop");
    for command in [
        "FT.CREATE boats SCHEMA name TEXT",
        "FT.ALIASADD fleet boats",
        "FT.SYNUPDATE boats g sloop yacht",
        "SAVE",
    ] {
        assert_eq!(wire.say(command), "OK");
    }
    assert_eq!(ask_dump(&machine, "FT.SEARCH fleet yacht NOCONTENT"), "1 b");
}

#[test]
fn dump_has_the_earlier_writes_and_starts_another_node() {
    let machine = Machine::new();
    let flags = "--requirepass x --maxclients 1 --rename-command sync gone";
    let (node, mut wire) = machine.start(flags);
    wire.send(b"AUTH x\r\nSET k v\r\nJSON.SET j $ [1]\r\nBGSAVE\r\n").expect("the node reads");
    assert_eq!(
        [(); 4].map(|()| wire.next_words()),
        ["OK", "OK", "OK", "Background saving started"]
    );
    await_saves(&mut wire, 1);
    drop(node);
    machine.start(flags);

    let other = Machine::new();
    other.write("dump.rdb", machine.read("dump.rdb"));
    let (_node, mut wire) = other.start("");
    assert_eq!(["GET k", "JSON.GET j"].map(|command| wire.say(command)), ["v", "[1]"]);
}

#[test]
fn first_start_fails_at_indexes_that_it_would_leave_out() {
    let machine = Machine::new();
    let commands = ["SET k v", "FT.CREATE boats SCHEMA name TEXT"].map(|line| {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        request(&words)
    });
    machine.write("appendonly.aof", commands.concat());
    assert!(refusal(&machine, "--appendonly yes").contains("change search indexes"));
}

#[test]
fn failed_save_keeps_the_old_dump_and_says_so() {
    let machine = Machine::new();
    let (_node, mut wire) = machine.start("");
    machine.write("dump.rdb", "of another server");
    assert_eq!(["SAVE", "SET k v"].map(|command| wire.say(command)), ["OK", "OK"]);
    let old = machine.read("dump.rdb");
    let obstacle = obstruct_saves(&machine);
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
    assert_eq!(wire.say("FT.CREATE i SCHEMA field TEXT"), "OK");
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

#[test]
#[ignore = "needs redis-server, FLOTILLA_REDIS_8 and FLOTILLA_VALKEY_9"]
fn redis_8_gets_the_same_values_in_every_way() {
    let cluster = Cluster::of_shards(1, 2).start();
    let mut wire = cluster.wire(1);
    for command in [
        "HSETEX h PXAT 4102444800000 FIELDS 1 f v",
        "XADD s 1 f v",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c STREAMS s >",
        "XNACK s g FAIL IDS 1 1",
        "XCFGSET s IDMP-DURATION 9000",
        "XADD s IDMP p m * f v",
        "SAVE",
    ] {
        assert!(!wire.say(command).starts_with("ERR"), "{command}");
    }
    let read = |wire: &mut Wire| {
        ["HPEXPIRETIME h FIELDS 1 f", "XPENDING s g", "XADD s IDMP p m * f v"]
            .map(|it| wire.say(it))
    };
    let expected = read(&mut wire);
    let machine = Machine::new();
    let port = cluster.port(1);
    let saved = cluster.data(1).join("dump.rdb");
    let saved = saved.display();
    shell(&machine, &format!("cp {saved} saved.rdb; redis-cli -p {port} --rdb copied.rdb"));
    let mut export = flotilla();
    export.args(["export", "exported.rdb", "--at", &format!("127.0.0.1:{port}")]);
    assert!(export.current_dir(&machine.directory).output().expect("it starts").status.success());
    let program = named("FLOTILLA_REDIS_8");
    let start = |flags: &str| {
        RedisServer::start(&program, machine.ports.first(), machine.directory.path(), flags)
    };
    for file in ["saved.rdb", "copied.rdb", "exported.rdb"] {
        assert_eq!(read(&mut start(&format!("--dbfilename {file}")).wire), expected, "{file}");
    }

    let mut redis = start("");
    for key in [b"h", b"s"] {
        let dump = wire.ask(&[b"DUMP", key]).expect("the node answers");
        let restore = [&b"RESTORE"[..], key, b"0", dump.as_bytes().expect("a dump")];
        redis.wire.ask(&restore).expect("the server answers");
    }
    assert_eq!(read(&mut redis.wire), expected, "DUMP");
    assert_eq!(redis.wire.say("FLUSHALL"), "OK");
    assert_eq!(redis.wire.say(&format!("REPLICAOF 127.0.0.1 {port}")), "OK");
    wait_for("the copy is loaded", || redis.wire.say("ROLE").contains("connected").then_some(()));
    assert_eq!(redis.wire.say("REPLICAOF NO ONE"), "OK");
    assert_eq!(read(&mut redis.wire), expected, "a full sync");
}
