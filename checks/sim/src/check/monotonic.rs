//! Within a boot, the term, the commit index and the applied index never decrease [Raft §5.1, §5.3;
//! Figure 2: `currentTerm`, `commitIndex` and `lastApplied` increase monotonically].

use flotilla_node::Inspection;
use flotilla_raft::{Index, Term};

/// The highest values seen of one replica.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Monotonic {
    term: Term,
    commit: Index,
    applied: Index,
}

impl Monotonic {
    /// Allows a replica to apply its log again.
    pub(crate) fn forget_applied(&mut self) {
        self.applied = Index(0);
    }

    /// Checks and records the replica's current values.
    pub(crate) fn check(&mut self, replica: &Inspection) -> Result<(), String> {
        if replica.term < self.term {
            return Err(format!("its term went from {} to {}", self.term, replica.term));
        }
        if replica.commit < self.commit {
            return Err(format!(
                "its commit index went from {} to {}",
                self.commit, replica.commit
            ));
        }
        if replica.applied < self.applied {
            let (from, to) = (self.applied, replica.applied);
            return Err(format!("its applied index went from {from} to {to}"));
        }
        if replica.commit > replica.last {
            let (commit, last) = (replica.commit, replica.last);
            return Err(format!("its commit index {commit} is beyond its last entry {last}"));
        }
        *self = Self { term: replica.term, commit: replica.commit, applied: replica.applied };
        Ok(())
    }
}
