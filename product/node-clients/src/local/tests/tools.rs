//! Commands for tools and operators. Unless noted, the replies are those of Redis 7.0.

use super::*;

/// Sends each line on one connection and checks the replies.
fn dialogue(client: &mut Client, world: &World, lines: &[(&str, &str)]) {
    for (line, expected) in lines {
        let reply = ask(client, world, line).replace("\r\n", " ");
        assert_eq!(reply, *expected, "{line}");
    }
}

#[test]
fn the_slow_log_and_its_settings() {
    let world = world();
    let range = |name: &str, least: i64| {
        format!(
            "-ERR CONFIG SET failed (possibly related to argument '{name}') - argument must be \
             between {least} and 9223372036854775807 inclusive "
        )
    };
    let count = "-ERR count should be greater than or equal to -1 ";
    let lines = [
        ("SLOWLOG GET", "*0 "),
        ("SLOWLOG GET -1", "*0 "),
        ("SLOWLOG GET -2", count),
        ("SLOWLOG GET x", count),
        (
            "SLOWLOG GET 1 2",
            "-ERR unknown subcommand or wrong number of arguments for 'GET'. Try SLOWLOG HELP. ",
        ),
        ("SLOWLOG LEN", ":0 "),
        ("SLOWLOG RESET", "+OK "),
        ("SLOWLOG NO", "-ERR unknown subcommand 'NO'. Try SLOWLOG HELP. "),
        ("SLOWLOG", "-ERR wrong number of arguments for 'slowlog' command "),
        (
            "CONFIG GET slowlog*",
            "*4 $23 slowlog-log-slower-than $5 10000 $15 slowlog-max-len $3 128 ",
        ),
        ("CONFIG SET slowlog-log-slower-than -2", &range("slowlog-log-slower-than", -1)),
        ("CONFIG SET slowlog-max-len -2", &range("slowlog-max-len", 0)),
        ("CONFIG SET slowlog-log-slower-than -1 slowlog-max-len 5", "+OK "),
    ];
    dialogue(&mut client(1, PortKind::Plain), &world, &lines);
}

#[test]
fn long_waits() {
    let world = world();
    let lines = [
        ("LATENCY LATEST", "*0 "),
        ("LATENCY HISTORY command", "*0 "),
        ("LATENCY GRAPH none", "-ERR No samples available for event 'none' "),
        ("LATENCY RESET", ":0 "),
        ("LATENCY RESET a b", ":0 "),
        ("LATENCY HISTOGRAM get nosuch client|list client", "%0 "),
        ("LATENCY FOO", "-ERR unknown subcommand 'FOO'. Try LATENCY HELP. "),
        ("CONFIG SET latency-monitor-threshold 100", "+OK "),
    ];
    dialogue(&mut client_with_protocol(PortKind::Plain, 3), &world, &lines);
    let advice = ask(&mut client(1, PortKind::Plain), &world, "LATENCY DOCTOR");
    assert!(advice.contains("CONFIG SET latency-monitor-threshold"), "{advice}");
}

#[test]
fn clients_are_closed_by_what_is_known_of_them() {
    let mut world = world();
    let mut subscriber = client(9, PortKind::Plain);
    subscriber.set_subscription_counts([1, 0, 0]);
    world.others = vec![client(2, PortKind::Cluster), subscriber];
    let syntax = "-ERR syntax error ";
    let id = "-ERR client-id should be greater than 0 ";
    let lines = [
        ("CLIENT KILL", "-ERR wrong number of arguments for 'client|kill' command "),
        ("CLIENT KILL 1.2.3.4:5", "-ERR No such client "),
        ("CLIENT KILL ID", "-ERR No such client "),
        ("CLIENT KILL 10.9.9.9:40002", "+OK "),
        ("CLIENT KILL ID x", id),
        ("CLIENT KILL ID 0", id),
        ("CLIENT KILL ID 99", ":0 "),
        ("CLIENT KILL ID 9", ":1 "),
        ("CLIENT KILL ID 5", ":0 "),
        ("CLIENT KILL TYPE x", "-ERR Unknown client type 'x' "),
        ("CLIENT KILL TYPE pubsub", ":1 "),
        ("CLIENT KILL TYPE normal", ":1 "),
        ("CLIENT KILL TYPE replica", ":0 "),
        ("CLIENT KILL USER x", "-ERR No such user 'x' "),
        ("CLIENT KILL USER default SKIPME maybe", syntax),
        ("CLIENT KILL USER default", ":2 "),
        ("CLIENT KILL ADDR a ID", syntax),
        ("CLIENT KILL FOO bar", syntax),
        ("CLIENT KILL LADDR 1", ":0 "),
        ("CLIENT KILL ADDR 10.9.9.9:40009 TYPE normal", ":0 "),
        ("CLIENT KILL MAXAGE 66", ":0 "),
        ("CLIENT KILL MAXAGE 65", ":2 "),
        ("CLIENT KILL MAXAGE x", "-ERR maxage is not an integer or out of range "),
        ("CLIENT KILL LADDR 10.0.0.1:7001 SKIPME no", ":3 "),
    ];
    let mut asking = client(5, PortKind::Plain);
    dialogue(&mut asking, &world, &lines);
    assert!(asking.is_closing(), "the calling client is closed too");
    let list = ask(&mut client(5, PortKind::Plain), &world, "CLIENT LIST TYPE pubsub");
    assert!(list.contains("id=9 ") && list.contains(" flags=P db=0 sub=1 psub=0 "), "{list}");
    assert!(!list.contains("id=5 "), "{list}");
}

