//! Announces long turns of the event loop, and puts off the timeouts that they would cause (P35).
//!
//! A long value blocks each node that copies it. `Io` holds the *grace period* that the
//! nodes grant each other for such a value (`node-io/grace_period.rs`). This module makes sure that
//! the request for a period leaves before the long work begins, and applies the period to Raft and
//! to the clients' requests. Only liveness depends on either.

use flotilla_node_base::event::Now;

use crate::node::Node;

/// The usual time after which a leader with a stalled disk transfers its leadership.
const STALL_MICROS: u64 = 1_000_000;

impl Node {
    /// Sends a new request for a grace period. Returns whether the caller must end the turn: the
    /// driver sends packets only between turns, and after the long work they would be too late.
    #[inline]
    pub(crate) fn announce_long_turns(&mut self, now: Now) -> bool {
        let grace = &mut self.io.grace_period;
        let has_request = std::mem::take(&mut grace.has_unsent_request);
        // A series of requests must not starve the work, so no two turns in a row are skipped.
        let skips_turn = has_request && !grace.has_skipped_turn;
        grace.has_skipped_turn = skips_turn;
        if skips_turn {
            // This turn has no pass that looks at the lease, and the driver asks after each turn.
            self.clients.expire_lease(now.time);
            self.shards.flush_peers(&self.facts, &mut self.io, now);
        }
        skips_turn
    }

    /// Puts off the timeouts that a long turn would cause. Runs before all timers.
    pub(crate) fn apply_grace_period(&mut self, now: Now) {
        let Self { facts, io, shards, requests, .. } = self;
        let grace_micros = io.grace_period.micros(now.time);
        // A leader must not take the write of a long entry for a stalled disk. After the period,
        // this restores the usual timeout.
        if io.grace_period.applied_micros != grace_micros {
            io.grace_period.applied_micros = grace_micros;
            let timeout_micros = facts.options.beyond_election_micros(STALL_MICROS) + grace_micros;
            for replica in shards.replicas.values_mut() {
                replica.raft.set_stall_timeout(timeout_micros);
                replica.raft.set_grace_period(grace_micros);
            }
        }
        if grace_micros == 0 {
            return;
        }
        requests.extend_request_timeouts(facts, io, now.time);
        for node in io.linked_nodes() {
            // Raft counts this as contact, like a packet that is still arriving: a follower starts
            // no election, and a leader does not step down.
            if io.may_be_busy(node, now.time) {
                shards.on_partial_packet(facts, io, node, now);
            }
        }
    }
}
