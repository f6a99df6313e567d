//! Tests of blocking commands on a single node.

use std::collections::BTreeMap;

use flotilla_kv::ArgsBuf;
use flotilla_node_base::event::{ConnId, Event, Output};
use flotilla_node_clients::blocking::Env;
use flotilla_node_io::transport::codec::{BlockedId, WakeupMessage, put_wakeup};
use flotilla_node_shards::Shards;
use flotilla_shard::{ShardId, SlotMap};

use crate::testing::{CLIENT, Host, PEER};

const OTHERS: [ConnId; 3] = [ConnId(2), ConnId(3), ConnId(4)];

/// A node with this many data shards.
fn host(shards: usize) -> Host {
    Host::with_shards(shards, None, BTreeMap::new())
}

#[test]
fn who_began_to_wait_first_is_served_first() {
    let mut host = host(1);
    for conn in OTHERS {
        host.ask_as(conn, "BLPOP queue 0");
        host.wait(10_000);
    }
    assert!(OTHERS.iter().all(|conn| host.take_answer_of(*conn).is_empty()));
    host.ask("RPUSH queue a b");
    host.wait(10_000);
    let answers = OTHERS.map(|conn| host.take_answer_of(conn));
    let answer = |element| format!("*2\r\n$5\r\nqueue\r\n$1\r\n{element}\r\n");
    assert_eq!(answers, [answer("a"), answer("b"), String::new()]);
    host.ask("LLEN queue");
    host.ask("CLIENT UNBLOCK 4");
    assert_eq!(host.take_answer(), ":2\r\n:0\r\n:1\r\n");
    assert_eq!(host.take_answer_of(OTHERS[2]), "*-1\r\n");
}

#[test]
fn a_blocked_consumer_claims_an_entry_once_the_entry_is_idle_or_released() {
    let mut host = host(1);
    for line in ["XADD s 1 a 1", "XGROUP CREATE s g 0", "XREADGROUP GROUP g first STREAMS s >"] {
        host.ask(line);
    }
    let claim = "XREADGROUP GROUP g second BLOCK 0 CLAIM 1000 STREAMS s >";
    host.ask_as(OTHERS[0], claim);
    host.wait(900_000);
    assert_eq!(host.take_answer_of(OTHERS[0]), "");
    host.wait(250_000);
    assert!(host.take_answer_of(OTHERS[0]).contains("1-0"));
    host.ask_as(OTHERS[0], claim);
    host.wait(10_000);
    assert_eq!(host.take_answer_of(OTHERS[0]), "");
    host.ask("XNACK s g FAIL IDS 1 1");
    host.wait(10_000);
    assert!(host.take_answer_of(OTHERS[0]).ends_with(":2\r\n"));
}

#[test]
fn a_client_that_is_gone_takes_nothing() {
    let mut host = host(1);
    for (conn, gone) in [(OTHERS[0], true), (OTHERS[1], false)] {
        host.ask_as(conn, "BRPOP queue 0");
        let event = if gone { Event::Closed { conn } } else { Event::Ended { conn } };
        host.tell(event);
    }
    assert!(host.closed.contains(&OTHERS[1]), "the half-closed client is closed");
    host.ask("RPUSH queue a");
    host.ask("LLEN queue");
    assert_eq!(host.take_answer(), ":1\r\n:1\r\n");
    assert!(!host.node.has_pending_requests() && host.node.clients.blocked.all.is_empty());
}

#[test]
fn a_client_that_has_closed_before_it_blocks_does_not_wait() {
    let mut host = host(1);
    host.ask("RPUSH queue a");
    for conn in &OTHERS[..2] {
        host.ask_as(*conn, "PING");
        host.node.handle(host.now, Event::Received { conn: *conn, bytes: b"BLPOP queue 0\n" });
        host.tell(Event::Ended { conn: *conn });
    }
    assert!(host.take_answer_of(OTHERS[0]).ends_with("$1\r\na\r\n"));
    assert_eq!(host.closed, OTHERS[..2]);
    assert!(host.node.clients.blocked.all.is_empty());
}

