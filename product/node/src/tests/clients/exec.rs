//! Transactions on a node with one shard and on a node with several.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event, PortKind};

use crate::testing::{CLIENT, Host};

/// Sends these lines as one pipeline and returns the replies.
fn answers(host: &mut Host, lines: &str) -> String {
    host.take_answer();
    host.tell(Event::Received { conn: CLIENT, bytes: format!("{lines}\n").as_bytes() });
    host.take_answer().replace("\r\n", " ")
}

/// Runs turns that each take a millisecond, so that keys can expire within a transaction.
fn run_slow_turns(host: &mut Host) {
    for _ in 0..20 {
        let mut outputs = Vec::new();
        let write = host.node.end_turn(host.now, &mut outputs);
        host.carry_out_all(outputs, write);
        (host.now.time, host.now.wall_ms) = (host.now.time + 1_000, host.now.wall_ms + 1);
    }
}

/// Command scripts with Redis's replies; other tests check those replies.
const SCRIPTS: [&str; 12] = [
    include_str!("../../../../kv/tests/scripts/commands/bitmaps"),
    include_str!("../../../../kv/tests/scripts/commands/dumps"),
    include_str!("../../../../kv/tests/scripts/commands/geo"),
    include_str!("../../../../kv/tests/scripts/commands/lists"),
    include_str!("../../../../kv/tests/scripts/commands/many"),
    include_str!("../../../../kv/tests/scripts/commands/moving"),
    include_str!("../../../../kv/tests/scripts/commands/set"),
    include_str!("../../../../kv/tests/scripts/commands/sets"),
    include_str!("../../../../kv/tests/scripts/commands/sketches"),
    include_str!("../../../../kv/tests/scripts/commands/sorted_sets"),
    include_str!("../../../../kv/tests/scripts/commands/strings"),
    include_str!("../../../../kv/tests/scripts/commands/subsequences"),
];

/// Two hosts: one with a single shard and one with three.
fn hosts() -> [Host; 2] {
    [1, 3].map(|shards| Host::with_shards(shards, None, BTreeMap::new()))
}

#[test]
fn commands_of_a_transaction_are_done_in_their_order() {
    for mut host in hosts() {
        let counter = "MULTI\nINCR n\nGET n\nINCR n\nGET n\nEXEC\nGET n";
        let expected = "+OK +QUEUED +QUEUED +QUEUED +QUEUED *4 :1 $1 1 :2 $1 2 $1 2 ";
        assert_eq!(answers(&mut host, counter), expected);
        let reads = "MULTI\nMGET n m\nDBSIZE\nPING\nEXEC";
        assert_eq!(
            answers(&mut host, reads),
            "+OK +QUEUED +QUEUED +QUEUED *3 *2 $1 2 $-1 :1 +PONG "
        );
        let many_keys = "MULTI\nMSET a 1 b 2 c 3\nLPUSH a x\nDEL a b c d\nEXEC";
        let wrong_kind = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        let expected = format!("+OK +QUEUED +QUEUED +QUEUED *3 +OK {wrong_kind} :3 ");
        assert_eq!(answers(&mut host, many_keys), expected);
        let nothing = "MULTI\nEXEC\nMULTI\nSET n 9\nDISCARD\nGET n\nEXEC";
        let expected = "+OK *0 +OK +QUEUED +OK $1 2 -ERR EXEC without MULTI ";
        assert_eq!(answers(&mut host, nothing), expected);
    }
}

#[test]
fn a_database_chosen_in_a_transaction_counts_from_there_on() {
    for mut host in hosts() {
        let chosen = "MULTI\nSET k 0\nSELECT 1\nSET k 1\nGET k\nEXEC\nGET k\nSELECT 0\nGET k";
        assert!(answers(&mut host, chosen).ends_with("*4 +OK +OK +OK $1 1 $1 1 +OK $1 0 "));
        let given_up = "MULTI\nSELECT 1\nDISCARD\nGET k";
        assert!(answers(&mut host, given_up).ends_with("+OK $1 0 "));
    }
}

