//! Early commits: a follower commits by itself, so that its clients wait for one round trip.
//!
//! Announcements travel as signals (`signal.rs`). The holder of a read lease must receive every
//! entry before its commit (`read_lease.rs`).
//!
//! A write at a follower normally takes two round trips: the follower forwards the write and gets
//! the entry, then acknowledges the entry and gets the commit index. But of three voters, the
//! leader and any follower are a quorum. So the leader *announces* to the waiting follower how far
//! the leader's log is durable, and the follower counts the two disks itself. `Differs:` in
//! [Raft §5.3] only the leader counts.
//!
//! Invariants:
//!
//! - An announced entry is durable at the leader, and every holder of a read lease has received it.
//! - A follower commits early only up to an announced entry of the current term on its own disk.
//! - The leader's read index covers all announced entries, since a client may know of their commit
//!   before the leader does.
//! - The leader keeps an announced entry while the follower may be in the announcement's term, even
//!   behind a damaged entry ([`crate::repair`]).
//!
//! The configuration at the announcement counts, even if the follower commits under a later one.
//! A later configuration is only in logs that have the entry, and so elects no leader without it.
//!
//! An announced entry may still be lost, if it never reaches the follower's disk. A lost
//! announcement only costs time: the ordinary commit follows.

use alloc::vec::Vec;

use crate::role::Role;
use crate::{Effect, Index, Raft, ReplicaId, SignalKind, Stamp, quorum};

/// A leader's announcements in one term.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Announcements {
    /// The highest index that was announced to any follower.
    highest: Index,
    /// Each follower is listed at most once.
    waiting: Vec<WaitingFollower>,
}

/// A follower that waits for the commit of an entry.
#[derive(Clone, Debug, Hash)]
struct WaitingFollower {
    id: ReplicaId,
    /// The last entry for which the follower's clients wait.
    entry: Index,
    /// The highest index that was announced to this follower.
    announced: Index,
}

impl Announcements {
    /// Whether a follower waits for an announcement.
    pub(crate) fn are_awaited(&self) -> bool {
        !self.waiting.is_empty()
    }
}

impl Raft {
    /// Lets `follower` commit this leader's present log without the leader's answer, if the two are
    /// a quorum. A host calls this after a proposal for which that follower's clients wait, and
    /// must transport [`Signal`](crate::Signal)s. Read indexes may then exceed the commit index.
    pub fn commit_early_at(&mut self, follower: ReplicaId) {
        let entry = self.log.last_index();
        let Role::Leader(leader) = &mut self.role else { return };
        let waiting = &mut leader.announcements.waiting;
        match waiting.iter_mut().find(|known| known.id == follower) {
            Some(known) => known.entry = entry,
            None => waiting.push(WaitingFollower { id: follower, entry, announced: Index(0) }),
        }
    }

    /// Signals this leader's commit index to `follower`, which would otherwise learn that index
    /// from the next append. This serves a waiting follower that could not commit early.
    pub fn signal_commit_to(&mut self, follower: ReplicaId) {
        if self.is_leader() {
            self.signal(follower, SignalKind::Commit, self.commit_index, Stamp::default());
        }
    }

    /// Announces the entries that lack only the disk of a waiting follower.
    #[inline(never)]
    pub(crate) fn announce(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        // The follower's commit counts this leader's disk. Like any commit, it must also wait for
        // the lease holders, which would otherwise serve stale reads.
        let ready = leader.holders.limit(self.log.durable_index());
        let mut announcements = core::mem::take(&mut leader.announcements);
        for follower in &mut announcements.waiting {
            let index = ready.min(follower.entry);
            // The follower knows this index already, or learns of its ordinary commit.
            if index <= follower.announced.max(self.commit_index) {
                continue;
            }
            // With more voters, an entry on these two disks could still be replaced.
            if !self.is_quorum_with(follower.id) {
                continue;
            }
            assert!(index <= self.log.durable_index(), "only durable entries are announced");
            follower.announced = index;
            // From now on a client may know of the entry, so all reads must wait for it.
            announcements.highest = announcements.highest.max(index);
            self.signal(follower.id, SignalKind::Announce, index, Stamp::default());
        }
        // An entry up to `ready` is announced by now, or is left to the ordinary commit.
        announcements.waiting.retain(|follower| follower.entry > ready);
        if let Role::Leader(leader) = &mut self.role {
            leader.announcements = announcements;
        }
    }

    /// Handles an announcement of the current leader. Announcements may be reordered.
    pub(crate) fn on_announced(&mut self, index: Index, effects: &mut Vec<Effect>) {
        if let Role::Follower(follower) = &mut self.role {
            follower.announced = follower.announced.max(index);
        }
        self.commit_announced(effects);
    }

    /// Commits the announced entries that are durable at this follower.
    pub(crate) fn commit_announced(&mut self, effects: &mut Vec<Effect>) {
        let Role::Follower(follower) = &self.role else { return };
        // This follower's disk completes the quorum.
        let index = follower.announced.min(self.log.durable_index());
        if index <= self.commit_index {
            return;
        }
        // An entry of an earlier term may differ from the leader's, and may be replaced even on a
        // quorum of disks [Raft §5.4.2].
        if self.log.term_at(index) != Some(self.hard_state.term) {
            return;
        }
        self.commit_to(index, effects);
    }

    /// Whether this leader and one follower are a quorum of the latest configuration, in both
    /// halves if that configuration is joint.
    pub(crate) fn is_quorum_with(&self, follower: ReplicaId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        // A replica that is being replaced may have lost its votes and entries.
        if leader.dead.contains(&follower) {
            return false;
        }
        let is_either = |id| id == self.config.id || id == follower;
        quorum::has_quorum(self.configuration(), is_either)
    }

    /// The highest index that any replica may have committed in this leader's term.
    pub(crate) fn read_index(&self) -> Index {
        match &self.role {
            Role::Leader(leader) => self.commit_index.max(leader.announcements.highest),
            _ => self.commit_index,
        }
    }
}
