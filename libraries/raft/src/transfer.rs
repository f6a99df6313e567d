//! Leadership transfer: on request, when the leader is removed, or when the leader's host stalls
//! [Thesis §3.10].
//!
//! The leader stops accepting proposals, lets the target catch up, and tells it to campaign
//! immediately. If the target does not campaign within an election timeout, the leader resumes. A
//! stalled leader steps down instead.
//!
//! A leader that has committed its own removal does not wait: it sends TimeoutNow to its best
//! successor and steps down, without a [`Transfer`] (`membership.rs`).
//!
//! Invariants: a [`Transfer`] sends TimeoutNow only to a voter that has the entire log; a transfer
//! ends at most one heartbeat interval after its deadline, or as soon as the target stops being a
//! voter.
//!
//! A host is *stalled* if its disk or its state machine has had work and made no progress for
//! [`Config::stall_timeout`](crate::Config::stall_timeout). The target's side of a transfer is
//! `on_timeout_now` in `election.rs`.

use alloc::vec::Vec;

use core::hash::{Hash, Hasher};

use crate::digest::Ages;
use crate::progress::{Flow, Progress};
use crate::raft::Raft;
use crate::role::{Leader, Role};
use crate::{Body, Configuration, Effect, Note, Refusal, ReplicaId, RequestId, Stall, Time};

/// A leadership transfer in progress.
#[derive(Clone)]
pub(crate) struct Transfer {
    /// The id of the request; `None` if a stalled leader started the transfer itself.
    pub(crate) id: Option<RequestId>,
    /// The target.
    pub(crate) to: ReplicaId,
    /// The first heartbeat from this time on ends the transfer.
    deadline: Time,
    /// Whether the target was told to campaign.
    pub(crate) asked: bool,
}

impl Transfer {
    /// Hashes the state that determines how the transfer proceeds.
    pub(crate) fn digest<H: Hasher>(&self, ages: Ages, hasher: &mut H) {
        let Self { id, to, deadline, asked } = self;
        (id, to, ages.until(*deadline), asked).hash(hasher);
    }

    /// Panics unless the invariants of this module hold.
    pub(crate) fn check(&self, configuration: &Configuration, own: ReplicaId) {
        assert!(self.to != own, "no leader transfers to itself");
        assert!(configuration.is_voter(self.to), "the target of a transfer is a voter");
    }
}

impl Raft {
    /// Starts a transfer to `to`, if that is possible now.
    pub(crate) fn on_transfer_leadership(
        &mut self,
        id: RequestId,
        to: ReplicaId,
        effects: &mut Vec<Effect>,
    ) {
        // An outgoing voter of a joint configuration would have to step down again soon.
        let is_voter = self.configuration().voters.contains(&to);
        let keeps_up = self.keeps_up(to);
        let Role::Leader(leader) = &mut self.role else {
            return Self::refuse(id, Refusal::NotLeader, effects);
        };
        if to == self.config.id {
            return effects.push(Effect::Completed { id });
        }
        let reason = if !is_voter {
            Refusal::Invalid
        } else if leader.transfer.is_some() {
            Refusal::NotYet
        } else if !keeps_up {
            Refusal::NotCaughtUp
        } else {
            let deadline = self.now + self.config.election_timeout;
            leader.transfer = Some(Transfer { id: Some(id), to, deadline, asked: false });
            return self.advance_transfer(effects);
        };
        Self::refuse(id, reason, effects);
    }

    /// Whether a follower is responsive, and so close behind that it should get this leader's
    /// entire log within an election timeout. A transfer to another follower would stop proposals
    /// in vain.
    fn keeps_up(&self, id: ReplicaId) -> bool {
        // Under load, one window is always in flight and the next is waiting. Both arrive in time.
        let lag_max = (self.config.max_inflight_bytes as u64).saturating_mul(2);
        let Role::Leader(leader) = &self.role else { return false };
        leader.progress.iter().any(|known| {
            known.id == id
                && known.is_active(self.now, self.config.election_timeout)
                && matches!(known.flow, Flow::Replicate { .. })
                && self.log.lacks_at_most(known.matched, lag_max)
        })
    }

    /// Tells the target to campaign once it has the entire log.
    pub(crate) fn advance_transfer(&mut self, effects: &mut Vec<Effect>) {
        let last = self.log.last_index();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        let to = transfer.to;
        let has_all = |known: &Progress| known.id == to && known.matched == last;
        if !transfer.asked && leader.progress.iter().any(has_all) {
            transfer.asked = true;
            self.ask_to_take_over(to, effects);
        }
    }

    /// Runs at each heartbeat: resends TimeoutNow in case it was lost, or ends an overdue transfer.
    /// The resend checks the target's log again, because a membership change may append entries
    /// even while the leader refuses proposals.
    pub(crate) fn check_transfer(&mut self, effects: &mut Vec<Effect>) {
        let last = self.log.last_index();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        if self.now >= transfer.deadline {
            // A stalled leader steps down even without a successor, so that the others elect one.
            if transfer.id.is_none() {
                return self.become_follower(None, effects);
            }
            return self.abort_transfer(effects);
        }
        let to = transfer.to;
        if transfer.asked && leader.value_of(to, |known| known.matched.0) == last.0 {
            self.ask_to_take_over(to, effects);
        }
    }