#[test]
fn a_transaction_with_a_broken_watch_chooses_no_database() {
    for mut host in hosts() {
        let lines = "WATCH a b c d\nSET a 1\nMULTI\nSELECT 1\nPUBLISH c m\nEXEC\nGET a";
        let answer = answers(&mut host, lines);
        assert!(answer.ends_with("*-1 $1 1 "), "{answer}");
    }
}

/// Regression: the message went to the watched key's shard, and counted as a second slot.
#[test]
fn a_message_beside_a_watch_of_another_shard_is_in_no_slot() {
    let mut host = Host::with_shards(3, None, BTreeMap::new());
    host.tell(Event::Closed { conn: CLIENT });
    let (remote, local) = ("127.0.0.1:5".to_owned(), "127.0.0.1:8001".to_owned());
    host.tell(Event::Accepted { conn: CLIENT, port_kind: PortKind::Cluster, remote, local });
    for (watched, key) in ('a'..='h').flat_map(|one| ('a'..='h').map(move |other| (one, other))) {
        let lines = format!("WATCH {watched}\nMULTI\nSET {key} 1\nPUBLISH c m\nEXEC");
        assert_eq!(answers(&mut host, &lines), "+OK +OK +QUEUED +QUEUED *2 +OK :0 ", "{lines}");
    }
    let answer = answers(&mut host, "MULTI\nSET a 1\nPUBLISH c m\nSET b 1\nEXEC");
    assert!(answer.contains("-CROSSSLOT"), "{answer}");
}

#[test]
fn a_transaction_is_done_only_if_what_it_watches_is_untouched() {
    for mut host in hosts() {
        let ends = |touch: &str| format!("WATCH k l\n{touch}\nMULTI\nINCR n\nEXEC");
        for touch in ["SET k 1", "SET k 1", "EXPIRE k 100", "DEL k", "RPUSH l 1", "FLUSHALL"] {
            let answer = answers(&mut host, &ends(touch));
            assert!(answer.ends_with("+QUEUED *-1 "), "{touch}: {answer}");
        }
        for other in ["SET m 1", "GET k", "DEL k", "SREM l 1", "SELECT 1\nSET k 1\nSELECT 0"] {
            let answer = answers(&mut host, &ends(other));
            assert!(answer.contains("+QUEUED *1 :"), "{other}: {answer}");
        }
        let forgotten = ["UNWATCH", "MULTI\nEXEC", "MULTI\nDISCARD", "MULTI\nNOSUCH\nEXEC"];
        for forgets in forgotten {
            let answer = answers(&mut host, &ends(&format!("SET k 2\n{forgets}")));
            assert!(answer.contains("+QUEUED *1 :"), "{forgets}: {answer}");
        }
        let in_vain = "SET k 3\nWATCH k\nSET k 3\nMULTI\nSELECT 1\nEXEC\nGET k";
        assert!(answers(&mut host, in_vain).ends_with("*-1 $1 3 "));
        answers(&mut host, "WATCH k");
        host.now.time = host.now.time + 3_300_000_000;
        host.wait(30_000);
        assert_eq!(answers(&mut host, "WATCH l\nMULTI\nEXEC"), "+OK +OK *-1 ");
        let in_time = answers(&mut host, "SET k 1 PX 50\nWATCH k\nMULTI\nGET n");
        assert!(in_time.ends_with("+QUEUED "), "{in_time}");
        host.wait(60_000);
        assert_eq!(answers(&mut host, "EXEC\nEXEC"), "*-1 -ERR EXEC without MULTI ");
    }
}

#[test]
fn a_watch_that_the_shard_has_dropped_does_not_begin_anew() {
    let [mut host, _] = hosts();
    answers(&mut host, "WATCH k");
    host.now.wall_ms += 7_200_000;
    host.wait(5_000_000);
    let answer = answers(&mut host, "SET k 1\nWATCH l\nMULTI\nINCR n\nEXEC");
    assert!(answer.ends_with("+QUEUED *-1 "), "{answer}");
}