#[test]
fn replies_are_left_out_as_a_client_wants() {
    let world = world();
    for protocol in [2, 3] {
        let lines = [
            ("CLIENT REPLY", "-ERR wrong number of arguments for 'client|reply' command "),
            ("CLIENT REPLY X", "-ERR syntax error "),
            ("CLIENT REPLY ON", "+OK "),
            ("CLIENT REPLY SKIP", ""),
            ("PING", ""),
            ("PING", "+PONG "),
            ("CLIENT REPLY SKIP\r\nNOSUCH\r\nPING", "+PONG "),
            ("CLIENT REPLY SKIP\r\nCLIENT REPLY ON\r\nPING", "+OK +PONG "),
            ("CLIENT REPLY OFF", ""),
            ("PING", ""),
            ("NOSUCH", ""),
            ("CLIENT REPLY SKIP", ""),
            ("PING\r\nPING\r\nPING", ""),
            ("CLIENT REPLY ON", "+OK "),
            ("CLIENT REPLY OFF\r\nRESET", "+RESET "),
            ("PING", "+PONG "),
        ];
        dialogue(&mut client_with_protocol(PortKind::Plain, protocol), &world, &lines);
    }
}

#[test]
fn a_reply_of_a_shard_is_left_out_too() {
    let (world, mut client) = (world(), client(1, PortKind::Plain));
    let deferred = run(&mut client, &world, b"GET a\r\nCLIENT REPLY SKIP\r\nGET b\r\nGET c\r\n");
    for (_, place) in deferred.into_iter().rev() {
        client.fill(place, format!(":{place}\r\n").as_bytes());
    }
    assert_eq!((output(&mut client).as_str(), client.pending()), (":0\r\n:3\r\n", 0));
}

#[test]
fn pauses_and_what_is_not_tracked() {
    let world = world();
    let caching = "-ERR CLIENT CACHING can be called only when the client is in tracking mode with \
                   OPTIN or OPTOUT mode enabled ";
    let lines = [
        ("CLIENT PAUSE", "-ERR wrong number of arguments for 'client|pause' command "),
        ("CLIENT PAUSE x", "-ERR timeout is not an integer or out of range "),
        ("CLIENT PAUSE -1", "-ERR timeout is negative "),
        ("CLIENT PAUSE 1 foo", "-ERR CLIENT PAUSE mode must be WRITE or ALL "),
        ("CLIENT PAUSE 1 write", "+OK "),
        ("CLIENT PAUSE 1 ALL", "+OK "),
        ("CLIENT UNPAUSE", "+OK "),
        ("CLIENT UNPAUSE x", "-ERR wrong number of arguments for 'client|unpause' command "),
        ("CLIENT TRACKING OFF", "+OK "),
        ("CLIENT TRACKING maybe", "-ERR syntax error "),
        ("CLIENT TRACKINGINFO", "*6 $5 flags *1 $3 off $8 redirect :-1 $8 prefixes *0 "),
        ("CLIENT GETREDIR", ":-1 "),
        ("CLIENT CACHING YES", caching),
    ];
    let mut client = client(1, PortKind::Plain);
    dialogue(&mut client, &world, &lines);
}

/// A majority of three is two: the leader and one replica.
#[test]
fn writes_are_on_a_majority_of_disks() {
    let mut world = world();
    let lines = [
        ("WAIT x 1", "-ERR value is not an integer or out of range "),
        ("WAIT 1 x", "-ERR timeout is not an integer or out of range "),
        ("WAIT 1 -1", "-ERR timeout is negative "),
        ("WAIT 1 10", ":1 "),
        ("WAIT 2 0", ":1 "),
        ("WAITAOF 1 1 0", "*2 :1 :1 "),
        ("WAITAOF 2 1 0", "-ERR value is out of range, must be between 0 and 1 "),
        ("WAITAOF 1 -1 0", "-ERR value is out of range, must be positive "),
    ];
    dialogue(&mut client(1, PortKind::Plain), &world, &lines);
    world.status.shards[2].voters = vec![2];
    dialogue(&mut client(1, PortKind::Plain), &world, &[("WAIT 1 10", ":0 ")]);
    world.status.shards.clear();
    dialogue(&mut client(1, PortKind::Plain), &world, &[("WAIT 1 10", ":0 ")]);
}

