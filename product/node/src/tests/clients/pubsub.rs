//! Tests of pub/sub on a single node.

use std::collections::BTreeMap;

use flotilla_kv::Machine;
use flotilla_node_base::event::{ConnId, Event, Output};
use flotilla_node_clients::pubsub::NAMES_PER_TURN;
use flotilla_node_clients::pubsub::delivery::BYTES_PER_TURN;
use flotilla_node_io::transport::peers::Peer;
use flotilla_shard::FEATURE_LEVEL;

use crate::node::Node;
use crate::testing::{CLIENT, Host, PEER};

const LISTENER: ConnId = ConnId(2);

#[test]
fn messages_reach_who_listens_in_their_order() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask_as(LISTENER, "SUBSCRIBE news other");
    host.ask_as(LISTENER, "PSUBSCRIBE n*");
    assert_eq!(host.take_answer_of(LISTENER), "*3\r\n$10\r\npsubscribe\r\n$2\r\nn*\r\n:3\r\n");
    for command in ["PUBLISH news a", "PUBLISH n b", "SPUBLISH news c", "PUBLISH x d"] {
        host.ask(command);
    }
    assert_eq!(host.take_answer(), ":2\r\n:1\r\n:0\r\n:0\r\n");
    let message = "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\na\r\n";
    let by_pattern = |name: &str, message| {
        let length = name.len();
        format!("*4\r\n$8\r\npmessage\r\n$2\r\nn*\r\n${length}\r\n{name}\r\n$1\r\n{message}\r\n")
    };
    let expected = [message.to_owned(), by_pattern("news", 'a'), by_pattern("n", 'b')];
    assert_eq!(host.take_answer_of(LISTENER), expected.concat());
    host.ask("PUBSUB NUMSUB news x");
    host.ask("PUBSUB CHANNELS o*");
    host.ask("PUBSUB NUMPAT");
    let counts = "*4\r\n$4\r\nnews\r\n:1\r\n$1\r\nx\r\n:0\r\n";
    assert_eq!(host.take_answer(), format!("{counts}*1\r\n$5\r\nother\r\n:1\r\n"));
    host.tell(Event::Closed { conn: LISTENER });
    host.ask("PUBLISH news e");
    assert_eq!(host.take_answer(), ":0\r\n");
    assert_eq!(host.node.clients.pubsub.local_counts(), [0; 3]);
}

#[test]
fn a_message_comes_after_what_its_sender_has_written_before_it() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask_as(LISTENER, "SUBSCRIBE news");
    host.take_answer_of(LISTENER);
    let mut heard = |lines: &str| {
        host.tell(Event::Received { conn: CLIENT, bytes: lines.as_bytes() });
        let pushes = host.take_answer_of(LISTENER);
        (host.take_answer().replace("\r\n", " "), pushes.matches("message").count())
    };
    assert_eq!(heard("SET a 1\nPUBLISH news x\nGET a\n"), ("+OK :1 $1 1 ".to_owned(), 1));
    let done = heard("MULTI\nSET a 2\nPUBLISH news x\nEXEC\nGET a\n");
    assert_eq!(done, ("+OK +QUEUED +QUEUED *2 +OK :1 $1 2 ".to_owned(), 1));
    let alone = heard("MULTI\nPUBLISH news x\nEXEC\n");
    assert_eq!(alone, ("+OK +QUEUED *1 :1 ".to_owned(), 1));
    let vain = heard("WATCH a\nSET a 3\nMULTI\nGET a\nPUBLISH news x\nEXEC\nPING\n");
    assert_eq!(vain, ("+OK +OK +OK +QUEUED +QUEUED *-1 +PONG ".to_owned(), 0));
}

