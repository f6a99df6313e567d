//! The second phase of two-phase commit: sends the decision to the participants (P16).

use flotilla_kv::TransactionId;
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_raft::Time;
use flotilla_shard::ShardId;

use super::{THE_END, about};
use crate::clients::Clients;
use crate::clients::requests::stream::RESCUE;
use crate::context::Context;
use crate::event::Now;

/// The delay before a retry to a shard that has not answered, microseconds.
const PAUSE_MICROS: u64 = 50_000;

/// Above this many pending decisions, the node stops retrying undelivered aborts. The shards'
/// leaders resolve those transactions themselves.
const UNTOLD_MAX: usize = 1_000;

/// A transaction whose decision must still reach some shards.
#[derive(Debug)]
pub(super) struct Ending {
    pub(super) id: TransactionId,
    home: ShardId,
    /// Whether the transaction committed. If unknown, the node queries the primary first.
    outcome: Option<bool>,
    /// The shards that have not acknowledged the decision.
    shards: Vec<ShardId>,
    /// Whether `shards` began as all participants, so that the primary may drop its commit record
    /// at the end.
    are_all: bool,
    /// The shards with a request in flight.
    asked: Vec<ShardId>,
    /// The time of the next retry.
    next_at: Time,
}

impl Ending {
    pub(super) fn new(
        id: TransactionId,
        home: ShardId,
        outcome: Option<bool>,
        shards: Vec<ShardId>,
    ) -> Self {
        let (are_all, asked, next_at) = (true, Vec::new(), Time(0));
        Self { id, home, outcome, shards, are_all, asked, next_at }
    }

    /// Resolves a transaction for a single participant.
    pub(super) fn of_one(id: TransactionId, home: ShardId, shard: ShardId) -> Self {
        Self { are_all: false, ..Self::new(id, home, None, vec![shard]) }
    }

    /// Whether a participant's leader resolves the transaction for its own shard.
    pub(super) fn is_of_one(&self) -> bool {
        !self.are_all
    }

    /// The next verb to send, and the shards to send it to.
    fn next(&self) -> (&'static [u8], Vec<ShardId>) {
        match self.outcome {
            None => (b"RESOLVE", vec![self.home]),
            Some(_) if !self.shards.is_empty() => (b"FINISH", self.shards.clone()),
            Some(true) if self.are_all => (b"CLOSE", vec![self.home]),
            Some(_) => (b"", Vec::new()),
        }
    }

    /// The time of the next retry; never while requests are in flight.
    pub(super) fn deadline(&self) -> Time {
        if self.asked.is_empty() { self.next_at } else { Time::NEVER }
    }
}

impl Clients {
    /// Begins the second phase under `number`: the attempt's number or a new one.
    pub(super) fn begin_ending(&mut self, cx: &mut Context, number: u64, ending: Ending) {
        self.transactions.ending.insert(number, ending);
        self.go_on_ending(cx, number);
    }

    fn go_on_ending(&mut self, cx: &mut Context, number: u64) {
        let deadline = cx.hold_until();
        let Some(ending) = self.transactions.ending.get_mut(&number) else { return };
        let (verb, shards) = ending.next();
        if shards.is_empty() {
            self.transactions.ending.remove(&number);
            return;
        }
        ending.asked.clone_from(&shards);
        let outcome = if ending.outcome == Some(true) { "COMMIT" } else { "ABORT" };
        let words = if verb == b"FINISH" { vec![outcome.to_owned()] } else { Vec::new() };
        let args = about(verb, ending.id, &words);
        let part = if ending.is_of_one() { RESCUE } else { THE_END };
        for shard in shards {
            let command = vec![(part, WHOLE_SHARD, args.clone())];
            self.ask_joined(shard, number, command, deadline);
        }
    }

    /// Handles a shard's acknowledgement, or an error if the shard was unreachable.
    pub(super) fn on_ending_reply(
        &mut self,
        cx: &mut Context,
        number: u64,
        shard: ShardId,
        reply: &[u8],
    ) {
        let now = cx.last_now.time;
        let Some(ending) = self.transactions.ending.get_mut(&number) else { return };
        let Some(at) = ending.asked.iter().position(|asked| *asked == shard) else { return };
        ending.asked.swap_remove(at);
        if reply.first() == Some(&b'-') {
            ending.next_at = now + PAUSE_MICROS;
            let is_aborted = ending.outcome == Some(false);
            if is_aborted && self.transactions.ending.len() > UNTOLD_MAX {
                self.transactions.ending.remove(&number);
            }
            return;
        }
        match ending.outcome {
            None => ending.outcome = Some(reply == b":1\r\n"),
            Some(_) if !ending.shards.is_empty() => ending.shards.retain(|it| *it != shard),
            Some(_) => {
                self.transactions.ending.remove(&number);
                return;
            }
        }
        if ending.asked.is_empty() && ending.next_at <= now {
            self.go_on_ending(cx, number);
        }
    }

    /// Retries the shards that were unreachable.
    pub(crate) fn go_on_endings(&mut self, cx: &mut Context, now: Now) {
        let endings = self.transactions.ending.iter();
        let due = endings.filter(|(_, ending)| ending.deadline() <= now.time);
        for number in due.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.go_on_ending(cx, number);
        }
    }

    /// When [`Clients::go_on_endings`] next has work to do.
    pub(crate) fn next_ending_at(&self) -> Time {
        self.transactions.ending.values().map(Ending::deadline).min().unwrap_or(Time::NEVER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the primary dropped the commit record after the first of two shards had asked, the second
    /// shard would abort its part.
    #[test]
    fn home_may_forget_a_transaction_only_when_all_know() {
        let id = TransactionId { node: 1, incarnation: 1, number: 1 };
        let [home, one] = [ShardId(3), ShardId(1)];
        let mut of_one = Ending::of_one(id, home, one);
        let mut of_all = Ending::new(id, home, Some(true), vec![one]);
        assert_eq!(of_one.next(), (&b"RESOLVE"[..], vec![home]));
        of_one.outcome = Some(true);
        for ending in [&mut of_one, &mut of_all] {
            assert_eq!(ending.next(), (&b"FINISH"[..], vec![one]));
            ending.shards.clear();
        }
        assert!(of_one.next().1.is_empty());
        assert_eq!(of_all.next(), (&b"CLOSE"[..], vec![home]));
    }
}
