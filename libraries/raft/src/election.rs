//! Elections: pre-votes, votes, leader stickiness, transfers
//! [Raft §5.2, §5.4.1, Thesis §3.10, §4.2.3, §9.6].
//!
//! After an election timeout, a follower becomes a *pre-candidate*. With a quorum of pre-votes it
//! becomes a candidate: it votes for itself in the next term, waits for its disk, and only then
//! asks for votes. `raft.rs` compares terms first, so all handlers but those of pre-votes see only
//! messages of the current term. This file also has every change of role, and a new leader's first
//! append.
//!
//! | role | waits for | and then becomes |
//! |---|---|---|
//! | follower | an election timeout | pre-candidate |
//! | follower | its leader's TimeoutNow | candidate, without a pre-vote |
//! | pre-candidate | a quorum of pre-votes | candidate |
//! | candidate, not `asked` | its own vote to be durable | candidate, `asked` |
//! | candidate, `asked` | a quorum of votes, or an election timeout | leader, or pre-candidate |
//! | candidate that `inquires` | reports on its holes, or an election timeout | pre-candidate |
//! | any | a later term | follower |
//!
//! A handler changes the term and the vote, the `hard_state`, only in memory. The end of the step
//! asks the host for the write, and `writes().holds` tells when that write is durable. `raft.rs`
//! then calls [`Raft::send_owed_vote`] or [`Raft::ask_for_votes`] to send the waiting messages.
//!
//! By *leader stickiness*, a leader grants no vote or pre-vote, and neither does a follower that
//! has heard from its leader within an election timeout. A leadership transfer overrides that rule.
//!
//! Three things beyond the papers restrict a replica. A *promise* for a leader lease forbids votes
//! for others for a while (`lease.rs`). A replica whose disk or state machine is stalled avoids the
//! leadership (`transfer.rs`). A replica with a hole may not know its configuration, and as a new
//! leader appends nothing before the repair (`repair.rs`).
//!
//! Invariants: a replica casts at most one vote per term, durable before it is sent or counted; the
//! term never decreases. Only the term's leader, a granted vote and the replica's own campaign
//! reset the election timer, so a candidate that cannot win does not keep others from campaigning.
//!
//! `Differs:` from [Thesis §9.6]: a refused pre-vote carries the term of the refusing replica, and
//! the pre-candidate adopts that term. Otherwise a replica with a long log in a low term and one
//! with a short log in a high term could refuse each other forever.

use alloc::vec;
use alloc::vec::Vec;

use crate::config::PEER_GONE_DELAY_MAX;
use crate::early_commit::Announcements;
use crate::log::Position;
use crate::progress::Progress;
use crate::raft::Raft;
use crate::read::Reads;
use crate::role::{Candidate, Follower, Leader, PreCandidate, Role};
use crate::{
    Body, Effect, Entry, EntryKind, HardState, Message, Note, Payload, Refusal, ReplicaId, Stall,
    Term, Time, quorum,
};

impl Raft {
    /// Handles an election timeout without contact from a leader.
    pub(crate) fn on_election_timeout(&mut self, effects: &mut Vec<Effect>) {
        self.reset_election_timer();
        let durable = self.log.writes().holds(self.hard_state);
        match &self.role {
            // The candidate's own vote is not durable yet, and a new term would only add disk work.
            // A candidate shows the end of that write by asking for votes. An inquiry (see
            // `campaign`) never asks, so the durable state tells instead.
            Role::Candidate(candidate) if !(candidate.asked || candidate.inquires && durable) => {}
            _ if self.should_skip_election() => {}
            _ => self.become_pre_candidate(effects),
        }
    }

    /// Whether this replica should skip the election because it is stalled and would only transfer
    /// the leadership again. A sole voter never skips. Neither does a replica that only lags in
    /// applying while others lack its entries: it must bring them up to date first.
    fn should_skip_election(&self) -> bool {
        let is_needed = match &self.role {
            Role::Follower(follower) => follower.is_needed,
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => true,
        };
        // The voters of an uncommitted configuration may not know that they may campaign.
        let is_needed = is_needed || self.configurations.current_index() > self.commit_index;
        match self.stall() {
            None => false,
            Some(Stall::Apply) if is_needed => false,
            Some(Stall::Apply | Stall::Log) => !self.is_sole_voter(),
        }
    }

    /// Handles the leader's request to take over at once. The campaign skips the pre-vote, which
    /// the leader's other followers would refuse.
    /// The campaign also ignores this replica's promise, since the leader has given up its leader
    /// lease before it asked.
    pub(crate) fn on_timeout_now(&mut self, from: ReplicaId, effects: &mut Vec<Effect>) {
        let can_lead = self.may_campaign() && !self.is_configuration_unknown();
        // A stalled replica would only transfer the leadership again.
        if can_lead && self.leader() == Some(from) && self.stall().is_none() {
            self.become_candidate(true, effects);
        }
    }

