//! Describes the moves of replicas for the operator's log, by comparing two versions of the cluster
//! map.
//!
//! Every node logs these lines when it adopts a newer map (`joining.rs`).

use flotilla_node_base::log_line::{LogLine, LogTopic};
use flotilla_shard::{Membership, NodeId, Placement, Reason, ShardId};

/// A line for each move that has begun, ended or been cancelled between two memberships.
pub(super) fn changes(before: &Membership, after: &Membership) -> Vec<LogLine> {
    // A shard that is new in `after` has not moved.
    let pairs = before.placements().zip(&after.shards);
    pairs.flat_map(|((shard, before), after)| of_shard(shard, before, after)).collect()
}

fn of_shard(shard: ShardId, before: &Placement, after: &Placement) -> Vec<LogLine> {
    let line = |message| LogLine::info(LogTopic::Move, message).with("shard", shard);
    let mut lines = Vec::new();
    // A goal that ends without a change of the replicas was cancelled.
    if before.replicas != after.replicas {
        lines.push(line("moved replicas").with("voters", listed(after.voters.iter().copied())));
    } else if before.goal.is_some() && before.goal != after.goal {
        lines.push(line("cancelled a move of replicas").with("to", listed(before.targets())));
    }
    if before.goal != after.goal
        && let Some(goal) = &after.goal
    {
        let reason = match goal.reason {
            Reason::Down => "a node is down",
            Reason::Leave => "a node leaves",
            Reason::Replicas => "the number of voters changes",
            Reason::Spread => "to spread the voters over zones and machines",
            Reason::Balance => "to even out the nodes",
        };
        let from = listed(after.sources());
        let to = listed(after.targets());
        lines
            .push(line("moving replicas").with("from", from).with("to", to).with("reason", reason));
    }
    lines
}

fn listed(nodes: impl Iterator<Item = NodeId>) -> String {
    nodes.map(|node| node.to_string()).collect::<Vec<_>>().join(",")
}
