//! What the first released program has written opens, whole, and goes on.
//!
//! Its nodes are bound to their addresses, so that they run in a network namespace of their own.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::support::{program, wait_for};

const ADDRESSES: &str = "[['127.0.0.1:5951','127.0.0.1:5952','127.0.0.1:5953']]";

/// A network namespace with a loopback of its own; gone when the test ends, with all that runs in
/// it.
struct Network {
    name: String,
    nodes: Vec<Child>,
}

impl Network {
    fn new(name: &str) -> Self {
        let name = format!("flotilla-{name}-{}", std::process::id());
        let network = Self { name, nodes: Vec::new() };
        let made = Command::new("ip").args(["netns", "add", &network.name]).status();
        assert!(made.expect("there is `ip`").success(), "a network namespace");
        network.ask("ip", &["link", "set", "lo", "up"]);
        network
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name, program]);
        command
    }

    /// What a program prints in there.
    fn ask(&self, program: &str, args: &[&str]) -> String {
        let output = self.command(program).args(args).output().expect("it is there");
        assert!(output.status.success(), "{program} {args:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
    }

    /// The reply of a node to a command.
    fn redis(&self, port: u16, words: &[&str]) -> String {
        let port = port.to_string();
        self.ask("redis-cli", &[&["-p", &port][..], words].concat())
    }

    fn start(&mut self, data: &Path) {
        for node in 1..=3 {
            let (port, data) = (format!("595{node}"), data.join(format!("n{node}")));
            let mut command = self.command(program());
            command.args(["run", "127.0.0.1", &port, ADDRESSES, "--data"]).arg(data);
            let command = command.stdout(Stdio::null()).stderr(Stdio::null());
            self.nodes.push(command.spawn().expect("it starts"));
        }
        wait_for("all nodes serve", || {
            // Until a node listens, some versions of `redis-cli` end with an error, others don't.
            let serves = |port: u16| {
                let mut command = self.command("redis-cli");
                let asked = command.args(["-p", &port.to_string(), "GET", "key:1"]).output();
                asked.expect("it is there").stdout.starts_with(b"value 1 ")
            };
            (5951..=5953).all(serves).then_some(())
        });
    }

    fn stop(&mut self) {
        for mut node in self.nodes.drain(..) {
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.stop();
        let _ = Command::new("ip").args(["netns", "del", &self.name]).status();
    }
}

fn unpack(archive: &str) -> TempDir {
    let directory = tempfile::tempdir().expect("a directory for the test");
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let mut tar = Command::new("tar");
    tar.arg("xf").arg(fixtures.join(archive)).arg("-C").arg(directory.path());
    assert!(tar.status().expect("there is `tar`").success(), "{archive}");
    directory
}

/// What `key:N` has; see `tests/fixtures/README.md`.
fn value_of(n: usize) -> Option<String> {
    let is_ninth = n.is_multiple_of(9);
    if n.is_multiple_of(10) {
        return is_ninth.then(|| "+".to_owned());
    }
    let value = format!("value {n} ").repeat(1 + n % 7);
    Some(value + if is_ninth { "+" } else { "" })
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn data_of_the_first_release_opens_and_is_upgraded() {
    for (archive, keys) in
        [("written-by-5df4f5c.tar.xz", 1_838), ("written-by-5df4f5c-with-snapshot.tar.xz", 1_938)]
    {
        let data = unpack(archive);
        let mut network = Network::new("released");
        network.start(data.path());
        let ask = |words: &[&str]| network.redis(5952, words);
        assert_eq!(ask(&["DBSIZE"]), keys.to_string());
        for n in (0..2_000).step_by(37).chain([90, 180, 1_980]) {
            let expected = value_of(n).map(|value| value.trim_end().to_owned());
            let found = ask(&["GET", &format!("key:{n}")]);
            assert_eq!(found.trim_end(), expected.unwrap_or_default(), "key:{n}");
        }
        for digit in 0..10_u64 {
            let sum: u64 = (0..300).filter(|n| n % 10 == digit).sum();
            assert_eq!(ask(&["GET", &format!("counter:{digit}")]), sum.to_string());
        }
        assert_eq!(ask(&["STRLEN", "large"]), "300000");
        assert_eq!(ask(&["EXPIRETIME", "expires-2100"]), "4102444800");

        assert!(ask(&["HSET", "hash", "field", "1"]).contains("needs feature level 1"));
        let finish = ["upgrade", "--finish", "--at", "127.0.0.1:5951"];
        network.ask(program(), &finish);
        assert_eq!(ask(&["HSET", "hash", "field", "1"]), "1");
        network.stop();
        network.start(data.path());
        assert_eq!(network.redis(5953, &["HGET", "hash", "field"]), "1");
        assert_eq!(network.redis(5951, &["DBSIZE"]), (keys + 1).to_string());
    }
}