#[test]
fn a_store_of_the_same_value_breaks_a_watch() {
    for mut host in hosts() {
        let stored = "SADD a x\nWATCH a\nSUNIONSTORE a a b c d\nMULTI\nINCR n\nEXEC";
        assert!(answers(&mut host, stored).ends_with("+QUEUED *-1 "));
        let read = "WATCH a\nSUNIONSTORE e a b c d\nMULTI\nINCR n\nEXEC";
        let mut answer = answers(&mut host, read);
        host.wait(1_000);
        answer += &host.take_answer().replace("\r\n", " ");
        assert!(answer.ends_with("+QUEUED *1 :1 "), "{answer}");
    }
}

#[test]
fn a_key_that_a_transaction_creates_and_deletes_breaks_a_watch() {
    for mut host in hosts() {
        host.ask_as(ConnId(2), "WATCH b");
        answers(&mut host, "SET a 1\nMULTI\nRENAME a b\nRENAME b c\nEXEC");
        for command in ["MULTI", "EXEC"] {
            host.ask_as(ConnId(2), command);
        }
        assert!(host.take_answer_of(ConnId(2)).ends_with("*-1\r\n"));
        assert_eq!(answers(&mut host, "EXISTS a b\nGET c"), ":0 $1 1 ");
    }
}

#[test]
fn a_hash_whose_fields_expire_before_the_commit_breaks_a_watch() {
    let [_, mut host] = hosts();
    host.ask_as(ConnId(2), "WATCH b");
    let bytes = b"MULTI\nSUNION a b c d\nHSET b f 1\nHPEXPIRE b 1 FIELDS 1 f\nEXEC\n";
    host.node.handle(host.now, Event::Received { conn: CLIENT, bytes });
    run_slow_turns(&mut host);
    assert!(host.take_answer().ends_with(":1\r\n*1\r\n:1\r\n"));
    for command in ["MULTI", "EXEC"] {
        host.ask_as(ConnId(2), command);
    }
    assert!(host.take_answer_of(ConnId(2)).ends_with("*-1\r\n"));
}

#[test]
fn a_transaction_can_list_keys_or_remove_all() {
    for mut host in hosts() {
        let counted = "SET a 1\nMULTI\nSET b 1\nSET c 1\nDBSIZE\nDEL b\nDBSIZE\nEXEC\nDBSIZE";
        let answer = answers(&mut host, counted);
        assert!(answer.ends_with("*5 +OK +OK :3 :1 :2 :2 "), "{answer}");
        let emptied = "MULTI\nGET a\nFLUSHALL\nGET a\nSET b 2\nEXEC\nKEYS *";
        let answer = answers(&mut host, emptied);
        assert!(answer.ends_with("*4 $1 1 +OK $-1 +OK *1 $1 b "), "{answer}");
    }
}

#[test]
fn a_transaction_has_commands_over_several_shards() {
    for mut host in hosts() {
        let set_up = "SET a 1 PX 90000\nSADD s x y\nSADD t y z\nRPUSH l 1 2";
        answers(&mut host, set_up);
        let moved = "MULTI\nRENAME a b\nSINTERSTORE u s t\nLMOVE l m LEFT RIGHT\nINCR b\nEXEC";
        let answer = answers(&mut host, &format!("WATCH a u\n{moved}"));
        assert!(answer.ends_with("*4 +OK :1 $1 1 :2 "), "{answer}");
        let left = answers(&mut host, "EXISTS a\nPTTL b\nSMEMBERS u\nLRANGE l 0 -1\nLRANGE m 0 -1");
        assert_eq!(left, ":0 :90000 *1 $1 y *1 $1 2 *1 $1 1 ");
        let wrong = answers(&mut host, "SET a 1\nMULTI\nRPOPLPUSH a e\nEXEC\nDEL a");
        assert!(wrong.contains("+QUEUED *1 -WRONGTYPE "), "{wrong}");
        let touched = answers(&mut host, "WATCH u\nDEL u\nMULTI\nRENAME b a\nEXEC\nGET b");
        assert!(touched.ends_with("+QUEUED *-1 $1 2 "), "{touched}");
        let failed = answers(&mut host, "RENAME nosuch a\nLPUSH b x\nSMOVE s l x\nGET b");
        assert!(failed.starts_with("-ERR no such key -WRONGTYPE "), "{failed}");
        assert!(failed.ends_with(" $1 2 ") && host.node.coordinator.is_idle(), "{failed}");
    }
}

