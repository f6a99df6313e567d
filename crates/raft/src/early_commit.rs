//! Early commits: a follower commits by itself, so that its clients wait for one round trip.
//!
//! Of three voters, the leader and any follower are a quorum. The leader *announces* to a waiting
//! follower how far the leader's log is durable. An entry of the current term that is announced,
//! and durable at the follower, is committed. `Differs:` in [Raft §5.3] only the leader counts.
//!
//! A client may then know of a write before the leader does. So the leader's read index covers all
//! announced entries, although these may never commit.

use alloc::vec::Vec;

use crate::role::Role;
use crate::{Effect, Index, Raft, ReplicaId, SignalKind, Stamp, quorum};

/// A leader's announcements in one term.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Announcements {
    highest: Index,
    pub(crate) waiting: Vec<Waiting>,
}

/// A follower that waits for the commit of an entry.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Waiting {
    id: ReplicaId,
    entry: Index,
    announced: Index,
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
            None => waiting.push(Waiting { id: follower, entry, announced: Index(0) }),
        }
    }

    /// Announces the entries that lack only the disk of a waiting follower.
    #[inline(never)]
    pub(crate) fn announce(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        // The follower's commit counts this leader's disk, and must pass no lease holder.
        let ready = leader.holders.limit(self.log.durable_index());
        let mut announcements = core::mem::take(&mut leader.announcements);
        announcements.waiting.retain_mut(|waiting| {
            let index = ready.min(waiting.entry);
            // With more voters, an entry on these two disks could still be replaced.
            if index > waiting.announced.max(self.commit_index) && self.is_quorum_with(waiting.id) {
                assert!(index <= self.log.durable_index(), "only durable entries are announced");
                waiting.announced = index;
                // From now on a client may know of the entry, so all reads must wait for it.
                announcements.highest = announcements.highest.max(index);
                self.signal(waiting.id, SignalKind::Announce, index, Stamp::default());
            }
            index < waiting.entry
        });
        if let Role::Leader(leader) = &mut self.role {
            leader.announcements = announcements;
        }
    }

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
        // An entry of an earlier term may differ from the leader's, and may be replaced even on a
        // quorum of disks [Raft §5.4.2].
        if index > self.commit_index && self.log.term_at(index) == Some(self.hard_state.term) {
            self.commit_to(index, effects);
        }
    }

    /// Whether this leader and one follower are a quorum.
    pub(crate) fn is_quorum_with(&self, follower: ReplicaId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let is_either = |id| id == self.config.id || id == follower;
        // A replica that is being replaced may have lost its votes and entries.
        !leader.dead.contains(&follower) && quorum::has_quorum(self.configuration(), is_either)
    }

    /// The highest index that any replica may have committed in this leader's term.
    pub(crate) fn read_index(&self) -> Index {
        match &self.role {
            Role::Leader(leader) => self.commit_index.max(leader.announcements.highest),
            _ => self.commit_index,
        }
    }
}
