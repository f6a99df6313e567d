use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event};
use flotilla_shard::{FEATURE_LEVEL, ShardId};

use crate::testing::Host;

const REPLICA: ConnId = ConnId(2);

/// The words of commands in the Redis protocol, without `SELECT 0`.
fn words(stream: &str) -> String {
    let words = stream.lines().filter(|line| !line.starts_with(['*', '$']));
    words.collect::<Vec<_>>().join(" ").replace("SELECT 0 ", "")
}

/// A node with a replica that has loaded its copy.
fn with_replica(commands: &[&str]) -> Host {
    let mut host = Host::start(None, BTreeMap::new());
    host.may_warn = true;
    host.ask_args(&["CONFIG", "SET", "client-output-buffer-limit", "replica 4kb 0 0"]);
    for command in commands {
        host.ask(command);
    }
    for (command, reply) in [
        ("REPLCONF listening-port 6380 capa eof", "+OK"),
        ("PSYNC ? -1", "+FULLRESYNC "),
        ("REPLCONF ACK 0", ""),
    ] {
        host.ask_as(REPLICA, command);
        host.wait(200_000);
        assert!(host.take_answer_of(REPLICA).starts_with(reply), "{command}");
    }
    host
}

#[test]
fn a_replica_gets_effects_and_no_replies() {
    let mut host = with_replica(&["SADD s only", "XADD x 1 f v", "XGROUP CREATE x g 0"]);
    host.ask_as(REPLICA, "ECHO hello");
    for (command, effects) in [
        ("SPOP s", "DEL s"),
        ("SET k 1 XX", ""),
        ("INCRBYFLOAT k 1.5", "SET k 1.5"),
        ("RPUSH left a b c", "RPUSH left a b c"),
        ("LMPOP 1 left RIGHT COUNT 2", "rpop left 2"),
        ("HSETEX h FIELDS 1 f v", "MULTI DEL h HSET h f v EXEC"),
        (
            "XREADGROUP GROUP g c NOACK STREAMS x >",
            "MULTI XGROUP CREATECONSUMER x g c XGROUP SETID x g 1-0 ENTRIESREAD 1 EXEC",
        ),
        ("XREADGROUP GROUP g c STREAMS x >", ""),
        ("XADD x MAXLEN 1 1-* f w", "XADD x MAXLEN 1 1-1 f w"),
        ("MSET b 1 c 2", "MULTI MSET b 1 MSET c 2 EXEC"),
        ("SET a 1; SET b 2", "SET a 1 SET b 2"),
        ("MULTI; SET a 1; FLUSHDB; INCR b; EXEC", "MULTI SET a 1 FLUSHDB INCR b EXEC"),
        ("FLUSHALL", "FLUSHALL"),
    ] {
        command.split("; ").for_each(|command| host.ask(command));
        host.wait(200_000);
        assert_eq!(words(&host.take_answer_of(REPLICA)), effects, "{command}");
    }
    host.ask("INFO replication");
    let info = host.take_answer();
    assert!(info.contains(",port=6380,state=online,offset=0,") && info.contains("losses=0\r"));
}

/// Connects a replica of unknown version, and returns its first answer.
fn sync(host: &mut Host, conn: ConnId, psync: &str) -> String {
    host.ask_as(conn, "REPLCONF capa eof");
    host.ask_as(conn, psync);
    host.wait(200_000);
    let answer = host.take_answer_of(conn);
    host.ask_as(conn, "REPLCONF ACK 0");
    answer
}

#[test]
fn write_that_a_replica_may_not_know_ends_its_stream_until_it_has_loaded_a_newer_file() {
    let id = "9999999999999-0";
    for (write, undo, header, effect) in [
        ("HPEXPIREAT h 9999999999999 FIELDS 1 f", "HSET h f v", "REDIS0012", "HPEXPIREAT h"),
        (
            &format!("XNACK x g FAIL IDS 1 {id} RETRYCOUNT 7 FORCE"),
            &format!("XACK x g {id}"),
            "REDIS0014",
            &format!("XNACK x g FAIL IDS 1 {id} RETRYCOUNT 7 FORCE"),
        ),
        ("XADD y IDMP p m * f v", "DEL y", "REDIS0014", "XIDMPRECORD y p m"),
        ("XADD y MAXLEN 9 ACKED IDMP p m * f v", "DEL y", "REDIS0014", "XIDMPRECORD y p m"),
    ] {
        let mut host = with_replica(&["HSET h f v", &format!("XADD x {id} f v")]);
        host.ask("XGROUP CREATE x g 0");
        host.wait(200_000);
        host.take_answer_of(REPLICA);
        host.ask(write);
        host.wait(200_000);
        assert_eq!(words(&host.take_answer_of(REPLICA)), "", "{write}");
        assert_eq!(host.closed, [REPLICA], "{write}");
        assert!(host.warnings.iter().any(|it| it.contains("needs a new copy")), "{write}");

        // The file has the newer version even if no key needs that version any more.
        host.ask(undo);
        let answer = sync(&mut host, ConnId(3), "PSYNC ? -1");
        assert!(answer.contains(header), "{write}: {answer}");
        host.tell(Event::Closed { conn: ConnId(3) });
        let replication_id = answer.split(' ').nth(1).expect("the answer has an id");
        let answer = sync(&mut host, ConnId(4), &format!("PSYNC {replication_id} 1"));
        assert!(answer.starts_with("+CONTINUE"), "{write}: {answer}");
        host.ask(write);
        host.wait(200_000);
        let stream = words(&host.take_answer_of(ConnId(4)));
        assert!(stream.contains(effect) && !stream.contains("XSETSTATE"), "{write}: {stream}");
    }
}

