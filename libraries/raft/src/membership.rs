//! Membership changes: from any set of voters to any other in one call [Raft §6, Thesis §4].
//!
//! The leader drives a change. [`Raft::advance_change`] runs after each commit, and
//! [`Raft::check_newcomers`] after replies and at heartbeats. A configuration takes effect when it
//! is appended (`configuration.rs`). A new lease duration is a change too (`lease.rs`).
//!
//! | stage | configuration | ends when |
//! |---|---|---|
//! | catching up | the future voters are learners | each of them has finished a round in time |
//! | joint | both halves decide | that entry is committed |
//! | done | the new half alone | that entry is committed |
//!
//! The first stage is skipped if there is no new voter, the second if the voters stay the same. Any
//! leader that finds a joint configuration in its log moves on to the new half, so a change that
//! became joint always finishes. Before that stage, a change ends when its leader steps down, and
//! the new members remain learners.
//!
//! Catching up proceeds in rounds [Thesis §4.2.1]. Each round replicates the entries that the log
//! had when the round began. A learner that finishes a round within an election timeout has caught
//! up. The leader aborts the change if a learner has not caught up after [`CATCH_UP_ROUNDS_MAX`]
//! rounds, or is silent for [`CATCH_UP_SILENCE`] election timeouts.
//!
//! A learner that has caught up uses one round for each election timeout in which the change waits
//! for another learner, or for [`Raft::set_promotable`]. That bounds the wait: a change can't be
//! cancelled, and blocks all other changes.
//!
//! Invariants: a leader appends a configuration only after an entry of its own term and the
//! previous configuration are committed; a replica id is never used twice; the leader notifies a
//! removed replica, if its link allows, before it stops tracking that replica.

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::digest::Ages;
use crate::progress::Progress;
use crate::raft::Raft;
use crate::role::Role;
use crate::{
    Configuration, Effect, EntryKind, Index, Payload, Refusal, ReplicaId, RequestId, Time,
};

/// A new member that is still behind after this many rounds is not promoted.
pub(crate) const CATCH_UP_ROUNDS_MAX: u32 = 10;

/// The leader stops waiting for a new member that is silent for this many election timeouts.
const CATCH_UP_SILENCE: u64 = 10;

/// A membership change in progress.
#[derive(Clone)]
pub(crate) struct Change {
    id: RequestId,
    /// The final configuration.
    target: Configuration,
    /// The future voters that must catch up first.
    newcomers: Vec<Newcomer>,
}

/// A future voter that is catching up.
#[derive(Clone)]
struct Newcomer {
    id: ReplicaId,
    /// The current round, from 1.
    round: u32,
    /// The time at which the current round began.
    began: Time,
    /// The last entry when the round began.
    end: Index,
    /// Whether the last round took less than an election timeout.
    caught_up: bool,
}

impl Raft {
    /// Restricts the learners that a membership change may promote once their logs have caught up.
    /// `None`, the default, allows all. A host lists the learners whose state machines are loaded,
    /// so that no majority consists of replicas that cannot serve. A change that has waited for
    /// about ten election timeouts ends with [`Refusal::NotCaughtUp`], and the host repeats it.
    pub fn set_promotable(&mut self, learners: Option<Vec<ReplicaId>>) {
        self.promotable = learners;
    }

    /// Starts a change to these voters and learners, if that is possible now.
    pub(crate) fn on_change_membership(
        &mut self,
        id: RequestId,
        voters: Vec<ReplicaId>,
        mut learners: Vec<ReplicaId>,
        effects: &mut Vec<Effect>,
    ) {
        learners.sort_unstable();
        learners.dedup();
        let lease = self.configuration().lease;
        let target = Configuration { learners, lease, ..Configuration::of_voters(voters) };
        self.start_change(id, target, effects);
    }

    /// Starts a change that replaces `dead` with `by`. The leader stops counting `dead`
    /// immediately, because its disk may have lost acknowledged entries.
    pub(crate) fn on_replace_replica(
        &mut self,
        id: RequestId,
        dead: ReplicaId,
        by: ReplicaId,
        effects: &mut Vec<Effect>,
    ) {
        let current = self.configuration();
        if self.is_leader() && (dead == self.config.id || !current.is_member(dead)) {
            return Self::refuse(id, Refusal::Invalid, effects);
        }
        let mut target = Configuration { outgoing: Vec::new(), ..current.clone() };
        // An earlier attempt, interrupted by a leader change, may have left `by` as a learner.
        target.learners.retain(|&id| id != by);
        for list in [&mut target.voters, &mut target.learners] {
            if let Ok(position) = list.binary_search(&dead) {
                list[position] = by;
            }
            list.sort_unstable();
        }
        let now = self.now;
        let next = self.log.last_index().next();
        // The replica is dead even if the change is refused below. Its fresh progress counts for no
        // commit, no read round and no contact with a quorum.
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(dead)
        {
            *progress = Progress { heard_at: Time(0), ..Progress::new(dead, next, now) };
            if !leader.dead.contains(&dead) {
                leader.dead.push(dead);
            }
        }
        self.start_change(id, target, effects);
    }

