//! A cluster that speaks TLS only, and who is refused there.

use std::path::PathBuf;
use std::process::Output;

use flotilla_server::Authority;
use tempfile::TempDir;

use crate::support::{PortRange, Process, Wire, flotilla, wait_for};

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

    /// Starts a node with a certificate of this authority.
    fn start(&mut self, node: u16, authority: &str) {
        let port = |node| self.ports.first() + node;
        let nodes: Vec<_> =
            (0..NODES as u16).map(|it| format!("'127.0.0.1:{}'", port(it))).collect();
        let mut command = flotilla();
        command.args(["run", "127.0.0.1", &port(node).to_string()]);
        command.arg(format!("[[{}]]", nodes.join(", ")));
        command.arg("--data").arg(self.path(&format!("data-{node}")));
        command.arg("--tls-only").arg("--tls-ca").arg(self.path("nodes-ca.pem"));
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
