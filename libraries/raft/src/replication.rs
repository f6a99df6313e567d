//! Log replication [Raft §5.3]: proposals, appends and their answers, heartbeats, CheckQuorum
//! [Thesis §6.2].
//!
//! Invariants: a reply acknowledges only durable entries, in a durable term; a log is truncated
//! only where a leader's entry conflicts, never at or below the commit index; a reply counts only
//! in its own term; a leader steps down after an election timeout without *contact* with a quorum.
//! Contact is a reply, an accepted coalesced heartbeat (`claim.rs`), or a part of a long message.
//!
//! A rejection acknowledges no entry, and so does not wait for a durable term. The only truncation
//! without a conflict is in `repair.rs`, of a damaged entry that can't be committed.
//!
//! A malformed append is ignored. But a message that proves a breach of safety, such as a second
//! leader in one term, panics: the replica must not go on in a group whose logs may diverge.
//!
//! A heartbeat is an empty append at the follower's `next` index, so it also detects lost appends.
//!
//! `raft.rs` compares terms first, so the handlers here see only messages of the current term.
//! `sending.rs` decides what the leader sends, and `commit.rs` counts the acknowledgements. A
//! follower's `agreed` index is the end of the prefix that is known to match the leader's log,
//! durable or not. Each append also carries the leader's newest read round, which the reply repeats
//! (`read.rs`). `repair.rs` explains holes.

use alloc::vec::Vec;

use crate::configuration::are_well_formed;
use crate::log::{Position, entry_bytes};
use crate::progress::Progress;
use crate::raft::Raft;
use crate::role::Role;
use crate::sending::trailing_floor;
use crate::{
    AppendOutcome, Body, Effect, Entry, EntryKind, Index, Payload, Refusal, ReplicaId, RequestId,
    Time, quorum,
};

/// A core that is silent for this many election timeouts has stopped, even if its host still sends.
const SILENT_TIMEOUTS: u64 = 10;

impl Raft {
    /// Appends the payload if this replica leads and has room.
    pub(crate) fn on_propose(
        &mut self,
        id: RequestId,
        payload: Payload,
        effects: &mut Vec<Effect>,
    ) {
        if self.accept(id, payload, effects) {
            self.broadcast_appends(effects);
        }
    }

    /// Appends as many payloads as the limits allow, if this replica leads.
    pub(crate) fn on_propose_batch(
        &mut self,
        proposals: Vec<(RequestId, Payload)>,
        effects: &mut Vec<Effect>,
    ) {
        let mut accepted = false;
        for (id, payload) in proposals {
            accepted |= self.accept(id, payload, effects);
        }
        if accepted {
            self.broadcast_appends(effects);
        }
    }

    /// Appends the payload and reports its position, or refuses it. Returns whether it was
    /// appended.
    fn accept(&mut self, id: RequestId, payload: Payload, effects: &mut Vec<Effect>) -> bool {
        if let Some(reason) = self.reason_to_refuse(payload.len()) {
            Self::refuse(id, reason, effects);
            return false;
        }
        let Position { index, term } = self.append_own(EntryKind::Normal, payload);
        effects.push(Effect::Proposed { id, index, term });
        true
    }

    /// Returns the reason to refuse a proposal of this size, or `None` to accept the proposal.
    fn reason_to_refuse(&self, payload_bytes: usize) -> Option<Refusal> {
        let Role::Leader(leader) = &self.role else { return Some(Refusal::NotLeader) };
        // A leader with holes has not appended its no-op yet. During a leadership transfer the log
        // must stop growing, or the target would never have all of it.
        let opened = leader.first_index <= self.log.last_index();
        let admits = opened && leader.transfer.is_none() && self.has_room_for(payload_bytes);
        (!admits).then_some(Refusal::Busy)
    }

