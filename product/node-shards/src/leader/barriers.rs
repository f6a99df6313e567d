//! A leader's barriers: its shard's part in the cuts that nodes make through all shards (P40).
//!
//! A barrier marks the end of the log. The leader proposes nothing until the cut's node releases
//! the barrier, and applies no later entry until the barrier's reads are served.
//!
//! | a barrier | until | meanwhile |
//! |---|---|---|
//! | waits | the writes that other barriers have held are proposed, and a *gap* has passed | |
//! | *holds* | `end` arrives, or its time is over | the leader proposes nothing |
//! | pins its index | its reads are served | the leader applies no later entry |
//!
//! Invariants:
//! - The leader answers `begin` only once the barrier's index is committed. So every read of the
//!   shard that begins afterwards sees all that the barrier's reads see.
//! - The leader answers `end` only if the barrier has held until that request, and a quorum has
//!   confirmed the leader since. So the shard had no later write when the node sent `end`.
//! - A barrier waits only for barriers of nodes with lower ids, so no cuts wait for each other.
//!
//! [`crate::cut`] has the requests, and `cut_reads.rs` serves the reads.

use std::collections::VecDeque;

use flotilla_kv::entry::Origin;
use flotilla_raft::{Index, Time};
use flotilla_shard::ShardId;

use super::LeaderRead;
use super::cut_reads::LockMark;
use crate::cut::{AGAIN_REPLY, BarrierId, ReadHistory};
use crate::replies::{Replies, ShardAnswer};

/// A barrier begins further heavy reads for this long after its first. The shard's writes wait for
/// all of them, so the others go into the node's next cut.
const HEAVY_READS_MICROS: u64 = 10_000;

/// After a hold that has kept writes back, the shard is left to its writers for this many times
/// the wait for the hold's commit, up to a limit.
const GAP_FACTOR: u64 = 2;
const GAP_MICROS_MAX: u64 = 10_000;

/// The barriers of one term, at most one for each node, in the order of their arrival.
#[derive(Debug, Default)]
pub(crate) struct Barriers {
    all: Vec<Barrier>,
    /// The barrier whose heavy read has the table. Its `end` waits for that read, so that a write
    /// waits for the heavy reads of one cut from each node.
    pub(super) running: Option<BarrierId>,
    /// Whether the present hold keeps proposals back.
    has_held_proposals: bool,
    /// The longest time for which a barrier of the present hold has waited for its commit.
    commit_micros: u64,
    /// No barrier is placed before this time.
    gap_until: Time,
    pub(super) lock_mark: LockMark,
}

/// One shard's part of a cut.
#[derive(Debug)]
pub(super) struct Barrier {
    origin: Origin,
    /// The cut's number on its node.
    cut: u64,
    pub(super) id: BarrierId,
    hold_micros: u64,
    /// The last entry before the barrier; `None` while the barrier waits.
    index: Option<Index>,
    /// The time at which the barrier got its index.
    placed_at: Time,
    is_released: bool,
    /// The request `begin`, until it is answered.
    begin: Option<LeaderRead>,
    /// The request `end`, once a quorum has confirmed it.
    end: Option<LeaderRead>,
    /// The body of the reply to `end`, once the table has reached the barrier.
    pub(super) transactions: Option<Vec<u8>>,
    /// The reads that the leader has not tried yet.
    pub(super) reads: VecDeque<BarrierRead>,
    /// The reads that need a job.
    pub(super) heavy_reads: VecDeque<BarrierRead>,
    /// No heavy read begins after this time.
    heavy_reads_until: Time,
}

/// A read that waits at a barrier.
#[derive(Debug)]
pub(super) struct BarrierRead {
    /// The read, with its own arguments in place of the request's.
    pub(super) read: LeaderRead,
    pub(super) history: ReadHistory,
}

