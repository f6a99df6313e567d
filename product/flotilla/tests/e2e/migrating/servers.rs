//! Data goes from a real server into a cluster, and back.

use std::process::Command;

use flotilla_server::Authority;

use super::{Scene, ask, check};
use crate::support::{PortRange, Process, RedisServer, Wire, program, wait_for};

/// Flags that put each write into the append-only file before its reply. By default, a server holds
/// writes back while a sync is in progress.
const APPENDING: &str = "--appendonly yes --appendfsync always";

/// Commands that make keys of all types and encodings. Redis 7.0 rejects the expiry of fields.
pub(super) const DATA: &str = "SET expiring 12 PXAT 4102444800000;SETRANGE long 99999 x;\
    PFADD sketch a b;RPUSH list a -5 70000;SADD integers 1 -70000;SADD set a;HSET hash a 1 b x;\
    HPEXPIREAT hash 4102444800000 FIELDS 1 a;PEXPIREAT hash 4102444900000;\
    ZADD scores 0.1 a -inf b;\
    XADD stream 1-1 a 1;XADD stream 2-1 b 2 c 3;XADD stream 3-1 a 4;XGROUP CREATE stream g 0;\
    XREADGROUP GROUP g c COUNT 2 STREAMS stream >;XDEL stream 2-1;XGROUP CREATE empty g $ MKSTREAM;\
    SELECT 15;SET last 1;SELECT 0";

/// Adds collections beyond the compact encodings and beyond one command, a stream beyond one
/// `RESTORE`, and an entry of the length on which the servers' formats differ.
pub(super) const LARGE: &str = "for i = 1, 2500 do
        redis.call('RPUSH', 'large list', i)
        redis.call('SADD', 'large set', 'm' .. i)
        redis.call('ZADD', 'large scores', i / 7, i)
        redis.call('HSET', 'large hash', i, i)
    end
    redis.pcall('HPEXPIREAT', 'large hash', 4102444800000, 'FIELDS', 2, 7, 2400)
    for i = 1, 90 do redis.call('XADD', 'large stream', i, 'f', string.rep('x', 100000)) end
    redis.call('XGROUP', 'CREATE', 'large stream', 'g', 0)
    redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'COUNT', 2, 'STREAMS', 'large stream', '>')
    return redis.call('XADD', 'odd', 1, 'f', string.rep('x', 16378))";

