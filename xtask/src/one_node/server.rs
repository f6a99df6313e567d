//! One server with a directory of its own, which can stop and start again.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use flotilla_testkit::PortRange;
use tempfile::TempDir;

use crate::connection::Connection;
use crate::{cpu, program, target};

const START_TIMEOUT: Duration = Duration::from_mins(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The program of a server.
#[derive(Clone, Debug)]
pub(super) enum Program {
    Flotilla,
    Valkey(PathBuf),
}

/// A server. Dropping the value kills it, and removes its data.
pub(super) struct Server {
    command: Command,
    process: Child,
    ports: PortRange,
    _directory: TempDir,
}

impl Server {
    /// Starts a server without data, and waits until it serves.
    pub(super) fn new(program: &Program, flags: &[&str]) -> anyhow::Result<Self> {
        let mut command = match program {
            Program::Flotilla => program::flotilla(),
            Program::Valkey(path) => Command::new(path),
        };
        if matches!(program, Program::Flotilla) {
            command.arg("redis-server");
        }
        let ports = PortRange::claim(1);
        let directory = tempfile::tempdir_in(target())?;
        command.args(["--bind", "127.0.0.1", "--port", &ports.first().to_string()]);
        command.arg("--dir").arg(directory.path());
        command.args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""]).args(flags);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let process = command.spawn().with_context(|| format!("can't start {program:?}"))?;
        let mut server = Self { command, process, ports, _directory: directory };
        server.await_service()?;
        Ok(server)
    }

    /// Kills the server and starts it again. Returns the time until it serves.
    pub(super) fn restart(&mut self) -> anyhow::Result<Duration> {
        self.process.kill()?;
        self.process.wait()?;
        let began = Instant::now();
        self.process = self.command.spawn()?;
        self.await_service()?;
        Ok(began.elapsed())
    }

    pub(super) fn connect(&self) -> anyhow::Result<Connection> {
        Ok(Connection::open(self.ports.first())?)
    }

    /// The CPU time of all threads since the start, microseconds.
    pub(super) fn cpu_micros(&self) -> u64 {
        cpu::of_process(self.process.id())
    }

    fn await_service(&mut self) -> anyhow::Result<()> {
        let until = Instant::now() + START_TIMEOUT;
        while self.connect().and_then(|mut it| it.pipeline(b"DBSIZE\r\n", 1)).is_err() {
            ensure!(self.process.try_wait()?.is_none(), "{:?} has ended", self.command);
            ensure!(Instant::now() < until, "{:?} does not serve", self.command);
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
