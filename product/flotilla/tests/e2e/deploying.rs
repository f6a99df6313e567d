//! The command lines of `deploy/` on three machines of their own, whose names come to stand for
//! other addresses.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::support::{Process, program, wait_for};

/// Three network namespaces at a bridge in a fourth; all go when the test ends.
struct Machines {
    prefix: String,
    /// The host name of each machine.
    names: [&'static str; 3],
    directory: TempDir,
}

impl Machines {
    fn new(test: &str, names: [&'static str; 3]) -> Self {
        let prefix = format!("flotilla-{test}-{}", std::process::id());
        let directory = tempfile::tempdir().expect("a directory for the test");
        for file in ["secret", "password"] {
            std::fs::write(directory.path().join(file), file).expect("there is room");
        }
        let machines = Self { prefix, names, directory };
        (0..=3).for_each(|machine| ip(&format!("netns add {}", machines.namespace(machine))));
        let switch = machines.namespace(0);
        ip(&format!("-n {switch} link add bridge up type bridge"));
        for machine in 1..=3 {
            let namespace = machines.namespace(machine);
            ip(&format!(
                "-n {switch} link add port{machine} type veth peer eth0 netns {namespace}"
            ));
            ip(&format!("-n {switch} link set port{machine} master bridge up"));
            ip(&format!("-n {namespace} link set eth0 up"));
            ip(&format!("-n {namespace} link set lo up"));
            std::fs::create_dir_all(machines.etc(machine)).expect("the test runs as root");
            let switches = machines.etc(machine).join("nsswitch.conf");
            std::fs::write(switches, "hosts: files\n").expect("there is room");
        }
        machines
    }

    fn namespace(&self, machine: usize) -> String {
        format!("{}-{machine}", self.prefix)
    }

    /// The files that stand in a machine's `/etc`.
    fn etc(&self, machine: usize) -> PathBuf {
        Path::new("/etc/netns").join(self.namespace(machine))
    }

    /// Gives the machines addresses that end with these numbers, and tells all of them.
    fn number(&self, numbers: [u8; 3]) {
        let line = |(number, name)| format!("10.77.0.{number} {name}\n");
        let hosts: String = numbers.into_iter().zip(self.names).map(line).collect();
        for (machine, number) in (1..=3).zip(numbers) {
            let namespace = self.namespace(machine);
            let address = format!("10.77.0.{number}/24");
            let shown = Command::new("ip").args(["-n", &namespace, "address"]).output();
            if !String::from_utf8_lossy(&shown.expect("there is `ip`").stdout).contains(&address) {
                ip(&format!("-n {namespace} address flush dev eth0"));
                ip(&format!("-n {namespace} address add {address} dev eth0"));
            }
            ip(&format!("-n {namespace} neighbour flush all"));
            std::fs::write(self.etc(machine).join("hosts"), &hosts).expect("there is room");
        }
    }

    /// A command line of `deploy/` on a machine, with the test's files in the place of its own.
    fn command(&self, machine: usize, line: &str) -> Command {
        let files = self.directory.path().display();
        let data = format!("{files}/data-{machine}");
        let line = line.replace("/var/lib/flotilla", &data).replace("/data/node", &data);
        let line = line.replace("/etc/flotilla", &files.to_string());
        let line = line.replace("/secrets", &files.to_string());
        let line = line.replace("$(POD)", &format!("flotilla-{}", machine - 1));
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace(machine), program()]);
        command.args(line.split_whitespace());
        command
    }

    fn start(&self, machine: usize, line: &str) -> Process {
        let log = self.directory.path().join(format!("log-{machine}"));
        Process::start(self.command(machine, line), &log)
    }

    /// Runs a verb against a machine, and returns its output if it succeeds.
    fn ask(&self, machine: usize, verb: &str, words: &str) -> Option<String> {
        let at = self.names[machine - 1];
        let line = format!("{verb} --at {at}:7000 --password-file /etc/flotilla/password {words}");
        let output = self.command(1, &line).output().expect("it starts");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// The line serves, also after one machine and then all have got other addresses.
    fn serve_with_changing_addresses(&self, line: &str) {
        let is_well = || wait_for("all is well", || self.ask(1, "status", ""));
        self.number([1, 2, 3]);
        let mut nodes = [1, 2, 3].map(|machine| self.start(machine, line));
        let status = is_well();
        assert!(status.contains(&format!("{}:7000", self.names[2])), "{status}");
        let has_all_slots = |row: &str| row.split_whitespace().take(2).eq(["1", "16384"]);
        assert!(status.lines().any(has_all_slots), "one shard: {status}");
        assert_eq!(self.ask(1, "shell", "INCR starts").as_deref(), Some("1"));

        assert!(nodes[2].interrupt().success());
        self.number([1, 2, 13]);
        nodes[2] = self.start(3, line);
        is_well();
        assert_eq!(self.ask(3, "shell", "INCR starts").as_deref(), Some("2"));

        nodes.iter_mut().for_each(Process::terminate);
        assert!(nodes.iter_mut().all(|node| node.wait().success()), "if all nodes ask, all may go");
        self.number([13, 21, 2]);
        let _nodes = [1, 2, 3].map(|machine| self.start(machine, line));
        is_well();
        assert_eq!(self.ask(2, "shell", "INCR starts").as_deref(), Some("3"));
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for machine in 0..=3 {
            let _ = Command::new("ip").args(["netns", "del", &self.namespace(machine)]).status();
            let _ = std::fs::remove_dir_all(self.etc(machine));
        }
    }
}

fn ip(words: &str) {
    let status = Command::new("ip").args(words.split(' ')).status();
    assert!(status.expect("there is `ip`").success(), "ip {words}");
}

#[test]
#[ignore = "needs ip, and network namespaces"]
fn in_namespaces_the_unit_serves_with_changing_addresses() {
    let settings = include_str!("../../../../deploy/flotilla.toml")
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once(" = "));
    let flags: Vec<_> =
        settings.map(|(key, value)| format!("--{key} {}", value.trim_matches('"'))).collect();
    Machines::new("unit", ["db1", "db2", "db3"])
        .serve_with_changing_addresses(&format!("serve {}", flags.join(" ")));
}

#[test]
#[ignore = "needs ip, and network namespaces"]
fn in_namespaces_the_compose_file_serves_with_changing_addresses() {
    let line =
        list_in(include_str!("../../../../deploy/compose.yaml"), "command:").replace("/run", "");
    Machines::new("compose", ["db1", "db2", "db3"]).serve_with_changing_addresses(&line);
}

/// The items of the YAML list under `key`, between spaces.
fn list_in(yaml: &str, key: &str) -> String {
    let lines = yaml.lines().map(str::trim).skip_while(|line| *line != key).skip(1);
    lines.map_while(|line| line.strip_prefix("- ")).collect::<Vec<_>>().join(" ")
}
