//! Every node-local command, with its exact replies in both protocols.

use flotilla_kv::command::{all, find};
use flotilla_resp::{Value, encode_command, parse_value};

use super::*;
use crate::local::NodeAction;

/// Sends the request in both protocols, each on a fresh connection.
fn both(port_kind: PortKind, request: &str, resp2: &str, resp3: &str) {
    let world = world();
    for (protocol, expected) in [(2, resp2), (3, resp3)] {
        let reply = ask(&mut client_with_protocol(port_kind, protocol), &world, request);
        assert_eq!(reply, expected, "{request} in protocol {protocol}");
    }
}

fn same(request: &str, reply: &str) {
    both(PortKind::Plain, request, reply, reply);
}

/// The text of a bulk string in RESP2, of a verbatim string in RESP3.
fn text_in_both(port_kind: PortKind, request: &str, text: &str) {
    let resp2 = format!("${}\r\n{text}\r\n", text.len());
    let resp3 = format!("={}\r\ntxt:{text}\r\n", text.len() + 4);
    both(port_kind, request, &resp2, &resp3);
}

#[test]
fn ping_echo_time_and_the_words_that_change_nothing() {
    same("PING", "+PONG\r\n");
    same("PING a b", "-ERR wrong number of arguments for 'ping' command\r\n");
    same("ping hello", "$5\r\nhello\r\n");
    same("ECHO hello", "$5\r\nhello\r\n");
    same("TIME", "*2\r\n$10\r\n1700000000\r\n$6\r\n123000\r\n");
    same("READONLY", "+OK\r\n");
    same("READWRITE", "+OK\r\n");
    same("ASKING", "+OK\r\n");
    same("QUIT", "+OK\r\n");
}

#[test]
fn there_are_sixteen_databases() {
    same("SELECT 0", "+OK\r\n");
    same("SELECT 15", "+OK\r\n");
    same("SELECT 16", "-ERR DB index is out of range\r\n");
    same("SELECT -1", "-ERR DB index is out of range\r\n");
    for bad in ["x", "+0", "00", "1.0"] {
        same(&format!("SELECT {bad}"), "-ERR value is not an integer or out of range\r\n");
    }
    let range = "-ERR value is out of range, value must between -2147483648 and 2147483647\r\n";
    for far in ["2147483648", "-2147483649", "9223372036854775807"] {
        same(&format!("SELECT {far}"), range);
    }
    same("SELECT 9223372036854775808", "-ERR value is not an integer or out of range\r\n");
    let error = "-ERR SELECT is not allowed in cluster mode\r\n";
    both(PortKind::Cluster, "SELECT 1", error, error);
    both(PortKind::Cluster, "SELECT 0", "+OK\r\n", "+OK\r\n");
}

#[test]
fn hello_describes_the_server() {
    let map = |header: &str, proto: i64, mode: &str| {
        let module = |name: &str, version: u32| {
            let header = if proto == 3 { "%4" } else { "*8" };
            format!(
                "{header}\r\n$4\r\nname\r\n${}\r\n{name}\r\n$3\r\nver\r\n:{version}\r\n\
                 $4\r\npath\r\n$0\r\n\r\n$4\r\nargs\r\n*0\r\n",
                name.len()
            )
        };
        let modules = module("search", 21_005)
            + &module("ReJSON", 20_803)
            + &module("bf", 20_802)
            + &module("timeseries", 11_202);
        format!(
            "{header}\r\n$6\r\nserver\r\n$5\r\nredis\r\n$7\r\nversion\r\n$5\r\n7.4.0\r\n\
             $5\r\nproto\r\n:{proto}\r\n$2\r\nid\r\n:5\r\n$4\r\nmode\r\n${}\r\n{mode}\r\n\
             $4\r\nrole\r\n$6\r\nmaster\r\n$7\r\nmodules\r\n*4\r\n{modules}",
            mode.len()
        )
    };
    let standalone = (map("*14", 2, "standalone"), map("%7", 3, "standalone"));
    both(PortKind::Plain, "HELLO", &standalone.0, &standalone.1);
    both(PortKind::Cluster, "HELLO", &map("*14", 2, "cluster"), &map("%7", 3, "cluster"));
    same("HELLO 3 SETNAME app", &standalone.1);
    same("HELLO 2", &standalone.0);
}