#[test]
fn commands_publish_although_their_client_has_gone() {
    for shards in [1, 16] {
        let mut host = Host::with_shards(shards, None, BTreeMap::new());
        host.ask_as(LISTENER, "SUBSCRIBE news");
        let lines = "MULTI\nSET a 1\nSET b 1\nPUBLISH news first\nEXEC\n";
        host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: lines.as_bytes() });
        let mut outputs = Vec::new();
        let write = host.node.end_turn(host.now, &mut outputs);
        host.node.handle(host.now, Event::Closed { conn: CLIENT });
        host.carry_out_all(outputs, write);
        host.wait(50_000);
        assert!(host.take_answer_of(LISTENER).contains("first"), "{shards} shards");

        let conn = ConnId(3);
        host.ask_as(conn, "PING");
        let bytes = b"SET a 2\nPUBLISH news second\nSET a 3\nPUBLISH news third\n";
        host.node.handle(host.now, Event::Received { conn, bytes });
        host.tell(Event::Closed { conn });
        host.wait(50_000);
        let pushes = host.take_answer_of(LISTENER);
        assert!(pushes.contains("second") && pushes.contains("third"), "{pushes}");
        assert_eq!(
            (host.node.clients.connections.ids_where(|_| true).len(), &host.closed[..]),
            (1, &[][..])
        );
    }
}

#[test]
fn many_subscriptions_of_a_closed_client_go_in_several_turns() {
    let mut host = Host::start(None, BTreeMap::new());
    let names: Vec<String> = (0..2 * NAMES_PER_TURN).map(|number| number.to_string()).collect();
    host.ask_as(LISTENER, &format!("SUBSCRIBE {}", names.join(" ")));
    host.node.handle(host.now, Event::Closed { conn: LISTENER });
    assert!(host.node.end_turn(host.now, &mut Vec::new()).is_none());
    assert_eq!(host.node.clients.pubsub.local_counts(), [NAMES_PER_TURN, 0, 0]);
    assert_eq!(host.node.deadline(), host.now.time);
    host.tell(Event::Wake);
    assert_eq!(host.node.clients.pubsub.local_counts(), [0; 3]);
}

#[test]
fn a_publisher_without_replies_goes_on_after_the_budget_of_a_turn() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask_as(LISTENER, "SUBSCRIBE news");
    let publish = format!("PUBLISH news {}\n", "x".repeat(BYTES_PER_TURN / 100));
    let lines = format!("CLIENT REPLY OFF\n{}", publish.repeat(120));
    host.tell(Event::Received { conn: CLIENT, bytes: lines.as_bytes() });
    assert_eq!(host.take_answer_of(LISTENER).matches("message").count(), 120);
}

#[test]
fn scripts_publish_and_ask_about_all_keys() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask_as(LISTENER, "SUBSCRIBE news");
    host.take_answer_of(LISTENER);
    for command in ["SET a1 x", "SET a2 x", "SET b1 x"] {
        host.ask(command);
    }
    host.take_answer();
    let mut evaluate = |script: &str| {
        host.ask_args(&["EVAL", script, "0"]);
        host.wait(50_000);
        (host.take_answer(), host.take_answer_of(LISTENER))
    };
    let hello = "return redis.call('publish', 'news', #redis.call('keys', 'a*'))";
    let message = "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\n2\r\n";
    assert_eq!(evaluate(hello), (":1\r\n".to_owned(), message.to_owned()));
    let removal = "for _, key in ipairs(redis.call('scan', 0, 'match', 'a*')[2]) do \
                   redis.call('del', key) end return redis.call('dbsize')";
    assert_eq!(evaluate(removal).0, ":1\r\n", "it sees its own writes");
    assert_eq!(evaluate("return redis.call('dbsize')").0, ":1\r\n");
}

#[test]
fn subscribers_receive_keyspace_notifications() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask("SET a x");
    host.ask_as(LISTENER, "PSUBSCRIBE __keyevent@0__:*");
    host.ask_as(LISTENER, "SUBSCRIBE __keyspace@0__:a");
    host.take_answer_of(LISTENER);
    host.ask("SET a x PX 20");
    host.wait(100_000);
    let pushes = host.take_answer_of(LISTENER);
    let words = pushes.split("\r\n").filter(|word| !word.starts_with(['*', '$']));
    let both = |event: &str| {
        format!(
            "message __keyspace@0__:a {event} \
             pmessage __keyevent@0__:* __keyevent@0__:{event} a "
        )
    };
    let expected = ["set", "expire", "expired"].map(both).concat();
    assert_eq!(words.collect::<Vec<_>>().join(" "), expected);
    host.tell(Event::Closed { conn: LISTENER });
    host.ask("SET a x");
    assert!(
        host.node
            .shards
            .replicas
            .values()
            .all(|it| !it.machine().is_some_and(Machine::has_listeners))
    );
}

