//! Drives the [coordinator](flotilla_node_coordinator) of commands over several shards: passes it
//! replies, finished jobs and timers.
//!
//! The coordinator calls no higher part. The clients carry out its outputs, such as a reply; the
//! outcome of a move of keys goes to the planner. The clients themselves begin their commands in
//! the coordinator (`node-clients/cross_shard.rs`).
#![cfg_attr(
    not(test),
    deny(
        clippy::indexing_slicing,
        clippy::string_slice,
        clippy::expect_used,
        clippy::panic,
        clippy::unreachable
    )
)]

use flotilla_node_base::event::Now;
use flotilla_node_coordinator::cut::{CutOutcome, CutReader};
use flotilla_node_coordinator::{Coordinator, CoordinatorEnv};
use flotilla_node_requests::{CoordinatorRequest, ShardReply};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;

use crate::node::Node;

impl Node {
    /// Lets the coordinator do some work, and then has the clients carry out the effects.
    pub(crate) fn coordinate(
        &mut self,
        work: impl FnOnce(&mut Coordinator, &mut CoordinatorEnv<'_>, &mut Shards),
    ) {
        let mut env = self.clients.coordinator_env(&self.facts, &mut self.io, &mut self.requests);
        work(&mut self.coordinator, &mut env, &mut self.shards);
        // The work may have ended a transaction for which others wait.
        self.coordinator.begin_waiting(&mut env);
        for effect in env.effects {
            self.with_clients(|clients, facts, io, backend| {
                clients.carry_out(facts, io, backend, effect);
            });
        }
        while let Some((reader, outcome)) = self.coordinator.take_cut_outcome() {
            self.on_cut_outcome(reader, outcome);
        }
    }

    /// Passes the outcome of a read at a cut to its owner.
    fn on_cut_outcome(&mut self, reader: CutReader, outcome: CutOutcome) {
        match reader {
            CutReader::Command(command) => self.with_clients(|clients, facts, io, backend| {
                clients.finish_command_at_cut(facts, io, backend, *command, outcome);
            }),
            CutReader::Search(conn) => self.with_clients(|clients, facts, io, backend| {
                clients.continue_search_at_cut(facts, io, backend, conn, outcome);
            }),
            CutReader::Ticker => self.ticker.on_cut(&self.facts, outcome),
            CutReader::Backup => self.on_backup_cut(outcome),
        }
    }

    /// Handles a shard's reply to a request of the coordinator's work `number`.
    pub(crate) fn on_coordinator_reply(
        &mut self,
        number: u64,
        request: CoordinatorRequest,
        reply: ShardReply<'_>,
    ) {
        self.coordinate(|coordinator, env, shards| {
            coordinator.on_reply(env, shards, number, request, reply);
        });
        if let Some(result) = self.coordinator.take_move_result() {
            self.sharding.on_move_ended(&self.facts, &mut self.io, result);
        }
    }

    /// Resends undelivered decisions, ends overdue waits, resolves orphaned transactions, and
    /// continues a move of keys.
    pub(crate) fn run_coordinator_timers(&mut self, now: Now) {
        self.coordinate(|coordinator, env, shards| {
            coordinator.retry_second_phases(env, now.time);
            coordinator.expire_waiting(env, now.time);
            coordinator.run_cut_timers(env, now.time);
            coordinator.recover(env, shards, now);
            coordinator.continue_transfer(env, now.time);
        });
    }

    /// The time for [`Self::run_coordinator_timers`].
    #[inline]
    pub(crate) fn coordinator_deadline(&self) -> Time {
        let Self { facts, shards, coordinator, .. } = self;
        coordinator
            .next_second_phase_at()
            .min(coordinator.next_expiry_at(facts))
            .min(coordinator.next_recovery_at(shards))
            .min(coordinator.next_cut_timer_at())
            .min(coordinator.transfer_due_at())
    }
}