/// Many applications always send a password.
#[test]
fn any_password_is_right_where_there_is_none() {
    let none = "-ERR AUTH <password> called without any password configured for the default user. \
                Are you sure your configuration is correct?\r\n";
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    same("AUTH default anything", "+OK\r\n");
    same("AUTH anything", none);
    same("AUTH default", none);
    same("AUTH other anything", wrong);
    same("AUTH DEFAULT anything", wrong);
    same("AUTH", "-ERR wrong number of arguments for 'auth' command\r\n");
    same("AUTH a b c", "-ERR syntax error\r\n");
    let world = world();
    for (protocol, header) in [(2, "*14\r\n"), (3, "%7\r\n")] {
        let mut client = client(1, PortKind::Plain);
        let request = format!("HELLO {protocol} AUTH default anything SETNAME app");
        assert!(ask(&mut client, &world, &request).starts_with(header));
        assert_eq!((client.protocol().number(), client.name()), (protocol, b"app".as_slice()));
    }
}

#[test]
fn hello_checks_only_its_last_login() {
    let request = "HELLO 3 AUTH other secret AUTH default any";
    assert!(ask(&mut client(1, PortKind::Plain), &world(), request).starts_with("%7"));
}

#[test]
fn a_wrong_hello_changes_nothing() {
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    let bad_name = "-ERR Client names cannot contain spaces, newlines or special characters.\r\n";
    let world = world();
    for (request, reply) in [
        ("HELLO 1", "-NOPROTO unsupported protocol version\r\n"),
        ("HELLO 4", "-NOPROTO unsupported protocol version\r\n"),
        ("HELLO x", "-ERR Protocol version is not an integer or out of range\r\n"),
        ("HELLO 3 FOO", "-ERR Syntax error in HELLO option 'FOO'\r\n"),
        ("HELLO 3 SETNAME", "-ERR Syntax error in HELLO option 'SETNAME'\r\n"),
        ("HELLO 3 AUTH default", "-ERR Syntax error in HELLO option 'AUTH'\r\n"),
        ("HELLO 3 SETNAME a AUTH other secret", wrong),
        ("HELLO 3 AUTH other secret FOO", "-ERR Syntax error in HELLO option 'FOO'\r\n"),
        ("HELLO 3 AUTH default any AUTH other secret", wrong),
        ("HELLO 3 SETNAME \"a b\"", bad_name),
    ] {
        let mut client = client(1, PortKind::Plain);
        assert_eq!(ask(&mut client, &world, request), reply);
        assert_eq!(client.protocol().number(), 2);
        assert_eq!(client.name(), b"");
    }
}

#[test]
fn client_names_and_switches() {
    let (world, mut client) = (world(), client_with_protocol(PortKind::Plain, 2));
    let bad = "-ERR Client names cannot contain spaces, newlines or special characters.\r\n";
    for (request, reply) in [
        ("CLIENT ID", ":5\r\n"),
        ("CLIENT GETNAME", "$-1\r\n"),
        ("CLIENT SETNAME app", "+OK\r\n"),
        ("CLIENT GETNAME", "$3\r\napp\r\n"),
        ("CLIENT SETNAME \"a b\"", bad),
        ("CLIENT GETNAME", "$3\r\napp\r\n"),
        ("CLIENT SETNAME \"\"", "+OK\r\n"),
        ("CLIENT GETNAME", "$-1\r\n"),
        ("CLIENT SETINFO LIB-NAME lib", "+OK\r\n"),
        ("CLIENT SETINFO lib-ver 1.0", "+OK\r\n"),
        (
            "CLIENT SETINFO LIB-VER \"1 0\"",
            "-ERR lib-ver cannot contain spaces, newlines or special characters.\r\n",
        ),
        ("CLIENT SETINFO foo bar", "-ERR Unrecognized option 'foo'\r\n"),
        ("CLIENT NO-EVICT on", "+OK\r\n"),
        ("CLIENT NO-TOUCH OFF", "+OK\r\n"),
        ("CLIENT NO-TOUCH maybe", "-ERR syntax error\r\n"),
        ("CLIENT NOSUCH on", "-ERR unknown subcommand 'NOSUCH'. Try CLIENT HELP.\r\n"),
    ] {
        assert_eq!(ask(&mut client, &world, request), reply, "{request}");
    }
    both(PortKind::Plain, "CLIENT GETNAME", "$-1\r\n", "_\r\n");
}

