//! A cluster that speaks TLS only, and who is refused there; the switch to TLS, and back.

use std::io::{Read as _, Write as _};
use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use flotilla_server::Authority;
use tempfile::TempDir;

use crate::support::{Cluster, PREFACE, PortRange, Process, Wire, flotilla, socket, wait_for};

const NODES: usize = 3;

/// Nodes with one shard, each with a certificate.
struct Covered {
    ports: PortRange,
    directory: TempDir,
    processes: Vec<Process>,
}

impl Covered {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let covered = Self { ports: PortRange::claim(NODES), directory, processes: Vec::new() };
        for authority in ["nodes", "others"] {
            let made = Authority::create(&covered.path(&format!("{authority}-ca.pem")));
            let (certificate, key) = (format!("{authority}.pem"), format!("{authority}-key.pem"));
            made.and_then(|it| it.issue(&covered.path(&certificate), &covered.path(&key)))
                .expect("certificates are made");
        }
        covered
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts a node with this authority and its certificate.
    fn start(&mut self, node: u16, authority: &str) {
        let port = |node| self.ports.first() + node;
        let nodes: Vec<_> =
            (0..NODES as u16).map(|it| format!("'127.0.0.1:{}'", port(it))).collect();
        let mut command = flotilla();
        command.args(["run", "127.0.0.1", &port(node).to_string()]);
        command.arg(format!("[[{}]]", nodes.join(", ")));
        command.arg("--data").arg(self.path(&format!("data-{node}")));
        command.arg("--tls-only").arg("--tls-ca").arg(self.path(&format!("{authority}-ca.pem")));
        command.arg("--tls-clients-ca").arg(self.path("others-ca.pem"));
        command.arg("--tls-cert").arg(self.path(&format!("{authority}.pem")));
        command.arg("--tls-key").arg(self.path(&format!("{authority}-key.pem")));
        let log = self.path(&format!("log-{node}"));
        self.processes.push(Process::start(command, &log));
    }

    /// Exit code and output of a verb.
    fn run(&self, verb: &str, flags: &[&str], args: &[&str]) -> (Option<i32>, String) {
        let mut command = flotilla();
        command.arg(verb).args(["--at", &format!("127.0.0.1:{}", self.ports.first())]);
        command.args(flags).args(args).current_dir(self.directory.path());
        let Output { status, stdout, stderr } = command.output().expect("it starts");
        (status.code(), String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned())
    }

    fn log(&self, node: u16) -> String {
        std::fs::read_to_string(self.path(&format!("log-{node}"))).unwrap_or_default()
    }
}

/// The TLS arguments of a client that may connect.
const KNOWN: [&str; 6] =
    ["--tls-ca", "nodes-ca.pem", "--tls-cert", "others.pem", "--tls-key", "others-key.pem"];

#[test]
fn nodes_and_clients_need_certificates_where_that_is_asked() {
    let mut covered = Covered::new();
    covered.start(0, "nodes");
    covered.start(1, "nodes");
    covered.start(2, "others");
    wait_for("a node of another authority is refused", || {
        covered.log(0).contains("UnknownIssuer").then_some(())
    });
    let (code, _) = covered.run("status", &KNOWN, &[]);
    assert_eq!(code, Some(1), "the cluster is not founded without its third node");
    drop(covered.processes.pop());
    covered.start(2, "nodes");
    wait_for("the cluster is well", || {
        (covered.run("status", &KNOWN, &[]).0 == Some(0)).then_some(())
    });
    assert_eq!(covered.run("shell", &KNOWN, &["SET", "a", "1"]), (Some(0), "OK\n".to_owned()));

    let (code, text) = covered.run("shell", &[], &["GET", "a"]);
    assert!(code == Some(1) && text.contains("TLS connections only"), "{text}");
    let (code, text) = covered.run("shell", &KNOWN[..2], &["GET", "a"]);
    assert!(code == Some(1) && text.contains("CertificateRequired"), "{text}");
    let load = ["--json", "--keys", "10", "--connections", "1", "--warmup", "0", "--requests", "9"];
    let (code, text) = covered.run("bench", &KNOWN, &load);
    assert!(code == Some(0) && text.contains(r#""system": "flotilla "#), "{text}");

    let (code, text) = covered.run("shell", &["--tls-ca", "others-ca.pem"], &["GET", "a"]);
    assert!(code == Some(1) && text.contains("UnknownIssuer"), "{text}");

    let (code, text) = covered.run("backup", &KNOWN, &["--to", "copy"]);
    assert_eq!(code, Some(0), "by HTTP too: {text}");
    let mut plain = Wire::connect(covered.ports.first()).expect("it listens");
    assert!(plain.ask(&[b"GET", b"a"]).is_ok_and(|it| it.as_error().is_some()));
}

/// Whether a node answers the start of a link without TLS with a refusal.
fn refuses_plain_links(nodes: &Cluster, place: usize) -> bool {
    wait_for("the node answers", || nodes.report(place));
    let mut link = socket(nodes.port(place));
    link.set_read_timeout(Some(Duration::from_millis(500))).expect("it is a timeout");
    link.write_all(PREFACE).expect("the socket is open");
    let mut reply = String::new();
    // A node that accepts the link waits for more.
    let _ = link.read_to_string(&mut reply);
    reply.contains("need TLS")
}

/// Waits until the rows of the nodes in `status` end with these texts.
fn wait_for_links(nodes: &Cluster, links: [&str; NODES]) {
    wait_for(&format!("the links are {links:?}"), || {
        let (_, text) = nodes.run(&["status"]);
        let rows = text.lines().skip_while(|line| !line.starts_with(" node ")).skip(1);
        let ends = rows.take(NODES).map(|row| row.trim_end().rsplit("  ").next());
        ends.eq(links.map(Some)).then_some(())
    });
}

#[test]
fn plain_links_end_once_all_nodes_have_tls_and_return_only_on_request() {
    let mut nodes = Cluster::of_serve();
    nodes.set_flag("--shards", 1);
    nodes.start_all();
    let authority = Authority::create(&nodes.file("ca.pem")).expect("there is room");
    authority.issue(&nodes.file("node.pem"), &nodes.file("key.pem")).expect("there is room");
    let tls = [("ca", "ca.pem"), ("cert", "node.pem"), ("key", "key.pem")]
        .map(|(flag, name)| &*format!("--tls-{flag}={}", nodes.file(name).display()).leak());
    let restart = |nodes: &mut Cluster, place, flag| {
        nodes.kill(place);
        nodes.start_node_with(place, &[&tls[..], &[flag]].concat());
    };

    restart(&mut nodes, 1, "--allow-plain-links");
    restart(&mut nodes, 2, "--allow-plain-links");
    nodes.wait_until_well();
    assert!(!refuses_plain_links(&nodes, 1));
    restart(&mut nodes, 3, "--allow-plain-links");
    for place in 1..=NODES {
        wait_for("plain links end", || refuses_plain_links(&nodes, place).then_some(()));
    }
    wait_for_links(&nodes, ["TLS"; NODES]);

    nodes.kill(3);
    restart(&mut nodes, 1, "--allow-plain-links");
    assert!(refuses_plain_links(&nodes, 1), "a restart opens nothing, even while a node is down");

    restart(&mut nodes, 1, "--keep-plain-links");
    restart(&mut nodes, 2, "--keep-plain-links");
    nodes.start_node(3);
    wait_for_links(&nodes, ["TLS to 2; plain to 3", "TLS to 1; plain to 3", "plain"]);
}
