//! Bounds the time that a peer's packets have been on their way (P7).
//!
//! A forwarded write may lie for seconds in a hung node or in a stalled link, while its client
//! gives up and writes elsewhere. So a leader refuses a late batch, and the origin resends the
//! writes that are still wanted.
//!
//! The measure needs only this node's clock. A peer echoes this node's probes, and its requests for
//! the metadata lease, and a link delivers in order. So each packet behind an echo was sent after
//! the time that the echo returns.

use flotilla_node_base::facts::Facts;
use flotilla_raft::Time;
use flotilla_shard::NodeId;

use crate::Io;

/// A write enters a log within this time of its client's close, or never.
const WRITE_MICROS_MAX: u64 = 1_000_000;
/// A packet flows while its parts are at most this far apart.
const FLOW_GAP_MICROS_MAX: u64 = 100_000;
/// A peer whose last echo is older gets a probe at each tick.
const ECHO_MICROS_MAX: u64 = 300_000;

/// The earliest time at which a peer may have sent the packet that arrives next.
#[derive(Debug, Default)]
pub struct Transit {
    sent_after: Time,
}

impl Transit {
    /// Records that the peer has seen what this node has sent at `sent_at`.
    pub fn on_echo(&mut self, sent_at: Time, now: Time) {
        // The time comes from the peer.
        self.sent_after = self.sent_after.max(sent_at.min(now));
    }

    /// Records the time between two parts of a packet. That time does not count, or a slow link
    /// could never carry a long value.
    pub fn on_part(&mut self, gap_micros: u64) {
        if gap_micros <= FLOW_GAP_MICROS_MAX {
            self.sent_after = self.sent_after + gap_micros;
        }
    }
}

impl Io {
    /// Whether the packet that a peer has just delivered may be too old for its writes to run.
    pub fn is_late(&self, facts: &Facts, node: NodeId, now: Time) -> bool {
        // The origin may use the first quarter (`node-clients/connection/closed_clients.rs`).
        let micros_max = facts.options.beyond_election_micros(WRITE_MICROS_MAX) / 4 * 3;
        self.transit_micros(node, now) > micros_max + self.grace_period.micros(now)
    }

    /// Whether a peer's writes would soon count as late without a probe.
    pub fn needs_probe(&self, node: NodeId, now: Time) -> bool {
        self.transit_micros(node, now) > ECHO_MICROS_MAX
    }

    fn transit_micros(&self, node: NodeId, now: Time) -> u64 {
        self.peers.map.get(&node).map_or(0, |peer| now.since(peer.transit.sent_after))
    }
}
