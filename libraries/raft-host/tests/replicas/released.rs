//! The directories that the example of 0.5.0 wrote open, whole, and go on.
//!
//! The fixture has the three directories of one partition after `kill -9`. For N in 0..200, `oldN`
//! is `vN`, in a snapshot, and `newN` is `wN`, in the log. `big` is `49` repeated 400,000 times.

use std::path::Path;
use std::process::Command;

use flotilla_raft_host::{Config, Failure, Ticket};

use crate::processes::{Node, ask, wait_until};
use crate::{api, free_port, sqlite};

const TEST: &str = "released::directories_of_version_0_5_open_in_namespaces";
/// Set in the child process that runs the test in a network namespace.
const IN_NAMESPACE: &str = "IN_NAMESPACE";
/// The directories are bound to these ports.
const PORTS: [u16; 3] = [5991, 5992, 5993];
const PARTITIONS: &str = "[['127.0.0.1:5991','127.0.0.1:5992','127.0.0.1:5993']]";

#[test]
#[ignore = "needs root, ip, tar and xz"]
fn directories_of_version_0_5_open_in_namespaces() {
    if std::env::var_os(IN_NAMESPACE).is_none() {
        let mut child = Command::new("unshare");
        child.arg("--net").arg(std::env::current_exe().expect("this program exists"));
        let said = run(child.args(["--ignored", "--exact", TEST]).env(IN_NAMESPACE, "1"));
        assert!(said.contains("1 passed"), "{said}");
        return;
    }
    run(Command::new("ip").args(["link", "set", "lo", "up"]));
    let root = tempfile::tempdir().expect("a directory for the test");
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let fixture = fixtures.join("written-by-f5c0d0a.tar.xz");
    run(Command::new("tar").arg("xf").arg(fixture).current_dir(&root));

    let nodes = start(root.path());
    assert_eq!(reply(PORTS[0], "SET later x"), "OK");
    drop(nodes);

    let _nodes = start(root.path());
    assert_eq!(reply(PORTS[1], "GET later"), "VALUE x");
}

/// The settings of a sole member in the fixture of protocol 1, which listens on a free port.
fn of_protocol_1(directory: &Path, version: u32) -> Config {
    let mut config = Config::new(directory, "fixture:1", ["fixture:1"]);
    config.listen = Some(format!("127.0.0.1:{}", free_port()));
    config.version = version;
    config
}

/// The fixture has two groups of one member, each at version 2. `memory` has a snapshot and a later
/// log of a `Journal` of 40 bytes. `disk` has a checkpoint and a later log of the SQLite example,
/// whose table `t` has 40 rows. The first of those came with the ticket in the file `ticket`.
#[tokio::test]
#[ignore = "needs tar and xz"]
async fn directories_of_protocol_1_open() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let root = root.path();
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/protocol-1.tar.xz");
    run(Command::new("tar").arg("xf").arg(fixture).current_dir(root));

    let outdated = api::failure(of_protocol_1(&root.join("memory"), 1)).await;
    assert!(matches!(outdated, Failure::Version(_)), "{outdated}");
    let journal = api::start(&of_protocol_1(&root.join("memory"), 2)).await;
    assert_eq!(journal.propose("x").await, Ok(b"41".to_vec()));

    let database = sqlite::start(&of_protocol_1(&root.join("disk"), 2), root).await;
    let database = database.expect("the replica starts");
    let ticket = std::fs::read(root.join("ticket")).expect("the fixture has a ticket");
    let ticket = Ticket::from_bytes(ticket.try_into().expect("a ticket has 32 bytes"));
    assert_eq!(database.propose_once(ticket, "").await, Ok(b"OK [[0]]".to_vec()));
    assert_eq!(database.group_version().await, Ok(2));
    assert_eq!(sqlite::execute(database, "SELECT count(*) FROM t").await, "OK [[40]]");
}

/// Starts the nodes, and checks the fixture's values at each.
fn start(root: &Path) -> [Node; 3] {
    let nodes = PORTS.map(|port| Node::start(root, port, PARTITIONS));
    for port in PORTS {
        wait_until("the node serves", || ask(port, "GET absent").is_ok_and(|it| it == "NONE"));
        for number in 0..200 {
            assert_eq!(reply(port, &format!("GET old{number}")), format!("VALUE v{number}"));
            assert_eq!(reply(port, &format!("GET new{number}")), format!("VALUE w{number}"));
        }
        assert!(reply(port, "GET big") == format!("VALUE {}", "49".repeat(400_000)));
    }
    nodes
}

fn reply(port: u16, request: &str) -> String {
    ask(port, request).expect("the node answers")
}

/// Runs a program that must succeed, and returns its output.
pub(crate) fn run(command: &mut Command) -> String {
    let output = command.output().expect("the program is installed");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