#[test]
fn reset_forgets_all_but_the_library() {
    let (world, mut client) = (world(), client_with_protocol(PortKind::Plain, 3));
    ask(&mut client, &world, "CLIENT SETNAME app\r\nCLIENT SETINFO LIB-NAME lib\r\nREADONLY");
    assert_eq!(ask(&mut client, &world, "RESET"), "+RESET\r\n");
    assert_eq!(ask(&mut client, &world, "CLIENT GETNAME"), "$-1\r\n");
    let info = ask(&mut client, &world, "CLIENT INFO");
    assert!(info.contains(" flags=N ") && info.contains(" resp=2 lib-name=lib "), "{info}");
    assert!(info.contains(" tot-mem="), "redis-py needs tot-mem: {info}");
}

#[test]
fn client_list_is_a_line_per_client_by_id() {
    let mut world = world();
    let mut other = client(2, PortKind::Cluster);
    run(&mut other, &world, b"CLIENT SETNAME worker\r\nREADONLY\r\nGET a\r\n");
    world.others = vec![client(9, PortKind::Plain), other];
    let mut client = client(5, PortKind::Plain);
    let list = ask(&mut client, &world, "CLIENT LIST");
    let lines: Vec<&str> = list.lines().skip(1).filter(|line| !line.is_empty()).collect();
    assert_eq!(lines.len(), 3);
    assert!(
        lines[0].starts_with(
            "id=2 addr=10.9.9.9:40002 laddr=10.0.0.1:7001 fd=-1 name=worker age=65 idle=0 flags=r "
        ),
        "{list}"
    );
    assert!(lines[0].contains(" oll=1 ") && lines[0].contains(" cmd=get "), "{list}");
    assert!(lines[1].starts_with("id=5 ") && lines[1].contains(" cmd=client|list "), "{list}");
    assert!(lines[1].contains(" watch=0 qbuf=26 ") && lines[1].contains(" multi-mem=0 rbs="));
    assert!(lines[2].starts_with("id=9 ") && lines[2].contains(" idle=65 "), "{list}");
    assert!(lines[2].contains(" cmd=NULL user=default redir=-1 resp=2 lib-name= lib-ver="));

    let only = ask(&mut client, &world, "CLIENT LIST ID 9 2 77");
    assert!(only.contains("id=9 ") && only.contains("id=2 ") && !only.contains("id=5 "), "{only}");
    for (request, reply) in [
        ("CLIENT LIST TYPE pubsub", "$0\r\n\r\n"),
        ("CLIENT LIST TYPE foo", "-ERR Unknown client type 'foo'\r\n"),
        ("CLIENT LIST ID x", "-ERR Invalid client ID\r\n"),
        ("CLIENT LIST ID 0", "$0\r\n\r\n"),
        ("CLIENT LIST ID 0 -1 9223372036854775807", "$0\r\n\r\n"),
        ("CLIENT LIST ID 9223372036854775808", "-ERR Invalid client ID\r\n"),
        ("CLIENT LIST ID 9 +1", "-ERR Invalid client ID\r\n"),
        ("CLIENT LIST ID", "-ERR syntax error\r\n"),
        ("CLIENT LIST FOO x", "-ERR syntax error\r\n"),
    ] {
        assert_eq!(ask(&mut client, &world, request), reply, "{request}");
    }
    text_in_both(PortKind::Plain, "CLIENT LIST TYPE master", "");
}

