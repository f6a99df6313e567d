//! Scripts do what they do on Redis, with one shard and with several.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::functions::loaded_script;
use flotilla_node_base::event::{ConnId, Event, MemoryUse};
use flotilla_node_clients::metadata::stored_metadata;

use crate::testing::{CLIENT, Host};

const OTHER: ConnId = ConnId(2);

fn hosts() -> [Host; 2] {
    [1, 3].map(|shards| Host::with_shards(shards, None, BTreeMap::new()))
}

/// The replies so far, on one line. Waits for a script that its shard has deferred.
fn replies(host: &mut Host) -> String {
    host.wait(30_000);
    host.take_answer().replace("\r\n", " ")
}

fn ask(host: &mut Host, lines: &str) -> String {
    host.tell(Event::Received { conn: CLIENT, bytes: format!("{lines}\n").as_bytes() });
    replies(host)
}

fn eval(host: &mut Host, script: &str, keys: &[&str]) -> String {
    let count = keys.len().to_string();
    host.ask_args(&[&["EVAL", script, &count], keys].concat());
    replies(host)
}

fn last_indexes(host: &Host) -> u64 {
    host.node.shards.replicas.values().map(|replica| replica.raft.last_index().0).sum()
}

#[test]
fn a_long_script_runs_as_a_job_without_a_timeout_and_keeps_its_place_in_the_pipeline() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    (host.holds_jobs, host.may_warn) = (true, true);
    let script = "redis.call('INCR', 'n') for i = 1, 25e6 do end return redis.call('INCR', 'n')";
    let pipeline =
        format!("EVAL \"{script}\" 0\nEVAL \"return redis.call('INCR', 'n')\" 0\nINCR n");
    assert_eq!(ask(&mut host, &pipeline), "");
    assert_eq!(host.jobs.len(), 1);
    host.wait(10_000_000);
    host.holds_jobs = false;
    assert_eq!(replies(&mut host), ":2 :3 :4 ");
}

#[test]
fn calls_of_a_script_with_a_long_text_share_one_entry() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    host.holds_jobs = true;
    let unused = "do local function f(a) return a + 1 end end\n".repeat(4_000);
    let script = format!("if #ARGV > 0 then {unused} end return redis.call('INCR', 'n')");
    assert_eq!(eval(&mut host, &script, &[]), ":1 ");
    (0..40).for_each(|_| host.ask("SET k 0"));
    let call = format!("EVALSHA {} 0\n", flotilla_lua::sha1_hex(script.as_bytes()));
    ask(&mut host, &call);
    let before = last_indexes(&host);
    assert_eq!(ask(&mut host, &call.repeat(5)), ":3 :4 :5 :6 :7 ");
    assert_eq!(last_indexes(&host), before + 1);
}

#[test]
fn a_transaction_runs_although_its_script_is_deleted_before_a_restart() {
    let script = "return redis.call('INFO', 'server')";
    let name = flotilla_lua::sha1_hex(script.as_bytes());
    let transaction = format!("MULTI\nINCR n\nEVALSHA {name} 1 n\nEXEC\n");
    for mut host in hosts() {
        host.ask_args(&["SCRIPT", "LOAD", script]);
        host.ask_as(OTHER, "PING");
        replies(&mut host);
        host.node.handle(host.now, Event::Received { conn: OTHER, bytes: b"SCRIPT FLUSH\n" });
        let reply = ask(&mut host, &transaction);
        assert!(reply.contains(" *2 :1 $") && reply.contains("# Server"), "{reply}");
        assert!(ask(&mut host, &format!("EVALSHA {name} 0")).starts_with("-NOSCRIPT "));
    }
}

#[test]
fn a_long_script_over_several_shards_runs_as_a_job() {
    let mut host = Host::with_shards(3, None, BTreeMap::new());
    host.holds_jobs = true;
    let script = "redis.call('INCR', KEYS[1]) for i = 1, 4e6 do end return redis.call('GET', 'a')";
    assert_eq!(eval(&mut host, script, &["a", "b", "c", "d"]), "");
    host.holds_jobs = false;
    assert_eq!(replies(&mut host), "$1 1 ");
}

