use std::collections::BTreeMap;

use flotilla_kv::ArgsBuf;
use flotilla_kv::feed::Tag;
use flotilla_shard::ShardId;

use super::merge::Merge;
use crate::event::ConnId;
use crate::testing::Host;

const REPLICA: ConnId = ConnId(2);

/// The words of commands in the Redis protocol, without `SELECT 0`.
fn words(stream: &str) -> String {
    let words = stream.lines().filter(|line| !line.starts_with(['*', '$']));
    words.collect::<Vec<_>>().join(" ").replace("SELECT 0 ", "")
}

/// Adds items, which commas separate, and returns the stream that they release.
fn merged(merge: &mut Merge, shard: u32, items: &str) -> String {
    for item in items.split(", ") {
        let (tag, word) = match item.split_once(' ') {
            Some(("prepare", id)) => (Tag::Prepared, id),
            Some(("commit", id)) => (Tag::Committed, id),
            Some(("finish", id)) => (Tag::Finished, id),
            _ if item == "end" => (Tag::End, ""),
            _ if item == "flush" => (Tag::Databases, item),
            _ => (Tag::Command, item),
        };
        let mut args = ArgsBuf::from_slices(&[word.as_bytes()]);
        if tag == Tag::Committed {
            args.push(&(3 - shard).to_le_bytes());
        }
        merge.push(ShardId(shard), tag, args.as_args());
    }
    let mut out = Vec::new();
    merge.drain(&mut out);
    words(&String::from_utf8_lossy(&out))
}

#[test]
fn transactions_that_finish_in_another_order_stay_whole() {
    let merge = &mut Merge::default();
    assert_eq!(merged(merge, 1, "a, commit 1, b, commit 2, c, end"), "");
    assert_eq!(merged(merge, 2, "x, end, prepare 1, prepare 2, B, finish 2, y, end"), "x");
    assert_eq!(merged(merge, 2, "A, finish 1"), "MULTI a A EXEC MULTI b B EXEC c y");
    assert_eq!(merge.bytes(), 0);
}

#[test]
fn a_flush_runs_once_and_in_its_place() {
    let merge = &mut Merge::default();
    assert_eq!(merged(merge, 1, "a, flush, flush, b, commit 1"), "");
    let stream = merged(merge, 2, "x, end, prepare 1, flush, A, flush, B, finish 1");
    assert_eq!(stream, "x MULTI a flush A flush b B EXEC");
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
        ("HSETEX h EX 100 FIELDS 1 f v", "MULTI DEL h HSET h f v EXEC"),
        (
            "XREADGROUP GROUP g c NOACK STREAMS x >",
            "MULTI XGROUP CREATECONSUMER x g c XGROUP SETID x g 1-0 ENTRIESREAD 1 EXEC",
        ),
        ("XADD x MAXLEN 1 1-* f w", "MULTI XTRIM x MAXLEN 0 XADD x 1-1 f w EXEC"),
        ("FLUSHALL", "MULTI FLUSHALL EXEC"),
    ] {
        host.ask(command);
        host.wait(200_000);
        assert_eq!(words(&host.take_answer_of(REPLICA)), effects, "{command}");
    }
    host.ask("INFO replication");
    let info = host.take_answer();
    assert!(info.contains(",port=6380,state=online,offset=0,") && info.contains("losses=1\r"));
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
