//! The effects of settings, and replies that need a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event, PortKind};

use crate::testing::{CLIENT, Host};

/// Sends lines as one pipeline and returns the replies.
fn answers(host: &mut Host, lines: &str) -> String {
    host.take_answer();
    host.tell(Event::Received { conn: CLIENT, bytes: format!("{lines}\n").as_bytes() });
    host.take_answer().replace("\r\n", " ")
}

fn host() -> Host {
    Host::with_shards(1, None, BTreeMap::new())
}

#[test]
fn subscriptions_are_confirmed_while_replies_are_off() {
    let mut host = host();
    answers(&mut host, "HELLO 3");
    let answer = answers(&mut host, "CLIENT REPLY OFF\nSUBSCRIBE c\nPING\nUNSUBSCRIBE");
    assert_eq!(answer, ">3 $9 subscribe $1 c :1 >3 $11 unsubscribe $1 c :0 ");
}

#[test]
fn no_client_is_killed_for_an_age_of_zero() {
    let answer = answers(&mut host(), "CLIENT KILL MAXAGE 0 SKIPME no\nPING");
    assert_eq!(answer, "-ERR maxage should be greater than 0 +PONG ");
}

#[test]
fn config_set_that_a_transaction_refuses_changes_nothing() {
    for stored in ["requirepass secret", "maxmemory-policy allkeys-lru"] {
        let mut host = host();
        let answer = answers(&mut host, &format!("MULTI\nCONFIG SET timeout 50 {stored}\nEXEC"));
        assert!(answer.contains("was not changed"), "{answer}");
        assert_eq!(answers(&mut host, "CONFIG GET timeout"), "*2 $7 timeout $1 0 ");
    }
}

#[test]
fn config_set_changes_other_settings_together_with_the_password() {
    let mut host = host();
    assert_eq!(answers(&mut host, "CONFIG SET timeout 9 requirepass secret"), "+OK ");
    assert_eq!(answers(&mut host, "CONFIG GET timeout"), "*2 $7 timeout $1 9 ");
}

#[test]
fn output_limits_are_changed_class_by_class() {
    let mut host = host();
    let set = |value: &str| format!("CONFIG SET client-output-buffer-limit \"{value}\"");
    assert_eq!(answers(&mut host, &set("pubsub 1kb 2 3 REPLICA 0 0 0")), "+OK ");
    assert_eq!(answers(&mut host, &set("normal 4 5 6")), "+OK ");
    for wrong in ["pubsub 1 2", "master 1 2 3", "normal 1 2 -3", "normal 7 7 7 pubsub x 2 3"] {
        assert!(answers(&mut host, &set(wrong)).starts_with("-ERR CONFIG SET failed"), "{wrong}");
    }
    let answer = answers(&mut host, "CONFIG GET client-output-buffer-limit");
    assert!(answer.ends_with(" normal 4 5 6 slave 0 0 0 pubsub 1024 2 3 "), "{answer}");
}

#[test]
fn the_driver_learns_the_log_level() {
    let mut host = host();
    assert!(answers(&mut host, "CONFIG SET loglevel loud").contains("must be one of"));
    assert_eq!(host.node.log_level(), flotilla_node_base::log_line::LogLevel::Info);
    answers(&mut host, "CONFIG SET loglevel WARNING");
    assert_eq!(host.node.log_level(), flotilla_node_base::log_line::LogLevel::Warning);
}

#[test]
fn a_script_beyond_the_time_limit_is_logged() {
    for (limit_ms, warnings) in [(5_000, 0), (50, 1)] {
        let mut host = host();
        host.may_warn = true;
        answers(&mut host, &format!("CONFIG SET lua-time-limit {limit_ms}\nCLIENT PAUSE 100"));
        // This script only waits.
        answers(&mut host, "EVAL \"return 1\" 1 k");
        host.wait(200_000);
        assert_eq!(host.warnings, [""; 0]);
        host.holds_jobs = true;
        answers(&mut host, "EVAL \"for i = 1, 2e6 do end\" 1 k");
        host.wait(200_000);
        host.holds_jobs = false;
        host.wait(20_000);
        let slow = host.warnings.iter().filter(|text| text.starts_with("slow script: EVAL took"));
        assert_eq!(slow.count(), warnings);
    }
}

