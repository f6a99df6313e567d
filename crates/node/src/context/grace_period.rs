//! Long values cause no election (P35).
//!
//! A node copies a value in one piece, so a hundred megabytes make turns that outlast an election
//! timeout. The node that first meets such a value tells all nodes. For a time that grows with the
//! value, they count a silent peer as alive, and neither resend nor fail requests. A peer whose
//! connection closes is still dead at once. Only liveness depends on this.

use flotilla_kv::rare::Limit;
use flotilla_raft::Time;
use flotilla_shard::{Gate, NodeId};

use crate::context::Context;
use crate::transport::codec::Control;

/// A shorter value needs no grace_period.
const LONG_BYTES: usize = 14 << 20;
/// A slow machine gets through this many bytes in a microsecond, with all copies and the disk.
const BYTES_PER_MICRO: usize = 16;
const MICROS_MAX: u64 = 10_000_000;

/// The silence that a node bears from its peers.
#[derive(Debug, Default)]
pub(crate) struct GracePeriod {
    micros: u64,
    until: Time,
    /// The part of `micros` that the Raft cores know.
    pub(crate) granted: u64,
    /// Whether the next turn only announces, and whether the last one has.
    pub(crate) announces: bool,
    pub(crate) has_skipped_turn: bool,
}

impl GracePeriod {
    pub(crate) fn extend(&mut self, micros: u64, now: Time) {
        let micros = micros.min(MICROS_MAX);
        if now + micros > self.until {
            (self.micros, self.until) = (micros, now + micros);
        }
    }

    pub(crate) fn is_active(&self, now: Time) -> bool {
        now < self.until
    }

    /// The further silence that is borne at present.
    pub(crate) fn micros(&self, now: Time) -> u64 {
        if self.is_active(now) { self.micros } else { 0 }
    }
}

impl Context {
    /// Tells all nodes that a value of this size is on its way, if that is long.
    #[inline]
    pub(crate) fn expect_long_turns(&mut self, bytes: usize, now: Time) {
        if bytes >= Limit::LongValueBytes.of(LONG_BYTES, 64) {
            self.request_grace_period(((bytes / BYTES_PER_MICRO) as u64).min(MICROS_MAX), now);
        }
    }

    #[cold]
    fn request_grace_period(&mut self, micros: u64, now: Time) {
        if self.has(Gate::LargeValues) && self.grace_period.until < now + micros / 8 * 7 {
            self.grace_period.extend(micros, now);
            self.grace_period.announces = true;
            for node in self.linked_nodes() {
                self.queue_control(node, &Control::LongTurns(micros));
            }
        }
    }

    /// Whether a long turn would explain a peer's silence.
    pub(crate) fn may_be_busy(&self, node: NodeId, now: Time) -> bool {
        let peer = self.peers.map.get(&node).filter(|peer| peer.link.is_some());
        peer.is_some_and(|peer| now.since(peer.heard_at) < self.grace_period.micros(now))
    }
}
