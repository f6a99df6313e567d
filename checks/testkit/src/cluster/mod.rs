//! A cluster of real processes, for one test or measurement.
//!
//! A constructor chooses the verb that starts the nodes ([`launch`]). The public fields then apply
//! to each node that starts later. A node's *place* counts from 1, and gives its port and its usual
//! data directory. Dropping the cluster kills all processes and deletes their data.
//!
//! Nodes run with the product's defaults, except for a few flags that save time and disk space:
//! [`SEGMENT_BYTES`], and those of [`Cluster::of_serve`].

mod launch;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use crate::ailments::{Ailment, Ailments};
use crate::{PortRange, Process, Wire, program, wait_for};
use launch::Launch;

/// Small segments: a test writes little.
pub const SEGMENT_BYTES: &str = "4194304";
/// The most places that a cluster uses.
const PLACES_MAX: usize = 20;

/// The nodes of one cluster.
#[derive(Debug)]
pub struct Cluster {
    /// The binary of nodes and verbs.
    pub program: String,
    /// The places of the founders.
    pub seeds: Vec<usize>,
    /// The secrets of `serve`, a line each.
    pub secrets: &'static str,
    /// Further flags of the nodes.
    pub flags: Vec<&'static str>,
    /// The flags by which verbs log in.
    pub login: Vec<&'static str>,
    /// The host of all addresses. A cluster trusts a name to stay with its node, and no IP address.
    pub host: &'static str,
    /// The size of log segments; `None` is the product's default.
    pub segment_bytes: Option<&'static str>,
    /// The most descriptors that a node may have.
    pub descriptors_max: Option<u64>,
    /// The most address space that a node may have, bytes.
    pub address_space_max: Option<u64>,

    launch: Launch,
    /// By place. The nodes of `up` are not listed, since they are that process's children.
    processes: BTreeMap<usize, Process>,
    up: Option<Process>,
    ailments: Option<Ailments>,
    has_zones: bool,
    ports: PortRange,
    directory: TempDir,
}

impl Cluster {
    fn new(launch: Launch, nodes: usize) -> Self {
        Self {
            program: program().to_owned(),
            seeds: (1..=nodes).collect(),
            secrets: "a secret\n",
            flags: Vec::new(),
            login: Vec::new(),
            host: "127.0.0.1",
            segment_bytes: Some(SEGMENT_BYTES),
            descriptors_max: None,
            address_space_max: None,
            launch,
            processes: BTreeMap::new(),
            up: None,
            ailments: None,
            has_zones: false,
            ports: PortRange::claim(PLACES_MAX),
            directory: directory_in(&std::env::temp_dir()),
        }
    }

    /// For a test that waits until a certain node leads. On a busy machine, that node would
    /// otherwise count as slow, and give up its leaderships for minutes.
    pub fn keeping_slow_leaders(mut self) -> Self {
        self.flags.push("--keep-slow-leaders");
        self
    }

    /// Starts all founders, and waits until they serve.
    pub fn start(mut self) -> Self {
        self.start_all();
        self
    }

    /// The same in place, also for a cluster whose processes have ended.
    pub fn start_all(&mut self) {
        if matches!(self.launch, Launch::Up { .. }) {
            return self.start_up();
        }
        for place in self.seeds.clone() {
            self.start_node(place);
        }
        if self.launch == Launch::Serve && self.seeds.len() > 1 {
            self.wait_until_well();
        } else {
            self.wait_until_ready();
        }
    }

    fn start_up(&mut self) {
        const BANNER: &str = "Ctrl-C stops";
        let earlier = self.up.take().map_or(0, |up| up.printed().matches(BANNER).count());
        let up = Process::start(self.command(1, &self.data_root()), &self.file("log-of-up"));
        wait_for("the cluster is ready", || {
            (up.printed().matches(BANNER).count() > earlier).then_some(())
        });
        self.up = Some(up);
    }

    /// Starts the node of a place, without waiting for it.
    pub fn start_node(&mut self, place: usize) {
        self.start_node_on(place, place);
    }

