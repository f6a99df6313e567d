//! A process and its nodes: each node has a thread of its own, its lane.
//!
//! They share nothing but the process, and talk to each other as nodes of different machines do. So
//! there is no lock between them, and nothing about them that the simulator, which knows only
//! nodes, has not seen. They end together: when the process is told to stop, and when one of them
//! has to.

use std::os::unix::process::CommandExt as _;
use std::panic::resume_unwind;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::config::{Config, ServerError};
use crate::console::{Level, say};
use crate::memory::Memory;
use crate::network::Network;
use crate::start::run_node;
use crate::watch::Watched;
use crate::worker::{Wake, spawn};
use crate::{console, guard};

/// Runs nodes until the process is told to stop. Errors are final; a caller prints them and exits
/// with 1.
///
/// A node whose disk has become another one (P4) begins anew as the same process, by the command
/// line that it was started with, and the others with it.
pub fn run(nodes: Vec<Config>) -> Result<(), ServerError> {
    match run_once(nodes) {
        Err(ServerError::Restart) => Err(start_again()),
        ended => ended,
    }
}

/// Replaces this process by a new one of the same program; comes back with an error only.
fn start_again() -> ServerError {
    // Also where the program was replaced by a newer one since.
    let mut arguments = std::env::args_os();
    let mut program = Command::new("/proc/self/exe");
    program.arg0(arguments.next().unwrap_or_default());
    let error = program.args(arguments).exec();
    ServerError::system("can't start this program again")(error)
}

fn run_once(nodes: Vec<Config>) -> Result<(), ServerError> {
    let clients_max = guard::raise_descriptors(nodes.len());
    guard::take_small_pages();
    guard::take_name();
    let parent = nodes.iter().find_map(|node| node.parent);
    let several = nodes.len() > 1;
    let memory = nodes.first().map(|node| Memory::of(node, nodes.len()));
    let (mut ready, mut lanes) = (Vec::new(), Lanes::default());
    for node in nodes {
        let network =
            Network::new(clients_max).map_err(ServerError::system("can't watch sockets"))?;
        let watched = Arc::new(Watched::default());
        lanes.all.push((Arc::clone(&watched), network.waker()));
        ready.push((node, network, watched));
    }
    let lanes = Arc::new(lanes);
    start_signals(&lanes)?;
    if let Some(parent) = parent {
        guard::end_with_parent(parent)?;
    }
    let run = |(node, network, watched): (Config, Network, Arc<Watched>)| {
        let all_end = EndAll(&lanes);
        if several {
            console::speak_for(node.me);
        }
        let ended = run_node(&node, network, Arc::clone(&watched), memory.clone());
        watched.end();
        if matches!(ended, Err(ServerError::Left(_))) && parent.is_some() {
            // `up` starts all nodes that it has founded, and goes on with those that are members.
            say(Level::Info, format_args!("node {} has left the cluster", node.me));
            std::mem::forget(all_end);
            return Ok(());
        }
        if ended.is_err() {
            lanes.hurry();
        }
        if several && let Err(error) = &ended {
            // The others may take a while to stop.
            say(Level::Error, error);
        }
        ended
    };
    // The first has the thread that is there already.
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
                // Nothing is tried again where something has failed.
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
    all: Vec<(Arc<Watched>, Arc<dyn Wake>)>,
    /// Somebody has told the process to stop: it does not begin anew.
    told: AtomicBool,
}

impl Lanes {
    fn stop(&self) {
        self.all.iter().for_each(|(watched, lane)| watched.stop(&**lane));
    }

    fn hurry(&self) {
        self.all.iter().for_each(|(watched, _)| watched.hurry());
    }

    /// How the process ends if its nodes have `ended` so.
    fn conclude(&self, ended: Result<(), ServerError>) -> Result<(), ServerError> {
        match ended {
            Err(ServerError::Restart) if self.told.load(Ordering::Relaxed) => Ok(()),
            ended => ended,
        }
    }
}

/// Stops all lanes when one of them has ended, however it did.
struct EndAll<'a>(&'a Lanes);

impl Drop for EndAll<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Turns SIGINT and SIGTERM into a clean stop; after a second signal it waits for no other node.
fn start_signals(lanes: &Arc<Lanes>) -> Result<(), ServerError> {
    let mut signals =
        Signals::new([SIGINT, SIGTERM]).map_err(ServerError::system("can't listen to signals"))?;
    let lanes = Arc::clone(lanes);
    spawn("signals", move || {
        for _ in signals.forever() {
            if lanes.told.swap(true, Ordering::Relaxed) {
                lanes.hurry();
            }
            lanes.stop();
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_was_told_to_stop_does_not_begin_anew() {
        let lanes = Lanes::default();
        assert!(matches!(lanes.conclude(Err(ServerError::Restart)), Err(ServerError::Restart)));
        lanes.told.store(true, Ordering::Relaxed);
        assert!(lanes.conclude(Err(ServerError::Restart)).is_ok());
        assert!(lanes.conclude(Err(ServerError::Node("it failed".to_owned()))).is_err());
    }
}