#[test]
fn a_script_at_a_limit_leaves_nothing() {
    let flood = "local text = string.rep('x', 2^23) \
                 for i = 1, 9 do redis.pcall('PUBLISH', 'c', text) end";
    for (mut host, keys) in hosts().into_iter().zip([&[][..], &["a", "b", "c", "d"]]) {
        ask(&mut host, "MSET a 1 b 2");
        let swap = if keys.is_empty() { "redis.call('SWAPDB', 0, 1)" } else { "" };
        let script = format!(
            "redis.call('INCR', 'a') redis.call('FLUSHDB') redis.call('SET', 'c', 1) {swap} {flood}"
        );
        let reply = eval(&mut host, &script, keys);
        assert!(reply.ends_with("64 MiB; the script has changed nothing "), "{reply}");
        assert_eq!(ask(&mut host, "MGET a b c"), "*3 $1 1 $1 2 $-1 ");
        let reply = ask(&mut host, &format!("MULTI\nINCR a\nEVAL \"{flood}\" 1 b\nEXEC\nGET a"));
        assert!(reply.ends_with("the script has changed nothing $1 1 "), "{reply}");
    }
}

#[test]
fn an_undone_swap_breaks_no_watch() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    for command in ["SET k 1", "WATCH k", "MULTI", "GET k"] {
        host.ask_as(OTHER, command);
    }
    let reply = eval(&mut host, "redis.call('SWAPDB', 0, 1) string.rep('x', 2^31)", &[]);
    assert!(reply.ends_with("the script has changed nothing "), "{reply}");
    host.ask_as(OTHER, "EXEC");
    assert!(host.take_answer_of(OTHER).ends_with("*1\r\n$1\r\n1\r\n"));
}

/// `DBSIZE` makes a call exclusive if the node has several shards.
#[test]
fn a_write_before_a_swap_ends_in_the_other_database() {
    let script = "redis.call('DBSIZE') redis.call('SET', 'k', 1) return redis.call('SWAPDB', 0, 1)";
    for mut host in hosts() {
        assert_eq!(eval(&mut host, script, &[]), "+OK ");
        assert_eq!(ask(&mut host, "EXISTS k\nSELECT 1\nEXISTS k"), ":0 +OK :1 ");
    }
}

/// An exclusive call ships the push to the large list's shard, and fetches the list for the pop.
#[test]
fn a_fetched_value_has_the_earlier_writes_of_its_script() {
    let script = "redis.call('DBSIZE') redis.call('RPUSH', 'list', 2) \
                  return redis.call('RPOP', 'list', 1)";
    for mut host in hosts() {
        assert_eq!(ask(&mut host, &format!("RPUSH list {} 1", "x".repeat(30_000))), ":2 ");
        assert_eq!(eval(&mut host, script, &[]), "*1 $1 2 ");
    }
}

#[test]
fn a_write_before_a_swap_breaks_a_watch() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    for command in ["SET k 1", "WATCH k", "MULTI", "GET k"] {
        host.ask_as(OTHER, command);
    }
    eval(&mut host, "redis.call('DEL', 'k') redis.call('SWAPDB', 0, 1)", &[]);
    host.ask_as(OTHER, "EXEC");
    assert!(host.take_answer_of(OTHER).ends_with("*-1\r\n"));
}

