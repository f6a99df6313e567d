//! One workload at a time: imports with `--match` and `--db` into a cluster that serves other keys.

use std::hash::{DefaultHasher, Hasher as _};
use std::sync::mpsc::{TryRecvError, channel};

use super::{Scene, ask, encoded};
use crate::support::{PortRange, Process, RedisServer, Wire, wait_for};

/// Writes of the source. `@` is a selected key, `%` another one, and `#` a small number.
const WRITES: [&str; 22] = [
    "INCR @n",
    "INCR %n",
    "SET @s# #",
    "SET @t# # PX #0",
    "PERSIST @t#",
    "APPEND @t# #",
    "MSET %s# # @s# #",
    "DEL %s# @s#",
    "RENAME @s# %s#",
    "RENAME @s# @t#",
    "COPY @s# %s# REPLACE",
    "MOVE @s# 1",
    "RPUSH @l # #",
    "LMOVE @l %l LEFT RIGHT",
    "RPOPLPUSH @l @m",
    "SADD %u #",
    "SMOVE %u @u #",
    "SMOVE @u %u #",
    "SUNIONSTORE %v @u %u",
    "HSET @h# # #",
    "XADD @x MAXLEN ~ 50 * f #",
    "ZINCRBY @z # m#",
];

impl Scene {
    fn write_log(&self, name: &str, lines: &str) {
        self.write(name, &lines.split(';').flat_map(encoded).collect::<Vec<_>>());
    }

    /// Starts `compare --follow`, and waits until it has compared all keys.
    fn compare_ahead(&self, source: &str) -> Process {
        let command = self.command(&format!("compare {source} --follow"));
        let compare = Process::start(command, &self.directory.path().join("compare.log"));
        wait_for("the comparison", || compare.printed().contains("compared all").then_some(()));
        compare
    }
}

fn say_all(wire: &mut Wire, lines: &str) {
    lines.split(';').for_each(|line| _ = ask(wire, line));
}

#[test]
fn selection_comes_in_beside_other_keys_and_goes_out_alone() {
    let scene = Scene::new(1, 2);
    say_all(&mut scene.wire(), "SET own 1;FT.CREATE own PREFIX 1 own: SCHEMA f TEXT");
    scene.write_log("in.aof", "SET a:1 1;SET b:1 1;ARSET b:2 0 x;SELECT 2;SET a:2 1;SET c 1");
    scene.run("import in.aof", false, &["holds 1 keys", "--match or --db"]);
    scene.run("import in.aof --match a:* --db 0", true, &["imported 1 keys", "0 unsupported"]);
    scene.run("import in.aof --match a:*", false, &["such as 'a:1' in database 0"]);
    scene.run("import in.aof --db 2", true, &["imported 2 keys"]);
    scene.run("compare in.aof --match a:* --match c", true, &["3 keys are equal"]);
    scene.run("compare in.aof --db 0", false, &["'own' in database 0: the source lacks"]);
    scene.run("export out.rdb --match a:*", true, &["exported 2 keys"]);
    scene.run("import --check out.rdb --json", true, &["\"keys\": 2", "\"index_bytes\": 0"]);
}

#[test]
fn each_kind_of_loss_has_its_own_consent() {
    let scene = Scene::new(1, 1);
    scene.write_log("in.aof", "SET a 1;ARSET b 0 x;ARSET c 0 x");
    let advice = "--skip-unsupported=writes";
    scene.run("import --check in.aof", false, &["key of an unsupported write", advice]);
    scene.run("import in.aof --skip-unsupported=keys,indexes", false, &[advice]);
    scene.run(&format!("import in.aof {advice}"), true, &["imported 1 keys"]);
    scene.run("compare in.aof", false, &["0 differences", "lacks data of the source", advice]);
    scene.run("compare in.aof --skip-unsupported", true, &["0 differences, 2 unsupported"]);
}

#[test]
fn check_predicts_the_memory_of_expiring_keys() {
    let scene = Scene::new(1, 1);
    let value = "x".repeat(520);
    let lines: Vec<_> = (0..30_000).map(|at| format!("SET k{at} {value} EX 90000")).collect();
    scene.write_log("in.aof", &lines.join(";"));
    let output = scene.command("import --check in.aof --json").output().expect("it starts");
    let summary: serde_json::Value = serde_json::from_slice(&output.stdout).expect("it is JSON");
    let predicted = summary["memory_bytes"].as_f64().expect("the check predicts");
    scene.run("import in.aof", true, &["imported 30000 keys"]);
    wait_for(&format!("a mem_data of about {predicted}"), || {
        let info = scene.ask(0, "INFO memory");
        let (_, rest) = info.split_once("mem_data:")?;
        let used: f64 = rest.split(|it: char| !it.is_ascii_digit()).next()?.parse().ok()?;
        ((predicted / used - 1.0).abs() < 0.15).then_some(())
    });
}

#[test]
fn import_that_exceeds_a_quota_writes_nothing() {
    let scene = Scene::new(1, 1);
    scene.run("set quota 0 10", false, &["add a unit"]);
    scene.run("set quota 0 10kb", true, &["get OOM"]);
    scene.write_log("in.aof", &format!("SET a {}", "x".repeat(20_000)));
    scene.run("import in.aof", false, &["no key was written", "its quota is"]);
    scene.run("set", true, &["quota 0: 10240 (0 used)"]);
}