    /// Tells a pre-candidate whether this replica would vote for it in `term`. The reply is not
    /// binding.
    pub(crate) fn on_request_pre_vote(
        &mut self,
        from: ReplicaId,
        term: Term,
        last: Position,
        effects: &mut Vec<Effect>,
    ) {
        let own = self.hard_state;
        let vote_free = term > own.term
            || (term == own.term && own.voted_for.is_none_or(|candidate| candidate == from));
        let is_free = vote_free && !self.is_bound_against(from);
        let granted = is_free && self.log.is_not_ahead_of(last);
        // Only its shorter or older log stands against the sender. This replica may be the only one
        // that can win, so a stalled state machine must not keep it from campaigning.
        if let Role::Follower(follower) = &mut self.role {
            follower.is_needed |= is_free && !granted;
        }
        // A grant names the term of the request, so that the pre-candidate can match the two.
        let term = if granted { term } else { own.term };
        let body = Body::PreVoteReply { granted };
        effects.push(Effect::Send(Message { from: self.config.id, to: from, term, body }));
    }

    /// Counts the pre-vote that `from` granted for `term`.
    pub(crate) fn on_pre_vote_granted(
        &mut self,
        from: ReplicaId,
        term: Term,
        effects: &mut Vec<Effect>,
    ) {
        // A late reply finds another role or another term, and is ignored.
        let Role::PreCandidate(candidate) = &mut self.role else { return };
        if term != self.hard_state.term.next() {
            return;
        }
        add_vote(&mut candidate.votes, from);
        if quorum::has_quorum(self.configurations.current(), |id| candidate.votes.contains(&id)) {
            self.campaign(effects);
        }
    }

    /// Handles a vote request in the current term [Raft Figure 2, RequestVote RPC].
    /// `raft.rs` has already dropped a request that leader stickiness or a promise forbids.
    pub(crate) fn on_request_vote(
        &mut self,
        from: ReplicaId,
        last: Position,
        effects: &mut Vec<Effect>,
    ) {
        // A candidate or leader has already voted for itself. A repeated request gets the same vote
        // again, and a term that has a leader needs no vote.
        let vote_free = self.hard_state.voted_for.is_none_or(|candidate| candidate == from);
        if !vote_free || self.leader().is_some() || !self.log.is_not_ahead_of(last) {
            return self.send(from, Body::VoteReply { granted: false }, effects);
        }
        self.hard_state.voted_for = Some(from);
        // A crash would take back a vote that is not durable, so the reply is owed until then.
        self.change_role(
            Role::Follower(Follower { vote_owed: true, ..Follower::default() }),
            effects,
        );
        self.reset_election_timer();
        self.send_owed_vote(effects);
    }

    /// Sends the vote given in this term once it is durable.
    pub(crate) fn send_owed_vote(&mut self, effects: &mut Vec<Effect>) {
        let Role::Follower(follower) = &mut self.role else { return };
        if !follower.vote_owed || !self.log.writes().holds(self.hard_state) {
            return;
        }
        follower.vote_owed = false;
        let candidate = self.hard_state.voted_for.expect("an owed vote has a candidate");
        // The time that the disk took is not the candidate's fault.
        self.reset_election_timer();
        self.send(candidate, Body::VoteReply { granted: true }, effects);
    }

    /// Handles a vote reply in the current term.
    pub(crate) fn on_vote_reply(
        &mut self,
        from: ReplicaId,
        granted: bool,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        // No vote counts before the candidate's own is durable, and an inquiry must not win.
        if granted && candidate.asked {
            add_vote(&mut candidate.votes, from);
            self.become_leader_if_elected(effects);
        }
    }

