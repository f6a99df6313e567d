//! Tests of `clients::replication` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::ConnId;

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
