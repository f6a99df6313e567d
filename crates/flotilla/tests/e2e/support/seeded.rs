//! Nodes of `flotilla serve`, each at a place (a port) with a disk (a directory) that a test picks.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use flotilla_cli::login::Login;
use flotilla_server::{Authority, Status, TlsClient};
use tempfile::TempDir;

use super::ailments::{Ailment, Ailments};
use super::{PortRange, Process, SEGMENT_BYTES, Wire, flotilla, status, wait_for};

/// The most places that a test uses.
const PLACES: usize = 8;

/// A cluster that finds itself by seeds.
#[derive(Debug)]
pub(crate) struct Seeded {
    /// By place, from 1.
    processes: BTreeMap<usize, Process>,
    /// The places of the seeds for nodes that are started from now on.
    pub(crate) seeds: Vec<usize>,
    /// The secrets of nodes that are started from now on, a line each.
    pub(crate) secrets: &'static str,
    /// Further flags for them.
    pub(crate) flags: Vec<&'static str>,
    /// The host of all addresses. A cluster trusts a name to stay with its node, and no IP address.
    pub(crate) host: &'static str,
    /// The size of their log segments; `None` is the product's default.
    pub(crate) segment_bytes: Option<&'static str>,

    /// The flags by which verbs log in.
    login: Vec<&'static str>,
    ailments: Option<Ailments>,
    has_zones: bool,
    ports: PortRange,
    directory: TempDir,
}

impl Seeded {
    /// The password of a secured cluster.
    pub(crate) const PASSWORD: &str = "the-first-password";

    /// Three seeds with four shards, none of them started.
    pub(crate) fn blank() -> Self {
        Self {
            processes: BTreeMap::new(),
            seeds: vec![1, 2, 3],
            secrets: "a secret\n",
            flags: vec!["--shards=4", "--founding-delay-ms=100", "--stop-wait=0"],
            host: "localhost",
            segment_bytes: Some(SEGMENT_BYTES),
            login: Vec::new(),
            ailments: None,
            has_zones: false,
            ports: PortRange::claim(PLACES),
            directory: tempfile::tempdir().expect("a directory for the test"),
        }
    }

    /// The same, ready to serve.
    pub(crate) fn start() -> Self {
        let mut cluster = Self::blank();
        (1..=3).for_each(|place| cluster.serve(place, place));
        cluster.wait_until_well();
        cluster
    }

