//! A cluster with a password: who gets nothing without it, and how the verbs give it.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Output;
use std::time::{Duration, Instant};

use flotilla_resp::Value;

use crate::support::{PortRange, Process, Wire, flotilla, wait_for};

const PASSWORD: &str = "a long secret";
/// The rules that a user needs for a backup.
const BACKUP_RULES: &str =
    "+flotilla|status +dump %R~* +function|list +function|dump +psync +acl|list +client|pause";

/// One node whose user `default` has a password.
struct Locked {
    ports: PortRange,
    directory: tempfile::TempDir,
    process: Option<Process>,
}

impl Locked {
    fn start() -> Self {
        let ports = PortRange::claim(1);
        let directory = tempfile::tempdir().expect("a directory for the test");
        std::fs::write(directory.path().join("password"), format!("{PASSWORD}\n"))
            .expect("a file in the test's directory");
        let mut locked = Self { ports, directory, process: None };
        let (port, mut command) = (locked.ports.first(), flotilla());
        command.args(["run", "127.0.0.1", &port.to_string(), &format!("[['127.0.0.1:{port}']]")]);
        command.arg("--password-file").arg(locked.path("password"));
        command.arg("--data").arg(locked.path("data"));
        locked.process = Some(Process::start(command, &locked.path("log")));
        wait_for("the node is ready", || {
            let (code, _) = locked.run("status", &["--password-file", "password"]);
            (code == Some(0)).then_some(())
        });
        locked
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.directory.path().join(name)
    }

    /// Exit code and output of a verb, run in the test's directory.
    fn run(&self, verb: &str, args: &[&str]) -> (Option<i32>, String) {
        let mut command = flotilla();
        command.arg(verb).args(["--at", &format!("127.0.0.1:{}", self.ports.first())]);
        let Output { status, stdout, stderr } =
            command.args(args).current_dir(self.directory.path()).output().expect("it starts");
        (status.code(), String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned())
    }

    /// Creates a user who needs no password.
    fn add_user(&self, name: &str, rules: &str) {
        let rules: Vec<_> = rules.split(' ').collect();
        let start = ["--password-file", "password", "--", "ACL", "SETUSER", name, "on", "nopass"];
        let (code, text) = self.run("shell", &[&start[..], &rules].concat());
        assert!(code == Some(0) && text.contains("OK"), "{text}");
    }

    /// The first line of an answer by HTTP.
    fn http(&self, request: &str, header: &str) -> String {
        let mut stream =
            TcpStream::connect(("127.0.0.1", self.ports.first() + 20_000)).expect("it listens");
        let request = format!("{request} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{header}\r\n");
        stream.write_all(request.as_bytes()).expect("it is taken");
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).expect("it ends");
        String::from_utf8_lossy(&answer).lines().next().unwrap_or_default().to_owned()
    }
}

#[test]
fn without_the_password_nothing_is_given() {
    let locked = Locked::start();
    let mut wire = Wire::connect(locked.ports.first()).expect("it listens");
    for words in [&[&b"GET"[..], b"a"][..], &[b"FLOTILLA", b"STATUS"], &[b"CONFIG", b"GET", b"*"]] {
        let refused = Value::Error("NOAUTH Authentication required.".to_owned());
        assert_eq!(wire.ask(words).expect("an answer"), refused);
    }
    let (code, text) = locked.run("status", &[]);
    assert!(code == Some(1) && text.contains("requires a password: use"), "{text}");
    let (code, text) = locked.run("shell", &["GET", "a"]);
    assert!(code == Some(1) && text.contains("NOAUTH"), "{text}");
    for (request, header, expected) in [
        ("GET /status.json", "", "401"),
        ("GET /status.json", "Authorization: Basic ZGVmYXVsdDpndWVzcw==\r\n", "401"),
        ("GET /metrics", "", "401"),
        ("POST /backup/0/0/0", "", "401"),
        ("GET /healthz", "", "200"),
    ] {
        let line = locked.http(request, header);
        assert!(line.contains(expected), "{request}: {line}");
    }
    // It is told a moment later that the node is.
    wait_for("health checks say ready", || {
        locked.http("GET /readyz", "").contains("200").then_some(())
    });
}

