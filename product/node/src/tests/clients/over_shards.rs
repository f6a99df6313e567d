//! Calls over several shards: their results, and their cost in log entries and bytes.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event, Output};
use flotilla_shard::{ShardId, slot_of};

use crate::testing::{CLIENT, Host};

pub(super) fn host() -> Host {
    Host::with_shards(3, None, BTreeMap::new())
}

/// A key that begins with `name`, in this data shard.
pub(super) fn key(host: &Host, name: &str, shard: u32) -> String {
    let map = host.node.facts.map.as_ref().expect("the cluster is founded");
    let is_there = |key: &String| map.owner(slot_of(key.as_bytes())) == Some(ShardId(shard));
    (0..1_000).map(|number| format!("{name}{number}")).find(is_there).expect("a key of each shard")
}

/// Sends lines at once, and returns the replies on one line.
pub(super) fn ask(host: &mut Host, lines: &str) -> String {
    host.tell(Event::Received { conn: CLIENT, bytes: format!("{lines}\n").as_bytes() });
    host.wait(30_000);
    host.take_answer().replace("\r\n", " ").trim_end().to_owned()
}

/// Lets each of `count` clients send its line in the same turn. Returns their replies.
fn ask_all(host: &mut Host, count: u64, line: impl Fn(u64) -> String) -> Vec<String> {
    let clients = || (0..count).map(|number| (number, ConnId(100 + number)));
    for (_, conn) in clients() {
        host.ask_as(conn, "PING");
        host.take_answer_of(conn);
    }
    for (number, conn) in clients() {
        let line = line(number) + "\n";
        host.node.handle(host.now, Event::Received { conn, bytes: line.as_bytes() });
    }
    host.wait(300_000);
    let reply = |(_, conn)| host.take_answer_of(conn).replace("\r\n", " ").trim_end().to_owned();
    clients().map(reply).collect()
}

fn fill(host: &mut Host, command: &str, words: impl Iterator<Item = String>) {
    let words: Vec<String> = words.collect();
    for some in words.chunks(500) {
        assert!(ask(host, &format!("{command} {}", some.join(" "))).starts_with(':'));
    }
}

/// Runs `work`, and returns the number and the bytes of the entries that it adds to all logs.
pub(super) fn logged(host: &mut Host, work: impl FnOnce(&mut Host)) -> (usize, usize) {
    let ends: BTreeMap<_, _> = host
        .disk
        .iter()
        .map(|(shard, it)| (*shard, it.entries.last().map(|it| it.index)))
        .collect();
    work(host);
    let entries = host.disk.iter().flat_map(|(shard, stored)| {
        stored.entries.iter().filter(|entry| Some(entry.index) > ends[shard])
    });
    entries.fold((0, 0), |(count, bytes), entry| (count + 1, bytes + entry.payload.len()))
}

#[test]
fn the_cost_of_a_call_does_not_grow_with_its_large_value() {
    for (large, small) in [(1, 3), (3, 1)] {
        let costs = [1_000, 20_000].map(|size| {
            let mut host = host();
            let (board, games) = (key(&host, "board", large), key(&host, "games", small));
            let top = key(&host, "top", 2);
            fill(&mut host, &format!("ZADD {board}"), (0..size).map(|it| format!("{it} m{it}")));
            let script =
                "redis.call('INCR', KEYS[2]) return redis.call('ZINCRBY', KEYS[1], 1, 'x')";
            let calls = [
                (format!("EVAL \"{script}\" 2 {board} {games}"), "$1 1"),
                (format!("ZRANGESTORE {top} {board} 0 1"), ":2"),
                (
                    format!("MULTI\nZDIFFSTORE {top} 2 {top} {board}\nINCR {games}\nEXEC"),
                    "*2 :0 :2",
                ),
            ];
            calls.map(|(call, reply)| {
                logged(&mut host, |host| assert!(ask(host, &call).ends_with(reply), "{call}"))
            })
        });
        for ((_, few), (entries, many)) in costs[0].into_iter().zip(costs[1]) {
            assert!(entries <= 12 && many < 4_000 && many < few + 100, "{costs:?}");
        }
    }
}