#[test]
fn wrong_arguments_are_an_error_also_if_the_keys_are_empty() {
    let commands = [
        "ZMPOP 4 a b c d MIN COUNT -2",
        "LMPOP 4 a b c d UP",
        "MULTI\nBLPOP a b c d -1\nEXEC",
        "MULTI\nBLMOVE a b LEFT LEFT x\nEXEC",
    ];
    for command in commands {
        let [one, several] = hosts().map(|mut host| answers(&mut host, command));
        assert!(one.contains("-ERR ") && one == several, "{command}: {one} or {several}");
    }
}

#[test]
fn a_pop_goes_on_to_the_next_key_if_the_first_expires_meanwhile() {
    let mut host = Host::with_shards(3, None, BTreeMap::new());
    for lives_ms in 1..=8 {
        answers(&mut host, &format!("DEL a b\nRPUSH a x\nRPUSH b x\nPEXPIRE a {lives_ms}"));
        let pop = Event::Received { conn: CLIENT, bytes: b"LMPOP 2 a b LEFT\n" };
        host.node.handle(host.now, pop);
        run_slow_turns(&mut host);
        let reply = host.take_answer();
        assert!(reply.ends_with("$1\r\nx\r\n"), "{lives_ms} ms: {reply}");
    }
}

/// A shard borrows the other shards' values, and the results go back to those shards.
#[test]
fn what_is_lent_comes_back_whole() {
    for mut host in hosts() {
        let expires = "SET a 1\nMULTI\nRENAME a b\nEXPIRE b 100\nEXEC\nGET b\nTTL b";
        assert!(answers(&mut host, expires).ends_with("*2 +OK :1 $1 1 :100 "));
        let copied = "COPY b c DB 3\nSELECT 3\nGET c\nTTL c\nSELECT 0";
        assert_eq!(answers(&mut host, copied), ":1 +OK $1 1 :100 +OK ");
        let moved = "SET k 1\nMULTI\nMOVE k 1\nRENAME b a\nEXEC\nSELECT 1\nGET k\nSELECT 0\nGET a";
        assert!(answers(&mut host, moved).ends_with("*2 :1 +OK +OK $1 1 +OK $1 1 "));
        let deleted = "MULTI\nDEL a k a\nUNLINK a b\nEXEC\nDBSIZE";
        let answer = answers(&mut host, deleted);
        assert!(answer.ends_with("*2 :1 :0 :0 "), "{answer}");
    }
    let mut host = Host::with_shards(3, None, BTreeMap::new());
    let all = answers(&mut host, "SET a 1\nMULTI\nRENAME a e\nFLUSHALL\nEXEC\nEXISTS a");
    assert!(all.ends_with("*2 +OK +OK :0 "), "{all}");
}

#[test]
fn what_is_sent_behind_a_command_over_several_shards_goes_with_it() {
    for mut host in hosts() {
        let lines = [
            "MSET a 1 b 2 c 3\nINCR a\nMGET a b c\nNOSUCH\nDEL b c\nLPUSH a x\nPING",
            "EXISTS a b\nSINTERSTORE d e f\nGET a\nMGET a b\nGET a\nDBSIZE",
        ];
        let answer = answers(&mut host, &lines.join("\n"));
        let (first, rest) =
            answer.split_once("-ERR unknown command 'NOSUCH'").expect("NOSUCH is rejected");
        assert_eq!(first, "+OK :2 *3 $1 2 $1 2 $1 3 ");
        let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        let expected = format!(":2 {wrong} +PONG :1 :0 $1 2 *2 $1 2 $-1 $1 2 :1 ");
        assert!(rest.ends_with(&expected), "{rest}");
    }
}