#[test]
fn server_that_refuses_the_needed_version_gets_it_once_a_second() {
    let mut host = with_value(FEATURE_LEVEL, EXPIRING);
    let mut files = 0;
    // Each attempt takes a fifth of a second.
    for conn in (10..30).map(ConnId) {
        files += sync(&mut host, conn, "PSYNC ? -1").matches("REDIS0012").count();
        if !host.closed.contains(&conn) {
            host.tell(Event::Closed { conn });
        }
    }
    assert_eq!(files, 4);

    // That server's pause holds up no other replica.
    host.ask_as(ConnId(30), "REPLCONF listening-port 6381");
    assert!(sync(&mut host, ConnId(30), "PSYNC ? -1").contains("REDIS0012"));
}

#[test]
fn flotillas_importer_gets_releases_and_producers() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask("XADD x 9999999999999-0 f v");
    host.ask("XGROUP CREATE x g 0");
    for command in ["REPLCONF capa eof capa any-rdb-version", "PSYNC ? -1", "REPLCONF ACK 0"] {
        host.ask_as(REPLICA, command);
        host.wait(200_000);
    }
    host.ask("XNACK x g FAIL IDS 1 9999999999999-0 FORCE");
    host.ask("XIDMPRECORD x p m 9999999999999-0");
    host.wait(200_000);
    assert_eq!(
        words(&host.take_answer_of(REPLICA)),
        "XNACK x g FAIL IDS 1 9999999999999-0 RETRYCOUNT 0 FORCE XIDMPRECORD x p m 9999999999999-0"
    );
    host.ask("XADD x MAXLEN 0 IDMP p trimmed * f v");
    host.wait(200_000);
    assert!(words(&host.take_answer_of(REPLICA)).contains("XSETSTATE x RECORD p trimmed"));
}

#[test]
fn a_replica_without_markers_gets_the_size_of_the_file_and_then_the_stream() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask("SET before 1");
    host.ask_as(REPLICA, "SYNC");
    host.wait(200_000);
    let answer = host.take_answer_of(REPLICA);
    let (size, file) = answer.trim_start().split_once("\r\n").expect("a line with the size");
    // 9 bytes of header, 2 of the database, 10 of the key and 9 of the end.
    assert!(size == "$30" && file.starts_with("REDIS0010") && file.contains("before"), "{answer}");
    host.ask("SET after 2");
    host.wait(200_000);
    assert_eq!(words(&host.take_answer_of(REPLICA)), "SET after 2");
}

/// Asks for copies with these options until one is complete. Returns the start of its file, and the
/// number of attempts; `None` if all fail.
fn complete_copy(host: &mut Host, options: &str) -> Option<(String, usize)> {
    (1..=4).find_map(|attempts| {
        let conn = ConnId(host.closed.len() as u64 + 10);
        host.ask_as(conn, &format!("REPLCONF capa eof {options}"));
        host.ask_as(conn, "SYNC");
        host.wait(200_000);
        if !host.closed.contains(&conn) {
            host.tell(Event::Closed { conn });
            host.closed.push(conn);
        }
        let answer = host.take_answer_of(conn);
        let start = answer.find("REDIS").or(answer.find("VALKEY"))?;
        answer.contains("needle").then(|| (answer[start..start + 9].to_owned(), attempts))
    })
}

/// A node whose key `k` has the text `needle`, after commands that semicolons separate.
fn with_value(level: u8, commands: &str) -> Host {
    let mut host = Host::knowing(level);
    host.may_warn = true;
    commands.split("; ").for_each(|command| host.ask(command));
    host
}

const EXPIRING: &str = "HSETEX k EX 900 FIELDS 1 f needle";

