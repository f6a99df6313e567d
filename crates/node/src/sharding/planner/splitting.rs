//! The setting `shards auto`: one shard for each node, once there are more nodes than replicas.
//!
//! The number rises only after the nodes have stayed the same for a while, so that the replacement
//! of a machine splits nothing. The number never falls by itself.

use flotilla_raft::Time;
use flotilla_shard::sharding::Sharding;
use flotilla_shard::{MemberState, NodeId, ShardId};

use crate::context::Context;

/// The nodes, each with whether it is linked, and the time since which they have been so.
#[derive(Debug, Default)]
pub(super) struct Splitting {
    nodes: Vec<(NodeId, bool)>,
    since: Time,
}

impl Splitting {
    /// Raises the number of shards if that is due.
    pub(super) fn advance(&mut self, cx: &Context, sharding: &mut Sharding) {
        let nodes: Vec<_> =
            cx.members.node_ids().map(|it| (it, it == cx.me || cx.peers.is_linked(it))).collect();
        let is_leaving = cx.members.nodes.iter().any(|it| it.state == MemberState::Leaving);
        if nodes != self.nodes || is_leaving {
            (self.nodes, self.since) = (nodes, cx.last_now.time);
        }
        if let Some((shards, 0)) = self.next_split(cx, sharding).filter(|_| !is_leaving) {
            sharding.shards = shards;
        }
    }

    pub(super) fn note(&self, cx: &Context, sharding: &Sharding) -> Option<String> {
        let (shards, wait_ms) = self.next_split(cx, sharding)?;
        Some(format!(
            "splitting into {shards} shards in {} s, unless a node joins, leaves or fails; \
             `flotilla set split-after` changes the wait",
            wait_ms.div_ceil(1_000)
        ))
    }

    /// The next number of shards, and the milliseconds until then.
    fn next_split(&self, cx: &Context, sharding: &Sharding) -> Option<(u32, u64)> {
        let founded = cx.members.voters_of(ShardId(1)).len();
        let replicas = cx.members.settings.replicas.map_or(founded, usize::from);
        let wait_ms =
            sharding.split_after_ms.saturating_sub(cx.last_now.time.since(self.since) / 1_000);
        let living = self.nodes.iter().filter(|(_, is_linked)| *is_linked).count();
        let grows = sharding.is_auto && living > replicas.max(sharding.shards as usize);
        grows.then_some((living as u32, wait_ms))
    }
}
