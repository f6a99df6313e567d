//! The nodes on which clients may rely. If one node fails at a time, a client of any other node
//! sees no error, no end of its connection and no long wait: its node holds requests meanwhile.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::ledger::lock;

/// The longest wait for a reply of a serving node.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(5);

/// The promise of a node to its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duty {
    /// The node answers every command.
    Serving,
    /// The node may refuse commands and close connections, but answers all that it executes.
    Leaving,
    /// The node is down, or is about to go down.
    Off,
}

/// The duty of each address, and the moment at which its node last began to serve.
#[derive(Default)]
pub(super) struct Roster(Mutex<BTreeMap<String, (Duty, Instant)>>);

impl Roster {
    pub(super) fn set(&self, address: String, duty: Duty) {
        let mut nodes = lock(&self.0);
        let (current, since) = nodes.entry(address).or_insert((Duty::Off, Instant::now()));
        if *current == Duty::Off {
            *since = Instant::now();
        }
        *current = duty;
    }

    /// The duty of a node towards a connection that was opened at a moment.
    pub(super) fn duty(&self, address: &str, connected: Instant) -> Duty {
        match lock(&self.0).get(address) {
            Some(&(duty, since)) if since <= connected => duty,
            _ => Duty::Off,
        }
    }
}
