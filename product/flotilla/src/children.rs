//! The processes of a local cluster, each with one node or several.
//!
//! `up.rs` starts each process as `flotilla node-of-up` (`node.rs`), and polls for exits. The
//! processes' logs go to the standard error of `up`, with the nodes' numbers in front of each line.
//!
//! Invariant: no process outlives `up`. Dropping [`Children`] kills the processes. If `up` is
//! killed, each process gets `SIGTERM` from the kernel, for which `--parent` makes it ask.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use std::os::unix::process::CommandExt as _;

use anyhow::Context as _;
use flotilla_server::LogFormat;
use rustix::process::{Pid, Signal, kill_process};

use crate::arguments::{Sizes, Up};
use crate::cluster_file::{CLUSTER_FILE, ClusterFile};
use crate::tls::TestCertificates;

/// The time that nodes get to stop cleanly.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval for polling processes while they stop.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The processes of a local cluster. Dropping this value kills them.
#[derive(Debug)]
pub(crate) struct Children {
    running: Vec<Running>,
    /// The processes that have exited, kept for a restart.
    ended: Vec<Launch>,
}

/// The way to start a process.
#[derive(Debug)]
struct Launch {
    /// The process's nodes, as shown in messages.
    name: String,
    command: Command,
    /// The text in front of each line of its log.
    prefix: String,
}

impl Launch {
    /// Starts the process, and the thread that forwards its log.
    fn start(mut self) -> anyhow::Result<Running> {
        let child = self.command.spawn();
        let mut child = child.with_context(|| format!("can't start {}", self.name))?;
        let lines = child.stderr.take().map(|lines| prefix_lines(self.prefix.clone(), lines));
        Ok(Running { launch: self, child, lines })
    }
}

/// A process.
#[derive(Debug)]
struct Running {
    launch: Launch,
    child: Child,
    /// The thread that forwards the process's standard error until its end.
    lines: Option<JoinHandle<()>>,
}

impl Children {
    /// Starts all nodes. Must be called on the main thread, because the nodes exit when the thread
    /// that started them does.
    pub(crate) fn start(
        up: &Up,
        file: &ClusterFile,
        trial: Option<&TestCertificates>,
    ) -> anyhow::Result<Self> {
        let Up { data: directory, limits, sizes, password, operation, .. } = up;
        let program = std::env::current_exe().context("can't find the flotilla executable")?;
        let mut children = Self { running: Vec::new(), ended: Vec::new() };
        let processes: Vec<_> = file.numbers.nodes_by_process().collect();
        // `--max-memory` is the total of all processes.
        let memory = limits.max_memory.map(|bytes| bytes / processes.len().max(1) as u64);
        for nodes in processes {
            let name = name(&nodes);
            let mut command = Command::new(&program);
            command.arg("node-of-up").args(operation.words());
            command.arg("--cluster").arg(directory.join(CLUSTER_FILE));
            for node in nodes {
                command.args(["--node", &node.to_string()]);
                command.arg("--data").arg(directory.join(format!("node-{node}")));
            }
            command.args(["--parent", &std::process::id().to_string()]);
            // The children inherit a password from the environment.
            if let Some(file) = &password.password_file {
                command.arg("--password-file").arg(file);
            }
            if let Some(trial) = trial {
                command.arg("--trial-tls").arg(trial.directory());
            }
            let Sizes { segment_bytes, snapshot_log_bytes, known_level } = *sizes;
            for (name, number) in [
                ("--max-memory", memory),
                ("--segment-bytes", segment_bytes),
                ("--snapshot-log-bytes", snapshot_log_bytes),
                ("--known-level", known_level.map(u64::from)),
            ] {
                if let Some(number) = number {
                    command.args([name, &number.to_string()]);
                }
            }
            // With its own process group, a child doesn't get Ctrl-C; this process stops the nodes.
            command.process_group(0);
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
            // A prefix would break a line of JSON, which names its node in a field.
            let is_json = operation.log_format == LogFormat::Json;
            let prefix = if is_json { String::new() } else { format!("{name} | ") };
            children.running.push(Launch { name, command, prefix }.start()?);
        }
        Ok(children)
    }

    /// Starts the processes that have exited again. Must be called on the main thread.
    pub(crate) fn restart_ended(&mut self) -> anyhow::Result<()> {
        for launch in std::mem::take(&mut self.ended) {
            self.running.push(launch.start()?);
        }
        Ok(())
    }

    /// Returns the names and exit statuses of the processes that have exited since the last call.
    /// Their output has been forwarded completely.
    pub(crate) fn take_ended(&mut self) -> Vec<(String, ExitStatus)> {
        let mut ended = Vec::new();
        for mut process in std::mem::take(&mut self.running) {
            if let Ok(Some(status)) = process.child.try_wait() {
                // The process's last lines must appear before the caller reports its exit.
                let _ = process.lines.map(JoinHandle::join);
                ended.push((process.launch.name.clone(), status));
                self.ended.push(process.launch);
            } else {
                self.running.push(process);
            }
        }
        ended
    }

    /// Whether all processes have exited.
    pub(crate) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Sends SIGTERM to all processes and waits for them. The drop of `self` then kills those that
    /// have exceeded the timeout.
    pub(crate) fn stop(mut self) {
        for Running { child, .. } in &self.running {
            // No process of this list has been waited for, so its id can't belong to another.
            let _ = i32::try_from(child.id())
                .ok()
                .and_then(Pid::from_raw)
                .map(|pid| kill_process(pid, Signal::TERM));
        }
        let until = Instant::now() + STOP_TIMEOUT;
        while Instant::now() < until && !self.is_empty() {
            self.take_ended();
            thread::sleep(LOOK_EVERY);
        }
    }
}

impl Drop for Children {
    fn drop(&mut self) {
        for Running { child, .. } in &mut self.running {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Names a process by its nodes: `node 1`, `nodes 1 and 4`.
fn name(nodes: &[usize]) -> String {
    let numbers: Vec<String> = nodes.iter().map(usize::to_string).collect();
    format!("node{} {}", if nodes.len() == 1 { "" } else { "s" }, numbers.join(" and "))
}

/// Forwards a process's output, with a prefix on each line.
fn prefix_lines(prefix: String, lines: ChildStderr) -> JoinHandle<()> {
    thread::spawn(move || {
        for line in BufReader::new(lines).split(b'\n').map_while(Result::ok) {
            let mut text = prefix.clone().into_bytes();
            text.extend_from_slice(&line);
            text.push(b'\n');
            let _ = std::io::stderr().lock().write_all(&text);
        }
    })
}
