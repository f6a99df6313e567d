//! Tests of `clients::replication` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event};

use crate::testing::Host;

const IMPORTER: ConnId = ConnId(2);
const OTHER: ConnId = ConnId(3);
const BLOCKED: ConnId = ConnId(4);

#[test]
fn only_the_importer_writes_and_only_its_writes_see_expired_keys() {
    let mut host = Host::start(None, BTreeMap::new());
    for (conn, command, reply) in [
        (BLOCKED, "BLPOP list 0", ""),
        (IMPORTER, "FLOTILLA RESERVE 7", "+OK"),
        (IMPORTER, "FLOTILLA IMPORTER 7", "+OK"),
        (IMPORTER, "FLOTILLA EXPIRY PAUSE", "+OK"),
        (IMPORTER, "SET a 1 PXAT 5", "+OK"),
        (IMPORTER, "SET gone 1 PX 10", "+OK"),
        (IMPORTER, "SET stays 1 EX 100", "+OK"),
        (OTHER, "EXISTS a gone", ":0"),
        (OTHER, "WATCH a", "+OK"),
        (OTHER, "UNWATCH", "+OK"),
        (IMPORTER, "INCR a", ":2"),
        (IMPORTER, "RENAME a b", "+OK"),
        (IMPORTER, "RENAME b a", "+OK"),
        (IMPORTER, "PERSIST a", ":1"),
        (OTHER, "EVAL return(redis.call('get',KEYS[1])) 1 a", "$1\r\n2"),
        (OTHER, "EVAL redis.call('del',KEYS[1]) 1 a", "-READONLY"),
        (OTHER, "DEL a", "-READONLY"),
        (OTHER, "FUNCTION FLUSH", "-READONLY"),
        (OTHER, "MULTI", "+OK"),
        (OTHER, "DEL a", "+QUEUED"),
        (OTHER, "EXEC", "-READONLY"),
        (OTHER, "DBSIZE", ":3"),
        (IMPORTER, "FLOTILLA EXPIRY RESUME", "+OK"),
        (IMPORTER, "FLOTILLA RESERVE 0", "+OK"),
        (IMPORTER, "INCR a", "-READONLY"),
        (OTHER, "INCR a", ":3"),
        (OTHER, "DBSIZE", ":2"),
    ] {
        host.ask_as(conn, command);
        host.wait(100_000);
        let answer = host.take_answer_of(conn);
        assert!(answer.starts_with(reply), "{command}: {answer}");
    }
    assert!(host.take_answer_of(BLOCKED).starts_with("-UNBLOCKED"));
}

/// Sends each command, and checks the start of its reply.
fn check(host: &mut Host, steps: &[(ConnId, &str, &str)]) {
    for (conn, command, reply) in steps {
        host.ask_as(*conn, command);
        host.wait(150_000);
        let answer = host.take_answer_of(*conn);
        assert!(answer.starts_with(reply), "{command}: {answer}");
    }
}

/// A node with several shards, whose keys `in*` of database 0 follow a server. `in1` has expired.
fn importing_some_keys() -> Host {
    let mut host = Host::with_shards(4, None, BTreeMap::new());
    check(
        &mut host,
        &[
            (BLOCKED, "BLPOP out:list 0", ""),
            (IMPORTER, "FLOTILLA RESERVEKEYS 7 0 in*", "+OK"),
            (IMPORTER, "FLOTILLA IMPORTER 7", "+OK"),
            (IMPORTER, "FLOTILLA PAUSEKEYS 0 in*", "+OK"),
            (IMPORTER, "SET in1 1 PXAT 5", "+OK"),
        ],
    );
    host
}

#[test]
fn importer_and_other_clients_each_write_only_their_own_keys() {
    let mut host = importing_some_keys();
    check(
        &mut host,
        &[
            (IMPORTER, "SET in2 2", "+OK"),
            (IMPORTER, "DEL out", "-ERR an importer may change only"),
            (IMPORTER, "FLUSHALL", "-ERR an importer may change only"),
            (OTHER, "FLOTILLA RESERVEKEYS 8 1", "-ERR the cluster follows a server for other keys"),
            (OTHER, "COPY in2 out", ":1"),
            (OTHER, "RENAME in2 out", "-READONLY"),
            (OTHER, "SET {flotilla.import} 1", "-READONLY"),
            (OTHER, "EVAL return(redis.call('incr','out')) 0", ":3"),
            (OTHER, "EVAL redis.call('incr','out');redis.call('del','in2') 0", "-READONLY"),
            (OTHER, "EVAL redis.call('keys','*');redis.call('del','in2') 0", "-READONLY"),
            (OTHER, "FLUSHDB", "-READONLY"),
            (OTHER, "FLOTILLA EXPIRY RESUME", "-READONLY"),
            (OTHER, "FT.CREATE wide SCHEMA f TEXT", "+OK"),
            (OTHER, "FT.DROPINDEX wide DD", "-READONLY"),
            (OTHER, "SELECT 1", "+OK"),
            (OTHER, "SET in2 1", "+OK"),
            (OTHER, "MOVE in2 0", "-READONLY"),
            (OTHER, "FLUSHDB", "+OK"),
            (OTHER, "MULTI", "+OK"),
            (OTHER, "SELECT 0", "+QUEUED"),
            (OTHER, "DEL in2", "+QUEUED"),
            (OTHER, "EXEC", "-READONLY"),
            (IMPORTER, "GET in2", "$1\r\n2"),
        ],
    );
    assert_eq!(host.take_answer_of(BLOCKED), "", "a client that waits for another key goes on");
}