/// The state of a leader's log, by which barriers are placed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogState {
    pub(crate) last: Index,
    pub(crate) committed: Index,
    pub(crate) applied: Index,
    /// Whether the leader has entries to propose, and has its table to do so.
    pub(crate) has_proposals: bool,
}

/// The destination of a shard's answers.
pub(crate) struct Answers<'a> {
    pub(crate) shard: ShardId,
    pub(crate) replies: &'a mut Replies,
}

impl Barriers {
    /// Handles `begin`. A new cut replaces the former one of its node.
    pub(super) fn on_begin(
        &mut self,
        begin: LeaderRead,
        cut: u64,
        hold_micros: u64,
        id: BarrierId,
        answers: &mut Answers<'_>,
    ) {
        // The origin has resent the request, and ignores the reply to the first copy.
        if let Some(barrier) = self.find(begin.origin, cut) {
            barrier.begin = Some(begin);
            return;
        }
        self.give_up(|barrier| barrier.origin.node == begin.origin.node, answers);
        if hold_micros == 0 {
            return answers.send(&begin, AGAIN_REPLY);
        }
        self.all.push(Barrier {
            origin: begin.origin,
            cut,
            id,
            hold_micros,
            index: None,
            placed_at: Time(0),
            is_released: false,
            begin: Some(begin),
            end: None,
            transactions: None,
            reads: VecDeque::new(),
            heavy_reads: VecDeque::new(),
            heavy_reads_until: Time::NEVER,
        });
    }

    /// Adds a read to the barrier of its cut. After the release the table may have moved on.
    pub(super) fn on_read(&mut self, cut: u64, new: BarrierRead, answers: &mut Answers<'_>) {
        let Some(barrier) = self.find(new.read.origin, cut).filter(|it| !it.is_released) else {
            return answers.send(&new.read, AGAIN_REPLY);
        };
        // A new epoch resends the reads of the older ones.
        barrier.reads.retain(|old| old.read.epoch >= new.read.epoch);
        barrier.heavy_reads.retain(|old| old.read.epoch >= new.read.epoch);
        barrier.reads.push_back(new);
        // The reads that follow preliminary ones get their own time.
        barrier.heavy_reads_until = Time::NEVER;
    }

    /// Lets writes go on. Returns false if the cut has no placed barrier here.
    pub(super) fn release(&mut self, origin: Origin, cut: u64) -> bool {
        let Some(barrier) = self.find(origin, cut).filter(|it| it.index.is_some()) else {
            return false;
        };
        barrier.is_released = true;
        true
    }

    /// Keeps an `end` that a quorum has confirmed, until its barrier's reads are served.
    pub(super) fn on_confirmed(&mut self, cut: u64, end: LeaderRead, answers: &mut Answers<'_>) {
        match self.find(end.origin, cut).filter(|barrier| barrier.is_released) {
            Some(barrier) => barrier.end = Some(end),
            None => answers.send(&end, AGAIN_REPLY),
        }
    }

    /// Places the waiting barriers, and sends the answers that need no table. The leader must have
    /// had its chance to propose since the last release.
    pub(crate) fn advance(&mut self, log: LogState, now: Time, answers: &mut Answers<'_>) {
        self.note_hold(log, now);
        let may_place = self.may_place(log, now);
        for barrier in &mut self.all {
            if may_place && barrier.index.is_none() {
                barrier.index = Some(log.last);
                barrier.placed_at = now;
            }
            // Until the commit, a read of this shard could still miss a write that the cut shows.
            if barrier.index.is_some_and(|index| index <= log.committed)
                && let Some(begin) = barrier.begin.take()
            {
                answers.send_at(barrier.id, &begin, &[]);
                self.commit_micros = self.commit_micros.max(now.since(barrier.placed_at));
            }
            if now >= barrier.heavy_reads_until {
                for BarrierRead { read, .. } in barrier.heavy_reads.drain(..) {
                    answers.send(&read, AGAIN_REPLY);
                }
            }
        }
        self.give_up(|barrier| barrier.has_failed(log, now), answers);
        for done in self.all.extract_if(.., |barrier| barrier.is_done(self.running)) {
            let body = done.transactions.as_deref().expect("a barrier pins until it is reached");
            answers.send_at(done.id, &done.end.expect("the filter has checked that"), body);
        }
    }

