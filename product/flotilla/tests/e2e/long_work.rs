//! Scripts that never end, and leaders with more work than a request timeout (P34).

use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::{Cluster, Wire, request, wait_for};

/// Writes, and then waits for a change that can't come.
const RUNAWAY: &str = "redis.call('INCR', KEYS[1]) while redis.call('EXISTS', KEYS[1]) == 1 do end";

const LIBRARY: &str = "#!lua name=loops\nredis.register_function{function_name='spin', \
    callback=function() while true do end end, flags={'no-writes'}}";

fn connect(nodes: &Cluster, node: usize) -> Wire {
    Wire::connect(nodes.port(node)).expect("the port is open")
}

/// Sends a command with one argument that has spaces, and does not wait.
fn send(wire: &mut Wire, before: &str, text: &str, after: &str) {
    let words = before.split(' ').chain([text]).chain(after.split_whitespace());
    wire.send(&request(&words.map(str::as_bytes).collect::<Vec<_>>())).expect("the node reads");
}

/// An election ends a long script, so a stall of the test's machine must not cause one.
fn start(shards: usize) -> Cluster {
    start_with(shards, &["--election-timeout=3s"])
}

/// Three nodes with a low `busy-reply-threshold`. With three shards, `a`, `c` and `e` are apart.
fn start_with(shards: usize, flags: &[&'static str]) -> Cluster {
    let mut nodes = Cluster::of_shards(3, shards);
    nodes.flags.extend(flags);
    nodes.start_all();
    for node in 1..=3 {
        assert_eq!(connect(&nodes, node).say("CONFIG SET busy-reply-threshold 50"), "OK");
    }
    assert_eq!(connect(&nodes, 1).say("MSET a 1 c 1 e 1"), "OK");
    nodes
}

fn wait_until_busy(wire: &mut Wire) {
    wait_for("BUSY", || wire.say("GET a").contains("BUSY Redis is busy").then_some(()));
}

#[test]
#[ignore = "slow"]
fn every_kind_of_runaway_is_killed_from_any_node_and_changes_nothing() {
    let flushing = format!("redis.call('FLUSHALL') {RUNAWAY}");
    let calls = [
        ("EVAL", RUNAWAY, "1 a"),
        ("EVAL", RUNAWAY, "3 a c e"),
        ("EVAL", &flushing, "3 a c e"),
        ("EVAL", "while true do pcall(function() while true do end end) end", "0"),
        ("EVAL_RO", "coroutine.wrap(function() while true do end end)()", "1 e"),
        ("FCALL", "spin", "1 c"),
        ("FCALL_RO", "spin", "3 a c e"),
    ];
    for shards in [1, 3] {
        let nodes = start(shards);
        let mut caller = connect(&nodes, 1);
        send(&mut caller, "FUNCTION LOAD", "#!lua name=loops\nwhile true do end", "");
        assert!(caller.next_words().contains("script stopped"));
        send(&mut caller, "FUNCTION LOAD", LIBRARY, "");
        assert_eq!(caller.next_words(), "loops");
        for (number, (verb, text, keys)) in calls.repeat(2).into_iter().enumerate() {
            send_call(&mut caller, (verb, text, keys), number >= calls.len());
            let mut killer = connect(&nodes, 1 + number % 3);
            let mut kills = ["SCRIPT KILL", "FUNCTION KILL"];
            kills.rotate_left(usize::from(verb.starts_with('F')));
            wait_for(text, || killer.say(kills[1]).contains(kills[0]).then_some(()));
            assert_eq!(killer.say(kills[0]), "OK");
            assert_eq!(killer.say("MGET a c e"), "1 1 1", "{text}");
            assert!(caller.next_words().contains("Script killed by user"), "{text}");
            assert!(killer.say(kills[0]).contains("NOTBUSY"));
        }
    }
}

/// Sends a call, alone or behind a write in a transaction. The call's reply is the next one.
fn send_call(wire: &mut Wire, (verb, text, keys): (&str, &str, &str), is_queued: bool) {
    if is_queued {
        assert_eq!([wire.say("MULTI"), wire.say("INCR a")], ["OK", "QUEUED"]);
    }
    send(wire, verb, text, keys);
    if is_queued {
        assert_eq!(wire.next_words(), "QUEUED");
        wire.send(b"EXEC\r\n").expect("the node reads");
    }
}

#[test]
fn all_nodes_answer_busy_until_a_permitted_user_kills() {
    let mut nodes = start(1);
    let (mut caller, mut guest) = (connect(&nodes, 1), connect(&nodes, 2));
    assert_eq!(guest.say("ACL SETUSER guest on >word ~* +@all -script|kill"), "OK");
    send(&mut caller, "EVAL", RUNAWAY, "1 a");
    for node in 1..=3 {
        let mut bystander = connect(&nodes, node);
        wait_until_busy(&mut bystander);
        assert!(bystander.say("INCR e").contains("BUSY"));
    }
    assert_eq!(guest.say("AUTH guest word"), "OK");
    assert!(guest.say("SCRIPT KILL").contains("NOPERM"));
    assert_eq!(connect(&nodes, 3).say("SCRIPT KILL"), "OK");
    assert!(caller.next_words().contains("Script killed by user"));
    assert_eq!(caller.say("MGET a e"), "1 1");
    let leader = nodes.leader(1);
    for line in ["SCRIPT KILL ends it", "Script killed by user"] {
        wait_for(line, || nodes.process(leader).printed().contains(line).then_some(()));
    }
}

#[test]
fn a_runaway_ends_with_its_leader() {
    for signal in [Signal::KILL, Signal::STOP, Signal::TERM] {
        let mut nodes = start(1);
        let leader = nodes.leader(1);
        let mut caller = connect(&nodes, leader % 3 + 1);
        send(&mut caller, "EVAL", RUNAWAY, "1 a");
        wait_until_busy(&mut connect(&nodes, leader));
        nodes.process(leader).signal(signal);
        assert!(caller.next_words().contains("leader has stopped or changed"), "{signal:?}");
        assert_eq!(caller.say("INCR a"), "2");
        if signal == Signal::TERM {
            assert!(nodes.process(leader).wait().success());
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_restart_does_not_run_a_runaway_again() {
    let mut nodes = start(1);
    let mut caller = connect(&nodes, 1);
    send(&mut caller, "EVAL", "for i = 1, 2e7 do end return redis.call('INCR', 'a')", "0");
    assert_eq!(caller.next_words(), "2");
    send(&mut caller, "EVAL", RUNAWAY, "1 a");
    wait_until_busy(&mut connect(&nodes, 2));
    (1..=3).for_each(|node| nodes.kill(node));
    nodes.start_all();
    assert_eq!(connect(&nodes, 3).say("INCR a"), "3");
}

#[test]
#[ignore = "slow"]
fn clients_wait_behind_reads_that_outlast_the_request_timeout() {
    const SLOW: &str = "KEYS *aaaaaaaa?b*";
    let nodes = start_with(1, &[]);
    let follower = nodes.leader(1) % 3 + 1;
    let mut reader = connect(&nodes, follower);
    for hundred in 0..120 {
        let pairs = (0..100).map(|number| format!("{}{hundred}:{number} 1", "a".repeat(200)));
        assert_eq!(reader.say(&format!("MSET {}", pairs.collect::<Vec<_>>().join(" "))), "OK");
    }
    let mut measure = |_| {
        let began = Instant::now();
        assert_eq!(reader.say(SLOW), "");
        began.elapsed()
    };
    let each = (0..3).map(&mut measure).min().expect("there are three");
    let count = Duration::from_secs(7).div_duration_f64(each).ceil() as usize;
    assert!(count < 900, "a read of {each:?} is too quick for this test");
    let mut readers: Vec<Wire> = (0..count).map(|_| connect(&nodes, follower)).collect();
    for reader in &mut readers {
        reader.send(format!("{SLOW}\r\n").as_bytes()).expect("the node reads");
    }
    assert_eq!(connect(&nodes, follower % 3 + 1).say("GET a"), "1");
    for reader in &mut readers {
        assert_eq!(reader.next_words(), "");
    }
}
