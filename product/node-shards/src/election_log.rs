//! Logs each change of a shard's leader with its reason, as this node sees it.
//!
//! The lines are only for operators, and no decision depends on them. The Raft core does not say
//! why an election began, so the reasons are this node's best guesses.

use flotilla_node_base::event::Notice;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::log_line::LogLine;
use flotilla_node_base::log_line::LogTopic::Election;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_raft::{Note, Stall, Term, Time};
use flotilla_shard::{NodeId, ShardId};

use crate::replica::Replica;

/// The minimum interval between notices of stalls, microseconds.
const STALL_NOTICE_MICROS: u64 = 5_000_000;

/// The elections that this node has seen.
#[derive(Debug, Default)]
pub struct ElectionLog {
    /// The last known leader of each shard.
    leaders: SmallMap<ShardId, NodeId>,
    /// The number of times that a local replica became leader.
    elections_won: u64,
    /// The time before which no further stall is logged: all shards of a node stall together.
    next_stall_notice_at: Time,
}

impl ElectionLog {
    /// Logs a note of a replica's core.
    pub(super) fn on_note(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        replica: &Replica,
        note: &Note,
        now: Time,
    ) {
        let shard = replica.shard;
        let former = self.leaders.get(&shard).copied();
        let at = |line: LogLine, term: Term| line.with("shard", shard).with("term", term.0);
        let line = match *note {
            Note::BecameLeader { term, was_handed } => {
                self.leaders.insert(shard, facts.me);
                self.elections_won += 1;
                let reason = election_reason(facts, io, former, was_handed);
                at(LogLine::info(Election, "leads"), term).with("reason", reason)
            }
            Note::SteppedDown { term } => {
                let reason = if replica.raft.term() > term {
                    "another replica has begun a later term"
                } else if replica.voters().any(|node| node == facts.me) {
                    "no majority has answered within the election timeout"
                } else {
                    "this node is no voter any more"
                };
                at(LogLine::info(Election, "stopped leading"), term).with("reason", reason)
            }
            Note::LeaderChanged { term, leader } => match leader.and_then(|id| replica.node_of(id))
            {
                // `BecameLeader` logs this node's own leadership.
                Some(leader) if leader == facts.me => return,
                Some(leader) => {
                    self.leaders.insert(shard, leader);
                    at(LogLine::info(Election, "follows"), term).with("leader", leader)
                }
                None => at(LogLine::debug(Election, "knows no leader"), term),
            },
            Note::Stalled { what } => return self.on_stall(io, what, now),
        };
        io.log(line);
    }

    /// Warns the operator that a leader gives up its shard, since its log or its table stalls.
    fn on_stall(&mut self, io: &mut Io, stall: Stall, now: Time) {
        if now < self.next_stall_notice_at {
            return;
        }
        self.next_stall_notice_at = now + STALL_NOTICE_MICROS;
        let cause = match stall {
            Stall::Log => "a write to the disk takes over a second",
            Stall::Apply => "a replica is slow to apply committed log entries",
        };
        io.notice(Notice::Warning(format!("{cause}; transferring leaderships")));
    }

    /// The number of times that a local replica became leader.
    pub fn elections_won(&self) -> u64 {
        self.elections_won
    }
}

/// The likely reason why this node has replaced the `former` leader. The leadership `was_handed` if
/// that leader has transferred it.
fn election_reason(facts: &Facts, io: &Io, former: Option<NodeId>, was_handed: bool) -> String {
    match former {
        None => "no leader was known since this node started".to_owned(),
        Some(node) if node == facts.me => "a majority answers this node again".to_owned(),
        Some(node) if was_handed => format!("node {node} transferred the leadership"),
        Some(node) if io.peers.link(node).is_none() => format!("the link to node {node} broke"),
        Some(node) => format!("node {node} sent no heartbeat within the election timeout"),
    }
}