#[test]
fn config_get_matches_patterns() {
    let pair = "$9\r\nmaxmemory\r\n$1\r\n0\r\n$17\r\nmaxmemory-clients\r\n$1\r\n0\r\n\
                $27\r\nmaxmemory-eviction-tenacity\r\n$2\r\n10\r\n\
                $16\r\nmaxmemory-policy\r\n$10\r\nnoeviction\r\n\
                $17\r\nmaxmemory-samples\r\n$1\r\n5\r\n";
    let save = "$4\r\nsave\r\n$0\r\n\r\n";
    let request = "CONFIG GET MAXMEM* sav?";
    both(PortKind::Plain, request, &format!("*12\r\n{pair}{save}"), &format!("%6\r\n{pair}{save}"));
    both(PortKind::Plain, "CONFIG GET nosuch", "*0\r\n", "%0\r\n");
    let many = format!("CONFIG GET{}", " ?".repeat(1_025));
    same(&many, "-ERR more than 1024 patterns: split the call\r\n");
    both(
        PortKind::Plain,
        "config get proto-max-bulk-len",
        "*2\r\n$18\r\nproto-max-bulk-len\r\n$9\r\n536870912\r\n",
        "%1\r\n$18\r\nproto-max-bulk-len\r\n$9\r\n536870912\r\n",
    );
    both(
        PortKind::Cluster,
        "CONFIG GET cluster-enabled",
        "*2\r\n$15\r\ncluster-enabled\r\n$3\r\nyes\r\n",
        "%1\r\n$15\r\ncluster-enabled\r\n$3\r\nyes\r\n",
    );
}

/// Applications and Redis's own test suite change these settings and later restore them.
#[test]
fn config_set_keeps_what_only_redis_needs() {
    let mut world = world();
    let mut client = client_with_protocol(PortKind::Plain, 2);
    let mut send = |request: &str| {
        client.feed(format!("{request}\r\n").as_bytes(), world.now);
        let Next::Command(spec) = client.next(&world.options, world.level) else { panic!() };
        let mut reply = Vec::new();
        let change = answer(&client, spec, &world, &mut reply);
        if let Some(NodeAction::Reconfigure(changes)) = change.action {
            world.settings.change(changes.settings);
        }
        client.complete_local(change.client, &reply);
        output(&mut client)
    };
    let failed = |name: &str, why: &str| {
        format!("-ERR CONFIG SET failed (possibly related to argument '{name}') - {why}\r\n")
    };
    let two = "CONFIG SET hash-max-ziplist-entries 7 Save \"900 1\"";
    assert_eq!(send(two), "+OK\r\n");
    let entries =
        "*4\r\n$25\r\nhash-max-listpack-entries\r\n$1\r\n7\r\n$4\r\nsave\r\n$5\r\n900 1\r\n";
    assert_eq!(send("CONFIG GET hash-max-l*-entries save"), entries);
    let old_name = "*2\r\n$24\r\nhash-max-ziplist-entries\r\n$1\r\n7\r\n";
    assert_eq!(send("CONFIG GET hash-max-ziplist-entries"), old_name);
    let not_both = "CONFIG SET hz 20 activedefrag maybe";
    assert_eq!(send(not_both), failed("activedefrag", "argument must be 'yes' or 'no'"));
    assert_eq!(send("CONFIG GET hz"), "*2\r\n$2\r\nhz\r\n$2\r\n10\r\n");
    let range = "argument must be between 1 and 10 inclusive";
    assert_eq!(send("CONFIG SET active-expire-effort 11"), failed("active-expire-effort", range));
    assert_eq!(send("CONFIG SET appendfsync always"), "+OK\r\n");
    let always = failed("appendfsync", "can't set immutable config: its value is 'always'");
    assert_eq!(send("CONFIG SET appendfsync everysec"), always);
    assert_eq!(send("CONFIG SET maxmemory 0"), "+OK\r\n");
}

