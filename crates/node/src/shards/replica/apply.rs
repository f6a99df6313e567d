//! Applies a replica's committed entries to its table, and queues their replies.

use std::hint::black_box;
use std::panic::{AssertUnwindSafe, catch_unwind};

use flotilla_kv::entry::Origin;
use flotilla_kv::machine::{Answers, Machine, Outcome};
use flotilla_raft::{Entry, EntryKind, Index};
use flotilla_shard::ShardId;

use super::{Replica, State};
use crate::context::Context;
use crate::probe::{self, Step};
use crate::shards::leader::trial::Trials;
use crate::shards::replies::{Replies, ShardAnswer};
use crate::transport::codec::RefusalReason;

/// The fixed cost of applying an entry, in bytes of payload.
const ENTRY_COST_BYTES: usize = 64;
/// The number of entries prefetched together before they are applied.
const LOOK_AHEAD: usize = 16;

/// The reason why a replica halted.
#[derive(Debug)]
pub(crate) struct Halt {
    /// The index of the entry that could not be applied.
    pub(crate) index: Index,
    /// The error message.
    pub(crate) reason: String,
}

/// The result of applying one entry to a table.
#[derive(Debug)]
pub(crate) struct Applied {
    /// Whether a cross-shard transaction was open before the entry.
    had_transactions: bool,
    /// The number of keys that the entry removed because they had expired.
    expired: u64,
    /// The number of keys that the entry evicted.
    evicted: u64,
    /// The bytes that the entry generated beyond its payload.
    generated_bytes: usize,
    /// The reason why the replica must halt, if any.
    pub(crate) failure: Option<String>,
}

impl Replica {
    /// Applies committed entries within the budget `budget`, bytes of payload, so that a long log
    /// does not stall the turn. Stops at a heavy entry, which is left for a job. Returns the last
    /// applied index, to be reported to Raft.
    pub(crate) fn apply_some(
        &mut self,
        cx: &Context,
        budget: &mut usize,
        replies: &mut Replies,
    ) -> Result<Option<Index>, Halt> {
        let (elements_max, leads) =
            (cx.options.inline_elements_max(self.shard), self.lead.is_some());
        let (mut ahead, mut last) = (0, None);
        while *budget > 0 && self.has_backlog() {
            if ahead == 0 {
                self.look_ahead();
                ahead = LOOK_AHEAD;
            }
            let State::Serving(machine) = &mut self.state else { break };
            let Some(entry) = self.queue.pop_front() else { break };
            // A broken entry is reported when it is applied.
            let is_heavy = || machine.is_heavy(payload_of(&entry), elements_max);
            if catch_unwind(AssertUnwindSafe(is_heavy)).unwrap_or(false) {
                self.heavy_entry = Some(entry);
                break;
            }
            let is_answered = |origin| gets_replies(cx, leads, origin);
            let is_tracked = self.lead.as_ref().is_some_and(|lead| lead.trackers.has_any());
            if is_tracked {
                machine.record_changed_keys();
            }
            let applied = apply_entry(machine, &entry, is_answered, &mut self.answers);
            let cost = entry.payload.len() + ENTRY_COST_BYTES + applied.generated_bytes;
            self.record_applied(&entry, applied)?;
            self.show_answers(&self.answers);
            if is_tracked {
                self.invalidate_changed_keys(replies);
            }
            if let Some(lead) = &mut self.lead {
                lead.wakeups.on_answers(&self.answers);
            }
            queue_replies(self.shard, &self.answers, |_| true, replies);
            (*budget, ahead, last) = (budget.saturating_sub(cost), ahead - 1, Some(entry.index));
        }
        Ok(last)
    }

    /// Records an entry that a job has applied, and queues its replies.
    pub(crate) fn finish_heavy_entry(
        &mut self,
        cx: &Context,
        entry: &Entry,
        (applied, answers): (Applied, &Answers),
        replies: &mut Replies,
    ) -> Result<(), Halt> {
        self.record_applied(entry, applied)?;
        self.show_answers(answers);
        self.invalidate_changed_keys(replies);
        if let Some(lead) = &mut self.lead {
            lead.wakeups.on_answers(answers);
        }
        let leads = self.lead.is_some();
        queue_replies(self.shard, answers, |origin| gets_replies(cx, leads, origin), replies);
        Ok(())
    }

    /// Shows a simulator the writes that the last entry has executed.
    #[inline]
    fn show_answers(&self, answers: &Answers) {
        if let Some(probe) = probe::installed() {
            probe(self.shard, Step::Executed(self.applied, answers));
        }
    }

    /// Queues the invalidations for the keys that the last entry has changed, if it has named them.
    fn invalidate_changed_keys(&mut self, replies: &mut Replies) {
        let keys = self.machine_mut().map(Machine::take_changed_keys);
        if let Some((lead, keys)) = self.lead.as_ref().zip(keys) {
            lead.trackers.on_changes(self.shard, &keys, &mut replies.invalidations);
        }
    }

    #[inline]
    fn record_applied(&mut self, entry: &Entry, applied: Applied) -> Result<(), Halt> {
        assert_eq!(entry.index, self.applied.next(), "entries are applied in order, without gaps");
        if applied.had_transactions {
            self.transaction_at = self.applied;
        }
        self.applied = entry.index;
        if let Some(reason) = applied.failure {
            self.state = State::Halted;
            return Err(Halt { index: entry.index, reason });
        }
        if let Some(probe) = probe::installed()
            && let Some(table) = self.machine()
        {
            probe(self.shard, Step::Applied(table, payload_of(entry)));
        }
        if let Some(lead) = &mut self.lead {
            if !lead.open && entry.kind == EntryKind::Empty && lead.term == entry.term {
                (lead.open, lead.trials) = (true, Trials::after(entry.index));
            }
            if let State::Serving(machine) = &self.state
                && lead.open
            {
                lead.trials.on_applied(machine);
            }
            self.expired += applied.expired;
            self.evicted += applied.evicted;
        }
        Ok(())
    }