#[test]
fn memory_in_numbers_and_words() {
    let mut world = world();
    (world.status.used_memory, world.status.max_memory) = (1_100, 11_000);
    let (mut client, figures) = (client(1, PortKind::Plain), "MEMORY STATS");
    let stats = ask(&mut client, &world, figures).replace("\r\n", " ");
    for figure in ["total.allocated :1100", "keys.count :11", "dataset.percentage $2 10"] {
        assert!(stats.contains(figure), "{figure}: {stats}");
    }
    let doctor = ask(&mut client, &world, "MEMORY DOCTOR");
    assert!(doctor.contains("1100 of 11000 bytes of memory: 10 %.\nNo memory problem"), "{doctor}");
    world.status.memory_full = true;
    assert!(ask(&mut client, &world, "MEMORY DOCTOR").contains("are refused (OOM)"));
    dialogue(&mut client, &world, &[("MEMORY PURGE", "+OK ")]);
}

#[test]
fn values_for_tests_of_client_libraries() {
    let world = world();
    let lines = [
        ("DEBUG PROTOCOL string", "$11 Hello World "),
        ("DEBUG PROTOCOL integer", ":12345 "),
        ("DEBUG PROTOCOL double", "$5 3.141 "),
        ("DEBUG PROTOCOL bignum", "$37 1234567999999999999999999999999999999 "),
        ("DEBUG PROTOCOL null", "$-1 "),
        ("DEBUG PROTOCOL array", "*3 :0 :1 :2 "),
        ("DEBUG PROTOCOL set", "*3 :0 :1 :2 "),
        ("DEBUG PROTOCOL map", "*6 :0 :0 :1 :1 :2 :0 "),
        ("DEBUG PROTOCOL attrib", "$39 Some real reply following the attribute "),
        ("DEBUG PROTOCOL push", "-ERR RESP2 is not supported by this command "),
        ("DEBUG PROTOCOL verbatim", "$25 This is a verbatim\nstring "),
        ("DEBUG PROTOCOL true", ":1 "),
        ("DEBUG PROTOCOL false", ":0 "),
        ("DEBUG ERROR \"MY foo bar\"", "-MY foo bar "),
    ];
    dialogue(&mut client_with_protocol(PortKind::Plain, 2), &world, &lines);
    let lines = [
        ("DEBUG PROTOCOL double", ",3.141 "),
        ("DEBUG PROTOCOL bignum", "(1234567999999999999999999999999999999 "),
        ("DEBUG PROTOCOL null", "_ "),
        ("DEBUG PROTOCOL set", "~3 :0 :1 :2 "),
        ("DEBUG PROTOCOL map", "%3 :0 #f :1 #t :2 #f "),
        (
            "DEBUG PROTOCOL attrib",
            "|1 $14 key-popularity *2 $7 key:123 :90 $39 Some real reply following the attribute ",
        ),
        (
            "DEBUG PROTOCOL push",
            ">2 $16 server-cpu-usage :42 $40 Some real reply following the push reply ",
        ),
        ("DEBUG PROTOCOL verbatim", "=29 txt:This is a verbatim\nstring "),
        ("DEBUG PROTOCOL true", "#t "),
    ];
    dialogue(&mut client_with_protocol(PortKind::Plain, 3), &world, &lines);
    let ships = ask(&mut client(1, PortKind::Plain), &world, "LOLWUT VERSION 5 2");
    assert!(ships.contains("|\\") && ships.contains("Redis ver. 7.4.0"), "{ships}");
}

#[test]
fn info_has_the_fields_of_monitoring_tools() {
    let all = ask(&mut client(1, PortKind::Plain), &world(), "INFO everything");
    for line in [
        "pubsub_clients:0",
        "used_memory_human:110B",
        "used_memory_rss:3145728",
        "used_memory_rss_human:3.00M",
        "instantaneous_ops_per_sec:2",
        "total_net_output_bytes:4000",
        "instantaneous_input_kbps:0.50",
        "pubsub_channels:2",
        "errorstat_WRONGTYPE:count=1",
        "# Modules",
        "# Latencystats",
    ] {
        assert!(all.contains(&format!("{line}\r\n")), "{line} in {all}");
    }
}