#[test]
fn command_describes_the_table() {
    let count = all().count();
    same("COMMAND COUNT", &format!(":{count}\r\n"));
    same("COMMAND GETKEYS MSET a 1 b 2", "*2\r\n$1\r\na\r\n$1\r\nb\r\n");
    same("COMMAND GETKEYS PING a", "-ERR The command has no key arguments\r\n");
    for protocol in [2, 3] {
        let reply =
            ask(&mut client_with_protocol(PortKind::Cluster, protocol), &world(), "COMMAND");
        let (value, _) = parse_value(reply.as_bytes()).expect("RESP").expect("whole");
        let Value::Array(commands) = value else { panic!("{value:?}") };
        assert_eq!(commands.len(), count);
        for command in &commands {
            let Value::Array(fields) = command else { panic!("{command:?}") };
            assert_eq!(fields.len(), 10, "go-redis needs 6, 7 or 10 fields: {command:?}");
        }
    }
    assert!(find(b"command").is_some());
}

#[test]
fn errors_repeat_what_was_sent_up_to_a_zero_byte() {
    let world = world();
    for (words, reply) in [
        (["CLIENT", "no\0such", "a"], "-ERR unknown subcommand 'no'. Try CLIENT HELP.\r\n"),
        (
            ["no\0such", "a\0b", "c"],
            "-ERR unknown command 'no', with args beginning with: 'a' 'c' \r\n",
        ),
        (["HELLO", "3", "FO\0O"], "-ERR Syntax error in HELLO option 'FO'\r\n"),
    ] {
        let mut request = Vec::new();
        encode_command(&words.map(str::as_bytes), &mut request);
        let mut client = client(1, PortKind::Plain);
        run(&mut client, &world, &request);
        assert_eq!(output(&mut client), reply);
    }
}

#[test]
fn help_lists_the_subcommands() {
    for container in ["CLIENT", "CONFIG", "CLUSTER", "MEMORY", "SLOWLOG", "LATENCY"] {
        let reply = ask(&mut client(1, PortKind::Plain), &world(), &format!("{container} HELP"));
        let title = format!("+{container} <subcommand> [<arg> [value] [opt] ...]. ");
        assert!(reply.contains(&title) && reply.contains("+HELP"), "{reply}");
    }
}

