//! The commands of `docs/rotate.md`, run as they stand while clients keep connecting.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use flotilla_cli::login::Login;
use flotilla_resp::Value;
use flotilla_server::TlsClient;
use tempfile::TempDir;

use crate::support::{PATIENCE, PortRange, Process, flotilla, program, wait_for};

const PAGE: &str = include_str!("../../../../../docs/rotate.md");
const PAGE_ON_TLS: &str = include_str!("../../../../../docs/tls.md");
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
/// The machine of the operator, the archiver and the applications.
const CLIENT: &str = "client";
const LOADED: &str = "loaded the changed";

/// The blocks of shell commands of a page.
fn blocks(page: &str) -> impl Iterator<Item = &str> {
    page.split("```sh\n").skip(1).filter_map(|rest| Some(rest.split_once("```")?.0.trim()))
}

/// A directory for each machine.
struct Machines {
    root: TempDir,
    ports: PortRange,
    /// An application does not read its files while the operator writes them.
    files_of_client: RwLock<()>,
}

impl Machines {
    fn new() -> Self {
        let root = tempfile::tempdir().expect("a directory for the test");
        let machines = Self { root, ports: PortRange::claim(3), files_of_client: RwLock::new(()) };
        for name in NODES.into_iter().chain([CLIENT]) {
            std::fs::create_dir(machines.directory(name)).expect("there is room");
        }
        let mut on_tls = blocks(PAGE_ON_TLS);
        machines.run(CLIENT, on_tls.next().expect("the first block makes a CA"));
        machines.run(CLIENT, "echo first >password; echo first >secret");
        machines.run(CLIENT, "for node in ../node-?; do cp * $node; done");
        let certificate = on_tls.next().expect("the second block makes a certificate");
        for node in NODES {
            machines.run(node, certificate);
        }
        machines
    }

    fn directory(&self, machine: &str) -> PathBuf {
        self.root.path().join(machine)
    }

    fn address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.ports.first() + node as u16)
    }

    fn addresses(&self) -> String {
        [0, 1, 2].map(|node| self.address(node)).join(",")
    }

    /// Gives a command the directory of a machine, and the means to log in from there.
    fn on(&self, machine: &str, mut command: Command) -> Command {
        command.current_dir(self.directory(machine)).env("FLOTILLA_AT", self.addresses());
        command.envs([("FLOTILLA_TLS_CA", "nodes-ca.pem"), ("FLOTILLA_PASSWORD_FILE", "password")]);
        command
    }

    fn run(&self, machine: &str, commands: &str) {
        let _writing = (machine == CLIENT).then(|| self.files_of_client.write());
        let commands = commands.replace("db1:7000", &self.address(0));
        let mut shell = self.on(machine, Command::new("sh"));
        shell.args(["-ec", &format!("flotilla() {{ \"$0\" \"$@\"; }}\n{commands}"), program()]);
        let output = shell.output().expect("there is a shell");
        assert!(output.status.success(), "{commands}: {output:?}");
    }

    fn start_node(&self, node: usize) -> Process {
        let mut command = flotilla();
        command.current_dir(self.directory(NODES[node]));
        command.args(["serve", "--seeds", &self.addresses(), "--advertise", &self.address(node)]);
        let flags = "--founding-delay-ms=100 --secret-file=secret --password-file=password \
            --tls-cert=node.pem --tls-key=node-key.pem --tls-ca=nodes-ca.pem --tls-only";
        command.args(flags.split(' '));
        Process::start(command, &self.directory(NODES[node]).join("log"))
    }

    /// The login of an application that starts now.
    fn login(&self) -> Login {
        let _reading = self.files_of_client.read();
        login_with(&self.directory(CLIENT), "password", "nodes-ca.pem")
    }
}

/// A login that keeps the password which a file has now.
fn login_with(directory: &Path, password: &str, authorities: &str) -> Login {
    let password = std::fs::read_to_string(directory.join(password)).expect("the file exists");
    let mut login = Login::of_server("", password.trim(), None).expect("no file is read");
    login.tls = Some(TlsClient::read(&directory.join(authorities), None).expect("it has a CA"));
    login
}

