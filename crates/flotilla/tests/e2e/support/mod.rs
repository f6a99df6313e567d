//! Clusters of real processes for one test each: free ports, a temporary directory, deadlines
//! instead of sleeps, and an end for everything when the test ends.

mod ailments;
mod counter;
mod program;
mod seeded;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use flotilla_server::Status;
use flotilla_shard::Layout;
use tempfile::TempDir;

pub(crate) use ailments::Ailment;
pub(crate) use counter::Counter;
pub(crate) use flotilla_testkit::{
    PATIENCE, PortRange, Process, RedisServer, Resident, Wire, is_running, request, wait_for,
};
pub(crate) use program::{flotilla, flotilla_limited, output_of, program};
pub(crate) use seeded::Seeded;

/// Small segments: a test writes little.
pub(crate) const SEGMENT_BYTES: &str = "4194304";
/// Tests starve each other of CPU, and many rely on a leader. Those of [`Seeded`] lack this flag.
pub(crate) const KEEP_LEADERS: &str = "--keep-slow-leaders";

/// Nodes started one by one.
#[derive(Debug)]
pub(crate) struct Nodes {
    processes: Vec<Option<Process>>,
    cluster: Cluster,
    /// The most descriptors that a node started from now on may have.
    descriptors: Option<u64>,
    /// The memory limit of nodes that are started from now on, in bytes.
    memory: Option<u64>,
    /// The highest feature level that a node knows which is started from now on.
    known_level: Option<u8>,
    /// Another program for the nodes that are started from now on.
    program: Option<String>,
    /// Further flags of the nodes that are started from now on.
    pub(crate) flags: Vec<&'static str>,
    ports: PortRange,
    directory: TempDir,
}

/// How a node learns who else there is.
#[derive(Debug)]
enum Cluster {
    /// From the list of lists that `flotilla run` is given.
    Lists(String),
    /// From the file that `flotilla up` gives its nodes: these may share several shards.
    File(PathBuf),
}

impl Nodes {
    /// One partition on `count` nodes, ready to serve.
    pub(crate) fn start(count: usize) -> Self {
        let mut nodes = Self::blank(count);
        for node in 1..=count {
            nodes.start_node(node);
        }
        nodes.wait_until_ready();
        nodes
    }

    /// Nodes that are not started yet.
    pub(crate) fn blank(count: usize) -> Self {
        let ports = PortRange::claim(count);
        let addresses: Vec<_> =
            (0..count).map(|at| format!("'127.0.0.1:{}'", ports.first() + at as u16)).collect();
        Self {
            processes: (0..count).map(|_| None).collect(),
            cluster: Cluster::Lists(format!("[[{}]]", addresses.join(", "))),
            descriptors: None,
            memory: None,
            known_level: None,
            program: None,
            flags: Vec::new(),
            ports,
            directory: tempfile::tempdir().expect("a directory for the test"),
        }
    }

    /// As many partitions as nodes, each on one of them, ready to serve.
    pub(crate) fn start_apart(count: usize) -> Self {
        let mut nodes = Self::blank(count);
        let list = |node| format!("['127.0.0.1:{}']", nodes.port(node));
        let lists: Vec<_> = (1..=count).map(list).collect();
        nodes.cluster = Cluster::Lists(format!("[{}]", lists.join(", ")));
        (1..=count).for_each(|node| nodes.start_node(node));
        nodes.wait_until_ready();
        nodes
    }

    /// Nodes that share `shards` shards, ready to serve; each has a replica of every shard. They
    /// end with the thread that calls this.
    pub(crate) fn start_sharing(count: usize, shards: usize) -> Self {
        let mut nodes = Self::blank_sharing(count, shards);
        (1..=count).for_each(|node| nodes.start_node(node));
        nodes.wait_until_ready();
        nodes
    }