/// Every command gives the same reply with three shards as with one.
#[test]
fn commands_do_the_same_wherever_their_keys_are() {
    let mut count = 0;
    for script in SCRIPTS {
        let mut hosts = hosts();
        let lines = script.lines().filter_map(|line| line.strip_prefix("> "));
        // A cursor depends on the shard layout.
        for line in lines.filter(|line| !line.starts_with("SCAN ")) {
            let [one, three] = hosts.each_mut().map(|host| answers(host, line));
            assert_eq!(one, three, "{line}");
            count += 1;
        }
    }
    assert!(count > 300, "only {count} commands were compared");
}

#[test]
fn scripts_run_on_keys_of_any_shards() {
    for mut host in hosts() {
        let run = |host: &mut Host, words: &[&str]| {
            host.take_answer();
            let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
            let mut bytes = Vec::new();
            flotilla_resp::encode_command(&words, &mut bytes);
            host.tell(Event::Received { conn: CLIENT, bytes: &bytes });
            host.take_answer().replace("\r\n", " ")
        };
        answers(&mut host, "SET a 1 PX 90000\nRPUSH l x y");
        let moves = "redis.call('SET', KEYS[1], redis.call('GET', KEYS[2]) + ARGV[1]) \
                     redis.call('PEXPIRE', KEYS[2], 50000) return {KEYS[1], 7, false}";
        let reply = run(&mut host, &["EVAL", moves, "2", "e", "a", "41"]);
        assert_eq!(reply, "*3 $1 e :7 $-1 ");
        assert_eq!(answers(&mut host, "GET e\nPTTL a\nPTTL e"), "$2 42 :50000 :-1 ");
        let finds = "return redis.call('LPOP', 'l') .. redis.call('INCR', 'e')";
        assert_eq!(run(&mut host, &["EVAL", finds, "0"]), "$3 x43 ");
        assert_eq!(answers(&mut host, "LRANGE l 0 -1\nGET e"), "*1 $1 y $2 43 ");
        let failed = run(&mut host, &["EVAL", "return redis.call('INCR', KEYS[1])", "1", "l"]);
        assert!(failed.starts_with("-WRONGTYPE "), "{failed}");
        let name = run(&mut host, &["SCRIPT", "LOAD", "return ARGV[1]"]);
        let name = name.split(' ').nth(1).expect("a SHA-1").to_owned();
        let again = format!("EVALSHA {name} 0 x\nMULTI\nINCR n\nEVALSHA {name} 1 n y\nEXEC");
        assert!(answers(&mut host, &again).ends_with("*2 :1 $1 y "));
        let eleven = "a3d7ac8b61b5b5f31433c8dcd2dd07312612f9a1";
        let both = format!("MULTI\nEVAL \"return 11\" 0\nEVALSHA {eleven} 0\nEXEC");
        assert!(answers(&mut host, &both).ends_with("*2 :11 :11 "));
        let unknown = answers(&mut host, "SCRIPT FLUSH\nEVALSHA 00 0\nEVAL x -1\nEVAL x 1");
        let expected = "+OK -NOSCRIPT No matching script. Please use EVAL. -ERR Number of keys \
                        can't be negative -ERR Number of keys can't be greater than number of \
                        args ";
        assert_eq!(unknown, expected);
        assert!(host.node.coordinator.is_idle());
    }
}

#[test]
fn a_broken_watch_fails_among_transactions_that_wait_for_the_same_keys() {
    let mut host = Host::with_shards(2, None, BTreeMap::new());
    let clients = [2, 3, 4, 5].map(ConnId);
    for conn in clients {
        host.ask_as(conn, "PING");
    }
    host.ask_as(clients[3], "WATCH a");
    answers(&mut host, "SET a 0");
    for conn in clients {
        let bytes = b"MULTI\nINCR a\nINCR b\nINCR c\nINCR d\nEXEC\n";
        host.node.handle(host.now, Event::Received { conn, bytes });
    }
    host.wait(100_000);
    assert!(host.take_answer_of(clients[3]).ends_with("*-1\r\n"));
    assert_eq!(answers(&mut host, "MGET a b"), "*2 $1 3 $1 3 ");
}
