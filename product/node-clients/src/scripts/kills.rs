//! `SCRIPT KILL` and `FUNCTION KILL` (P34).
//!
//! A kill names no script, and any node may run one. So the client's node asks all linked nodes and
//! itself. A script can be stopped only while one node runs it alone, as in its leader's trial.
//! Each node therefore answers once each of its long scripts has ended or is in its trial. The
//! client gets the greatest [`KillOutcome`] of all answers, in the order `NotBusy`, `TooLate`,
//! `OtherKind`, `Killed`.
//!
//! Invariants:
//!
//! - A kill stops only scripts that a node had when the kill arrived there.
//! - `OK` means that a script was stopped, and will never have an effect.
//! - `NOTBUSY` needs the answer of every node that is known to run; else the reply is `UNCERTAIN`.
//!
//! A *long* script has exceeded its instruction limit, so every replica has undone and suspended
//! it. In the trial, the leader alone runs the script again, outside the log. `node/long_work.rs`
//! carries the kills and their answers between this file and the links.

use flotilla_kv::Origin;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{Kill, KillOutcome, Request, RequestEncoder};
use flotilla_node_requests::busy::report_interval;
use flotilla_node_requests::{ReplyTo, errors};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId};

pub(super) const NOT_BUSY: &[u8] = b"-NOTBUSY No scripts in execution right now.\r\n";

const TOO_LATE: &[u8] =
    b"-UNKILLABLE the script has ended on its shard's leader, and the replicas \
    are repeating it: wait for its reply\r\n";

const UNANSWERED: &[u8] =
    b"-UNCERTAIN a node has not answered the kill; no other node has a busy script\r\n";

/// The kills that a node's clients may have in progress. More kills wait.
pub const SENT_MAX: usize = 64;

/// The kills in progress.
#[derive(Debug, Default)]
pub struct Kills {
    sent: Vec<SentKill>,
    received: Vec<ReceivedKill>,
    /// The number of the last sent kill. Answers name their kill by that number.
    last_number: u64,
}

/// The kill of a client of this node.
#[derive(Debug)]
struct SentKill {
    kill: Kill,
    reply_to: ReplyTo,
    /// The number of nodes that have not answered.
    unanswered: usize,
    /// A node that may run a script, and that the kill could not be sent to.
    unreached: Option<NodeId>,
    /// The greatest outcome among the answers so far.
    outcome: KillOutcome,
    deadline: Time,
}

/// A kill that waits for scripts on this node.
#[derive(Debug)]
pub struct ReceivedKill {
    /// The boot that has sent the request.
    pub origin: Origin,
    /// The request.
    pub kill: Kill,
    /// What the kill has achieved so far.
    pub outcome: KillOutcome,
    /// The scripts that the kill could not stop yet.
    targets: Vec<KillTarget>,
}

/// A long script in a shard that this node leads.
#[derive(Debug)]
struct KillTarget {
    shard: ShardId,
    /// The script's position in the lock queue, which distinguishes it from later scripts.
    place: u64,
}

impl Kills {
    /// Sends a client's kill to all nodes.
    pub fn send(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &Shards,
        reply_to: ReplyTo,
        is_function: bool,
    ) {
        self.last_number += 1;
        let kill = Kill { number: self.last_number, is_function };
        // This node answers like any other.
        io.notifications.kills.push((facts.origin, kill));
        let mut unanswered = 1;
        for peer in io.peers.map.values_mut().filter(|peer| peer.link.is_some()) {
            RequestEncoder::new(&mut peer.outbox.requests).push(Request::Kill(kill));
            unanswered += 1;
        }
        self.sent.push(SentKill {
            kill,
            reply_to,
            unanswered,
            unreached: unreached_node(facts, io, shards),
            outcome: KillOutcome::NotBusy,
            deadline: facts.request_deadline(),
        });
    }

    /// Aims a kill at the long scripts of this node's leaders. `outcome` is the result so far.
    pub fn receive(&mut self, shards: &Shards, origin: Origin, kill: Kill, outcome: KillOutcome) {
        let targets = shards.replicas.values().filter_map(|replica| {
            let place = replica.lead.as_ref()?.trials.place()?;
            Some(KillTarget { shard: replica.shard, place })
        });
        self.received.push(ReceivedKill { origin, kill, outcome, targets: targets.collect() });
    }

