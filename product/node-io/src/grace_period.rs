//! A grace period keeps a long value from causing an election (P35).
//!
//! A node copies a value in one piece, so a hundred megabytes block its event loop for longer than
//! an election timeout. The node that first meets such a value asks all nodes for a grace period,
//! which grows with the value. During that period the nodes count a silent peer as alive, and
//! neither resend nor fail requests. `long_turns` puts off those timeouts.
//!
//! # Invariants
//! - A request never shortens the period, and extends it by at most [`LENGTH_MICROS_MAX`].
//! - A peer whose connection closes gets no grace, so a crashed process is still noticed at once.
//! - Only liveness depends on the period.

use flotilla_kv::limits::WRITE_BYTES_MAX;
use flotilla_kv::rare::Limit;
use flotilla_raft::Time;
use flotilla_shard::NodeId;

use crate::Io;
use crate::transport::codec::Control;

/// A shorter value needs no grace period.
pub const LONG_VALUE_BYTES: usize = 14 << 20;
/// The simulator's substitute, which its short values reach.
const TINY_LONG_VALUE_BYTES: usize = 64;
/// A slow machine gets through this many bytes in a microsecond, with all copies and the disk.
const BYTES_PER_MICRO: usize = 16;
/// The period of the longest write, and so the longest silence of a hung peer that is excused.
const LENGTH_MICROS_MAX: u64 = (WRITE_BYTES_MAX / BYTES_PER_MICRO) as u64;
/// A period is renewed only when it falls short by more than one in this many parts. A value that
/// arrives in pieces would otherwise cause a message to all peers for each piece.
const RENEWAL_PARTS: u64 = 8;

/// The additional silence that a node tolerates from its peers.
#[derive(Debug, Default)]
pub struct GracePeriod {
    length_micros: u64,
    until: Time,
    /// The length by which the stall timeouts of the Raft cores are extended at present.
    pub applied_micros: u64,
    /// Whether this node's request for a period waits to be sent to the peers.
    pub has_unsent_request: bool,
    /// Whether the last turn has only sent that request, and left its work for the next turn.
    pub has_skipped_turn: bool,
}

impl GracePeriod {
    /// Begins a period of this length, unless the present one ends later.
    pub fn extend(&mut self, micros: u64, now: Time) {
        // The length may come from a peer.
        let micros = micros.min(LENGTH_MICROS_MAX);
        if now + micros > self.until {
            self.length_micros = micros;
            self.until = now + micros;
        }
    }

    /// Whether timeouts are still put off.
    pub fn is_active(&self, now: Time) -> bool {
        now < self.until
    }

    /// The whole length of the active period; 0 if there is none.
    pub fn micros(&self, now: Time) -> u64 {
        if self.is_active(now) { self.length_micros } else { 0 }
    }
}

impl Io {
    /// Asks all nodes for a grace period, if a value of this size needs one.
    #[inline]
    pub fn expect_long_turns(&mut self, bytes: usize, now: Time) {
        if bytes >= Limit::LongValueBytes.of(LONG_VALUE_BYTES, TINY_LONG_VALUE_BYTES) {
            let micros = (bytes / BYTES_PER_MICRO) as u64;
            self.request_grace_period(micros.min(LENGTH_MICROS_MAX), now);
        }
    }

    #[cold]
    fn request_grace_period(&mut self, micros: u64, now: Time) {
        let sufficient_micros = micros / RENEWAL_PARTS * (RENEWAL_PARTS - 1);
        if self.grace_period.until >= now + sufficient_micros {
            return;
        }
        self.grace_period.extend(micros, now);
        self.grace_period.has_unsent_request = true;
        for node in self.linked_nodes() {
            self.queue_control(node, &Control::LongTurns(micros));
        }
    }

    /// Whether a long turn would explain a peer's silence.
    pub fn may_be_busy(&self, node: NodeId, now: Time) -> bool {
        let Some(peer) = self.peers.map.get(&node) else { return false };
        // A busy process keeps its connections.
        if peer.link.is_none() {
            return false;
        }
        // The silence itself is bounded, so a series of long values can't hide a hung peer.
        now.since(peer.heard_at) < self.grace_period.micros(now)
    }
}