#[test]
fn a_read_beside_a_large_value_writes_no_entry() {
    let mut host = host();
    let (online, friends) = (key(&host, "online", 1), key(&host, "friends", 2));
    fill(&mut host, &format!("SADD {online}"), (0..5_000).map(|it| format!("m{it}")));
    ask(&mut host, &format!("SADD {friends} m7 stranger"));
    let read = |host: &mut Host| {
        assert_eq!(ask(host, &format!("SINTER {friends} {online}")), "*1 $2 m7");
    };
    assert_eq!(logged(&mut host, read), (0, 0));
}

#[test]
fn of_two_large_values_the_smaller_travels() {
    let mut host = host();
    let (more, less) = (key(&host, "more", 1), key(&host, "less", 3));
    fill(&mut host, &format!("SADD {more}"), (0..20_000).map(|it| format!("m{it}")));
    fill(&mut host, &format!("SADD {less}"), (0..1_000).map(|it| format!("m{it}")));
    let call =
        |host: &mut Host| assert_eq!(ask(host, &format!("SDIFFSTORE d {less} {more}")), ":0");
    let (_, bytes) = logged(&mut host, call);
    assert!((4_000..10_000).contains(&bytes), "{bytes}");
}

#[test]
fn changed_values_return_with_their_expiry_and_the_home_keeps_none() {
    let mut host = host();
    let (from, to) = (key(&host, "from", 1), key(&host, "to", 3));
    ask(&mut host, &format!("SET {to} v EX 100"));
    assert_eq!(ask(&mut host, &format!("RENAME {to} {from}\nTTL {from}\nDBSIZE")), "+OK :100 :1");
    assert_eq!(ask(&mut host, &format!("RENAME {from} {to}\nTTL {to}\nDBSIZE")), "+OK :100 :1");
    assert!(host.node.coordinator.is_idle());
}

/// Sends a line, and cuts the power as the reply leaves. The write of that turn is lost.
fn restart_at_reply(mut host: Host, line: &str) -> Host {
    let line = format!("{line}\n");
    host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: line.as_bytes() });
    for _ in 0..100 {
        let mut outputs = Vec::new();
        let write = host.node.end_turn(host.now, &mut outputs);
        if outputs.iter().any(|it| matches!(it, Output::Send { conn: CLIENT, .. })) {
            return host.restart();
        }
        host.carry_out_all(outputs, write);
    }
    panic!("no reply to {line}");
}

#[test]
fn a_home_that_recovers_a_committed_call_delivers_the_changed_values() {
    let mut host = Host::start(None, BTreeMap::new());
    // The large value makes shard 1 the home, and recovery visits that shard before the lender.
    let own = key(&host, "own", 1);
    let lent = key(&host, "lent", 2);
    host.ask_args(&["SET", &own, &"x".repeat(20_000)]);
    assert_eq!(host.take_answer(), "+OK\r\n");
    let mut host = restart_at_reply(host, &format!("COPY {own} {lent}"));
    host.wait(300_000);
    assert_eq!(ask(&mut host, &format!("STRLEN {lent}")), ":20000");
}

#[test]
fn an_exclusive_call_does_not_wait_for_a_woken_client_behind_its_lock() {
    // The second command is heavy.
    for listing in ["'DBSIZE'", "'KEYS', '*'"] {
        let mut host = host();
        let pairs: Vec<String> = (0..600).map(|number| number.to_string()).collect();
        assert_eq!(ask(&mut host, &format!("MSET {}", pairs.join(" "))), "+OK");
        host.node.facts.options.max_inline_elements = 100;
        let jobs = key(&host, "jobs", 1);
        let workers = [2, 3, 4, 5].map(ConnId);
        for worker in workers {
            host.ask_as(worker, &format!("BLPOP {jobs} 0"));
        }
        host.wait(30_000);
        // The entry that commits one call's push gives the lock to the next call.
        let call = format!("EVAL \"redis.call({listing}) redis.call('RPUSH', '{jobs}', 'job')\" 0");
        assert_eq!(ask_all(&mut host, 4, |_| call.clone()), ["$-1"; 4], "{listing}");
        for worker in workers {
            assert!(host.take_answer_of(worker).ends_with("job\r\n"));
        }
    }
}

