//! `FLOTILLA TOP`, `HOTKEYS`, `INFO keysizes` and the counters of clients, on one node.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event};
use flotilla_node_clients::status::top::Top;

use crate::testing::{CLIENT, Host};

const ANN: ConnId = ConnId(2);

fn host() -> Host {
    Host::start(None, BTreeMap::new())
}

/// Sends these lines as one pipeline, and returns the replies.
fn answer(host: &mut Host, lines: &str) -> String {
    host.take_answer();
    host.tell(Event::Received { conn: CLIENT, bytes: format!("{lines}\n").as_bytes() });
    host.wait(50_000);
    host.take_answer().replace("\r\n", " ")
}

fn top_of(host: &mut Host, conn: ConnId) -> Top {
    host.ask_as(conn, "FLOTILLA TOP");
    let reply = host.take_answer_of(conn);
    serde_json::from_str(reply.lines().nth(1).unwrap_or_default()).expect(&reply)
}

fn names<'a>(rows: impl IntoIterator<Item = &'a String>) -> Vec<&'a str> {
    rows.into_iter().map(String::as_str).collect()
}

#[test]
fn key_with_tenth_of_load_is_first() {
    let mut host = host();
    assert_eq!(top_of(&mut host, ANN).keys, []);
    for round in 0..40 {
        let key = |at| if at % 10 == 0 { "hot".to_owned() } else { format!("cold:{round}:{at}") };
        let reads: Vec<_> = (0..500).map(|at| format!("GET {}", key(at))).collect();
        answer(&mut host, &reads.join("\n"));
    }
    let top = top_of(&mut host, ANN);
    assert_eq!((top.keys[0].name.as_str(), top.prefixes[0].name.as_str()), ("hot", "cold:"));
    assert!((8.0..12.0).contains(&top.keys[0].percent), "{:?}", top.keys);
    assert!((9_000.0..11_000.0).contains(&top.commands_per_second), "{top:?}");
    assert_eq!(
        (top.clients[0].name.as_str(), top.commands[0].name.as_str()),
        ("127.0.0.1:5", "get")
    );
}

#[test]
fn nodes_stop_measuring_once_nobody_looks() {
    let mut host = host();
    top_of(&mut host, ANN);
    host.wait(11_000_000);
    answer(&mut host, "SET a 1");
    let top = top_of(&mut host, ANN);
    assert_eq!((top.seconds, top.keys.len(), top.memory.keys), (0.0, 0, 0));
}

#[test]
fn scripts_count_for_declared_and_undeclared_keys() {
    let mut host = host();
    top_of(&mut host, ANN);
    let script = "redis.call('incr',KEYS[1])redis.call('incr','{a}hidden')";
    for _ in 0..40 {
        answer(&mut host, &vec![format!("EVAL \"{script}\" 1 {{a}}named"); 25].join("\n"));
    }
    let top = top_of(&mut host, ANN);
    assert_eq!(top.scripts[0].text.as_deref(), Some(script));
    assert_eq!(names(top.keys.iter().map(|it| &it.name)), ["{a}named", "{a}hidden"]);
    assert!(top.keys[1].calls_per_second > top.keys[0].calls_per_second * 0.9, "{:?}", top.keys);
    host.wait(200_000);
    for key in ["{a}named", "{a}hidden"] {
        let frequency = answer(&mut host, &format!("OBJECT FREQ {key}"));
        let frequency = frequency.trim_matches([':', ' ']).parse::<u8>();
        assert!(frequency.as_ref().is_ok_and(|it| (15..25).contains(it)), "{key}: {frequency:?}");
    }
}

#[test]
fn user_sees_only_permitted_names() {
    let mut host = host();
    answer(&mut host, "ACL SETUSER ann on nopass ~mine:* +flotilla|top +hotkeys +slowlog|get");
    host.ask_as(ANN, "AUTH ann x");
    top_of(&mut host, ANN);
    answer(&mut host, "CONFIG SET slowlog-log-slower-than 0\nHOTKEYS START METRICS 2 CPU NET");
    for line in ["SET mine:1 x", "SET secret:1 x", "EVAL \"redis.call('get','secret:1')\" 0"] {
        answer(&mut host, line);
    }
    host.wait(1_500_000);
    let top = top_of(&mut host, ANN);
    assert_eq!(names(top.keys.iter().map(|it| &it.name)), ["mine:1"]);
    assert_eq!(names(top.memory.prefixes.iter().map(|it| &it.name)), ["mine:"]);
    assert_eq!((top.clients.len(), top.hosts.len(), top.memory.keys), (0, 0, 2));
    host.ask_as(ANN, "HOTKEYS GET");
    let shown = format!("{top:?} {}", host.take_answer_of(ANN));
    assert!(shown.contains("SET mine:1 x") && !shown.contains("secret"), "{shown}");
}