/// Copies a server in every way, exports the cluster, and loads that file into a second server.
fn round_trip(program: &str, format: &str) {
    let (scene, ports) = (Scene::new(1, 2), PortRange::claim(2));
    let directory = scene.directory.path();
    let mut source = RedisServer::start(program, ports.first(), directory, APPENDING);
    let url = source.url();
    let library = b"#!lua name=l\nredis.register_function('f', function() return 1 end)";
    source.wire.ask(&[b"FUNCTION", b"LOAD", library]).expect("the server answers");
    DATA.split(';').for_each(|line| _ = ask(&mut source.wire, line));
    scene.run("import appendonlydir", true, &["imported 11 keys and 1"]);
    scene.run(&format!("compare {url}"), true, &["11 keys are equal"]);

    let mut ours = Wire::connect(scene.nodes.port(1)).expect("the node listens");
    for key in ["long", "list", "integers", "set", "scores", "hash", "stream", "empty"] {
        let dump = source.wire.ask(&[b"DUMP", key.as_bytes()]).expect("the server answers");
        let restore =
            [b"RESTORE", key.as_bytes(), b"0", dump.as_bytes().expect("a dump"), b"REPLACE"];
        assert_eq!(ours.ask(&restore).expect("the node answers").as_error(), None, "{key}");
    }
    scene.run(&format!("compare {url}"), false, &["'hash'", "10 keys are equal; 1 differences"]);

    ask(&mut source.wire, "CONFIG SET appendonly no");
    ask(&mut source.wire, "DEBUG POPULATE 300");
    let made = source.wire.ask(&[b"EVAL", LARGE.as_bytes(), b"0"]).expect("the server answers");
    assert_eq!(made.as_error(), None);
    ask(&mut source.wire, "CONFIG SET repl-diskless-sync no");
    scene.run(&format!("import {url} --replace"), true, &["imported 317 keys and 1"]);
    ask(&mut source.wire, "ACL SETUSER default -psync");
    scene.run(&format!("compare {url}"), true, &["rejects PSYNC", "317 keys are equal"]);

    scene.run(&format!("export out.rdb --for {format}"), true, &["exported 317 keys and 1"]);
    let mut target =
        RedisServer::start(program, ports.first() + 1, directory, "--dbfilename out.rdb");
    for line in [
        "DEBUG DIGEST",
        "FCALL f 0",
        "XPENDING stream g",
        "XINFO GROUPS stream",
        "HPEXPIRETIME hash FIELDS 2 a b",
    ] {
        assert_eq!(ask(&mut target.wire, line), ask(&mut source.wire, line), "{line}");
    }
    drop(target);

    scene.ask(0, "DEL odd");
    // Valkey loads no version of Redis's format that has expiring fields.
    if format == "valkey-9" {
        let persist = "redis.call('HPERSIST', 'large hash', 'FIELDS', 2, 7, 2400)
            return redis.call('HPERSIST', 'hash', 'FIELDS', 1, 'a')";
        ours.ask(&[b"EVAL", persist.as_bytes(), b"2", b"hash", b"large hash"]).expect("it answers");
    }
    scene.run("export out.rdb", true, &[]);
    let mut target =
        RedisServer::start(program, ports.first() + 1, directory, "--dbfilename out.rdb");
    assert_eq!(ask(&mut target.wire, "DBSIZE"), "315");
    let digest = ask(&mut target.wire, "DEBUG DIGEST");
    drop(target);

    let mut tool = Command::new("redis-cli");
    tool.args(["-u", &format!("redis://{}", scene.address()), "--rdb", "tool.rdb"]);
    check(tool.current_dir(directory).output().expect("it starts"), true, &[]);
    let mut target =
        RedisServer::start(program, ports.first() + 1, directory, "--dbfilename tool.rdb");
    assert_eq!(
        [ask(&mut target.wire, "DEBUG DIGEST"), ask(&mut target.wire, "FCALL f 0")],
        [&digest, "1"]
    );
}

#[test]
#[ignore = "needs redis-server"]
fn old_server_reads_or_refuses_a_text_of_the_disputed_length() {
    let (scene, ports) = (Scene::new(1, 1), PortRange::claim(1));
    scene.ask(0, &format!("XADD s 1 f {}", "x".repeat(16_378)));
    scene.ask(0, "XADD s 2 f later");
    for (format, warning) in [
        ("redis-8", "servers before Redis 8.8 refuse"),
        ("valkey-9", "Valkey 9.0 crashes"),
        ("valkey-9.0", "Valkey 9.1 and later crash"),
        ("redis-7.4", "Valkey 9.1 and later crash"),
        ("redis-7", "Valkey 9.1 and later crash"),
    ] {
        scene.run(&format!("export dump.rdb --for {format}"), true, &["key 's'", warning]);
        let file = std::fs::read(scene.directory.path().join("dump.rdb")).expect("it was written");
        let is_padded = file.windows(4).any(|bytes| bytes == b"x\0\xFF\xFF");
        assert_eq!(is_padded, warning.contains("later"), "{format}");
    }
    let mut old = RedisServer::start("redis-server", ports.first(), scene.directory.path(), "");
    let dump = scene.wire().ask(&[b"DUMP", b"s"]).expect("the node answers");
    let restore = [b"RESTORE", &b"s"[..], b"0", dump.as_bytes().expect("a dump"), b"REPLACE"];
    assert!(old.wire.ask(&restore).expect("the server answers").as_error().is_some());
    assert!(ask(&mut old.wire, "XRANGE s - +").ends_with("2-0 f later"));
}