const IDEMPOTENT: &str = "XADD k IDMP p m * f needle";

const RELEASED: &str = "XADD k 1 f needle; XGROUP CREATE k g 0; XREADGROUP GROUP g c STREAMS k >; \
                        XNACK k g FAIL IDS 1 1";

#[test]
fn copy_has_the_oldest_version_that_loses_nothing() {
    let idle = "XADD k 1 f needle; XGROUP CREATE k g 0; XGROUP CREATECONSUMER k g c";
    let disputed = format!("XADD k 1 needle {}", "x".repeat(16_378));
    // The versions for `redis-cli --rdb`, a replica of unknown version, and a Redis 8.
    for (commands, versions) in [
        ("HSET k f needle", [10, 10, 12]),
        (idle, [11, 10, 12]),
        (EXPIRING, [12, 12, 12]),
        (IDEMPOTENT, [13, 13, 13]),
        (RELEASED, [14, 14, 14]),
        (disputed.as_str(), [14, 10, 14]),
    ] {
        let host = &mut with_value(FEATURE_LEVEL, commands);
        let readers = ["rdb-only 1", "capa psync2", "capa rdb-channel-repl"];
        let copies = readers.map(|options| complete_copy(host, options).expect("a copy ends"));
        assert_eq!(copies[0].1, 1, "redis-cli does not try again");
        let expected = versions.map(|version| format!("REDIS00{version}"));
        assert_eq!(copies.map(|(header, _)| header), expected, "{commands:.60}");
        host.ask("SET k needle");
        assert_eq!(complete_copy(host, "capa psync2"), Some(("REDIS0010".to_owned(), 1)));
    }
}

#[test]
fn copy_fails_if_no_format_holds_a_stream() {
    for commands in [IDEMPOTENT, RELEASED] {
        for (level, options, advice) in [
            (FEATURE_LEVEL, "version 9.1.0", "use Redis 8.8"),
            (FEATURE_LEVEL - 1, "rdb-only 1", "upgrade --finish"),
        ] {
            let host = &mut with_value(level, commands);
            assert_eq!(complete_copy(host, options), None, "{commands}");
            assert!(host.warnings.iter().any(|it| it.contains("key 'k'") && it.contains(advice)));
        }
    }
    let host = &mut with_value(FEATURE_LEVEL - 1, EXPIRING);
    assert_eq!(complete_copy(host, "rdb-only 1"), Some(("REDIS0012".to_owned(), 2)));
}

/// Regression: the reader and its copy stayed until their leases ended.
#[test]
fn replica_that_hangs_up_while_the_shards_open_leaves_nothing() {
    let mut host = Host::with_shards(3, None, BTreeMap::new());
    host.ask("MSET a 1 b 2 c 3");
    host.ask_as(REPLICA, "REPLCONF capa eof");
    host.node.handle(host.now, Event::Received { conn: REPLICA, bytes: b"PSYNC ? -1\r\n" });
    let mut outputs = Vec::new();
    let write = host.node.end_turn(host.now, &mut outputs);
    assert!(host.node.clients.redis_replicas.transfers[&REPLICA].is_opening());
    host.node.handle(host.now, Event::Closed { conn: REPLICA });
    host.carry_out_all(outputs, write);
    host.ask("DEL a b c");
    host.wait(2_000_000);
    assert!(host.node.clients.redis_replicas.transfers.is_empty());
    for shard in (0..=3).map(ShardId) {
        let table = host.node.table(shard).expect("the node has all shards");
        assert_eq!((table.feed_bytes(), table.backlog_span()), (0, None), "shard {shard}");
    }
}

#[test]
fn a_replica_is_closed_above_its_limit_or_without_its_right() {
    for command in [&format!("SET k {}", "x".repeat(5_000)), "ACL SETUSER default -psync -sync"] {
        let mut host = with_replica(&[]);
        assert_eq!(host.closed, []);
        host.ask(command);
        host.wait(200_000);
        assert_eq!(host.closed, [REPLICA]);
    }
}

#[test]
fn reader_gets_no_users_after_it_has_lost_acl_list() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask_as(REPLICA, "REPLCONF reader archive");
    host.ask_as(REPLICA, "PSYNC ? -1");
    host.wait(200_000);
    let mut stream_after = |command: &str| {
        host.ask(command);
        host.wait(200_000);
        host.ask("INCR counter");
        host.wait(2_000_000);
        host.take_answer_of(REPLICA)
    };
    assert!(stream_after("ACL SETUSER annabel").contains("annabel"));
    stream_after("ACL SETUSER default -acl|list");
    let stream = stream_after("ACL SETUSER barbara");
    assert!(stream.contains("counter") && !stream.contains("barbara"));
}
