//! Checks each step of a replica against its previous state and the disks of all replicas.

use std::collections::BTreeMap;

use flotilla_raft::{
    Body, Configuration, Effect, FollowerStatus, HardState, Index, Input, Message, Raft, ReplicaId,
    RoleName, Term, Time,
};

use super::host::{Disk, Host};

/// A replica before a step, and the step.
pub(crate) struct Before {
    now: Time,
    role: RoleName,
    hard_state: HardState,
    deadline: Time,
    commit: Index,
    /// Whether it lacks payloads or its state, and so may do what others may not.
    hurt: bool,
    /// Nothing but the leader of its term, a vote given, or its own campaign may put its timer off.
    may_wait: bool,
    /// The candidate that requests this replica's vote, and the candidate's last entry.
    asks: Option<(ReplicaId, (Term, Index))>,
    /// The configuration that the replica uses as leader.
    pub(super) configuration: Option<Configuration>,
    /// Its last entry and its voters, if it lacks payloads and hears of them.
    lacks: Option<(Index, Vec<ReplicaId>)>,
    /// The leader's view of a follower whose reply of an earlier term arrives.
    stale_sender: Option<FollowerStatus>,
}

fn follower(raft: &Raft, id: ReplicaId) -> Option<FollowerStatus> {
    raft.status().followers.into_iter().find(|follower| follower.id == id)
}

fn hard_state(raft: &Raft) -> HardState {
    let status = raft.status();
    HardState { term: status.term, voted_for: status.voted_for }
}

impl Before {
    /// Before `input` is given to `raft` at `now` of its own clock.
    pub(crate) fn of(raft: &Raft, now: Time, input: &Input) -> Self {
        let may_wait = match input {
            Input::Message(Message { term, body, .. }) => {
                matches!(body, Body::AppendEntries { .. }) && *term >= raft.term()
            }
            // A link may come and go, and a disk may end a write: that is not the leader.
            Input::PeerAlive(_) | Input::PeerGone(_) => false,
            _ => true,
        };
        let asks = match input {
            Input::Message(Message {
                from,
                body: Body::RequestVote { last_index, last_term, .. },
                ..
            }) => Some((*from, (*last_term, *last_index))),
            _ => None,
        };
        let hears_of_payloads =
            matches!(input, Input::Message(Message { body: Body::FetchedEntries { .. }, .. }));
        let lacks = (hears_of_payloads && raft.damaged() > 0)
            .then(|| (raft.last_index(), raft.configuration().voters.clone()));
        let stale_sender = match input {
            Input::Message(Message { from, term, body: Body::AppendReply { .. }, .. })
                if *term < raft.term() =>
            {
                follower(raft, *from)
            }
            _ => None,
        };
        Self {
            lacks,
            stale_sender,
            now,
            role: raft.status().role,
            hard_state: hard_state(raft),
            deadline: raft.deadline(),
            commit: raft.commit_index(),
            hurt: raft.damaged() > 0 || raft.lacks_state(),
            may_wait,
            asks,
            configuration: raft.is_leader().then(|| raft.configuration().clone()),
        }
    }

    /// Judges the replica after the step; `durable` is what its disk has of its term and vote.
    pub(crate) fn judge(&self, raft: &Raft, effects: &[Effect], durable: HardState) {
        if self.hurt || raft.damaged() > 0 || raft.lacks_state() {
            return;
        }
        let after = hard_state(raft);
        let campaigns = after.term > self.hard_state.term && after.voted_for == Some(raft.id());
        if campaigns {
            let led = self.role == RoleName::Leader && after.term == self.hard_state.term.next();
            assert!(!led, "who leads does not campaign against itself");
            let idle = self.role == RoleName::Candidate && durable != self.hard_state;
            assert!(!idle, "a campaign waits for its own vote to be durable");
        }
        let votes = after.voted_for.is_some() && after.voted_for == self.asks.map(|(from, _)| from);
        let is_new_vote = after != self.hard_state && after.voted_for.is_some();
        assert!(!is_new_vote || campaigns || votes, "a replica votes only on request");
        self.judge_stale_reply(raft);
        judge_sole_voter(raft);
        let leads = self.role == RoleName::Leader || raft.is_leader();
        if !(self.may_wait || campaigns || votes || leads || self.deadline == Time::NEVER) {
            let deadline = raft.deadline();
            let waits = deadline > self.deadline && deadline < Time::NEVER;
            assert!(!waits, "only the leader, a vote or the own campaign puts an election off");
        }
        let gives_vote = |effect: &Effect| {
            matches!(effect, Effect::Send(Message { body: Body::VoteReply { granted: true }, .. }))
        };
        if effects.iter().any(gives_vote) && raft.deadline() < Time::NEVER {
            let patient = raft.deadline() >= self.now + Self::TIMEOUT;
            assert!(patient, "who gives a vote leaves the candidate the time to win");
        }
    }

    /// A reply of an earlier term proves neither a follower's log nor its loyalty [Raft §5.1].
    fn judge_stale_reply(&self, raft: &Raft) {
        let Some(before) = &self.stale_sender else { return };
        let Some(after) = follower(raft, before.id) else { return };
        let is_heard = after.silence.unwrap_or(u64::MAX) < before.silence.unwrap_or(u64::MAX);
        assert!(after.matched == before.matched && !is_heard, "a leader ignores a stale reply");
    }

