//! `flotilla import`, `export` and `compare` with files. [`servers`] adds real servers.

mod certificates;
mod cluster_ports;
mod failovers;
mod following;
mod indexes;
mod modules;
mod replicas;
mod servers;
mod values;
mod workloads;

use std::io::Write as _;
use std::path::Path;
use std::process::{Output, Stdio};

use flate2::write::GzEncoder;
use flotilla_rdb::Writer;
use flotilla_rdb::write::{self, Type};
use flotilla_resp::Value;
use tempfile::TempDir;

use crate::support::{Cluster, Wire, flotilla, request, wait_for};

/// Files that real servers have written.
const SEEDS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../checks/fuzz/seeds/rdb_files");

/// A cluster, and a directory in which its tools run.
struct Scene {
    nodes: Cluster,
    directory: TempDir,
}

impl Scene {
    fn new(nodes: usize, shards: usize) -> Self {
        let directory = tempfile::tempdir().expect("a directory for the test");
        Self { nodes: Cluster::of_shards(nodes, shards).start(), directory }
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.nodes.port(self.nodes.running()[0]))
    }

    fn command(&self, line: &str) -> std::process::Command {
        let mut command = flotilla();
        command.args(line.split(' ')).args(["--at", &self.address()]).current_dir(&self.directory);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a verb, and checks its success and that it prints these texts.
    #[track_caller]
    fn run(&self, line: &str, is_success: bool, expected: &[&str]) {
        check(self.command(line).output().expect("it starts"), is_success, expected);
    }

    /// The words of the reply to a command in a database.
    fn ask(&self, database: u8, line: &str) -> String {
        let mut wire = self.wire();
        ask(&mut wire, &format!("SELECT {database}"));
        ask(&mut wire, line)
    }

    fn wire(&self) -> Wire {
        Wire::connect(self.nodes.port(self.nodes.running()[0])).expect("it listens")
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        std::fs::write(self.directory.path().join(name), bytes).expect("there is room");
    }
}

#[track_caller]
fn check(Output { status, stdout, stderr }: Output, is_success: bool, expected: &[&str]) {
    let printed = String::from_utf8_lossy(&[stderr, stdout].concat()).into_owned();
    assert_eq!(status.success(), is_success, "{printed}");
    for text in expected {
        assert!(printed.contains(text), "'{text}' is not in:\n{printed}");
    }
}

