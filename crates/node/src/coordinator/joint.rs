//! Lets a busy node's small transactions on different keys run as one *joint* transaction (P16).
//!
//! Each transaction costs its shards three rounds of entries, and a joint one pays them once. Its
//! members should not suffer from each other. So their shards have their voters on the same nodes,
//! and lose their majority together. And a joint transaction never waits for a lock: if a key is
//! busy, or a shard refuses or is slow to prepare, each member runs alone. Once all shards have
//! prepared, every member depends on the primary.

use std::collections::BTreeMap;

use flotilla_kv::rare::Limit;
use flotilla_raft::Time;
use flotilla_shard::{Gate, NodeId, ShardId};
use smallvec::SmallVec;

use super::first_phase::FirstPhase;
use super::sharing::{REQUESTS_MAX, Sharing};
use super::transaction::Transaction;
use super::{Commands, Coordinator, CoordinatorIo, shards_of};
use crate::context::Context;

/// On a busy node, new transactions wait for the undecided ones, at most this many microseconds:
/// those may be waiting for locks.
const WAIT_MICROS: u64 = 10_000;
/// After a commit of many members, the next transaction waits for the next commands of their
/// clients: this long for each member, up to a maximum, microseconds.
const RETURN_MICROS: u64 = 40;
const RETURN_MICROS_MAX: u64 = 2_000;
/// After a joint transaction has failed, all transactions run alone for this long, microseconds.
const PAUSE_MICROS: u64 = 100_000;

/// The nodes with the voters of a shard, ascending.
type Voters = SmallVec<[NodeId; 5]>;

/// The transactions that wait to run together.
#[derive(Debug, Default)]
pub(super) struct Joining {
    waiting: BTreeMap<Voters, Vec<Commands>>,
    /// The arrival of the oldest waiting transaction.
    since: Time,
    /// The number of clients that are expected back, and until when.
    returning: (usize, Time),
    /// The last commit, whose decision waits to share the entries of the next transaction.
    committed: Option<u64>,
    paused_until: Time,
}

/// The voters of all shards of commands that may be members; `None` for any other commands.
fn voters_of_member(cx: &Context, commands: &Commands) -> Option<Voters> {
    let voters = |shard: ShardId| {
        let mut voters = Voters::from_slice(cx.members.voters_of(shard));
        voters.sort_unstable();
        voters
    };
    let first = voters(commands.requests.first()?.shard);
    // Members time out together, so they must be about as old.
    let is_fresh = cx.request_deadline().since(commands.deadline) <= cx.deadline_slack();
    let may_join = cx.has(Gate::Packs)
        && matches!(commands.sharing, Some(Sharing::Split(_)))
        && commands.riders.is_empty()
        && !commands.is_sequential
        && is_fresh
        && commands.requests.iter().all(|request| voters(request.shard) == first);
    may_join.then_some(first)
}

impl Joining {
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

impl Coordinator {
    /// Begins a split transaction, or lets it wait for others.
    pub(super) fn join_or_begin(&mut self, io: &mut CoordinatorIo<'_>, commands: Commands) {
        let (joining, now) = (&mut self.joining, io.cx.last_now.time);
        match voters_of_member(io.cx, &commands).filter(|_| now >= joining.paused_until) {
            Some(voters) => {
                if joining.waiting.is_empty() {
                    joining.since = now;
                }
                joining.returning.0 = joining.returning.0.saturating_sub(1);
                joining.waiting.entry(voters).or_default().push(commands);
            }
            None => self.begin_split(io, commands),
        }
    }

    /// When the waiting transactions begin, unless something happens before.
    #[inline]
    pub(super) fn members_due_at(&self, cx: &Context) -> Time {
        if self.joining.waiting.is_empty() { Time::NEVER } else { self.wait_ends_at(cx) }
    }

    #[inline(never)]
    fn wait_ends_at(&self, cx: &Context) -> Time {
        let Joining { since, returning: (returning, until), .. } = &self.joining;
        let busy = cx.options.busy_commands;
        let undecided = self.transactions.values().take(busy).map(Transaction::members);
        if undecided.sum::<usize>() >= busy {
            *since + WAIT_MICROS
        } else if *returning > 0 {
            (*since + WAIT_MICROS).min(*until)
        } else {
            *since
        }
    }

    /// Begins all waiting transactions.
    pub(super) fn begin_members(&mut self, io: &mut CoordinatorIo<'_>) {
        self.send_last_commit(io);
        for waiting in std::mem::take(&mut self.joining.waiting).into_values() {
            let is_cut_off = |commands: &Commands| {
                io.unreachable_among(&shards_of(&commands.requests, &commands.client.watch))
                    .is_some()
            };
            let (cut_off, mut members): (Vec<_>, Vec<_>) =
                waiting.into_iter().partition(is_cut_off);
            for commands in cut_off {
                self.begin_split(io, commands);
            }
            members.sort_by_key(|commands| commands.deadline);
            let mut members = members.into_iter();
            while let Some(mut first) = members.next() {
                let mut requests = first.requests.len();
                while requests < REQUESTS_MAX
                    && let Some(rider) = members.next()
                {
                    requests += rider.requests.len();
                    first.riders.push(rider);
                }
                if first.riders.is_empty() {
                    self.begin_split(io, first);
                } else {
                    self.begin_joint(io, first);
                }
            }
        }
    }

    /// Ends the attempt of a joint transaction with this many members.
    pub(super) fn end_joint(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        attempt: &FirstPhase,
        members: usize,
    ) {
        if members < io.cx.options.busy_commands || !attempt.is_committed() || io.cx.is_draining {
            return self.send_decision(io, attempt);
        }
        self.send_last_commit(io);
        let until = io.cx.last_now.time + (members as u64 * RETURN_MICROS).min(RETURN_MICROS_MAX);
        self.second_phases.insert(attempt.number(), attempt.second_phase().not_before(until));
        self.joining.returning = (members, until);
        self.joining.committed = Some(attempt.number());
    }

    fn send_last_commit(&mut self, io: &mut CoordinatorIo<'_>) {
        if let Some(number) = self.joining.committed.take() {
            self.advance_second_phase(io, number);
        }
    }

    /// Runs each member of an aborted joint transaction alone.
    pub(super) fn separate(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        members: impl Iterator<Item = Commands>,
    ) {
        self.joining.paused_until =
            io.cx.last_now.time + Limit::JointPauseMicros.of(PAUSE_MICROS, 0);
        members.for_each(|commands| self.begin_split(io, commands));
    }
}
