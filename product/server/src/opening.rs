//! The time between the start of a node's event loop and the moment at which the node serves
//! clients.
//!
//! Two things may wait for that moment. New connections stay in the listeners' backlogs, so that
//! the clients of a quick start get no `LOADING`. And the binary waits for a message that the node
//! has started. The event loop calls [`Opening::advance`] before each turn, until the wait is over.

use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use crate::config::Config;
use crate::network::Network;

/// Clients wait at most this long to be accepted. A node that loads for longer answers `LOADING`.
const HOLD_MAX: Duration = Duration::from_secs(3);

/// The work that waits for a node's start.
#[derive(Debug)]
pub(crate) struct Opening {
    /// Gets the message.
    started: Option<Sender<()>>,
    /// The time from which connections are accepted in any case.
    hold_until: Instant,
}

impl Opening {
    /// Begins to wait, unless nothing waits for the start.
    pub(crate) fn begin(config: &Config, network: &mut Network) -> Option<Self> {
        let holds = config.listening.holds_first_clients;
        network.set_accepting(!holds);
        (holds || config.started.is_some()).then(|| Self {
            started: config.started.clone(),
            hold_until: Instant::now() + HOLD_MAX,
        })
    }

    /// Lets clients in and reports the start, when each is due. Returns whether the wait is over.
    pub(crate) fn advance(&self, has_started: bool, network: &mut Network) -> bool {
        if has_started || Instant::now() >= self.hold_until {
            network.set_accepting(true);
        }
        if has_started && let Some(started) = &self.started {
            // The receiver may have ended.
            let _ = started.send(());
        }
        has_started
    }
}