    /// Whether the limits on uncommitted and non-durable bytes admit another entry. The first entry
    /// is always admitted, whatever its size.
    fn has_room_for(&self, payload_bytes: usize) -> bool {
        let fits = |pending: u64, max: usize| {
            pending == 0 || pending + entry_bytes(payload_bytes) <= max as u64
        };
        fits(self.log.bytes_above(self.commit_index), self.config.max_uncommitted_bytes)
            && fits(self.log.bytes_above(self.log.durable_index()), self.config.max_undurable_bytes)
    }

    /// Handles an append or heartbeat from the current term's leader
    /// [Raft Figure 2, AppendEntries RPC].
    pub(crate) fn on_append_entries(
        &mut self,
        from: ReplicaId,
        prev: Position,
        commit: Index,
        round: u64,
        entries: Vec<Entry>,
        effects: &mut Vec<Effect>,
    ) {
        if !are_well_formed(&entries, prev.index, prev.term, self.hard_state.term) {
            return;
        }
        self.follow(from, effects);
        self.on_leader_heard(from, effects);
        if let Some(outcome) = self.conflict_at(prev) {
            // Any reply, even a rejection, acknowledges the read round.
            return self.send(from, Body::AppendReply { round, outcome }, effects);
        }
        let is_heartbeat = entries.is_empty();
        let last = Index(prev.index.0 + entries.len() as u64);
        self.append_new(entries, effects);
        // A lease setting in these entries applies immediately, since the reply acknowledges it.
        self.promise(from);
        let Role::Follower(follower) = &mut self.role else {
            unreachable!("a replica follows the sender of an append")
        };
        // Appends may be reordered, and an older one takes nothing back.
        follower.agreed = follower.agreed.max(last);
        follower.ack_owed = true;
        let is_new_round = round > follower.round;
        follower.round = follower.round.max(round);
        let agreed = follower.agreed;
        // Beyond `agreed`, this log may still have the entries of another leader.
        self.commit_to(commit.min(agreed), effects);
        if self.uses_read_leases() {
            // The leader's commits wait until each holder of a read lease has the entries in
            // memory.
            self.send_receipt(from, agreed, commit);
        }
        // Entries are acknowledged once they are durable. A heartbeat or a read round does not wait
        // for the disk.
        if is_heartbeat || is_new_round || last <= self.log.durable_index() {
            self.send_owed_ack(effects);
        }
    }

    /// Follows `leader`. Panics if the current term has another leader.
    pub(crate) fn follow(&mut self, leader: ReplicaId, effects: &mut Vec<Effect>) {
        assert!(self.leader().is_none_or(|known| known == leader), "a term has at most one leader");
        match &mut self.role {
            Role::Follower(follower) => {
                follower.leader = Some(leader);
                // The election is decided, so a vote that waits for the disk is of no use.
                follower.vote_owed = false;
            }
            Role::PreCandidate(_) | Role::Candidate(_) => {
                self.become_follower(Some(leader), effects);
            }
            Role::Leader(_) => unreachable!("a leader sends nothing to itself"),
        }
    }

    /// Records an append from the leader, whether or not it fits this log: restarts the election
    /// timer, and renews the promise for a leader lease.
    fn on_leader_heard(&mut self, leader: ReplicaId, effects: &mut Vec<Effect>) {
        if let Role::Follower(follower) = &mut self.role {
            follower.heard_at = Some(self.now);
            follower.spoke_at = self.now;
        }
        self.reset_election_timer();
        self.promise(leader);
        self.repeat_read_index(effects);
    }

    /// Returns the conflict that prevents appending after `prev`, if there is one.
    fn conflict_at(&self, prev: Position) -> Option<AppendOutcome> {
        // Committed entries match every later leader's log [Raft §5.4.3].
        if prev.index <= self.commit_index {
            let known = self.log.term_at(prev.index);
            assert!(
                prev.index < self.log.start().index || known == Some(prev.term),
                "a leader has every committed entry"
            );
            return None;
        }
        if self.log.term_at(prev.index) == Some(prev.term) {
            return None;
        }
        // The hint skips all entries of later terms than `prev`, since the leader has none of those
        // before `prev`. The logs match at least up to the commit index.
        let limit = prev.index.previous().min(self.log.last_index());
        let hint = self
            .log
            .last_at_most(limit, prev.term)
            .filter(|position| position.index >= self.commit_index)
            .unwrap_or_else(|| self.committed_position());
        Some(AppendOutcome::Conflict {
            prev_index: prev.index,
            hint_index: hint.index,
            hint_term: hint.term,
        })
    }