    /// The barrier at `applied` that has work for the event loop.
    pub(super) fn next_to_serve(&mut self, applied: Index) -> Option<&mut Barrier> {
        self.all.iter_mut().find(|barrier| barrier.is_servable(applied))
    }

    /// Takes the next heavy read at `applied`, with its barrier.
    pub(super) fn take_heavy_read(
        &mut self,
        applied: Index,
        now: Time,
    ) -> Option<(BarrierId, BarrierRead)> {
        let barrier = self.all.iter_mut().find(|barrier| barrier.has_heavy_read(applied))?;
        barrier.heavy_reads_until = barrier.heavy_reads_until.min(now + HEAVY_READS_MICROS);
        self.running = Some(barrier.id);
        Some((barrier.id, barrier.heavy_reads.pop_front()?))
    }

    /// Removes all barriers, and returns their requests.
    pub(super) fn take_requests(&mut self) -> Vec<LeaderRead> {
        self.running = None;
        self.all.drain(..).flat_map(Barrier::into_requests).collect()
    }

    /// Whether [`Self::advance`] may have work in this pass or a later one. A barrier whose node
    /// has failed after the release has none.
    #[inline]
    pub(crate) fn are_active(&self) -> bool {
        self.all.iter().any(|barrier| barrier.pins() || barrier.end.is_some())
    }

    /// Whether [`Self::advance`] can answer an `end` now.
    #[inline]
    pub(super) fn have_done(&self) -> bool {
        self.all.iter().any(|barrier| barrier.is_done(self.running))
    }

    /// Whether a released barrier waits for the quorum that confirms its `end`.
    #[inline]
    pub(super) fn await_end(&self) -> bool {
        self.all.iter().any(|barrier| barrier.is_released && barrier.end.is_none())
    }

    /// Whether the leader must not propose.
    #[inline]
    pub(crate) fn hold_writes(&self) -> bool {
        self.all.iter().any(Barrier::holds)
    }

    /// The entry after which the leader must not apply.
    #[inline]
    pub(crate) fn pinned_index(&self) -> Option<Index> {
        self.all.iter().filter(|barrier| barrier.pins()).filter_map(|barrier| barrier.index).min()
    }

    /// Whether a barrier at `applied` has work for the event loop.
    #[inline]
    pub(super) fn have_servable(&self, applied: Index) -> bool {
        self.all.iter().any(|barrier| barrier.is_servable(applied))
    }

    /// Whether a read at `applied` waits for a job.
    pub(super) fn have_heavy_read(&self, applied: Index) -> bool {
        self.all.iter().any(|barrier| barrier.has_heavy_read(applied))
    }

    /// Whether any read waits for a job.
    #[inline]
    pub(super) fn have_heavy_reads(&self) -> bool {
        self.all.iter().any(|barrier| !barrier.heavy_reads.is_empty())
    }

    /// The time for the next [`Self::advance`].
    pub(crate) fn deadline(&self) -> Time {
        let waits_for_gap = !self.hold_writes() && self.all.iter().any(|it| it.index.is_none());
        let gap_end = if waits_for_gap { self.gap_until } else { Time::NEVER };
        self.all.iter().map(Barrier::deadline).fold(gap_end, Time::min)
    }

    fn find(&mut self, origin: Origin, cut: u64) -> Option<&mut Barrier> {
        self.all.iter_mut().find(|barrier| barrier.origin == origin && barrier.cut == cut)
    }

