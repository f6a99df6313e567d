//! Handles the requests of cuts at a leader, and serves their reads at the barriers (P40).
//!
//! Such a read needs no quorum round of its own, since the cut's `end` gets one. The read ignores
//! locks, since the cut's node checks that no transaction is split. Like any other read, it must
//! not show a key that has expired before the read began (P9), nor an element that a woken client
//! is about to pop (P17). Nor may it pass a logged write that waits for a lock, whose client may
//! have given up (R2). These need a further entry, so the read then moves to the next cut.

use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::indexes::Query;
use flotilla_kv::machine::{Machine, ReadOutcome};
use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_base::probe::{self, Step};
use flotilla_raft::{Index, Time};
use flotilla_shard::ShardId;

use super::barriers::{Answers, BarrierRead, LogState};
use super::reads::OVERDUE_MICROS;
use super::reads::{ATTEMPT_BYTES, Serving};
use super::{LeaderRead, LeaderState};
use crate::cut::{AGAIN_REPLY, BarrierId, OpenTransactions, Request, is_snapshot};
use crate::replica::Replica;
use crate::replies::{Replies, ShardAnswer, count_work};

/// The end of the lock queue at a recent time. Replicas don't record the age of a waiting command,
/// but one behind this mark is young.
#[derive(Debug, Default)]
pub(super) struct LockMark {
    place: u64,
    expires_ms: u64,
}

impl LockMark {
    /// Whether a command may have waited for so long that its client has given up. If so, renews an
    /// expired mark, since the caller waits for the present places.
    fn may_have_old_waiter(&mut self, machine: &Machine, now_ms: u64) -> bool {
        let Some((first, end)) = machine.first_waiting_place().zip(machine.lock_queue_end()) else {
            return false;
        };
        if now_ms >= self.expires_ms {
            *self = Self { place: end, expires_ms: now_ms + OVERDUE_MICROS / 1_000 };
        }
        first < self.place
    }
}

impl LeaderRead {
    /// The request of a cut that this read carries, if any.
    #[inline]
    pub(super) fn cut_request(&self) -> Option<Request<'_>> {
        if self.slot == WHOLE_SHARD { Request::decode(self.args.as_args()) } else { None }
    }
}

impl LeaderState {
    /// Handles a read that has just arrived with a request of a cut.
    #[cold]
    pub(super) fn on_cut_request(&mut self, read: LeaderRead, answers: &mut Answers<'_>) {
        match read.cut_request().expect("the caller has found a request") {
            Request::Begin { cut, hold_micros } => {
                let id = BarrierId { term: self.term.0, serial: self.next_id().0 };
                self.reads.barriers.on_begin(read, cut, hold_micros, id, answers);
            }
            Request::Read { cut, history, args } => {
                let read = LeaderRead { args: args.into(), ..read };
                self.reads.barriers.on_read(cut, BarrierRead { read, history }, answers);
            }
            // A later leader may have committed writes, so the reply waits for a quorum.
            Request::End { cut } if self.reads.barriers.release(read.origin, cut) => {
                self.reads.push(read);
            }
            Request::End { .. } => answers.send(&read, AGAIN_REPLY),
        }
    }

    /// Passes each `end` that a quorum has confirmed to its barrier. The request must not wait for
    /// its read index, since a barrier may keep the leader from applying that entry.
    pub(super) fn take_confirmed_ends(&mut self, answers: &mut Answers<'_>) {
        for read in self.reads.take_confirmed_ends() {
            if let Some(Request::End { cut }) = read.cut_request() {
                self.reads.barriers.on_confirmed(cut, read, answers);
            }
        }
    }

