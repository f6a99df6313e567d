//! Tests of `clients::connection::monitors` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event};

use crate::testing::{CLIENT, Host};

const MONITOR: ConnId = ConnId(2);

/// Sends these commands and returns the monitor's lines, without time and address.
fn monitor_lines(host: &mut Host, lines: &str) -> Vec<String> {
    host.take_answer_of(MONITOR);
    host.tell(Event::Received { conn: CLIENT, bytes: format!("{lines}\n").as_bytes() });
    // A command may wait until the shards have learned the previous one's outcome.
    host.wait(100_000);
    let monitor_lines = host.take_answer_of(MONITOR);
    let words = |line: &str| {
        let (time, line) = line.strip_prefix("+17000000")?.split_once(" [")?;
        let (client, words) = line.split_once("] ")?;
        assert!(time.len() == 9 && time.ends_with("000"), "milliseconds of {time}");
        Some(format!("{} {words}", client.strip_suffix(" 127.0.0.1:5")?))
    };
    monitor_lines.lines().map(|line| words(line).expect("time and address come first")).collect()
}

/// The lines of Redis 7.0 for the same commands.
#[test]
fn a_monitor_receives_the_commands_of_other_clients() {
    for shards in [1, 3] {
        let mut host = Host::with_shards(shards, None, BTreeMap::new());
        host.ask_as(MONITOR, "MONITOR");
        assert_eq!(host.take_answer_of(MONITOR), "+OK\r\n");
        let odd = r#"SET a "b\x00\xffz\"\n\t""#;
        assert_eq!(monitor_lines(&mut host, odd), [r#"0 "SET" "a" "b\x00\xffz\"\n\t""#]);
        let secret = monitor_lines(&mut host, "AUTH foo\nHELLO 2 AUTH default pw");
        let redacted = r#""(redacted)""#;
        let hello = format!(r#"0 "HELLO" "2" "AUTH" {redacted} {redacted}"#);
        assert_eq!(secret, [format!(r#"0 "AUTH" {redacted}"#), hello]);
        let transaction = monitor_lines(&mut host, "MULTI\nSET a 1\nGET b\nEXEC");
        let expected = [r#"0 "MULTI""#, r#"0 "SET" "a" "1""#, r#"0 "GET" "b""#, r#"0 "EXEC""#];
        assert_eq!(transaction, expected);
        let aborted = monitor_lines(&mut host, "MULTI\nNOSUCH\nEXEC");
        assert_eq!(aborted, [r#"0 "MULTI""#, r#"0 "EXEC""#]);
        assert_eq!(
            monitor_lines(&mut host, "CONFIG GET port\nCLIENT LIST\nNOSUCH a\nGET"),
            [""; 0]
        );
        let many = monitor_lines(&mut host, "MSET a 1 b 2 c 3\nDEL a b c\nSCAN 0\nSELECT 3\nGET q");
        let expected = [
            r#"0 "MSET" "a" "1" "b" "2" "c" "3""#,
            r#"0 "DEL" "a" "b" "c""#,
            r#"0 "SCAN" "0""#,
            r#"0 "SELECT" "3""#,
            r#"3 "GET" "q""#,
        ];
        assert_eq!(many, expected);
        host.ask_as(MONITOR, "RESET");
        assert!(host.take_answer_of(MONITOR).ends_with("+RESET\r\n"));
        assert_eq!(monitor_lines(&mut host, "GET a"), [""; 0]);
        assert!(!host.node.clients.connections.has_monitors());
    }
}

#[test]
fn monitors_and_statistics_include_the_commands_of_scripts() {
    for shards in [1, 3] {
        let mut host = Host::with_shards(shards, None, BTreeMap::new());
        host.ask_as(MONITOR, "MONITOR");
        let script = "redis.call('set', 'a', 1) redis.call('set', 'b', 2) \
                      redis.pcall('lpop', 'a') return redis.call('lpop', 'b')";
        host.ask_args(&["EVAL", script, "2", "a", "b"]);
        let lines = host.take_answer_of(MONITOR);
        let of_script = lines.lines().filter_map(|line| Some(line.split_once("[0 lua] ")?.1));
        let expected = r#""set" "a" "1","set" "b" "2","lpop" "a","lpop" "b""#;
        assert_eq!(of_script.collect::<Vec<_>>().join(","), expected);
        host.ask("INFO commandstats errorstats");
        let info = host.take_answer();
        for line in ["cmdstat_set:calls=2,", "failed_calls=2\r", "errorstat_WRONGTYPE:count=2\r"] {
            assert!(info.contains(line), "{line}: {info}");
        }
    }
}

#[test]
fn a_monitor_that_does_not_read_is_closed() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask_as(MONITOR, "MONITOR");
    host.tell(Event::Overrun { conn: MONITOR });
    assert_eq!(host.closed, [MONITOR]);
    host.ask("GET a");
    assert!(!host.node.clients.connections.has_monitors());
}
