use std::collections::BTreeMap;

use flotilla_node_base::event::Event;
use flotilla_node_base::options::Options;
use flotilla_resp::{Value, parse_value};

use crate::testing::{CLIENT, Host};

/// Sends these lines as one pipeline and returns the replies.
fn answer(host: &mut Host, lines: &str) -> String {
    host.take_answer();
    host.tell(Event::Received { conn: CLIENT, bytes: format!("{lines}\n").as_bytes() });
    host.take_answer().replace("\r\n", " ")
}

/// The arguments of the entries of the log, the newest first.
fn logged(host: &mut Host) -> Vec<String> {
    host.take_answer();
    host.ask("SLOWLOG GET -1");
    let log = host.take_answer();
    let Ok(Some((Value::Array(entries), _))) = parse_value(log.as_bytes()) else { panic!("{log}") };
    let words = |entry| {
        let Value::Array(fields) = entry else { panic!("{entry:?}") };
        assert_eq!(fields[4].as_bytes(), Some(&b"127.0.0.1:5"[..]));
        let Value::Array(words) = &fields[3] else { panic!("{fields:?}") };
        let words = words.iter().filter_map(Value::as_bytes).map(String::from_utf8_lossy);
        words.collect::<Vec<_>>().join(" ")
    };
    entries.into_iter().map(words).collect()
}

#[test]
fn every_command_is_logged_where_nothing_is_too_quick() {
    for shards in [1, 3] {
        let mut host = Host::with_shards(shards, None, BTreeMap::new());
        assert_eq!(answer(&mut host, "SET a 1\nSLOWLOG LEN"), "+OK :0 ");
        answer(&mut host, "CONFIG SET slowlog-log-slower-than 0\nSLOWLOG RESET");
        for line in ["GET a", "MSET a 1 b 2 c 3", "MGET a b c", "AUTH default x", "SCAN 0"] {
            answer(&mut host, line);
        }
        answer(&mut host, "MULTI\nINCR a\nEXEC");
        let expected = [
            "EXEC INCR a",
            "MULTI",
            "SCAN 0",
            "AUTH (redacted) (redacted)",
            "MGET a b c",
            "MSET a 1 b 2 c 3",
            "GET a",
            "SLOWLOG RESET",
        ];
        let mut found = logged(&mut host);
        found.retain(|entry| !entry.starts_with("CONFIG"));
        assert_eq!(found, expected);
        answer(&mut host, "CONFIG SET slowlog-max-len 2");
        assert_eq!(logged(&mut host).len(), 2);
        answer(&mut host, "CONFIG SET slowlog-log-slower-than -1\nSLOWLOG RESET");
        assert_eq!(answer(&mut host, "GET a\nSLOWLOG LEN"), "$1 2 :0 ");
    }
}

#[test]
fn commands_that_share_their_time_are_one_entry() {
    let mut host = Host::start(None, BTreeMap::new());
    answer(&mut host, "CONFIG SET slowlog-log-slower-than 0");
    answer(&mut host, "SLOWLOG RESET");
    answer(&mut host, "GET a\nGET b\nPING\nGET c");
    let histogram = answer(&mut host, "LATENCY HISTOGRAM get client");
    assert_eq!(histogram, "*2 $3 get *4 $5 calls :3 $14 histogram_usec *2 :1 :3 ");
    let found = logged(&mut host);
    let count = |name: &str| found.iter().filter(|entry| entry.starts_with(name)).count();
    assert_eq!((count("GET"), count("PING")), (1, 1), "{found:?}");
}

#[test]
fn timed_out_command_is_latency_spike_without_slow_entry() {
    let mut host = Host::start(None, BTreeMap::new());
    answer(&mut host, "CONFIG SET latency-monitor-threshold 100");
    let me = host.node.facts.me;
    for shard in host.node.facts.data_shards.clone() {
        host.node.shards.leaders.forget(shard, me);
    }
    answer(&mut host, "GET a");
    let request_timeout_ms = Options::default().request_timeout_ms;
    host.wait((request_timeout_ms + 100) * 1_000);
    assert!(host.take_answer().starts_with("-CLUSTERDOWN"));
    assert_eq!(logged(&mut host), [""; 0]);
    let latest = answer(&mut host, "LATENCY LATEST");
    assert!(latest.starts_with("*1 *4 $12 fast-command :17000000"), "{latest}");
    let waited = latest.trim_end().rsplit(':').next().and_then(|millis| millis.parse().ok());
    assert!(
        waited
            .is_some_and(|millis| (request_timeout_ms..request_timeout_ms + 100).contains(&millis)),
        "{latest}"
    );
    assert!(answer(&mut host, "LATENCY DOCTOR").contains("- fast-command: in 1 different"));
    assert_eq!(answer(&mut host, "LATENCY RESET x\nLATENCY RESET\nLATENCY LATEST"), ":0 :1 *0 ");
}

/// A command that makes its own turn long is logged, although it is answered in that turn. The
/// other two can't have done so much work.
#[test]
fn the_turn_in_which_a_command_is_answered_counts() {
    let mut host = Host::start(None, BTreeMap::new());
    host.take_answer();
    host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: b"INFO\nPING\nGET a\n" });
    let mut outputs = Vec::new();
    let write = host.node.end_turn(host.now, &mut outputs);
    host.node.note_turn(host.now, 70_000);
    host.carry_out_all(outputs, write);
    assert_eq!(logged(&mut host), ["INFO"]);
}
