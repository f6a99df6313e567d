//! A network for nodes that need fixed addresses.

use std::fs::File;
use std::os::fd::AsFd as _;
use std::process::Command;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::Process;

/// A network namespace with a loopback of its own; gone when the test ends, with all that runs in
/// it.
pub(crate) struct Network {
    name: String,
    pub(crate) nodes: Vec<Process>,
}

impl Network {
    pub(crate) fn new(name: &str) -> Self {
        let name = format!("flotilla-{name}-{}", std::process::id());
        let network = Self { name, nodes: Vec::new() };
        let made = Command::new("ip").args(["netns", "add", &network.name]).status();
        assert!(made.expect("there is `ip`").success(), "a network namespace");
        network.ask("ip", &["link", "set", "lo", "up"]);
        network
    }

    /// Moves the calling thread into the namespace, with the processes that it starts from now on.
    pub(crate) fn enter(&self) {
        let file = File::open(format!("/run/netns/{}", self.name)).expect("`ip` has made it");
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
            .expect("root may do that");
    }

    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name, program]);
        command
    }

    /// Runs a program there, and returns its output.
    pub(crate) fn ask(&self, program: &str, args: &[&str]) -> String {
        let output = self.command(program).args(args).output().expect("it is there");
        assert!(output.status.success(), "{program} {args:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
    }

    pub(crate) fn stop(&mut self) {
        self.nodes.clear();
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.stop();
        let _ = Command::new("ip").args(["netns", "del", &self.name]).status();
    }
}
