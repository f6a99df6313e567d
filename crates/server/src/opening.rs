//! The time between the start of a lane and the moment at which its node serves clients.

use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use crate::config::Config;
use crate::network::Network;

/// Clients wait at most this long to be accepted. A node that loads for longer answers `LOADING`.
const HOLD_MAX: Duration = Duration::from_secs(3);

/// The work that waits for a node's start.
#[derive(Debug)]
pub(crate) struct Opening {
    started: Option<Sender<()>>,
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
        if let Some(started) = self.started.as_ref().filter(|_| has_started) {
            // The receiver may have ended.
            let _ = started.send(());
        }
        has_started
    }
}