/// Sends a push, and then `next` in the very turn after the push's reply.
fn right_after(host: &mut Host, push: &str, next: &str) -> String {
    host.take_answer();
    host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: push.as_bytes() });
    loop {
        let mut outputs = Vec::new();
        let mut write = host.node.end_turn(host.now, &mut outputs);
        let is_answered = outputs.iter().any(|it| matches!(it, Output::Send { conn: CLIENT, .. }));
        if is_answered {
            host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: next.as_bytes() });
            write = host.node.end_turn(host.now, &mut outputs).or(write);
        }
        host.carry_out_all(outputs, write);
        if is_answered {
            break;
        }
    }
    host.wait(50_000);
    host.take_answer().split_once("\r\n").expect("two replies").1.to_owned()
}

#[test]
fn no_command_after_a_push_sees_the_element_of_a_blocked_client() {
    let (rpush, moves) = ("RPUSH a x\n", "BLMOVE a b LEFT LEFT 0");
    for (waits, push, next, expected) in [
        (&[moves][..], rpush, "LRANGE a 0 -1\n", "*0\r\n"),
        (&[moves], rpush, "LLEN b\n", ":1\r\n"),
        (&[moves, "BLMOVE b c LEFT LEFT 0"], rpush, "LLEN c\n", ":1\r\n"),
        (&["BLPOP a 0"], rpush, "DBSIZE\n", ":0\r\n"),
        (&["BZPOPMIN a 0"], "ZADD a 1 x\n", "ZCARD a\n", ":0\r\n"),
    ] {
        let mut host = host(1);
        OTHERS.into_iter().zip(waits).for_each(|(conn, wait)| host.ask_as(conn, wait));
        assert_eq!(right_after(&mut host, push, next), expected, "{waits:?} {next}");
    }
    let mut host = host(16);
    host.ask_as(OTHERS[0], moves);
    assert_eq!(right_after(&mut host, rpush, "LLEN a\n"), ":0\r\n", "b is in another shard");
}

/// Sends these commands in one piece, and returns their replies with spaces for line ends.
fn pipeline(host: &mut Host, commands: &str) -> String {
    host.take_answer();
    let lines = format!("{}\n", commands.replace("; ", "\n"));
    host.tell(Event::Received { conn: CLIENT, bytes: lines.as_bytes() });
    host.wait(10_000);
    host.take_answer().trim_end().replace("\r\n", " ")
}

#[test]
fn no_command_in_the_pipeline_of_a_push_takes_the_element_of_a_blocked_client() {
    let pop = "BLPOP a 0";
    let group_read = "XREADGROUP GROUP g c BLOCK 0 STREAMS s >";
    for (waits, commands, replies) in [
        (&[pop][..], "RPUSH a x; LPOP a", ":1 $-1"),
        (&[pop], "RPUSH a x y; LPOP a; LPOP a", ":2 $1 y $-1"),
        (&[pop], "RPUSH a x; LLEN a; DEL a", ":1 :0 :0"),
        (&[pop], "RPUSH a x; LMOVE a b LEFT LEFT", ":1 $-1"),
        (&[pop], "RPUSH b x; RENAME b a; LPOP a", ":1 +OK $-1"),
        (&[pop, pop], "RPUSH a x; LPOP a; RPUSH a x; LPOP a", ":1 $-1 :1 $-1"),
        (&["BLMOVE a b LEFT LEFT 0", "BLPOP b 0"], "RPUSH a x; LPOP b", ":1 $-1"),
        (&[pop], "RPUSH a x; MULTI; SET k 1; LPOP a; EXEC", ":1 +OK +QUEUED +QUEUED *2 +OK $-1"),
        (&[pop], "MULTI; RPUSH a x; EXEC; LPOP a", "+OK +QUEUED *1 :1 $-1"),
        (&[pop], "RPUSH a x; EVAL return(redis.call([[lpop]],KEYS[1])) 1 a", ":1 $-1"),
        (&[pop], "EVAL return(redis.call([[rpush]],[[a]],[[x]])) 0; LPOP a", ":1 $-1"),
        (&["BZPOPMIN a 0"], "ZADD a 1 x; ZPOPMIN a", ":1 *0"),
        (&[group_read], "XADD s 1 f x; XREADGROUP GROUP g d STREAMS s >", "$3 1-0 *-1"),
    ] {
        let mut host = host(1);
        host.ask("XGROUP CREATE s g $ MKSTREAM");
        OTHERS.into_iter().zip(waits).for_each(|(conn, wait)| host.ask_as(conn, wait));
        assert_eq!(pipeline(&mut host, commands), replies, "{commands}");
        for conn in &OTHERS[..waits.len()] {
            assert!(host.take_answer_of(*conn).contains("\r\nx\r\n"), "{commands}");
        }
    }
}