#[test]
fn full_memory_stops_a_script_at_its_first_growing_command() {
    for mut host in hosts() {
        host.may_warn = true;
        ask(&mut host, "MSET a 1 b 2");
        host.tell(Event::Memory(MemoryUse {
            used_bytes: 200 << 20,
            max_bytes: 100 << 20,
            ..MemoryUse::default()
        }));
        for keys in [&["a"][..], &["a", "b", "c", "d"], &[]] {
            let mut run = |script: &str| eval(&mut host, script, keys);
            let set = "return redis.call('SET', 'a', 2)";
            assert!(run(&format!("redis.call('GET', 'a') {set}")).starts_with("-OOM "));
            assert!(run("#!lua\nreturn 1").starts_with("-OOM "));
            assert_eq!(run("#!lua flags=no-writes\nreturn 1"), ":1 ");
            assert_eq!(run(&format!("#!lua flags=allow-oom\n{set}")), "+OK ");
            assert_eq!(run("return redis.call('DEL', 'a')"), ":1 ");
            assert_eq!(run(&format!("redis.call('DEL', 'a') {set}")), "+OK ");
        }
    }
}

#[test]
fn each_script_sees_a_later_time_and_other_random_numbers() {
    for (mut host, keys) in hosts().into_iter().zip(["0", "4 a b c d"]) {
        let time = "local t = redis.call('TIME') assert(t[2] == redis.call('TIME')[2]) \
                    return t[1] * 1e6 + t[2]";
        let mut numbers = |script: &str| -> Vec<u64> {
            let all = ask(&mut host, &vec![format!("EVAL \"{script}\" {keys}"); 20].join("\n"));
            all.split_whitespace().map(|it| it[1..].parse().expect(&all)).collect()
        };
        let times = numbers(time);
        assert!(times.len() == 20 && times.is_sorted_by(|a, b| a < b), "{times:?}");
        assert_eq!(BTreeSet::from_iter(numbers("return math.random(1e9)")).len(), 20);
    }
}

#[test]
fn scan_has_pages_and_a_flush_works() {
    let drain = "local cursor, pages = '0', 0 repeat \
                 local page = redis.call('SCAN', cursor, 'MATCH', 'k*', \
                 'COUNT', 50, 'TYPE', 'string') \
                 assert(#page[2] < 100) \
                 if #page[2] > 0 then redis.call('UNLINK', unpack(page[2])) end \
                 cursor, pages = page[1], pages + 1 until cursor == '0' return pages > 5";
    for mut host in hosts() {
        let pairs: Vec<String> = (0..400).map(|number| format!("k{number} 1")).collect();
        ask(&mut host, &format!("MSET other 1 {}\nRPUSH klist 1", pairs.join(" ")));
        assert_eq!(eval(&mut host, drain, &[]), ":1 ");
        assert_eq!(ask(&mut host, "DBSIZE\nSELECT 5\nMSET a 1 b 2\nSELECT 0"), ":2 +OK +OK +OK ");
        let flush = "redis.call('FLUSHDB') return redis.call('SET', 'new', 1)";
        assert_eq!(eval(&mut host, flush, &[]), "+OK ");
        assert_eq!(ask(&mut host, "KEYS *\nSELECT 5\nDBSIZE"), "*1 $3 new +OK :2 ");
        assert_eq!(eval(&mut host, "return redis.call('FLUSHALL')", &[]), "+OK ");
        assert_eq!(ask(&mut host, "DBSIZE\nSELECT 0\nDBSIZE"), ":0 +OK :0 ");
    }
}

#[test]
fn publish_counts_the_subscribers_whether_they_are_few_or_many() {
    for (mut host, keys) in hosts().into_iter().zip([&["a"][..], &["a", "b", "c", "d"]]) {
        host.ask_as(OTHER, "SUBSCRIBE a news:1");
        host.ask_as(ConnId(3), "PSUBSCRIBE news:*");
        let script = "redis.call('INCR', 'a') return {redis.call('PUBLISH', KEYS[1], 'm'), \
                      redis.call('PUBLISH', 'news:' .. 1, 'm'), redis.call('PUBLISH', 'x', 'm')}";
        for run in 1..=2 {
            host.take_answer_of(OTHER);
            assert_eq!(eval(&mut host, script, keys), "*3 :1 :2 :0 ");
            assert_eq!(host.take_answer_of(OTHER).matches("message").count(), 2);
            assert_eq!(ask(&mut host, "GET a"), format!("$1 {run} "));
            let many: Vec<String> = (0..500).map(|number| format!("c{number}")).collect();
            host.ask_as(ConnId(4), &format!("SUBSCRIBE {}", many.join(" ")));
        }
    }
}

