//! Tells the shards' leaders about this node's blocked clients.

use flotilla_shard::{NodeId, ShardId};

use super::client::BlockedClient;
use crate::context::Context;
use crate::shards::Shards;
use crate::small_map::SmallMap;
use crate::transport::codec::{BlockedId, WakeupMessage};

/// The leaders that hold the wakeups of this node's clients.
#[derive(Debug, Default)]
pub(super) struct Registrations {
    /// For each shard, the term and node of that leader.
    leaders: SmallMap<ShardId, Option<(u64, NodeId)>>,
    /// The attempts that their leaders have not been told of, with their sequence numbers.
    unannounced: Vec<(ShardId, BlockedId, u64)>,
}

impl Registrations {
    /// Begins to follow the leaders of a client's shards.
    pub(super) fn follow(&mut self, cx: &Context, shards: &Shards, client: &BlockedClient) {
        for shard in &client.shards {
            self.leaders.get_or_insert(*shard, || shards.target_of(cx, *shard));
        }
    }

    /// Stops following any leader, once no client is blocked.
    pub(super) fn forget_leaders(&mut self) {
        self.leaders = SmallMap::default();
    }

    /// Forgets the registrations at a node whose link has closed, even if it reconnects at once.
    pub(super) fn on_peer_lost(&mut self, node: NodeId) {
        for leader in self.leaders.values_mut() {
            leader.take_if(|(_, at)| *at == node);
        }
    }

    /// Returns the shards that have a new leader or a new link, and so lack the registrations.
    #[inline]
    pub(super) fn update_leaders(&mut self, cx: &Context, shards: &Shards) -> Vec<ShardId> {
        let is_new = |(shard, at): &(&ShardId, &Option<_>)| shards.target_of(cx, **shard) != **at;
        let new: Vec<_> = self.leaders.iter().filter(is_new).map(|(shard, _)| *shard).collect();
        for shard in &new {
            self.leaders.insert(*shard, shards.target_of(cx, *shard));
        }
        new
    }

    /// Queues the announcement of the attempt with this sequence number.
    pub(super) fn note_attempt(&mut self, shard: ShardId, id: BlockedId, seq: u64) {
        self.unannounced.push((shard, id, seq));
    }

    /// Tells the leaders which requests are attempts, so that these end their reservations.
    pub(super) fn announce_attempts(&mut self, cx: &mut Context, shards: &mut Shards) {
        for (shard, id, seq) in std::mem::take(&mut self.unannounced) {
            self.send(cx, shards, &[shard], id, WakeupMessage::Attempt { seq });
        }
    }

    pub(super) fn has_unannounced(&self) -> bool {
        !self.unannounced.is_empty()
    }

    /// Registers a client with the leaders of these shards, once its `$` ids are resolved.
    pub(super) fn register(
        &self,
        cx: &mut Context,
        shards: &mut Shards,
        client: &BlockedClient,
        to: &[ShardId],
    ) {
        if client.ends.are_resolved() {
            let (is_first, command) = (client.progress.is_first(), client.args.as_args().bytes());
            self.send(cx, shards, to, client.id, WakeupMessage::Register { is_first, command });
        }
    }

    /// Cancels all registrations of a client.
    pub(super) fn cancel(&self, cx: &mut Context, shards: &mut Shards, client: &BlockedClient) {
        self.send(cx, shards, &client.shards, client.id, WakeupMessage::Cancel);
    }

    fn send(
        &self,
        cx: &mut Context,
        shards: &mut Shards,
        to: &[ShardId],
        id: BlockedId,
        message: WakeupMessage<'_>,
    ) {
        for shard in to {
            if let Some((_, node)) = self.leaders.get(shard).copied().flatten() {
                shards.send_wakeup_item(cx, node, (*shard, id, message));
            }
        }
    }
}
