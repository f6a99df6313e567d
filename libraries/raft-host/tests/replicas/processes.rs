//! The example's nodes as real processes, which are killed while clients use them.

#[path = "../../examples/hash_table.rs"]
#[expect(dead_code, reason = "the test's child calls `run` instead of `main`")]
mod hash_table;

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flotilla_linearizability::{Call, KeyReply, Operation, Outcome, Verdict, check};
use flotilla_shard::Ring;

use crate::free_port;

/// The variable with a node's arguments; set only in a child process.
const ARGUMENTS: &str = "HASH_TABLE_ARGUMENTS";
const TEST: &str = "processes::hash_table_stays_linearizable_while_each_node_is_killed";
const CLIENTS: u64 = 3;
/// The clients move to the next key after this many operations, which the checker can judge.
const OPERATIONS_PER_KEY: u64 = 20;
const PATIENCE: Duration = Duration::from_mins(1);

/// A process that is killed by `SIGKILL` when it is dropped.
pub(crate) struct Node(Child);

impl Node {
    /// Runs this test's own program as a node.
    pub(crate) fn start(root: &Path, port: u16, partitions: &str) -> Self {
        let program = std::env::current_exe().expect("this program exists");
        Self::start_by(Command::new(program), root, &["127.0.0.1", &port.to_string(), partitions])
    }

    /// Starts a node by a command that passes its further arguments to this test's program.
    fn start_by(mut command: Command, root: &Path, arguments: &[&str]) -> Self {
        command.args(["--exact", TEST, "--nocapture"]).current_dir(root).stdout(Stdio::null());
        command.env(ARGUMENTS, arguments.join("\n"));
        Self::spawn(&mut command)
    }

    pub(crate) fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().expect("the program runs"))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) fn ask(port: u16, request: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.write_all(format!("{request}\n").as_bytes())?;
    let mut reply = String::new();
    BufReader::new(stream).read_line(&mut reply)?;
    Ok(reply.trim_end().to_owned())
}

pub(crate) fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_done() {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// The total length of a directory's files.
fn total_bytes(directory: &Path) -> u64 {
    let files = directory.read_dir().expect("the directory exists").flatten();
    files.flat_map(|file| file.metadata()).map(|about| about.len()).sum()
}

/// Writes and reads a key of each partition at a node.
fn assert_serves_all_partitions(port: u16) {
    let mut ring = Ring::new();
    let names = ["partition 0", "partition 1"];
    for name in names {
        ring.add_node(name, 1).expect("a new name");
    }
    for name in names {
        let mut keys = (0..).map(|number| format!("probe{number}"));
        let key = keys.find(|key| ring.node_for_key(key.as_bytes()) == Some(name));
        let key = key.expect("each partition has keys");
        let replies =
            |request: String, reply: &str| ask(port, &request).is_ok_and(|it| it == reply);
        wait_until("a survivor writes", || replies(format!("SET {key} {port}"), "OK"));
        wait_until("a survivor reads", || replies(format!("GET {key}"), &format!("VALUE {port}")));
    }
}

/// Runs one operation. Returns `None` if the node is down.
fn perform(port: u16, key: u64, call: Call, origin: Instant) -> Option<Operation> {
    let request = match &call {
        Call::Set(value) => format!("SET key{key} {}", String::from_utf8_lossy(value)),
        _ => format!("GET key{key}"),
    };
    let invoked = origin.elapsed().as_micros() as u64;
    let reply = match ask(port, &request) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return None,
        reply => reply.unwrap_or_default(),
    };
    let outcome = match reply.split_once(' ').unwrap_or((&reply, "")) {
        ("OK", _) => Outcome::Known(KeyReply::Done),
        ("NONE", _) => Outcome::Known(KeyReply::Value(None)),
        ("VALUE", value) => Outcome::Known(KeyReply::Value(Some(value.into()))),
        _ => Outcome::Unknown,
    };
    let is_known = outcome != Outcome::Unknown;
    let returned = if is_known { origin.elapsed().as_micros() as u64 } else { u64::MAX };
    // The checker keeps the order within a connection, and each operation has its own.
    static CONNECTIONS: AtomicU64 = AtomicU64::new(0);
    let connection = CONNECTIONS.fetch_add(1, Ordering::Relaxed);
    Some(Operation { call, invoked, returned, outcome, connection })
}

/// The state that the clients share with the test.
struct Load {
    ports: [u16; 6],
    origin: Instant,
    begun: AtomicU64,
    succeeded: AtomicU64,
    is_over: AtomicBool,
}

impl Load {
    fn run_client(&self) -> Vec<(u64, Operation)> {
        let mut history = Vec::new();
        // The second bound ends the clients of a test that has failed.
        while !self.is_over.load(Ordering::Relaxed) && self.origin.elapsed() < 3 * PATIENCE {
            let number = self.begun.fetch_add(1, Ordering::Relaxed);
            let key = number / OPERATIONS_PER_KEY;
            let value = number.to_string().into_bytes();
            let call = if number % 5 < 3 { Call::Set(value) } else { Call::Get };
            let Some(operation) = perform(self.ports[number as usize % 6], key, call, self.origin)
            else {
                std::thread::sleep(Duration::from_millis(1));
                continue;
            };
            self.succeeded
                .fetch_add((operation.outcome != Outcome::Unknown).into(), Ordering::Relaxed);
            history.push((key, operation));
        }
        history
    }