#[test]
fn streams_are_trimmed_in_blocks_of_the_configured_size() {
    let mut host = host();
    answers(&mut host, &"XADD s * f v\n".repeat(99));
    assert_eq!(answers(&mut host, "XTRIM s MAXLEN ~ 55"), ":0 ");
    answers(&mut host, "CONFIG SET stream-node-max-entries 10");
    let added = answers(&mut host, "XADD s NOMKSTREAM LIMIT 30 MAXLEN ~ 55 * maxlen ~\nXLEN s");
    assert!(added.ends_with(" :70 "), "{added}");
    assert_eq!(answers(&mut host, "MULTI\nXTRIM s MAXLEN ~ 55\nEXEC"), "+OK +QUEUED *1 :10 ");
    let field = answers(&mut host, "XADD t 1 maxlen ~\nXRANGE t - +");
    assert!(field.ends_with(" $6 maxlen $1 ~ "), "{field}");
}

#[test]
fn info_counts_changes_and_scripts() {
    let mut host = host();
    answers(&mut host, "SET a 1\nSET a 2\nSETBIT b 0 1\nSETBIT b 0 1\nDEL a c");
    answers(&mut host, "SCRIPT LOAD \"return 1\"\nEVAL \"return 1\" 0\nEVAL \"return 2\" 0");
    let info = answers(&mut host, "INFO");
    for field in [" rdb_changes_since_last_save:4 ", " number_of_cached_scripts:2 "] {
        assert!(info.contains(field), "{field}: {info}");
    }
}

#[test]
fn node_without_a_file_reports_no_dump() {
    let mut host = host();
    for save in ["BGSAVE", "BGSAVE SCHEDULE", "SAVE"] {
        assert!(answers(&mut host, save).starts_with("-ERR this node has no file"), "{save}");
    }
    let started = host.node.facts.started.wall_ms / 1_000;
    assert_eq!(answers(&mut host, "CONFIG RESETSTAT\nLASTSAVE"), format!("+OK :{started} "));
    let info = answers(&mut host, "INFO persistence");
    let fields = format!(" rdb_last_save_time:{started} rdb_last_bgsave_status:err rdb_saves:0 ");
    assert!(info.contains(&fields), "{info}");
}

#[test]
fn tools_get_the_role_the_modules_and_the_keys_of_a_slot() {
    let mut host = host();
    let role = answers(&mut host, "ROLE");
    assert!(role.starts_with("*3 $6 master :") && role.ends_with(" *0 "), "{role}");
    assert!(answers(&mut host, "MODULE LIST").starts_with("*4 *8 $4 name $6 search $3 ver :"));
    answers(&mut host, "MSET {a}1 x {a}2 x {a}3 x b x");
    let mut listed = |words: &str| answers(&mut host, &format!("CLUSTER GETKEYSINSLOT {words}"));
    for (count, expected) in [(0, 0), (2, 2), (9, 3)] {
        let keys = listed(&format!("15495 {count}"));
        assert!(keys.starts_with(&format!("*{expected} ")), "{keys}");
        assert_eq!(keys.matches("{a}").count(), expected);
    }
    assert_eq!(listed("15494 9"), "*0 ");
    for wrong in ["16384 1", "1 -1"] {
        assert_eq!(listed(wrong), "-ERR Invalid slot or number of keys ");
    }
}

#[test]
fn the_memory_of_clients_is_limited_in_bytes_or_percent() {
    let mut host = host();
    for (value, expected) in [("10%", Some(100)), ("2kb", Some(2_048)), ("0", None), ("200%", None)]
    {
        answers(&mut host, &format!("CONFIG SET maxmemory-clients {value}"));
        assert_eq!(host.node.clients.settings.clients_memory(1_000), expected, "{value}");
    }
}