#[test]
fn the_node_answers_a_script_and_the_pipeline_keeps_its_order() {
    for (mut host, keys) in hosts().into_iter().zip(["1 a", "4 a b c d"]) {
        host.ask_as(OTHER, "SUBSCRIBE c");
        let script = "return {redis.call('INCR', 'a'), redis.call('PUBSUB', 'NUMSUB', 'c')[2], \
                      redis.call('WAIT', 0, 0), \
                      redis.call('INFO', 'server'):find('redis_version') > 0}";
        let reply = ask(&mut host, &format!("EVAL \"{script}\" {keys}\nINCR a\nECHO last"));
        assert_eq!(reply, "*4 :1 :1 :0 :1 :2 $4 last ");
    }
}

#[test]
fn a_restricted_script_runs_in_its_shard_in_one_entry() {
    for mut host in hosts() {
        let denied = "-append -getdel -getex -getrange -setrange -@geo -@stream -@hash -@dangerous";
        let user = format!("ACL SETUSER ann on >p ~app:* &news +@all {denied}\nAUTH ann p");
        assert_eq!(ask(&mut host, &user), "+OK +OK ");
        for count in 1..=3 {
            let before = last_indexes(&host);
            let reply = eval(&mut host, "return redis.call('INCR', KEYS[1])", &["app:1"]);
            assert_eq!((reply, last_indexes(&host) - before), (format!(":{count} "), 1));
        }
        for call in ["'GET', 'secret'", "'APPEND', KEYS[1], 1", "'PUBLISH', 'other', 1"] {
            let reply = eval(&mut host, &format!("return redis.call({call})"), &["app:1"]);
            assert!(reply.starts_with("-ERR ACL failure in script: "), "{reply}");
        }
        host.ask_as(OTHER, "ACL LOG");
        let log = host.take_answer_of(OTHER);
        assert!(["secret", "append", "other"].iter().all(|it| log.contains(it)), "{log}");
        host.ask_as(OTHER, "ACL SETUSER ann -incr");
        let reply = eval(&mut host, "return redis.call('INCR', KEYS[1])", &["app:1"]);
        assert!(reply.starts_with("-ERR ACL failure in script: User "), "{reply}");
    }
}

#[test]
fn a_script_without_declared_keys_runs_where_it_ran_last() {
    let mut host = Host::with_shards(3, None, BTreeMap::new());
    for key in ["a", "b", "c", "d"] {
        let script = format!("return redis.call('INCR', '{key}')");
        assert_eq!(eval(&mut host, &script, &[]), ":1 ");
        let before = last_indexes(&host);
        assert_eq!(eval(&mut host, &script, &[]), ":2 ");
        assert_eq!(last_indexes(&host) - before, 1);
    }
}

#[test]
fn only_an_unrestricted_user_gets_the_writes_of_nodes() {
    for rules in ["~app:* +@read +@write +@scripting", "~app:* &* +@all", "~* &* +@all -acl"] {
        let mut host = Host::with_shards(1, None, BTreeMap::new());
        let user = format!("ACL SETUSER ann on >p {rules}\nAUTH ann p");
        assert_eq!(ask(&mut host, &user), "+OK +OK ");
        for line in
            ["FLOTILLA EVAL W 01234567890123456789 return '' 0", "FLOTILLA DOCUMENTS 2 * CLEAR"]
        {
            assert!(ask(&mut host, line).starts_with("-NOPERM "), "{rules}: {line}");
        }
    }
}

