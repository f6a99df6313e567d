//! The SQLite example's nodes as real processes, under `kill -9`, wiped disks and full disks.

#[path = "../../examples/sqlite.rs"]
#[expect(dead_code, reason = "the test's child calls `run` instead of `main`")]
pub(crate) mod example;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use flotilla_raft_host::simulation::{Simulation, SplitMix64};
use flotilla_raft_host::{Config, DiskMachine as _, Failure, Replica, force_recovery};
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::api::{damage_entry, founders};
use crate::free_port;
use crate::processes::{Node, ask, wait_until};
use crate::released::run;

/// The variable with a node's arguments; set only in a child process.
const ARGUMENTS: &str = "SQLITE_ARGUMENTS";
const TEST: &str = "sqlite::each_ticket_applies_once_while_nodes_are_killed_and_wiped";
const FULL_DISK_TEST: &str = "sqlite::node_with_a_full_disk_waits_and_catches_up_in_namespaces";
/// Set in the child process that runs a test in a mount namespace.
const IN_NAMESPACE: &str = "IN_NAMESPACE";
const CLIENTS: usize = 4;
const INCREMENT: &str = "UPDATE counter SET n = n + 1 RETURNING n";

/// Three nodes, whose database has a counter.
struct Cluster {
    nodes: [Option<Node>; 3],
    ports: [u16; 3],
    root: PathBuf,
}

impl Cluster {
    fn new(root: &Path) -> Self {
        let ports = [(); 3].map(|()| free_port());
        let mut cluster = Self { nodes: [None, None, None], ports, root: root.to_owned() };
        (0..3).for_each(|node| cluster.start(node));
        let tables = "CREATE TABLE counter(n); INSERT INTO counter VALUES (0); CREATE TABLE t(x)";
        assert_eq!(execute_once(&ports, tables), "OK []");
        cluster
    }

    fn start(&mut self, node: usize) {
        let address = |port| format!("127.0.0.1:{port}");
        let nodes = self.ports.map(address).join(",");
        let mut command = Command::new(std::env::current_exe().expect("this program exists"));
        command.args(["--exact", TEST, "--nocapture"]).current_dir(&self.root);
        command.env(ARGUMENTS, format!("{node} {} {nodes}", address(self.ports[node])));
        self.nodes[node] = Some(Node::spawn(command.stdout(Stdio::null())));
    }

    /// Writes so much log that the nodes drop its beginning.
    fn fill_past_a_checkpoint(&self) {
        let long = format!("{INCREMENT} /* {} */", "x".repeat(4_000_000));
        let ports = &self.ports[1..];
        let has_checkpoint =
            |port: &u16| ask(*port, "STATUS").is_ok_and(|it| !it.contains("snapshot_index: 0,"));
        while !ports.iter().all(has_checkpoint) {
            assert!(execute_once(ports, &long).starts_with("OK"));
        }
    }

    /// Waits until all nodes return the same rows, and returns those.
    fn query_all(&self, sql: &str) -> String {
        let replies = self.ports.map(|port| until_answered(&[port], &format!("QUERY {sql}")));
        assert!(replies.iter().all(|reply| *reply == replies[0]), "{replies:?}");
        replies[0].clone()
    }

    fn await_status(&self, node: usize, text: &str) {
        wait_until(text, || ask(self.ports[node], "STATUS").is_ok_and(|it| it.contains(text)));
    }
}

/// Repeats a request at one node after the other, until the group has answered it.
fn until_answered(ports: &[u16], request: &str) -> String {
    let mut ports = ports.iter().cycle();
    let mut reply = String::new();
    wait_until("a node answers", || {
        reply = ask(*ports.next().expect("a port"), request).unwrap_or_default();
        assert!(!reply.contains("forgotten this ticket"), "{reply}");
        let has_failed =
            ["ERROR not applied", "ERROR outcome unknown"].map(|it| reply.starts_with(it));
        !reply.is_empty() && !has_failed.contains(&true)
    });
    reply
}

fn execute_once(ports: &[u16], sql: &str) -> String {
    let ticket = until_answered(ports, "TICKET");
    until_answered(ports, &format!("ONCE {ticket} {sql}"))
}

/// Runs `disturb` while clients increment the counter, and checks that each increment has applied
/// once. `disturb` gets a function that waits for some further increments.
fn increment_during(cluster: &mut Cluster, disturb: impl FnOnce(&mut Cluster, &dyn Fn())) {
    let before: u64 = number(&cluster.query_all("SELECT n FROM counter"));
    let ports = cluster.ports;
    let done = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    let client = |first: usize| {
        let mut ports = ports;
        ports.rotate_left(first % 3);
        let mut replies = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            replies.push(number(&execute_once(&ports, INCREMENT)));
            done.fetch_add(1, Ordering::Relaxed);
        }
        replies
    };
    let await_progress = || {
        let goal = done.load(Ordering::Relaxed) + 20;
        wait_until("increments succeed", || done.load(Ordering::Relaxed) >= goal);
    };
    let mut replies: Vec<u64> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|it| scope.spawn(move || client(it))).collect();
        let disturbed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            disturb(cluster, &await_progress);
        }));
        is_over.store(true, Ordering::Relaxed);
        assert!(disturbed.is_ok());
        clients.into_iter().flat_map(|client| client.join().expect("a client")).collect()
    });
    replies.sort_unstable();
    let last = before + replies.len() as u64;
    assert_eq!(replies, Vec::from_iter(before + 1..=last));
    assert_eq!(number(&cluster.query_all("SELECT n FROM counter")), last);
}