#[test]
fn a_pop_waits_for_a_push_that_is_proposed_and_not_applied() {
    let mut host = host(1);
    host.ask_as(OTHERS[0], "BLPOP a 0");
    let mut turns = Vec::new();
    for bytes in [&b"RPUSH a x\n"[..], b"LPOP a\n"] {
        host.node.handle(host.now, Event::Received { conn: CLIENT, bytes });
        let mut outputs = Vec::new();
        let write = host.node.end_turn(host.now, &mut outputs);
        turns.push((outputs, write));
    }
    for (outputs, write) in turns {
        host.carry_out_all(outputs, write);
    }
    host.wait(10_000);
    assert_eq!(host.take_answer(), ":1\r\n$-1\r\n");
}

#[test]
fn a_transaction_takes_its_own_push_before_a_blocked_client() {
    let mut host = host(1);
    host.ask_as(OTHERS[0], "BLPOP a 0");
    let replies = pipeline(&mut host, "MULTI; RPUSH a x; LPOP a; EXEC");
    assert_eq!(replies, "+OK +QUEUED +QUEUED *2 :1 $1 x");
}

#[test]
fn a_long_pipeline_of_pushes_and_pops_needs_few_entries() {
    let mut host = host(1);
    // No push serves this client, so every pop is a taker.
    host.ask_as(OTHERS[0], "BZPOPMIN a 0");
    // The node learns that its client's replies are short, and so pipelines deeply.
    (0..40).for_each(|_| host.ask("SET k 0"));
    let entries = |host: &Host| host.disk[&ShardId(1)].entries.len();
    let before = entries(&host);
    let replies = pipeline(&mut host, &["RPUSH a x; LPOP a"; 100].join("; "));
    assert_eq!(replies, [":1 $1 x"; 100].join(" "));
    assert!(entries(&host) - before < 50, "{} entries", entries(&host) - before);
}

/// Registers clients of a node that never answers.
fn block_on_silent_peer(host: &mut Host, count: u64) {
    let args = ArgsBuf::from_slices(&[b"BLPOP", b"a", b"0"]);
    let news = WakeupMessage::Register { is_first: true, command: args.as_args().bytes() };
    let mut body = Vec::new();
    for number in 0..count {
        put_wakeup(&mut body, (ShardId(1), BlockedId { at_ms: 0, number }, news));
    }
    host.node
        .shards
        .on_wakeup_packet(&host.node.facts, &mut host.node.io, PEER, &body)
        .expect("a valid packet");
}

#[test]
fn a_silent_node_delays_only_commands_on_its_key_and_only_once() {
    let mut host = host(1);
    block_on_silent_peer(&mut host, 300);
    host.ask_as(OTHERS[0], "BLPOP a 0");
    host.ask("RPUSH a x");
    host.ask("SET other 1");
    host.ask("GET other");
    assert_eq!(host.take_answer(), ":1\r\n+OK\r\n$1\r\n1\r\n");
    host.ask("LPOP a");
    host.wait(90_000);
    assert_eq!(host.take_answer(), "");
    host.wait(20_000);
    assert_eq!(host.take_answer(), "$-1\r\n", "the client that blocked earlier goes first");
    assert!(host.take_answer_of(OTHERS[0]).ends_with("x\r\n"));
    host.ask("RPUSH a y");
    host.ask("LPOP a");
    assert_eq!(host.take_answer(), ":1\r\n$1\r\ny\r\n");
}