    /// Starts a change to `target`, if that is possible now.
    pub(crate) fn start_change(
        &mut self,
        id: RequestId,
        target: Configuration,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(reason) = self.reason_against(&target) {
            return Self::refuse(id, reason, effects);
        }
        let current = self.configuration();
        let is_new = |id: &ReplicaId| !current.voters.contains(id);
        let newcomers: Vec<ReplicaId> = target.voters.iter().copied().filter(is_new).collect();
        // A new voter joins as a learner, so that no quorum depends on it before it has the log.
        let mut with_learners = current.clone();
        with_learners.learners.extend(newcomers.iter().filter(|&&id| !current.is_member(id)));
        with_learners.learners.sort_unstable();
        let first = (with_learners != *current).then_some(with_learners);
        let began = self.now;
        let end = self.log.last_index();
        let newcomer = |id| Newcomer { id, round: 1, began, end, caught_up: false };
        let newcomers = newcomers.into_iter().map(newcomer).collect();
        let Role::Leader(leader) = &mut self.role else { return };
        leader.change = Some(Change { id, target, newcomers });
        if let Some(with_learners) = first {
            return self.append_configuration(with_learners, effects);
        }
        self.check_newcomers(effects);
        self.advance_change(effects);
    }

    /// Returns the reason to refuse a change to `target`, or `None` to accept the change.
    fn reason_against(&self, target: &Configuration) -> Option<Refusal> {
        let Role::Leader(leader) = &self.role else { return Some(Refusal::NotLeader) };
        let current = self.configuration();
        let busy = leader.change.is_some() || leader.transfer.is_some();
        if busy || current.is_joint() || !self.may_append_configuration() {
            return Some(Refusal::NotYet);
        }
        if !target.is_well_formed() {
            return Some(Refusal::Invalid);
        }
        // A replica that returns under an old id may have forgotten its votes and entries.
        let used = |id: &ReplicaId| !current.is_member(*id) && *id <= current.highest_id();
        target.members().iter().any(used).then_some(Refusal::IdUsed)
    }

    /// Whether the previous configuration and an entry of this leader's term are both committed.
    /// Otherwise two leaders could each make a change that the other does not know of.
    fn may_append_configuration(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        self.commit_index >= leader.first_index
            && self.configurations.current_index() <= self.commit_index
    }

    /// Appends and sends the configuration `next`, with the ids that it drops recorded as retired.
    fn append_configuration(&mut self, next: Configuration, effects: &mut Vec<Effect>) {
        assert!(self.may_append_configuration(), "one configuration changes at a time");
        let next = self.configuration().succeeded_by(next);
        assert!(next.is_well_formed(), "a leader makes configurations that can be read");
        let payload = Payload::new(next.encode());
        self.append_as_leader(EntryKind::Configuration, payload, effects);
        // The new quorum may have answered the open round already, and a sole voter gets no
        // replies.
        self.finish_round(effects);
    }

    /// Tracks the progress of every member of the current configuration, and probes a new member
    /// from the index `next`. A removed member stays tracked until its removal is committed.
    pub(crate) fn follow_members(&mut self, next: Index) {
        let members = self.configurations.current().members();
        let Role::Leader(leader) = &mut self.role else { return };
        for id in members {
            if id != self.config.id
                && let Err(position) = leader.progress.binary_search_by_key(&id, |known| known.id)
            {
                leader.progress.insert(position, Progress::new(id, next, self.now));
            }
        }
    }

    /// Takes the next step of a membership change, if the previous step is committed.
    pub(crate) fn advance_change(&mut self, effects: &mut Vec<Effect>) {
        if !self.may_append_configuration() {
            return;
        }
        self.forget_removed(effects);
        let current = self.configuration();
        // This needs no request, so a new leader finishes its predecessor's change.
        if current.is_joint() {
            let plain = Configuration { outgoing: Vec::new(), ..current.clone() };
            return self.append_configuration(plain, effects);
        }
        // A leader that has lost its vote by a change leads until that change is finished.
        if self.advance_request(effects) && !self.is_voter() {
            self.leave(effects);
        }
    }

