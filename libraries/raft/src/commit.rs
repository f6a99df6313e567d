//! Advancing the commit index and emitting committed entries to the host [Raft §5.3, §5.4.2].
//!
//! A leader calls [`Raft::advance_commit`] whenever its own disk or a follower has advanced. Every
//! role commits through [`Raft::commit_to`], whose callers must know that the index is committed
//! and that this log matches the leader's up to there.
//!
//! Only a snapshot that replaces the state raises the commit index in another way (`snapshot.rs`,
//! `repair.rs`). Its entries were committed elsewhere under these rules, and are never emitted.
//!
//! Invariants:
//! - A leader counts replicas only for entries of its own term. Committing such an entry commits
//!   all earlier ones.
//! - A leader commits no entry that a holder of a read lease lacks (`read_lease.rs`).
//! - The commit index never decreases.
//! - Entries are *emitted* (passed to the host in an `Apply`) in order, and in the step that
//!   commits them. Only three things delay an entry: a hole (`repair.rs`); a lost state
//!   (`lost_state.rs`); and flow control (`backlog.rs`).

use alloc::vec::Vec;

use crate::Entry;
use crate::log::Position;
use crate::raft::Raft;
use crate::role::{Leader, Role};
use crate::{Effect, Index, quorum};

impl Raft {
    /// Commits the highest index that is durable on a quorum, if that entry is of this leader's
    /// term. The leader counts like any other voter: with its durable index, and the quorum need
    /// not include it.
    pub(crate) fn advance_commit(&mut self, effects: &mut Vec<Effect>) {
        let Role::Leader(leader) = &self.role else { return };
        let reached = self.quorum_durable_index(leader);
        // The holder of a read lease would serve stale reads if it lacked a committed entry.
        let reached = leader.holders.limit(reached);
        let before = self.commit_index;
        let has_holders = !leader.holders.is_empty();
        let announces = leader.announcements.are_awaited();
        // An entry of an earlier term may still be replaced, even on a quorum [Raft Figure 8].
        if reached > self.commit_index && self.log.term_at(reached) == Some(self.hard_state.term) {
            self.commit_to(reached, effects);
            if has_holders {
                self.notify_holders(before);
            }
            self.resume_after_commit(before, effects);
        }
        // Followers that wait for an early commit learn how far this leader's disk has come.
        if announces {
            self.announce();
        }
    }

    /// Continues the reads and the membership change that waited for a commit above `before`.
    #[inline]
    pub(crate) fn resume_after_commit(&mut self, before: Index, effects: &mut Vec<Effect>) {
        self.release_rounds(before, effects);
        self.start_round(effects);
        self.advance_change(effects);
    }

    /// The highest index that is durable on a quorum.
    #[inline]
    pub(crate) fn quorum_durable_index(&self, leader: &Leader) -> Index {
        let reached = quorum::reached(self.configurations.current(), |id| {
            if id == self.config.id {
                return self.log.durable_index().0;
            }
            leader.value_of(id, |progress| progress.matched.0)
        });
        Index(reached)
    }

    /// Commits and emits all entries up to `index`, if that advances the commit index.
    pub(crate) fn commit_to(&mut self, index: Index, effects: &mut Vec<Effect>) {
        if index <= self.commit_index {
            return;
        }
        assert!(index <= self.log.last_index(), "only entries of the log are committed");
        self.commit_index = index;
        self.emit_committed(effects);
    }

    /// Emits the committed entries not yet emitted, up to the first hole and as far as flow control
    /// allows. Emits nothing while the state is lost.
    pub(crate) fn emit_committed(&mut self, effects: &mut Vec<Effect>) {
        if self.lacks_state() {
            return;
        }
        let hole = self.log.holes().first();
        let last = hole.map_or(self.commit_index, |hole| self.commit_index.min(hole.previous()));
        if last <= self.emitted_index {
            return;
        }
        let admitted =
            if self.is_apply_limited() { self.admit_to_apply(last, effects) } else { Some(last) };
        if let Some(last) = admitted {
            let entries = self.log.range(self.emitted_index.next(), last);
            self.emit(last, entries, effects);
        }
    }

    /// Passes the next committed entries, which end at `last`, to the host.
    #[inline]
    pub(crate) fn emit(&mut self, last: Index, entries: Vec<Entry>, effects: &mut Vec<Effect>) {
        // The host was idle, so the time that counts towards a stall begins only here.
        if self.applied_index == self.emitted_index {
            self.applied_at = self.now;
        }
        self.emitted_index = last;
        effects.push(Effect::Apply { entries });
    }

    /// The position of the last committed entry. Its term is known, because a snapshot covers only
    /// committed entries.
    pub(crate) fn committed_position(&self) -> Position {
        let index = self.commit_index;
        let term = self.log.term_at(index).expect("the log begins at or below the commit index");
        Position { index, term }
    }
}