/// The expected replies are those of Redis 8.8.
#[test]
fn hot_keys_follow_their_session() {
    let mut host = host();
    assert_eq!(answer(&mut host, "HOTKEYS GET\nHOTKEYS STOP"), "$-1 $-1 ");
    let start = "HOTKEYS START METRICS 1 NET COUNT 1";
    assert_eq!(
        answer(&mut host, &format!("{start}\n{start}\nHOTKEYS RESET")),
        "+OK -ERR hotkey tracking session already in progress \
         -ERR hotkey tracking session in progress, stop tracking first "
    );
    answer(&mut host, "SET a 1\nSET b 1\nGET b");
    assert_eq!(answer(&mut host, "HOTKEYS STOP\nGET a\nGET a"), "+OK $1 1 $1 1 ");
    let report = answer(&mut host, "HOTKEYS GET");
    assert!(report.starts_with("*1 *18 $15 tracking-active :0 $12 sample-ratio :1 "), "{report}");
    assert!(report.ends_with("total-net-bytes :91 $12 by-net-bytes *2 $1 b :59 "), "{report}");
    assert_eq!(answer(&mut host, "HOTKEYS RESET\nHOTKEYS GET"), "+OK $-1 ");
}

/// The expected lines are those of Redis 8.8.
#[test]
fn key_sizes_cover_all_shards_and_databases() {
    let mut host = host();
    answer(&mut host, "MSET a 1 b 123 c 12\nSETRANGE d 4999 x\nRPUSH l 1 2 3 4\nXADD x * a b");
    answer(&mut host, "SELECT 2\nHSET h a b\nZADD z 1 a\nSADD s a b");
    let lines = answer(&mut host, "INFO keysizes");
    let expected = "# Keysizes db0_distrib_strings_sizes:1=1,2=2,4K=1 db0_distrib_lists_items:4=1 \
        db2_distrib_sets_items:2=1 db2_distrib_zsets_items:1=1 db2_distrib_hashes_items:1=1";
    assert!(lines.contains(expected), "{lines}");
    assert!(answer(&mut host, "MULTI\nINFO keysizes\nEXEC").contains(expected));
}

#[test]
fn client_counts_its_commands_and_bytes() {
    let mut host = host();
    let counters = |host: &mut Host| {
        let line = answer(host, "CLIENT INFO");
        ["tot-net-in=", "tot-net-out=", "tot-cmds="].map(|name| {
            let word = line.split(' ').find_map(|word| word.strip_prefix(name));
            word.and_then(|it| it.parse::<usize>().ok()).expect(&line)
        })
    };
    let before = counters(&mut host);
    let lines = "SET a 1\nMULTI\nINCR a\nEXEC\nEVAL \"redis.call('get','a')\" 0";
    answer(&mut host, lines);
    let after = counters(&mut host);
    assert_eq!(after[0] - before[0], lines.len() + "\nCLIENT INFO\n".len());
    assert!(after[1] - before[1] > 300, "{after:?}");
    assert_eq!(after[2] - before[2], 7);
}

#[test]
fn own_error_codes_count_beside_many_of_scripts() {
    let mut host = host();
    host.may_warn = true;
    let calls: Vec<_> =
        (0..200).map(|code| format!("EVAL \"return redis.error_reply('E{code} x')\" 0")).collect();
    answer(&mut host, &calls.join("\n"));
    answer(&mut host, "SET a 1\nLPUSH a 1");
    assert!(answer(&mut host, "INFO errorstats").contains("errorstat_WRONGTYPE:count=1"));
    assert_eq!(host.warnings.iter().filter(|it| it.contains("128 error codes")).count(), 1);
}

#[test]
fn expired_fields_and_denials_are_counted() {
    let mut host = host();
    answer(&mut host, "HSET h a 1 b 2 c 3\nHPEXPIRE h 1 FIELDS 2 a b\nHSETEX g PX 1 FIELDS 1 a 1");
    answer(&mut host, "ACL SETUSER ann on nopass +get +publish\nCONFIG SET acllog-max-len 2");
    for command in ["AUTH nobody x", "AUTH ann x", "GET a", "GET b", "PUBLISH a b", "DEL a"] {
        host.ask_as(ANN, command);
    }
    host.wait(2_000_000);
    let stats = answer(&mut host, "INFO stats");
    let denied = "acl_access_denied_auth:1 acl_access_denied_cmd:1 acl_access_denied_key:2 \
        acl_access_denied_channel:1";
    assert!(stats.contains(denied) && stats.contains("expired_subkeys:3 "), "{stats}");
    assert!(answer(&mut host, "ACL LOG").starts_with("*2 "));
}

#[test]
fn new_users_and_selectors_get_default_channels() {
    let mut host = host();
    answer(&mut host, "ACL SETUSER old +@all\nCONFIG SET acl-pubsub-default allchannels");
    for (user, rules, is_allowed) in [
        ("old", "on", false),
        ("new", "+@all", true),
        ("new", "resetchannels", false),
        ("new", "(+publish)", true),
        ("old", "reset +@all", true),
    ] {
        answer(&mut host, &format!("ACL SETUSER {user} {rules}"));
        let reply = answer(&mut host, &format!("ACL DRYRUN {user} PUBLISH news 1"));
        assert_eq!(reply == "+OK ", is_allowed, "{user} {rules}: {reply}");
    }
}

#[test]
fn plain_stream_has_fields_of_producers_and_releases() {
    let mut host = host();
    answer(&mut host, "XADD s 1-1 a b\nXGROUP CREATE s g 0");
    let info = answer(&mut host, "XINFO STREAM s FULL");
    for field in ["idmp-duration :100 ", "iids-duplicates :0 ", "pel-count :0 $12 nacked-count :0 "]
    {
        assert!(info.contains(field), "{info}");
    }
}
