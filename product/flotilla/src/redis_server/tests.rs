//! Configurations of Redis, and the nodes that they describe.

use std::fs;
use std::time::Duration;

use flotilla_server::{FirstUsers, PortSetting, TlsCiphers};
use tempfile::TempDir;

use super::*;

/// A directory for a test's files.
struct TestDirectory(TempDir);

impl TestDirectory {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory for the test"))
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        fs::write(self.0.path().join(name), bytes).expect("there is room");
        self.0.path().join(name)
    }

    /// The node and the ignored names for a file, flags and the variable `FLOTILLA_DATA`.
    fn read(&self, file: &[u8], flags: &[&str], data: &str) -> Result<(Config, String), String> {
        let start = [self.write("redis.conf", file).into(), "--dir".into(), self.0.path().into()];
        let words: Vec<OsString> = start.into_iter().chain(flags.iter().map(Into::into)).collect();
        let read = || {
            let plan = Plan::new(Configuration::read(&words)?)?;
            let serve = plan.serve(|name| (name == "FLOTILLA_DATA").then(|| data.into()))?;
            let ignored = plan.ignored.iter().cloned().collect::<Vec<_>>().join(" ");
            anyhow::Ok((plan.config(serve)?, ignored))
        };
        read().map_err(|error| format!("{error:#}"))
    }
}

const FILE: &str = "# Größe\nbind 127.0.0.1 -192.0.2.1\nPort 7000\nrequirepass \"a b\"\n\
    save 900 1\nsave 60 9\nappendonly yes\nappendfsync everysec\ntcp-backlog 511\n\
    client-output-buffer-limit normal 1mb 0 0\nclient-output-buffer-limit pubsub 0 0 0\n\
    maxmemory 100mb\nlua-time-limit 9\nlog-format legacy\n";

#[test]
fn a_file_means_the_same_as_windows_saves_it() {
    let crlf = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
    let wide = |unit: fn(u16) -> [u8; 2]| crlf.encode_utf16().flat_map(unit).collect::<Vec<_>>();
    let latin: Vec<u8> = FILE.chars().map(|letter| letter as u8).collect();
    let forms =
        [FILE.into(), crlf.clone().into(), wide(u16::to_le_bytes), wide(u16::to_be_bytes), latin];
    for file in forms {
        let (config, ignored) =
            TestDirectory::new().read(&file, &[], "").expect("the file is valid");
        assert_eq!(config.layout.nodes, ["127.0.0.1:7000"]);
        assert_eq!((config.max_memory, config.http_port), (Some(100 << 20), PortSetting::Off));
        assert_eq!(config.options.password, Some(flotilla_server::PasswordHash::of(b"a b")));
        assert_eq!(ignored, "appendfsync log-format tcp-backlog");
        let limits = "normal 1048576 0 0 slave 268435456 67108864 60 pubsub 0 0 0";
        for (name, value) in [
            ("save", "900 1 60 9"),
            ("busy-reply-threshold", "9"),
            ("client-output-buffer-limit", limits),
            ("protected-mode", "yes"),
        ] {
            assert_eq!(config.options.startup.setting(name), Some(value));
        }
        assert!(!format!("{config:?}").contains("a b"), "the password is shown");
    }
}

#[test]
fn flags_override_the_file_and_its_includes() {
    let place = TestDirectory::new();
    let pattern = place.write("1.part", "timeout 1\nhz 1\n").with_file_name("*.part");
    place.write("2.part", "hz 2\n");
    let file = format!("include {}\nsave 9 9\n", pattern.display());
    let flags = [
        "--save",
        "--timeout=3",
        "--slowlog-max-len 4",
        "--requirepass",
        "--x",
        "--stop-wait",
        "5",
    ];
    let (config, _) = place.read(file.as_bytes(), &flags, "").expect("all is valid");
    let values =
        ["save", "hz", "timeout", "slowlog-max-len"].map(|it| config.options.startup.setting(it));
    assert_eq!(values, ["", "2", "3", "4"].map(Some));
    assert_eq!(config.options.password, Some(flotilla_server::PasswordHash::of(b"--x")));
    assert_eq!(config.stop_wait, Duration::from_secs(5));
    assert!(!config.options.link_secrets.is_empty(), "a client could pose as a node");
}

#[test]
fn the_data_stays_within_dir() {
    let place = TestDirectory::new();
    let data = |variable: &str| place.read(b"", &[], variable).expect("all is valid").0.data;
    let inside = place.0.path().join("node");
    assert_eq!(data(""), place.0.path().join("dump.flotilla"));
    assert_eq!(data("/data/node"), data(""));
    assert_eq!(data(&inside.to_string_lossy()), inside);
}