    /// Appends those entries that the log lacks. Only a conflicting entry truncates the log: an old
    /// or duplicate append must not remove later entries.
    fn append_new(&mut self, entries: Vec<Entry>, effects: &mut Vec<Effect>) {
        let mut whole = Vec::new();
        for entry in entries {
            // The snapshot covers the entry, or the log has it. If the log's copy is damaged, the
            // leader's copy repairs it.
            if entry.index <= self.log.start().index
                || self.log.term_at(entry.index) == Some(entry.term)
            {
                if self.log.holes().contains(&entry.index) {
                    whole.push(entry);
                }
                continue;
            }
            if entry.index <= self.log.last_index() {
                assert!(entry.index > self.commit_index, "a committed entry is never replaced");
                self.log.truncate_from(entry.index);
                // A configuration is in effect only while its entry is in the log.
                self.configurations.truncate_from(entry.index);
            }
            self.configurations.appended(&entry);
            self.log.append(entry);
        }
        // The leader's copies of holes are not on this disk yet, so they must be written.
        self.fill(whole, true, effects);
    }

    /// Sends the pending reply to the leader once the term is durable. The reply acknowledges only
    /// durable entries.
    pub(crate) fn send_owed_ack(&mut self, effects: &mut Vec<Effect>) {
        let Role::Follower(follower) = &mut self.role else { return };
        let Some(leader) = follower.leader else { return };
        // After a crash in an older durable term, this replica could accept that term's leader
        // again, and let it replace acknowledged entries.
        if !follower.ack_owed || !self.log.writes().holds_term(self.hard_state.term) {
            return;
        }
        // Committed entries match the leader's too, even if no append has shown that yet.
        let agreed = follower.agreed.max(self.commit_index);
        let index = agreed.min(self.log.durable_index());
        // Another reply follows once the rest is durable.
        follower.ack_owed = agreed > index;
        let round = follower.round;
        let outcome = AppendOutcome::Matched { index };
        self.send(leader, Body::AppendReply { round, outcome }, effects);
    }

    /// Counts a partly received long message from `peer` as contact. No heartbeat can overtake that
    /// message, so the leader would get no new replies meanwhile. A follower therefore repeats its
    /// last reply.
    ///
    /// Such contact counts only for a limited time, because a host can outlive a stopped core.
    pub(crate) fn on_arriving(&mut self, peer: ReplicaId, effects: &mut Vec<Effect>) {
        let now = self.now;
        let silence = SILENT_TIMEOUTS * self.config.election_timeout + self.grace_micros;
        match &mut self.role {
            Role::Follower(follower) => {
                // While heartbeats still arrive, the follower's ordinary replies suffice. After two
                // intervals without contact, at least one heartbeat is missing.
                let overdue = 2 * self.config.heartbeat_interval;
                if follower.leader != Some(peer)
                    || follower.heard_at.is_some_and(|at| now.since(at) <= overdue)
                    || now.since(follower.spoke_at) > silence
                {
                    return;
                }
                follower.ack_owed = true;
                self.send_owed_ack(effects);
            }
            Role::Leader(leader) => {
                let stopped = |known: &mut Progress| now.since(known.answered_at) > silence;
                if leader.progress_mut(peer).is_none_or(stopped) {
                    return;
                }
            }
            Role::PreCandidate(_) | Role::Candidate(_) => return,
        }
        self.on_contact(peer, self.now);
    }