    /// Kills the scripts whose trials have begun. Returns the kills that can be answered.
    pub fn carry_out(&mut self, shards: &mut Shards) -> Vec<ReceivedKill> {
        for ReceivedKill { kill, outcome, targets, .. } in &mut self.received {
            targets.retain(|target| {
                let Some(replica) = shards.replicas.get_mut(target.shard) else { return false };
                // The next leader fails a suspended script without any kill.
                let Some(lead) = &mut replica.lead else { return false };
                let Some(result) = lead.trials.kill(target.place, kill.is_function) else {
                    // The trial has not begun, so the kill keeps waiting.
                    return true;
                };
                *outcome = result.max(*outcome);
                false
            });
        }
        self.received.extract_if(.., |received| received.targets.is_empty()).collect()
    }

    /// Counts a node's answer. After a success, a silent node delays the reply only briefly.
    pub fn on_answer(&mut self, facts: &Facts, number: u64, outcome: KillOutcome, now: Time) {
        let Some(sent) = self.sent.iter_mut().find(|sent| sent.kill.number == number) else {
            return;
        };
        sent.unanswered = sent.unanswered.saturating_sub(1);
        sent.outcome = sent.outcome.max(outcome);
        if outcome == KillOutcome::Killed {
            sent.deadline = now + report_interval(facts);
        }
    }

    /// Removes the clients' kills that have ended, and returns their replies.
    pub fn take_replies(&mut self, facts: &Facts, io: &Io) -> Vec<(ReplyTo, Vec<u8>)> {
        let ended = self.sent.extract_if(.., |sent| sent.ends_at(facts) <= facts.last_now.time);
        ended.map(|sent| (sent.reply_to, sent.reply(facts, io))).collect()
    }

    /// Whether a client's next kill must wait.
    pub fn is_full(&self) -> bool {
        self.sent.len() >= SENT_MAX
    }

    /// Whether no kill is in progress, of this node's clients or of other nodes.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.received.is_empty()
    }

    /// The time at which the next client gets its reply.
    #[inline]
    pub fn deadline(&self, facts: &Facts) -> Time {
        self.sent.iter().map(|sent| sent.ends_at(facts)).min().unwrap_or(Time::NEVER)
    }
}

impl SentKill {
    /// The time at which the client gets its reply, unless more answers arrive.
    fn ends_at(&self, facts: &Facts) -> Time {
        if self.unanswered == 0 {
            return facts.last_now.time;
        }
        match self.outcome {
            // A node that reports long work is alive, and may be waiting for its script's trial.
            KillOutcome::NotBusy => self.deadline.max(facts.timeouts_from),
            _ => self.deadline,
        }
    }

    /// The client's reply, by the answers so far.
    fn reply(&self, facts: &Facts, io: &Io) -> Vec<u8> {
        match self.outcome {
            KillOutcome::Killed => flotilla_resp::encode::OK.to_vec(),
            // As in Redis, the error names the command that would kill the script.
            KillOutcome::OtherKind => errors::busy(!self.kill.is_function).into_bytes(),
            KillOutcome::TooLate => TOO_LATE.to_vec(),
            KillOutcome::NotBusy if self.unanswered > 0 => UNANSWERED.to_vec(),
            KillOutcome::NotBusy => match self.unreached {
                None => NOT_BUSY.to_vec(),
                Some(node) => format!(
                    "-UNCERTAIN this node has no link to node {node}, which may have a busy \
                     script: send the kill to {}\r\n",
                    io.address_of(facts, node)
                )
                .into_bytes(),
            },
        }
    }
}

/// A node without a link that still runs, as far as this node knows.
fn unreached_node(facts: &Facts, io: &Io, shards: &Shards) -> Option<NodeId> {
    let leads = |node| {
        facts.data_shards.iter().any(|shard| {
            let (_term, leader) = shards.leaders.get(*shard);
            leader == Some(node)
        })
    };
    let mut unlinked = io.peers.map.keys().copied().filter(|node| !io.peers.is_linked(*node));
    unlinked.find(|node| leads(*node) || io.is_heard_by_any(facts, *node))
}
