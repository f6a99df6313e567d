//! A server of Redis or Valkey, as a reference or as a source of data.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::{PortRange, Process, Wire, wait_for};

/// A running server, which ends when the value is dropped.
#[derive(Debug)]
pub struct RedisServer {
    /// A connection to the server.
    pub wire: Wire,
    /// The server's port on loopback.
    pub port: u16,
    /// The server's process.
    pub process: Process,
    _place: Option<(PortRange, TempDir)>,
}

impl RedisServer {
    /// Starts a server with its files in a directory, and waits until it has loaded them.
    pub fn start(program: &str, port: u16, directory: &Path, flags: &str) -> Self {
        let mut command = Command::new(program);
        command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""]);
        command.args(["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"]);
        command.args(flags.split_whitespace()).current_dir(directory);
        let process = Process::start(command, &directory.join(format!("{port}.log")));
        let mut wire = wait_for("the server listens", || Wire::connect(port).ok());
        wait_for("the server has loaded", || (!wire.say("PING").contains("LOADING")).then_some(()));
        Self { wire, port, process, _place: None }
    }

    /// Starts an empty server on a free port.
    pub fn empty(program: &str) -> Self {
        let ports = PortRange::claim(1);
        let directory = tempfile::tempdir().expect("a directory for the server");
        let server = Self::start(program, ports.first(), directory.path(), "");
        Self { _place: Some((ports, directory)), ..server }
    }

    /// The server's URL.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }
}