    /// A vote is given only to a candidate whose log is as up to date [Raft §5.4.1]. Until the vote
    /// is durable and sent, a snapshot that repairs may still make the voter's log longer.
    pub(crate) fn judge_vote(&self, host: &Host) {
        let (Some((candidate, known)), Some(raft)) = (self.asks, &host.raft) else { return };
        let after = hard_state(raft);
        let last = raft.last_index();
        if after != self.hard_state
            && after.voted_for == Some(candidate)
            && let Some(term) = host.asked.term_at(last)
        {
            assert!(known >= (term, last), "a vote is given to who knows as much");
        }
    }

    /// Judges what was given up in the step, because others lack it: it is on no quorum's disks,
    /// and so is not committed. Who is in a later term, or has another leader in this one, may have
    /// got it since: then that leader commits it without counting on this replica.
    pub(crate) fn judge_given_up(&self, host: &Host, hosts: &BTreeMap<ReplicaId, Host>) {
        let Some(((last, voters), raft)) = self.lacks.as_ref().zip(host.raft.as_ref()) else {
            return;
        };
        let given_up = raft.last_index().next();
        let term = host.asked.term_at(given_up);
        let later = |id: &ReplicaId| {
            hosts.get(id).is_some_and(|other| other.disk.hard_state.term > self.hard_state.term)
        };
        if given_up > *last || term.is_none() || voters.iter().any(later) {
            return;
        }
        let votes = |leader: ReplicaId| {
            let vote = HardState { term: self.hard_state.term, voted_for: Some(leader) };
            let gave =
                |id: &&ReplicaId| hosts.get(id).is_some_and(|other| other.disk.hard_state == vote);
            voters.iter().filter(gave).count()
        };
        let led = |id: &ReplicaId| *id != raft.id() && votes(*id) > voters.len() / 2;
        if voters.iter().any(led) {
            return;
        }
        let has =
            |id: &&ReplicaId| hosts.get(id).is_none_or(|other| on(&other.disk, given_up, term));
        let holders = voters.iter().filter(has).count();
        assert!(holders <= voters.len() / 2, "what is given up is on no quorum's disks");
    }

    /// The election timeout of all groups that are judged.
    const TIMEOUT: u64 = 250_000;

    /// Judges what a leader has committed in the step: it is on the disks of a quorum; and what it
    /// knows of its followers, who are of its term: they have it.
    pub(crate) fn judge_commit(&self, host: &Host, hosts: &BTreeMap<ReplicaId, Host>) {
        let Some(raft) = host.raft.as_ref().filter(|raft| raft.is_leader()) else { return };
        let has = |id: &ReplicaId, index: Index| {
            let known = host.asked.term_at(index);
            hosts.get(id).is_none_or(|other| on(&other.disk, index, known))
        };
        if !self.hurt && raft.commit_index() > self.commit {
            let term = host.asked.term_at(raft.commit_index());
            let is_own = term.is_none_or(|term| term == raft.term());
            assert!(is_own, "a leader commits only through an entry of its term [Raft §5.4.2]");
        }
        if let Some(configuration) = self.configuration.as_ref().filter(|_| {
            raft.commit_index() > self.commit
                && host.asked.term_at(raft.commit_index()) == Some(raft.term())
        }) {
            let index = raft.commit_index();
            let is_quorum = |half: &[ReplicaId]| {
                half.is_empty() || half.iter().filter(|id| has(id, index)).count() > half.len() / 2
            };
            let everywhere = is_quorum(&configuration.voters) && is_quorum(&configuration.outgoing);
            assert!(everywhere, "what a leader commits is on the disks of a quorum");
        }
        for follower in raft.status().followers {
            let same_term = |other: &Host| other.disk.hard_state.term == raft.term();
            let judged = hosts.get(&follower.id).is_some_and(same_term);
            let known =
                !judged || follower.matched == Index(0) || has(&follower.id, follower.matched);
            assert!(known, "a follower has what its leader counts on");
        }
    }
}

/// A leader that is a quorum by itself needs no reply for a read.
fn judge_sole_voter(raft: &Raft) {
    let is_alone = raft.configuration().voters == [raft.id()] && !raft.configuration().is_joint();
    if is_alone && raft.is_leader() && raft.commit_index() == raft.last_index() {
        assert_eq!(raft.status().pending_reads, 0, "a sole voter serves reads at once");
    }
}

/// Whether a disk has the entry of that term, or a snapshot that covers it.
pub(super) fn on(disk: &Disk, index: Index, term: Option<Term>) -> bool {
    index <= disk.snapshot.index || term.is_none() || disk.term_at(index) == term
}

/// A vote is not taken back within its term, and a term never descends.
pub(crate) fn keeps_its_vote(before: HardState, after: HardState) {
    assert!(before.term <= after.term, "a term never descends");
    if before.term == after.term && before.voted_for.is_some() {
        assert_eq!(before.voted_for, after.voted_for, "one vote per term");
    }
}
