//! Tells the shards' leaders about this node's blocked clients.
//!
//! A *registration* asks a leader for a *wakeup* when one of a client's keys has data
//! (`node-shards/leader/wakeups.rs`). No log has the registrations: they end with the leader's
//! term, or with the link to that leader. So this file *follows* each shard's leader, and names the
//! shards in which the caller must register its clients again.
//!
//! A message for a shard without a reachable leader is dropped. That is safe, since the next leader
//! counts as a change in [`Registrations::update_leaders`].

use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{BlockedId, WakeupMessage};
use flotilla_node_shards::Shards;
use flotilla_shard::{NodeId, ShardId};

use super::client::BlockedClient;

/// The leaders that hold the wakeups of this node's clients.
#[derive(Debug, Default)]
pub(super) struct Registrations {
    /// For each followed shard, the term and node of that leader; `None` if none is within reach.
    leaders: SmallMap<ShardId, Option<(u64, NodeId)>>,
    /// The attempts that their leaders have not been told of. The last part is the attempt's number
    /// among this node's writes.
    unannounced: Vec<(ShardId, BlockedId, u64)>,
}

impl Registrations {
    /// Begins to follow the leaders of a client's shards.
    pub(super) fn follow(
        &mut self,
        facts: &Facts,
        io: &Io,
        shards: &Shards,
        client: &BlockedClient,
    ) {
        for shard in &client.shards {
            // A known entry must stay even if it is stale, or `update_leaders` would miss the
            // change.
            self.leaders.get_or_insert(*shard, || shards.target_of(facts, io, *shard));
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

    /// Adopts the present leaders. Returns the shards that have a new leader or a new link, and so
    /// lack the registrations.
    #[inline]
    pub(super) fn update_leaders(
        &mut self,
        facts: &Facts,
        io: &Io,
        shards: &Shards,
    ) -> Vec<ShardId> {
        let is_new =
            |(shard, at): &(&ShardId, &Option<_>)| shards.target_of(facts, io, **shard) != **at;
        let new: Vec<_> = self.leaders.iter().filter(is_new).map(|(shard, _)| *shard).collect();
        for shard in &new {
            self.leaders.insert(*shard, shards.target_of(facts, io, *shard));
        }
        new
    }

    /// Queues the announcement of the attempt with this sequence number.
    pub(super) fn note_attempt(&mut self, shard: ShardId, id: BlockedId, seq: u64) {
        self.unannounced.push((shard, id, seq));
    }

    /// Tells the leaders which requests are attempts. A leader reserves the keys for a woken
    /// client, and holds back other commands on these keys until the attempt arrives.
    pub(super) fn announce_attempts(&mut self, facts: &Facts, io: &mut Io, shards: &mut Shards) {
        for (shard, id, seq) in std::mem::take(&mut self.unannounced) {
            self.send(facts, io, shards, &[shard], id, WakeupMessage::Attempt { seq });
        }
    }

    pub(super) fn has_unannounced(&self) -> bool {
        !self.unannounced.is_empty()
    }

    /// Registers a client with the leaders of these shards, once its `$` ids are resolved.
    pub(super) fn register(
        &self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        client: &BlockedClient,
        to: &[ShardId],
    ) {
        if client.ends.are_resolved() {
            let is_first = client.progress.is_first();
            let command = client.args.as_args().bytes();
            self.send(
                facts,
                io,
                shards,
                to,
                client.id,
                WakeupMessage::Register { is_first, command },
            );
        }
    }

    /// Cancels all registrations of a client.
    pub(super) fn cancel(
        &self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        client: &BlockedClient,
    ) {
        self.send(facts, io, shards, &client.shards, client.id, WakeupMessage::Cancel);
    }

    fn send(
        &self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        to: &[ShardId],
        id: BlockedId,
        message: WakeupMessage<'_>,
    ) {
        for shard in to {
            if let Some((_, node)) = self.leaders.get(shard).copied().flatten() {
                shards.send_wakeup_item(facts, io, node, (*shard, id, message));
            }
        }
    }
}