#[test]
fn a_pattern_with_two_underscores_asks_for_key_events() {
    for (pattern, events) in [("__*", 2), ("__k?y*:a", 1), ("__[k]*", 2), ("__x*", 0), ("*", 0)] {
        let mut host = Host::start(None, BTreeMap::new());
        host.ask_as(LISTENER, &format!("PSUBSCRIBE {pattern}"));
        host.ask("SET a x");
        assert_eq!(host.take_answer_of(LISTENER).matches("pmessage").count(), events, "{pattern}");
    }
}

#[test]
fn a_user_is_notified_only_of_its_own_keys() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask("ACL SETUSER ann on nopass ~own* &* +@all");
    host.ask_as(LISTENER, "AUTH ann x");
    host.ask_as(LISTENER, "SUBSCRIBE __keyevent@0__:set news");
    host.ask_as(LISTENER, "PSUBSCRIBE __keyspace@*");
    for command in ["SET own:1 x", "SET other:own x", "PUBLISH news hello"] {
        host.ask(command);
    }
    let pushes = host.take_answer_of(LISTENER);
    assert_eq!(["own:1", "other", "hello"].map(|it| pushes.matches(it).count()), [2, 0, 1]);
}

#[test]
fn a_client_that_listens_by_resp2_does_nothing_else() {
    let mut host = Host::start(None, BTreeMap::new());
    let mut answer = |command: &str| {
        host.ask_as(LISTENER, command);
        host.take_answer_of(LISTENER)
    };
    answer("SUBSCRIBE news");
    assert!(answer("GET key").starts_with("-ERR Can't execute 'get': only (P|S)SUBSCRIBE"));
    assert_eq!(answer("PING"), "*2\r\n$4\r\npong\r\n$0\r\n\r\n");
    assert_eq!(answer("UNSUBSCRIBE"), "*3\r\n$11\r\nunsubscribe\r\n$4\r\nnews\r\n:0\r\n");
    assert_eq!(answer("UNSUBSCRIBE"), "*3\r\n$11\r\nunsubscribe\r\n$-1\r\n:0\r\n");
    assert_eq!(answer("GET key"), "$-1\r\n");
    answer("HELLO 3");
    answer("SUBSCRIBE news");
    assert_eq!(answer("GET key"), "_\r\n");
    assert_eq!(answer("RESET"), "+RESET\r\n");
    assert_eq!(answer("PUBLISH news x"), ":0\r\n");
    answer("MULTI");
    assert!(answer("SUBSCRIBE news").starts_with("-ERR a transaction can't change subscr"));
    assert!(answer("EXEC").starts_with("-EXECABORT "));
}

#[test]
fn a_peer_that_ignores_the_request_for_its_counts_is_asked_again() {
    let mut host = Host::knowing(FEATURE_LEVEL - 1);
    let Node { facts, io, clients, .. } = &mut host.node;
    let peer = Peer::new("127.0.0.1:7002".to_owned(), true);
    io.peers.map.get_or_insert(PEER, || peer).link = Some(ConnId(9));
    let began = facts.last_now.time;
    let pause = facts.options.election_timeout_ms * 1_000;
    let asks = [0, pause - 1, pause].map(|micros| {
        facts.last_now.time = began + micros;
        clients.on_peer_heard(facts, io, PEER);
        io.peers.outbox(PEER).and_then(|outbox| outbox.first.pop()).is_some()
    });
    assert_eq!(asks, [true, false, true]);
    clients.on_peer_lost(PEER);
    clients.on_peer_heard(facts, io, PEER);
    assert!(io.peers.outbox(PEER).is_some_and(|it| !it.first.is_empty()), "on a new link");
}