    /// A single seed with one shard and these flags, ready to serve.
    pub(crate) fn start_alone(flags: &[&'static str]) -> Self {
        let mut cluster = Self::blank();
        cluster.seeds = vec![1];
        cluster.flags = [&["--founding-delay-ms=0", "--replicas=1"], flags].concat();
        cluster.serve(1, 1);
        wait_for("the node is ready", || cluster.status(1).ready.then_some(()));
        cluster
    }

    /// Starts the node of a place with flags that only this node gets.
    pub(crate) fn serve_with(&mut self, place: usize, flags: &[&'static str]) {
        let common = self.flags.len();
        self.flags.extend(flags);
        self.serve(place, place);
        self.flags.truncate(common);
    }

    /// A connection to the node at a place, which must listen soon.
    pub(crate) fn wire(&self, place: usize) -> Wire {
        wait_for("the node listens", || Wire::connect(self.port(place)).ok())
    }

    /// Has later nodes ask for a password and take TLS only, also from each other. Verbs read
    /// the file `client-password`. Returns the way to connect, without the password.
    pub(crate) fn secure(&mut self) -> Login {
        let authority = Authority::create(&self.file("ca.pem")).expect("there is room");
        authority.issue(&self.file("node.pem"), &self.file("key.pem")).expect("there is room");
        for name in ["password", "client-password"] {
            std::fs::write(self.file(name), Self::PASSWORD).expect("there is room");
        }
        let flag = |flag, name| &*format!("--{flag}={}", self.file(name).display()).leak();
        let (ca, password) = (flag("tls-ca", "ca.pem"), flag("password-file", "password"));
        let own = [flag("tls-cert", "node.pem"), flag("tls-key", "key.pem"), "--tls-only"];
        self.login = vec![ca, flag("password-file", "client-password")];
        self.flags.extend([ca, password].into_iter().chain(own));
        let mut login = Login::default();
        login.tls = Some(TlsClient::read(&self.file("ca.pem"), None).expect("it was written"));
        login
    }

    /// Starts a node at a place with a disk.
    pub(crate) fn serve(&mut self, place: usize, disk: usize) {
        let seeds: Vec<String> = self.seeds.iter().map(|seed| self.address(*seed)).collect();
        let secrets = self.directory.path().join(format!("secrets-{place}"));
        std::fs::write(&secrets, self.secrets).expect("a file in the test's directory");
        let mut command = flotilla();
        command.args(["serve", "--seeds", &seeds.join(","), "--advertise", &self.address(place)]);
        command
            .args(self.segment_bytes.map(|it| format!("--segment-bytes={it}")))
            .args(&self.flags);
        command.arg("--data").arg(self.disk(disk)).arg("--secret-file").arg(secrets);
        command.args(self.has_zones.then(|| format!("--zone=zone-{place}")));
        if let Some(ailments) = &self.ailments {
            ailments.equip(&mut command, self.port(place));
        }
        let log = self.directory.path().join(format!("log-{place}"));
        self.processes.insert(place, Process::start(command, &log));
    }

    /// Lets a test make the nodes sick that are started at the first places from now on.
    pub(crate) fn prepare_ailments(&mut self, places: usize) {
        let ports: Vec<u16> = (1..=places).map(|place| self.port(place)).collect();
        self.ailments = Some(Ailments::prepare(self.directory.path(), &ports));
    }

    /// Puts each node into a zone of its own, with a round trip of 1 ms to the others.
    pub(crate) fn spread_over_zones(&mut self) {
        self.has_zones = true;
        let ailments = self.ailments.as_mut().expect("they are prepared");
        ailments.set_usual_delay(std::time::Duration::from_micros(500));
    }

    /// Makes the node at a place sick.
    pub(crate) fn sicken(&mut self, place: usize, ailment: Ailment) {
        let (port, process) = (self.port(place), self.processes.get(&place).map(Process::id));
        self.ailments.as_mut().expect("they are prepared").begin(port, process, ailment);
    }

    /// Ends the ailments of all nodes.
    pub(crate) fn cure(&mut self) {
        self.ailments.as_mut().expect("they are prepared").cure();
    }

    /// Ends the node at a place as by kill -9.
    pub(crate) fn kill(&mut self, place: usize) {
        self.processes.remove(&place);
    }

    /// Stops the node at a place in good order.
    pub(crate) fn stop(&mut self, place: usize) {
        assert!(self.process(place).interrupt().success());
        self.kill(place);
    }

    pub(crate) fn process(&mut self, place: usize) -> &mut Process {
        self.processes.get_mut(&place).expect("a node runs there")
    }

    /// Waits until the node at a place has printed a text.
    pub(crate) fn wait_until_it_says(&self, place: usize, text: &str) {
        wait_for(text, || self.processes[&place].printed().contains(text).then_some(()));
    }

    /// Waits until `flotilla status` ends with 0.
    pub(crate) fn wait_until_well(&self) {
        let is_well = || self.verb(&["status"]).output().expect("it starts").status.success();
        wait_for("all is well", || is_well().then_some(()));
    }

    /// A verb that asks any running node.
    pub(crate) fn verb(&self, words: &[&str]) -> Command {
        let at: Vec<String> = self.processes.keys().map(|place| self.address(*place)).collect();
        let mut command = flotilla();
        command.args(words).args(["--at", &at.join(",")]).args(&self.login);
        command
    }

    /// The exit code of such a verb, and all that it prints.
    pub(crate) fn run(&self, words: &[&str]) -> (Option<i32>, String) {
        let output = self.verb(words).output().expect("it starts");
        (
            output.status.code(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into(),
        )
    }

    /// The status of the node at a place, which must answer.
    pub(crate) fn status(&self, place: usize) -> Status {
        wait_for("the node answers", || status(self.port(place)))
    }

    pub(crate) fn port(&self, place: usize) -> u16 {
        self.ports.first() + place as u16 - 1
    }

    pub(crate) fn address(&self, place: usize) -> String {
        format!("{}:{}", self.host, self.port(place))
    }

    /// The places at which nodes were started and not ended.
    pub(crate) fn places(&self) -> Vec<usize> {
        self.processes.keys().copied().collect()
    }

    /// A file in the test's directory.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn disk(&self, disk: usize) -> PathBuf {
        self.directory.path().join(format!("disk-{disk}"))
    }
}

impl Drop for Seeded {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.processes.is_empty() {
            eprintln!("{}", self.run(&["status"]).1);
        }
    }
}