#[test]
fn users_come_from_lines_or_from_a_file() {
    let place = TestDirectory::new();
    place.write("users.acl", "\u{feff}# Ours\r\nuser ann on >pass ~* alldbs +@read\r\n");
    for (file, password) in
        [("aclfile users.acl", "pass"), ("user ann on \">a b\" (+get ~a)", "a b")]
    {
        let (config, _) = place.read(file.as_bytes(), &["--requirepass", "x"], "").expect(file);
        let Some(FirstUsers::All(users)) = config.options.startup.users else { panic!("{file}") };
        assert!(users.authenticate(b"ann", password.as_bytes()).is_some(), "{file}");
        assert!(!users.default_user().needs_no_password());
    }
}

#[test]
fn directives_of_newer_servers_are_ignored() {
    let file = "hash-min-template-entries 0\nhash-rdb-load-max-template-entries 0\n\
        backupdirname backup\nzset-min-future-entries 9\nmaxmemory-future-ratio 2\n";
    let (_, ignored) = TestDirectory::new().read(file.as_bytes(), &[], "").expect("none matters");
    assert!(ignored.contains("hash-min-template-entries"), "{ignored}");
}

#[test]
fn a_restriction_that_cannot_be_honoured_is_refused() {
    let place = TestDirectory::new();
    place.write("users.acl", "user default off\nuser ann on db=1 +@all\n");
    for (file, expected) in [
        ("\nrename-command FLUSHAL \"\"", "line 2: rename-command: there is no such command"),
        ("replicaof db1 6379", "never a read-only replica"),
        ("require.pass x", "no such directive"),
        ("bind127.0.0.1 ::1", "no such directive"),
        ("min-replicas-to-write one", "min-replicas-to-write"),
        ("unixsocket socket\nunixsocketgroup wheel", "the group of the process"),
        ("tls-port 1\ntls-cert-file c\ntls-key-file k", "needs tls-ca-cert-file"),
        ("requirpass hush", "no such directive, but there is 'requirepass'"),
        ("maxmemroy 1gb", "no such directive, but there is 'maxmemory'"),
        ("inclde more.conf", "no such directive"),
        ("tls-groups-mode require", "no such directive"),
        ("preload-file rdb:/a.rdb", "flotilla import"),
        ("requirepass hush hush", "several values"),
        ("requirepass \"hush", "line 1: the quotes are unbalanced"),
        ("# Ours\rrequirepass hush\r", "lines must end with LF or CRLF"),
        ("aclfile users.acl", "users.acl, line 2: Error in ACL SETUSER modifier 'db=1'"),
        ("aclfile missing.acl", "can't read"),
        ("user ann on hush", "word 2 after the user's name"),
        ("bind 192.0.2.1", "no address of this machine"),
        ("port 0", "needs a unixsocket"),
        ("protected-mode maybe", "'yes' or 'no'"),
        ("maxmemory 100\nmaxmemory-policy allkeys-lru", "would evict all keys"),
        ("http-port many", "line 1: http-port: invalid value 'many'"),
        ("seeds db1:7000", "nodes must authenticate each other"),
    ] {
        let told = place.read(file.as_bytes(), &[], "").expect_err(file);
        assert!(told.contains(expected) && !told.contains("hush"), "{file}: {told}");
    }
}

const TLS: &str = "tls-port 7001\ntls-cert-file c\ntls-key-file k\ntls-ca-cert-file a\n";

#[test]
fn deprecated_and_hidden_directives_start_and_are_named() {
    for line in [
        "lua-replicate-commands yes",
        "list-max-ziplist-entries 512",
        "gopher-enabled no",
        "lua-enable-deprecated-api no",
        "lua-enable-insecure-api no",
        "debug-context staging",
        "key-load-delay 0",
        "loading-process-events-interval-bytes 2mb",
        "min-string-size-avoid-copy-reply 16384",
        "use-exit-on-panic no",
        "watchdog-period 0",
        // These restrict a socket or a port that is closed.
        "unixsocketgroup wheel",
        "tls-ca-cert-dir /etc/ssl/certs",
        "tls-auth-clients-user CN",
        "tls-key-file-pass hush",
    ] {
        let (_, ignored) = TestDirectory::new().read(line.as_bytes(), &[], "").expect(line);
        assert_eq!(line.split(' ').next(), Some(&*ignored));
    }
}

#[test]
fn versions_and_ciphers_of_tls_reach_the_node_however_tls_is_turned_on() {
    let lines = "tls-protocols \"TLSv1.3\"\ntls-ciphersuites TLS_AES_256_GCM_SHA384\n";
    let expected = TlsCiphers::parse("TLSv1.3", "", "TLS_AES_256_GCM_SHA384").ok();
    for (tls, expected) in [(TLS, &expected), ("tls-cert c\ntls-key k\n", &expected), ("", &None)] {
        let file = format!("{tls}{lines}");
        let (config, _) = TestDirectory::new().read(file.as_bytes(), &[], "").expect(&file);
        assert_eq!(&config.tls.map(|tls| tls.ciphers), expected, "{file}");
    }
}