#[test]
fn verbs_give_a_password_and_a_user() {
    let locked = Locked::start();
    let login = ["--password-file", "password"];
    let with = |args: &[&'static str]| [&login[..], args].concat();
    for (verb, args, expected) in [
        ("shell", with(&["SET", "a", "1"]), "OK"),
        ("where", with(&["a"]), "a"),
        ("plan", with(&[]), "shard"),
        ("top", with(&["slow"]), "nodes 1"),
        ("backup", with(&["--to", "copy"]), ""),
        ("shell", with(&["FLUSHALL"]), "OK"),
        ("restore", with(&["--from", "copy"]), ""),
        ("shell", with(&["GET", "a"]), "1"),
        ("shell", with(&["ACL", "SETUSER", "ann", "on", ">other", "~a", "+get"]), "OK"),
    ] {
        let (code, text) = locked.run(verb, &args);
        assert!(code == Some(0) && text.contains(expected), "{verb} {args:?}: {text}");
    }
    std::fs::write(locked.path("other"), "other").expect("a file in the test's directory");
    let ann = ["--user", "ann", "--password-file", "other"];
    assert_eq!(locked.run("shell", &[&ann[..], &["GET", "a"]].concat()), (Some(0), "1\n".into()));
    let (code, text) = locked.run("status", &ann);
    assert!(code == Some(1) && text.contains("denied FLOTILLA STATUS: NOPERM"), "{text}");
    let (code, text) = locked.run("status", &["--password-file", "other"]);
    assert!(code == Some(1) && text.contains("WRONGPASS"), "{text}");
    let (code, text) = locked.run("backup", &[&ann[..], &["--to", "second"]].concat());
    assert!(code == Some(1) && !Path::new(&locked.path("second/shard-0")).exists(), "{text}");

    let printed = locked.process.as_ref().expect("it was started").printed();
    assert!(!printed.is_empty() && !printed.contains(PASSWORD), "{printed}");
}

#[test]
fn a_backup_without_the_permissions_stops_at_once() {
    let locked = Locked::start();
    for (user, rule, refusal) in [
        ("ann", "-function", "FUNCTION LIST: NOPERM"),
        ("bob", "-dump", "(403)"),
        ("cem", "-acl", "ACL LIST: NOPERM"),
    ] {
        locked.add_user(user, &format!("{BACKUP_RULES} {rule}"));
        let began = Instant::now();
        let (code, text) = locked.run("backup", &["--user", user, "--to", user]);
        assert!(code == Some(1) && text.contains(refusal), "{text}");
        assert!(text.contains(BACKUP_RULES) && !text.contains("keys at"), "{text}");
        assert!(began.elapsed() < Duration::from_secs(30), "a refusal is not retried");
    }
    locked.add_user("eve", BACKUP_RULES);
    let library = "#!lua name=a\nredis.register_function('f', function() return 1 end)";
    let load = ["--password-file", "password", "FUNCTION", "LOAD", library];
    assert_eq!(locked.run("shell", &load).0, Some(0));
    let (code, text) = locked.run("backup", &["--user", "eve", "--to", "eve"]);
    assert_eq!(code, Some(0), "{text}");
}

#[test]
fn routes_of_backups_need_the_permissions_of_their_commands() {
    const ANN: &str = "Authorization: Basic YW5uOng=\r\n";
    let locked = Locked::start();
    let codes = |header: &str| {
        ["1/0/0", "0/0/0", "pause/1"].map(|path| {
            wait_for("the former copy has ended", || {
                let line = locked.http(&format!("POST /backup/{path}"), header);
                line.split(' ').nth(1)?.parse::<u16>().ok().filter(|code| *code != 409)
            })
        })
    };
    for (added_rules, expected) in [
        ("+@read ~*", [403, 403, 403]),
        ("+psync", [200, 403, 403]),
        ("+acl|list", [200, 200, 403]),
        ("+client|pause", [200, 200, 200]),
    ] {
        locked.add_user("ann", added_rules);
        assert_eq!(codes(ANN), expected, "{added_rules}");
    }
    assert_eq!(codes(&format!("{ANN}Origin: http://page.example\r\n")), [403; 3]);
}

#[test]
fn bench_logs_in_and_says_what_its_user_may_not_ask() {
    let locked = Locked::start();
    let bench = |login: &[&str]| {
        let load = ["--keys", "100", "--connections", "2", "--warmup", "0.1", "--seconds", "0.2"];
        let (code, text) = locked.run("bench", &[login, &load, &["--json"]].concat());
        assert_eq!(code, Some(0), "{text}");
        assert_eq!(text.matches(r#""errors": 0"#).count(), 2, "{text}");
        text
    };
    let text = bench(&["--password-file", "password"]);
    assert!(text.contains(r#""system": "flotilla "#), "{text}");
    locked.add_user("ann", "~* +@all -@dangerous");
    let text = bench(&["--user", "ann"]);
    assert!(text.contains("refuses INFO") && !text.contains("does not log"), "{text}");
}
