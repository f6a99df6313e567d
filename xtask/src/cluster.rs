//! Clusters of real processes on this machine, for measurements.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::{cargo, succeed, target};

/// The time limit for a cluster to become ready.
const START_TIMEOUT: Duration = Duration::from_mins(5);
/// The polling interval during the start.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The configuration of a cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape<'a> {
    pub(crate) nodes: u16,
    pub(crate) shards: u32,
    /// The port of the first node.
    pub(crate) port: u16,
    /// The data directory, which may already exist.
    pub(crate) data: &'a Path,
    /// Further options of `flotilla up`.
    pub(crate) more: &'a [&'a str],
}

/// A cluster of `flotilla up`. Dropping the value kills it.
pub(crate) struct Cluster {
    up: Child,
    first: String,
}

impl Cluster {
    /// Starts a cluster, and waits until it is ready.
    pub(crate) fn start(shape: &Shape<'_>) -> anyhow::Result<Self> {
        let mut cluster = Self::launch(shape)?;
        let until = Instant::now() + START_TIMEOUT;
        while !cluster.status().is_ok_and(|status| is_ready(&status)) {
            cluster.check_alive()?;
            if Instant::now() > until {
                bail!("the cluster at {} is not ready in {START_TIMEOUT:?}", cluster.first);
            }
            thread::sleep(POLL_INTERVAL);
        }
        cluster.wait_for_banner()?;
        Ok(cluster)
    }

    /// Waits until `up` prints its banner. Before that, `up` exits as soon as any node does.
    fn wait_for_banner(&mut self) -> anyhow::Result<()> {
        let stdout = self.up.stdout.as_mut().context("it was started with a pipe")?;
        stdout.read_exact(&mut [0]).context("flotilla up printed no banner; see its errors above")
    }

    /// Starts a cluster without waiting.
    pub(crate) fn launch(shape: &Shape<'_>) -> anyhow::Result<Self> {
        let Shape { nodes, shards, port, data, more } = shape;
        let mut up = flotilla();
        up.args(["up", "--nodes", &nodes.to_string(), "--shards", &shards.to_string()]);
        up.args(["--port", &port.to_string(), "--data"]).arg(data).args(*more);
        let up = up.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("flotilla up")?;
        Ok(Self { up, first: format!("127.0.0.1:{port}") })
    }

    /// Fails if `up` has exited.
    pub(crate) fn check_alive(&mut self) -> anyhow::Result<()> {
        match self.up.try_wait()? {
            Some(status) => bail!("flotilla up has ended ({status}); see its errors above"),
            None => Ok(()),
        }
    }

    /// Stops the nodes as Ctrl-C does, and waits for them.
    pub(crate) fn stop(mut self) -> anyhow::Result<()> {
        kill_process(Pid::from_child(&self.up), Signal::INT)?;
        self.up.wait()?;
        Ok(())
    }

    /// The process id of `flotilla up`, the parent of the nodes.
    pub(crate) fn process(&self) -> u32 {
        self.up.id()
    }

    /// The output of `flotilla status --json`.
    pub(crate) fn status(&self) -> anyhow::Result<Value> {
        let mut status = flotilla();
        status.args(["status", "--json", "--at", &self.first]).stderr(Stdio::null());
        parsed(status)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // The nodes exit with their parent.
        let _ = self.up.kill();
        let _ = self.up.wait();
        thread::sleep(Duration::from_secs(1));
    }
}

fn is_ready(status: &Value) -> bool {
    let all = |list: &Value, is: fn(&Value) -> bool| {
        list.as_array().is_some_and(|list| !list.is_empty() && list.iter().all(is))
    };
    all(&status["nodes"], |node| node["ready"] == true)
        && all(&status["shards"], |shard| shard["leader"].is_u64())
}

/// The binary from `--program`.
static PROGRAM: OnceLock<PathBuf> = OnceLock::new();

/// Makes [`flotilla`] run `program`, or builds the release binary if there is none.
pub(crate) fn use_or_build(program: Option<&Path>) -> anyhow::Result<()> {
    let Some(program) = program else {
        return succeed(cargo("build --quiet --release --bin flotilla"));
    };
    let first = PROGRAM.set(program.to_owned()).is_ok();
    assert!(first, "one run of a verb measures one binary");
    Ok(())
}

/// The path of the binary that [`use_or_build`] chose.
pub(crate) fn program() -> PathBuf {
    PROGRAM.get().cloned().unwrap_or_else(|| target().join("release/flotilla"))
}

/// A command that runs the binary.
pub(crate) fn flotilla() -> Command {
    Command::new(program())
}

/// Runs a command, and parses its output as JSON.
pub(crate) fn json_of(mut command: Command) -> anyhow::Result<Value> {
    command.stderr(Stdio::inherit());
    parsed(command)
}

fn parsed(mut command: Command) -> anyhow::Result<Value> {
    let output = command.output().context("can't be run")?;
    if !output.status.success() {
        bail!("it has failed ({})", output.status);
    }
    serde_json::from_slice(&output.stdout).context("it prints no JSON")
}