#[test]
fn write_that_joins_a_batch_is_checked_too() {
    let mut host = importing_some_keys();
    let pipeline = "MSET a 1 b 1 c 1 d 1\r\nMSET a 2 b 2 c 2 in2 2\r\n";
    host.ask_as(OTHER, "PING");
    host.tell(Event::Received { conn: OTHER, bytes: pipeline.as_bytes() });
    host.wait(100_000);
    assert!(host.take_answer_of(OTHER).contains("+OK\r\n-READONLY"));
}

#[test]
fn other_keys_expire_and_are_evicted_during_an_import() {
    let mut host = importing_some_keys();
    let long = "x".repeat(30_000);
    check(
        &mut host,
        &[
            (IMPORTER, &format!("SET in2 {long}"), "+OK"),
            (OTHER, "SET {in1}out 1 PX 10", "+OK"),
            (OTHER, "INCR {in1}out", ":1"),
            (OTHER, "PEXPIRE {in1}out 10", ":1"),
            (OTHER, "WATCH in1", "+OK"),
            (OTHER, "DBSIZE", ":2"),
            (OTHER, "FLOTILLA CACHE DATABASE 0 10000", "+OK"),
            (OTHER, &format!("SET out {long}"), "+OK"),
            (OTHER, "PING", "+PONG"),
            (OTHER, "EXISTS out in2", ":1"),
        ],
    );
    let mut host = host.restart_with_shards(4);
    check(
        &mut host,
        &[
            (IMPORTER, "FLOTILLA IMPORTER 7", "+OK"),
            (IMPORTER, "INCR in1", ":2"),
            (IMPORTER, "DEL in2", ":1"),
            (IMPORTER, "FLOTILLA EXPIRY RESUME", "+OK"),
            (IMPORTER, "FLOTILLA RESERVE 0", "+OK"),
            (OTHER, "DBSIZE", ":0"),
            (OTHER, "SET in1 1", "+OK"),
        ],
    );
}

#[test]
fn database_at_its_quota_refuses_only_its_own_growth() {
    let mut host = Host::with_shards(4, None, BTreeMap::new());
    check(&mut host, &[(OTHER, "FLOTILLA QUOTA 1 10000", "+OK")]);
    let mut host = host.restart_with_shards(4);
    host.may_warn = true;
    let entry = format!("XADD s * f {}", "x".repeat(6_000));
    let full = "-OOM command not allowed when used memory > 'maxmemory'. The database 1 has";
    check(
        &mut host,
        &[
            (OTHER, "SELECT 1", "+OK"),
            // One key may take the whole quota, though its shard has only some of the slots.
            (OTHER, &entry, "$"),
            (OTHER, &entry, "$"),
            (OTHER, &entry, full),
            (OTHER, "SET k 1", full),
            (OTHER, "MSET a 1 b 1 c 1", full),
            (OTHER, "EVAL redis.call('set','k',1) 0", "-OOM"),
            (OTHER, "EVAL redis.call('select',0);return(redis.call('incr','k')) 0", ":1"),
            (BLOCKED, "INCR k", ":2"),
            (BLOCKED, "MOVE k 1", full),
            (BLOCKED, "COPY k l DB 1", full),
            (BLOCKED, "EVAL redis.call('select',1);redis.call('incr','k') 0", "-OOM"),
            (BLOCKED, "MULTI", "+OK"),
            (BLOCKED, "SELECT 1", "+QUEUED"),
            (BLOCKED, "SET k 1", "+QUEUED"),
            (BLOCKED, "EXEC", "-EXECABORT"),
            (OTHER, "XTRIM s MAXLEN 0", ":2"),
            (OTHER, "SET k 1", "+OK"),
        ],
    );
}