    /// Once the candidate's own vote is durable, counts that vote and requests the others.
    pub(crate) fn ask_for_votes(&mut self, effects: &mut Vec<Effect>) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        let durable = self.log.writes().holds(self.hard_state);
        if candidate.asked || candidate.inquires || !durable {
            return;
        }
        candidate.asked = true;
        add_vote(&mut candidate.votes, self.config.id);
        // The time spent on the local write must not shorten the voters' time to reply.
        self.reset_election_timer();
        for voter in self.other_voters() {
            self.ask_again(voter, effects);
        }
        self.become_leader_if_elected(effects);
    }

    /// Sends `voter` this campaign's pre-vote or vote request. Also used to resend after a
    /// reconnect.
    pub(crate) fn ask_again(&mut self, voter: ReplicaId, effects: &mut Vec<Effect>) {
        let last_index = self.log.last_index();
        let last_term = self.log.last_term();
        let (term, body) = match &self.role {
            Role::PreCandidate(_) => {
                (self.hard_state.term.next(), Body::RequestPreVote { last_index, last_term })
            }
            Role::Candidate(Candidate { asked: true, transfer, .. }) => {
                let transfer = *transfer;
                (self.hard_state.term, Body::RequestVote { last_index, last_term, transfer })
            }
            Role::Follower(_) | Role::Candidate(_) | Role::Leader(_) => return,
        };
        if voter != self.config.id && self.configuration().is_voter(voter) {
            effects.push(Effect::Send(Message { from: self.config.id, to: voter, term, body }));
        }
    }

    /// Whether leader stickiness or a lease promise makes this replica ignore a vote request from
    /// `candidate` [Raft §6, Thesis §4.2.3, §6.4.1].
    pub(crate) fn is_bound_against(&self, candidate: ReplicaId) -> bool {
        self.is_loyal_against(candidate) || self.promise.binds(candidate, self.now)
    }

    /// Whether a live leader keeps this replica from voting for `candidate`. A request from the
    /// leader itself is allowed, since it shows that the leader has stepped down.
    pub(crate) fn is_loyal_against(&self, candidate: ReplicaId) -> bool {
        match &self.role {
            Role::Leader(_) => true,
            Role::Follower(follower) => {
                follower.leader.is_some_and(|leader| leader != candidate)
                    && follower.heard_at.is_some_and(|heard_at| {
                        self.now.since(heard_at) < self.config.election_timeout
                    })
            }
            Role::PreCandidate(_) | Role::Candidate(_) => false,
        }
    }

    /// Enters a later term, with no vote cast and no leader known.
    pub(crate) fn enter_term(&mut self, term: Term, effects: &mut Vec<Effect>) {
        assert!(term > self.hard_state.term, "a term never descends");
        // Stepping down would refuse a leadership transfer that this term completes.
        self.finish_transfer(effects);
        // Step down before the term changes: `SteppedDown` names the term that was led.
        self.become_follower(None, effects);
        self.hard_state = HardState { term, voted_for: None };
    }

    /// Follows `leader` in the current term, or waits for a leader. The election timer keeps
    /// running. A former leader had no timer and starts one.
    pub(crate) fn become_follower(&mut self, leader: Option<ReplicaId>, effects: &mut Vec<Effect>) {
        let follower = Follower { leader, ..Follower::default() };
        self.change_role(Role::Follower(follower), effects);
    }

    /// Switches roles and refuses the requests that were pending in the old role.
    fn change_role(&mut self, role: Role, effects: &mut Vec<Effect>) {
        // The leader of a later term stops waiting for this replica once it has the replica's vote
        // or reply, so the read lease must end first.
        self.own_lease.end();
        match core::mem::replace(&mut self.role, role) {
            Role::Follower(followed) => followed.reads.refuse_all(effects),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
            Role::Leader(led) => {
                self.reset_election_timer();
                effects.push(Effect::Note(Note::SteppedDown { term: self.hard_state.term }));
                led.reads.refuse_all(effects);
                let transfer = led.transfer.and_then(|transfer| transfer.id);
                for id in led.change.map(|change| change.id()).into_iter().chain(transfer) {
                    Self::refuse(id, Refusal::NotLeader, effects);
                }
                // Only a leader keeps entries for lagging followers, on disk and in memory.
                if let Some(held) = led.held {
                    self.compact(held.meta);
                }
                self.log.release(self.log.snapshot().index, 0);
            }
        }
    }

    /// Asks the voters for pre-votes, if this replica may campaign now.
    pub(crate) fn become_pre_candidate(&mut self, effects: &mut Vec<Effect>) {
        if !self.may_campaign() {
            return;
        }
        // Campaigning would break the lease promise. A hint that the leader is gone does not end a
        // promise.
        if self.promise.binds(self.config.id, self.now) {
            let jitter = self.random.below(PEER_GONE_DELAY_MAX);
            self.election_deadline = self.promise.until() + jitter;
            return;
        }
        // A vote already cast in this term remains cast.
        let candidate = PreCandidate { votes: vec![self.config.id] };
        self.change_role(Role::PreCandidate(candidate), effects);
        if self.is_sole_voter() {
            return self.campaign(effects);
        }
        for voter in self.other_voters() {
            self.ask_again(voter, effects);
        }
    }

    /// Starts an election after winning the pre-vote in the known configuration. Starts an inquiry
    /// instead if the configuration may be in a damaged entry: the replica enters the next term
    /// without asking for votes, only to learn whether it can discard that entry.
    fn campaign(&mut self, effects: &mut Vec<Effect>) {
        if self.is_configuration_unknown() {
            self.inquire(effects);
        } else {
            self.become_candidate(false, effects);
        }
    }

    /// Enters the next term as a candidate. The vote requests wait until the candidate's own vote
    /// is durable. With `transfer`, the requests override leader stickiness and lease promises.
    pub(crate) fn become_candidate(&mut self, transfer: bool, effects: &mut Vec<Effect>) {
        let term = self.hard_state.term.next();
        self.hard_state = HardState { term, voted_for: Some(self.config.id) };
        let candidate = Candidate { votes: Vec::new(), asked: false, transfer, inquires: false };
        self.change_role(Role::Candidate(candidate), effects);
        self.reset_election_timer();
    }

    fn become_leader_if_elected(&mut self, effects: &mut Vec<Effect>) {
        let Role::Candidate(candidate) = &self.role else { return };
        if quorum::has_quorum(self.configurations.current(), |id| candidate.votes.contains(&id)) {
            self.become_leader(effects);
        }
    }

    /// Takes the leadership after winning the election, and probes each follower's log.
    fn become_leader(&mut self, effects: &mut Vec<Effect>) {
        assert!(self.log.writes().holds(self.hard_state), "a leader's own vote is durable");
        let Role::Candidate(candidate) = &self.role else { return };
        let was_handed = candidate.transfer;
        let holders = self.inherited_holders(&candidate.votes);
        let first_index = self.log.last_index().next();
        let members = self.configuration().members();
        let others = members.into_iter().filter(|&id| id != self.config.id);
        let progress = others.map(|id| Progress::new(id, first_index, self.now)).collect();
        self.role = Role::Leader(Leader {
            progress,
            first_index,
            heartbeat_deadline: self.now.next_turn(self.config.heartbeat_interval),
            reads: Reads::default(),
            announcements: Announcements::default(),
            holders,
            dead: Vec::new(),
            loads: Vec::new(),
            held: None,
            change: None,
            transfer: None,
        });
        let term = self.hard_state.term;
        effects.push(Effect::Note(Note::BecameLeader { term, was_handed }));
        self.open_term(effects);
        self.broadcast_appends(effects);
    }

    /// Appends the no-op of this leader's term, whose commit also commits all earlier entries
    /// [Raft §5.4.2, §8]. Does nothing if the no-op is already appended. Also waits while the log
    /// has a hole: the leader may have to discard that entry, and never discards one of its own
    /// term.
    pub(crate) fn open_term(&mut self, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &self.role else { return };
        if leader.first_index > self.log.last_index() && self.log.holes().is_empty() {
            self.append_as_leader(EntryKind::Empty, Payload::default(), effects);
        }
    }

    /// Appends an entry of the leader's term and sends it.
    pub(crate) fn append_as_leader(
        &mut self,
        kind: EntryKind,
        payload: Payload,
        effects: &mut Vec<Effect>,
    ) {
        let place = self.append_own(kind, payload);
        if kind == EntryKind::Configuration {
            // A configuration takes effect when it is appended: new members need a progress, and
            // the target of a leadership transfer may have lost its vote.
            self.follow_members(place.index);
            self.check_transfer_target(effects);
        }
        self.broadcast_appends(effects);
    }

    /// Appends an entry of this leader's term and returns its position.
    pub(crate) fn append_own(&mut self, kind: EntryKind, payload: Payload) -> Position {
        let index = self.log.last_index().next();
        let term = self.hard_state.term;
        let entry = Entry { index, term, kind, payload };
        self.configurations.appended(&entry);
        self.log.append(entry);
        Position { index, term }
    }

    /// The voters of both halves of the configuration, without this replica.
    fn other_voters(&self) -> Vec<ReplicaId> {
        let mut voters = self.configuration().all_voters();
        voters.retain(|&id| id != self.config.id);
        voters
    }

    pub(crate) fn reset_election_timer(&mut self) {
        self.reset_election_timer_from(self.now);
    }

    /// Draws a new election timeout that counts from `heard_at`, which may be in the past.
    pub(crate) fn reset_election_timer_from(&mut self, heard_at: Time) {
        self.election_deadline =
            self.random.election_deadline(heard_at, self.config.election_timeout);
    }

    /// Schedules an early election, with jitter, after the leader's link broke. New contact with
    /// the leader resets the deadline.
    pub(crate) fn hasten_election(&mut self) {
        let soon = self.now + self.random.below(PEER_GONE_DELAY_MAX);
        self.election_deadline = self.election_deadline.min(soon);
    }
}

/// Counts a voter once, since replies may be repeated.
fn add_vote(votes: &mut Vec<ReplicaId>, voter: ReplicaId) {
    if !votes.contains(&voter) {
        votes.push(voter);
    }
}