    /// Takes the next step of the requested change. Returns whether no step is left.
    fn advance_request(&mut self, effects: &mut Vec<Effect>) -> bool {
        let Role::Leader(leader) = &mut self.role else { return true };
        let current = self.configurations.current();
        let Some(change) = &mut leader.change else { return true };
        let same_voters = change.target.voters == current.voters;
        let same_lease = change.target.lease == current.lease;
        if same_voters && same_lease && change.target.learners == current.learners {
            effects.push(Effect::Completed { id: change.id });
            leader.change = None;
            return true;
        }
        if !change.newcomers.iter().all(|newcomer| newcomer.caught_up) {
            return false;
        }
        // The host may also require that a learner's state machine is loaded.
        if let Some(promotable) = &self.promotable
            && !change.newcomers.iter().all(|newcomer| promotable.contains(&newcomer.id))
        {
            return false;
        }
        // A change of only the learners or the lease keeps the quorums, and needs no joint stage.
        let outgoing = if same_voters { Vec::new() } else { current.voters.clone() };
        let next = Configuration { outgoing, ..change.target.clone() };
        self.append_configuration(next, effects);
        false
    }

    /// Checks the new members' progress, and continues or aborts the change.
    pub(crate) fn check_newcomers(&mut self, effects: &mut Vec<Effect>) {
        let now = self.now;
        let timeout = self.config.election_timeout;
        let last = self.log.last_index();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(change) = &mut leader.change else { return };
        // In a joint configuration the newcomers vote already, so their rounds are not judged.
        if change.newcomers.is_empty() || self.configurations.current().is_joint() {
            return;
        }
        let mut must_abort = false;
        for newcomer in &mut change.newcomers {
            let progress = leader.progress.iter().find(|known| known.id == newcomer.id);
            let progress = progress.expect("a leader follows all members");
            newcomer.check_round(progress, now, timeout, last);
            must_abort |= newcomer.is_hopeless(progress, now, timeout);
        }
        if must_abort {
            effects.push(Effect::Refuse { id: change.id, reason: Refusal::NotCaughtUp });
            leader.change = None;
        } else {
            self.advance_change(effects);
        }
    }

    /// Tells each removed member that its removal is committed, and stops tracking it.
    fn forget_removed(&mut self, effects: &mut Vec<Effect>) {
        let members = self.configurations.current();
        let Role::Leader(leader) = &self.role else { return };
        if leader.progress.iter().all(|known| members.is_member(known.id)) {
            return;
        }
        let Some((sender, leader)) = self.sender() else { return };
        let members = sender.configuration();
        for gone in leader.progress.iter().filter(|known| !members.is_member(known.id)) {
            sender.send_heartbeat(gone, effects);
        }
        leader.progress.retain(|known| members.is_member(known.id));
    }

    /// Steps down once the leader's own removal is committed. The leader first notifies all members
    /// and asks a successor to take over [Thesis §4.2.2].
    fn leave(&mut self, effects: &mut Vec<Effect>) {
        let Some((sender, leader)) = self.sender() else { return };
        for progress in &leader.progress {
            sender.send_heartbeat(progress, effects);
        }
        if let Some(successor) = self.best_successor() {
            self.ask_to_take_over(successor, effects);
        }
        self.become_follower(None, effects);
    }
}

impl Change {
    /// Panics unless the invariants of this module hold.
    pub(crate) fn check(&self, current: &Configuration) {
        assert!(self.target.is_well_formed(), "a change has a well-formed target");
        assert!(!self.target.is_joint(), "a change ends with one half");
        for newcomer in &self.newcomers {
            assert!(current.is_member(newcomer.id), "a newcomer is a member");
            assert!(newcomer.round <= CATCH_UP_ROUNDS_MAX, "rounds have a limit");
        }
    }

    /// Hashes the state that determines how the change proceeds.
    pub(crate) fn digest<H: Hasher>(&self, ages: Ages, hasher: &mut H) {
        let Self { id, target, newcomers } = self;
        (id, target).hash(hasher);
        for Newcomer { id, round, began, end, caught_up } in newcomers {
            (id, round, ages.since(*began), end, caught_up).hash(hasher);
        }
    }

    /// The id of the request that started the change.
    pub(crate) fn id(&self) -> RequestId {
        self.id
    }
}

impl Newcomer {
    /// Judges the round once the newcomer has its last entry. After a slow round, begins the next
    /// one, which ends at `last`.
    fn check_round(&mut self, progress: &Progress, now: Time, timeout: u64, last: Index) {
        if progress.matched < self.end {
            return;
        }
        self.caught_up = now.since(self.began) < timeout;
        if !self.caught_up {
            self.round += 1;
            self.began = now;
            self.end = last;
        }
    }

    /// Whether the newcomer has used up its rounds, or has been silent for too long in this one.
    fn is_hopeless(&self, progress: &Progress, now: Time, timeout: u64) -> bool {
        let heard_at = progress.heard_at.max(self.began);
        self.round > CATCH_UP_ROUNDS_MAX || now.since(heard_at) > CATCH_UP_SILENCE * timeout
    }
}