#[test]
fn info_has_redis_sections() {
    text_in_both(PortKind::Plain, "INFO cluster", "# Cluster\r\ncluster_enabled:0\r\n");
    text_in_both(PortKind::Cluster, "INFO CLUSTER", "# Cluster\r\ncluster_enabled:1\r\n");
    text_in_both(PortKind::Plain, "INFO nosuch", "");
    text_in_both(
        PortKind::Plain,
        "INFO persistence keyspace",
        "# Persistence\r\nloading:0\r\nasync_loading:0\r\nrdb_changes_since_last_save:0\r\n\
         rdb_bgsave_in_progress:0\r\nrdb_last_save_time:0\r\n\
         rdb_last_bgsave_status:ok\r\nrdb_saves:0\r\n\
         aof_enabled:1\r\naof_rewrite_in_progress:0\r\naof_last_bgrewrite_status:ok\r\n\
         aof_last_write_status:ok\r\ndisk_full:no\r\ndurable:yes\r\n\r\n\
         # Keyspace\r\ndb0:keys=11,expires=2,avg_ttl=0\r\n",
    );
    text_in_both(
        PortKind::Plain,
        "INFO server",
        &format!(
            "# Server\r\nredis_version:7.4.0\r\nflotilla_version:{}\r\nredis_mode:standalone\r\n\
             process_id:77\r\n\
             io_threads_active:1\r\n\
             arch_bits:{}\r\nos:{}\r\nnode_name:{}\r\nrun_id:{}00000002\r\ntcp_port:7001\r\n\
             server_time_usec:1700000000123000\r\nwall_clock_shift_ms:-3\r\n\
             shard_clock_ahead_ms:3600000\r\nuptime_in_seconds:90\r\nuptime_in_days:0\r\n\
             availability_zone:\r\n",
            env!("CARGO_PKG_VERSION"),
            usize::BITS,
            std::env::consts::OS,
            "1".repeat(40),
            "1".repeat(32),
        ),
    );
    text_in_both(
        PortKind::Cluster,
        "INFO replication memory stats clients",
        "# Clients\r\nconnected_clients:3\r\nmaxclients:10000\r\nblocked_clients:0\r\n\
         tracking_clients:0\r\nsentinel_clients:0\r\n\
         pubsub_clients:0\r\nwatching_clients:0\r\ntotal_watched_keys:0\r\n\r\n\
         # Memory\r\nused_memory:110\r\nused_memory_human:110B\r\nused_memory_rss:3145728\r\n\
         used_memory_rss_human:3.00M\r\nmem_fragmentation_ratio:28597.53\r\n\
         mem_fragmentation_bytes:3145618\r\n\
         total_system_memory:8589934592\r\ntotal_system_memory_human:8.00G\r\n\
         used_memory_peak:110\r\nused_memory_peak_human:110B\r\nused_memory_dataset:110\r\n\
         number_of_cached_scripts:0\r\nnumber_of_functions:0\r\nnumber_of_libraries:0\r\n\
         maxmemory:0\r\nmaxmemory_human:0B\r\nmaxmemory_policy:noeviction\r\n\
         mem_not_counted_for_evict:0\r\nmem_data:0\r\nmem_budget:0\r\n\
         lazyfree_pending_objects:0\r\n\r\n\
         # Stats\r\ntotal_connections_received:9\r\ntotal_commands_processed:12\r\n\
         instantaneous_ops_per_sec:2\r\ntotal_net_input_bytes:3000\r\n\
         total_net_output_bytes:4000\r\ninstantaneous_input_kbps:0.50\r\n\
         instantaneous_output_kbps:1.00\r\nrejected_connections:0\r\ntotal_error_replies:0\r\n\
         leased_reads:0\r\n\
         keyspace_hits:14\r\nkeyspace_misses:4\r\n\
         expired_subkeys:2\r\nexpired_keys:6\r\nevicted_keys:0\r\n\
         latest_fork_usec:0\r\ntotal_forks:0\r\npubsub_channels:2\r\npubsub_patterns:1\r\n\
         pubsubshard_channels:0\r\ntracking_total_keys:0\r\ntracking_total_items:0\r\n\
         tracking_total_prefixes:0\r\ntracking_invalidations:0\r\ntracking_losses:0\r\n\
         io_threaded_reads_processed:5\r\nio_threaded_writes_processed:6\r\n\
         sentinel_switches:0\r\n\
         longest_turn_usec:900\r\nlongest_turn_lately_usec:80\r\n\
         evicted_clients:0\r\nclient_output_buffer_limit_disconnections:0\r\n\
         slowlog_commands_count:0\r\nslowlog_commands_time_ms_max:0.00\r\n\
         slowlog_commands_time_ms_sum:0.00\r\nacl_access_denied_auth:0\r\n\
         acl_access_denied_cmd:0\r\nacl_access_denied_key:0\r\nacl_access_denied_channel:0\r\n\
         acl_access_denied_tls_cert:0\r\n\r\n\
         # Replication\r\nrole:master\r\nconnected_slaves:0\r\n\
         master_failover_state:no-failover\r\n\
         master_replid:00112233445566778899aabbccddeeff00000000\r\nmaster_repl_offset:50\r\n\
         importing:0\r\nindexes_version:0\r\n",
    );
    let all = ask(&mut client(1, PortKind::Cluster), &world(), "INFO");
    for line in ["redis_mode:cluster\r\n", "tcp_port:9001\r\n", "# Raft\r\n", "loading:0\r\n"] {
        assert!(all.contains(line), "{line} in {all}");
    }
    assert_eq!(all, ask(&mut client(1, PortKind::Cluster), &world(), "INFO default"));
    assert!(!all.contains("# Commandstats"), "{all}");
    let everything = ask(&mut client(1, PortKind::Cluster), &world(), "INFO everything");
    assert!(everything.contains("# Commandstats") && everything.len() > all.len());
    text_in_both(
        PortKind::Plain,
        "INFO cpu commandstats",
        "# CPU\r\nused_cpu_sys:1.500000\r\nused_cpu_user:3.000040\r\n\
         used_cpu_sys_children:0.000000\r\nused_cpu_user_children:0.000000\r\n\r\n\
         # Commandstats\r\ncmdstat_get:calls=1,usec=2,usec_per_call=2.00,rejected_calls=0,\
         failed_calls=0\r\n\
         cmdstat_set:calls=3,usec=7,usec_per_call=2.33,rejected_calls=0,failed_calls=0\r\n",
    );
}

