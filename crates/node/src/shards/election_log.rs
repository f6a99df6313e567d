//! Logs each change of a shard's leader with its reason, as this node sees it.

use flotilla_raft::{Note, Term};
use flotilla_shard::{NodeId, ShardId};

use crate::context::Context;
use crate::log_line::{LogLine, LogTopic::Election};
use crate::shards::replica::Replica;
use crate::small_map::SmallMap;

/// The last known leader of each shard.
#[derive(Debug, Default)]
pub(super) struct ElectionLog {
    leaders: SmallMap<ShardId, NodeId>,
}

impl ElectionLog {
    /// Logs a note of a replica's core.
    pub(super) fn on_note(&mut self, cx: &mut Context, replica: &Replica, note: &Note) {
        let shard = replica.shard;
        let former = self.leaders.get(&shard).copied();
        let at = |line: LogLine, term: Term| line.with("shard", shard).with("term", term.0);
        let line = match *note {
            Note::BecameLeader { term, was_handed } => {
                self.leaders.insert(shard, cx.me);
                let reason = election_reason(cx, former, was_handed);
                at(LogLine::info(Election, "leads"), term).with("reason", reason)
            }
            Note::SteppedDown { term } => {
                let reason = if replica.raft.term() > term {
                    "another replica has begun a later term"
                } else if replica.voters().any(|node| node == cx.me) {
                    "no majority has answered within the election timeout"
                } else {
                    "this node is no voter any more"
                };
                at(LogLine::info(Election, "stopped leading"), term).with("reason", reason)
            }
            Note::LeaderChanged { term, leader } => match leader.and_then(|id| replica.node_of(id))
            {
                Some(leader) if leader == cx.me => return,
                Some(leader) => {
                    self.leaders.insert(shard, leader);
                    at(LogLine::info(Election, "follows"), term).with("leader", leader)
                }
                None => at(LogLine::debug(Election, "knows no leader"), term),
            },
            Note::Stalled { .. } => return,
        };
        cx.log(line);
    }
}

fn election_reason(cx: &Context, former: Option<NodeId>, was_handed: bool) -> String {
    match former {
        None => "no leader was known since this node started".to_owned(),
        Some(node) if node == cx.me => "a majority answers this node again".to_owned(),
        Some(node) if was_handed => format!("node {node} transferred the leadership"),
        Some(node) if cx.peers.link(node).is_none() => format!("the link to node {node} broke"),
        Some(node) => format!("node {node} sent no heartbeat within the election timeout"),
    }
}