#[test]
fn workers_whose_script_finds_its_second_key_get_no_error() {
    let mut host = host();
    let queue = key(&host, "queue", 2);
    fill(&mut host, &format!("RPUSH {queue}"), (0..48).map(|it| it.to_string()));
    let script = "return redis.call('HINCRBY', 'job:' .. redis.call('LPOP', KEYS[1]), 'runs', 1)";
    assert_eq!(ask_all(&mut host, 48, |_| format!("EVAL \"{script}\" 1 {queue}")), [":1"; 48]);
    assert_eq!(ask(&mut host, "DBSIZE"), ":48");
}

#[test]
fn one_run_finds_the_keys_of_all_scripts_of_a_transaction() {
    let mut host = host();
    let call = "EVAL \"return redis.call('INCR', 'job:' .. redis.call('INCR', KEYS[1]))\" 1 id\n";
    let reply = ask(&mut host, &format!("MULTI\n{}EXEC", call.repeat(100)));
    assert!(reply.ends_with(&format!("*100{}", " :1".repeat(100))), "{reply}");
}

#[test]
fn sort_finds_the_keys_of_its_patterns_in_all_shards() {
    let mut host = host();
    for (id, weight) in [3, 1, 4, 0, 2].into_iter().enumerate() {
        ask(&mut host, &format!("RPUSH ids {id}\nSET w_{id} {weight}\nHSET h_{id} name n{id}"));
    }
    assert_eq!(ask(&mut host, "SORT_RO ids BY w_*"), "*5 $1 3 $1 1 $1 4 $1 0 $1 2");
    let store = "SORT ids BY w_* LIMIT 0 2 GET h_*->name STORE best\nLRANGE best 0 -1";
    assert_eq!(ask(&mut host, store), ":2 *2 $2 n3 $2 n1");
    let reply = ask(&mut host, "MULTI\nSET w_2 -1\nSORT ids BY w_* LIMIT 0 1\nEXEC");
    assert!(reply.ends_with("*2 +OK *1 $1 2"), "{reply}");
}

#[test]
fn transactions_on_the_same_keys_share_their_commits() {
    let mut host = host();
    let (one, other) = (key(&host, "a", 1), key(&host, "b", 2));
    let (entries, _) = logged(&mut host, |host| {
        let replies = ask_all(host, 40, |_| format!("MULTI\nINCR {one}\nDECR {other}\nEXEC"));
        for (count, reply) in (1..).zip(replies) {
            assert!(reply.ends_with(&format!("*2 :{count} :-{count}")), "{reply}");
        }
    });
    assert!(entries <= 10, "{entries} entries");
    assert!(host.node.coordinator.is_idle());
}

/// Regression: the call got `CROSSSLOT`, or the flush reached only the call's home.
#[test]
fn a_call_shares_no_commit_with_a_flush_on_the_same_keys() {
    for flush_at in [1, 2] {
        let mut host = host();
        let [one, other, third] = [1, 2, 3].map(|shard| key(&host, "a", shard));
        ask(&mut host, &format!("SET {third} x"));
        let flush = format!("MULTI\nDEL {one}\nDEL {other}\nFLUSHALL\nEXEC");
        let call = format!("SUNIONSTORE {one} {other}");
        let mut replies =
            ask_all(&mut host, 3, |it| if it == flush_at { &flush } else { &call }.clone());
        assert!(replies.remove(flush_at as usize).ends_with("*3 :0 :0 +OK"));
        assert_eq!(replies, [":0"; 2]);
        assert_eq!(ask(&mut host, "DBSIZE"), ":0");
    }
}

