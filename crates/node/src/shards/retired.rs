//! The removal of local replicas, and of the sessions of nodes that have left.

use flotilla_kv::entry::{ChunkHead, ChunkWriter, Origin};
use flotilla_shard::{MemberState, NodeId, ShardId};

use crate::context::Context;
use crate::event::Output;
use crate::shards::Shards;
use crate::shards::forwarded::EncodedBatch;

/// A session with this incarnation rejects every real incarnation of its node.
const FENCE: u64 = u64::MAX;

impl Shards {
    /// Stops a replica for good. Its table is freed in slices; its data stays on disk for now.
    pub(crate) fn retire(&mut self, cx: &mut Context, shard: ShardId) {
        if self.snapshots.creating.as_ref().is_some_and(|creating| creating.shard == shard)
            && self.snapshots.abort_creating(shard)
        {
            cx.outputs.push(Output::SnapshotAbort { shard });
        }
        if self.snapshots.receiving.get(&shard).is_some_and(|it| !it.finishing) {
            self.abort_receiving(cx, shard);
        }
        for (_, sending) in self.snapshots.sending.take_where(|key| key.0 == shard) {
            cx.links.remove(sending.conn);
            cx.outputs.push(Output::Close { conn: sending.conn });
        }
        if let Some(mut replica) = self.replicas.remove(shard) {
            if let Some(lead) = replica.lead.take() {
                lead.give_up(shard, &mut self.replies);
            }
            self.garbage.extend(replica.into_tables());
        }
        self.leaders.forget(shard, cx.me);
        self.retired.insert(shard);
        self.load_next(cx);
    }

    /// The shards with data on the disk that no running replica uses.
    pub(crate) fn leftovers(&self) -> Vec<ShardId> {
        self.retired.iter().chain(self.recovered.keys()).copied().collect()
    }

    /// Whether a replica was stopped whose data is not being removed yet.
    pub(crate) fn is_retired(&self, shard: ShardId) -> bool {
        self.retired.contains(&shard)
    }

    /// Removes a shard from the log, unless one of its snapshot files is still being finished.
    pub(crate) fn remove_data(&mut self, cx: &mut Context, shard: ShardId) {
        let is_creating = self.snapshots.creating.as_ref().is_some_and(|it| it.shard == shard);
        if !is_creating && !self.snapshots.receiving.contains_key(&shard) {
            self.retired.remove(&shard);
            self.recovered.remove(&shard);
            self.lost.remove(&shard);
            self.stateless.remove(&shard);
            self.holes.remove(&shard);
            cx.log_writes.remove(shard);
        }
    }

    /// In each shard led here, replaces the session of a node that has left by an empty session of
    /// an unreachably high incarnation. The shard drops the replies that it kept for that node, and
    /// refuses a delayed write of that node instead of applying it a second time.
    pub(crate) fn fence_left_nodes(&mut self, cx: &Context) {
        let nodes = (0..cx.members.nodes.len()).map(NodeId::at);
        for node in nodes.filter(|node| cx.members.state_of(*node) == MemberState::Left) {
            for shard in self.replicas.shards_of(|it| it.leads) {
                let Some(replica) = self.replicas.get_mut(shard) else { continue };
                let least = replica.machine().and_then(|it| it.min_incarnation(node.0));
                if let Some(lead) =
                    replica.lead.as_mut().filter(|_| least.is_some_and(|it| it < FENCE))
                {
                    let origin = Origin { node: node.0, incarnation: FENCE, nonce: 0, lane: 0 };
                    let unsettled = Some(Vec::new());
                    let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 1, unsettled };
                    let bytes = ChunkWriter::begin(&head).finish();
                    let batch = EncodedBatch {
                        epoch: 1,
                        begins: true,
                        first_seq: 1,
                        commands: 1,
                        is_urgent: false,
                        bytes,
                    };
                    lead.stage_batch(shard, origin, batch, &mut self.replies);
                }
            }
        }
    }
}
