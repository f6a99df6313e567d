//! Delays a transaction while one of its shards has no leader within reach.
//!
//! Otherwise the transaction would lock its keys in the other shards until its timeout, and stop
//! clients that need only those shards. The coordinator first waits, without locks, for the reply
//! to a read of the unreachable shard.
//!
//! A call whose keys are locked in its home waits here in the same way, for a read of those keys.
//! Delayed commands hold no locks, and keep their deadline.

use flotilla_node_requests::{CoordinatorRequest, ReplyKind, RequestKind, ShardReply, commands};
use flotilla_shard::ShardId;

use super::{Commands, Coordinator, CoordinatorEnv, Outgoing};

/// A function that begins commands.
type Begin = fn(&mut Coordinator, &mut CoordinatorEnv<'_>, Commands);

/// Commands that wait for a shard, and the function that begins them again.
#[derive(Debug)]
pub struct Delayed {
    commands: Commands,
    begin: Begin,
}

impl CoordinatorEnv<'_> {
    /// One of these shards whose leader was out of reach at the last request.
    pub(super) fn unreachable_among(&self, shards: &[ShardId]) -> Option<ShardId> {
        shards.iter().copied().find(|shard| self.requests.is_lost(*shard))
    }
}

impl Coordinator {
    /// Calls `begin` once `shard` has answered a read.
    pub(super) fn delay(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        shard: ShardId,
        commands: Commands,
        begin: Begin,
    ) {
        let read =
            Outgoing::without_slot(CoordinatorRequest::Reachability, commands::quorum_read());
        self.delay_until(env, shard, read, commands, begin);
    }

    /// Calls `begin` once a shard has answered this read.
    pub(super) fn delay_until(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        shard: ShardId,
        read: Outgoing,
        commands: Commands,
        begin: Begin,
    ) {
        let number = env.requests.next_number();
        env.submit(RequestKind::Read, shard, number, [read], commands.deadline);
        self.work.insert(number, Delayed { commands, begin });
    }

    /// Begins delayed commands, or passes the shard's refusal to their client.
    pub(super) fn on_reachability_reply(
        &mut self,
        env: &mut CoordinatorEnv<'_>,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        let Some(Delayed { commands, begin }) = self.work.remove::<Delayed>(number) else { return };
        // Any other reply, even an error, shows that the shard serves requests.
        if reply.kind == ReplyKind::Refused {
            env.fail(commands, reply.bytes);
        } else {
            begin(self, env, commands);
        }
    }
}
