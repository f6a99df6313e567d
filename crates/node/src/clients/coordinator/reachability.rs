//! Delays a transaction while one of its shards has no leader within reach.
//!
//! Otherwise the transaction would lock its keys in the other shards until its timeout, and stop
//! clients that need only those shards. The coordinator first waits, without locks, for the reply
//! to a read of the unreachable shard.

use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_shard::ShardId;

use super::SuspendedCommands;
use crate::clients::Clients;
use crate::clients::requests::queue::{RequestKind, Submission};
use crate::clients::requests::refusals::is_refusal;
use crate::clients::requests::{CoordinatorRequest, ReplyTo, commands};
use crate::context::Context;

/// Commands that wait for a shard, and the function that begins them again.
#[derive(Debug)]
pub(super) struct Delayed {
    pub(super) commands: SuspendedCommands,
    pub(super) begin: fn(&mut Clients, &mut Context, SuspendedCommands),
}

impl Clients {
    /// One of these shards whose leader was out of reach at the last request.
    pub(super) fn unreachable_among(&self, shards: &[ShardId]) -> Option<ShardId> {
        let is_lost = |shard: &ShardId| self.requests.is_lost(*shard);
        shards.iter().copied().find(is_lost)
    }

    /// Begins the commands once `shard` has answered a read.
    pub(super) fn delay(&mut self, shard: ShardId, delayed: Delayed) {
        let (number, deadline) =
            (self.requests.next_number(), delayed.commands.retry_state.deadline);
        let reply_to = ReplyTo::Coordinator { number, request: CoordinatorRequest::Reachability };
        let read = Submission::single(WHOLE_SHARD, commands::quorum_read(), reply_to, deadline);
        self.requests.submit_own(shard, RequestKind::Read, read);
        self.transactions.delayed.insert(number, delayed);
    }

    /// Begins delayed commands, or passes the shard's refusal to their client.
    pub(super) fn end_delay(&mut self, cx: &mut Context, delayed: Delayed, reply: &[u8]) {
        let Delayed { commands, begin } = delayed;
        if is_refusal(reply) {
            self.answer_waiting(cx, &commands.client, &commands.watched, &[reply]);
        } else {
            begin(self, cx, commands);
        }
    }
}
