//! Fences the sessions of nodes that have left the cluster.
//!
//! The leader may not simply drop the session of a node that has left, since a delayed write of
//! that node would then run a second time.
//!
//! A session belongs to one incarnation of its node, and the shard refuses the writes of all lower
//! ones.

use flotilla_kv::entry::{ChunkHead, ChunkWriter, Origin};
use flotilla_node_base::facts::Facts;
use flotilla_shard::{MemberState, NodeId};

use crate::forwarded::EncodedBatch;
use crate::replicas::{Flags, Replicas};
use crate::replies::Replies;

/// A session with this incarnation rejects every real incarnation of its node.
const FENCE: u64 = u64::MAX;

/// In each shard led here, replaces the session of a node that has left by an empty session of
/// an unreachably high incarnation. The shard drops the replies that it kept for that node, and
/// refuses a delayed write of that node instead of applying it a second time.
pub(super) fn fence(facts: &Facts, replicas: &mut Replicas, replies: &mut Replies) {
    let nodes = (0..facts.members.nodes.len()).map(NodeId::at);
    for node in nodes.filter(|node| facts.members.state_of(*node) == MemberState::Left) {
        for shard in replicas.shards_of(|it| it.has(Flags::LEADS)) {
            let Some(replica) = replicas.get_mut(shard) else { continue };
            // A fenced session has that incarnation already. Without a session, nothing is to be
            // dropped.
            let least = replica.machine().and_then(|it| it.min_incarnation(node.0));
            if let Some(lead) = replica.lead.as_mut().filter(|_| least.is_some_and(|it| it < FENCE))
            {
                // An empty batch that begins an epoch of a new incarnation replaces the session.
                // The leader writes this batch in the name of the node. The positions are those of
                // a new request queue with nothing pending.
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
                lead.stage_batch(shard, origin, batch, replies);
            }
        }
    }
}