fn number(reply: &str) -> u64 {
    let number = reply.strip_prefix("OK [[").and_then(|rest| rest.strip_suffix("]]"));
    number.and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("{reply}"))
}

#[test]
fn each_ticket_applies_once_while_nodes_are_killed_and_wiped() {
    if let Ok(arguments) = std::env::var(ARGUMENTS) {
        let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
        return example::run(&arguments).expect("a node runs until it is killed");
    }
    let root = tempfile::tempdir().expect("a directory for the test");
    let mut cluster = Cluster::new(root.path());
    let ticket = until_answered(&cluster.ports, "TICKET");
    let early = format!("ONCE {ticket} {INCREMENT}");
    assert_eq!(until_answered(&cluster.ports, &early), "OK [[1]]");
    increment_during(&mut cluster, |cluster, await_progress| {
        for node in 0..3 {
            await_progress();
            cluster.nodes[node] = None;
            await_progress();
            cluster.start(node);
        }
        await_progress();
        cluster.nodes = [None, None, None];
        (0..3).for_each(|node| cluster.start(node));
        await_progress();
    });

    cluster.nodes[0] = None;
    cluster.fill_past_a_checkpoint();
    fs::remove_dir_all(root.path().join("0")).expect("the node has a directory");
    cluster.start(0);
    cluster.await_status(1, "NewDirectory");
    assert_eq!(until_answered(&cluster.ports[1..], "REPAIR"), "OK");
    cluster.query_all("SELECT n FROM counter");
    // The state and the old reply have come in a snapshot, and now come from the node's own file.
    cluster.nodes[0] = None;
    cluster.start(0);
    assert_eq!(until_answered(&cluster.ports[..1], &early), "OK [[1]]");
    increment_during(&mut cluster, |_, await_progress| await_progress());
}

#[test]
#[ignore = "needs root, to mount a small disk"]
fn node_with_a_full_disk_waits_and_catches_up_in_namespaces() {
    let Some(root) = std::env::var_os(IN_NAMESPACE).map(PathBuf::from) else {
        let root = tempfile::tempdir().expect("a directory for the test");
        let mut child = Command::new("unshare");
        child.arg("--mount").arg(std::env::current_exe().expect("this program exists"));
        child.args(["--ignored", "--exact", FULL_DISK_TEST]).env(IN_NAMESPACE, root.path());
        return assert!(run(&mut child).contains("1 passed"));
    };
    for node in ["0", "1", "2"] {
        fs::create_dir(root.join(node)).expect("a new directory");
        run(Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=200m", "small"])
            .arg(root.join(node)));
    }
    let filler = |node: usize| root.join(format!("{node}/filler"));
    let fill = |node: usize| {
        let mut file = File::create(filler(node)).expect("a new file");
        let error = std::iter::repeat_with(|| file.write_all(&[1; 4096])).find_map(Result::err);
        assert_eq!(error.map(|error| error.kind()), Some(io::ErrorKind::StorageFull));
    };
    // The command is short, so that the database finds the disk full before the log does.
    let grow = "INSERT INTO t VALUES (zeroblob(6000000))";
    let mut cluster = Cluster::new(&root);
    increment_during(&mut cluster, |cluster, await_progress| {
        fill(0);
        assert_eq!(execute_once(&cluster.ports[1..], grow), "OK []");
        cluster.await_status(1, "DiskFull");
        await_progress();
        fs::remove_file(filler(0)).expect("the filler exists");
        assert_eq!(cluster.query_all("SELECT count(*) FROM t"), "OK [[1]]");

        (0..3).for_each(fill);
        let ticket = until_answered(&cluster.ports, "TICKET");
        let request = format!("ONCE {ticket} INSERT INTO t VALUES (zeroblob(20000000))");
        let reply = ask(cluster.ports[2], &request).expect("the node runs");
        let statuses = cluster.ports.map(|port| ask(port, "STATUS"));
        assert!(reply.contains("is full: free some space"), "{reply} {statuses:?}");
        cluster.nodes[1] = None;
        (0..3).for_each(|node| fs::remove_file(filler(node)).expect("the filler exists"));
        cluster.start(1);
        assert_eq!(until_answered(&cluster.ports, &request), "OK []");
        await_progress();
    });
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), "OK [[2]]");
}

async fn start_alone(root: &TempDir) -> Replica<example::Database> {
    let [config] = founders(root.path());
    start(&config, root.path()).await.expect("the replica starts")
}

/// Starts a replica in this process, with its database in `root`.
pub(crate) async fn start(
    config: &Config,
    root: &Path,
) -> Result<Replica<example::Database>, Failure> {
    let database = example::Database::new(root.join("data.sqlite")).expect("an intact file");
    Replica::start_on_disk(config.clone(), database).await
}

