//! Reads outside the log, from the applied state.
//!
//! These calls change no replicated state, and check only that the shard owns the slot at the
//! generation by which the read was routed. For a linearizable read, the host must have done the
//! rest:
//!
//! - The replica has applied the read index.
//! - The read conflicts with no earlier lock ([`Machine::has_lock_conflict`]).
//! - None of its keys has expired since the last entry ([`Machine::expiring_by`]).
//!
//! The host first calls [`Machine::try_read`] on its event loop, and leaves a heavy read to a job.

use super::batch::scope_of;
use super::{Expiring, Machine};
use crate::args::Args;
use crate::command::{Role, entry_of};
use crate::entry::WHOLE_SHARD;
use crate::execute::event_loop::{limit_read, spend};
use crate::indexes::Query;
use crate::keyspace::Upcoming;
use crate::scope::Scope;

/// A search on the event loop counts as this much work.
const SEARCH_ELEMENTS: usize = 16 << 10;

/// A `KEYS` on the event loop counts as all the work of a turn, so that the turn ends after it.
const LISTING_ELEMENTS: usize = 1 << 20;

/// The outcome of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The reply was written.
    Done,
    /// No reply was written: the shard does not own the slot at the generation named.
    NotOwner,
}

impl Machine {
    /// Sets the feature level for the reads that follow. Each entry names its own level, and an
    /// idle shard has no entry of the cluster's present level.
    pub fn set_read_level(&mut self, level: u8) {
        self.state.set_level(level);
    }

    /// Prefetches the keys of the next reads, given with their slots: up to
    /// [`LOOKED_AT`](super::LOOKED_AT) reads.
    pub fn look_ahead_of<'a>(&self, reads: impl Iterator<Item = (u16, Args<'a>)>) {
        self.state.keyspace.prefetch(reads.map(|(slot, args)| Upcoming::read(slot, args)));
    }

    /// Answers a read from the applied state and appends the RESP3 reply to `out`. `now_ms` is the
    /// leader's reading of the shard's clock and affects only the remaining TTLs (P9); the applied
    /// clock decides which keys have expired.
    pub fn read(
        &self,
        args: Args<'_>,
        slot: u16,
        generation: u32,
        now_ms: u64,
        out: &mut Vec<u8>,
    ) -> ReadOutcome {
        if slot == WHOLE_SHARD
            && let Some(outcome) = self.read_keyless(args, generation, out)
        {
            return outcome;
        }
        let Some(scope) = self.read_scope(slot, generation, now_ms) else {
            return ReadOutcome::NotOwner;
        };
        self.state.view().read(&scope, args, out);
        ReadOutcome::Done
    }

    /// Like [`Machine::read`], but returns `None` and appends nothing if the read would process
    /// more than `elements` elements, or have a reply of that order.
    #[inline]
    pub fn try_read(
        &self,
        args: Args<'_>,
        (slot, generation): (u16, u32),
        now_ms: u64,
        elements: usize,
        out: &mut Vec<u8>,
    ) -> Option<ReadOutcome> {
        if slot == WHOLE_SHARD {
            if let Some(outcome) = self.read_keyless(args, generation, out) {
                return Some(outcome);
            }
            if Query::is_in(args) {
                // A search needs the indexes, which the functions of the command table don't see.
                out.append(&mut self.try_search(args, elements)?);
                spend(SEARCH_ELEMENTS);
                return Some(ReadOutcome::Done);
            }
        }
        let Some(scope) = self.read_scope(slot, generation, now_ms) else {
            return Some(ReadOutcome::NotOwner);
        };
        let read = || self.state.view().try_read(&scope, args, out);
        let is_done = limit_read(elements, read);
        if is_done
            && slot == WHOLE_SHARD
            && entry_of(args).is_some_and(|it| it.role == Role::ListKeys)
        {
            spend(LISTING_ELEMENTS);
        }
        is_done.then_some(ReadOutcome::Done)
    }

    /// The slot and the clocks of a read; `None` if the read was routed by an old map.
    #[inline]
    fn read_scope(&self, slot: u16, generation: u32, now_ms: u64) -> Option<Scope<'_>> {
        let scope = scope_of(&self.ownership, slot, generation, self.clock_ms)?;
        Some(Scope { ttl_clock_ms: now_ms.max(self.clock_ms), ..scope })
    }

    /// The keys that expire after the applied clock and no later than `clock_ms`. The leader must
    /// commit a clock entry before it answers a read of such a key (P9).
    pub fn expiring_by(&self, clock_ms: u64) -> Expiring<'_> {
        Expiring::new(&self.state.keyspace, self.clock_ms, clock_ms)
    }
}
