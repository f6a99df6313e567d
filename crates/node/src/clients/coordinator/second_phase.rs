//! The second phase of two-phase commit: sends the decision to the participants (P16).

use flotilla_kv::TransactionId;
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use crate::clients::Clients;
use crate::clients::requests::{CoordinatorRequest, ReplyKind, ShardReply, commands};
use crate::context::Context;
use crate::event::Now;

/// The delay before a retry to a shard that has not answered, microseconds.
const PAUSE_MICROS: u64 = 50_000;

/// Above this many pending decisions, the node stops retrying undelivered aborts. The shards'
/// leaders resolve those transactions themselves.
const PENDING_MAX: usize = 1_000;

/// A transaction whose decision must still reach some shards.
#[derive(Debug)]
pub(super) struct SecondPhase {
    pub(super) id: TransactionId,
    primary: ShardId,
    /// Whether the transaction committed. If unknown, the node queries the primary first.
    outcome: Option<bool>,
    /// The shards that have not acknowledged the decision.
    shards: Vec<ShardId>,
    /// Whether `shards` began as all participants, so that the primary may drop its commit record
    /// at the end.
    has_all_participants: bool,
    /// The shards with a request in flight.
    asked: Vec<ShardId>,
    /// The time of the next retry.
    next_at: Time,
}

impl SecondPhase {
    pub(super) fn new(
        id: TransactionId,
        primary: ShardId,
        outcome: Option<bool>,
        shards: Vec<ShardId>,
    ) -> Self {
        let (has_all_participants, asked, next_at) = (true, Vec::new(), Time(0));
        Self { id, primary, outcome, shards, has_all_participants, asked, next_at }
    }

    /// Resolves a transaction for a single participant.
    pub(super) fn for_participant(id: TransactionId, primary: ShardId, shard: ShardId) -> Self {
        Self { has_all_participants: false, ..Self::new(id, primary, None, vec![shard]) }
    }

    /// Whether a participant's leader resolves the transaction for its own shard.
    pub(super) fn is_for_participant(&self) -> bool {
        !self.has_all_participants
    }

    /// The next verb to send, and the shards to send it to.
    fn next(&self) -> (&'static [u8], Vec<ShardId>) {
        match self.outcome {
            None => (b"RESOLVE", vec![self.primary]),
            Some(_) if !self.shards.is_empty() => (b"FINISH", self.shards.clone()),
            Some(true) if self.has_all_participants => (b"CLOSE", vec![self.primary]),
            Some(_) => (b"", Vec::new()),
        }
    }

    /// The time of the next retry; never while requests are in flight.
    pub(super) fn deadline(&self) -> Time {
        if self.asked.is_empty() { self.next_at } else { Time::NEVER }
    }
}

impl Clients {
    /// Begins the second phase under `number`: the attempt's number or a new one.
    pub(super) fn begin_second_phase(
        &mut self,
        cx: &mut Context,
        number: u64,
        second_phase: SecondPhase,
    ) {
        self.transactions.second_phase.insert(number, second_phase);
        self.advance_second_phase(cx, number);
    }

    fn advance_second_phase(&mut self, cx: &mut Context, number: u64) {
        let deadline = cx.request_deadline();
        let Some(second_phase) = self.transactions.second_phase.get_mut(&number) else { return };
        let (verb, shards) = second_phase.next();
        if shards.is_empty() {
            self.transactions.second_phase.remove(&number);
            return;
        }
        second_phase.asked.clone_from(&shards);
        let args = match verb {
            b"RESOLVE" => commands::resolve(second_phase.id),
            b"FINISH" => commands::finish(second_phase.id, second_phase.outcome == Some(true)),
            _ => commands::close(second_phase.id),
        };
        let part = if second_phase.is_for_participant() {
            CoordinatorRequest::Recovery
        } else {
            CoordinatorRequest::Decision
        };
        for shard in shards {
            let command = vec![(part, WHOLE_SHARD, args.clone())];
            self.submit_joined(shard, number, command, deadline);
        }
    }