#[test]
#[ignore = "needs redis-server"]
fn workload_follows_and_cuts_over_while_both_sides_serve_others() {
    let (mut scene, ports) = (Scene::new(3, 1), PortRange::claim(1));
    let flags = "--repl-backlog-size 100mb --repl-diskless-sync-delay 0";
    let mut source =
        RedisServer::start("redis-server", ports.first(), scene.directory.path(), flags);
    let url = source.url();
    say_all(&mut source.wire, "ACL SETUSER shop on >pw ~in:* +@all;SET in:old 1;SET out:n 5");
    say_all(&mut scene.wire(), "SET out:n 100;SET own 1");
    let start = |scene: &Scene| scene.follow(&format!("{url} --match in:* --db 0 --users"));
    let mut importer = start(&scene);
    assert_eq!(scene.ask(0, "AUTH shop pw"), "OK");
    scene.run(&format!("import {url} --follow --db 1"), false, &["already follows"]);

    // A flush makes a new copy, which deletes only selected keys.
    say_all(&mut source.wire, "FLUSHALL;SET in:new 1");
    scene.await_reply("MGET in:old in:new out:n own", "nil 1 100 1");

    let (stop, stopped) = channel::<()>();
    let mut wire = Wire::connect(source.port).expect("it listens");
    let mut hasher = DefaultHasher::new();
    let mut draw = move |end: usize| {
        hasher.write_u8(0);
        hasher.finish() as usize % end
    };
    let writer = std::thread::spawn(move || {
        while stopped.try_recv() == Err(TryRecvError::Empty) {
            let line = WRITES[draw(WRITES.len())].replace('@', "in:").replace('%', "out:");
            let digit =
                |letter| if letter == '#' { char::from(b'1' + draw(9) as u8) } else { letter };
            ask(&mut wire, &line.chars().map(digit).collect::<String>());
            std::thread::park_timeout(std::time::Duration::from_millis(1));
        }
    });
    // The cluster's own keys are written, expire and move meanwhile.
    assert!(scene.ask(0, "SET in:new 2").starts_with("-READONLY"));
    assert_eq!(scene.ask(0, "INCR out:n"), "101");
    scene.run("set shards 3", true, &[]);
    assert_eq!(scene.ask(3, "SET brief 1 PX 100"), "OK");
    wait_for("the purge", || (scene.ask(3, "DBSIZE") == "0").then_some(()));
    importer.kill();
    let leader = scene.nodes.leader(1);
    scene.nodes.kill(leader);
    scene.nodes.start_node(leader);
    scene.nodes.wait_until_ready();
    importer = start(&scene);
    assert!(!importer.printed().contains("begins anew"), "{}", importer.printed());

    let mut compare = scene.compare_ahead(&url);
    let log = scene.directory.path().join("cut-over.log");
    let mut cut_over = Process::start(scene.command("import --cut-over"), &log);
    wait_for("the blocker", || cut_over.printed().contains("writes, such as").then_some(()));
    drop(stop);
    writer.join().expect("the writer ends");
    // The source's other workloads do not delay the cut-over.
    wait_for("the cut-over", || {
        say_all(&mut source.wire, "INCR out:n;DEL out:n");
        cut_over.printed().contains("takes writes now").then_some(())
    });
    for process in [&mut cut_over, &mut compare, &mut importer] {
        assert!(process.wait().success(), "{}", process.printed());
    }
    scene.run(&format!("compare {url} --match in:* --db 0"), true, &["0 differences"]);
    assert_eq!(scene.ask(0, "MGET out:n own out:l"), "101 1 nil");
    assert_eq!(scene.ask(0, "SET in:new 2"), "OK");
    let groups = scene.command("groups").output().expect("it starts").stdout;
    assert!(!String::from_utf8_lossy(&groups).contains("flotilla.import"));
}

#[test]
#[ignore = "needs redis-server"]
fn comparison_ahead_finds_early_and_late_differences() {
    let (scene, ports) = (Scene::new(1, 2), PortRange::claim(1));
    let flags = "--repl-diskless-sync-delay 0";
    let mut source =
        RedisServer::start("redis-server", ports.first(), scene.directory.path(), flags);
    say_all(&mut source.wire, "SELECT 4;MSET early 1 mended 1 late 1 same 1");
    let mut importer = scene.follow(&format!("{} --db 4", source.url()));
    assert_eq!(scene.ask(0, "FLUSHDB"), "OK");
    let marker: serde_json::Value =
        serde_json::from_str(&scene.ask(4, "GET {flotilla.import}")).expect("the marker is JSON");
    let as_importer = format!("FLOTILLA IMPORTER {};SELECT 4", marker["token"]);
    say_all(&mut scene.wire(), &format!("{as_importer};MSET early 2 mended 2"));
    let mut compare = scene.compare_ahead(&source.url());
    assert!(compare.printed().contains("2 differences so far"), "{}", compare.printed());
    ask(&mut source.wire, "SET mended 3");
    wait_for("the write", || (scene.ask(4, "GET mended") == "3").then_some(()));
    importer.kill();
    ask(&mut source.wire, "SET late 2");
    scene.run("import --cut-over --force", true, &[]);
    assert!(!compare.wait().success());
    for text in ["difference: key 'early'", "difference: key 'late'", "; 2 differences"] {
        assert!(compare.printed().contains(text), "{}", compare.printed());
    }
}