pub(crate) async fn execute(replica: Replica<example::Database>, sql: &str) -> String {
    let reply = replica.propose(sql).await.expect("the only voter runs");
    String::from_utf8(reply).expect("a reply is a text")
}

#[tokio::test]
async fn state_does_not_depend_on_the_commands_that_share_a_transaction() {
    const COMMANDS: [&str; 5] = [
        "CREATE TABLE t(x UNIQUE); INSERT INTO t VALUES (1)",
        "INSERT INTO t VALUES (2); INSERT OR ROLLBACK INTO t VALUES (1)",
        "INSERT INTO t VALUES (3); INSERT INTO absent VALUES (1)",
        "INSERT INTO t VALUES (4)",
        "SELECT * FROM t",
    ];
    let roots = [(); 2].map(|()| tempfile::tempdir().expect("a directory for the test"));
    let together = start_alone(&roots[0]).await;
    let apart = start_alone(&roots[1]).await;
    let mut proposals = JoinSet::new();
    for sql in COMMANDS {
        proposals.spawn(execute(together.clone(), sql));
    }
    let mut replies = proposals.join_all().await;
    for sql in COMMANDS {
        let reply = execute(apart.clone(), sql).await;
        replies.remove(replies.iter().position(|it| *it == reply).expect(sql));
    }
    assert_eq!(execute(together.clone(), "SELECT * FROM t").await, "OK [[1],[4]]");

    let digest = async |replica: &Replica<example::Database>| {
        replica.read(|database| database.digest().expect("a readable file")).await
    };
    assert_eq!(digest(&together).await, digest(&apart).await);
    execute(apart.clone(), "UPDATE t SET x = 5 WHERE x = 4").await;
    assert_ne!(digest(&together).await, digest(&apart).await);
}

#[tokio::test]
async fn statements_that_could_differ_between_nodes_get_an_error() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let replica = start_alone(&root).await;
    let table = "CREATE TABLE s(x, at DEFAULT CURRENT_TIMESTAMP); ALTER TABLE s RENAME TO t";
    assert_eq!(execute(replica.clone(), table).await, "OK []");
    for sql in [
        "INSERT INTO t VALUES (random(), 0)",
        "INSERT INTO t VALUES (datetime('now'), 0)",
        "INSERT INTO t(x) VALUES (1)",
        "INSERT INTO t SELECT record, 0 FROM _raft",
        "INSERT INTO t SELECT count(*), 0 FROM _raft",
        "INSERT INTO t SELECT count(*), 0 FROM _RAFT",
        "DELETE FROM _raft",
        "DROP TABLE _raft",
        "CREATE TEMP TABLE u(x)",
        "ATTACH ':memory:' AS other",
        "PRAGMA page_count",
        "COMMIT",
        "RELEASE command",
        "VACUUM",
        "SELECT ?",
        "no SQL",
    ] {
        let reply = execute(replica.clone(), sql).await;
        assert!(reply.starts_with("ERROR"), "{sql}: {reply}");
    }
    assert_eq!(execute(replica.clone(), "SELECT * FROM t").await, "OK []");
}

#[test]
fn database_passes_the_simulation() {
    let create =
        |directory: &Path| example::Database::new(directory.join("db")).expect("a database");
    let command = |random: &mut SplitMix64| match random.below(8) {
        0 => "CREATE TABLE t(key INTEGER PRIMARY KEY, n)".to_owned(),
        1 => format!("DELETE FROM t WHERE key = {} RETURNING n", random.below(9)),
        2 | 3 => format!("INSERT OR ROLLBACK INTO t VALUES ({}, 0)", random.below(9)),
        _ => "UPDATE t SET n = n + 1 RETURNING n".to_owned(),
    };
    let report = Simulation::on_disk(create).run(0..1, command).expect("the example is sound");
    assert!(report.restores > 0, "{report:?}");
}

#[tokio::test]
async fn forced_recovery_of_a_damaged_log_keeps_all_that_the_database_has() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let [config] = founders(root.path());
    let replica = start(&config, root.path()).await.expect("the replica starts");
    for sql in ["CREATE TABLE t(x)", "INSERT INTO t VALUES ('rotten')", "INSERT INTO t VALUES (2)"]
    {
        assert_eq!(execute(replica.clone(), sql).await, "OK []");
    }
    assert_eq!(replica.stop().await, Ok(()));
    damage_entry(&config.directory, b"rotten");
    assert!(matches!(start(&config, root.path()).await, Err(Failure::Damaged(_))));
    assert_eq!(force_recovery(&config.directory).map(|survivor| survivor.dropped_entries), Ok(2));
    for count in 3..5 {
        let replica = start(&config, root.path()).await.expect("the replica starts");
        let sql = "INSERT INTO t VALUES (0); SELECT count(*) FROM t";
        assert_eq!(execute(replica.clone(), sql).await, format!("OK [[{count}]]"));
        assert_eq!(replica.stop().await, Ok(()));
    }
}
