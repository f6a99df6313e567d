//! A process and its nodes: each node has its own lane. This file prepares the process, starts the
//! lanes (`start.rs`), and combines their results.
//!
//! The nodes share nothing but the process and its memory limit, and communicate like nodes on
//! different machines. So they need no locks, and have no behaviour that the simulator, which knows
//! only nodes, does not cover. They stop together: on a stop request, or when one of them fails.

use std::os::unix::process::CommandExt as _;
use std::panic::resume_unwind;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use signal_hook::consts::{SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::config::{Config, ServerError};
use crate::memory::Memory;
use crate::network::Network;
use crate::shared_state::SharedState;
use crate::start::run_node;
use crate::text_log::{Level, log_line};
use crate::worker::{Wake, spawn};
use crate::{io_threads, process_setup, text_log};

/// Runs nodes until the process receives a stop request. Errors are fatal; the caller prints the
/// error and exits with 1.
///
/// If a node must start anew, as after its disk has got a new identity, the process re-executes its
/// original command line, which restarts all its nodes.
pub fn run(nodes: Vec<Config>) -> Result<(), ServerError> {
    match run_once(nodes) {
        Err(ServerError::Restart) => Err(reexec()),
        ended => ended,
    }
}

/// Re-executes this program in the same process; returns only on failure.
fn reexec() -> ServerError {
    // `/proc/self/exe` works even if a newer program has replaced the file.
    let mut arguments = std::env::args_os();
    let mut program = Command::new("/proc/self/exe");
    program.arg0(arguments.next().unwrap_or_default());
    let error = program.args(arguments).exec();
    ServerError::system("can't restart this program")(error)
}

/// Runs the nodes until all have ended. Returns [`ServerError::Restart`] if the process must start
/// again.
fn run_once(nodes: Vec<Config>) -> Result<(), ServerError> {
    crate::memory::fit_address_space(nodes.len())?;
    let io_threads = nodes.first().map_or(1, |node| io_threads::count(node, nodes.len()));
    // The number of IO threads includes the lane.
    let clients_max = process_setup::raise_descriptors(nodes.len(), io_threads - 1);
    process_setup::disable_huge_pages();
    process_setup::set_process_name();
    let parent = nodes.iter().find_map(|node| node.parent);
    let several = nodes.len() > 1;
    let memory = nodes.first().map(|node| Memory::of(node, nodes.len()));
    let mut ready = Vec::new();
    let mut lanes = Lanes::default();
    for mut node in nodes {
        // `CONFIG GET` shows the number that is in use.
        node.options.startup.settings.insert("io-threads".to_owned(), io_threads.to_string());
        let clients_max = node.listening.clients_max.map_or(clients_max, |it| it.min(clients_max));
        let mut network =
            Network::new(clients_max).map_err(ServerError::system("can't watch sockets"))?;
        network.start_io_threads(io_threads - 1, node.io_threads.is_always_active)?;
        network.fit_timeouts(&node.options);
        network.number_clients_from(crate::start::random()?);
        let shared = Arc::new(SharedState::default());
        lanes.all.push((Arc::clone(&shared), network.waker()));
        ready.push((node, network, shared));
    }
    let lanes = Arc::new(lanes);
    // The handlers come first, since the parent's exit arrives as a signal.
    start_signals(&lanes)?;
    if let Some(parent) = parent {
        process_setup::end_with_parent(parent)?;
    }
    let run = |(node, network, shared): (Config, Network, Arc<SharedState>)| {
        let all_end = EndAll(&lanes);
        crate::allocator::count_separately();
        // `up` names the node in front of a line of text, but passes JSON on as it is.
        let has_label = several || (parent.is_some() && text_log::is_json());
        text_log::enter_node(has_label.then_some(node.me), node.options.log_level);
        let ended = run_node(&node, network, Arc::clone(&shared), memory.clone());
        shared.end();
        if matches!(ended, Err(ServerError::Left(_))) && parent.is_some() {
            // `up` starts all nodes that it has founded, and keeps running the remaining members.
            log_line(Level::Info, format_args!("node {} has left the cluster", node.me));
            // Dropping the guard would stop the other nodes of this process.
            std::mem::forget(all_end);
            return Ok(());
        }
        // The other nodes must not delay the exit or the restart for their shards' sake.
        if ended.is_err() {
            lanes.force_stop();
        }
        if several
            && let Err(error) = &ended
            && !matches!(error, ServerError::Restart)
        {
            // Log the error now, because the other nodes may take a while to stop.
            log_line(Level::Error, error);
        }
        ended
    };
    // The first node runs on the calling thread.
    let mut ready = ready.into_iter();
    let Some(first) = ready.next() else { return Ok(()) };
    let ended = thread::scope(|scope| {
        let mut threads = Vec::new();
        for node in ready {
            let lane = thread::Builder::new().name(format!("lane of node {}", node.0.me));
            let started = lane.spawn_scoped(scope, || run(node));
            threads.push(started.map_err(|error| {
                lanes.stop();
                ServerError::system("can't start a thread")(error)
            })?);
        }
        let mut ended = run(first);
        for thread in threads {
            let other = thread.join().unwrap_or_else(|panic| resume_unwind(panic));
            ended = match (ended, other) {
                // A failure takes precedence over a restart.
                (Err(ServerError::Restart), Err(error)) => Err(error),
                (ended, other) => ended.and(other),
            };
        }
        ended
    });
    lanes.conclude(ended)
}

/// All lanes of the process, to stop them.
#[derive(Debug, Default)]
struct Lanes {
    /// Each lane's flags, and its waker.
    all: Vec<(Arc<SharedState>, Arc<dyn Wake>)>,
    /// Whether a signal has requested a stop; the process then does not restart.
    stop_requested: AtomicBool,
}

impl Lanes {
    /// Asks each lane for a clean shutdown.
    fn stop(&self) {
        self.all.iter().for_each(|(shared, lane)| shared.stop(&**lane));
    }

    /// Makes each lane's shutdown skip its wait for other nodes. Requests no stop by itself.
    fn force_stop(&self) {
        self.all.iter().for_each(|(shared, _)| shared.force_stop());
    }

    /// Returns the result of the process, given the result of its nodes.
    fn conclude(&self, ended: Result<(), ServerError>) -> Result<(), ServerError> {
        match ended {
            Err(ServerError::Restart) if self.stop_requested.load(Ordering::Relaxed) => Ok(()),
            ended => ended,
        }
    }
}

/// A guard that stops all lanes when one lane ends for any reason, including a panic.
struct EndAll<'a>(&'a Lanes);

impl Drop for EndAll<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Turns a stop signal into a clean shutdown. A second signal skips waiting for the final dump and
/// for other nodes.
fn start_signals(lanes: &Arc<Lanes>) -> Result<(), ServerError> {
    let mut signals = Signals::new([SIGINT, SIGQUIT, SIGTERM])
        .map_err(ServerError::system("can't listen to signals"))?;
    let lanes = Arc::clone(lanes);
    spawn("signals", move || {
        for signal in signals.forever() {
            if signal == SIGINT {
                lanes.all.iter().for_each(|(shared, _)| shared.note_interrupt());
            }
            if lanes.stop_requested.swap(true, Ordering::Relaxed) {
                lanes.force_stop();
            }
            lanes.stop();
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopping_process_does_not_restart() {
        let lanes = Lanes::default();
        assert!(matches!(lanes.conclude(Err(ServerError::Restart)), Err(ServerError::Restart)));
        lanes.stop_requested.store(true, Ordering::Relaxed);
        assert!(lanes.conclude(Err(ServerError::Restart)).is_ok());
        assert!(lanes.conclude(Err(ServerError::Node("it failed".to_owned()))).is_err());
    }
}
