//! Announces long turns, and puts off the timeouts that they would cause (P35).

use crate::event::Now;
use crate::node::Node;

/// The usual time after which a leader with a slow disk hands over, microseconds.
const STALL_MICROS: u64 = 1_000_000;

impl Node {
    /// Sends a new announcement ahead of the long turn. Returns whether that ends this turn.
    #[inline]
    pub(crate) fn announce_long_turns(&mut self, now: Now) -> bool {
        let grace_period = &mut self.cx.grace_period;
        let skips = std::mem::take(&mut grace_period.announces) && !grace_period.has_skipped_turn;
        grace_period.has_skipped_turn = skips;
        if skips {
            self.shards.flush_peers(&mut self.cx, now);
        }
        skips
    }

    /// Puts off the timeouts that a long turn would cause. Runs before all timers.
    pub(crate) fn apply_grace_period(&mut self, now: Now) {
        let Self { cx, shards, clients, .. } = self;
        let micros = cx.grace_period.micros(now.time);
        if std::mem::replace(&mut cx.grace_period.granted, micros) != micros {
            let timeout = cx.options.beyond_election_micros(STALL_MICROS) + micros;
            shards.replicas.values_mut().for_each(|it| it.raft.set_stall_timeout(timeout));
        }
        if micros > 0 {
            clients.extend_request_timeouts(cx, now.time);
            for node in cx.linked_nodes() {
                if cx.may_be_busy(node, now.time) {
                    shards.on_partial_packet(cx, node, now);
                }
            }
        }
    }
}