#[test]
fn a_client_waits_no_longer_than_it_wants() {
    let mut host = host(1);
    host.ask_as(OTHERS[0], "BLMOVE from to LEFT RIGHT 0.1");
    host.wait(90_000);
    assert_eq!(host.take_answer_of(OTHERS[0]), "");
    host.wait(20_000);
    assert_eq!(host.take_answer_of(OTHERS[0]), "*-1\r\n");
    host.ask("RPUSH from a");
    assert_eq!(host.take_answer(), ":1\r\n");
    host.ask_as(OTHERS[0], "BLMOVE from to LEFT RIGHT 0.1");
    assert_eq!(host.take_answer_of(OTHERS[0]), "$1\r\na\r\n");
}

#[test]
fn all_who_read_a_stream_on_get_what_comes() {
    for shards in [1, 2] {
        let mut host = host(shards);
        for number in 0..4 {
            host.ask(&format!("XADD s{number} 1-1 old x"));
        }
        let ends = "XREAD BLOCK 0 STREAMS s0 s1 s2 s3 $ $ $ $";
        let after = "XREAD BLOCK 0 STREAMS s2 1-1";
        for (conn, command) in OTHERS.into_iter().zip([ends, after, after]) {
            host.ask_as(conn, command);
            host.wait(10_000);
            assert_eq!(host.take_answer_of(conn), "", "{command}");
        }
        host.ask("XADD s2 2-1 f v");
        host.wait(10_000);
        let entry = "*1\r\n*2\r\n$2\r\ns2\r\n*1\r\n*2\r\n$3\r\n2-1\r\n*2\r\n$1\r\nf\r\n$1\r\nv\r\n";
        assert_eq!(OTHERS.map(|conn| host.take_answer_of(conn)), [entry; 3]);
    }
}

#[test]
fn consumers_of_a_group_share_what_comes() {
    let mut host = host(1);
    host.ask("XGROUP CREATE s g $ MKSTREAM");
    for conn in OTHERS {
        host.ask_as(conn, &format!("XREADGROUP GROUP g c{} BLOCK 0 COUNT 1 STREAMS s >", conn.0));
        host.wait(10_000);
    }
    host.ask("XADD s 1-1 f v");
    host.ask("XADD s 2-1 f v");
    host.wait(10_000);
    let answers = OTHERS.map(|conn| host.take_answer_of(conn));
    let has = |at: usize, id: &str| answers[at].contains(id);
    assert!(has(0, "1-1") && has(1, "2-1") && answers[2].is_empty(), "{answers:?}");
}

#[test]
fn a_value_of_another_kind_is_an_error_only_at_first() {
    let mut host = host(1);
    host.ask("SET text x");
    host.ask_as(OTHERS[0], "BZPOPMIN text 0");
    assert!(host.take_answer_of(OTHERS[0]).starts_with("-WRONGTYPE "));
    host.ask_as(OTHERS[0], "BZPOPMIN later 0");
    host.ask("RPUSH later x");
    host.ask("DEL later");
    assert_eq!(host.take_answer_of(OTHERS[0]), "");
    host.ask("ZADD later 1 x");
    assert_eq!(host.take_answer_of(OTHERS[0]), "*3\r\n$5\r\nlater\r\n$1\r\nx\r\n$1\r\n1\r\n");
}

#[test]
fn keys_may_be_in_several_shards_and_change_their_names() {
    let mut host = host(2);
    let keys: Vec<String> = (0..8).map(|number| format!("queue{number}")).collect();
    host.ask_as(OTHERS[0], &format!("BLPOP {} 0", keys.join(" ")));
    host.ask("RPUSH queue7 a");
    assert_eq!(host.take_answer_of(OTHERS[0]), "*2\r\n$6\r\nqueue7\r\n$1\r\na\r\n");
    host.ask_as(OTHERS[0], "BLPOP queue 0");
    host.ask_as(OTHERS[1], "SELECT 1");
    host.ask_as(OTHERS[1], "RPUSH queue b");
    assert_eq!(host.take_answer_of(OTHERS[0]), "");
    host.ask("SWAPDB 0 1");
    assert_eq!(host.take_answer_of(OTHERS[0]), "*2\r\n$5\r\nqueue\r\n$1\r\nb\r\n");
    assert_eq!(CLIENT, ConnId(1));
}

