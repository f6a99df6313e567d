//! Recovery of a replica whose snapshot is unreadable while the log above the snapshot is intact.
//!
//! The replica still has its term, vote and log, so it votes and acknowledges by index and term.
//! With the longest log, the replica may be the only one that can win an election. The replica then
//! leads until a follower has caught up, and transfers the leadership (`transfer.rs`).
//!
//! But the replica has no state to apply entries to, so it emits none. The replica asks the members
//! in turn for a snapshot with a higher index than the lost one. The log on disk starts at the lost
//! snapshot, and a new file with the same index would be indistinguishable from it.
//!
//! An idle group may have no entry above the lost snapshot, and so can't take a later one. The
//! leader then appends an empty entry. `repair.rs` has the timer of the requests, and restores the
//! snapshot that arrives.
//!
//! A read that failed once may succeed later, so the host keeps retrying the snapshot.
//!
//! Invariants: no entry is emitted until a snapshot is restored, or the lost one is readable again
//! (`commit.rs` asks [`Raft::lacks_state`]); restoring discards no acknowledged entry.

use alloc::vec::Vec;

use crate::raft::Raft;
use crate::role::Role;
use crate::{Body, Effect, EntryKind, Index, Payload, ReplicaId, SnapshotMeta, Time};

impl Raft {
    /// Whether the state is lost ([`crate::Input::StateLost`]) and has not been replaced yet.
    pub fn lacks_state(&self) -> bool {
        self.search.state_lost
    }

    /// Ends this replica's leadership, if it leads. A leader calls this before it reports the loss
    /// of a state that it has served from. It then leads again only in a later term.
    pub fn resign(&mut self, now: Time, effects: &mut Vec<Effect>) {
        if self.is_leader() {
            self.now = self.now.max(now);
            self.become_follower(None, effects);
            self.end_step(effects);
            self.due = self.next_due();
        }
    }

    /// Handles an unreadable snapshot. The entries emitted above it no longer count as applied.
    pub(crate) fn on_state_lost(&mut self, effects: &mut Vec<Effect>) {
        self.search.state_lost = true;
        let configurations = self.configurations.versions();
        self.log.undo_evictions(|index| {
            let (_, configuration) = configurations.iter().find(|(at, _)| *at == index)?;
            Some(Payload::new(configuration.encode()))
        });
        self.emitted_index = self.log.snapshot().index;
        self.applied_index = self.emitted_index;
        self.applied_at = self.now;
        self.search(effects);
    }

    /// Resumes after a retry could read the snapshot. The log above the snapshot was kept.
    pub(crate) fn on_state_found(&mut self, effects: &mut Vec<Effect>) {
        if self.lacks_state() {
            self.search.state_lost = false;
            self.emit_committed(effects);
            self.open_term(effects);
        }
    }

    /// Asks `to` for a snapshot if this replica's state is lost.
    pub(crate) fn fetch_state_from(&self, to: ReplicaId, effects: &mut Vec<Effect>) {
        if self.lacks_state() {
            let at_least = self.log.snapshot().index.next();
            self.send(to, Body::FetchSnapshot { at_least }, effects);
        }
    }

    /// Whether this replica lacks its state or some payloads, and a snapshot of committed entries
    /// covers its entire log. Discarding such a log loses no acknowledged entry. Never true at a
    /// leader, whose log is append-only.
    pub(crate) fn is_beyond_what_lacks(&self, meta: &SnapshotMeta) -> bool {
        (self.lacks_state() || !self.log.holes().is_empty())
            && meta.index > self.log.last_index()
            && meta.term <= self.hard_state.term
            && !self.is_leader()
    }

    /// Handles a snapshot request from a replica that has lost its state.
    pub(crate) fn on_fetch_snapshot(
        &mut self,
        from: ReplicaId,
        at_least: Index,
        effects: &mut Vec<Effect>,
    ) {
        if self.lacks_state() {
            return;
        }
        if at_least <= self.applied_index {
            // The host takes a new snapshot if its newest one is too old.
            self.send_repair(from, at_least, effects);
        } else if at_least > self.log.last_index()
            && let Role::Leader(leader) = &self.role
            && leader.first_index <= self.commit_index
        {
            // The log has no entry at which a snapshot could be taken for the requester. The
            // requester repeats its request, and gets a snapshot once this entry is applied.
            self.append_as_leader(EntryKind::Empty, Payload::default(), effects);
        }
    }
}
