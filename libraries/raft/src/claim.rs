//! The core's side of coalesced heartbeats. The host's side is [`crate::host`].
//!
//! A host with many Raft groups sends one heartbeat to each other host, in place of one for each
//! group. That heartbeat lists *claims*. A claim says that a leader still leads a term, and has
//! nothing left to send to a follower. An accepted claim counts as contact on both sides: it holds
//! off the follower's election, and counts for the leader's CheckQuorum. A claim carries no entries
//! and confirms no read. `election.rs` explains leader stickiness.
//!
//! Invariants: a leader suppresses its own heartbeats only to a follower that has the entire log,
//! and only until that follower rejects the claim. A follower accepts a claim only from its current
//! leader, in its current term, and only if it has reached that leader's commit index.

use alloc::vec::Vec;

use crate::progress::{Flow, Progress};
use crate::raft::Raft;
use crate::role::{Leader, Role};
use crate::{Effect, Index, ReplicaId, Term, Time};

impl Raft {
    /// Returns the followers that need only heartbeats from this leader. The host makes a
    /// [`crate::host::Claim`] for each.
    pub fn claims(&self) -> Vec<ReplicaId> {
        let Role::Leader(leader) = &self.role else { return Vec::new() };
        let silent = leader.progress.iter().filter(|known| self.is_silent_to(leader, known));
        silent.map(|known| known.id).collect()
    }

    /// Whether a coalesced heartbeat replaces this leader's own heartbeat to that follower.
    pub(crate) fn is_silent_to(&self, leader: &Leader, progress: &Progress) -> bool {
        // Read rounds, membership changes and transfers need the leader's own heartbeats for their
        // retries and timeouts. So do leases, for their renewal.
        let busy =
            leader.reads.pending() > 0 || leader.change.is_some() || leader.transfer.is_some();
        let all_acknowledged =
            matches!(&progress.flow, Flow::Replicate { in_flight, .. } if in_flight.is_empty());
        self.config.shares_heartbeats
            && !busy
            && self.configuration().lease == 0
            && all_acknowledged
            && progress.upholds
            && progress.matched == self.log.last_index()
            && leader.first_index <= self.commit_index
    }

    /// The time at which this leader must wake next, to send heartbeats or only for CheckQuorum.
    pub(crate) fn next_heartbeat(&self) -> Time {
        let Role::Leader(leader) = &self.role else { return Time::NEVER };
        let soon = self.now.next_turn(self.config.heartbeat_interval);
        if leader.progress.iter().all(|known| self.is_silent_to(leader, known)) {
            // No follower needs a heartbeat, so the leader sleeps until it could lose its quorum.
            let quorum_lost = self.quorum_heard_at() + self.config.election_timeout;
            // Without coalesced heartbeats, only a leader without followers gets here.
            return if self.config.shares_heartbeats { quorum_lost.max(soon) } else { soon };
        }
        soon
    }

    /// Handles a claim, relayed by the hosts, that `from` leads `term` and has nothing left to
    /// send.
    pub(crate) fn on_claim(
        &mut self,
        from: ReplicaId,
        term: Term,
        commit: Index,
        effects: &mut Vec<Effect>,
    ) {
        // A replica in another term does not follow that leader. The replica rejects the claim, and
        // the leader then contacts it directly.
        if term != self.hard_state.term || self.is_leader() || from == self.config.id {
            return;
        }
        // A claim shows the term's leader, as an append does, to a replica that knows none yet.
        self.follow(from, effects);
        let Role::Follower(follower) = &self.role else { return };
        let agreed = follower.agreed;
        self.on_contact(from, self.now);
        // Beyond `agreed`, this log may still have the entries of another leader.
        self.commit_to(commit.min(agreed), effects);
    }

    /// Whether this replica accepts the claim: it follows `from` in `term` and has committed up to
    /// `commit`. The host asks after it has stepped the claim, which may bring both about.
    pub fn upholds(&self, from: ReplicaId, term: Term, commit: Index) -> bool {
        self.leader() == Some(from)
            && !self.is_leader()
            && self.hard_state.term == term
            && self.commit_index >= commit
    }

    /// Resumes this leader's own heartbeats to `peer`, which rejected the claim.
    pub(crate) fn on_claim_refused(&mut self, peer: ReplicaId, effects: &mut Vec<Effect>) {
        let Some((sender, leader)) = self.sender() else { return };
        if let Some(progress) = leader.progress_mut(peer) {
            progress.upholds = false;
            sender.send_heartbeat(progress, effects);
        }
    }

    /// Records contact with `peer` at time `at`: its host made or accepted a claim in this term.
    /// Contact renews no promise for a leader lease. A group with leases makes no claims.
    pub(crate) fn on_contact(&mut self, peer: ReplicaId, at: Time) {
        match &mut self.role {
            Role::Leader(leader) => {
                if let Some(progress) = leader.progress_mut(peer) {
                    progress.heard_at = progress.heard_at.max(at);
                }
            }
            Role::Follower(follower) if follower.leader == Some(peer) => {
                // If the link broke after this contact, the contact does not restore stickiness.
                if follower.heard_at.is_none_or(|heard_at| heard_at < at) && at > follower.broke_at
                {
                    follower.heard_at = Some(at);
                    self.reset_election_timer_from(at);
                }
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {}
        }
    }
}