#[test]
fn registration_follows_its_key_to_another_shard() {
    let mut host = host(2);
    host.ask("BLPOP queue 0");
    host.wait(10_000);
    let crate::node::Node { facts, io, shards, clients, .. } = &mut host.node;
    let has_clients = |shards: &Shards, shard: ShardId| {
        let replica = shards.replicas.get(shard).expect("the node has all shards");
        replica.lead.as_ref().expect("the node leads all shards").wakeups.has_clients()
    };
    let old =
        facts.map.as_ref().and_then(|map| map.owner_of(b"queue")).expect("a shard has the key");
    let new = if old == ShardId(1) { ShardId(2) } else { ShardId(1) };
    assert!(has_clients(shards, old) && !has_clients(shards, new));
    facts.map = Some(SlotMap::from_owners(facts.map_epoch() + 1, |_| Some(new)));
    let has_skipped = false;
    clients.blocked.on_new_map(facts, io, shards, has_skipped);
    assert!(!has_clients(shards, old) && has_clients(shards, new));
}

/// Hides the leader of the only data shard from the clients, and returns the leader's term.
fn lose_leader(host: &mut Host) -> u64 {
    let leaders = &mut host.node.shards.leaders;
    leaders.forget(ShardId(1), host.node.facts.me);
    leaders.get(ShardId(1)).0
}

#[test]
fn a_timeout_does_not_hide_data_that_was_there() {
    for (command, expected) in [
        ("BLPOP none list 0.001", "*2\r\n$4\r\nlist\r\n$1\r\na\r\n"),
        ("BZPOPMIN zset 0.001", "*3\r\n$4\r\nzset\r\n"),
        ("XREAD BLOCK 1 STREAMS s 0", "*1\r\n*2\r\n$1\r\ns\r\n"),
        ("XREAD BLOCK 1 STREAMS none s $ 0", "*1\r\n*2\r\n$1\r\ns\r\n"),
        ("XREAD BLOCK 1 STREAMS s $", "*-1\r\n"),
        ("BLPOP none 0.001", "*-1\r\n"),
    ] {
        let mut host = host(1);
        host.ask_as(OTHERS[0], "SELECT 3");
        for write in ["SELECT 3", "RPUSH list a", "ZADD zset 1 a", "XADD s 1-1 f v"] {
            host.ask(write);
        }
        let term = lose_leader(&mut host);
        host.ask_as(OTHERS[0], command);
        host.wait(20_000);
        host.node.shards.leaders.learn(ShardId(1), term, host.node.facts.me);
        host.wait(100_000);
        let answer = host.take_answer_of(OTHERS[0]);
        assert!(answer.starts_with(expected), "{command}: {answer}");
        assert!(host.node.clients.blocked.all.is_empty(), "{command}");
    }
}

#[test]
fn a_reader_counts_as_blocked_once_the_end_of_its_stream_is_known() {
    let mut host = host(1);
    let term = lose_leader(&mut host);
    host.ask_as(OTHERS[0], "XREAD BLOCK 0 STREAMS s $");
    assert_eq!(host.node.clients.blocked.clients().count(), 0);
    host.node.shards.leaders.learn(ShardId(1), term, host.node.facts.me);
    host.wait(100_000);
    assert_eq!(host.node.clients.blocked.clients().count(), 1);
}

#[test]
fn a_stop_waits_for_a_write_but_not_for_a_blocked_client() {
    let mut host = host(1);
    host.ask_as(OTHERS[0], "BLPOP queue 0");
    host.wait(10_000);
    assert!(!host.node.has_pending_requests());
    lose_leader(&mut host);
    host.ask("SET k v");
    assert!(host.node.has_pending_requests());
}