    /// Aborts the transfer if a new configuration has taken away the target's vote.
    pub(crate) fn check_transfer_target(&mut self, effects: &mut Vec<Effect>) {
        let Role::Leader(Leader { transfer: Some(transfer), .. }) = &self.role else { return };
        // A stalled leader accepts any successor, even an outgoing voter.
        let keeps_vote = match transfer.id {
            Some(_) => self.configuration().voters.contains(&transfer.to),
            None => self.configuration().is_voter(transfer.to),
        };
        if !keeps_vote {
            self.abort_transfer(effects);
        }
    }

    /// Ends the transfer, so that the leader accepts proposals again.
    fn abort_transfer(&mut self, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(Transfer { id: Some(id), .. }) = leader.transfer.take() {
            Self::refuse(id, Refusal::Aborted, effects);
        }
    }

    /// Completes the transfer when a later term is seen, if the target was told to campaign. The
    /// winner of that election does not matter.
    pub(crate) fn finish_transfer(&mut self, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(Transfer { id: Some(id), .. }) = leader.transfer.take_if(|known| known.asked) {
            effects.push(Effect::Completed { id });
        }
    }

    /// Tells `to` to campaign at once.
    pub(crate) fn ask_to_take_over(&mut self, to: ReplicaId, effects: &mut Vec<Effect>) {
        // The target's vote requests override lease promises, and this message may arrive at any
        // later time.
        if let Role::Leader(leader) = &mut self.role {
            leader.reads.lease.give_up();
        }
        self.send(to, Body::TimeoutNow, effects);
    }

    /// Returns the best target for a leadership transfer: the responsive voter with the most of the
    /// log. Ties go to a replica that will remain a voter, then to the lowest id. Returns `None` if
    /// this replica does not lead.
    pub fn best_successor(&self) -> Option<ReplicaId> {
        self.best_successor_of(|_| true)
    }

    /// Returns the best target for a leadership transfer among the replicas that `fit` accepts.
    pub fn best_successor_of(&self, fit: impl Fn(ReplicaId) -> bool) -> Option<ReplicaId> {
        let Role::Leader(leader) = &self.role else { return None };
        let current = self.configuration();
        let fits = |known: &&Progress| {
            current.is_voter(known.id)
                && known.is_active(self.now, self.config.election_timeout)
                && fit(known.id)
        };
        let rank = |known: &&Progress| (known.matched, current.voters.contains(&known.id));
        // Of equal ranks `max_by_key` returns the last, which is the lowest id in this order.
        leader.progress.iter().rev().filter(fits).max_by_key(rank).map(|known| known.id)
    }

    /// Starts a transfer if the host is stalled and a successor is available. A leader that only
    /// lags in applying brings the successor up to date first.
    pub(crate) fn check_stall(&mut self, effects: &mut Vec<Effect>) {
        let Some(what) = self.stall() else { return };
        let Some(to) = self.best_successor() else { return };
        // A leader with a stalled disk starts even if the successor lags, and so steps down at the
        // transfer's deadline at the latest.
        if what == Stall::Apply && !self.keeps_up(to) {
            return;
        }
        let deadline = self.now + self.config.election_timeout;
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.transfer.is_none() {
            leader.transfer = Some(Transfer { id: None, to, deadline, asked: false });
            effects.push(Effect::Note(Note::Stalled { what }));
            self.advance_transfer(effects);
        }
    }

    /// Restarts the wait for [`Input::Applied`](crate::Input::Applied). A host calls this while its
    /// state machine works on a long entry: every replica has that work, so a transfer of the
    /// leadership would gain nothing.
    pub fn report_applying(&mut self, now: Time) {
        self.applied_at = self.applied_at.max(now);
    }

    /// Changes [`Config::stall_timeout`](crate::Config::stall_timeout), for a host that writes a
    /// very long entry.
    pub fn set_stall_timeout(&mut self, micros: u64) {
        self.config.stall_timeout = micros;
    }

    /// Lets [`Input::Arriving`](crate::Input::Arriving) stand for heartbeats this much longer than
    /// ten election timeouts, for a host that sends or receives a very long entry.
    pub fn set_grace_period(&mut self, micros: u64) {
        self.grace_micros = micros;
    }

    /// The part of the host that has had pending work but made no progress for longer than the
    /// stall timeout: the log or the state machine. A lost state counts as a stalled state machine.
    pub(crate) fn stall(&self) -> Option<Stall> {
        let limit = self.config.stall_timeout;
        let late = |since: Option<Time>| since.is_some_and(|since| self.now.since(since) > limit);
        if late(self.log.writes().waiting_since()) {
            return Some(Stall::Log);
        }
        let unapplied = self.applied_index < self.emitted_index;
        // A read of committed entries from disk that hangs stops the state machine too.
        let applies_late = self.lacks_state()
            || late(unapplied.then_some(self.applied_at))
            || late(self.backlog.loading.map(|(_, since)| since));
        applies_late.then_some(Stall::Apply)
    }
}
