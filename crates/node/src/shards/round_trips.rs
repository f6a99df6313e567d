//! Turns on the Raft core's options for distant replicas, and carries their signals (P36, P37).

use flotilla_raft::{Input, Signal};
use flotilla_shard::{Gate, META, NodeId, ShardId};

use super::Shards;
use super::replica::Replica;
use crate::Now;
use crate::context::Context;
use crate::transport::codec::RaftEncoder;

/// The most read rounds of a shard that overlap.
const OPEN_ROUNDS_MAX: usize = 16;

impl Shards {
    /// Adapts the replicas to the nodes' places and health, and to the setting `reads`.
    pub(crate) fn tune_replicas(&mut self, cx: &mut Context, now: Now) {
        let micros = cx.options.read_lease_micros();
        let wanted = cx.has_read_leases.map(|is_on| if is_on { micros } else { 0 });
        for shard in self.replicas.shards_of(|_| true) {
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            replica.tune(cx);
            replica.warn_holders(cx, now.time);
            if let Some(lease) = wanted.filter(|it| *it != replica.raft.configuration().lease)
                && let Some(lead) = replica.lead.as_mut().filter(|_| shard != META)
            {
                let id = lead.next_id();
                self.step(cx, shard, Input::SetLease { id, lease }, now);
            }
        }
        cx.log_writes.may_overlap = self.replicas.values().any(|it| it.saves_round_trips);
    }

    /// Returns the lease of a replica that takes no entries, until the replica is next tuned.
    pub(super) fn decline_lease(&mut self, shard: ShardId) {
        if let Some(replica) = self.replicas.get_mut(shard) {
            replica.raft.set_lease_wanted(false);
        }
    }

    #[inline(never)]
    pub(super) fn on_signal(
        &mut self,
        cx: &mut Context,
        (shard, sender): (ShardId, NodeId),
        signal: Signal,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        if !replica.is_halted() && replica.node_of(signal.from) == Some(sender) {
            let mut effects = self.effect_pool.pop().unwrap_or_default();
            let signal = replica.lease_backoff.screen(signal, now.time);
            replica.raft.on_signal(now.time, signal, &mut effects);
            replica.send_signals(cx);
            self.execute_effects(cx, shard, effects, now);
        }
    }
}

impl Replica {
    /// Between machines a replica saves round trips, and on one machine it saves messages.
    pub(super) fn tune(&mut self, cx: &mut Context) {
        let has_leases = cx.has_read_leases == Some(true);
        let reserve = if has_leases { 0 } else { cx.reserve_micros(self.shard) };
        self.saves_round_trips = reserve == 0 && self.shard != META && cx.has(Gate::Signals);
        self.raft.set_reserve_period(reserve);
        self.raft.set_open_rounds_max(if self.saves_round_trips { OPEN_ROUNDS_MAX } else { 1 });
        let leader = self.raft.leader().and_then(|id| self.node_of(id));
        self.raft.set_lease_wanted(!cx.is_stopping && !cx.would_delay(leader) && !self.is_halted());
        self.send_signals(cx);
        if let Some(machine) = self.machine_mut().filter(|_| has_leases) {
            machine.set_read_level(cx.level);
        }
    }

    #[inline(never)]
    pub(super) fn send_signals(&mut self, cx: &mut Context) {
        for signal in self.raft.take_signals() {
            if let Some(outbox) = self.node_of(signal.to).and_then(|node| cx.peers.outbox(node)) {
                RaftEncoder::new(&mut outbox.signals).push_signal(self.shard, &signal);
            }
        }
    }
}