#[test]
fn concurrent_reads_of_different_keys_share_their_requests() {
    let mut host = host();
    let keys: Vec<[String; 3]> =
        (0..40).map(|it| [1, 2, 3].map(|shard| key(&host, &format!("k{it}:"), shard))).collect();
    let mut numbers_taken = |line: &dyn Fn(usize) -> String, reply: &dyn Fn(usize) -> String| {
        let before = host.node.requests.last_seq();
        let replies = ask_all(&mut host, 40, |it| line(it as usize));
        assert_eq!(replies, (0..40).map(reply).collect::<Vec<_>>());
        assert!(host.node.coordinator.is_idle());
        host.node.requests.last_seq() - before
    };
    let write = |it: usize| format!("MSET {} {it:02}", keys[it].join(&format!(" {it:02} ")));
    numbers_taken(&write, &|_| "+OK".to_owned());
    let read = |it: usize| format!("MGET {}", keys[it].join(" "));
    let values = |it| format!("*3{}", format!(" $2 {it:02}").repeat(3));
    // One number for each read, and for each read batch of two rounds.
    assert_eq!(numbers_taken(&read, &values), 40 + 2 * 3);
    // Long keys would make a read batch longer than a packet, so they take no part in one.
    let long = |it: usize| format!("EXISTS {} {}", keys[it].join(" "), "k".repeat(2_200));
    assert_eq!(numbers_taken(&long, &|_| ":3".to_owned()), 40);
}

#[test]
fn a_read_that_is_too_heavy_to_share_goes_on_alone() {
    let mut host = host();
    let (one, other, long) = (key(&host, "a", 1), key(&host, "b", 2), key(&host, "long", 1));
    ask(&mut host, &format!("MSET {one} 1 {other} 2\nSETRANGE {long} 2000000 x"));
    let replies = ask_all(&mut host, 3, |it| match it {
        1 => format!("MGET {long} {other}"),
        _ => format!("MGET {one} {other}"),
    });
    assert_eq!([&replies[0], &replies[2]], ["*2 $1 1 $1 2"; 2]);
    assert!(replies[1].starts_with("*2 $2000001 ") && replies[1].ends_with("x $1 2"));
}

#[test]
fn calls_on_the_same_keys_share_their_commits_and_only_the_one_at_a_limit_fails() {
    let mut host = host();
    let (one, other) = (key(&host, "a", 1), key(&host, "b", 2));
    let script = "redis.call('INCR', KEYS[1]) string.rep('x', ARGV[1]) \
                  return redis.call('INCR', KEYS[2])";
    let call = |length: u64| format!("EVAL \"{script}\" 2 {one} {other} {length}");
    let counts: Vec<String> = (1..=20).map(|count| format!(":{count}")).collect();
    let (entries, _) = logged(&mut host, |host| assert_eq!(ask_all(host, 20, |_| call(1)), counts));
    assert!(entries <= 10, "{entries} entries");
    let replies = ask_all(&mut host, 5, |number| call(if number == 2 { 1 << 31 } else { 1 }));
    let failed: Vec<bool> = replies.iter().map(|reply| reply.starts_with('-')).collect();
    assert_eq!(failed, [false, false, true, false, false], "{replies:?}");
    assert_eq!(ask(&mut host, &format!("MGET {one} {other}")), "*2 $2 24 $2 24");
}

#[test]
fn pops_over_the_same_keys_share_their_commits_and_keep_their_priorities() {
    let mut host = host();
    let (high, low) = (key(&host, "high", 3), key(&host, "low", 1));
    fill(&mut host, &format!("RPUSH {high}"), (0..15).map(|it| format!("h{it:02}")));
    fill(&mut host, &format!("RPUSH {low}"), (0..25).map(|it| format!("l{it:02}")));
    let (entries, _) = logged(&mut host, |host| {
        let replies = ask_all(host, 30, |_| format!("BLPOP {high} {low} 0"));
        let mut taken: Vec<&str> = replies.iter().map(|it| &it[it.len() - 3..]).collect();
        taken.sort_unstable();
        let expected = ["h", "l"].map(|name| (0..15).map(move |it| format!("{name}{it:02}")));
        assert_eq!(taken, expected.into_iter().flatten().collect::<Vec<_>>());
    });
    assert!(entries <= 25, "{entries} entries");
}

