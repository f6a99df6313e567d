//! Delays a transaction while one of its shards has no leader within reach.
//!
//! Otherwise the transaction would lock its keys in the other shards until its timeout, and stop
//! clients that need only those shards. The coordinator first waits, without locks, for the reply
//! to a read of the unreachable shard.

use flotilla_kv::ArgsBuf;
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_shard::ShardId;

use super::SuspendedCommands;
use crate::clients::Clients;
use crate::clients::callers::OpenRequests;
use crate::clients::requests::queue::{ReplyTo, RequestKind, RequestQueue, Submission};
use crate::clients::requests::refusals::is_refusal;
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
        let is_lost = |shard: &ShardId| self.queues.get(*shard).is_some_and(RequestQueue::is_lost);
        shards.iter().copied().find(is_lost)
    }

    /// Begins the commands once `shard` has answered a read.
    pub(super) fn delay(&mut self, shard: ShardId, delayed: Delayed) {
        self.last_seq += 1;
        let (number, deadline) = (self.last_seq, delayed.commands.retry_state.deadline);
        let Some(queue) = self.queues.get_mut(shard) else { return };
        let (args, reply_to) =
            (ArgsBuf::from_slices(&[b"DBSIZE"]), ReplyTo::Transaction { number, shard, part: 0 });
        let read = Submission { slot: WHOLE_SHARD, joined: false, args, reply_to, deadline };
        queue.submit(RequestKind::Read, read, &mut OpenRequests::default(), &mut self.last_seq);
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