    /// The same, not started yet.
    pub(crate) fn blank_sharing(count: usize, shards: usize) -> Self {
        let mut nodes = Self::blank(count);
        let addresses: Vec<_> =
            (1..=count).map(|node| format!("127.0.0.1:{}", nodes.port(node))).collect();
        let layout = Layout::local(&addresses, shards, count).expect("the numbers are right");
        let numbers = serde_json::json!({
            "nodes": count, "shards": shards, "replicas": count, "port": nodes.port(1),
        });
        let file = serde_json::json!({ "format": 1, "numbers": numbers, "layout": layout });
        let path = nodes.directory.path().join("cluster.json");
        std::fs::write(&path, file.to_string()).expect("a file in the test's directory");
        nodes.cluster = Cluster::File(path);
        nodes
    }

    /// Nodes that are started from now on may have so many descriptors.
    pub(crate) fn limit_descriptors(&mut self, most: u64) {
        self.descriptors = Some(most);
    }

    /// Nodes that are started from now on may use so much memory, bytes.
    pub(crate) fn limit_memory(&mut self, most: u64) {
        self.memory = Some(most);
    }

    /// Nodes that are started from now on know the feature levels up to this one.
    pub(crate) fn know_level(&mut self, level: u8) {
        self.known_level = Some(level);
    }

    /// Nodes that are started from now on run this program, or else the one under test.
    pub(crate) fn use_program(&mut self, program: Option<String>) {
        self.program = program;
    }

    /// Starts (again) a node, counted from 1.
    pub(crate) fn start_node(&mut self, node: usize) {
        let mut command = match self.descriptors {
            None => self.program.as_ref().map_or_else(flotilla, Command::new),
            Some(most) => flotilla_limited(most),
        };
        match &self.cluster {
            Cluster::Lists(lists) => {
                command.args(["run", "127.0.0.1", &self.port(node).to_string(), lists]);
            }
            Cluster::File(file) => {
                command.arg("node-of-up").arg("--cluster").arg(file);
                command.args(["--node", &node.to_string()]);
                command.args(["--parent", &std::process::id().to_string()]);
            }
        }
        command.arg("--data").arg(self.data(node)).args(&self.flags);
        command.args(self.program.is_none().then_some(KEEP_LEADERS));
        command.args(["--segment-bytes", SEGMENT_BYTES]);
        if let Some(most) = self.memory {
            command.args(["--max-memory", &most.to_string()]);
        }
        if let Some(level) = self.known_level {
            command.args(["--known-level", &level.to_string()]);
        }
        let log = self.directory.path().join(format!("node-{node}.log"));
        self.processes[node - 1] = Some(Process::start(command, &log));
    }

    /// Ends a node as by kill -9.
    pub(crate) fn kill(&mut self, node: usize) {
        drop(self.processes[node - 1].take());
    }

    /// The process of a node that runs.
    pub(crate) fn process(&mut self, node: usize) -> &mut Process {
        self.processes[node - 1].as_mut().expect("the node was started")
    }

    /// The process id of a node that runs.
    pub(crate) fn process_id(&self, node: usize) -> u32 {
        self.processes[node - 1].as_ref().expect("the node was started").id()
    }

    /// Waits until every node that was started can serve.
    pub(crate) fn wait_until_ready(&self) {
        for node in self.running() {
            wait_until_ready(self.port(node));
        }
    }

    /// The nodes that were started and not killed.
    pub(crate) fn running(&self) -> Vec<usize> {
        (1..=self.processes.len()).filter(|node| self.processes[node - 1].is_some()).collect()
    }

    /// The plain port of a node.
    pub(crate) fn port(&self, node: usize) -> u16 {
        self.ports.first() + node as u16 - 1
    }

    /// The data directory of a node.
    pub(crate) fn data(&self, node: usize) -> PathBuf {
        self.directory.path().join(format!("node-{node}"))
    }

    /// The node that leads a shard, as a running node says of itself.
    pub(crate) fn leader(&self, shard: u32) -> usize {
        wait_for("a leader", || {
            self.running().into_iter().find(|&node| leads(self.port(node), shard))
        })
    }
}