    /// Waits for successes on several keys, and so most likely in both partitions.
    fn await_progress(&self) {
        let goal = self.succeeded.load(Ordering::Relaxed) + 3 * OPERATIONS_PER_KEY;
        wait_until("operations succeed", || self.succeeded.load(Ordering::Relaxed) >= goal);
    }
}

#[test]
fn hash_table_takes_the_index_of_its_partition() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let port = free_port();
    let partitions = format!("[['127.0.0.1:{port}']]");
    let arguments = |index| ["127.0.0.1", &port.to_string(), &partitions, index].map(str::to_owned);
    let error = hash_table::run(&arguments("1")).expect_err("there is one partition");
    assert!(error.to_string().contains("there is one list, 0"), "{error}");

    let program = Command::new(std::env::current_exe().expect("this program exists"));
    let _node =
        Node::start_by(program, root.path(), &arguments("0").each_ref().map(String::as_str));
    wait_until("the node serves", || ask(port, "SET a b").is_ok_and(|reply| reply == "OK"));
}

#[test]
fn hash_table_outlives_a_lack_of_descriptors() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let port = free_port();
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"ulimit -n 64 && exec "$0" "$@""#]);
    shell.arg(std::env::current_exe().expect("this program exists"));
    let arguments = ["127.0.0.1", &port.to_string(), &format!("[['127.0.0.1:{port}']]")];
    let _node = Node::start_by(shell, root.path(), &arguments);
    wait_until("the node serves", || ask(port, "SET a b").is_ok_and(|reply| reply == "OK"));
    // A new log creates files for a while, and a replica that can't do so stops.
    let directory = root.path().join(format!("data-{port}"));
    wait_until("the log has its files", || {
        let before = total_bytes(&directory);
        std::thread::sleep(Duration::from_millis(500));
        total_bytes(&directory) == before
    });

    let connect = |_| TcpStream::connect(("127.0.0.1", port)).expect("the node listens");
    let clients: Vec<TcpStream> = (0..80).map(connect).collect();
    std::thread::sleep(Duration::from_millis(200));
    drop(clients);
    assert_eq!(ask(port, "GET a").expect("the node runs"), "VALUE b");
}

#[test]
fn hash_table_stays_linearizable_while_each_node_is_killed() {
    if let Ok(arguments) = std::env::var(ARGUMENTS) {
        let arguments: Vec<String> = arguments.lines().map(str::to_owned).collect();
        return hash_table::run(&arguments).expect("a node runs until it is killed");
    }
    let root = tempfile::tempdir().expect("a directory for the test");
    let ports = [(); 6].map(|()| free_port());
    let addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    let partitions = format!("{:?}", [&addresses[..3], &addresses[3..]]);
    let start = |port| Some(Node::start(root.path(), port, &partitions));
    let serves = |port| ask(port, "TICKET").is_ok_and(|reply| reply.starts_with('['));
    let mut nodes = ports.map(start);
    wait_until("all nodes serve", || ports.into_iter().all(serves));

    let load = Load {
        ports,
        origin: Instant::now(),
        begun: AtomicU64::new(0),
        succeeded: AtomicU64::new(0),
        is_over: AtomicBool::new(false),
    };
    let history: Vec<(u64, Operation)> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(|| load.run_client())).collect();
        for (node, port) in nodes.iter_mut().zip(ports) {
            load.await_progress();
            *node = None;
            for survivor in ports.into_iter().filter(|other| *other != port) {
                assert_serves_all_partitions(survivor);
            }
            load.await_progress();
            *node = start(port);
            wait_until("the node serves again", || serves(port));
        }
        // Kill all nodes at once, amid writes.
        nodes.iter_mut().flatten().for_each(|node| node.0.kill().expect("the node runs"));
        load.is_over.store(true, Ordering::Relaxed);
        clients.into_iter().flat_map(|client| client.join().expect("a client")).collect()
    });
    drop(nodes);

    // One node also loses its disk, and must return every value all the same.
    std::fs::remove_dir_all(root.path().join(format!("data-{}", ports[0]))).expect("its directory");
    let _nodes = ports.map(start);
    wait_until("the node runs", || ask(ports[0], "STATUS").is_ok());
    wait_until("the node is back", || ask(ports[1], "REPAIR").is_ok_and(|reply| reply == "OK"));
    for key in 0..=load.begun.into_inner() / OPERATIONS_PER_KEY {
        let of_key = history.iter().filter(|(known, _)| *known == key);
        let mut operations: Vec<Operation> = of_key.map(|(_, it)| it.clone()).collect();
        wait_until("the key is read", || {
            let read = perform(ports[0], key, Call::Get, load.origin);
            let read = read.filter(|read| read.outcome != Outcome::Unknown);
            read.map(|read| operations.push(read)).is_some()
        });
        operations.sort_by_key(|operation| operation.invoked);
        assert_eq!(check(&operations), Verdict::Linearizable, "key{key}");
    }
}