#[test]
fn restriction_of_tls_that_cannot_be_honoured_is_refused() {
    for (line, expected) in [
        ("tls-protocols \"TLSv1 TLSv1.1\"", "allow TLSv1.2 or TLSv1.3"),
        ("tls-protocols TLSv1.4", "'TLSv1.4' is no version"),
        ("tls-ciphers DHE-RSA-AES256-GCM-SHA384", "no cipher of TLS 1.2"),
        ("tls-ciphersuites TLS_AES_128_CCM_SHA256", "no cipher suite of TLS 1.3"),
        ("tls-ca-cert-dir /etc/ssl/certs", "into the one file"),
        ("tls-auth-clients-user CN", "don't select users"),
    ] {
        let told =
            TestDirectory::new().read(format!("{TLS}{line}").as_bytes(), &[], "").expect_err(line);
        assert!(told.contains(expected), "{line}: {told}");
    }
}

#[test]
fn a_misspelled_rule_ends_the_start() {
    let place = TestDirectory::new();
    let starts = |rule: &str| {
        let line = format!("user app on >x ~* +@all {rule}");
        place.write("users.acl", &line);
        let flags = ["--user", "app", "on", ">x", "~*", "+@all", rule];
        [(&*line, &[][..]), ("aclfile users.acl", &[]), ("", &flags)]
            .map(|(file, flags)| place.read(file.as_bytes(), flags, "").is_ok())
    };
    for rule in [
        "-@dangerus",
        "-flushall,-flushdb",
        "-flushall\0",
        "-config|sett",
        "-select|1",
        "(+@all -flushal)",
        "-json.del,-flushall",
    ] {
        assert_eq!(starts(rule), [false; 3], "{rule}");
    }
    for rule in ["-@dangerous", "-migrate", "-@array", "-hotkeys|start", "+JSON.GET", "+@search"] {
        assert_eq!(starts(rule), [true; 3], "{rule}");
    }
}

#[test]
fn a_slip_in_a_line_ends_the_start() {
    for (file, expected) in [
        ("user ann off\nuser ann on nopass", "line 2: user: the user is defined twice"),
        ("user ann on \"+select|0 +@all\"", "Unknown command"),
        ("user ann \"on nopass\"", "Syntax error"),
        ("user \"ann on nopass\"", "invalid characters"),
        ("timeout 0\0requirepass hush", "zero byte"),
        ("save 60 1 requirepass hush", "Invalid save parameters"),
        ("tcp-backlog 511 requirepass hush", "several values"),
        ("port \"\"", "neither a number"),
        ("bind \"\"", "add one, or a unixsocket"),
    ] {
        let told = TestDirectory::new().read(file.as_bytes(), &[], "").expect_err(file);
        assert!(told.contains(expected) && !told.contains("hush"), "{file}: {told}");
    }
}

#[test]
fn bind_without_an_address_opens_no_port() {
    let tls = "tls-port 7001\ntls-cert-file c\ntls-key-file k\ntls-auth-clients no";
    for bind in ["bind \"\"", "bind", "bind \" \"", "bind -192.0.2.1", "bind *\nbind ''"] {
        for more in ["", tls] {
            let file = format!("{bind}\nunixsocket socket\n{more}");
            let (config, _) = TestDirectory::new().read(file.as_bytes(), &[], "").expect(&file);
            assert!(config.listening.has_no_plain_port && config.tls.is_none(), "{file}");
        }
    }
}

#[test]
fn no_flag_swallows_a_file_or_a_password() {
    let place = TestDirectory::new();
    let starts = |line: &str| place.read(b"", &line.split(' ').collect::<Vec<_>>(), "").is_ok();
    for flags in [
        "--save 60 1",
        "--save",
        "--save \"\"",
        "--appendfsync no",
        "--databases 16",
        "--repl-backlog-size 1mb",
        "--oom-score-adj-values 0 200 800",
        "--shutdown-on-sigterm nosave now",
        "--cluster-config-file nodes.conf",
        "--zone a",
    ] {
        assert!(starts(flags), "{flags}");
        for stray in ["redis.conf", "/etc/redis/6379", "requirepass hush"] {
            assert!(!starts(&format!("{flags} {stray}")), "{flags} {stray}");
        }
    }
    for flag in ["--appendfsync", "--io-threads", "--supervised", "--loadmodule json.so"] {
        assert!(!starts(&format!("{flag} redis.conf")), "{flag}");
    }
}

#[test]
fn a_link_or_the_arguments_of_redis_select_the_verb() {
    for (line, is_selected) in [
        ("/usr/bin/redis-server", true),
        ("valkey-server --dir shell", true),
        ("flotilla --appendonly yes", true),
        ("flotilla /etc/redis.conf", true),
        ("flotilla --port 7002 shell GET k", false),
        ("flotilla --help", false),
        ("flotilla", false),
    ] {
        let words = with_verb(line.split(' ').map(Into::into).collect());
        assert_eq!(words.get(1).is_some_and(|word| word == VERB), is_selected, "{line}");
    }
}
