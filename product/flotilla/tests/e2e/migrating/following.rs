//! `flotilla import --follow` while the importer, the cluster or the source fails.

use std::sync::mpsc::{TryRecvError, channel};
use std::time::Instant;

use super::servers::DATA;
use super::{Scene, ask, check};
use crate::support::{PortRange, Process, RedisServer, Wire, wait_for};

impl Scene {
    /// Starts an importer, and waits until its copy is complete.
    pub(super) fn follow(&self, source: &str) -> Process {
        self.write("importer.log", b"");
        let command = self.command(&format!("import {source} --follow"));
        let importer = Process::start(command, &self.directory.path().join("importer.log"));
        wait_for("the copy", || importer.printed().contains("following the source").then_some(()));
        importer
    }

    pub(super) fn await_reply(&self, line: &str, reply: &str) {
        wait_for(&format!("{line} gives {reply}"), || (self.ask(0, line) == reply).then_some(()));
    }

    fn await_more_writes(&self) {
        let count = || self.ask(1, "LLEN log").parse::<u64>().ok();
        let before = wait_for("the cluster answers", count);
        wait_for("more writes arrive", || count().filter(|count| *count > before + 100));
    }
}

#[test]
#[ignore = "needs redis-server"]
fn user_of_a_redis_replica_can_follow_and_cut_over() {
    let (scene, ports) = (Scene::new(1, 1), PortRange::claim(1));
    let flags = "--repl-ping-replica-period 1";
    let mut source =
        RedisServer::start("redis-server", ports.first(), scene.directory.path(), flags);
    ask(&mut source.wire, "ACL SETUSER replica on >pw +psync +replconf +ping");
    ask(&mut source.wire, "SET copied 1");
    let mut importer = scene.follow(&source.url().replace("//", "//replica:pw@"));
    ask(&mut source.wire, "SET followed 2");
    scene.run("import --cut-over", true, &["the lag was zero"]);
    assert!(importer.wait().success());
    assert_eq!(scene.ask(0, "MGET copied followed"), "1 2");
}

#[test]
#[ignore = "needs redis-server"]
fn no_write_counts_twice_when_the_importer_and_leaders_die() {
    let (mut scene, ports) = (Scene::new(3, 2), PortRange::claim(1));
    let flags = "--repl-backlog-size 500mb";
    let mut source =
        RedisServer::start("redis-server", ports.first(), scene.directory.path(), flags);
    DATA.split(';').for_each(|line| _ = ask(&mut source.wire, line));
    let (mut wire, (stop, stopped)) = (Wire::connect(source.port).expect("up"), channel::<()>());
    let writer = std::thread::spawn(move || {
        ask(&mut wire, "SELECT 1");
        while stopped.try_recv() == Err(TryRecvError::Empty) {
            "MULTI;INCR a;INCR b;EXEC;RPUSH log x".split(';').for_each(|it| _ = ask(&mut wire, it));
        }
    });
    let mut importer = scene.follow(&source.url());
    for shard in [1, 2] {
        scene.await_more_writes();
        let leader = scene.nodes.leader(shard);
        scene.nodes.kill(leader);
        scene.await_more_writes();
        let pair = scene.ask(1, "MGET a b");
        assert!(pair.split_once(' ').is_some_and(|(a, b)| a == b), "{pair}");
        importer.kill();
        importer = scene.follow(&source.url());
        ask(&mut source.wire, "CLIENT KILL TYPE replica");
        scene.nodes.start_node(leader);
        scene.nodes.wait_until_ready();
    }
    // Only some kills fall into a commit of writes.
    for _ in 0..10 {
        scene.await_more_writes();
        importer.kill();
        importer = scene.follow(&source.url());
    }
    ask(&mut source.wire, "PFCOUNT sketch");
    ask(&mut source.wire, "XREADGROUP GROUP g c STREAMS stream 0");
    let mut last = scene.follow(&source.url());
    assert!(!importer.wait().success(), "a second importer stops the first");
    assert!(scene.ask(0, "DEL a").starts_with("-READONLY"));
    drop(stop);
    writer.join().expect("the writer ends");
    scene.run("import --cut-over", true, &["the lag was zero"]);
    assert!(last.wait().success());
    assert!(ask(&mut source.wire, "INFO stats").contains("sync_full:1\r"));
    scene.run(&format!("compare {}", source.url()), true, &["14 keys are equal"]);
    assert_eq!([scene.ask(0, "DBSIZE"), scene.ask(0, "INCR new")], ["10", "1"]);
    scene.run(&format!("import {} --follow", source.url()), false, &["only an empty cluster"]);
    scene.run("import --cut-over", false, &["follows no server"]);
}

#[test]
#[ignore = "needs redis-server"]
fn a_late_stream_finds_its_keys_and_a_lost_one_begins_anew() {
    let (mut scene, ports) = (Scene::new(1, 2), PortRange::claim(1));
    let (directory, flags) = (tempfile::tempdir().expect("room"), "--repl-backlog-size 16kb");
    let start = || RedisServer::start("redis-server", ports.first(), directory.path(), flags);
    let mut source = start();
    let (url, mut importer) = (source.url(), scene.follow(&source.url()));
    ask(&mut source.wire, "SET k 1 PX 5000");
    scene.await_reply("GET k", "1");
    importer.kill();
    assert_eq!(ask(&mut source.wire, "PERSIST k"), "1");
    // The export makes snapshots, from which the node then starts.
    scene.run("export out.rdb", true, &[]);
    scene.nodes.kill(1);
    scene.nodes.start_node(1);
    scene.nodes.wait_until_ready();
    scene.await_reply("GET k", "nil");
    importer = scene.follow(&url);
    scene.await_reply("GET k", "1");

    importer.kill();
    ask(&mut source.wire, "DEL k");
    (0..20).for_each(|_| _ = ask(&mut source.wire, &format!("APPEND long {}", "x".repeat(10_000))));
    importer = scene.follow(&url);
    assert!(importer.printed().contains("the import begins anew"));
    scene.run(&format!("compare {url}"), true, &["1 keys are equal"]);

    drop(source);
    source = start();
    ask(&mut source.wire, "SET other 1");
    assert!(!importer.wait().success());
    assert!(importer.printed().contains("may have the only copy"));
    scene.run("import --cut-over --force", true, &["last writes may be missing"]);
    assert_eq!(scene.ask(0, "APPEND long x"), "200001");
}

