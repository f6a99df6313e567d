//! A node without a password, and the clients of another machine.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use flotilla_shard::OLDEST_SERVED_LEVEL;

use crate::support::{Cluster, Network, PATIENCE, wait_for};

/// An address of the test's namespace. To a node, a client there is on another machine.
const OTHER: &str = "192.0.2.1";
const HTTP: u16 = 20_000;

/// Runs a test with a node that is not started yet, and that listens on all addresses.
fn with_node(name: &str, test: impl FnOnce(Cluster) + Send) {
    let network = Network::new(name);
    network.ask("ip", &["address", "add", OTHER, "dev", "lo"]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            network.enter();
            test(Cluster::of_one(&["--bind=0.0.0.0"]));
        });
    });
}

/// A connection from the other machine.
struct Remote(BufReader<TcpStream>);

impl Remote {
    /// Connects to the port at this distance from the node's plain port.
    fn new(node: &Cluster, offset: u16) -> Self {
        let port = node.port(1) + offset;
        let socket = wait_for("the node listens", || TcpStream::connect((OTHER, port)).ok());
        socket.set_read_timeout(Some(PATIENCE)).expect("it is a timeout");
        Self(BufReader::new(socket))
    }

    /// The first line of the reply; empty if the node has closed the connection.
    fn ask(&mut self, request: &str) -> String {
        let mut line = String::new();
        let sent = self.0.get_mut().write_all(format!("{request}\r\n").as_bytes());
        let _ = sent.and_then(|()| self.0.read_line(&mut line));
        line.trim_end().to_owned()
    }

    /// The status line for `/metrics`. The connection can take another request afterwards.
    fn ask_for_metrics(&mut self) -> String {
        let status = self.ask("HEAD /metrics HTTP/1.1\r\nHost: a\r\n");
        (&mut self.0).lines().map_while(Result::ok).find(String::is_empty);
        status
    }
}

fn ping(node: &Cluster) -> String {
    Remote::new(node, 0).ask("PING")
}

fn http_code(node: &Cluster, request: &str) -> String {
    let line = Remote::new(node, HTTP).ask(&format!("{request} HTTP/1.1\r\nHost: a\r\n"));
    line.split(' ').nth(1).unwrap_or_default().to_owned()
}

/// Checks that the other machine gets only the health checks.
fn assert_protected(node: &Cluster) {
    for offset in [0, 1_000, 2_000] {
        let reply = Remote::new(node, offset).ask("PING");
        assert!(reply.starts_with("-DENIED"), "port + {offset}: {reply}");
    }
    for path in ["/", "/page.json", "/status.json", "/metrics"] {
        assert_eq!(http_code(node, &format!("GET {path}")), "403", "{path}");
    }
    for path in ["0/0/0", "1/0/0", "pause/1", "cut/1"] {
        assert_eq!(http_code(node, &format!("POST /backup/{path}")), "403", "{path}");
    }
    assert_eq!(http_code(node, "GET /healthz"), "200");
    wait_for("the node is ready", || (http_code(node, "GET /readyz") == "200").then_some(()));
}

#[test]
#[ignore = "needs ip, and network namespaces"]
fn in_namespaces_other_machines_are_refused_whenever_there_is_no_password() {
    with_node("protected", |mut node| {
        node.start_all();
        assert_protected(&node);
        let mut local = node.wire(1);
        assert_eq!(local.say("CONFIG SET protected-mode no"), "OK");
        assert_eq!(ping(&node), "+PONG");
        let mut scraper = Remote::new(&node, HTTP);
        assert_eq!(scraper.ask_for_metrics(), "HTTP/1.1 200 OK");
        assert_eq!(local.say("CONFIG SET protected-mode yes"), "OK");
        assert_eq!(scraper.ask_for_metrics(), "HTTP/1.1 403 Forbidden");
        assert_protected(&node);

        assert_eq!(local.say("CONFIG SET requirepass hush"), "OK");
        let mut stranger = Remote::new(&node, 0);
        assert!(stranger.ask("DBSIZE").starts_with("-NOAUTH"));
        let mut owner = Remote::new(&node, 0);
        assert_eq!(owner.ask("AUTH hush"), "+OK");
        assert_eq!(owner.ask("ACL SETUSER default nopass"), "+OK");
        assert_protected(&node);
        assert_eq!(stranger.ask("DBSIZE"), "");
        assert_eq!(owner.ask("DBSIZE"), ":0");

        node.stop(1);
        node.start_all();
        assert_protected(&node);
    });
}

/// Starts the node as a release that served all machines, runs a command, and stops the node.
fn run_earlier_release(node: &mut Cluster, command: &str) {
    let level = format!("--known-level={OLDEST_SERVED_LEVEL}");
    node.start_node_with(1, &[level.leak(), "--protected-mode=no"]);
    node.wait_until_ready();
    assert_eq!(node.wire(1).say(command), "OK");
    node.stop(1);
}

fn assert_start_is_refused(node: &mut Cluster, flags: &[&'static str]) {
    node.start_node_with(1, flags);
    assert_eq!(node.process(1).wait().code(), Some(1));
    let printed = node.process(1).printed();
    assert!(printed.trim_end().ends_with("give the cluster a password"), "{printed}");
}

#[test]
#[ignore = "needs ip, and network namespaces"]
fn in_namespaces_an_upgraded_node_starts_only_if_it_keeps_its_clients_or_is_told() {
    with_node("upgraded", |mut node| {
        std::fs::write(node.file("password"), "hush").expect("there is room");
        let password = &*format!("--password-file={}", node.file("password").display()).leak();
        run_earlier_release(&mut node, "SET kept 1");
        assert_start_is_refused(&mut node, &[]);
        for (flag, reply) in [
            ("--protected-mode=no", "+PONG"),
            ("--protected-mode=yes", "-DENIED"),
            (password, "-NOAUTH"),
        ] {
            node.start_node_with(1, &[flag]);
            wait_for(flag, || ping(&node).starts_with(reply).then_some(()));
            node.stop(1);
        }

        // The stored user counts, whatever the flags say.
        run_earlier_release(&mut node, "ACL SETUSER default nopass +@all -debug");
        assert_start_is_refused(&mut node, &[password]);
        run_earlier_release(&mut node, "CONFIG SET requirepass stored");
        node.start_node(1);
        wait_for("the stored password counts", || {
            let reply = Remote::new(&node, 0).ask("AUTH stored");
            assert!(!reply.starts_with("-DENIED"), "{reply}");
            (reply == "+OK").then_some(())
        });
    });
}