/// Clients send nothing while a node reports `loading:1`.
#[test]
fn a_follower_that_catches_up_is_not_loading() {
    let mut world = world();
    let loading = |world: &World| {
        let info = ask(&mut client(1, PortKind::Plain), world, "INFO persistence");
        info.lines().find_map(|line| line.strip_prefix("loading:")).map(ToOwned::to_owned)
    };
    world.status.loaded_percent = Some(40);
    assert_eq!(loading(&world).as_deref(), Some("0"));
    world.status.serves = false;
    assert_eq!(loading(&world).as_deref(), Some("1"));
}

#[test]
fn info_raft_has_a_line_per_shard() {
    text_in_both(
        PortKind::Plain,
        "INFO raft",
        "# Raft\r\ncluster_id:00112233445566778899aabbccddeeff\r\nmap_epoch:7\r\nnode:1\r\n\
         incarnation:2\r\ndisk:0\r\nrepaired_entries:0\r\nready:yes\r\nhealth:unknown\r\n\
         waiting_for:\r\n\
         shard0:id=7,role=follower,term=4,commit=3,applied=3,last=4,durable=3,snapshot=0,\
         damaged=0,keys=0,bytes=0,leader=2\r\n\
         shard1:id=7,role=leader,term=4,commit=20,applied=20,last=21,durable=20,snapshot=0,\
         damaged=0,keys=5,bytes=50,lag2=0,lag3=1,leader=1\r\n\
         shard2:role=none,term=4,leader=2\r\n\
         shard3:id=7,role=leader,term=4,commit=30,applied=30,last=31,durable=30,snapshot=0,\
         damaged=0,keys=6,bytes=60,lag2=0,lag3=1,leader=1\r\n",
    );
}

#[test]
fn the_keyspace_on_the_cluster_port_is_of_the_shards_led() {
    let mut world = world();
    world.status.replicas[2].role = "follower".to_owned();
    let info = ask(&mut client(1, PortKind::Cluster), &world, "INFO keyspace");
    assert!(info.contains("db0:keys=5,expires=1,avg_ttl=0\r\n"), "{info}");
    let info = ask(&mut client(1, PortKind::Plain), &world, "INFO keyspace");
    assert!(info.contains("db0:keys=11,expires=2,avg_ttl=0\r\n"), "{info}");
}

#[test]
fn flotilla_status_is_the_status_as_json() {
    let world = world();
    let reply = ask(&mut client(1, PortKind::Plain), &world, "FLOTILLA STATUS");
    let (value, _) = parse_value(reply.as_bytes()).expect("RESP").expect("whole");
    let Value::Bulk(json) = value else { panic!("{value:?}") };
    let status: Status = serde_json::from_slice(&json).expect("JSON of a status");
    assert_eq!(status, world.status);
}

/// A node that listens on all addresses is reported at the IP that the client connected to.
#[test]
fn flotilla_status_names_addresses_that_can_be_dialled() {
    let mut world = world();
    world.status.nodes[1].ip = "0.0.0.0".to_owned();
    let client = client(1, PortKind::Plain);
    let dialled = client.reachable_ip("0.0.0.0").to_owned();
    let reply = ask(&mut { client }, &world, "FLOTILLA STATUS");
    assert!(!reply.contains("0.0.0.0") && reply.contains(&dialled), "{reply}");
}
