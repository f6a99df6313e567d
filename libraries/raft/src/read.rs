//! Linearizable reads without a clock: ReadIndex in numbered rounds [Raft §8, Thesis §6.4].
//!
//! A round begins when the leader takes the next round number. The round's read index is the commit
//! index at that time, or a higher index that the leader has *announced* to a follower for an early
//! commit (`early_commit.rs`). The round ends when a quorum has answered, in this term, an append
//! that carried this number or a later one. A read is served by a round that began after the read
//! was registered. By default one round of reads is open at a time, and reads that arrive meanwhile
//! share the next round. Heartbeats repeat the newest number, so a lost reply only costs time.
//!
//! A follower asks its leader for a read index and serves the read itself. The follower has one
//! request outstanding at a time. Each request carries a number and a nonce of the current run, so
//! a reply to a request from before a crash is not mistaken for a current one.
//!
//! **A follower's request confirms the leader.** The request shows that the follower was still in
//! the leader's term after it received the read. If the leader and that follower form a quorum, no
//! leader of a later term had been elected or had committed anything by then. So no round is
//! needed.
//!
//! Invariants: no round begins before an entry of the term is committed; reads that wait for rounds
//! are answered in arrival order; every read of this replica's host is answered or refused, at the
//! latest when the role ends. Another replica's request may get no reply, and is then repeated.
//!
//! Rounds also serve both kinds of lease. An answered round extends a leader lease (`lease.rs`),
//! and confirms the leader before it grants a read lease to a holder (`read_lease.rs`).

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::digest::Ages;
use crate::lease::LeaderLease;
use crate::raft::Raft;
use crate::role::Role;
use crate::signal::Stamp;
use crate::{Body, Effect, Index, Refusal, ReplicaId, RequestId, Term, Time, quorum};

/// The reads of one leader's term.
#[derive(Clone, Default)]
pub(crate) struct Reads {
    /// The newest round; 0 before the first.
    round: u64,
    /// The rounds that have begun and not ended, oldest first.
    open: VecDeque<OpenRound>,
    /// The reads for the next round. An open round can't serve them, since it began before they
    /// arrived.
    waiting: Vec<Reader>,
    pub(crate) lease: LeaderLease,
}

/// A round that waits for a quorum.
#[derive(Clone, Hash)]
struct OpenRound {
    number: u64,
    /// The read index, as of the round's beginning.
    index: Index,
    readers: Vec<Reader>,
}

impl OpenRound {
    /// Whether the round must stay open until its index is committed. A follower commits up to the
    /// index in the reply, and would do so for an entry that is only announced.
    fn awaits_commit(&self, commit: Index) -> bool {
        let is_follower = |reader: &Reader| matches!(reader, Reader::Follower { .. });
        self.index > commit && self.readers.iter().any(is_follower)
    }
}

/// The requester of a read index.
#[derive(Clone, Hash)]
enum Reader {
    /// The leader's own host.
    Own(RequestId),
    /// A follower, for its host.
    Follower { from: ReplicaId, nonce: u64, number: u64 },
    /// A voter, for its read lease.
    Holder { id: ReplicaId, stamp: Stamp },
}

/// The reads of a follower.
#[derive(Clone, Default)]
pub(crate) struct FollowerReads {
    /// The one outstanding request.
    asked: Option<Asked>,
    /// Registered since the last request was sent.
    waiting: Vec<RequestId>,
}

/// A request that the leader has not answered.
#[derive(Clone)]
struct Asked {
    number: u64,
    /// The time at which the request was last sent.
    at: Time,
    /// The reads that were registered before the request was first sent.
    reads: Vec<RequestId>,
}

impl Reads {
    /// The newest round; 0 before the first.
    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    /// Takes the next round number.
    pub(crate) fn next_round(&mut self) -> u64 {
        self.round += 1;
        self.round
    }

    /// The number of unanswered reads.
    pub(crate) fn pending(&self) -> usize {
        self.waiting.len() + self.open.iter().map(|open| open.readers.len()).sum::<usize>()
    }

    /// Panics unless the invariants of this module hold for a leader whose term began at
    /// `first_index`.
    pub(crate) fn check(&self, first_index: Index, commit: Index, read_index: Index) {
        for open in &self.open {
            assert!(open.index >= first_index, "no round begins before an entry of the term");
            assert!(open.index <= read_index, "a read index is committed or announced");
            assert!(open.number <= self.round, "an open round has begun");
            assert!(!open.readers.is_empty(), "an open round has a reader");
        }
        if self.open.is_empty() {
            let early = commit < first_index;
            assert!(
                self.waiting.is_empty() || early,
                "a read waits only for a round or the term's first commit"
            );
        }
        self.lease.check(self.round);
    }

    /// Hashes the state that determines which reads are served when.
    pub(crate) fn digest<H: Hasher>(&self, ages: Ages, hasher: &mut H) {
        let Self { round, open, waiting, lease } = self;
        (round, open, waiting).hash(hasher);
        lease.digest(ages, hasher);
    }