fn encoded(line: &str) -> Vec<u8> {
    request(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

fn words(reply: &Value) -> String {
    match reply {
        Value::Array(all) => all.iter().map(words).collect::<Vec<_>>().join(" "),
        Value::Integer(number) => number.to_string(),
        Value::Error(text) => format!("-{text}"),
        other => String::from_utf8_lossy(other.as_bytes().unwrap_or(b"nil")).into_owned(),
    }
}

fn ask(wire: &mut Wire, line: &str) -> String {
    wire.send(&encoded(line)).expect("the server takes requests");
    words(&wire.reply().expect("the server answers"))
}

fn seed(name: &str) -> Vec<u8> {
    std::fs::read(Path::new(SEEDS).join(name)).expect("the file is checked in")
}

#[test]
fn a_file_comes_in_whole_or_not_at_all_and_goes_out_again() {
    let (scene, file) = (Scene::new(1, 2), seed("redis-8.8"));
    scene.write("dump.rdb", &file);
    scene.write("cut.rdb", &file[..file.len() - 10]);
    let unsupported = ["'arr' in database 3: the value is an array", "module type vectorset"];
    scene.run("import --check dump.rdb", false, &[unsupported[0], "would import 12 keys"]);
    scene.run("import dump.rdb", false, &[unsupported[1], "nothing was imported"]);
    scene.run("import cut.rdb", false, &["cut.rdb: at offset", "in the key '", "ends too early"]);
    assert_eq!(scene.ask(0, "DBSIZE"), "0");

    scene.run("import dump.rdb --skip-unsupported", true, &["imported 12 keys and 1"]);
    for (line, expected) in [
        ("PEXPIRETIME z", "4102444800000"),
        ("HPEXPIRETIME h2 FIELDS 2 a b", "-1 4102444800000"),
        ("ZRANGE z2 0 -1 WITHSCORES", "a 1 b 2 c inf"),
        ("XPENDING x g", "2 1-1 2-1 c 1"),
        ("FCALL f 0", "1"),
    ] {
        assert_eq!(scene.ask(0, line), expected, "{line}");
    }
    assert_eq!(scene.ask(3, "GET d"), "3");
    assert!(scene.ask(3, "XINFO STREAM t").contains("iids-added 1"));
    let losses = ["XADD IDMP", "XNACK has released"];
    scene.run("export valkey.rdb --for valkey-9", false, &losses);
    assert!(!scene.directory.path().join("valkey.rdb").exists());
    scene.run("export valkey.rdb --for valkey-9 --allow-loss", true, &losses);
    scene.run("compare valkey.rdb", false, &["11 keys are equal; 1 differences"]);

    let mut gzip = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&seed("valkey-9.1")).expect("there is memory");
    scene.write("valkey.gz", &gzip.finish().expect("there is memory"));
    scene.run("import valkey.gz", false, &["the cluster holds 12 keys", "--replace"]);
    let mut import = scene.command("import - --replace --json");
    import.stdin(std::fs::File::open(scene.directory.path().join("valkey.gz")).expect("written"));
    check(import.output().expect("it starts"), true, &["\"keys\": 11", "\"zset\": 2"]);
    assert_eq!(scene.ask(0, "LRANGE l 0 -1"), "x 300");
    let extra = "key 't' in database 3: the source lacks the key";
    scene.run("compare valkey.gz", false, &[extra, "11 keys are equal; 1 differences"]);

    scene.run("export auto.rdb", true, &["the file needs Redis 8.6", " 0 warnings"]);
    scene.run("compare auto.rdb", true, &["12 keys are equal"]);
    let loss = ["'h2' in database 0: fields lose their expiry"];
    scene.run("export old.rdb --for redis-7", false, &loss);
    scene.run("export old.rdb --for redis-7 --allow-loss", true, &loss);
    scene.run("compare old.rdb", false, &["'h2' in database 0: the fields' expiry times differ"]);
    scene.run("export new.rdb --for redis-8", true, &["servers before Redis 8.6 refuse the file"]);
    scene.run("export new.rdb --for redis-8.8", true, &["exported 12 keys and 1", " 0 warnings"]);
    scene.run("compare new.rdb", true, &["12 keys are equal"]);
    let piped = scene.command("export - --for redis-8.8").output().expect("it starts");
    scene.write("piped.rdb", &piped.stdout);
    check(Output { stdout: Vec::new(), ..piped }, true, &["exported 12 keys"]);
    scene.run("compare piped.rdb", true, &["12 keys are equal"]);
    for change in ["LSET l 0 y", "PERSIST z", "DEL n", "SET s 1", "XACK x g 1-1", "FUNCTION FLUSH"]
    {
        scene.ask(0, change);
    }
    scene.run("compare new.rdb", false, &["7 keys are equal; 6 differences"]);
}

#[test]
fn an_append_only_file_is_replayed_as_of_its_own_time() {
    let scene = Scene::new(1, 2);
    let commands = "SELECT 0;INCR n;RPUSH l y;RENAME i renamed;DEL s z1;MSET a 1 b 2;\
        SET extended 1 PXAT 1000;INCR extended;PEXPIREAT extended 4102444800000;\
        SET expired 1 PXAT 1000;INCR expired;SETEX relative 5000 v;\
        HPEXPIREAT h2 1000 FIELDS 2 a c;HPERSIST h2 FIELDS 1 a;\
        XCLAIM x g d 0 1-1 TIME 1000 RETRYCOUNT 7 FORCE JUSTID;\
        SELECT 3;MULTI;MOVE d 4;EXEC;MULTI;SET torn 1;EXEC";
    let commands: Vec<u8> = commands.split(';').flat_map(encoded).collect();
    scene.write("base", &seed("valkey-9.1"));
    scene.write("increment", &commands[..commands.len() - 3]);
    scene.write("a.manifest", b"file base seq 1 type b\nfile increment seq 1 type i\n");
    scene.run("import .", true, &["increment ends within a command", "1 expired keys"]);
    for (line, expected) in [
        ("MGET n extended expired b z", "-299 2 nil 2 abababababababababababababababababababab"),
        ("LRANGE l 0 -1", "x 300 y"),
        ("EXISTS i s z1 renamed", "1"),
        ("HMGET h2 a b c", "1 2 nil"),
        ("FCALL f 0", "1"),
    ] {
        assert_eq!(scene.ask(0, line), expected, "{line}");
    }
    assert!(scene.ask(0, "TTL relative").parse().is_ok_and(|ttl| (4900..=5000).contains(&ttl)));
    assert!(scene.ask(0, "XPENDING x g IDLE 1000000000000 - + 9").starts_with("1-1 d "));
    assert_eq!([scene.ask(3, "DBSIZE"), scene.ask(4, "GET d")], ["0", "3"]);

    let flushed = [seed("redis-7.0"), encoded("FLUSHALL"), encoded("ARSET k 0 x")].concat();
    scene.write("one.aof", &flushed);
    let unknown = "key 'k' in database 0: the command 'ARSET' fails";
    scene.run("import --check one.aof", false, &[unknown, "would import 0 keys"]);
}

#[test]
fn json_documents_come_in_compare_in_any_order_and_go_out() {
    let scene = Scene::new(1, 2);
    let log = [r#"JSON.MSET a $ {"x":[1],"y":2} b $ 3"#, "JSON.ARRAPPEND a $.x 2"];
    scene.write("in.aof", &log.map(encoded).concat());
    scene.run("import in.aof", true, &["ReJSON-RL"]);
    assert_eq!(scene.ask(0, "JSON.MGET a b ."), r#"{"x":[1,2],"y":2} 3"#);
    scene.run("export out.rdb", true, &["2 keys have types of modules, such as JSON"]);
    scene.ask(0, r#"JSON.SET a $ {"y":2,"x":[1,2]}"#);
    scene.run("compare out.rdb", true, &["2 keys are equal"]);
    scene.ask(0, "JSON.SET a $.x [2,1]");
    scene.run("compare out.rdb", false, &["the values differ"]);

    let mut body = Vec::new();
    flotilla_rdb::write::json(("[".repeat(200) + &"]".repeat(200)).as_bytes(), &mut body);
    let mut file = Writer::new(Vec::new(), 12);
    file.key(0, b"deep", None, &body).expect("the file is in memory");
    scene.write("deep.rdb", &file.finish().expect("the file is in memory"));
    scene.run("import deep.rdb --replace", false, &["'deep'", "127 levels"]);
}

#[test]
fn last_source_of_a_key_wins_only_with_replace() {
    let scene = Scene::new(1, 1);
    scene.write("first.aof", &["SET a 1", "SADD b 1", "SET c 1"].map(encoded).concat());
    scene.write("second.aof", &["SADD a 2", "SET b 2", "SET c 2"].map(encoded).concat());
    scene.run("import first.aof second.aof", false, &["3 keys", "nothing is imported"]);
    scene.run("import first.aof second.aof --replace", true, &["3 warnings"]);
    scene.run("compare second.aof", true, &[]);
}

#[test]
fn no_key_is_lost_or_wrong_without_a_word() {
    let scene = Scene::new(1, 1);
    let write = |name, lines: &str| {
        scene.write(name, &lines.split(';').flat_map(encoded).collect::<Vec<_>>());
    };
    write("first.aof", "SET both 1;SET first 1;SELECT 1;SET apart 1");
    write("second.aof", "SET both 2;SET apart 2");
    let shared = "key 'both' in database 0: several sources have this key";
    scene.run("import --check --replace first.aof second.aof", true, &[shared, "1 warnings"]);

    write("derived.aof", "SET k 1;ARSET k 0 x;RENAME k renamed;SET other 1");
    let derived = "key 'renamed' in database 0: a command uses the key together with";
    scene.run("import --check derived.aof", false, &[derived, "would import 1 keys"]);

    scene.write("base.rdb", b"");
    scene.write("a.manifest", b"file base.rdb seq 1 type b\nfile first.aof seq 1 type i\n");
    scene.run("import .", false, &["base.rdb has no data"]);

    // Redis logs `MAXLEN ~ n LIMIT 1` in this way.
    let trims = "XADD s 1 f v;XADD s 2 f v;XADD s 3 f v;XADD s MAXLEN = 3 LIMIT 1 4 f v";
    write("trims.aof", &format!("{trims};XTRIM s MINID = 4 LIMIT 1"));
    scene.run("import trims.aof", true, &["imported 1 keys"]);
    assert_eq!(scene.ask(0, "XRANGE s - +"), "4-0 f v");
}

#[test]
fn skipped_command_leaves_no_stale_key() {
    let scene = Scene::new(1, 1);
    let write = |lines: &str| {
        let lines = format!("RPUSH from a;RPUSH to b;SET other 1;{lines}");
        scene.write("in.aof", &lines.split(';').flat_map(encoded).collect::<Vec<_>>());
    };
    for (lines, named) in [
        ("LMOVEM from to LEFT RIGHT", "'to' in database 0"),
        ("ZMOVE from to other", "'to' in database 0"),
        ("FUTURE 1 from STORE to", "'to' in database 0"),
        ("ARSET k 0 x;SORT from BY * STORE to", "'to' in database 0"),
        ("SELECT 1;ARSET k 0 x;COPY k to DB 0 REPLACE", "'to' in database 0"),
        ("DEL to;SELECT 20;SET to 1;MOVE to 0", "'to' in database 0"),
    ] {
        write(lines);
        scene.run("import in.aof --skip-unsupported", true, &[named]);
        assert_eq!([scene.ask(0, "EXISTS to"), scene.ask(0, "GET other")], ["0", "1"], "{lines}");
        scene.ask(0, "FLUSHALL");
    }
    for lines in ["ARSET to 0 x;SWAPDB 0 1", "SWAPDB 0 20", "TRIMSLOTS RANGES 1 0 9"] {
        write(lines);
        scene.run("import in.aof --skip-unsupported", false, &["use an RDB file"]);
    }
}

#[test]
fn flush_in_a_high_database_counts_and_duplicate_message_does_not() {
    let scene = Scene::new(1, 1);
    let lines = "SET flushed 1;SELECT 20;FLUSHALL;SELECT 0;XADD s 1-0 f a;\
        XADD s IDMPAUTO p * f a;XADD s KEEPREF IDMP p 1 MAXLEN ~ 9 * f a;XADD s 2-0 idmp *";
    scene.write("one.aof", &lines.split(';').flat_map(encoded).collect::<Vec<_>>());
    scene.run("import one.aof", true, &["imported 1 keys"]);
    assert_eq!(scene.ask(0, "XRANGE s - +"), "1-0 f a 2-0 idmp *");
}

#[test]
fn formats_without_a_reader_are_refused_by_name() {
    let directory = tempfile::tempdir().expect("a directory for the test");
    for (bytes, name) in [
        (&b"REDIS0018\x30\x01k\x00"[..], "in the key 'k': type 48 is from a newer server"),
        (b"VALKEY081\xF2*1", "forkless sync"),
        (b"VCS\x01\x01\x00\x01", "LZ4"),
    ] {
        std::fs::write(directory.path().join("dump.rdb"), bytes).expect("there is room");
        let mut import = flotilla();
        import.args(["import", "--check", "dump.rdb"]).current_dir(&directory);
        check(import.output().expect("it starts"), false, &[name]);
    }
}

#[test]
fn sentinel_is_no_source() {
    let scene = Scene::new(1, 1);
    let import = format!("import redis://127.0.0.1:{}", scene.nodes.port(1) + 2_000);
    scene.run(&import, false, &["is a Sentinel"]);
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn long_value_is_no_damage_and_import_that_cannot_fit_writes_nothing() {
    let scene = Scene::new(1, 1);
    let mut wire = crate::support::Wire::connect(scene.nodes.port(1)).expect("it listens");
    scene.write("long.aof", &crate::support::request(&[b"SET", b"a", &vec![b'x'; 17 << 20]]));
    for (limit, text, keys) in [("12mb", "no key was written", "0"), ("1gb", "imported 1 key", "1")]
    {
        assert_eq!(wire.say(&format!("CONFIG SET maxmemory {limit}")), "OK");
        scene.run("import long.aof", keys == "1", &[text]);
        assert_eq!(wire.say("DBSIZE"), keys);
    }
}

#[test]
fn import_fails_if_the_cluster_evicts() {
    let scene = Scene::new(1, 1);
    scene.run("set cache 0 100kb", true, &[]);
    let lines = (0..1_000).flat_map(|number| encoded(&format!("SET {number} {number:05000}")));
    scene.write("large.aof", &lines.collect::<Vec<_>>());
    scene.run("import large.aof", false, &["the cluster has evicted"]);
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn no_element_counts_twice_when_the_leader_dies() {
    let mut scene = Scene::new(3, 1);
    let mut writer = Writer::new(Vec::new(), 9);
    for (number, len) in (0..20_000).map(|number| (number, if number == 9 { 500_000 } else { 3 })) {
        let mut body = vec![Type::List as u8];
        write::length(len, &mut body);
        (0..len).for_each(|at| write::text(format!("{at:020}").as_bytes(), &mut body));
        writer.key(number % 2, number.to_string().as_bytes(), None, &body).expect("memory");
    }
    scene.write("dump.rdb", &writer.finish().expect("there is memory"));
    let leader = scene.nodes.leader(1);
    let import = scene.command("import dump.rdb").spawn().expect("it starts");
    wait_for("the long list has begun", || (scene.ask(1, "LLEN 9").len() > 5).then_some(()));
    scene.nodes.kill(leader);
    check(import.wait_with_output().expect("it ends"), true, &["imported 20000 keys"]);
    scene.run("compare dump.rdb", true, &["20000 keys are equal"]);
}