    /// Prefetches the data of the next entries. A single entry does its own prefetching.
    fn look_ahead(&self) {
        let State::Serving(machine) = &self.state else { return };
        if self.queue.len() > 1 {
            let entries = self.queue.iter().take(LOOK_AHEAD);
            let normal = entries.filter(|entry| entry.kind == EntryKind::Normal);
            let payloads = || normal.clone().map(|entry| entry.payload.bytes());
            // Touch the payloads first, so that their cache misses overlap.
            let ends = |bytes: &[u8]| bytes.first().copied().zip(bytes.last().copied());
            black_box(payloads().filter_map(ends).fold(0, |sum, (a, b)| sum ^ a ^ b));
            // A broken entry is reported when it is applied.
            let _ = catch_unwind(AssertUnwindSafe(|| machine.look_ahead(payloads())));
        }
    }
}

/// Applies one entry behind an unwind boundary (P13), and replaces `answers` with the outcomes for
/// the origins that `is_answered` accepts.
#[inline]
pub(crate) fn apply_entry(
    machine: &mut Machine,
    entry: &Entry,
    is_answered: impl Fn(Origin) -> bool,
    answers: &mut Answers,
) -> Applied {
    answers.clear();
    let (had_transactions, expired_before) = (machine.has_open_transactions(), machine.expired());
    let evicted_before = machine.evicted();
    let apply = || machine.apply_for(entry.index.0, payload_of(entry), is_answered, answers);
    let failure = match catch_unwind(AssertUnwindSafe(apply)) {
        Ok(Ok(())) => None,
        Ok(Err(diverged)) => Some(diverged.to_string()),
        Err(panic) => Some(panic_text(panic.as_ref())),
    };
    let (expired, generated_bytes) = (machine.expired() - expired_before, machine.take_padded());
    let evicted = machine.evicted() - evicted_before;
    Applied { had_transactions, expired, evicted, generated_bytes, failure }
}

/// Raft's own entries have no payload for the machine, which still counts them.
pub(crate) fn payload_of(entry: &Entry) -> &[u8] {
    match entry.kind {
        EntryKind::Normal => entry.payload.bytes(),
        EntryKind::Empty | EntryKind::Configuration => &[],
    }
}

/// The leader and the origin's own replica produce the replies for an origin. Past incarnations, as
/// in a replayed log, get no replies. A node with tracking clients waits for the leader's reply,
/// which follows the invalidations (P28).
fn gets_replies(cx: &Context, leads: bool, origin: Origin) -> bool {
    (leads || (origin.node == cx.me.0 && !cx.has_tracking_clients))
        && (origin == cx.origin || cx.peers.is_present(origin))
}

/// Queues the replies of an entry for the origins that `is_answered` accepts.
#[inline]
fn queue_replies(
    shard: ShardId,
    answers: &Answers,
    is_answered: impl Fn(Origin) -> bool,
    replies: &mut Replies,
) {
    let start = replies.store(answers.bytes()).start;
    for answer in answers.iter().filter(|answer| is_answered(answer.origin)) {
        let (epoch, seq) = (answer.epoch, answer.seq);
        let result = match &answer.outcome {
            Outcome::Reply(range) => {
                let reply = start + range.start..start + range.end;
                ShardAnswer::Written { epoch, seq, reply }
            }
            Outcome::NotOwner => ShardAnswer::NotOwner { epoch, seq },
            Outcome::Refused { min_incarnation } => {
                ShardAnswer::Fenced { epoch, seq, min_incarnation: *min_incarnation }
            }
            Outcome::Void => continue,
        };
        replies.push(shard, answer.origin, result);
    }
    // The refusal precedes the replies to the epoch's later reads, which miss the skipped writes.
    for &(origin, epoch) in answers.closed_epochs() {
        if is_answered(origin) {
            let reason = RefusalReason::Behind;
            replies.push(shard, origin, ShardAnswer::Refused { epoch, from_seq: u64::MAX, reason });
        }
    }
}

pub(crate) fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    panic
        .downcast_ref::<String>()
        .cloned()
        .or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string))
        .unwrap_or_else(|| "a panic without a message".to_string())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use flotilla_kv::command::TABLE_VERSION;
    use flotilla_kv::entry::EntryWriter;
    use flotilla_raft::{Payload, Term};

    use super::*;
    use crate::testing::Host;

    /// Regression: prefetching an entry that no leader would create ended the process.
    #[test]
    fn a_broken_entry_halts_its_shard_when_it_is_applied() {
        let mut host = Host::start(None, BTreeMap::new());
        let replica = host.node.shards.replicas.get_mut(ShardId(1)).expect("shard 1 exists");
        let State::Serving(machine) = &replica.state else { panic!("nothing is to be loaded") };
        let (stamp_ms, first) = (machine.clock_ms(), replica.applied.next());
        let clock_entry = EntryWriter::new(TABLE_VERSION, stamp_ms, None);
        let mut broken = clock_entry.clone();
        broken.push_chunk(b"no chunk");
        let entry = |index, payload: EntryWriter| {
            let payload = Payload::new(payload.finish());
            Entry { index, term: Term(1), kind: EntryKind::Normal, payload }
        };
        replica.on_committed(vec![entry(first, clock_entry), entry(first.next(), broken)]);
        let (mut budget, mut replies) = (usize::MAX, Replies::default());
        let halted = replica.apply_some(&host.node.cx, &mut budget, &mut replies);
        assert_eq!(halted.expect_err("the entry is broken").index, first.next());
        assert!(replica.is_halted());
    }
}