    /// The same, with flags that only this node gets.
    pub fn start_node_with(&mut self, place: usize, flags: &[&'static str]) {
        let common = self.flags.len();
        self.flags.extend(flags);
        self.start_node(place);
        self.flags.truncate(common);
    }

    /// The same, with the data directory of another place.
    pub fn start_node_on(&mut self, place: usize, disk: usize) {
        assert!(!matches!(self.launch, Launch::Up { .. }), "`up` starts its nodes itself");
        let command = self.command(place, &self.data(disk));
        let log = self.file(&format!("log-{place}"));
        self.processes.insert(place, Process::start(command, &log));
    }

    /// Ends a node as by kill -9.
    pub fn kill(&mut self, place: usize) {
        self.processes.remove(&place);
    }

    /// Stops a node in good order.
    pub fn stop(&mut self, place: usize) {
        assert!(self.process(place).interrupt().success());
        self.kill(place);
    }

    /// Gives later nodes `flag=value`, in place of an earlier value.
    pub fn set_flag(&mut self, flag: &str, value: impl std::fmt::Display) {
        self.flags.retain(|earlier| earlier.split('=').next() != Some(flag));
        self.flags.push(format!("{flag}={value}").leak());
    }

    /// Keeps the files of a cluster that has not started on the file system of `parent`.
    pub fn store_in(&mut self, parent: &Path) {
        self.directory = directory_in(parent);
    }

    /// Lets a test make the nodes sick that are started at the first places from now on.
    pub fn prepare_ailments(&mut self, places: usize) {
        let ports: Vec<u16> = (1..=places).map(|place| self.port(place)).collect();
        self.ailments = Some(Ailments::prepare(self.directory.path(), &ports));
    }

    /// Puts each node into a zone of its own, with a round trip of 1 ms to the others.
    pub fn spread_over_zones(&mut self) {
        self.has_zones = true;
        let ailments = self.ailments.as_mut().expect("they are prepared");
        ailments.set_usual_delay(Duration::from_micros(500));
    }

    /// Makes a node sick.
    pub fn sicken(&mut self, place: usize, ailment: Ailment) {
        let port = self.port(place);
        let process = self.processes.get(&place).map(Process::id);
        self.ailments.as_mut().expect("they are prepared").begin(port, process, ailment);
    }

    /// Ends the ailments of all nodes.
    pub fn cure(&mut self) {
        self.ailments.as_mut().expect("they are prepared").cure();
    }

    /// The process of a running node.
    pub fn process(&mut self, place: usize) -> &mut Process {
        self.processes.get_mut(&place).expect("a node runs there")
    }

    /// The process of `flotilla up`, whose children are the nodes.
    pub fn parent(&mut self) -> &mut Process {
        self.up.as_mut().expect("`up` was started")
    }

    /// The process id of a running node.
    pub fn process_id(&self, place: usize) -> u32 {
        match self.processes.get(&place) {
            Some(process) => process.id(),
            None => wait_for("the node answers", || self.report(place)?["process"].as_u64()) as u32,
        }
    }

    /// Waits until every running node can serve.
    pub fn wait_until_ready(&self) {
        for place in self.running() {
            wait_for(&format!("node {place} is ready"), || {
                self.report(place).filter(|status| status["ready"] == true)
            });
        }
    }

    /// Waits until `flotilla status` ends with 0.
    pub fn wait_until_well(&self) {
        wait_for("all is well", || (self.run(&["status"]).0 == Some(0)).then_some(()));
    }

    /// Waits until a node has printed a text.
    pub fn wait_until_it_says(&self, place: usize, text: &str) {
        wait_for(text, || self.processes[&place].printed().contains(text).then_some(()));
    }

    /// Waits until a running node says that it leads a shard, and returns that node's place.
    pub fn leader(&self, shard: u32) -> usize {
        let leads = |place: &usize| {
            let status = self.report(*place).unwrap_or_default();
            let mut replicas = status["replicas"].as_array().into_iter().flatten();
            replicas.any(|replica| replica["shard"] == shard && replica["role"] == "leader")
        };
        wait_for("a leader", || self.running().into_iter().find(leads))
    }

    /// A node's reply to `FLOTILLA STATUS`, or `None` if the node does not answer.
    pub fn report(&self, place: usize) -> Option<Value> {
        if self.login.is_empty() {
            let reply =
                Wire::connect(self.port(place)).ok()?.ask(&[b"FLOTILLA", b"STATUS"]).ok()?;
            return serde_json::from_slice(reply.as_bytes()?).ok();
        }
        // The shell knows TLS and passwords.
        let mut shell = Command::new(&self.program);
        shell.args(["shell", "--at", &self.address(place)]).args(&self.login);
        let output = shell.args(["FLOTILLA", "STATUS"]).output().expect("it starts");
        serde_json::from_slice(&output.stdout).ok()
    }

    /// A connection to a node, which must listen soon.
    pub fn wire(&self, place: usize) -> Wire {
        wait_for("the node listens", || Wire::connect(self.port(place)).ok())
    }

    /// A verb that asks any running node.
    pub fn verb(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(words).args(["--at", &self.addresses(&self.running()).join(",")]);
        command.args(&self.login);
        command
    }

    /// The exit code of such a verb, and all that it prints.
    pub fn run(&self, words: &[&str]) -> (Option<i32>, String) {
        let output = self.verb(words).output().expect("it starts");
        let printed = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&printed).into())
    }

    /// The places at which nodes were started and not ended.
    pub fn running(&self) -> Vec<usize> {
        if self.up.is_some() {
            return self.seeds.clone();
        }
        self.processes.keys().copied().collect()
    }

    /// The client port of a place.
    pub fn port(&self, place: usize) -> u16 {
        self.ports.first() + place as u16 - 1
    }

    /// The host and client port of a place.
    pub fn address(&self, place: usize) -> String {
        format!("{}:{}", self.host, self.port(place))
    }

    /// The addresses of several places.
    pub fn addresses(&self, places: &[usize]) -> Vec<String> {
        places.iter().map(|place| self.address(*place)).collect()
    }

    /// A file in the test's directory.
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The data directory of a place.
    pub fn data(&self, place: usize) -> PathBuf {
        self.data_root().join(format!("node-{place}"))
    }

    /// The directory that holds the data directories of all nodes.
    pub fn data_root(&self) -> PathBuf {
        self.file("nodes")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.running().is_empty() {
            eprintln!("{}", self.run(&["status"]).1);
        }
    }
}

fn directory_in(parent: &Path) -> TempDir {
    let directory = tempfile::tempdir_in(parent).expect("a directory for the cluster");
    std::fs::create_dir(directory.path().join("nodes")).expect("there is room");
    directory
}