    /// Handles a follower's reply in the current term.
    pub(crate) fn on_append_reply(
        &mut self,
        from: ReplicaId,
        round: u64,
        outcome: AppendOutcome,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        let newest_round = leader.reads.round();
        // A replica that is being replaced has lost its disk, so its acknowledgements are void.
        if leader.dead.contains(&from) {
            return;
        }
        let Some(progress) = leader.progress_mut(from) else { return };
        // No reply may confirm a read round that has not begun.
        progress.on_heard(self.now, round.min(newest_round));
        let mut may_commit_more = false;
        match outcome {
            AppendOutcome::Matched { index } => {
                assert!(
                    index <= self.log.last_index(),
                    "no follower matches beyond the leader's log"
                );
                may_commit_more = progress.on_matched(index, self.log.start().index, self.now);
            }
            AppendOutcome::Conflict { prev_index, hint_index, hint_term } => {
                progress.on_conflict(prev_index, hint_index, hint_term, &self.log);
            }
        }
        // Any reply in this term ends the wait for the follower's read lease of an earlier term.
        may_commit_more |= !leader.holders.is_empty() && leader.holders.on_heard(from);
        if may_commit_more {
            self.advance_commit(effects);
            self.check_newcomers(effects);
            self.advance_transfer(effects);
        }
        self.finish_round(effects);
        self.extend_lease();
        self.send_appends(from, effects);
    }

    /// Sends heartbeats, or steps down if the leader has lost contact with a quorum. Also runs the
    /// leader's periodic checks, which have no timers of their own.
    pub(crate) fn on_heartbeat_due(&mut self, effects: &mut Vec<Effect>) {
        if !self.is_heard_by_quorum() {
            return self.become_follower(None, effects);
        }
        self.start_lease_round();
        self.tick_leases(effects);
        // The host's coalesced heartbeat covers these followers (`claim.rs`).
        let silent = self.claims();
        let next = self.next_heartbeat();
        let now = self.now;
        let timeout = self.silence_max();
        let snapshot = self.log.snapshot().index;
        let Some((sender, leader)) = self.sender() else { return };
        leader.heartbeat_deadline = next;
        for progress in &mut leader.progress {
            sender.retry_snapshot(progress, effects);
            if !silent.contains(&progress.id) {
                sender.send_heartbeat(progress, effects);
            }
        }
        // Followers may have caught up or fallen silent, and no longer need the old entries.
        let floor = trailing_floor(leader, snapshot, now, timeout);
        self.log.release(floor, self.config.max_trailing_bytes);
        self.compact_if_free();
        self.shrink_window();
        self.check_newcomers(effects);
        self.check_stall(effects);
        self.check_transfer(effects);
    }

    /// Evicts applied, durable entries from memory beyond the limit.
    pub(crate) fn shrink_window(&mut self) {
        let limit = self.applied_index.min(self.log.durable_index());
        self.log.evict(limit, self.config.max_window_bytes);
    }

    /// Whether a quorum has had contact with this leader within an election timeout (CheckQuorum).
    fn is_heard_by_quorum(&self) -> bool {
        self.now.since(self.quorum_heard_at()) < self.config.election_timeout
    }

    /// Schedules an earlier heartbeat when a leader that relied on coalesced heartbeats has to send
    /// its own again.
    pub(crate) fn hasten_heartbeat(&mut self) {
        if self.config.shares_heartbeats && self.is_leader() {
            let next = self.next_heartbeat();
            let Role::Leader(leader) = &mut self.role else { return };
            leader.heartbeat_deadline = leader.heartbeat_deadline.min(next);
        }
    }

    /// The last time that a quorum, including this replica, was heard from.
    pub(crate) fn quorum_heard_at(&self) -> Time {
        let Role::Leader(leader) = &self.role else { return Time(0) };
        let heard_at = quorum::reached(self.configuration(), |id| {
            if id == self.config.id {
                return self.now.0;
            }
            leader.value_of(id, |progress| progress.heard_at.0)
        });
        Time(heard_at)
    }
}