    /// Refuses the leader's own reads when it steps down. Followers detect the change themselves.
    pub(crate) fn refuse_all(self, effects: &mut Vec<Effect>) {
        let open = self.open.into_iter().flat_map(|open| open.readers);
        for reader in open.chain(self.waiting) {
            if let Reader::Own(id) = reader {
                effects.push(Effect::Refuse { id, reason: Refusal::NotLeader });
            }
        }
    }
}

impl FollowerReads {
    /// The number of unanswered reads.
    pub(crate) fn pending(&self) -> usize {
        self.waiting.len() + self.asked.as_ref().map_or(0, |asked| asked.reads.len())
    }

    /// Hashes the state that determines which reads are served when.
    pub(crate) fn digest<H: Hasher>(&self, ages: Ages, hasher: &mut H) {
        let Self { asked, waiting } = self;
        waiting.hash(hasher);
        let asked = asked.as_ref().map(|Asked { number, at, reads }| {
            (number, ages.since(*at), reads).hash(hasher);
        });
        asked.is_some().hash(hasher);
    }

    /// Refuses all reads, because the follower has lost the leader that it asked.
    pub(crate) fn refuse_all(self, effects: &mut Vec<Effect>) {
        let asked = self.asked.map_or_default(|asked| asked.reads);
        for id in asked.into_iter().chain(self.waiting) {
            effects.push(Effect::Refuse { id, reason: Refusal::NotLeader });
        }
    }
}

impl Raft {
    /// Registers a read of this replica's host.
    pub(crate) fn on_read(&mut self, id: RequestId, effects: &mut Vec<Effect>) {
        let by_lease = self.lease_until().is_some_and(|until| self.now < until);
        match &mut self.role {
            // A read by the leader lease does not overtake reads that wait for a round.
            Role::Leader(leader) if by_lease && leader.reads.pending() == 0 => {
                effects.push(Effect::ReadReady { id, index: self.read_index(), by_lease });
            }
            Role::Leader(leader) => {
                leader.reads.waiting.push(Reader::Own(id));
                self.start_round(effects);
            }
            Role::Follower(follower) if follower.leader.is_some() => {
                follower.reads.waiting.push(id);
                self.ask_for_index(effects);
            }
            _ => Self::refuse(id, Refusal::NotLeader, effects),
        }
    }

    /// Returns the index at which reads forwarded by the host of replica `from` may be served
    /// without a round. The forwarding host must already have had the reads while `from` was in
    /// `term`. Returns `None` if the reads need a round ([`crate::Input::Read`]).
    pub fn confirmed_by(&self, from: ReplicaId, term: Term) -> Option<Index> {
        let Role::Leader(leader) = &self.role else { return None };
        // Before its first commit, a leader does not know which earlier entries are committed.
        let sure = term == self.hard_state.term && leader.first_index <= self.commit_index;
        (sure && self.is_quorum_with(from)).then(|| self.read_index())
    }

    /// Lets up to so many read rounds overlap; the default is 1. More rounds cost more messages,
    /// and spare a read the wait for the previous round.
    pub fn set_open_rounds_max(&mut self, rounds: usize) {
        self.open_rounds_max = rounds.max(1);
    }

    /// Lets the next round confirm a request for a read lease. A newer request of the same replica
    /// replaces a waiting one.
    pub(crate) fn await_round(&mut self, id: ReplicaId, stamp: Stamp, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let waiting = &mut leader.reads.waiting;
        waiting.retain(|it| !matches!(it, Reader::Holder { id: known, .. } if *known == id));
        waiting.push(Reader::Holder { id, stamp });
        self.start_round(effects);
    }

    /// Asks the leader for a read index for all waiting reads, unless a request is outstanding.
    fn ask_for_index(&mut self, effects: &mut Vec<Effect>) {
        let Role::Follower(follower) = &mut self.role else { return };
        let reads = &mut follower.reads;
        if reads.asked.is_some() || reads.waiting.is_empty() {
            return;
        }
        self.read_number += 1;
        let number = self.read_number;
        let at = self.now;
        reads.asked = Some(Asked { number, at, reads: core::mem::take(&mut reads.waiting) });
        self.send_read_index(effects);
    }

    /// Sends the outstanding request to the leader.
    fn send_read_index(&self, effects: &mut Vec<Effect>) {
        let Role::Follower(follower) = &self.role else { return };
        if let (Some(leader), Some(asked)) = (follower.leader, &follower.reads.asked) {
            let nonce = self.read_nonce;
            let number = asked.number;
            self.send(leader, Body::ReadIndex { nonce, number }, effects);
        }
    }

    /// Resends an overdue ReadIndex request after hearing from the leader, in case it was lost.
    pub(crate) fn repeat_read_index(&mut self, effects: &mut Vec<Effect>) {
        let Role::Follower(follower) = &mut self.role else { return };
        let Some(asked) = &mut follower.reads.asked else { return };
        if self.now.since(asked.at) >= self.config.heartbeat_interval {
            asked.at = self.now;
            self.send_read_index(effects);
        }
    }

