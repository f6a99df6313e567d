//! The reads of this replica's callers [Thesis §6.4].
//!
//! The reads of a turn form one *round*. The round asks the Raft core for a read index, and runs
//! once this replica has applied that index.
//!
//! Invariant: a round asks for its index only after all of its reads have arrived.
//!
//! The core's read index is confirmed by a quorum, and so covers every proposal that succeeded
//! before the round asked. A round is *unasked*, then *asked*, then *ready*, and starts over after
//! a refusal or a change of leader. A stale read is ready at once, at index 0.

use std::collections::{BTreeMap, VecDeque};

use flotilla_raft::{Index, Time};

use crate::{Cause, Ticket};

/// Reads beyond this number are refused.
const WAITING_MAX: usize = 1 << 16;

/// A caller's read, which gets either the state or the reason why it fails.
pub(crate) type Query<M> = Box<dyn FnOnce(Result<View<'_, M>, Cause>) + Send>;

/// The state that a read must see.
#[derive(Clone, Copy)]
pub(crate) enum Freshness {
    Linearizable,
    Stale,
}

/// The state that a read sees.
pub(crate) struct View<'a, M> {
    pub(crate) machine: &'a M,
    /// The machine has the state after this entry.
    pub(crate) applied: Index,
    /// The group's version at that entry.
    pub(crate) version: u32,
    /// The id of the Raft group; 0 without a group.
    pub(super) group: u64,
}

impl<M> View<'_, M> {
    /// Returns the first ticket of a session, whose id must be random.
    pub(crate) fn ticket(&self, session: u64) -> Ticket {
        Ticket { group: self.group, session, number: 0, since: self.applied.0 }
    }
}

/// All waiting reads.
pub(super) struct Reads<M> {
    timeout_micros: u64,
    /// The reads of this turn.
    arrived: Vec<Query<M>>,
    unasked: Vec<Round<M>>,
    /// By the id of the request to the core.
    asked: BTreeMap<u64, Round<M>>,
    /// The rounds that know their read index. Stale reads come first, so that they wait for no
    /// entry.
    ready: VecDeque<(Index, Round<M>)>,
    /// The number of reads in all of these.
    waiting: usize,
}

struct Round<M> {
    queries: Vec<Query<M>>,
    deadline: Time,
}

impl<M> Reads<M> {
    pub(super) fn new(timeout_micros: u64) -> Self {
        Self {
            timeout_micros,
            arrived: Vec::new(),
            unasked: Vec::new(),
            asked: BTreeMap::new(),
            ready: VecDeque::new(),
            waiting: 0,
        }
    }

    /// Queues a read, or fails it at once if too many wait.
    pub(super) fn add(&mut self, freshness: Freshness, query: Query<M>, now: Time) {
        if self.waiting == WAITING_MAX {
            return query(Err(Cause::Overloaded));
        }
        self.waiting += 1;
        match freshness {
            Freshness::Linearizable => self.arrived.push(query),
            Freshness::Stale => {
                let round = Round { queries: vec![query], deadline: now + self.timeout_micros };
                self.ready.push_front((Index(0), round));
            }
        }
    }

    /// Makes a round of this turn's reads.
    pub(super) fn close_round(&mut self, now: Time) {
        if !self.arrived.is_empty() {
            let queries = std::mem::take(&mut self.arrived);
            self.unasked.push(Round { queries, deadline: now + self.timeout_micros });
        }
    }

    /// Gives a round that needs a read index this id. Returns whether there was such a round. If
    /// so, the caller must ask the core under this id.
    pub(super) fn ask(&mut self, id: u64) -> bool {
        let Some(round) = self.unasked.pop() else { return false };
        self.asked.insert(id, round);
        true
    }

    /// Records the core's read index for the round `id`. Ignores a round that has expired.
    pub(super) fn on_ready(&mut self, id: u64, index: Index) {
        self.ready.extend(self.asked.remove(&id).map(|round| (index, round)));
    }

    /// Lets a refused round ask again. Ignores an id that is not a round's.
    pub(super) fn on_refused(&mut self, id: u64) {
        self.unasked.extend(self.asked.remove(&id));
    }

    /// Lets the ready rounds ask again, but not the stale reads at index 0. A former leader's read
    /// index may name an uncommitted entry, which the next leader's log may never reach. The core
    /// itself refuses the rounds that still wait for an index.
    pub(super) fn on_leader_changed(&mut self) {
        while let Some((_, round)) = self.ready.pop_back_if(|(index, _)| *index > Index(0)) {
            self.unasked.push(round);
        }
    }

    /// Takes the queries of the rounds whose index is applied. The caller must run them.
    pub(super) fn take_ready(&mut self, applied: Index) -> Vec<Query<M>> {
        let mut queries = Vec::new();
        while let Some((_, round)) = self.ready.pop_front_if(|(index, _)| *index <= applied) {
            queries.extend(round.queries);
        }
        self.waiting -= queries.len();
        queries
    }

    /// Fails the rounds whose deadline is at or before `time`. The reads of this turn have no
    /// deadline before [`Reads::close_round`].
    pub(super) fn expire(&mut self, time: Time, cause: &Cause) {
        let mut keep = |round: &mut Round<M>| {
            if round.deadline <= time {
                self.waiting -= round.queries.len();
                round.queries.drain(..).for_each(|query| query(Err(cause.clone())));
            }
            !round.queries.is_empty()
        };
        self.unasked.retain_mut(&mut keep);
        self.asked.retain(|_, round| keep(round));
        self.ready.retain_mut(|(_, round)| keep(round));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting == 0
    }
}