#[test]
fn a_timeout_without_a_leader_is_an_error() {
    let mut host = host(1);
    lose_leader(&mut host);
    let commands = ["XREAD BLOCK 0 STREAMS s $", "BLPOP queue 0.1", "GET behind"];
    for (conn, command) in OTHERS.into_iter().zip(commands) {
        host.ask_as(conn, command);
    }
    host.wait((host.node.facts.options.request_timeout_ms + 200) * 1_000);
    for conn in OTHERS {
        let answer = host.take_answer_of(conn);
        assert!(answer.starts_with("-CLUSTERDOWN "), "{answer}");
    }
}

#[test]
fn a_timeout_on_an_empty_key_writes_no_log_entry() {
    let mut host = host(1);
    host.ask("SET a x");
    let entries = |host: &Host| host.disk[&ShardId(1)].entries.len();
    let before = entries(&host);
    host.ask_as(OTHERS[0], "BLPOP queue 0.001");
    host.wait(10_000);
    assert_eq!(host.take_answer_of(OTHERS[0]), "*-1\r\n");
    assert_eq!(entries(&host), before);
}

#[test]
fn a_consumer_gets_an_error_when_its_group_is_gone() {
    for (removal, code) in [
        ("DEL d", "-NOGROUP "),
        ("PEXPIRE d 5", "-NOGROUP "),
        ("RENAME d e", "-NOGROUP "),
        ("FLUSHALL", "-NOGROUP "),
        ("SWAPDB 0 1", "-NOGROUP "),
        ("XGROUP DESTROY d g", "-NOGROUP "),
        ("SET d x", "-WRONGTYPE "),
    ] {
        let mut host = host(1);
        host.ask("XGROUP CREATE d g $ MKSTREAM");
        host.ask_as(OTHERS[0], "XREAD BLOCK 0 STREAMS d 0");
        for conn in &OTHERS[1..] {
            host.ask_as(*conn, "XREADGROUP GROUP g c BLOCK 0 STREAMS d >");
        }
        host.wait(10_000);
        host.ask(removal);
        host.wait(200_000);
        let [reader, consumers @ ..] = OTHERS.map(|conn| host.take_answer_of(conn));
        assert_eq!(reader, "", "{removal}: XREAD stays blocked");
        assert!(consumers.iter().all(|it| it.starts_with(code)), "{removal}: {consumers:?}");
    }
}

#[test]
fn an_id_that_the_command_does_not_take_is_an_error_at_once() {
    let mut host = host(1);
    host.ask("XREAD BLOCK 500 STREAMS a >");
    assert!(host.take_answer().starts_with("-ERR The > ID can be specified only"));
}

#[test]
fn a_command_behind_a_write_over_several_shards_blocks() {
    let mut host = host(3);
    host.ask_as(OTHERS[0], "PING");
    host.tell(Event::Received { conn: OTHERS[0], bytes: b"MSET a 1 b 2 c 3\nBLPOP queue 0\n" });
    host.wait(50_000);
    assert_eq!(host.take_answer_of(OTHERS[0]), "+PONG\r\n+OK\r\n");
    host.ask("RPUSH queue x");
    assert_eq!(host.take_answer_of(OTHERS[0]), "*2\r\n$5\r\nqueue\r\n$1\r\nx\r\n");
}

#[test]
fn an_attempt_on_a_node_without_a_lease_is_kept_for_later() {
    let mut host = host(1);
    host.ask("BLPOP k 0");
    let crate::node::Node { facts, io, shards, requests, clients, .. } = &mut host.node;
    let flotilla_node_clients::Clients { blocked, connections, .. } = clients;
    let number = *blocked.all.keys().next().expect("the client is blocked");
    let env = &mut Env { facts, io, shards, requests, connections, has_lease: false };
    assert!(blocked.attempt(env, number).is_none());
    assert_eq!(blocked.take_delayed(), [number].into());
}