    /// Handles a shard's acknowledgement, or an error if the shard was unreachable.
    pub(super) fn on_second_phase_reply(
        &mut self,
        cx: &mut Context,
        number: u64,
        shard: ShardId,
        reply: ShardReply<'_>,
    ) {
        let now = cx.last_now.time;
        let Some(second_phase) = self.transactions.second_phase.get_mut(&number) else { return };
        let Some(at) = second_phase.asked.iter().position(|asked| *asked == shard) else { return };
        second_phase.asked.swap_remove(at);
        if reply.is_error() {
            second_phase.next_at = now + PAUSE_MICROS;
            let is_aborted = second_phase.outcome == Some(false);
            if is_aborted && self.transactions.second_phase.len() > PENDING_MAX {
                self.transactions.second_phase.remove(&number);
            }
            return;
        }
        match second_phase.outcome {
            None => second_phase.outcome = Some(reply.kind == ReplyKind::Integer(1)),
            Some(_) if !second_phase.shards.is_empty() => {
                second_phase.shards.retain(|it| *it != shard);
            }
            Some(_) => {
                self.transactions.second_phase.remove(&number);
                return;
            }
        }
        if second_phase.asked.is_empty() && second_phase.next_at <= now {
            self.advance_second_phase(cx, number);
        }
    }

    /// Retries the shards that were unreachable.
    pub(crate) fn retry_second_phases(&mut self, cx: &mut Context, now: Now) {
        let second_phases = self.transactions.second_phase.iter();
        let due = second_phases.filter(|(_, second_phase)| second_phase.deadline() <= now.time);
        for number in due.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.advance_second_phase(cx, number);
        }
    }

    /// When [`Clients::retry_second_phases`] next has work to do.
    pub(crate) fn next_second_phase_at(&self) -> Time {
        self.transactions
            .second_phase
            .values()
            .map(SecondPhase::deadline)
            .min()
            .unwrap_or(Time::NEVER)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::event::Event;
    use crate::single_node::{CLIENT, Host};

    #[test]
    fn a_shard_that_refuses_to_commit_borrowed_values_is_told_to_unlock() {
        let mut host = Host::with_shards(3, None, BTreeMap::new());
        let store = Event::Received { conn: CLIENT, bytes: b"SUNIONSTORE a b c d\n" };
        host.node.handle(host.now, store);
        let mut turns = 0..100;
        while host.node.clients.transactions.open.is_empty() {
            turns.next().expect("the values arrive");
            let mut outputs = Vec::new();
            let write = host.node.end_turn(host.now, &mut outputs);
            host.carry_out_all(outputs, write);
        }
        let crate::Node { cx, shards, clients, .. } = &mut host.node;
        let (&number, attempt) = clients.transactions.open.first_key_value().expect("not empty");
        let primary = attempt.primary();
        let refusal = b"-CLUSTERDOWN no leader\r\n";
        clients.on_coordinator_reply(
            cx,
            shards,
            number,
            primary,
            CoordinatorRequest::Commit,
            ShardReply::parse(refusal),
        );
        assert!(clients.transactions.second_phase[&number].shards.contains(&primary));
    }

    /// If the primary dropped the commit record after the first of two shards had asked, the second
    /// shard would abort its part.
    #[test]
    fn the_primary_forgets_a_transaction_only_when_all_participants_know() {
        let id = TransactionId { node: 1, incarnation: 1, number: 1 };
        let [primary, one] = [ShardId(3), ShardId(1)];
        let mut for_participant = SecondPhase::for_participant(id, primary, one);
        let mut of_all = SecondPhase::new(id, primary, Some(true), vec![one]);
        assert_eq!(for_participant.next(), (&b"RESOLVE"[..], vec![primary]));
        for_participant.outcome = Some(true);
        for second_phase in [&mut for_participant, &mut of_all] {
            assert_eq!(second_phase.next(), (&b"FINISH"[..], vec![one]));
            second_phase.shards.clear();
        }
        assert!(for_participant.next().1.is_empty());
        assert_eq!(of_all.next(), (&b"CLOSE"[..], vec![primary]));
    }
}