pub(super) fn named(variable: &str) -> String {
    std::env::var(variable).unwrap_or_else(|_| panic!("{variable} must name a server's program"))
}

#[test]
#[ignore = "needs redis-server"]
fn from_and_to_redis_7() {
    round_trip("redis-server", "redis-7");
}

#[test]
#[ignore = "needs Redis 8.8 in FLOTILLA_REDIS_8"]
fn from_and_to_redis_8() {
    round_trip(&named("FLOTILLA_REDIS_8"), "redis-8");
}

#[test]
#[ignore = "needs Valkey 9 in FLOTILLA_VALKEY_9"]
fn from_and_to_valkey_9() {
    round_trip(&named("FLOTILLA_VALKEY_9"), "valkey-9");
}

#[test]
#[ignore = "needs redis-server"]
fn all_masters_of_a_redis_cluster_are_copied_and_followed_with_password_and_tls() {
    let (scene, ports) = (Scene::new(1, 1), PortRange::claim(6));
    let (first, path) = (ports.first(), |name| scene.directory.path().join(name));
    Authority::create(&path("ca.pem"))
        .and_then(|authority| authority.issue(&path("cert.pem"), &path("key.pem")))
        .expect("certificates are made");
    let mut masters = [(0, "0 8191"), (1, "8192 16383")].map(|(number, slots)| {
        let (port, tls, bus) = (first + number, first + 2 + number, first + 4 + number);
        let flags = format!(
            "--cluster-enabled yes --cluster-config-file {number}.conf --cluster-port {bus} \
             --tls-port {tls} --tls-cluster yes --tls-cert-file cert.pem --tls-key-file key.pem \
             --tls-ca-cert-file ca.pem --tls-auth-clients no"
        );
        let mut master = RedisServer::start("redis-server", port, scene.directory.path(), &flags);
        ask(&mut master.wire, &format!("CLUSTER ADDSLOTSRANGE {slots}"));
        master
    });
    ask(&mut masters[0].wire, &format!("CLUSTER MEET 127.0.0.1 {} {}", first + 3, first + 5));
    for (master, key) in masters.iter_mut().zip(["bar", "foo"]) {
        wait_for("the cluster is up", || {
            (ask(&mut master.wire, &format!("SET {key} 1")) == "OK").then_some(())
        });
        ask(&mut master.wire, "CONFIG SET requirepass p@ss");
    }
    let import =
        |login| format!("import rediss://{login}127.0.0.1:{} --source-tls-ca ca.pem", first + 2);
    scene.run(&import(""), false, &["requires a password"]);
    scene.run(&import(":p%40ss@"), true, &["imported 2 keys"]);

    scene.ask(0, "FLUSHALL");
    // The first snapshot takes longer than the second master waits for a reader.
    for (master, change) in
        masters.iter_mut().zip(["rdb-key-save-delay 3000000", "repl-timeout 1 rdbcompression no"])
    {
        assert_eq!(ask(&mut master.wire, &format!("CONFIG SET {change}")), "OK");
    }
    let large = format!("SET {{foo}}large {}", "x".repeat(8 << 20));
    assert_eq!(ask(&mut masters[1].wire, &large), "OK");
    let _importer = scene.follow(&import(":p%40ss@")["import ".len()..]);
    ask(&mut masters[0].wire, "CONFIG SET rdb-key-save-delay 0");
    ask(&mut masters[1].wire, "CONFIG SET repl-timeout 60");
    ask(&mut masters[1].wire, "DEL {foo}large");
    ask(&mut masters[0].wire, "INCR bar");
    ask(&mut masters[1].wire, "INCRBY foo 2");
    scene.await_reply("MGET bar foo", "2 3");
    ask(&mut masters[0].wire, "FLUSHALL");
    scene.await_reply("MGET bar foo", "nil 3");
}

