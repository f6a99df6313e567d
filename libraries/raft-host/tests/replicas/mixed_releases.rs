//! A group of the hash table moves from release 0.5.0 to this one, one node at a time.

use std::path::Path;
use std::process::Command;

use crate::free_port;
use crate::processes::{Node, ask, wait_until};

/// The variable with the path of the example of 0.5.0, which `.ci/released hash_table` prints.
const LAST_RELEASE: &str = "HASH_TABLE_LAST_RELEASE";

#[derive(Clone, Copy)]
enum Release {
    Old,
    New,
}

struct Group<'a> {
    root: &'a Path,
    ports: [u16; 3],
    nodes: [Option<Node>; 3],
    /// The number of keys so far. Key N has the value N.
    keys: usize,
}

impl Group<'_> {
    /// Kills a node, and starts it with this release.
    fn restart(&mut self, node: usize, release: Release) {
        self.nodes[node] = None;
        let port = self.ports[node];
        let partitions = format!("{:?}", [self.ports.map(|port| format!("127.0.0.1:{port}"))]);
        self.nodes[node] = Some(match release {
            Release::New => Node::start(self.root, port, &partitions),
            Release::Old => {
                let mut command = Command::new(std::env::var_os(LAST_RELEASE).expect(LAST_RELEASE));
                command.args(["127.0.0.1", &port.to_string(), &partitions]);
                Node::spawn(command.current_dir(self.root))
            }
        });
    }

    /// Empties a node's directory, so that it needs a snapshot from one of the other two.
    fn replace(&mut self, node: usize, release: Release) {
        self.nodes[node] = None;
        let directory = self.root.join(format!("data-{}", self.ports[node]));
        std::fs::remove_dir_all(directory).expect("the node has a directory");
        self.restart(node, release);
        let other = (node + 1) % 3;
        self.await_reply(other, "STATUS", |reply| reply.contains("NewDirectory"));
        self.await_reply(other, "REPAIR", |reply| reply == "OK");
    }

    /// Writes until every node has a new snapshot.
    fn fill_past_a_snapshot(&self) {
        let request = format!("SET long {}", "x".repeat(1_000_000));
        for _ in 0..36 {
            self.await_reply(0, &request, |reply| reply == "OK");
        }
        for node in 0..3 {
            self.await_reply(node, "STATUS", |reply| !reply.contains("snapshot_index: 0,"));
        }
    }

    /// Writes at each node, and reads all keys at each node.
    fn check(&mut self) {
        for node in 0..3 {
            self.await_reply(node, &format!("SET {0} {0}", self.keys), |reply| reply == "OK");
            self.keys += 1;
        }
        for (node, key) in (0..3).flat_map(|node| (0..self.keys).map(move |key| (node, key))) {
            self.await_reply(node, &format!("GET {key}"), |reply| {
                assert!(reply.starts_with("ERROR") || reply == format!("VALUE {key}"), "{reply}");
                reply.starts_with("VALUE")
            });
        }
    }

    fn await_reply(
        &self,
        node: usize,
        request: &str,
        is_expected: impl Fn(&str) -> bool,
    ) -> String {
        let mut reply = String::new();
        wait_until(&format!("node {node} answers {request:.20}"), || {
            reply = ask(self.ports[node], request).unwrap_or_default();
            !reply.is_empty() && is_expected(&reply)
        });
        reply
    }
}

#[test]
#[ignore = "needs the example of the last release in HASH_TABLE_LAST_RELEASE"]
fn hash_table_upgrades_from_version_0_5_one_node_at_a_time() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let ports = [(); 3].map(|()| free_port());
    let mut group = Group { root: root.path(), ports, nodes: [None, None, None], keys: 0 };
    (0..3).for_each(|node| group.restart(node, Release::Old));
    group.check();
    let ticket = group.await_reply(0, "TICKET", |reply| reply.starts_with('['));
    group.await_reply(0, &format!("ONCE {ticket} once first"), |reply| reply == "OK");
    group.fill_past_a_snapshot();

    // An upgraded node may go back while the group is mixed.
    for release in [Release::New, Release::Old, Release::New] {
        group.restart(0, release);
        group.check();
    }
    group.replace(0, Release::New);
    group.check();
    group.restart(1, Release::New);
    group.check();
    group.fill_past_a_snapshot();
    group.replace(2, Release::Old);
    group.check();
    group.restart(2, Release::New);
    group.check();
    group.await_reply(2, &format!("ONCE {ticket} once second"), |reply| reply == "OK");
    group.await_reply(2, "GET once", |reply| reply == "VALUE first");

    // Release 0.5.0 would not follow the rules that the group has by now.
    group.restart(2, Release::Old);
    group.await_reply(0, "STATUS", |reply| reply.contains("older release of flotilla-raft-host"));
    group.restart(2, Release::New);
    group.check();
}