#[test]
fn a_publisher_does_not_overtake_a_subscriber_of_its_node() {
    let mut host = Host::start(None, BTreeMap::new());
    host.ask_as(LISTENER, "PING");
    host.take_answer_of(LISTENER);
    let publisher = ConnId(3);
    host.ask_as(publisher, "PING");
    let bytes = b"SUBSCRIBE news\nSUBSCRIBE more\nPING\n";
    host.node.handle(host.now, Event::Received { conn: LISTENER, bytes });
    host.ask_as(publisher, "PUBLISH news hello");
    assert_eq!(host.take_answer_of(publisher), ":1\r\n");
    let answer = host.take_answer_of(LISTENER);
    let words: Vec<_> = answer.lines().filter(|it| it.starts_with(char::is_alphabetic)).collect();
    assert_eq!(words.join(" "), "subscribe news subscribe more message news hello pong");
}

#[test]
fn waiting_subscriber_is_closed_at_its_output_limit() {
    let mut host = Host::start(None, BTreeMap::new());
    host.may_warn = true;
    host.ask_args(&["CONFIG", "SET", "client-output-buffer-limit", "pubsub 8kb 0 0"]);
    host.ask_as(LISTENER, "SUBSCRIBE news");
    host.node.handle(host.now, Event::Received { conn: LISTENER, bytes: b"SUBSCRIBE more\n" });
    let publish = format!("PUBLISH news {}\n", "x".repeat(9_000));
    host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: publish.as_bytes() });
    let mut outputs = Vec::new();
    let write = host.node.end_turn(host.now, &mut outputs);
    assert!(outputs.iter().any(|it| matches!(it, Output::Abort { conn: LISTENER })));
    host.carry_out_all(outputs, write);
}

/// Handles an event, ends the turn, and returns the bytes that each client is sent.
fn sent_in_turn(host: &mut Host, event: Event<'_>) -> BTreeMap<ConnId, Vec<u8>> {
    let mut outputs = Vec::new();
    host.node.handle(host.now, event);
    assert!(host.node.end_turn(host.now, &mut outputs).is_none(), "nothing is written");
    let sent = outputs.into_iter().filter_map(|output| match output {
        Output::Send { conn, bytes } => Some((conn, bytes)),
        _ => None,
    });
    sent.collect()
}

#[test]
fn subscribers_of_a_long_message_get_it_in_chunks_before_the_next() {
    let mut host = Host::start(None, BTreeMap::new());
    let listeners: Vec<_> = (100..400).map(ConnId).collect();
    for listener in &listeners {
        host.ask_as(*listener, "SUBSCRIBE news");
    }
    let long = "x".repeat(200_000);
    let bytes =
        format!("*3\r\n$7\r\nPUBLISH\r\n$4\r\nnews\r\n$200000\r\n{long}\r\nPUBLISH news a\r\n");
    let mut sent =
        sent_in_turn(&mut host, Event::Received { conn: CLIENT, bytes: bytes.as_bytes() });
    let mut received: BTreeMap<ConnId, Vec<u8>> = BTreeMap::new();
    for _ in 0..30 {
        assert!(sent.values().map(Vec::len).sum::<usize>() < 6 << 20);
        for (conn, bytes) in sent {
            received.entry(conn).or_default().extend(bytes);
        }
        sent = sent_in_turn(&mut host, Event::Wake);
    }
    let head = "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n";
    let expected = format!("{head}$200000\r\n{long}\r\n{head}$1\r\na\r\n");
    assert!(listeners.iter().all(|listener| received[listener] == expected.as_bytes()));
    assert_eq!(received[&CLIENT], b":300\r\n:300\r\n");
}

#[test]
fn turn_ends_after_many_comparisons_with_patterns() {
    let mut host = Host::start(None, BTreeMap::new());
    let patterns: Vec<_> = (0..5_000).map(|number| format!("*{number}*")).collect();
    host.ask_as(LISTENER, &format!("PSUBSCRIBE {}", patterns.join(" ")));
    let bytes = "PUBLISH news a\r\n".repeat(100);
    let sent = sent_in_turn(&mut host, Event::Received { conn: CLIENT, bytes: bytes.as_bytes() });
    assert!(sent[&CLIENT].len() < 20 * ":0\r\n".len(), "{} bytes", sent[&CLIENT].len());
}