#[test]
#[ignore = "needs redis-server"]
fn the_commands_of_the_manual_work() {
    let (scene, ports) = (Scene::new(1, 1), PortRange::claim(1));
    let directory = scene.directory.path();
    let mut source = RedisServer::start("redis-server", ports.first(), directory, APPENDING);
    DATA.split(';').for_each(|line| _ = ask(&mut source.wire, line));
    let blocks = include_str!("../../../../../docs/migrate.md").split("```sh\n").skip(1);
    let blocks = blocks.filter_map(|rest| rest.split("```").next());
    let mut followers = Vec::new();
    // The import of some keys is an alternative to step 3, and `workloads.rs` runs it.
    for block in blocks.filter(|block| !block.contains("--match")) {
        let script = block.replace("redis://redis1:6379", &source.url());
        let script = script.replace("db1 7000", &scene.address().replace(':', " "));
        let script = script.replace("db1:7000", &scene.address()).replace("flotilla ", "\"$0\" ");
        let mut shell = Command::new("sh");
        shell.args(["-ec", &script, program()]).current_dir(directory);
        if block.contains("--follow") {
            let process =
                Process::start(shell, &directory.join(format!("{}.log", followers.len())));
            ask(&mut source.wire, "SET there 1");
            scene.await_reply("GET there", "1");
            let is_ready =
                || !block.contains("compare") || process.printed().contains("compared all");
            wait_for("the comparison", || is_ready().then_some(()));
            followers.push(process);
            continue;
        }
        check(shell.output().expect("it starts"), true, &[]);
        if block.contains("REPLICAOF db1") {
            scene.ask(0, "SET back 1");
            wait_for("the way back", || (ask(&mut source.wire, "GET back") == "1").then_some(()));
        }
    }
    assert_eq!(followers.len(), 2);
    for mut process in followers {
        assert!(process.wait().success(), "{}", process.printed());
    }
    assert_eq!([ask(&mut source.wire, "INCR back"), ask(&mut source.wire, "DBSIZE")], ["2", "12"]);
}

#[test]
#[ignore = "needs redis-server"]
fn source_that_lists_no_database_is_scanned_or_refused() {
    let (scene, ports) = (Scene::new(1, 1), PortRange::claim(1));
    // `INFO` then answers with the section's name, and so with nothing of use.
    let flags = "--rename-command info i --rename-command echo info --rename-command psync p";
    let mut proxy =
        RedisServer::start("redis-server", ports.first(), scene.directory.path(), flags);
    DATA.split(';').for_each(|line| _ = ask(&mut proxy.wire, line));
    scene.run(&format!("import {}", proxy.url()), true, &["imported 11 keys"]);
    ask(&mut proxy.wire, "ACL SETUSER default -scan");
    scene.run(&format!("compare {}", proxy.url()), false, &["NOPERM"]);
}

#[test]
#[ignore = "needs redis-server"]
fn scan_that_may_lose_data_needs_consent() {
    let scene = Scene::new(1, 1);
    let mut source = RedisServer::empty("redis-server");
    let import = format!("import {} --replace", source.url());
    ask(&mut source.wire, "DEBUG POPULATE 2000");
    ask(&mut source.wire, "ACL SETUSER default -psync -function|dump");
    scene.run(&import, true, &["imported 2000 keys"]);

    let mut running = scene.command(&import).spawn().expect("it starts");
    while running.try_wait().expect("it is a child").is_none() {
        ask(&mut source.wire, "INCR busy");
    }
    check(running.wait_with_output().expect("it ends"), false, &["writes during the scan"]);

    let library = b"#!lua name=l\nredis.register_function('f', function() return 1 end)";
    source.wire.ask(&[b"FUNCTION", b"LOAD", library]).expect("the server answers");
    scene.run(&import, false, &["FUNCTION DUMP fails", "nothing was imported"]);
}