    /// Serves the reads of the barriers at the applied index, up to the budget. At least one read
    /// is served, so that other reads can't starve a cut. Leaves the requests for snapshots in
    /// `snapshot_reads`.
    #[cold]
    pub(super) fn serve_barriers(&mut self, serving: &mut Serving<'_>) {
        let Serving { applied, machine, .. } = *serving;
        // The transaction that holds an expired key still finds that key alive.
        let awaits_locks = machine.has_held_key_expired()
            || self.reads.barriers.lock_mark.may_have_old_waiter(machine, serving.now_ms);
        while let Some(barrier) = self.reads.barriers.next_to_serve(applied) {
            barrier.transactions.get_or_insert_with(|| OpenTransactions::encode(machine));
            let Some(waiting) = barrier.reads.pop_front() else { continue };
            let args = waiting.read.args.as_args();
            let has_reservations = !self.wakeups.reservations.is_empty();
            let lacks_entries = awaits_locks
                || (!waiting.history.is_settled && must_settle(args, serving, has_reservations));
            if lacks_entries && !waiting.history.is_preliminary {
                // An ordinary read of the whole shard waits for the missing entries.
                let args = ArgsBuf::from_slices(&[b"DBSIZE"]);
                self.reads.push(LeaderRead { args, ..waiting.read });
            } else if is_snapshot(args) && !machine.is_outdated_read(args, waiting.read.generation)
            {
                self.snapshot_reads.push((barrier.id, waiting.read));
            } else if !try_answer(&waiting.read, barrier.id, serving) {
                serving.charge(ATTEMPT_BYTES);
                barrier.heavy_reads.push_back(waiting);
            }
            if serving.is_over() {
                break;
            }
        }
    }

    /// Whether the leader has entries to propose, which barriers must not hold back for ever.
    pub(super) fn has_proposals(&self) -> bool {
        !self.staged.is_empty()
            || self.wants_entry
            || self.reads.wants_clock_entry()
            || self.eviction.has_excess()
    }
}

impl Replica {
    /// Places the leader's waiting barriers, and answers the requests that need no table.
    pub(crate) fn advance_barriers(&mut self, now: Time, replies: &mut Replies) {
        let can_propose = self.is_open() && self.machine().is_some();
        let Some(lead) = &mut self.lead else { return };
        let log = LogState {
            last: self.raft.last_index(),
            committed: self.raft.commit_index(),
            applied: self.applied,
            has_proposals: can_propose && lead.has_proposals(),
        };
        lead.reads.barriers.advance(log, now, &mut Answers { shard: self.shard, replies });
    }

    /// Whether committed entries wait for a barrier's heavy read that has not got its turn.
    #[inline]
    pub(crate) fn has_urgent_read(&self) -> bool {
        self.raft.commit_index() > self.applied
            && self.lead.as_ref().is_some_and(|lead| lead.reads.has_barrier_waiting(self.applied))
    }

    /// Whether a barrier needs the table in its present state.
    #[inline]
    pub(crate) fn is_pinned(&self) -> bool {
        let pinned: Option<Index> =
            self.lead.as_ref().and_then(|lead| lead.reads.barriers.pinned_index());
        pinned == Some(self.applied)
    }
}

/// Whether a read needs entries that the log lacked when the barrier was placed. No search sees the
/// keys for which clients block.
fn must_settle(args: Args<'_>, serving: &Serving<'_>, has_reservations: bool) -> bool {
    serving.machine.expiring_by(serving.now_ms).is_read_by(args)
        || (has_reservations && !Query::is_in(args))
}

/// Executes and answers a read. Returns false if the read turns out to be heavy.
fn try_answer(read: &LeaderRead, barrier: BarrierId, serving: &mut Serving<'_>) -> bool {
    let Serving { shard, machine, now_ms, elements_max, .. } = *serving;
    let out = &mut serving.replies.bytes;
    let start = out.len();
    let place = (read.slot, read.generation);
    let mut work = 0;
    let read_now = || machine.try_read(read.args.as_args(), place, now_ms, elements_max, out);
    let outcome = count_work(&mut work, read_now);
    serving.charge(work);
    let Some(outcome) = outcome else { return false };
    show_reply(shard, read, machine, &serving.replies.bytes[start..]);
    finish_answer(shard, read, barrier, (outcome, start), serving.replies);
    true
}

/// Answers a read that was executed at a barrier, and whose reply begins at `start` of the reply
/// bytes.
pub(super) fn finish_answer(
    shard: ShardId,
    read: &LeaderRead,
    barrier: BarrierId,
    (outcome, start): (ReadOutcome, usize),
    replies: &mut Replies,
) {
    let reply = match outcome {
        ReadOutcome::Done => {
            barrier.end_reply(&mut replies.bytes);
            Some(start..replies.bytes.len())
        }
        ReadOutcome::NotOwner => None,
    };
    replies.push(shard, read.origin, ShardAnswer::Read { id: read.id, epoch: read.epoch, reply });
}

/// Shows a simulator the reply to a read at a barrier.
pub(super) fn show_reply(shard: ShardId, read: &LeaderRead, table: &Machine, bytes: &[u8]) {
    if let Some(probe) = probe::installed() {
        probe(shard, Step::RepliedAtCut(read.reply(table, table.clock_ms(), bytes)));
    }
}