#[test]
fn calls_with_undeclared_keys_share_an_entry_and_survive_one_that_needs_another_shard() {
    let mut host = host();
    let (own, far) = (key(&host, "own", 1), key(&host, "far", 2));
    let script = "if ARGV[2] then string.rep('x', 2^31) end return redis.call('INCR', ARGV[1])";
    let call = |words: &str| format!("EVAL \"{script}\" 1 {{{own}}} {words}\n");
    ask(&mut host, &call(&own).repeat(16));
    let batch = |host: &mut Host| assert_eq!(ask(host, &call(&own).repeat(3)), ":17 :18 :19");
    assert_eq!(logged(&mut host, batch).0, 1);
    let reply = ask(&mut host, &[call(&own), call(&format!("{own} stop")), call(&own)].concat());
    assert!(reply.starts_with(":20 -ERR ") && reply.ends_with("changed nothing :21"), "{reply}");
    let mixed = [call(&own), call(&far), call(&own), call(&far), format!("INCR {far}")].concat();
    assert_eq!(ask(&mut host, &mixed), ":22 :1 :23 :2 :3");
}

#[test]
fn a_pipelined_script_gets_no_error_when_it_first_needs_another_shard() {
    let mut host = host();
    let (queue, job) = (key(&host, "queue", 1), key(&host, "job", 2));
    let script = "local id = redis.call('LPOP', KEYS[1]) return id and redis.call('INCR', id) or 0";
    let call = format!("EVAL \"{script}\" 1 {queue}\n");
    assert_eq!(ask(&mut host, &call.repeat(40)), [":0"; 40].join(" "));
    ask(&mut host, &format!("RPUSH {queue} {job} {job}"));
    assert_eq!(ask(&mut host, &format!("{}INCR {job}", call.repeat(3))), ":1 :2 :0 :3");
}

#[test]
fn a_lender_with_a_full_disk_takes_a_result_that_fits_into_its_reserve() {
    for (bytes, fits) in [(100_000, true), (200_000, false)] {
        let mut host = host();
        (host.holds_jobs, host.may_warn) = (true, true);
        let (lent, own) = (key(&host, "lent", 1), key(&host, "own", 2));
        let script = "for i = 1, 2e6 do end redis.call('SETRANGE', KEYS[1], ARGV[1] - 1, 'x')";
        assert_eq!(ask(&mut host, &format!("EVAL \"{script}\" 2 {lent} {own} {bytes}")), "");
        host.tell(Event::DiskFull { is_full: true });
        host.holds_jobs = false;
        host.wait(500_000);
        assert_eq!(host.node.lock_holders(ShardId(1)) == 0, fits, "{bytes} bytes");
        host.tell(Event::DiskFull { is_full: false });
        host.wait(500_000);
        assert_eq!(ask(&mut host, &format!("STRLEN {lent}")), format!("$-1 :{bytes}"));
    }
}

#[test]
fn a_sort_with_patterns_shares_a_transaction_with_a_swap() {
    let mut host = host();
    let tag = format!("{{{}}}", key(&host, "tag", 1));
    ask(&mut host, &format!("RPUSH {tag} 1\nSET {tag}1 x"));
    let sort = format!("SORT {tag} GET {tag}*");
    assert_eq!(ask(&mut host, &format!("SWAPDB 1 2\n{sort}")), "+OK *1 $1 x");
    let reply = ask(&mut host, &format!("MULTI\n{sort}\nSWAPDB 1 2\nEXEC"));
    assert!(reply.ends_with("*2 *1 $1 x +OK"), "{reply}");
}