    /// Handles a follower's ReadIndex request. The leader lease cannot serve the request, because
    /// the leader could not check its clock after the follower's read.
    pub(crate) fn on_read_index(
        &mut self,
        from: ReplicaId,
        nonce: u64,
        number: u64,
        effects: &mut Vec<Effect>,
    ) {
        let confirmed = self.confirmed_by(from, self.hard_state.term);
        let Role::Leader(leader) = &mut self.role else { return };
        // A replica that the leader does not track gets no appends, and might never reach the
        // index.
        if leader.progress_mut(from).is_none() {
            return;
        }
        // A follower has one request outstanding, so a newer request replaces earlier ones.
        let other =
            |reader: &Reader| !matches!(reader, Reader::Follower { from: f, .. } if *f == from);
        leader.reads.waiting.retain(other);
        // The follower commits up to the index, so an entry that is only announced must wait.
        if let Some(index) = confirmed.filter(|index| *index <= self.commit_index) {
            return self.send(from, Body::ReadIndexReply { nonce, number, index }, effects);
        }
        leader.reads.waiting.push(Reader::Follower { from, nonce, number });
        self.start_round(effects);
    }

    /// Handles the leader's reply. `index` is the leader's commit index from after the request was
    /// sent, confirmed by a quorum.
    pub(crate) fn on_read_index_reply(
        &mut self,
        nonce: u64,
        number: u64,
        index: Index,
        effects: &mut Vec<Effect>,
    ) {
        // A reply to an earlier request, or to a run before a restart, may have an index from
        // before the present reads arrived.
        let mine = nonce == self.read_nonce;
        let Role::Follower(follower) = &mut self.role else { return };
        let agreed = follower.agreed;
        let Some(asked) = follower.reads.asked.take_if(|asked| mine && asked.number == number)
        else {
            return;
        };
        let ready = |id| Effect::ReadReady { id, index, by_lease: false };
        effects.extend(asked.reads.into_iter().map(ready));
        // Beyond `agreed`, this log may still have the entries of another leader.
        self.commit_to(index.min(agreed), effects);
        self.ask_for_index(effects);
    }

    /// Begins a round for the waiting reads, unless enough are open or the term's first entry is
    /// uncommitted. Until that entry commits, the leader does not know the true commit index.
    pub(crate) fn start_round(&mut self, effects: &mut Vec<Effect>) {
        let index = self.read_index();
        let Role::Leader(leader) = &mut self.role else { return };
        let reads = &mut leader.reads;
        if reads.waiting.is_empty()
            || reads.open.len() >= self.open_rounds_max
            || self.commit_index < leader.first_index
        {
            return;
        }
        let number = reads.next_round();
        let readers = core::mem::take(&mut reads.waiting);
        reads.open.push_back(OpenRound { number, index, readers });
        // With leader leases, the replies to this round are promises too.
        if self.configurations.current().lease > 0 && !self.own_lease.is_enabled {
            reads.lease.on_round(number, self.now);
        }
        // No reply would come to end the round.
        if self.is_sole_voter() {
            return self.finish_round(effects);
        }
        self.broadcast_round(effects);
    }

    /// Ends the rounds that a quorum has answered, and then starts the next one.
    pub(crate) fn finish_round(&mut self, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.reads.open.is_empty() {
            return;
        }
        // The leader counts as having answered every round. A reply answers all earlier rounds too.
        let newest = leader.reads.round;
        let answered = quorum::reached(self.configurations.current(), |id| {
            if id == self.config.id {
                return newest;
            }
            leader.value_of(id, |progress| progress.round)
        });
        let commit = self.commit_index;
        let may_end = |open: &mut OpenRound| open.number <= answered && !open.awaits_commit(commit);
        while let Role::Leader(leader) = &mut self.role
            && let Some(round) = leader.reads.open.pop_front_if(may_end)
        {
            self.answer_round(round, effects);
        }
        self.start_round(effects);
    }

    /// Ends the rounds that have only waited for a commit above `before`. A quorum may have
    /// answered them already, so no further reply has to come and end them.
    pub(crate) fn release_rounds(&mut self, before: Index, effects: &mut Vec<Effect>) {
        if let Role::Leader(leader) = &self.role
            && leader.reads.open.front().is_some_and(|round| round.awaits_commit(before))
        {
            self.finish_round(effects);
        }
    }

    /// Gives each reader of a confirmed round its read index or its read lease.
    fn answer_round(&mut self, round: OpenRound, effects: &mut Vec<Effect>) {
        let index = round.index;
        for reader in round.readers {
            match reader {
                Reader::Own(id) => {
                    effects.push(Effect::ReadReady { id, index, by_lease: false });
                }
                Reader::Follower { from, nonce, number } => {
                    self.send(from, Body::ReadIndexReply { nonce, number, index }, effects);
                }
                Reader::Holder { id, stamp } => self.grant(id, stamp),
            }
        }
    }
}