#[test]
#[ignore = "needs redis-server"]
fn cut_over_waits_for_deleting_clients_and_fails_after_skipped_writes() {
    let (scene, ports) = (Scene::new(1, 1), PortRange::claim(1));
    let mut source =
        RedisServer::start("redis-server", ports.first(), scene.directory.path(), "--databases 32");
    let _importer = scene.follow(&format!("{} --skip-unsupported", source.url()));
    let lines = "SET flushed 1;SELECT 20;SET skipped 1;FLUSHALL;SELECT 0";
    lines.split(';').for_each(|line| _ = ask(&mut source.wire, line));
    (0..3_000).for_each(|key| _ = ask(&mut source.wire, &format!("SET {key} 1")));
    scene.await_reply("MGET flushed 2999", "nil 1");

    let mut cut_over = scene.command("import --cut-over").spawn().expect("it starts");
    let mut times = vec![Instant::now()];
    wait_for("more deletions than a cut-over waits for", || {
        assert_eq!(ask(&mut source.wire, &format!("GETDEL {}", times.len())), "1");
        times.push(Instant::now());
        (times[0].elapsed().as_secs() >= 4).then_some(())
    });
    // The cut-over rightly ends if this client has stalled.
    let has_paused = times.windows(2).any(|pair| (pair[1] - pair[0]).as_millis() > 800);
    assert!(has_paused || cut_over.try_wait().expect("it is a child").is_none());
    check(cut_over.wait_with_output().expect("it ends"), false, &["1 writes of the source were"]);
    assert!(has_paused || scene.ask(0, "DBSIZE") == ask(&mut source.wire, "DBSIZE"));
}

#[test]
#[ignore = "needs redis-server"]
fn new_copy_keeps_the_keys_that_the_source_still_has() {
    let (scene, ports) = (Scene::new(1, 2), PortRange::claim(1));
    let flags = "--repl-backlog-size 16kb";
    let mut source =
        RedisServer::start("redis-server", ports.first(), scene.directory.path(), flags);
    let library = b"#!lua name=l\nredis.register_function('f', function() return 1 end)";
    source.wire.ask(&[b"FUNCTION", b"LOAD", library]).expect("the server answers");
    let url = source.url();
    let mut importer = scene.follow(&url);
    let mut write = |lines: &str| lines.split(';').for_each(|line| _ = ask(&mut source.wire, line));
    write("SELECT 3;SET deleted 1;SELECT 0;RPUSH list a;RPUSH expired a;PEXPIRE expired 2000");
    write("SET kept 1");
    scene.await_reply("GET kept", "1");
    importer.kill();
    write("FUNCTION FLUSH;SELECT 3;DEL deleted;SELECT 0;DEL expired;RPUSH list b");
    (0..20).for_each(|_| write(&format!("APPEND long {}", "x".repeat(10_000))));
    scene.await_reply("EXISTS expired", "0");

    let mut wire = scene.wire();
    let (stop, stopped) = channel::<()>();
    let reader = std::thread::spawn(move || {
        while stopped.try_recv() == Err(TryRecvError::Empty) {
            assert_eq!(ask(&mut wire, "GET kept"), "1");
        }
    });
    importer = scene.follow(&url);
    assert!(importer.printed().contains("the import begins anew"));
    drop(stop);
    reader.join().expect("the key was never missing");
    write("RPUSH expired b");
    scene.await_reply("LRANGE expired 0 -1", "b");
    scene.run(&format!("compare {url}"), true, &["4 keys are equal"]);
}

#[test]
#[ignore = "needs redis-server"]
fn keys_that_come_from_a_skipped_write_are_named() {
    let (scene, ports) = (Scene::new(1, 1), PortRange::claim(1));
    let mut source =
        RedisServer::start("redis-server", ports.first(), scene.directory.path(), "--databases 32");
    let importer = scene.follow(&format!("{} --skip-unsupported", source.url()));
    let lines = "SELECT 20;SET moved 1;MOVE moved 0;SELECT 0;COPY moved copied;SET last 1";
    lines.split(';').for_each(|line| _ = ask(&mut source.wire, line));
    scene.await_reply("GET last", "1");
    for named in ["'moved' in database 0", "'copied' in database 0"] {
        assert!(importer.printed().contains(named), "{}", importer.printed());
    }
}

#[test]
#[ignore = "slow"]
fn standby_without_an_importer_is_not_well() {
    let (source, standby) = (Scene::new(1, 1), Scene::new(3, 1));
    let url = format!("redis://{}", source.address());
    let is_behind = || {
        let printed = standby.command("status").output().expect("it starts").stdout;
        String::from_utf8_lossy(&printed).contains("sees an import that is behind")
    };
    standby.follow(&url).kill();
    wait_for("the finding", || is_behind().then_some(()));
    let _importer = standby.follow(&url);
    wait_for("the end of the finding", || (!is_behind()).then_some(()));
}
