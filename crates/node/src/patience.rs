//! Long values cause no election (P35).
//!
//! A node copies a value in one piece, so a hundred megabytes make turns that outlast an election
//! timeout. The node that first meets such a value tells all nodes. For a time that grows with the
//! value, they count a silent peer as alive, and neither resend nor fail requests. A peer whose
//! connection closes is still dead at once. Only liveness depends on this.

use flotilla_kv::limits::MAX_REPLY_BYTES;
use flotilla_kv::rare::Limit;
use flotilla_raft::Time;
use flotilla_shard::{Gate, NodeId};

use crate::context::Context;
use crate::event::Now;
use crate::node::Node;
use crate::transport::codec::Control;

/// A shorter value needs no patience.
const LONG_BYTES: usize = 14 << 20;
/// A slow machine gets through this many bytes in a microsecond, with all copies and the disk.
const BYTES_PER_MICRO: usize = 16;
const MICROS_MAX: u64 = 10_000_000;
/// The usual time after which a leader with a slow disk hands over, microseconds.
const STALL_MICROS: u64 = 1_000_000;

/// The silence that a node bears from its peers.
#[derive(Debug, Default)]
pub(crate) struct Patience {
    micros: u64,
    until: Time,
    /// The part of `micros` that the Raft cores know.
    granted: u64,
    /// Whether the next turn only announces, and whether the last one has.
    announces: bool,
    pub(crate) has_skipped_turn: bool,
}

impl Patience {
    pub(crate) fn extend(&mut self, micros: u64, now: Time) {
        let micros = micros.min(MICROS_MAX);
        if now + micros > self.until {
            (self.micros, self.until) = (micros, now + micros);
        }
    }

    pub(crate) fn lasts(&self, now: Time) -> bool {
        now < self.until
    }

    /// The further silence that is borne at present.
    pub(crate) fn micros(&self, now: Time) -> u64 {
        if self.lasts(now) { self.micros } else { 0 }
    }
}

impl Context {
    /// Tells all nodes that a value of this size is on its way, if that is long.
    #[inline]
    pub(crate) fn expect_long_turns(&mut self, bytes: usize, now: Time) {
        if bytes >= Limit::LongValueBytes.of(LONG_BYTES, 64) {
            self.ask_for_patience(((bytes / BYTES_PER_MICRO) as u64).min(MICROS_MAX), now);
        }
    }

    #[cold]
    fn ask_for_patience(&mut self, micros: u64, now: Time) {
        if self.has(Gate::LargeValues) && self.patience.until < now + micros / 8 * 7 {
            self.patience.extend(micros, now);
            self.patience.announces = true;
            for node in self.linked_nodes() {
                self.queue_control(node, &Control::LongTurns(micros));
            }
        }
    }

    /// The longest reply to a read.
    pub(crate) fn reply_max(&self) -> usize {
        if self.has(Gate::LargeValues) { self.budget.reply_max() } else { MAX_REPLY_BYTES }
    }

    /// Whether a long turn would explain a peer's silence.
    pub(crate) fn may_be_busy(&self, node: NodeId, now: Time) -> bool {
        let peer = self.peers.map.get(&node).filter(|peer| peer.link.is_some());
        peer.is_some_and(|peer| now.since(peer.heard_at) < self.patience.micros(now))
    }
}

impl Node {
    /// Sends a new announcement ahead of the long turn. Returns whether that ends this turn.
    #[inline]
    pub(crate) fn announce_long_turns(&mut self, now: Now) -> bool {
        let patience = &mut self.cx.patience;
        let skips = std::mem::take(&mut patience.announces) && !patience.has_skipped_turn;
        patience.has_skipped_turn = skips;
        if skips {
            self.shards.flush_peers(&mut self.cx, now);
        }
        skips
    }

    /// Puts off the timeouts that a long turn would cause. Runs before all timers.
    pub(crate) fn be_patient(&mut self, now: Now) {
        let Self { cx, shards, clients, .. } = self;
        let micros = cx.patience.micros(now.time);
        if std::mem::replace(&mut cx.patience.granted, micros) != micros {
            let timeout = cx.options.beyond_election_micros(STALL_MICROS) + micros;
            shards.replicas.values_mut().for_each(|it| it.raft.set_stall_timeout(timeout));
        }
        if micros > 0 {
            clients.be_patient(cx, now.time);
            for node in cx.linked_nodes() {
                if cx.may_be_busy(node, now.time) {
                    shards.on_partial_packet(cx, node, now);
                }
            }
        }
    }
}