#[test]
fn a_group_has_read_no_more_entries_than_were_added() {
    for command in ["CREATE s h 0", "SETID s g 0"] {
        let lines = format!("XADD s 1 f v\nXGROUP CREATE s g 0\nXGROUP {command} ENTRIESREAD 7");
        let answer = answers(&mut host(), &format!("{lines}\nXINFO GROUPS s"));
        assert!(answer.ends_with(" entries-read :1 $3 lag :1 "), "{answer}");
    }
}

#[test]
fn a_script_is_told_why_a_subcommand_does_not_run() {
    for (command, error) in [("'cluster', 'reset'", "not allowed"), ("'object', 'x'", "Unknown")] {
        let answer = answers(&mut host(), &format!("EVAL \"redis.call({command})\" 0"));
        assert!(answer.contains(error), "{answer}");
    }
}

#[test]
fn a_subscriber_goes_before_a_publisher_of_the_same_turn() {
    let (mut host, conn) = (host(), flotilla_node_base::event::ConnId(2));
    answers(&mut host, "PING");
    host.ask_as(conn, "SUBSCRIBE c");
    host.node.handle(host.now, Event::Received { conn, bytes: b"UNSUBSCRIBE\r\n" });
    assert_eq!(answers(&mut host, "PUBLISH c m"), ":0 ");
}

#[test]
fn protected_mode_refuses_other_machines_until_there_is_a_password() {
    let mut host = host();
    let mut conns = (10..).map(ConnId);
    let mut ping_from = |host: &mut Host, remote: &str| {
        let (conn, local) = (conns.next().expect("the ids do not end"), "10.0.0.1:7001".to_owned());
        // The host keeps the answers of a connection from the first call on.
        host.take_answer_of(conn);
        host.tell(Event::Accepted {
            conn,
            port_kind: PortKind::Plain,
            remote: remote.into(),
            local,
        });
        host.tell(Event::Received { conn, bytes: b"PING\r\n" });
        let answer = host.take_answer_of(conn);
        (
            answer.split([' ', '\r']).next().unwrap_or_default().to_owned(),
            host.closed.contains(&conn),
        )
    };
    assert_eq!(ping_from(&mut host, "10.9.9.9:1"), ("-DENIED".to_owned(), true));
    assert_eq!(answers(&mut host, "CONFIG SET protected-mode no"), "+OK ");
    assert_eq!(ping_from(&mut host, "10.9.9.9:1"), ("+PONG".to_owned(), false));
    assert_eq!(answers(&mut host, "CONFIG SET protected-mode yes"), "+OK ");
    assert_eq!(ping_from(&mut host, "10.9.9.9:1"), ("-DENIED".to_owned(), true));
    for remote in ["127.0.0.1:1", "[::1]:1", "/run/redis.sock:0"] {
        assert_eq!(ping_from(&mut host, remote), ("+PONG".to_owned(), false));
    }
    assert_eq!(answers(&mut host, "CONFIG SET requirepass secret"), "+OK ");
    assert_eq!(ping_from(&mut host, "10.9.9.9:1"), ("-NOAUTH".to_owned(), false));
}

#[test]
fn shutdown_follows_the_earlier_replies_and_has_none_itself() {
    let mut host = host();
    for (lines, expected) in [
        ("SHUTDOWN SAVE NOSAVE", "-ERR syntax error "),
        ("SHUTDOWN soon", "-ERR syntax error "),
        ("SHUTDOWN ABORT", "-ERR No shutdown in progress. "),
        ("MULTI\nSHUTDOWN\nEXEC", "+OK -ERR SHUTDOWN inside MULTI is not allowed *0 "),
        ("CONFIG REWRITE", "-ERR The server is running without a config file "),
        ("SET k v\nSHUTDOWN nosave\nPING", "+OK "),
    ] {
        assert!(host.closed.is_empty());
        assert_eq!(answers(&mut host, lines), expected);
    }
    assert_eq!(host.closed, [CLIENT]);
}