fn leads(port: u16, shard: u32) -> bool {
    status(port).is_some_and(|status| {
        status.replicas.iter().any(|replica| replica.shard == shard && replica.role == "leader")
    })
}

/// A cluster started with `flotilla up`.
#[derive(Debug)]
pub(crate) struct Up {
    /// The process of `up`.
    pub(crate) process: Process,
    /// How many nodes there are.
    count: usize,
    /// How many of them share a process.
    lanes: usize,
    ports: PortRange,
    directory: TempDir,
}

impl Up {
    /// A cluster of `count` nodes, ready to serve.
    pub(crate) fn start(count: usize) -> Self {
        Self::start_with_lanes(count, 1)
    }

    /// The same, with `lanes` of them in each process.
    pub(crate) fn start_with_lanes(count: usize, lanes: usize) -> Self {
        let ports = PortRange::claim(count);
        let directory = tempfile::tempdir().expect("a directory for the test");
        let process = Self::launch(count, lanes, &ports, directory.path());
        let up = Self { process, count, lanes, ports, directory };
        up.wait_until_ready(1);
        up
    }

    /// Starts it a second time, with its data; the old process must have ended.
    pub(crate) fn start_again(&mut self) {
        self.process = Self::launch(self.count, self.lanes, &self.ports, self.directory.path());
        self.wait_until_ready(2);
    }

    fn launch(count: usize, lanes: usize, ports: &PortRange, directory: &Path) -> Process {
        let mut command = flotilla();
        command.args(["up", "--nodes", &count.to_string(), "--lanes", &lanes.to_string()]);
        command.args(["--port", &ports.first().to_string(), "--shards", &(3 * lanes).to_string()]);
        command.arg("--data").arg(directory.join("data"));
        command.args(["--segment-bytes", SEGMENT_BYTES, KEEP_LEADERS]);
        Process::start(command, &directory.join("up.log"))
    }

    /// Waits until it has said so, for the `times`th time.
    fn wait_until_ready(&self, times: usize) {
        wait_for("the cluster is ready", || {
            (self.process.printed().matches("Ctrl-C stops").count() == times).then_some(())
        });
    }

    /// The plain port of a node, counted from 1.
    pub(crate) fn port(&self, node: usize) -> u16 {
        self.ports.first() + node as u16 - 1
    }

    /// Where the data is.
    pub(crate) fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }
}

fn wait_until_ready(port: u16) {
    wait_for(&format!("the node at port {port} is ready"), || status(port)?.ready.then_some(()));
}

/// Returns the status of the node at a port, or `None` if the node does not answer.
pub(crate) fn status(port: u16) -> Option<Status> {
    let json: String = redis::cmd("FLOTILLA").arg("STATUS").query(&mut connect(port)?).ok()?;
    Some(serde_json::from_str(&json).expect("a status is JSON"))
}

/// A client of the node at a port; replies may take long. `None` if it does not answer.
pub(crate) fn connect(port: u16) -> Option<redis::Connection> {
    let client = redis::Client::open(url(port)).expect("the address is right");
    let connection = client.get_connection_with_timeout(PATIENCE).ok()?;
    connection.set_read_timeout(Some(PATIENCE)).ok()?;
    Some(connection)
}

/// A client of the node at a port, which must answer.
pub(crate) fn client(port: u16) -> redis::Connection {
    wait_for(&format!("the node at port {port} answers"), || connect(port))
}

/// A bare connection to a port, which must answer.
pub(crate) fn socket(port: u16) -> TcpStream {
    let socket = TcpStream::connect(("127.0.0.1", port)).expect("the node listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("it is a timeout");
    socket
}

/// The response to an HTTP `GET`.
pub(crate) fn http(port: u16, path: &str) -> String {
    let mut socket = socket(port);
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).expect("it takes requests");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).expect("it answers");
    answer
}

/// The address of a port as the `redis` crate wants it.
pub(crate) fn url(port: u16) -> String {
    format!("redis://127.0.0.1:{port}")
}
