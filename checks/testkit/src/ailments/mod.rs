//! Makes real nodes half dead: slow and lossy links, slow disks, and a CPU quota.
//!
//! A preloaded library (`shim.c`) delays a node's syncs, and routes its connections to other nodes
//! through a [`relay`] for each pair. Clients reach the nodes directly. All traffic stays on
//! loopback.

mod relay;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use relay::{Quality, Relay};

/// A node's sickness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ailment {
    /// The node's links take this many milliseconds longer, each way.
    Delay(u64),
    /// The node's links lose this percentage of the packets; 100 cuts the node off.
    Loss(u32),
    /// Each sync takes this many milliseconds.
    SlowDisk(u64),
    /// The process is stopped for this many of every 100 milliseconds.
    Starved(u64),
}

impl Ailment {
    /// The words by which a verdict must name the ailment, after the node.
    pub fn claim(self) -> &'static str {
        match self {
            Self::Loss(100) => "is cut off",
            Self::Delay(_) | Self::Loss(_) => "has a slow link",
            Self::SlowDisk(_) => "has a slow disk",
            Self::Starved(_) => "is starved of CPU",
        }
    }
}

/// The means to make the nodes of one cluster sick.
#[derive(Debug)]
pub(crate) struct Ailments {
    directory: PathBuf,
    /// By the ports of the dialling and the dialled node.
    relays: BTreeMap<(u16, u16), Relay>,
    /// The links when no node is sick.
    usual: Quality,
    /// The threads that stop processes, each until its sender is dropped.
    quotas: Vec<(Sender<()>, JoinHandle<()>)>,
}

impl Ailments {
    /// Builds the library in `directory`, and starts the relays between the nodes at these ports.
    pub(crate) fn prepare(directory: &Path, ports: &[u16]) -> Self {
        std::fs::write(directory.join("shim.c"), include_str!("shim.c")).expect("there is room");
        let flags = "-O1 -Wall -Wextra -Werror -shared -fPIC shim.c -o shim.so".split(' ');
        let built = Command::new("cc").args(flags).current_dir(directory).status();
        assert!(built.expect("there is a C compiler").success(), "shim.c does not compile");
        let pairs = ports.iter().flat_map(|from| ports.iter().map(move |to| (*from, *to)));
        let relays = pairs.filter(|(from, to)| from != to).map(|it| (it, Relay::start(it.1)));
        let (directory, relays) = (directory.to_owned(), relays.collect());
        Self { directory, relays, usual: Quality::default(), quotas: Vec::new() }
    }

    /// Gives all healthy links this delay, each way.
    pub(crate) fn set_usual_delay(&mut self, delay: Duration) {
        self.usual.delay = delay;
        self.cure();
    }

    /// Prepares the command that starts the node at a port.
    pub(crate) fn equip(&self, command: &mut Command, port: u16) {
        command.env("LD_PRELOAD", self.directory.join("shim.so")).env("SHIM_DISK", self.disk(port));
        for ((_, to), relay) in self.relays.iter().filter(|((from, _), _)| *from == port) {
            command.env(format!("SHIM_ROUTE_{to}"), relay.port().to_string());
        }
    }

    /// Makes the node at a port sick. Only a quota needs a running process.
    pub(crate) fn begin(&mut self, port: u16, process: Option<u32>, ailment: Ailment) {
        let quality = match ailment {
            Ailment::Delay(ms) => Quality { delay: Duration::from_millis(ms), loss_percent: 0 },
            Ailment::Loss(loss_percent) => Quality { loss_percent, ..self.usual },
            Ailment::SlowDisk(ms) => return self.set_disk(port, ms),
            Ailment::Starved(ms) => return self.starve(process.expect("the node runs"), ms),
        };
        let links = self.relays.iter().filter(|((from, to), _)| [*from, *to].contains(&port));
        links.for_each(|(_, relay)| relay.set(quality));
    }

    /// Ends all ailments.
    pub(crate) fn cure(&mut self) {
        for ((from, _), relay) in &self.relays {
            relay.set(self.usual);
            self.set_disk(*from, 0);
        }
        for (sender, thread) in self.quotas.drain(..) {
            drop(sender);
            thread.join().expect("the thread does not panic");
        }
    }

    fn starve(&mut self, process: u32, stopped_ms: u64) {
        let process = Pid::from_raw(process as i32).expect("a process has an id");
        let (sender, end) = channel();
        let [stopped, running] = [stopped_ms, 100 - stopped_ms].map(Duration::from_millis);
        let thread = thread::spawn(move || {
            while end.recv_timeout(running) == Err(RecvTimeoutError::Timeout) {
                // A failed test kills the process first.
                let _ = kill_process(process, Signal::STOP);
                thread::sleep(stopped);
                let _ = kill_process(process, Signal::CONT);
            }
        });
        self.quotas.push((sender, thread));
    }

    fn set_disk(&self, port: u16, sync_ms: u64) {
        File::create(self.disk(port)).and_then(|it| it.set_len(sync_ms)).expect("there is room");
    }

    fn disk(&self, port: u16) -> PathBuf {
        self.directory.join(format!("sync-time-{port}"))
    }
}
