//! `SCRIPT KILL` and `FUNCTION KILL` (P34).
//!
//! The client's node asks all linked nodes and itself. Each node answers for the long scripts that
//! it has at that moment, once each of them has ended or is in its trial.

use flotilla_kv::Origin;
use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId};

use crate::context::Context;
use crate::requests::busy::report_interval;
use crate::requests::{ReplyTo, errors};
use crate::shards::Shards;
use crate::transport::codec::{Kill, KillOutcome, Request, RequestEncoder};

pub(super) const NOT_BUSY: &[u8] = b"-NOTBUSY No scripts in execution right now.\r\n";

const TOO_LATE: &[u8] =
    b"-UNKILLABLE the script has ended on its shard's leader, and the replicas \
    are repeating it: wait for its reply\r\n";

const UNANSWERED: &[u8] =
    b"-UNCERTAIN a node has not answered the kill; no other node has a busy script\r\n";

/// The kills that a node's clients may have in progress. Further kills wait.
const SENT_MAX: usize = 64;

/// The kills in progress.
#[derive(Debug, Default)]
pub(crate) struct Kills {
    sent: Vec<Sent>,
    received: Vec<Received>,
    last_number: u64,
}

/// The kill of a client of this node.
#[derive(Debug)]
struct Sent {
    kill: Kill,
    reply_to: ReplyTo,
    /// The number of nodes that have not answered.
    unanswered: usize,
    /// A node that may run a script, and that the kill could not be sent to.
    unreached: Option<NodeId>,
    outcome: KillOutcome,
    deadline: Time,
}

/// A kill that waits for scripts on this node.
#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) origin: Origin,
    pub(crate) kill: Kill,
    pub(crate) outcome: KillOutcome,
    /// The shard of each script, and its place in the lock queue.
    scripts: Vec<(ShardId, u64)>,
}

impl Kills {
    /// Sends a client's kill to all nodes.
    pub(crate) fn send(
        &mut self,
        cx: &mut Context,
        shards: &Shards,
        reply_to: ReplyTo,
        is_function: bool,
    ) {
        self.last_number += 1;
        let (kill, mut unanswered) = (Kill { number: self.last_number, is_function }, 1);
        cx.notifications.kills.push((cx.origin, kill));
        for peer in cx.peers.map.values_mut().filter(|peer| peer.link.is_some()) {
            RequestEncoder::new(&mut peer.outbox.requests).push(Request::Kill(kill));
            unanswered += 1;
        }
        let (outcome, deadline) = (KillOutcome::NotBusy, cx.request_deadline());
        let unreached = unreached_node(cx, shards);
        self.sent.push(Sent { kill, reply_to, unanswered, unreached, outcome, deadline });
    }

    /// Aims a kill at the long scripts of this node's leaders. `outcome` is the result so far.
    pub(crate) fn receive(
        &mut self,
        shards: &Shards,
        origin: Origin,
        kill: Kill,
        outcome: KillOutcome,
    ) {
        let scripts = shards
            .replicas
            .values()
            .filter_map(|it| Some((it.shard, it.lead.as_ref()?.trials.place()?)));
        self.received.push(Received { origin, kill, outcome, scripts: scripts.collect() });
    }

    /// Kills the scripts whose trials have begun. Returns the kills that can be answered.
    pub(crate) fn carry_out(&mut self, shards: &mut Shards) -> Vec<Received> {
        for Received { kill, outcome, scripts, .. } in &mut self.received {
            scripts.retain(|&(shard, place)| {
                let lead = shards.replicas.get_mut(shard).and_then(|it| it.lead.as_mut());
                let Some(lead) = lead else { return false };
                let result = lead.trials.kill(place, kill.is_function);
                *outcome = result.map_or(*outcome, |result| result.max(*outcome));
                result.is_none()
            });
        }
        self.received.extract_if(.., |received| received.scripts.is_empty()).collect()
    }

    /// Counts a node's answer. After a success, a silent node delays the reply only briefly.
    pub(crate) fn on_answer(&mut self, cx: &Context, number: u64, outcome: KillOutcome, now: Time) {
        let Some(sent) = self.sent.iter_mut().find(|it| it.kill.number == number) else { return };
        sent.unanswered = sent.unanswered.saturating_sub(1);
        sent.outcome = sent.outcome.max(outcome);
        if outcome == KillOutcome::Killed {
            sent.deadline = now + report_interval(cx);
        }
    }

    /// Removes the clients' kills that have ended, and returns their replies.
    pub(crate) fn take_replies(&mut self, cx: &Context) -> Vec<(ReplyTo, Vec<u8>)> {
        let ended = self.sent.extract_if(.., |sent| sent.ends_at(cx) <= cx.last_now.time);
        ended.map(|sent| (sent.reply_to, sent.reply(cx))).collect()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.sent.len() >= SENT_MAX
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.received.is_empty()
    }

    /// The time at which the next client gets its reply.
    #[inline]
    pub(crate) fn deadline(&self, cx: &Context) -> Time {
        self.sent.iter().map(|sent| sent.ends_at(cx)).min().unwrap_or(Time::NEVER)
    }
}

impl Sent {
    fn ends_at(&self, cx: &Context) -> Time {
        match self.outcome {
            _ if self.unanswered == 0 => cx.last_now.time,
            KillOutcome::NotBusy => self.deadline.max(cx.timeouts_from),
            _ => self.deadline,
        }
    }

    fn reply(&self, cx: &Context) -> Vec<u8> {
        match self.outcome {
            KillOutcome::Killed => flotilla_resp::encode::OK.to_vec(),
            KillOutcome::OtherKind => errors::busy(!self.kill.is_function).into_bytes(),
            KillOutcome::TooLate => TOO_LATE.to_vec(),
            KillOutcome::NotBusy if self.unanswered > 0 => UNANSWERED.to_vec(),
            KillOutcome::NotBusy => match self.unreached {
                None => NOT_BUSY.to_vec(),
                Some(node) => format!(
                    "-UNCERTAIN this node has no link to node {node}, which may have a busy \
                     script: send the kill to {}\r\n",
                    cx.address_of(node)
                )
                .into_bytes(),
            },
        }
    }
}

/// A node without a link that still runs, as far as this node knows.
fn unreached_node(cx: &Context, shards: &Shards) -> Option<NodeId> {
    let leads =
        |node| cx.data_shards.iter().any(|shard| shards.leaders.get(*shard).1 == Some(node));
    let mut unlinked = cx.peers.map.keys().copied().filter(|node| !cx.peers.is_linked(*node));
    unlinked.find(|node| leads(*node) || cx.is_heard_by_any(*node))
}

#[cfg(test)]
mod tests;