/// Increments a counter on one lasting connection and on ever new ones. Any error fails the test.
fn increment(machines: &Machines, node: usize, ends: &AtomicBool, count: &AtomicU64) {
    let connect = || machines.login().connect(&machines.address(node), PATIENCE).expect("a login");
    let mut lasting = connect();
    while !ends.load(Ordering::Relaxed) {
        for client in [&mut lasting, &mut connect()] {
            let reply = client.command(&[b"INCR", b"counter"]).expect("the node answers");
            assert!(matches!(reply, Value::Integer(_)), "{reply:?}");
            count.fetch_add(1, Ordering::Relaxed);
        }
        thread::sleep(Duration::from_millis(20));
    }
}

/// Runs each block of the page where its comment says, and waits as the page says.
fn follow_page(machines: &Machines, nodes: &mut [Process; 3]) {
    let mut all = blocks(PAGE);
    let wait = all.next().expect("the first block waits");
    for block in all {
        let place = block.lines().next().expect("a block begins with a comment");
        if place == "# once" {
            machines.run(CLIENT, block);
            machines.run(CLIENT, "for node in ../node-?; do cp new-* $node; done");
        } else if place.ends_with("client") {
            machines.run(CLIENT, block);
        } else {
            assert!(place.ends_with("each node"), "{place}");
        }
        if !place.contains("each node") {
            continue;
        }
        for (node, process) in nodes.iter().enumerate() {
            let before = process.printed().matches(LOADED).count();
            machines.run(NODES[node], block);
            wait_for(block, || (process.printed().matches(LOADED).count() > before).then_some(()));
        }
        // New links must work after each step. The last node has no applications.
        assert!(nodes[2].interrupt().success());
        nodes[2] = machines.start_node(2);
        machines.run(CLIENT, wait);
    }
}

#[test]
#[ignore = "slow"]
fn page_rotates_all_four_under_load_without_an_error() {
    let machines = Machines::new();
    machines.run(CLIENT, "cp nodes-ca.pem old-ca.pem");
    let mut nodes = [0, 1, 2].map(|node| machines.start_node(node));
    machines.run(CLIENT, "flotilla status --wait 60");
    let mut archiver = machines.on(CLIENT, flotilla());
    archiver.args(["backup", "--follow", "--to=archive", "--spool=spool"]);
    let mut archiver = Process::start(archiver, &machines.directory(CLIENT).join("log"));

    let ends = AtomicBool::new(false);
    let count = AtomicU64::new(0);
    thread::scope(|scope| {
        for node in [0, 1] {
            let (machines, ends, count) = (&machines, &ends, &count);
            scope.spawn(move || increment(machines, node, ends, count));
        }
        let followed = scope.spawn(|| follow_page(&machines, &mut nodes)).join();
        ends.store(true, Ordering::Relaxed);
        followed.expect("each step has worked");
    });

    // The archiver's stream ends with its node, whichever that is.
    for (node, process) in nodes.iter_mut().enumerate() {
        assert!(!process.printed().contains("keeping the former"), "{}", process.printed());
        assert!(process.interrupt().success());
        *process = machines.start_node(node);
        machines.run(CLIENT, "flotilla status --wait 60");
    }
    machines.run(CLIENT, "flotilla status --check archive --wait 60");
    assert!(!archiver.has_ended() && archiver.printed().contains(LOADED));
    let expected = format!("test \"$(flotilla shell GET counter)\" = {}", count.into_inner());
    machines.run(CLIENT, &expected);
    for (password, authorities, error) in
        [("old-password", "nodes-ca.pem", "WRONGPASS"), ("password", "old-ca.pem", "UnknownIssuer")]
    {
        let old = login_with(&machines.directory(CLIENT), password, authorities);
        let refusal = old.connect(&machines.addresses(), PATIENCE).expect_err("it is revoked");
        assert!(format!("{refusal:#}").contains(error), "{refusal:#}");
    }
}