#[test]
fn sort_gives_a_script_the_members_of_a_set_in_order() {
    for mut host in hosts() {
        ask(&mut host, "SADD s a b aa c");
        let reply = eval(&mut host, "return redis.call('SORT', KEYS[1], 'BY', '_')", &["s"]);
        assert_eq!(reply, "*4 $1 a $2 aa $1 b $1 c ");
    }
}

#[test]
fn a_transaction_calls_the_functions_of_its_moment() {
    let library = |number: u8| {
        let padding = "-".repeat(300);
        format!(
            "#!lua name=l\nredis.register_function('f', function() return {number} end){padding}"
        )
    };
    for mut host in hosts() {
        for number in 1..=2 {
            host.ask_args(&["FUNCTION", "LOAD", "REPLACE", &library(number)]);
            let reply = ask(&mut host, "MULTI\nFCALL f 1 k\nEXEC");
            assert!(reply.ends_with(&format!("*1 :{number} ")), "{reply}");
        }
        let reply = ask(&mut host, "FUNCTION DELETE l\nMULTI\nFCALL f 1 k\nEXEC");
        assert!(reply.ends_with("*1 -ERR Function not found "), "{reply}");
    }
}

#[test]
fn a_script_gets_the_coordinates_that_a_client_gets() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    ask(&mut host, "GEOADD g 10.5 20.5 place");
    let alone = ask(&mut host, "GEOPOS g place");
    assert_eq!(eval(&mut host, "return redis.call('GEOPOS', 'g', 'place')", &[]), alone);
}

#[test]
fn a_transaction_changes_functions_and_scripts_between_their_calls() {
    let load = |step: u8| {
        let function = format!("function(keys) return redis.call('INCRBY', keys[1], {step}) end");
        let library = format!("#!lua name=l\\nredis.register_function('f', {function})");
        format!("FUNCTION LOAD REPLACE \"{library}\"")
    };
    let name = flotilla_lua::sha1_hex(b"return 7");
    let (call, by_name) = ("FCALL f 1 n", format!("EVALSHA {name} 0"));
    let transactions = [
        (format!("{}\n{call}\n{}\n{call}", load(1), load(10)), "*4 $1 l :1 $1 l :11 "),
        (format!("{call}\nFUNCTION DELETE l\n{call}"), "*3 :21 +OK -ERR Function not found "),
        (format!("{}\nSET a x\nRENAME a b", load(100)), "*3 $1 l +OK +OK "),
        (format!("SCRIPT LOAD \"return 7\"\n{by_name}"), " :7 "),
    ];
    for mut host in hosts() {
        for (commands, expected) in &transactions {
            let reply = ask(&mut host, &format!("MULTI\n{commands}\nEXEC"));
            assert!(reply.ends_with(expected), "{commands}: {reply}");
        }
        let stored = stored_metadata(&host.node.shards).expect("the node has a replica of meta");
        assert!(loaded_script(stored, &name).is_some(), "other nodes get the script too");
        assert_eq!(ask(&mut host, &format!("{call}\n{by_name}\nGET b")), ":121 :7 $1 x ");
        let reply = ask(&mut host, &format!("MULTI\n{by_name}\nSCRIPT FLUSH\n{by_name}\nEXEC"));
        assert!(reply.contains("*3 :7 +OK -NOSCRIPT "), "{reply}");
        assert!(host.node.coordinator.is_idle());
    }
}

#[test]
fn script_waits_for_the_lock_on_an_undeclared_key() {
    let host = &mut Host::with_shards(1, None, BTreeMap::new());
    host.coordinate("FLOTILLA HOLD 9 1 1 2 WAIT 0;SET locked 7");
    assert_eq!(eval(host, "return redis.call('INCR', 'locked')", &["declared"]), "");
    host.coordinate("FLOTILLA FINISH 9 1 1 COMMIT");
    assert_eq!(replies(host), ":8 ");
}
