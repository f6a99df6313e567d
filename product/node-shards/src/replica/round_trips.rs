//! Turns on the Raft core's options for distant replicas, and carries their signals (P36, P37).
//!
//! Early commits save a follower's clients a round trip. Early commits and read leases need
//! *signals*: small messages beside Raft's own.
//!
//! The node tunes its replicas at their start, and again as its view of the cluster changes.

use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::RaftEncoder;
use flotilla_raft::{Effect, Signal, Time};
use flotilla_shard::META;

use crate::replica::Replica;

/// The most read rounds of a shard that overlap.
const OPEN_ROUNDS_MAX: usize = 16;

impl Replica {
    /// Sets the Raft core's options by the shard's voters and this node's health.
    pub(crate) fn tune(&mut self, facts: &Facts, io: &mut Io) {
        let has_leases = facts.cluster_settings.has_read_leases == Some(true);
        self.saves_round_trips =
            self.shard != META && facts.members.voters_of(self.shard).len() > 1;
        self.raft.set_open_rounds_max(if self.saves_round_trips { OPEN_ROUNDS_MAX } else { 1 });
        // Commits would wait for a holder that is slow, has halted, or is about to stop.
        let leader = self.raft.leader().and_then(|id| self.node_of(id));
        self.raft.set_lease_wanted(
            !facts.run_state.is_stopping && !io.would_delay(facts, leader) && !self.is_halted(),
        );
        self.send_signals(io);
        // Leased reads can't change the table, so the table learns the feature level here.
        if let Some(machine) = self.machine_mut().filter(|_| has_leases) {
            machine.set_read_level(facts.level);
        }
    }

    /// Passes a signal from a replica to the Raft core, and appends the core's effects.
    pub(crate) fn on_signal(
        &mut self,
        io: &mut Io,
        signal: Signal,
        effects: &mut Vec<Effect>,
        now: Time,
    ) {
        // A follower that has stalled commits gets no lease for a while.
        let signal = self.lease_backoff.screen(signal, now);
        self.raft.on_signal(now, signal, effects);
        self.send_signals(io);
    }

    /// Whether followers commit early, and read rounds overlap (P36).
    pub(crate) fn saves_round_trips(&self) -> bool {
        self.saves_round_trips
    }

    /// Queues the core's signals for their nodes. A signal for a node without a link is dropped.
    #[inline(never)]
    pub(super) fn send_signals(&mut self, io: &mut Io) {
        for signal in self.raft.take_signals() {
            if let Some(outbox) = self.node_of(signal.to).and_then(|node| io.peers.outbox(node)) {
                RaftEncoder::new(&mut outbox.signals).push_signal(self.shard, &signal);
            }
        }
    }
}