/// Begins a move that keeps the first of four shards locked for half a second. That shard then
/// refuses the commands that have waited.
fn begin_stalled_move(host: &mut Host) {
    host.may_warn = true;
    host.node.facts.options.recurrence_ms = 0;
    host.wait(100_000);
    let [locked, stalled] = [2, 4].map(|shard| key(host, "k", shard));
    let moving = key(host, "moving", 1);
    let [operator, writer] = [2, 3].map(ConnId);
    host.ask_as(operator, &format!("FLOTILLA CHANGE GROUP ADD one KEY {moving} SHARD 2"));
    host.wait(1_000_000);

    // The move locks shard 1, and then waits in shard 2 until shard 4 has committed the `MSET`.
    let replica = host.node.shards.replicas.get_mut(ShardId(4)).expect("the node has all shards");
    replica.deferred_until = Some(host.now.time + 600_000);
    host.ask_as(writer, &format!("MSET {locked} 1 {stalled} 1"));
    host.ask_as(operator, "FLOTILLA CHANGE GROUP MOVE one 1");
    host.wait(100_000);
}

#[test]
fn a_pipelined_script_that_restarts_after_a_move_sees_no_later_command() {
    let mut host = Host::with_shards(4, None, BTreeMap::new());
    let [own, later] = [1, 3].map(|shard| key(&host, "k", shard));
    let eval = "EVAL return(redis.call(ARGV[1],ARGV[2])) 1";
    for _ in 0..20 {
        assert_eq!(ask(&mut host, &format!("{eval} {own} GET {own}")), "$-1");
    }
    begin_stalled_move(&mut host);
    assert_eq!(ask(&mut host, &format!("{eval} {own} GET {later}\nSET {later} 2")), "");

    // Another client's call shows an undeclared key, so new calls are no longer pipelined.
    let undeclared = key(&host, "undeclared", 3);
    host.ask_as(ConnId(4), &format!("{eval} {later} GET {undeclared}"));
    host.wait(1_000_000);
    assert_eq!(host.take_answer(), "$-1\r\n+OK\r\n");
}

#[test]
fn a_transaction_that_restarts_after_a_move_calls_no_function_that_it_has_missed() {
    let mut host = Host::with_shards(4, None, BTreeMap::new());
    let [own, later] = [1, 3].map(|shard| key(&host, "k", shard));
    let loader = ConnId(4);
    begin_stalled_move(&mut host);
    let lines = format!("MULTI\nFCALL read 1 {later}\nSET {own} 1\nEXEC\nSET {later} 2");
    assert_eq!(ask(&mut host, &lines), "");

    let library = "#!lua name=reads\nredis.register_function('read', \
                   function(keys) return redis.call('GET', keys[1]) end)";
    let mut load = Vec::new();
    flotilla_resp::encode_command(&["FUNCTION", "LOAD", library].map(str::as_bytes), &mut load);
    host.ask_as(loader, "PING");
    host.tell(Event::Received { conn: loader, bytes: &load });
    host.wait(1_000_000);
    assert!(host.take_answer_of(loader).ends_with("reads\r\n"));
    // A call in the restart would read the 2 of the client's later command.
    let queued = "+OK\r\n+QUEUED\r\n+QUEUED\r\n";
    assert_eq!(
        host.take_answer(),
        format!("{queued}*2\r\n-ERR Function not found\r\n+OK\r\n+OK\r\n")
    );
}

/// A commit in shard 0 could wait there for a transaction that waits for the watched keys.
#[test]
fn a_watched_script_without_keys_commits_in_a_watched_shard() {
    let mut host = host();
    let watch = format!("WATCH {} {}", key(&host, "a", 2), key(&host, "b", 3));
    let call = format!("{watch}\nMULTI\nEVAL 'return 7' 0\nEXEC");
    // The first call also stores the script.
    let entries_of_meta = [(); 2].map(|()| {
        assert_eq!(ask(&mut host, &call), "+OK +OK +QUEUED *1 :7");
        host.disk[&ShardId(0)].entries.len()
    });
    assert_eq!(entries_of_meta[0], entries_of_meta[1]);
}