    /// Begins a gap, if a hold that has kept proposals back has just ended.
    fn note_hold(&mut self, log: LogState, now: Time) {
        if self.hold_writes() {
            self.has_held_proposals |= log.has_proposals;
            return;
        }
        let gap_micros = GAP_FACTOR * std::mem::take(&mut self.commit_micros);
        if std::mem::take(&mut self.has_held_proposals) {
            self.gap_until = now + gap_micros.min(GAP_MICROS_MAX);
        }
    }

    /// Whether the waiting barriers may be placed now. Once one is, the others gain nothing by
    /// waiting on.
    fn may_place(&self, log: LogState, now: Time) -> bool {
        let holders = self.all.iter().filter(|barrier| barrier.holds());
        let Some(last_holder) = holders.map(|barrier| barrier.origin.node).max() else {
            return now >= self.gap_until;
        };
        // Overlapping barriers would starve the writers, so a new one waits for the present hold to
        // end. Without the exception, two cuts could wait for each other in two shards.
        let mut waiting = self.all.iter().filter(|barrier| barrier.index.is_none());
        !log.has_proposals || waiting.any(|barrier| barrier.origin.node < last_holder)
    }

    /// Removes barriers. Their nodes try again in a new cut.
    fn give_up(&mut self, is_lost: impl Fn(&Barrier) -> bool, answers: &mut Answers<'_>) {
        let lost = self.all.extract_if(.., |barrier| is_lost(barrier));
        for request in lost.flat_map(Barrier::into_requests) {
            answers.send(&request, AGAIN_REPLY);
        }
    }
}

impl Barrier {
    fn into_requests(self) -> impl Iterator<Item = LeaderRead> {
        let reads = self.reads.into_iter().chain(self.heavy_reads).map(|waiting| waiting.read);
        reads.chain(self.begin).chain(self.end)
    }

    /// Whether the barrier has held for too long, or the log or the table has passed it. A hold
    /// does not stop a change of the configuration, nor the verdict on a script.
    fn has_failed(&self, log: LogState, now: Time) -> bool {
        let Some(index) = self.index else { return false };
        if self.holds() {
            return now >= self.expires_at() || index < log.last;
        }
        self.pins() && index < log.applied
    }

    /// The time at which a barrier that still holds is given up.
    fn expires_at(&self) -> Time {
        self.placed_at + self.hold_micros
    }

    fn holds(&self) -> bool {
        self.index.is_some() && !self.is_released
    }

    /// Whether the barrier still needs the table at its index.
    fn pins(&self) -> bool {
        !self.is_released
            || self.transactions.is_none()
            || !self.reads.is_empty()
            || !self.heavy_reads.is_empty()
    }

    fn is_done(&self, running: Option<BarrierId>) -> bool {
        self.end.is_some() && !self.pins() && running != Some(self.id)
    }

    fn is_servable(&self, applied: Index) -> bool {
        self.index == Some(applied) && (self.transactions.is_none() || !self.reads.is_empty())
    }

    /// The short reads go first.
    fn has_heavy_read(&self, applied: Index) -> bool {
        self.index == Some(applied) && self.reads.is_empty() && !self.heavy_reads.is_empty()
    }

    fn deadline(&self) -> Time {
        let expiry = if self.holds() { self.expires_at() } else { Time::NEVER };
        if self.heavy_reads.is_empty() { expiry } else { expiry.min(self.heavy_reads_until) }
    }
}

impl Answers<'_> {
    /// Answers a request with these bytes.
    pub(crate) fn send(&mut self, request: &LeaderRead, reply: &[u8]) {
        let reply = Some(self.replies.store(reply));
        let answer = ShardAnswer::Read { id: request.id, epoch: request.epoch, reply };
        self.replies.push(self.shard, request.origin, answer);
    }

    /// Answers a request that was served at a barrier.
    pub(crate) fn send_at(&mut self, barrier: BarrierId, request: &LeaderRead, body: &[u8]) {
        let mut reply = body.to_vec();
        barrier.end_reply(&mut reply);
        self.send(request, &reply);
    }
}

#[cfg(test)]
mod tests;
