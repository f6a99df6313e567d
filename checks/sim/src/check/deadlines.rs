//! The deadline of a write whose outcome is unknown (R2).
//!
//! Such a write takes effect within a second, or never. The second begins when the client's close
//! reaches the node's socket, whether or not the node runs then. It also begins when the node
//! closes the connection, ends, or answers `UNCERTAIN`. A close that is still in the network, or
//! behind bytes that the node does not read, begins nothing.
//!
//! `serializability.rs` and `sequential.rs` put the write before all calls sent after its deadline.

use std::collections::BTreeMap;

use crate::clock::{Micros, SECOND};
use crate::config::Config;

const MILLION: u64 = 1_000_000;

/// The ends of all connections.
#[derive(Debug)]
pub(crate) struct Deadlines {
    /// A second by the slowest clock, or more with a long election timeout.
    window: Micros,
    /// By connection: when a node's side first had the end.
    closed_at: BTreeMap<u64, Micros>,
}

impl Deadlines {
    pub(super) fn new(config: &Config) -> Self {
        let window =
            config.node.beyond_election_micros(SECOND) * MILLION / (MILLION - config.drift_ppm);
        Self { window, closed_at: BTreeMap::new() }
    }

    /// Records that a connection has ended at a node, or that its other side sends no more.
    pub(crate) fn on_close(&mut self, connection: u64, now: Micros) {
        self.closed_at.entry(connection).or_insert(now);
    }

    /// The deadline of a write that was given up at this time.
    pub(crate) fn after(&self, given_up: Micros) -> Micros {
        given_up + self.window
    }

    /// The deadline of the unanswered writes of a connection.
    pub(crate) fn of_connection(&self, connection: u64) -> Micros {
        self.closed_at.get(&connection).map_or(Micros::MAX, |at| self.after(*at))
    }
}
